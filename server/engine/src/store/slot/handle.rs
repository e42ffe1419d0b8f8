//! A reference to a slot, and its lock.
//!
//! A [sparse](super::sparse) slot may be freed and allocated again whenever it is empty. So an empty one has no gate, hooks or mark of
//! its own, and takes them from the [`Defaults`] each time it is locked. Whoever changes those then visits the slots that exist.
//!
//! Dropping a pin may free its slot. A plain reference must outlive every call that it is passed to, `drop` included, so one that
//! travels with a pin is wrapped in [`ManuallyDrop`], which may dangle.
#![expect(unsafe_code, reason = "a guard drops its lock by hand")]

use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicUsize, fence};

use nuthatch_proto::slot::Slot;
use parking_lot::MutexGuard;

use super::sparse::{PERMANENT_MAX, Pin, Pinned, SparseSlots};
use super::{Gate, SlotCell, SlotData};
use crate::store::mark::{Holder, Respect, Timeout};
use crate::store::meter::Hooks;

/// A slot with so many keys makes its range permanent: the range's slots then take little beside their keys.
const PERMANENT_FROM: usize = 16;

/// A slot's gate in all databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GateState {
    Open,
    /// It is shut in some of them.
    Closing,
    Shut,
}

/// The state of all empty sparse slots.
pub(crate) struct Defaults {
    gates: Box<[AtomicU8]>,
    /// The script that has reserved all slots.
    holder: AtomicU32,
    counts_memory: AtomicBool,
    /// The bytes that permanent ranges take, and may take.
    permanent: AtomicUsize,
    permanent_max: AtomicUsize,
}

impl Default for Defaults {
    fn default() -> Self {
        Self {
            gates: Slot::all().map(|_| AtomicU8::new(GateState::Open as u8)).collect(),
            holder: AtomicU32::new(Holder::NONE.0),
            counts_memory: AtomicBool::new(false),
            permanent: AtomicUsize::new(0),
            permanent_max: AtomicUsize::new(PERMANENT_MAX),
        }
    }
}

impl Defaults {
    #[inline]
    pub(crate) fn is(&self, slot: Slot, state: GateState) -> bool {
        self.gates[slot.index()].load(SeqCst) == state as u8
    }

    pub(crate) fn set_gate(&self, slot: Slot, state: GateState) {
        self.gates[slot.index()].store(state as u8, SeqCst);
        fence(SeqCst);
    }

    pub(crate) fn set_holder(&self, holder: Holder) {
        self.holder.store(holder.0, SeqCst);
        fence(SeqCst);
    }

    pub(crate) fn limit_permanent(&self, bytes: usize) {
        self.permanent_max.store(bytes.min(PERMANENT_MAX), Relaxed);
    }

    pub(crate) fn set_counts_memory(&self, counts: bool) {
        self.counts_memory.store(counts, SeqCst);
        fence(SeqCst);
    }
}

/// Where a sparse slot takes its state from.
#[derive(Clone, Copy)]
pub(crate) struct Source<'e> {
    pub(crate) defaults: &'e Defaults,
    /// Of its database.
    pub(crate) has_indexes: &'e AtomicBool,
    pub(crate) slot: Slot,
}

impl Source<'_> {
    fn apply(self, data: &mut SlotData) {
        data.gate = if self.defaults.is(self.slot, GateState::Open) { Gate::Open } else { Gate::Shut };
        data.hooks.set(Hooks::ACCOUNT, self.defaults.counts_memory.load(SeqCst));
        data.hooks.set(Hooks::INDEXES, self.has_indexes.load(SeqCst));
    }

    /// An empty slot that stands in for one that does not exist, for a read.
    pub(crate) fn stand_in(self) -> SlotCell {
        let cell = SlotCell::default();
        self.apply(&mut cell.force_lock());
        cell
    }
}

/// A slot that is not locked yet.
pub(crate) struct SlotRef<'e> {
    cell: ManuallyDrop<&'e SlotCell>,
    pin: Option<Pin<'e>>,
    source: Option<Source<'e>>,
}

/// A locked slot.
pub(crate) struct Guard<'e> {
    /// It is unlocked before the pin goes.
    data: ManuallyDrop<MutexGuard<'e, SlotData>>,
    pin: Option<Pin<'e>>,
}

impl Deref for Guard<'_> {
    type Target = SlotData;

    #[inline]
    fn deref(&self) -> &SlotData {
        &self.data
    }
}

impl DerefMut for Guard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut SlotData {
        &mut self.data
    }
}

impl Guard<'_> {
    /// Lets a thread that waits for the slot go first.
    pub(crate) fn unlock_fair(mut self) {
        MutexGuard::bump(&mut self.data);
    }
}

impl Drop for Guard<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(pin) = &self.pin
            && self.data.is_vacant()
        {
            pin.note_vacant();
        }
        // SAFETY: nothing uses the field afterwards.
        unsafe { ManuallyDrop::drop(&mut self.data) };
    }
}

impl<'e> SlotRef<'e> {
    /// One that has its own state, and lasts.
    #[inline]
    pub(crate) fn fixed(cell: &'e SlotCell) -> Self {
        Self { cell: ManuallyDrop::new(cell), pin: None, source: None }
    }

    pub(crate) fn existing(slots: &'e SparseSlots, source: Source<'e>) -> Option<Self> {
        slots.existing(source.slot).map(|pinned| Self::sparse(pinned, source))
    }

    #[inline]
    pub(crate) fn created(slots: &'e SparseSlots, source: Source<'e>) -> Self {
        Self::sparse(slots.get_or_create(source.slot), source)
    }

    #[inline]
    fn sparse((cell, pin): Pinned<'e>, source: Source<'e>) -> Self {
        Self { cell: ManuallyDrop::new(cell), pin, source: Some(source) }
    }

    #[inline]
    pub(crate) fn address(&self) -> *const SlotCell {
        *self.cell
    }

    #[inline(always)]
    fn prepare(&self, mut data: MutexGuard<'e, SlotData>) -> MutexGuard<'e, SlotData> {
        if let Some(source) = &self.source {
            self.prepare_sparse(source, &mut data);
        }
        data
    }

    #[inline(never)]
    fn prepare_sparse(&self, source: &Source<'_>, data: &mut SlotData) {
        if data.len() == 0 && data.mark.is_free() {
            source.apply(data);
            data.mark.take(Holder(source.defaults.holder.load(SeqCst)));
        } else if let Some(pin) = self.pin.as_ref().filter(|_| data.len() >= PERMANENT_FROM) {
            pin.keep_range(&source.defaults.permanent, source.defaults.permanent_max.load(Relaxed));
        }
    }

    /// `None` if the slot stays locked beyond the timeout, or has a reservation to respect.
    #[inline(always)]
    pub(crate) fn lock(self, timeout: impl Into<Timeout> + Copy, mut respect: Respect) -> Option<Guard<'e>> {
        loop {
            let data = self.prepare(self.cell.lock(timeout)?);
            match &mut respect {
                Respect::AllBut(own, backoff) if data.mark.excludes(*own) => {
                    drop(data);
                    backoff.spin()?;
                }
                Respect::AllBut(..) | Respect::Nobody => {
                    return Some(Guard { data: ManuallyDrop::new(data), pin: self.pin });
                }
            }
        }
    }

    /// The case of [`Self::lock`] that cannot fail: no timeout, and no reservation is respected.
    #[inline]
    pub(crate) fn force_lock(self) -> Guard<'e> {
        Guard { data: ManuallyDrop::new(self.prepare(self.cell.force_lock())), pin: self.pin }
    }
}
