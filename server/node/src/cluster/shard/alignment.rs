//! Whether a replica's copy and its topology are of the same time, as far as slots that move are concerned.
//!
//! The two come by different ways. A copy that is behind may have only a part of a slot that the topology calls the shard's; one that is
//! ahead may have dropped a slot, or be given it anew, that an old topology still does. Neither is a state that the slot ever had, so
//! readers are sent to the primary meanwhile.
//!
//! Invariant that it rests on: slots change hands only when the whole in-sync set holds them, and nobody joins that set without all that it has.

use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use nuthatch_cluster::topology::{Grant, Shard};
use nuthatch_proto::ids::LogIndex;

/// See the module. Written by the thread that replicates.
#[derive(Debug, Default)]
pub(crate) struct Alignment {
    /// All slots that the shard had won by this [`Shard::slot_epoch`] are whole here.
    whole: AtomicU64,
    /// Records are held that are not applied yet.
    is_behind: AtomicBool,
    /// The entry of the metadata log for which the primary last emptied a slot.
    emptied: AtomicU64,
}

impl Alignment {
    /// Whether this life of a replica may be read, in the topology of that index.
    pub(crate) fn holds(&self, me: Grant, shard: &Shard, applied: LogIndex) -> bool {
        let is_whole = shard.slot_epoch.0 <= self.whole.load(Acquire)
            || (shard.is_in_sync(me) && !self.is_behind.load(Acquire));
        is_whole && applied >= self.emptied()
    }

    /// How the copy stands now. To be said before records that wait are acknowledged.
    pub(in crate::cluster) fn note(&self, me: Grant, shard: &Shard, is_behind: bool) {
        self.is_behind.store(is_behind, Release);
        if shard.is_in_sync(me) && !is_behind {
            self.note_whole(shard);
        }
    }

    /// All slots that the shard has won are here, or are about to be copied anew.
    pub(in crate::cluster) fn note_whole(&self, shard: &Shard) {
        self.whole.store(shard.slot_epoch.0, Release);
    }

    /// The primary, this node or another, empties slots for that entry. To be said before it is done here.
    pub(in crate::cluster) fn note_emptied(&self, index: LogIndex) {
        self.emptied.fetch_max(index.0, Release);
    }

    pub(in crate::cluster) fn emptied(&self) -> LogIndex {
        LogIndex(self.emptied.load(Acquire))
    }

    /// This node is in no shard, or in another one.
    pub(in crate::cluster) fn forget(&self) {
        self.whole.store(0, Release);
        self.emptied.store(0, Release);
    }
}
