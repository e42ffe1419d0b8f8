//! All keys as they were at one moment, while commands go on changing them.
//!
//! The moment is a standstill in which nothing is copied, only put down that every slot is still to be. Afterwards the
//! slots are copied one by one, a slice at a time under their locks (`progress`). A command that is about to change a key that is
//! not copied yet copies it first, or of a large value the part that it may change (`changes`). So no key is copied twice, none after
//! it has changed, and readers wait for one slice at most. A large value that is deleted or expires is handed to the snapshot instead.
//!
//! Expiry preserves a key like any other change, so the effects after the moment apply to the copy exactly.
//! Databases that come into being after the moment have nothing to copy.
//!
//! Commands that change whole databases have all that is left copied at once, and must run alone: FLUSHALL in the midst
//! of a snapshot takes as long as the rest of it.
//!
//! Neighbours: `rdb::file` has the format, the node the file; the effect stream ([`crate::execute::propagation`]) begins at the same
//! moment where a replica is to follow.

mod changes;
mod parts;
mod progress;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::internal::command_table::DataCommand;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::{Mutex, MutexGuard};

use self::parts::Joiner;
pub use self::parts::PartSink;
use self::progress::{Piece, Progress, Source};
use crate::base::charge::Charge;
use crate::base::time_shift::TimeShift;
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::format::rdb::Version;
use crate::format::rdb::file::{Outline, Size};
use crate::format::rdb::sliced::Change;
use crate::format::record;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::shared::{Adopter, KeyHash, SLICE};
use crate::store::slot::{Place, SlotData};
use crate::value::ScanOrder;

/// So many bytes may wait for the sink. Beyond that writers hand them on, so a slow disk slows them down.
const BACKLOG_MAX: usize = 16 * 1024 * 1024;

/// What a sink may buffer without causing evictions.
const SINK_BUFFER: usize = 2 * 1024 * 1024;

/// Receives the copies.
pub trait SnapshotSink: Send + Sync {
    /// Takes some keys of a database, as a file has them. May be called under the lock of a slot: it must not call the
    /// engine.
    fn take(&self, db: usize, keys: &[u8]);

    /// The same, for a sink that needs to know the slot.
    fn take_from_slot(&self, db: usize, _slot: Slot, keys: &[u8]) {
        self.take(db, keys);
    }

    /// Whether so many bytes may be allocated to encode a large value. If not, the value is left out, and the sink must
    /// discard the snapshot.
    fn admit(&self, _bytes: usize) -> bool {
        true
    }

    /// What is added to every time in the keys. Asked once.
    fn time_shift(&self) -> TimeShift {
        TimeShift::ZERO
    }

    /// Whether it wants hashes with expiring fields in the form of Valkey 9, instead of that of Redis 7.4.
    fn is_for_valkey(&self) -> bool {
        false
    }

    /// How many bytes may wait for it, if that is less than usual. Asked once.
    #[doc(hidden)]
    fn backlog_max(&self) -> usize {
        usize::MAX
    }

    /// What takes large keys in parts. Without it, each is joined in memory and taken whole.
    #[doc(hidden)]
    fn parts(&self) -> Option<&dyn PartSink> {
        None
    }
}

/// A snapshot that is being taken.
pub(crate) struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    joiner: Joiner,
    /// For the next large key.
    next_id: AtomicU64,
    /// Of each database that there was, how far each slot is. Whoever looks holds the slot's lock.
    slots: Vec<Option<Box<[Mutex<State>]>>>,
    order: ScanOrder,
    shift: TimeShift,
    history_time: OnceLock<Timestamp>,
    /// What waits for the sink, and how many bytes that is.
    backlog: Mutex<(VecDeque<(Place, Piece)>, usize)>,
    backlog_max: usize,
    /// Held while the backlog is handed on, so that whoever finds it empty knows that the sink has all of it.
    handing_on: Mutex<()>,
    /// For `slots`, and for the buffer of the sink.
    _charge: Charge,
}

enum State {
    Pending(Option<Box<Progress>>),
    Copied,
}

impl Snapshot {
    /// Works on a slot, which is locked, unless it is copied; whether more of it is left.
    fn work_on(
        &self,
        hash: &KeyHash,
        place: Place,
        slot: &SlotData,
        work: impl FnOnce(&mut Progress, &Source<'_>),
    ) -> bool {
        let Some(slots) = self.slots.get(place.db).and_then(Option::as_deref) else { return false };
        let mut state = slots[place.slot.index()].lock();
        let State::Pending(progress) = &mut *state else { return false };
        let out = |piece: Piece| {
            if self.backlog.lock().1 > self.backlog_max {
                self.hand_on();
            }
            let (pieces, bytes) = &mut *self.backlog.lock();
            *bytes += piece.len();
            pieces.push_back((place, piece));
        };
        let progress = progress.get_or_insert_default();
        let version = if self.sink.is_for_valkey() { Version::Valkey } else { Version::Oldest };
        let history_time = self.history_time.get().copied();
        work(
            progress,
            &Source {
                db: place.db,
                slot,
                hash,
                order: &self.order,
                shift: self.shift,
                slice: SLICE,
                version,
                history_time,
                takes_parts: self.sink.parts().is_some(),
                next_id: &self.next_id,
                admit: &|bytes| self.sink.admit(bytes),
                out: &out,
            },
        );
        let is_left = !progress.is_complete();
        if !is_left {
            *state = State::Copied;
        }
        is_left
    }

    /// Hands the sink what waits now.
    fn hand_on(&self) {
        let _one = self.handing_on.lock();
        let (pieces, _) = std::mem::take(&mut *self.backlog.lock());
        let parts = self.sink.parts().unwrap_or(&self.joiner);
        for (Place { db, slot }, piece) in pieces {
            match piece {
                Piece::Keys(keys, _charge) => self.sink.take_from_slot(db, slot, &keys),
                Piece::Part { id, rank, bytes, _charge } => parts.take_part(id, rank, bytes),
                Piece::End { id, rest } => {
                    if let Some(rest) = rest {
                        rest.finish(&|rank, bytes| parts.take_part(id, rank, bytes));
                    }
                    parts.end_key(id, db, slot);
                }
            }
        }
    }

    fn preserve_slot(&self, hash: &KeyHash, place: Place, slot: &SlotData) {
        while self.work_on(hash, place, slot, Progress::advance) {}
    }

    /// Copies what a change of a key may touch. `None` is a read at `now`, which removes what has expired.
    fn preserve_key(
        &self,
        hash: &KeyHash,
        (place, slot): (Place, &SlotData),
        key: &[u8],
        change: Option<Change<'_>>,
        now: Timestamp,
    ) {
        self.work_on(hash, place, slot, |progress, source| {
            let entry = source.entry(key);
            let has_expired = entry.and_then(Entry::deadline).is_some_and(|deadline| deadline <= now);
            let change = match change {
                _ if entry.is_some_and(Entry::has_field_deadlines) => Some(Change::Any),
                None | Some(Change::Removal) if has_expired => Some(Change::Removal),
                Some(_) if has_expired => Some(Change::Any),
                change => change,
            };
            if let Some(change) = change {
                progress.prepare(source, key, change);
            }
        });
    }

    /// Copies what a record is about to change in a slot, which is locked.
    pub(crate) fn preserve_record(
        &self,
        hash: &KeyHash,
        place: Place,
        slot: &SlotData,
        record: &record::Change<'_>,
    ) {
        // Records are applied whatever has expired.
        let prepare = |key, change| {
            _ = self.work_on(hash, place, slot, |progress, source| progress.prepare(source, key, change))
        };
        if !changes::of_record(record, prepare) {
            self.preserve_slot(hash, place, slot);
        }
    }
}

impl Adopter for Snapshot {
    fn adopt(&self, place: Place, entry: Entry) -> Option<Entry> {
        let slots = self.slots.get(place.db).and_then(Option::as_deref);
        match slots.map(|slots| slots[place.slot.index()].lock()).as_deref_mut() {
            Some(State::Pending(Some(progress))) => progress.adopt(entry),
            Some(State::Pending(None) | State::Copied) | None => Some(entry),
        }
    }
}

impl Engine {
    /// Begins a snapshot of the slots that are `wanted` at this very moment; the caller sees to it that no thread has a turn. `None` if
    /// another one is being taken.
    pub fn begin_snapshot(
        &self,
        wanted: impl Fn(Slot) -> bool,
        sink: impl FnOnce(&Outline) -> Arc<dyn SnapshotSink>,
    ) -> Option<Outline> {
        if self.snapshot.lock().is_some() {
            return None;
        }
        let mut outline = Outline::default();
        let mut left = Vec::new();
        for db in 0..self.databases() {
            let Some(slots) = self.existing_slots(db) else {
                left.push(None);
                continue;
            };
            let mut size = Size { db, keys: 0, expires: 0 };
            let used = slots.iter().zip(Slot::all()).map(|(cell, slot)| {
                if !wanted(slot) {
                    return Mutex::new(State::Copied);
                }
                let slot = cell.lock();
                size.keys += slot.len();
                size.expires += slot.expiring();
                outline.expiring_hashes |= slot.has_field_deadlines();
                Mutex::new(if slot.len() > 0 { State::Pending(None) } else { State::Copied })
            });
            left.push(Some(used.collect()));
            if size.keys > 0 {
                outline.databases.push(size);
            }
        }
        outline.streams = self.hash().had_streams.load(Ordering::Relaxed);
        let _charge = Charge::new(
            SINK_BUFFER + left.iter().flatten().count() * size_of::<[Mutex<State>; SLOT_COUNT as usize]>(),
        );
        let sink = sink(&outline);
        let shift = sink.time_shift();
        let backlog_max = sink.backlog_max().min(BACKLOG_MAX);
        let (order, (history_time, backlog, handing_on)) =
            (ScanOrder::new(self.hash().tuned.limits().hash_seed), Default::default());
        let snapshot = Arc::new(Snapshot {
            joiner: Joiner::new(Arc::clone(&sink)),
            next_id: AtomicU64::new(0),
            sink,
            slots: left,
            order,
            shift,
            history_time,
            backlog,
            backlog_max,
            handing_on,
            _charge,
        });
        *self.hash().adopter.lock() = Some(Arc::<Snapshot>::clone(&snapshot));
        *self.snapshot.lock() = Some(snapshot);
        self.note_followers();
        Some(outline)
    }

    /// Adds each key's eviction history as of `now` to the snapshot that has just begun.
    pub fn include_history(&self, now: Timestamp) {
        if let Some(snapshot) = &*self.snapshot.lock() {
            snapshot.history_time.get_or_init(|| now);
        }
    }

    /// Copies what is left of a slot in all databases. When that was done for every slot, the snapshot is whole.
    pub fn copy_slot(&self, slot: Slot) {
        let Ok(()) = self.copy_slot_paced(slot, || Ok::<(), std::convert::Infallible>(()));
    }

    /// The same, and calls `pace` after each slice, with no lock held. Its error ends the copying.
    pub fn copy_slot_paced<E>(&self, slot: Slot, mut pace: impl FnMut() -> Result<(), E>) -> Result<(), E> {
        let Some(snapshot) = self.snapshot.lock().clone() else { return Ok(()) };
        for db in 0..snapshot.slots.len() {
            while self.copy_slice(&snapshot, Place { db, slot }) {
                pace()?;
            }
        }
        pace()
    }

    /// Returns whether more of the slot is left.
    fn copy_slice(&self, snapshot: &Snapshot, place: Place) -> bool {
        let Some(cell) = self.existing_slot(place) else { return false };
        let slot = cell.lock();
        let is_left = snapshot.work_on(self.hash(), place, &slot, Progress::advance);
        // Or this thread would have the lock again before a waiting one has woken.
        MutexGuard::unlock_fair(slot);
        snapshot.hand_on();
        is_left
    }

    /// Ends the snapshot, whole or not. When this returns nothing is handed to its sink any more.
    pub fn end_snapshot(&self) {
        let ended = self.snapshot.lock().take();
        *self.hash().adopter.lock() = None;
        self.note_followers();
        if let Some(snapshot) = ended {
            for slot in Slot::all() {
                // Who copies one holds its lock, and has looked for a snapshot before.
                for db in 0..snapshot.slots.len() {
                    drop(self.existing_slot(Place { db, slot }).map(|cell| cell.lock()));
                }
            }
        }
    }

    /// The snapshot that is being taken, if any.
    #[inline]
    pub(crate) fn running_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.is_followed().then(|| self.snapshot.lock().clone()).flatten()
    }

    /// Copies what a command is about to change, if a snapshot is still to see it.
    #[cold]
    pub(crate) fn preserve_command(
        &self,
        slots: &LockedSlots<'_>,
        cx: &Context<'_>,
        command: DataCommand,
        args: Args<'_>,
    ) {
        let Some(snapshot) = self.running_snapshot() else { return };
        let names_its_keys = changes::of_command(command, args, cx.wall_time(), |key, change| {
            let slot = Slot::of_key(key);
            // MOVE and COPY name a key in two databases.
            for place in (0..snapshot.slots.len()).map(|db| Place { db, slot }) {
                if let Some(data) = slots.slot(place) {
                    snapshot.preserve_key(self.hash(), (place, data), key, change, cx.now);
                }
            }
        });
        if !names_its_keys {
            slots.each().for_each(|(place, slot)| snapshot.preserve_slot(self.hash(), place, slot));
        }
    }

    /// The same for a key that is about to be looked at, and is removed if it has expired.
    #[inline]
    pub(crate) fn preserve_expired(&self, place: Place, slot: &SlotData, now: Timestamp, key: &[u8]) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.preserve_key(self.hash(), (place, slot), key, None, now);
        }
    }

    /// The same for a key that is about to be evicted or changed by a served waiter. It is saved whole, now.
    #[inline]
    pub(crate) fn preserve_key(&self, place: Place, slot: &SlotData, key: &[u8]) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.work_on(self.hash(), place, slot, |progress, source| {
                progress.prepare(source, key, Change::Any)
            });
        }
    }

    /// The same for a whole slot.
    #[inline]
    pub(crate) fn preserve_slot(&self, place: Place, slot: &SlotData) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.preserve_slot(self.hash(), place, slot);
        }
    }

    /// Copies all that is left.
    pub(crate) fn preserve_all(&self) {
        if self.snapshot.lock().is_some() {
            (0..SLOT_COUNT).filter_map(Slot::new).for_each(|slot| self.copy_slot(slot));
        }
    }
}

#[cfg(test)]
mod tests;
