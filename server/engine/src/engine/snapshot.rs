//! All keys as they were at one moment, while commands go on changing them.
//!
//! The moment is a standstill in which nothing is copied, only put down that every slot is still to be. Afterwards the
//! slots are copied one by one, a slice at a time under their locks (`progress`). A command that is about to change a key that is
//! not copied yet copies it first, or of a large value the part that it may change (`changes`). So no key is copied twice, none after
//! it has changed, and readers wait for one slice at most.
//!
//! Expiry preserves a key like any other change, so the effects after the moment apply to the copy exactly.
//! Databases that come into being after the moment have nothing to copy.
//!
//! Nothing is copied for a flush, or for the removal of a large value: the snapshot takes over those keys, and saves them before
//! any others. When two slots exchange their keys, the snapshot's progress moves with them.
//!
//! Neighbours: `rdb::file` has the format, the node the file; the effect stream ([`crate::execute::propagation`]) begins at the same
//! moment where a replica is to follow.

mod changes;
mod parts;
mod progress;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use smallvec::SmallVec;

use self::parts::Joiner;
pub use self::parts::PartSink;
use self::progress::{Detached, Piece, Progress, Source};
use crate::base::charge::Charge;
use crate::base::time_shift::TimeShift;
use crate::base::work;
use crate::engine::Engine;
use crate::engine::locked::LockedSlots;
use crate::format::rdb::Version;
use crate::format::rdb::file::{Outline, Size};
use crate::format::rdb::sliced::Change;
use crate::format::record;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::shared::{Adopter, SLICE, Shared};
use crate::store::slot::{Guard, Place, SlotData};
use crate::store::table::Table;
use crate::value::ScanOrder;

/// So many bytes may wait for a sink that has no thread of its own.
const BACKLOG_MAX: usize = 16 * 1024 * 1024;

/// What a flushed table takes while it waits, beside its keys.
const DETACHED_BYTES: usize = 160;

/// What a sink may buffer without causing evictions.
const SINK_BUFFER: usize = 2 * 1024 * 1024;

/// A smaller value is saved when it is evicted, so that its memory is free at once.
const EVICTED_AT_ONCE: usize = 4 * SLICE;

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

    /// Whether the memory for a large value has to be freed first, which must not happen under a slot's lock.
    fn lacks(&self, _bytes: usize) -> bool {
        false
    }

    /// Waits for that memory, and keeps it for `work`.
    fn with_memory(&self, _bytes: usize, work: &mut dyn FnMut()) {
        work();
    }

    /// What is added to every time in the keys. Asked once.
    fn time_shift(&self) -> TimeShift {
        TimeShift::ZERO
    }

    /// Who is to read the keys.
    fn version(&self) -> Version {
        Version::Oldest
    }

    /// How many bytes may wait for it, if that is less than usual.
    fn backlog_max(&self) -> usize {
        usize::MAX
    }

    /// Whether more may be queued behind so many bytes. If not, the calling thread hands them to the sink, under a slot's lock.
    fn may_queue(&self, queued: usize) -> bool {
        queued <= self.backlog_max().min(BACKLOG_MAX)
    }

    /// Tells a sink that calls [`Engine::drain_snapshot`] that more waits for that.
    fn note_backlog(&self, _backlog: SnapshotBacklog) {}

    /// What takes large keys in parts. Without it, each is joined in memory and taken whole.
    fn parts(&self) -> Option<&dyn PartSink> {
        None
    }
}

/// What a snapshot holds in memory for its sink.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotBacklog {
    /// The encoded keys.
    pub bytes: usize,
    /// Whether it has flushed keys or removed large values, which it frees as it saves them.
    pub has_detached: bool,
}

/// What [`Engine::copy_small_keys`] has left of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsaved {
    /// The slot is saved, or its rest waits for [`Engine::drain_snapshot`].
    Nothing,
    /// Keys for the next call.
    Keys,
    /// A large value in that database is next, which needs [`Engine::copy_slice_to_sink`].
    LargeValue(usize),
}

/// A snapshot that is being taken.
pub(crate) struct Snapshot {
    sink: Arc<dyn SnapshotSink>,
    joiner: Joiner,
    /// For the next large key.
    next_id: AtomicU64,
    /// For each slot, the databases that still have keys to save, in ascending order.
    slots: Box<[Mutex<Unfinished>]>,
    /// With their places at the snapshot's moment.
    detached: Mutex<VecDeque<(Place, Detached)>>,
    /// The one that is being saved. It has its own lock, so that no command waits for a slice.
    saving: Mutex<Option<(Place, Detached)>>,
    /// How many there are in both.
    detached_count: AtomicUsize,
    order: ScanOrder,
    shift: TimeShift,
    history_time: OnceLock<Timestamp>,
    /// What waits for the sink.
    backlog: Mutex<VecDeque<(Place, Piece)>>,
    /// The size of that, and of what is being handed on.
    backlog_bytes: AtomicUsize,
    /// Held while the backlog is handed on, so that whoever finds it empty knows that the sink has all of it.
    handing_on: Mutex<()>,
    /// For `slots`, and for the buffer of the sink.
    _charge: Charge,
}

type Unfinished = SmallVec<[Pending; 1]>;

/// A slot of one database. Whoever works on it holds that slot's lock.
struct Pending {
    /// Where its keys are now, and where they were at the snapshot's moment.
    at: u32,
    db: u32,
    progress: Option<Box<Progress>>,
}

fn find(unfinished: &Unfinished, db: usize) -> Option<usize> {
    unfinished.binary_search_by_key(&db, |pending| pending.at as usize).ok()
}

impl Snapshot {
    /// The first database in which a slot has keys to save.
    fn next_database(&self, slot: Slot) -> Option<usize> {
        self.slots[slot.index()].lock().first().map(|pending| pending.at as usize)
    }

    fn backlog(&self) -> SnapshotBacklog {
        SnapshotBacklog {
            bytes: self.backlog_bytes.load(Ordering::Relaxed),
            has_detached: self.detached_count.load(Ordering::Relaxed) > 0,
        }
    }

    /// Works on a slot, which is locked, unless it is copied; whether more of it is left.
    fn work_on(
        &self,
        shared: &Shared,
        place: Place,
        slot: &SlotData,
        work: impl FnOnce(&mut Progress, &Source<'_>),
    ) -> bool {
        let mut unfinished = self.slots[place.slot.index()].lock();
        let Some(index) = find(&unfinished, place.db) else { return false };
        let Pending { db, progress, .. } = &mut unfinished[index];
        let progress = progress.get_or_insert_default();
        self.with_source(shared, Place { db: *db as usize, ..place }, slot, |source| work(progress, source));
        let is_left = !progress.is_complete();
        if !is_left {
            unfinished.remove(index);
        }
        is_left
    }

    /// Lets `work` save keys as those of `place`.
    fn with_source<R>(
        &self,
        shared: &Shared,
        place: Place,
        slot: &SlotData,
        work: impl FnOnce(&Source<'_>) -> R,
    ) -> R {
        let out = |piece: Piece| {
            if !self.sink.may_queue(self.backlog().bytes) {
                self.hand_on();
            }
            self.backlog_bytes.fetch_add(piece.memory_bytes(), Ordering::Relaxed);
            self.backlog.lock().push_back((place, piece));
            self.sink.note_backlog(self.backlog());
        };
        let version = self.sink.version();
        let history_time = self.history_time.get().copied();
        work(&Source {
            db: place.db,
            slot,
            shared,
            order: &self.order,
            shift: self.shift,
            slice: SLICE,
            version,
            history_time,
            takes_parts: self.sink.parts().is_some(),
            next_id: &self.next_id,
            admit: &|bytes| self.sink.admit(bytes),
            lacks: &|bytes| self.sink.lacks(bytes),
            out: &out,
        })
    }

    fn add_detached(&self, place: Place, keys: Detached) {
        self.detached_count.fetch_add(1, Ordering::Relaxed);
        self.detached.lock().push_back((place, keys));
        self.sink.note_backlog(self.backlog());
    }

    /// Lets `work` have the next detached keys, and drops them if it returns `false`. Returns whether there were any.
    fn with_detached(&self, work: impl FnOnce(Place, &mut Detached) -> bool) -> bool {
        let mut saving = self.saving.lock();
        if saving.is_none() {
            *saving = self.detached.lock().pop_front();
        }
        let Some((place, keys)) = &mut *saving else { return false };
        if !work(*place, keys) {
            *saving = None;
            self.detached_count.fetch_sub(1, Ordering::Relaxed);
        }
        true
    }

    /// See [`Engine::drain_snapshot`].
    fn drain(&self, shared: &Shared) -> bool {
        // No slot is locked here.
        let admit = &|bytes| {
            let mut is_admitted = false;
            self.sink.with_memory(bytes, &mut || is_admitted = self.sink.admit(bytes));
            is_admitted
        };
        let has_saved = self.with_detached(|place, keys| {
            self.with_source(shared, place, &SlotData::default(), |source| {
                keys.advance(&Source { admit, lacks: &|_| false, ..*source })
            })
        });
        self.hand_on();
        has_saved
    }

    /// Hands the sink what waits now.
    fn hand_on(&self) {
        let _one = self.handing_on.lock();
        let pieces = std::mem::take(&mut *self.backlog.lock());
        let parts = self.sink.parts().unwrap_or(&self.joiner);
        for (Place { db, slot }, piece) in pieces {
            let bytes = piece.memory_bytes();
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
            self.backlog_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
    }

    /// Copies what a change of a key may touch. `None` is a read at `now`, which removes what has expired.
    fn preserve_key(
        &self,
        shared: &Shared,
        (place, slot): (Place, &SlotData),
        key: &[u8],
        change: Option<Change<'_>>,
        now: Timestamp,
    ) {
        self.work_on(shared, place, slot, |progress, source| {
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
        shared: &Shared,
        place: Place,
        slot: &SlotData,
        record: &record::Change<'_>,
    ) {
        // Records are applied whatever has expired.
        let prepare = |key, change| {
            _ = self.work_on(shared, place, slot, |progress, source| progress.prepare(source, key, change))
        };
        changes::of_record(record, prepare);
    }
}

impl Adopter for Snapshot {
    fn adopt(&self, place: Place, entry: Entry) -> Option<Entry> {
        let mut unfinished = self.slots[place.slot.index()].lock();
        let pending = find(&unfinished, place.db).map(|index| &mut unfinished[index]);
        let Some(Pending { db, progress: Some(progress), .. }) = pending else {
            return Some(entry);
        };
        match progress.detach_entry(entry) {
            Ok(value) => self.add_detached(Place { db: *db as usize, ..place }, value),
            Err(entry) => return Some(entry),
        }
        None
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
        let mut left: Box<[Mutex<Unfinished>]> = Slot::all().map(|_| Mutex::default()).collect();
        let mut bytes = size_of_val(&*left);
        let mut sizes = BTreeMap::new();
        for slot in self.occupied_anywhere(0).filter(|&slot| wanted(slot)) {
            let data = self.cell(slot).force_lock();
            let databases = data.keys_from(0);
            let unfinished = left[slot.index()].get_mut();
            unfinished.reserve_exact(databases.len());
            for (db, keys) in databases {
                let size = sizes.entry(db).or_insert(Size { db, keys: 0, expires: 0 });
                size.keys += keys.len();
                size.expires += keys.expiring();
                outline.expiring_hashes |= keys.has_field_deadlines();
                unfinished.push(Pending { at: db as u32, db: db as u32, progress: None });
            }
            bytes += if unfinished.spilled() { size_of_val(&unfinished[..]) } else { 0 };
        }
        outline.databases.extend(sizes.into_values());
        outline.streams = self.shared().had_streams.load(Ordering::Relaxed);
        let _charge = Charge::new(SINK_BUFFER + bytes);
        let sink = sink(&outline);
        let shift = sink.time_shift();
        let snapshot = Arc::new(Snapshot {
            joiner: Joiner::new(Arc::clone(&sink)),
            next_id: AtomicU64::new(0),
            sink,
            slots: left,
            detached: Mutex::default(),
            saving: Mutex::default(),
            detached_count: AtomicUsize::new(0),
            order: ScanOrder::new(self.shared().tuned.limits().hash_seed),
            shift,
            history_time: OnceLock::new(),
            backlog: Mutex::default(),
            backlog_bytes: AtomicUsize::new(0),
            handing_on: Mutex::default(),
            _charge,
        });
        *self.shared().adopter.lock() = Some(Arc::<Snapshot>::clone(&snapshot));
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
    pub(crate) fn copy_slot_paced<E>(
        &self,
        slot: Slot,
        mut pace: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(snapshot) = self.snapshot.lock().clone() else { return Ok(()) };
        while let Some(db) = snapshot.next_database(slot) {
            if self.copy_slice(&snapshot, Place { db, slot }) {
                pace()?;
            }
        }
        while snapshot.drain(self.shared()) {
            pace()?;
        }
        pace()
    }

    /// Appends about so many bytes of a slot's unsaved keys to `keys`, by database. They bypass the sink, so several threads can
    /// copy different slots without meeting.
    pub fn copy_small_keys(
        &self,
        slot: Slot,
        mut bytes: usize,
        keys: &mut BTreeMap<usize, Vec<u8>>,
    ) -> Unsaved {
        let Some(snapshot) = self.running_snapshot() else { return Unsaved::Nothing };
        while let Some(db) = snapshot.next_database(slot) {
            let mut is_at_large = false;
            let is_left = self.work_on_slice(&snapshot, Place { db, slot }, |progress, source| {
                let keys = keys.entry(source.db).or_default();
                let before = keys.len();
                is_at_large = progress.append_small(source, bytes, keys);
                bytes = bytes.saturating_sub(keys.len() - before);
            });
            if is_left {
                return if is_at_large { Unsaved::LargeValue(db) } else { Unsaved::Keys };
            }
        }
        Unsaved::Nothing
    }

    /// Hands the sink a slot's next slice, whatever it holds.
    pub fn copy_slice_to_sink(&self, db: usize, slot: Slot) {
        if let Some(snapshot) = self.running_snapshot() {
            self.copy_slice(&snapshot, Place { db, slot });
        }
    }

    /// Saves a slice of the keys that only the snapshot still has, and hands its backlog to the sink. It locks no slot, and must
    /// not overlap [`Self::end_snapshot`]. Returns whether more may be left.
    pub fn drain_snapshot(&self) -> bool {
        self.running_snapshot().is_some_and(|snapshot| snapshot.drain(self.shared()))
    }

    /// `None` unless a snapshot is being taken.
    pub fn snapshot_backlog(&self) -> Option<SnapshotBacklog> {
        self.running_snapshot().map(|snapshot| snapshot.backlog())
    }

    /// Returns whether more of the slot is left.
    fn copy_slice(&self, snapshot: &Snapshot, place: Place) -> bool {
        let mut lacking = 0;
        let mut is_left = self.work_on_slice(snapshot, place, |progress, source| {
            let lacked = Cell::new(0);
            let lacks = &|bytes| (source.lacks)(bytes).then(|| lacked.set(bytes)).is_some();
            progress.advance(&Source { lacks, ..*source });
            lacking = lacked.get();
        });
        if lacking > 0 {
            snapshot.sink.with_memory(lacking, &mut || {
                is_left = self.work_on_slice(snapshot, place, |progress, source| {
                    progress.advance(&Source { lacks: &|_| false, ..*source });
                });
            });
        }
        snapshot.hand_on();
        is_left
    }

    /// Locks a slot for one slice. Returns whether more of it is left.
    fn work_on_slice(
        &self,
        snapshot: &Snapshot,
        place: Place,
        work: impl FnOnce(&mut Progress, &Source<'_>),
    ) -> bool {
        let _step = work::Step::begin("a snapshot");
        let slot = self.slot(place).force_lock();
        let is_left = snapshot.work_on(self.shared(), place, &slot, work);
        // Or this thread would have the lock again before a waiting one has woken.
        Guard::unlock_fair(slot);
        is_left
    }

    /// Ends the snapshot, whole or not. When this returns nothing is handed to its sink any more.
    pub fn end_snapshot(&self) {
        // The backlog shows these keys until they are freed, so that no others are evicted for them.
        if let Some(snapshot) = self.running_snapshot() {
            while snapshot.with_detached(|_, _| false) {}
        }
        let ended = self.snapshot.lock().take();
        *self.shared().adopter.lock() = None;
        self.note_followers();
        if let Some(snapshot) = ended {
            // Who copies one holds its lock, and has looked for a snapshot before.
            Slot::all().for_each(|slot| drop(self.cell(slot).force_lock()));
            while snapshot.with_detached(|_, _| false) {}
        }
    }

    /// The snapshot that is being taken, if any.
    #[inline]
    pub(crate) fn running_snapshot(&self) -> Option<Arc<Snapshot>> {
        self.is_followed().then(|| self.snapshot.lock().clone()).flatten()
    }

    /// Copies what a command is about to change, if a snapshot is still to see it. `announce` hears of the memory for
    /// each copy, and may stop the command.
    #[cold]
    pub(crate) fn preserve_command<E>(
        &self,
        slots: &mut LockedSlots<'_>,
        cx: &Context<'_>,
        command: DataCommand,
        args: Args<'_>,
        announce: impl Fn(usize) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(snapshot) = self.running_snapshot() else { return Ok(()) };
        let mut outcome = Ok(());
        let databases = slots.locked_databases();
        changes::of_command(command, args, cx.wall_time(), |key, change| {
            let slot = Slot::of_key(key);
            // MOVE and COPY name a key in two databases.
            for place in databases.iter().map(|&db| Place { db, slot }) {
                let Some(data) = slots.slot(place).filter(|_| outcome.is_ok()) else { continue };
                if change.is_some() {
                    snapshot.work_on(self.shared(), place, data, |progress, source| {
                        outcome = announce(progress.memory_to_prepare(source, key));
                    });
                }
                if outcome.is_ok() {
                    snapshot.preserve_key(self.shared(), (place, data), key, change, cx.now);
                }
            }
        });
        outcome
    }

    /// The same for a key that is about to be looked at, and is removed if it has expired.
    #[inline]
    pub(crate) fn preserve_expired(&self, place: Place, slot: &SlotData, now: Timestamp, key: &[u8]) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.preserve_key(self.shared(), (place, slot), key, None, now);
        }
    }

    /// The same for a key that is about to be changed by a served waiter. It is saved whole, now.
    #[inline]
    pub(crate) fn preserve_key(&self, place: Place, slot: &SlotData, key: &[u8]) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.work_on(self.shared(), place, slot, |progress, source| {
                progress.prepare(source, key, Change::Any)
            });
        }
    }

    /// The same for a key that is about to be evicted.
    #[inline]
    pub(crate) fn preserve_evicted(&self, place: Place, slot: &SlotData, key: &[u8]) {
        if let Some(snapshot) = self.running_snapshot() {
            snapshot.work_on(self.shared(), place, slot, |progress, source| {
                let is_huge = source.entry(key).is_some_and(|entry| {
                    entry.memory_bytes() > EVICTED_AT_ONCE && !entry.has_field_deadlines()
                });
                progress.prepare(source, key, if is_huge { Change::Removal } else { Change::Any });
            });
        }
    }

    /// Gives the snapshot the table that was taken out of a slot, which is still locked. Returns what the caller is to free.
    pub(crate) fn preserve_table(&self, place: Place, table: Table) -> Table {
        let Some(snapshot) = self.running_snapshot() else { return table };
        // Until the keys are queued, the slot must not look saved.
        let mut unfinished = snapshot.slots[place.slot.index()].lock();
        let Some(index) = find(&unfinished, place.db) else { return table };
        let Pending { db, progress, .. } = unfinished.remove(index);
        let place = Place { db: db as usize, ..place };
        let mut keys = Detached::table(table, progress);
        // The tables of one database always fit. Those of many may not, and the memory limit ranks above a stall.
        let waiting = snapshot.detached_count.load(Ordering::Relaxed);
        if waiting < SLOT_COUNT.into() || snapshot.sink.may_queue(waiting * DETACHED_BYTES) {
            snapshot.add_detached(place, keys);
        } else {
            let save = |source: &Source<'_>| while keys.advance(source) {};
            work::uncounted(|| snapshot.with_source(self.shared(), place, &SlotData::default(), save));
        }
        Table::default()
    }

    /// Two databases exchange their keys in a slot, which is locked.
    pub(crate) fn swap_progress(&self, [here, there]: [Place; 2]) {
        let Some(snapshot) = self.running_snapshot() else { return };
        let mut unfinished = snapshot.slots[here.slot.index()].lock();
        for (index, db) in [(find(&unfinished, here.db), there.db), (find(&unfinished, there.db), here.db)] {
            if let Some(index) = index {
                unfinished[index].at = db as u32;
            }
        }
        unfinished.sort_unstable_by_key(|pending| pending.at);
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
