//! Which slots the Redis replicas of a cluster node have.
//!
//! The stream omits the changes of a slot that they lack, and a new replica's snapshot omits its keys. `ops/replica_slots` makes
//! the set follow the topology.
//!
//! Invariant: a slot is added only under the global lock, at the moment of a snapshot that has its keys.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Feed, Place, Stream};
use crate::clients::pushes::Chain;
use crate::sys::clock;

/// Keys and deletions wait while a replica has more unread bytes than this.
pub(crate) const UNREAD_MAX: usize = 1 << 20;

const FREED_WITHIN: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct Slots {
    /// A bit for each slot that the replicas lack.
    lacking: [AtomicU64; SLOT_COUNT as usize / 64],
    /// Held during a copy of arrived slots, and by a replica that joins. Its snapshot would overlap the deferred changes.
    pub(crate) copying: Mutex<()>,
    /// A slot was emptied, perhaps without a change of the topology.
    pub(crate) emptied: Notify,
}

impl Default for Slots {
    fn default() -> Self {
        Self { lacking: [const { AtomicU64::new(0) }; _], copying: Mutex::new(()), emptied: Notify::new() }
    }
}

impl Slots {
    #[inline]
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.lacking[slot.index() / 64].load(Ordering::Relaxed) & (1 << (slot.index() % 64)) == 0
    }

    pub(crate) fn insert(&self, slot: Slot) {
        self.lacking[slot.index() / 64].fetch_and(!(1 << (slot.index() % 64)), Ordering::Relaxed);
    }

    pub(crate) fn remove(&self, slot: Slot) {
        self.lacking[slot.index() / 64].fetch_or(1 << (slot.index() % 64), Ordering::Relaxed);
    }
}

impl Place {
    fn is_congested(&self) -> bool {
        !self.follower.client.is_killed() && self.follower.client.held().output > UNREAD_MAX
    }
}

impl Stream {
    fn live(&self) -> impl Iterator<Item = &Place> {
        self.followers.iter().filter(|place| !place.follower.client.is_killed())
    }
}

impl Feed {
    /// Whether the stream is rendered, and has the changes of that slot.
    #[inline]
    pub(crate) fn covers(&self, slot: Slot) -> bool {
        self.is_on() && self.slots.contains(slot)
    }

    pub(crate) fn has_live_followers(&self) -> bool {
        self.stream.lock().live().next().is_some()
    }

    /// Agrees on the slots that a new follower's snapshot hides. To be called before it joins, under the same global lock.
    pub(crate) fn align_slots(&self, hidden: &mut [bool]) {
        let is_first = !self.has_live_followers();
        for (slot, is_hidden) in Slot::all().zip(hidden) {
            if !is_first {
                *is_hidden |= !self.slots.contains(slot);
            } else if *is_hidden {
                self.slots.remove(slot);
            } else {
                self.slots.insert(slot);
            }
        }
    }

    /// Whether a follower has yet to get or load its snapshot.
    pub(crate) fn has_loading_follower(&self) -> bool {
        let is_loading = |place: &Place| place.kept.is_some() || !place.follower.is_online();
        self.stream.lock().live().any(is_loading)
    }

    pub(crate) fn has_congested_follower(&self) -> bool {
        self.stream.lock().followers.iter().any(Place::is_congested)
    }

    /// Whether many changes wait behind a copy.
    pub(crate) fn has_deferred_much(&self) -> bool {
        self.stream.lock().deferred.as_ref().is_some_and(|deferred| deferred.len() > UNREAD_MAX)
    }

    /// Disconnects the followers that have more than so many bytes to read, for that reason.
    pub(crate) fn disconnect_congested(&self, most: usize, reason: &str) {
        let mut stream = self.stream.lock();
        let mut has_dropped = false;
        for Place { follower, kept } in stream.live() {
            let unread = follower.client.held().output + kept.as_ref().map_or(0, Chain::len);
            if unread > most {
                tracing::warn!(replica = %follower.client.addr, unread, "Disconnecting a replica that {reason}");
                follower.client.kill();
                has_dropped = true;
            }
        }
        if has_dropped {
            stream.dropped_at = Some(clock::monotonic());
        }
    }

    /// Whether the memory of such a follower may still be on its way back.
    pub(crate) fn has_just_dropped(&self) -> bool {
        self.stream.lock().dropped_at.is_some_and(|at| at.elapsed() < FREED_WITHIN)
    }

    /// Adds slots, and defers all changes until [`Self::end_copy`]. The caller holds the global lock and [`Slots::copying`].
    pub(crate) fn begin_copy(&self, slots: &[Slot]) {
        let mut stream = self.stream.lock();
        // A backlog would have the bytes in another order than the followers.
        stream.backlog.deactivate();
        stream.backlog.selected = None;
        stream.deferred = Some(Chain::default());
        for &slot in slots {
            self.slots.insert(slot);
        }
    }

    /// Sends the next bytes of the copy, ahead of the deferred changes.
    pub(crate) fn send_copy(&self, bytes: &[u8]) {
        let mut stream = self.stream.lock();
        stream.backlog.append(bytes);
        stream.deliver(bytes);
    }

    /// Sends the deferred changes. Writers get the stream's lock between the chunks.
    pub(crate) fn end_copy(&self) {
        loop {
            let mut stream = self.stream.lock();
            stream.deferred.take_if(|deferred| deferred.len() == 0);
            let Some(deferred) = stream.deferred.as_mut().map(std::mem::take) else { return };
            drop(stream);
            for chunk in deferred.into_chunks() {
                self.stream.lock().deliver(&chunk);
            }
        }
    }
}
