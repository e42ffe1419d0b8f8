//! The databases: 16,384 slots each, and the time wheels of their keys' deadlines.
//!
//! The first database, which every client begins with, has all its slots from the start. Another costs a pointer until it is written to,
//! and then has only the [slots that hold something](super::slot::SparseSlots).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use std::time::Duration;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::mark::{OnBusy, Respect};
use super::occupied::set_bits;
use super::slot::{Defaults, Gate, GateState, Place, SlotCell, SlotRef, Source, SparseSlots};
use super::weights::CachedWeights;
use crate::store::wheels::Wheels;

/// One database.
#[derive(Default)]
pub(crate) struct Database {
    /// Empty in the first one.
    pub(crate) slots: SparseSlots,
    has_indexes: AtomicBool,
    /// The hints for its keys with deadlines.
    pub(crate) wheels: Wheels,
    /// For RANDOMKEY. Locked before any slot.
    pub(crate) weights: Mutex<CachedWeights>,
}

/// All databases of an engine.
pub(crate) struct Databases {
    /// The slots of the first.
    first: Box<[SlotCell]>,
    each: Box<[OnceLock<Box<Database>>]>,
    /// A bit for each that exists.
    used: Box<[AtomicU64]>,
    /// Also tells a gate to who would not wait for a slot's lock.
    pub(crate) defaults: Defaults,
    /// Held while a gate is set.
    gates: Mutex<()>,
    /// How often a gate was opened or shut.
    gate_changes: AtomicU64,
    /// For each slot, that count after its gate last opened, or `u64::MAX` while it is shut. Absent until a gate is set.
    opened: OnceLock<Box<[AtomicU64]>>,
}

impl Databases {
    pub(crate) fn new(count: usize) -> Self {
        let databases = Self {
            first: Slot::all().map(|_| SlotCell::default()).collect(),
            each: (0..count).map(|_| OnceLock::new()).collect(),
            used: (0..count.div_ceil(64)).map(|_| AtomicU64::new(0)).collect(),
            defaults: Defaults::default(),
            gates: Mutex::default(),
            gate_changes: AtomicU64::new(0),
            opened: OnceLock::new(),
        };
        if count > 0 {
            databases.get_or_create(0);
        }
        databases
    }

    pub(crate) fn len(&self) -> usize {
        self.each.len()
    }

    /// The database, if it was ever used.
    #[inline]
    pub(crate) fn existing(&self, db: usize) -> Option<&Database> {
        self.each.get(db)?.get().map(Box::as_ref)
    }

    #[inline]
    pub(crate) fn get_or_create(&self, db: usize) -> &Database {
        self.each[db].get_or_init(|| {
            self.used[db / 64].fetch_or(1 << (db % 64), Ordering::SeqCst);
            Box::default()
        })
    }

    /// Those that were ever used, in ascending order from one on.
    pub(crate) fn used_from(&self, first: usize) -> impl Iterator<Item = (usize, &Database)> {
        let words = self.used.iter().enumerate().skip(first / 64);
        words
            .flat_map(|(index, word)| set_bits(word.load(Ordering::SeqCst)).map(move |bit| index * 64 + bit))
            .filter(move |&db| db >= first)
            .filter_map(|db| Some((db, self.existing(db)?)))
    }

    fn source<'e>(&'e self, database: &'e Database, slot: Slot) -> Source<'e> {
        Source { defaults: &self.defaults, has_indexes: &database.has_indexes, slot }
    }

    /// A slot, which is allocated if need be.
    #[inline]
    pub(crate) fn slot(&self, Place { db, slot }: Place) -> SlotRef<'_> {
        if db == 0 { SlotRef::fixed(&self.first[slot.index()]) } else { self.sparse_slot(db, slot) }
    }

    #[inline(never)]
    fn sparse_slot(&self, db: usize, slot: Slot) -> SlotRef<'_> {
        let database = self.get_or_create(db);
        SlotRef::created(&database.slots, self.source(database, slot))
    }

    #[inline]
    pub(crate) fn existing_slot(&self, Place { db, slot }: Place) -> Option<SlotRef<'_>> {
        if db == 0 {
            return Some(SlotRef::fixed(&self.first[slot.index()]));
        }
        let database = self.existing(db)?;
        SlotRef::existing(&database.slots, self.source(database, slot))
    }

    /// A slot to prefetch from. There is none in a database that is too small to gain by that.
    #[inline(always)]
    pub(crate) fn permanent_slot(&self, Place { db, slot }: Place) -> Option<&SlotCell> {
        if db == 0 { self.first.get(slot.index()) } else { self.permanent_sparse_slot(db, slot) }
    }

    #[inline(never)]
    fn permanent_sparse_slot(&self, db: usize, slot: Slot) -> Option<&SlotCell> {
        self.existing(db)?.slots.permanent(slot)
    }

    /// An empty slot for a read, if the real one does not exist.
    #[inline]
    pub(crate) fn stand_in(&self, Place { db, slot }: Place) -> Option<SlotCell> {
        static NO_INDEXES: AtomicBool = AtomicBool::new(false);
        let exists = db == 0 || self.existing(db).is_some_and(|database| database.slots.has(slot));
        (!exists).then(|| Source { defaults: &self.defaults, has_indexes: &NO_INDEXES, slot }.stand_in())
    }

    /// A slot in each database in which it exists.
    pub(crate) fn everywhere(&self, slot: Slot) -> impl Iterator<Item = (Place, SlotRef<'_>)> {
        let places = self.used_from(0).map(move |(db, _)| Place { db, slot });
        places.filter_map(|place| Some((place, self.existing_slot(place)?)))
    }

    /// For the empty slots of a database. The caller then tells the others.
    pub(crate) fn set_has_indexes(&self, db: usize, has_indexes: bool) {
        self.get_or_create(db).has_indexes.store(has_indexes, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Whether a slot's gate is known to be shut without its lock, which a slot that arrives is hardly ever free of. If it is not, only
    /// who holds the lock knows.
    #[inline]
    pub(crate) fn is_shut(&self, slot: Slot) -> bool {
        self.defaults.is(slot, GateState::Shut)
    }

    /// A slot's gate. Waits for a slow command only while some gate is being set.
    pub(crate) fn gate(&self, slot: Slot) -> Gate {
        let place = Place { db: 0, slot };
        match self.slot(place).lock(OnBusy::Defer, Respect::Nobody) {
            Some(data) => data.gate,
            None if self.is_shut(slot) => Gate::Shut,
            None if self.gates.is_locked() => self.slot(place).force_lock().gate,
            None => Gate::Open,
        }
    }

    /// A number that changes before [`Self::is_shut`] does.
    pub(crate) fn gate_changes(&self) -> u64 {
        self.gate_changes.load(Ordering::Acquire)
    }

    fn note_gate(&self, slot: Slot, gate: Gate) {
        if self.is_shut(slot) != (gate == Gate::Shut) {
            self.gate_changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether a slot has been open ever since [`Self::gate_changes`] had that value. Once false, it stays so.
    #[inline]
    pub(crate) fn is_open_since(&self, slot: Slot, gate_changes: u64) -> bool {
        self.opened.get().is_none_or(|opened| opened[slot.index()].load(Ordering::Acquire) <= gate_changes)
    }

    /// Follows the setting of a gate, under the lock `gates`.
    fn note_opened(&self, slot: Slot, gate: Gate) {
        let opened =
            &self.opened.get_or_init(|| (0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect())[slot.index()];
        if gate == Gate::Shut {
            opened.store(u64::MAX, Ordering::Release);
        } else if opened.load(Ordering::Relaxed) == u64::MAX {
            opened.store(self.gate_changes() + 1, Ordering::Release);
            self.gate_changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Shuts a slot in every database, unless a command keeps it for longer than that; whether it did.
    pub(crate) fn shut_within(&self, slot: Slot, time: Duration) -> bool {
        let Some(_gates) = self.gates.try_lock_for(time) else { return false };
        let slots = self.everywhere(slot).map(|(_, slot)| slot.lock(time, Respect::ALL_AFTER_SPIN));
        let Some(slots) = slots.collect::<Option<SmallVec<[_; 4]>>>() else { return false };
        if self.defaults.is(slot, GateState::Open) {
            self.defaults.set_gate(slot, GateState::Closing);
        }
        // A command may be running in a database in which the slot has been allocated since.
        if self.everywhere(slot).count() > slots.len() {
            let was_open = slots[0].gate == Gate::Open;
            drop(slots);
            if was_open {
                self.open(slot);
            }
            return false;
        }
        self.note_gate(slot, Gate::Shut);
        slots.into_iter().for_each(|mut slot| slot.gate = Gate::Shut);
        self.defaults.set_gate(slot, GateState::Shut);
        self.note_opened(slot, Gate::Shut);
        true
    }

    /// Opens or shuts a slot in every database. When this returns, no command runs on a slot that was shut. `None`: it was not shut
    /// in all of them, because a script has reserved it.
    pub(crate) fn set_gate(&self, slot: Slot, gate: Gate) -> Option<()> {
        let _gates = self.gates.lock();
        self.note_gate(slot, gate);
        match gate {
            Gate::Open => self.open(slot),
            Gate::Shut => self.shut(slot)?,
        }
        self.note_opened(slot, gate);
        Some(())
    }

    fn open(&self, slot: Slot) {
        self.defaults.set_gate(slot, GateState::Open);
        for (_, slot) in self.everywhere(slot) {
            slot.force_lock().gate = Gate::Open;
        }
    }

    fn shut(&self, slot: Slot) -> Option<()> {
        let shut = |place| {
            if self.slot(place).force_lock().gate == Gate::Open {
                self.slot(place).lock(OnBusy::Wait, Respect::ALL_AFTER_SPIN)?.gate = Gate::Shut;
            }
            Some(())
        };
        // A script in the first database must not find the slot shut in another.
        shut(Place { db: 0, slot })?;
        if self.defaults.is(slot, GateState::Open) {
            self.defaults.set_gate(slot, GateState::Closing);
        }
        for (place, _pinned) in self.everywhere(slot).skip(1) {
            shut(place)?;
        }
        self.defaults.set_gate(slot, GateState::Shut);
        Some(())
    }
}

#[cfg(test)]
mod tests;
