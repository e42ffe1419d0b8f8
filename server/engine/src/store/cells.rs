//! The 16,384 slots of a node, and their gates.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;

use super::mark::{OnBusy, Respect, Timeout};
use super::slot::{Gate, SlotCell};

pub(crate) struct Cells {
    all: Box<[SlotCell]>,
    /// Tells a gate to who would not wait for a slot's lock.
    shut: Box<[AtomicBool]>,
    /// Held while a gate is set.
    gates: Mutex<()>,
    /// How often a gate was opened or shut.
    gate_changes: AtomicU64,
    /// For each slot, that count after its gate last opened, or `u64::MAX` while it is shut. Absent until a gate is set.
    opened: OnceLock<Box<[AtomicU64]>>,
}

impl Cells {
    pub(crate) fn new() -> Self {
        Self {
            all: Slot::all().map(|_| SlotCell::default()).collect(),
            shut: Slot::all().map(|_| AtomicBool::new(false)).collect(),
            gates: Mutex::default(),
            gate_changes: AtomicU64::new(0),
            opened: OnceLock::new(),
        }
    }

    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> &SlotCell {
        &self.all[slot.index()]
    }

    /// Whether a slot's gate is known to be shut without its lock, which a slot that arrives is hardly ever free of. If it is not, only
    /// who holds the lock knows.
    #[inline]
    pub(crate) fn is_shut(&self, slot: Slot) -> bool {
        self.shut[slot.index()].load(Ordering::SeqCst)
    }

    /// A slot's gate. Waits for a slow command only while some gate is being set.
    pub(crate) fn gate(&self, slot: Slot) -> Gate {
        match self.get(slot).lock(OnBusy::Defer, Respect::Nobody) {
            Some(data) => data.gate(),
            None if self.is_shut(slot) => Gate::Shut,
            None if self.gates.is_locked() => self.get(slot).force_lock().gate(),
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

    /// Shuts a slot, unless a command keeps it for longer than that; whether it did.
    pub(crate) fn shut_within(&self, slot: Slot, time: Duration) -> bool {
        let Some(_gates) = self.gates.try_lock_for(time) else { return false };
        self.shut(slot, time).is_some()
    }

    /// When this returns, no command runs on a slot that was shut. `None`: it was not shut, because a script has reserved it.
    pub(crate) fn set_gate(&self, slot: Slot, gate: Gate) -> Option<()> {
        let _gates = self.gates.lock();
        if gate == Gate::Shut {
            return if self.is_shut(slot) { Some(()) } else { self.shut(slot, OnBusy::Wait) };
        }
        self.note_gate(slot, gate);
        self.shut[slot.index()].store(false, Ordering::SeqCst);
        self.get(slot).force_lock().set_gate(gate);
        self.note_opened(slot, gate);
        Some(())
    }

    fn shut(&self, slot: Slot, timeout: impl Into<Timeout> + Copy) -> Option<()> {
        let mut data = self.get(slot).lock(timeout, Respect::ALL_AFTER_SPIN)?;
        self.note_gate(slot, Gate::Shut);
        data.set_gate(Gate::Shut);
        self.shut[slot.index()].store(true, Ordering::SeqCst);
        self.note_opened(slot, Gate::Shut);
        Some(())
    }
}
