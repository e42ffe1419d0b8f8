//! The databases: 16,384 slots each, and the time wheels of their keys' deadlines.
//!
//! A database that nobody used costs a pointer: its slots come into being with the first command that selects it. They never
//! go away again, so a reference to a slot is good for the engine's life. The first one, which every client begins with, is
//! there from the beginning, so that no client's command has to make it. The state of the gates is kept for databases to come,
//! under a lock that orders "a database is born" and "a gate is set".

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::mark::{Backoff, Holder, OnBusy};
use super::meter::Hooks;
use super::occupied::Occupied;
use super::slot::{Gate, SlotCell};
use super::weights::CachedWeights;
use crate::store::wheels::Wheels;

/// One database.
pub(crate) struct Database {
    /// Its 16,384 slots.
    pub(crate) slots: Box<[SlotCell]>,
    /// The hints for its keys with deadlines.
    pub(crate) wheels: Wheels,
    /// For RANDOMKEY. Locked before any slot.
    pub(crate) weights: Mutex<CachedWeights>,
}

/// All databases of an engine; each but the first is allocated when it is first used.
pub(crate) struct Databases {
    each: Box<[OnceLock<Database>]>,
    /// Which gates are shut: for databases that come into being later, and for who would not wait for a slot's lock to learn it.
    /// Set after a gate is shut and taken back before it opens.
    shut: Box<[AtomicBool]>,
    /// Held while a database comes into being, and while a gate is set in those that exist. Holds the script that has reserved
    /// all slots, if one has.
    gates: Mutex<Holder>,
    /// Whether the memory of new databases is counted. Changes under `gates`.
    counts_new: AtomicBool,
    /// How often a gate was opened or shut.
    gate_changes: AtomicU64,
    /// For each slot, that count after its gate last opened, or `u64::MAX` while it is shut. Absent until a gate is set.
    opened: OnceLock<Box<[AtomicU64]>>,
}

impl Databases {
    pub(crate) fn new(count: usize) -> Self {
        let databases = Self {
            each: (0..count).map(|_| OnceLock::new()).collect(),
            shut: (0..SLOT_COUNT).map(|_| AtomicBool::new(false)).collect(),
            gates: Mutex::default(),
            counts_new: AtomicBool::new(false),
            gate_changes: AtomicU64::new(0),
            opened: OnceLock::new(),
        };
        if count > 0 {
            databases.create(0);
        }
        databases
    }

    pub(crate) fn len(&self) -> usize {
        self.each.len()
    }

    /// The database's slot, coming into being if need be.
    #[inline]
    pub(crate) fn slot(&self, db: usize, slot: Slot) -> &SlotCell {
        match self.each[db].get() {
            Some(database) => &database.slots[slot.index()],
            None => &self.create(db).slots[slot.index()],
        }
    }

    /// The database, if it was ever used.
    pub(crate) fn existing(&self, db: usize) -> Option<&Database> {
        self.each.get(db)?.get()
    }

    /// Has a database come into being, for who is about to lock slots in several: no lock of a slot is held while one does.
    pub(crate) fn ensure(&self, db: usize) {
        if self.each[db].get().is_none() {
            self.create(db);
        }
    }

    /// Forgets the slots that have no key in any database.
    pub(crate) fn forget_empty(&self, occupied: &Occupied) {
        // None comes into being meanwhile, and gets a key that is overlooked.
        let _gates = self.gates.lock();
        for slot in occupied.from(0) {
            let databases = self.each.iter().filter_map(OnceLock::get);
            let slots: SmallVec<[_; 4]> =
                databases.map(|database| database.slots[slot.index()].lock()).collect();
            if slots.iter().all(|slot| slot.len() == 0) {
                occupied.forget(slot);
            }
        }
    }

    #[cold]
    fn create(&self, db: usize) -> &Database {
        let holder = self.gates.lock();
        self.each[db].get_or_init(|| {
            let slots: Box<[SlotCell]> = (0..SLOT_COUNT).map(|_| SlotCell::default()).collect();
            for slot in Slot::all().filter(|slot| self.is_shut(*slot)) {
                slots[slot.index()].lock().gate = Gate::Shut;
            }
            if *holder != Holder::NONE {
                slots.iter().for_each(|slot| slot.lock().mark.take(*holder));
            }
            if self.counts_new.load(Ordering::Relaxed) {
                slots.iter().for_each(|slot| slot.lock().hooks = Hooks::ACCOUNT);
            }
            Database { slots, wheels: Wheels::default(), weights: Mutex::default() }
        })
    }

    pub(crate) fn count_new(&self, counts: bool) {
        let _gates = self.gates.lock();
        self.counts_new.store(counts, Ordering::Relaxed);
    }

    /// Databases that are created from now on are reserved for that holder.
    pub(crate) fn reserve_new_for(&self, holder: Holder) {
        *self.gates.lock() = holder;
    }

    /// Whether a slot's gate is known to be shut without its lock, which a slot that arrives is hardly ever free of. If it is not, only
    /// who holds the lock knows.
    pub(crate) fn is_shut(&self, slot: Slot) -> bool {
        self.shut[slot.index()].load(Ordering::Acquire)
    }

    /// A slot's gate. Waits for a slow command only while some gate is being set.
    pub(crate) fn gate(&self, slot: Slot) -> Gate {
        let cell = self.slot(0, slot);
        match cell.lock_unless_busy() {
            Some(data) => data.gate,
            None if self.is_shut(slot) => Gate::Shut,
            None if self.gates.is_locked() => cell.lock().gate,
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
        let slots = self
            .each
            .iter()
            .filter_map(OnceLock::get)
            .map(|database| database.slots[slot.index()].lock_within(time));
        let Some(slots) = slots.collect::<Option<SmallVec<[_; 4]>>>() else { return false };
        self.note_gate(slot, Gate::Shut);
        slots.into_iter().for_each(|mut slot| slot.gate = Gate::Shut);
        self.shut[slot.index()].store(true, Ordering::Release);
        self.note_opened(slot, Gate::Shut);
        true
    }

    /// Opens or shuts a slot in every database. When this returns, no command runs on a slot that was shut. `None`: it was not shut
    /// in all of them, because a script has reserved it.
    pub(crate) fn set_gate(&self, slot: Slot, gate: Gate) -> Option<()> {
        let (_gates, shut) = (self.gates.lock(), &self.shut[slot.index()]);
        self.note_gate(slot, gate);
        shut.fetch_and(gate == Gate::Shut, Ordering::Release);
        for cell in self.each.iter().filter_map(OnceLock::get).map(|database| &database.slots[slot.index()]) {
            match gate {
                Gate::Open => cell.lock().gate = gate,
                Gate::Shut if cell.lock().gate == Gate::Shut => {}
                Gate::Shut => {
                    cell.lock_unless_reserved(Holder::NONE, OnBusy::Wait, Backoff::BRIEF)?.gate = gate
                }
            }
        }
        shut.store(gate == Gate::Shut, Ordering::Release);
        self.note_opened(slot, gate);
        Some(())
    }
}
