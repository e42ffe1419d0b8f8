//! The engine: the databases, their locks and gates, and the snapshot that is being taken.
//!
//! Shared by all data threads. A command on one slot takes one lock; one on several takes them in ascending order of
//! slot, so that no two commands wait for each other in a circle. Higher layers add methods to [`Engine`].

pub(crate) mod cursor;
pub(crate) mod documents;
pub(crate) mod indexes;
pub(crate) mod locked;
pub(crate) mod locking;
pub(crate) mod observer;
mod random;
pub(crate) mod report;
pub(crate) mod snapshot;
pub(crate) mod spared;
pub(crate) mod standstill;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use parking_lot::{Mutex, RwLock};

use crate::base::json_dialect::JsonDialect;
use crate::base::work;
use crate::engine::indexes::Catalog;
use crate::engine::locked::Guard;
use crate::engine::locking::Reservations;
use crate::engine::observer::Observer;
use crate::engine::snapshot::Snapshot;
use crate::engine::standstill::{Reach, Seat, Turns};
use crate::store::cells::Cells;
use crate::store::context::Context;
use crate::store::effect::Effect;
use crate::store::key_hash::KeyHash;
use crate::store::mark::OnBusy;
use crate::store::module_tuning::ModuleTuning;
use crate::store::reclaim::Debt;
use crate::store::shared::Shared;
use crate::store::slot::{Gate, Place, SlotCell, SlotData, SlotRef};
use crate::store::table::Table;
use crate::store::trace::{Action, KeyId};
use crate::store::tuning::{Tuning, Uses};
use crate::store::weights::LatestCounts;
use crate::store::wheels::Wheels;

/// How an engine is made.
#[derive(Debug, Clone, Copy)]
pub struct EngineOptions {
    /// How many databases there are.
    pub databases: usize,
    /// Whether its slots are a part of a cluster's: commands may not reach beyond the slots of their keys then.
    pub in_cluster: bool,
    /// Secret of the process: keys are hashed with it, so that nobody outside can choose keys that collide.
    pub hash_seed: u64,
}

/// Nothing was done and nothing written. The slot's gate is shut, and the command must be routed again; or a script has reserved the
/// slot ([`Context::take_conflict`]).
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("slot {slot} is not served here now")]
pub struct Refused {
    /// The slot.
    pub slot: Slot,
}

/// A database in numbers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DatabaseStats {
    /// How many keys it has.
    pub keys: usize,
    /// How many of them have a deadline.
    pub expires: usize,
    /// How many are hashes with fields that expire.
    pub expiring_hashes: usize,
    /// How long those with a deadline have left on average, in milliseconds.
    pub avg_ttl: u64,
    /// The memory of the tables that its keys are found by, in bytes.
    pub table_bytes: usize,
}

/// Keys whose memory is, or was, given back later.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Lazyfree {
    /// How many wait.
    pub pending: usize,
    /// How many had to wait and are freed.
    pub freed: u64,
}

/// The data of a node.
pub struct Engine {
    pub(crate) cells: Cells,
    pub(crate) wheels: Wheels,
    in_cluster: AtomicBool,
    usable_databases: AtomicUsize,
    /// Read while keys are counted for eviction, written while databases are exchanged; taken before any slot's lock.
    pub(crate) swapping: RwLock<()>,
    /// Locked after that, and before any slot.
    pub(crate) eviction_counts: LatestCounts,
    shared: Shared,
    snapshot: Mutex<Option<Arc<Snapshot>>>,
    /// Whether somebody must hear which command runs, or must see a slot before it is changed.
    followed: AtomicBool,
    /// Whether that is the receiver of effects.
    streams: AtomicBool,
    pub(crate) turns: Turns,
    pub(crate) reservations: Reservations,
    pub(crate) observer: OnceLock<Arc<dyn Observer>>,
    pub(crate) loading_pause: OnceLock<fn()>,
    /// How many times clients have begun to watch keys or to wait for them.
    attending: AtomicU64,
    /// The slot at which [`Self::count_memory`] goes on.
    pub(crate) uncounted: Mutex<Option<usize>>,
    pub(crate) spared: spared::Spared,
    catalog: Catalog,
}

impl Engine {
    /// An engine without data, all slots open.
    pub fn new(options: EngineOptions) -> Self {
        Self {
            cells: Cells::new(),
            wheels: Wheels::new(options.databases),
            shared: Shared::new(options.hash_seed, options.databases),
            snapshot: Mutex::new(None),
            followed: AtomicBool::new(false),
            streams: AtomicBool::new(false),
            turns: Turns::default(),
            eviction_counts: LatestCounts::default(),
            reservations: Reservations::default(),
            observer: OnceLock::new(),
            loading_pause: OnceLock::new(),
            in_cluster: options.in_cluster.into(),
            usable_databases: options.databases.into(),
            swapping: RwLock::default(),
            attending: AtomicU64::new(0),
            uncounted: Mutex::default(),
            spared: spared::Spared::default(),
            catalog: Catalog::default(),
        }
    }

    #[inline]
    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    #[inline]
    pub(crate) fn hash(&self) -> &KeyHash {
        &self.shared.hash
    }

    pub(crate) fn with_compression_of(mut self, other: &Self) -> Self {
        self.shared.compression = Arc::clone(&other.shared.compression);
        self
    }

    /// Has the commands from now on go by these figures. Values that are there stay as they are.
    pub fn tune(&self, tuning: Tuning) {
        self.shared.tuned.set(tuning);
    }

    /// Sets what is remembered of the use of a database's keys. All databases share one [`crate::Counting`].
    pub fn track_uses(&self, db: usize, uses: Uses) {
        self.shared().set_uses(db, uses);
    }

    /// What is remembered of the use of a database's keys.
    pub fn uses(&self, db: usize) -> Uses {
        self.shared().uses(db)
    }

    /// The dialect of replayed commands. Loading an RDB file sets it to that of the file's writer.
    pub fn source_dialect(&self) -> JsonDialect {
        self.shared().tuned.modules.source_dialect()
    }

    /// See [`Self::source_dialect`].
    pub fn set_source_dialect(&self, dialect: JsonDialect) {
        self.shared().tuned.modules.set_source_dialect(dialect);
    }

    /// Sets for how long streams without XCFGSET remember idempotent messages, and how many of each producer.
    pub fn set_idempotency_window(&self, (seconds, messages): (u32, u32)) {
        self.shared.tuned.set_window(seconds, messages);
    }

    /// Sets the limits and defaults of JSON documents and Bloom filters.
    pub fn tune_modules(&self, tuning: ModuleTuning) {
        self.shared.tuned.modules.set(tuning);
    }

    /// Whether the engine is a copy.
    pub fn is_passive(&self) -> bool {
        self.shared.passive.load(Ordering::Relaxed)
    }

    /// Whether only records may change its keys, even on a primary.
    #[inline]
    pub fn is_frozen(&self) -> bool {
        self.shared.frozen.load(Ordering::Relaxed)
    }

    /// [`Self::serves`] without a wait for the slot's lock.
    #[inline]
    pub fn is_open(&self, slot: Slot) -> bool {
        !self.cells.is_shut(slot)
    }

    /// From now on the receiver of effects hears which command runs, or no longer. To be called while no thread has a
    /// turn: a command is heard of whole or not at all.
    pub fn follow(&self, streams: bool) {
        self.streams.store(streams, Ordering::Relaxed);
        self.note_followers();
    }

    /// Brings the flag up to date that every command looks at.
    pub(crate) fn note_followers(&self) {
        let followed = self.streams.load(Ordering::Relaxed) || self.snapshot.lock().is_some();
        self.followed.store(followed, Ordering::Relaxed);
    }

    /// Whether somebody must hear which command runs, or must see a slot before it is changed.
    #[inline]
    pub fn is_followed(&self) -> bool {
        self.followed.load(Ordering::Relaxed)
    }

    /// What was told is whole, unless it is a part of a transaction.
    pub(crate) fn end_unit(&self, cx: &Context<'_>) {
        if self.is_followed() && cx.held_back.is_none() {
            cx.sink.end();
        }
    }

    /// A thread's right to run commands, in turns. A caller that nobody shares the engine with needs none.
    pub fn seat(&self) -> Seat {
        self.turns.seat(Reach::All)
    }

    /// A seat for turns in which nothing is changed but slots whose gates are shut.
    pub fn hidden_seat(&self) -> Seat {
        self.turns.seat(Reach::Hidden)
    }

    /// Does the work while no thread has a turn and no script is suspended. The caller must have no turn, and must not be a thread
    /// that runs scripts.
    pub fn stand_still<R>(&self, work: impl FnOnce() -> R) -> R {
        self.turns.stand_still(work)
    }

    /// The same for a thread that runs scripts. None if it would have to wait for one.
    pub fn try_stand_still<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        self.turns.try_stand_still(work)
    }

    /// The same with a fixed timeout for each guard.
    pub fn stand_still_within<R>(&self, timeout: Duration, work: impl FnOnce() -> R) -> Option<R> {
        self.turns.stand_still_within(timeout, work)
    }

    /// Whether every turn has ended that a thread had when this was called; for each of them it waits so long at most. The caller must
    /// have none.
    pub fn turns_have_ended(&self, within: Duration) -> bool {
        self.turns.have_ended(within)
    }

    /// Does the work while no thread but the caller has a turn, which it keeps. None if somebody else has all others stand still
    /// first, or a script is suspended: the caller's turn is to end before it tries again.
    pub fn alone<R>(&self, own: &Seat, work: impl FnOnce() -> R) -> Option<R> {
        self.turns.alone(own, work)
    }

    /// The same for work that changes nothing and sees nothing behind shut gates: it does not wait for [hidden seats](Self::hidden_seat).
    pub fn alone_to_read<R>(&self, own: &Seat, work: impl FnOnce() -> R) -> Option<R> {
        self.turns.alone_to_read(own, work)
    }

    /// The number of the next client that attends to keys.
    pub(crate) fn next_number(&self) -> u64 {
        self.attending.fetch_add(1, Ordering::Relaxed)
    }

    /// Makes all later numbers higher than one that another engine gave.
    pub(crate) fn skip_past_number(&self, number: u64) {
        self.attending.fetch_max(number.min(u64::MAX / 2) + 1, Ordering::Relaxed);
    }

    /// A slot in all databases.
    #[inline]
    pub(crate) fn cell(&self, slot: Slot) -> &SlotCell {
        self.cells.get(slot)
    }

    /// The slot at a place, unless it is known to have no keys there.
    #[inline]
    pub(crate) fn existing_slot(&self, place: Place) -> Option<SlotRef<'_>> {
        self.shared.occupancy.contains(place).then(|| self.slot(place))
    }

    /// The slot at a place.
    #[inline]
    pub(crate) fn slot(&self, place: Place) -> SlotRef<'_> {
        SlotRef { cell: self.cell(place.slot), shared: &self.shared, place }
    }

    /// The first database and those that have ever had a key, in ascending order.
    pub fn used_databases(&self) -> impl Iterator<Item = usize> {
        self.shared.occupancy.used_from(0)
    }

    /// The slots of a database that may have keys, in ascending order from one on.
    pub(crate) fn occupied(&self, db: usize, first: usize) -> impl Iterator<Item = Slot> {
        self.shared.occupancy.slots_from(Some(db), first)
    }

    /// The same for all databases together.
    pub(crate) fn occupied_anywhere(&self, first: usize) -> impl Iterator<Item = Slot> {
        self.shared.occupancy.slots_from(None, first)
    }

    /// Opens or shuts a slot in all databases. When this returns, no command runs on a slot that was shut.
    pub fn set_gate(&self, slot: Slot, gate: Gate) {
        self.outwait_scripts(|| self.cells.set_gate(slot, gate));
        if gate == Gate::Shut {
            self.tell_observer(|observer| observer.slot_changed(slot));
        }
    }

    /// Shuts a slot, unless a slow command has it; whether it did.
    pub fn try_shut(&self, slot: Slot) -> bool {
        let is_shut = self.cells.shut_within(slot, locking::PATIENCE);
        if is_shut {
            self.tell_observer(|observer| observer.slot_changed(slot));
        }
        is_shut
    }

    /// Whether commands must stay within the slot of their keys.
    #[inline]
    pub fn in_cluster(&self) -> bool {
        self.in_cluster.load(Ordering::Relaxed)
    }

    /// How many of the databases commands may name. Records may name all.
    #[inline]
    pub fn usable_databases(&self) -> usize {
        self.usable_databases.load(Ordering::Relaxed)
    }

    /// Changes [`Self::in_cluster`] and [`Self::usable_databases`]. The caller holds the global lock.
    pub fn set_layout(&self, in_cluster: bool, usable_databases: usize) {
        self.in_cluster.store(in_cluster, Ordering::Relaxed);
        self.usable_databases.store(usable_databases.min(self.databases()), Ordering::Relaxed);
    }

    /// How many databases there are.
    pub fn databases(&self) -> usize {
        self.shared.occupancy.databases()
    }

    /// The databases that statistics list: the usual 16, and all up to the last that was ever used.
    pub fn listed_databases(&self) -> Range<usize> {
        let used = self.used_databases().last().map_or(0, |db| db + 1);
        0..used.max(16).min(self.databases())
    }

    /// How many keys a slot has, as CLUSTER COUNTKEYSINSLOT counts them: those past their deadline too.
    pub fn count_keys_in_slot(&self, db: usize, slot: Slot) -> usize {
        self.report(OnBusy::Wait).count_keys_in_slot(db, slot)
    }

    /// Whether commands run on a slot now.
    pub fn serves(&self, slot: Slot) -> bool {
        self.cells.gate(slot) == Gate::Open
    }

    /// A slot's data, locked, unless its gate is shut or it is known to be empty. One that is shut is not waited for.
    pub(crate) fn open_slot(&self, db: usize, slot: Slot) -> Option<Guard<'_>> {
        self.report(OnBusy::Wait).open_slot(db, slot)
    }

    /// The open slots of a database that may have keys, one after the other, each locked while it is looked at.
    pub(crate) fn slots(&self, db: usize) -> impl Iterator<Item = (Slot, Guard<'_>)> {
        self.occupied(db, 0).filter_map(move |slot| Some((slot, self.open_slot(db, slot)?)))
    }

    /// Removes all keys of databases but those in slots whose gate is shut; they are freed later.
    pub(crate) fn flush(&self, cx: &mut Context<'_>, databases: Range<usize>) {
        let _step = work::Step::begin("a flush");
        // A flush runs alone, so its effects can be kept together without holding every lock.
        cx.sink.join();
        let mut tables = Vec::new();
        for db in self.used_databases().filter(|db| databases.contains(db)) {
            for (slot, mut data) in self.slots(db) {
                let place = Place { db, slot };
                let removed = flush_locked(cx, self, place, &mut data).map(|removed| removed.table);
                tables.extend(removed.filter(|table| table.len() > 0));
                data.forget_if_empty(&self.shared, place);
            }
        }
        self.drop_dictionaries(databases.clone());
        self.wheels.note_flush();
        let action = if databases.len() == 1 { Action::Flush } else { Action::FlushAll };
        self.shared.trace.push(KeyId::new(0, databases.start), cx.now, action, None, &[]);
        self.shared.reclaim.tables(tables);
        cx.sink.part();
        self.tell_observer(|observer| observer.all_changed());
    }

    /// After a flush of some databases, drops the dictionaries that no other database's keys need.
    fn drop_dictionaries(&self, flushed: Range<usize>) {
        let compression = &self.shared().compression;
        if !compression.is_on() {
            return;
        }
        let shares = |db| compression.id_of(db).is_none();
        for (id, group) in compression.groups() {
            let is_flushed = match id {
                Some(db) => flushed.contains(&db),
                None => self
                    .used_databases()
                    .all(|db| flushed.contains(&db) || !shares(db) || self.occupied(db, 0).next().is_none()),
            };
            if is_flushed {
                group.reset();
            }
        }
    }

    /// Removes all keys of all databases, and the indexes that are stored with them; they are freed later. To be called while no thread has a turn.
    pub fn clear(&self, cx: &mut Context<'_>) {
        self.change_stored_definitions(|all| all.clear(0..self.databases()));
        self.flush(cx, 0..self.databases());
    }

    /// Removes all keys of one slot in a database, its gate open or shut. They are gone when this returns; freeing them
    /// is left to the caller, unless a running snapshot still needs them.
    pub fn flush_slot(&self, cx: &mut Context<'_>, db: usize, slot: Slot) -> Option<Removed> {
        let place = Place { db, slot };
        let removed = flush_locked(cx, self, place, &mut self.existing_slot(place)?.force_lock())?;
        // The simulation has left out a closed slot since it closed.
        if self.is_open(slot) {
            self.shared.trace.note_bulk_change();
        }
        Some(removed)
    }

    /// Removes keys of a slot that somebody has seen to be past their deadline.
    pub(crate) fn expire_seen(
        &self,
        cx: &mut Context<'_>,
        at: Place,
        slot: &mut SlotData,
        keys: &[impl AsRef<[u8]>],
    ) {
        for key in keys {
            let bytes = key.as_ref();
            self.preserve_expired(at, slot, cx.now, bytes);
            slot.unused(cx, self.shared.hashed(bytes), at);
        }
    }

    /// Has somebody look for the key of that hash when the deadline has passed.
    pub(crate) fn push_hint(&self, cx: &Context<'_>, at: Place, hash: u64, deadline: Timestamp) {
        self.wheels.push(cx.now, at, hash, deadline);
    }

    /// Gives back the memory of large values that are gone, about so many allocations; how many it freed. If that
    /// reaches `budget`, more may be left. To be called between commands, every few tens of milliseconds.
    pub fn reclaim(&self, budget: usize) -> usize {
        self.shared.reclaim.free(budget)
    }

    /// Whether anything waits for [`Self::reclaim`]. [`Self::lazyfree`] counts only keys.
    pub fn has_garbage(&self) -> bool {
        !self.shared.reclaim.is_empty()
    }

    /// What waits for [`Self::reclaim`], and what it did.
    pub fn lazyfree(&self) -> Lazyfree {
        Lazyfree { pending: self.shared.reclaim.pending(), freed: self.shared.reclaim.freed() }
    }

    /// Has [`Lazyfree::freed`] begin anew.
    pub fn reset_freed(&self) {
        self.shared.reclaim.reset();
    }

    /// The memory that waits now to be given back by [`Self::reclaim`].
    pub fn debt(&self) -> Debt {
        self.shared.reclaim.debt()
    }

    /// Whether that memory has been given back since.
    pub fn is_paid(&self, debt: Debt) -> bool {
        self.shared.reclaim.is_paid(debt)
    }

    /// A database in numbers, but for its slots whose gate is shut. Walks them: for INFO, not for every command.
    pub fn database_stats(&self, db: usize, now: Timestamp) -> DatabaseStats {
        self.report(OnBusy::Wait).database_stats(db, now)
    }
}

/// Keys that are in no slot any more. Dropping it frees them, which takes as long as there are many.
#[must_use = "dropped at once, it frees the keys here and now"]
pub struct Removed {
    keys: usize,
    pub(crate) table: Table,
}

impl Removed {
    /// How many keys.
    pub fn keys(&self) -> usize {
        self.keys
    }
}

impl std::fmt::Debug for Removed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Removed").field("keys", &self.keys).finish_non_exhaustive()
    }
}

/// Takes the keys out; they are freed without the lock.
pub(crate) fn flush_locked(
    cx: &mut Context<'_>,
    engine: &Engine,
    place: Place,
    slot: &mut SlotData,
) -> Option<Removed> {
    let keys = slot.len();
    (keys > 0).then(|| {
        slot.touch_live(engine.shared(), cx.now);
        let table = engine.preserve_table(place, slot.clear(engine.shared(), place));
        place.emit(cx, Effect::FlushSlot);
        Removed { keys, table }
    })
}

#[cfg(test)]
mod tests;
