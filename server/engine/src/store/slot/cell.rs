//! A slot's lock, and the wait for it.

use std::cell::Cell;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::{Place, SlotData};
use crate::base::switch_point;
use crate::store::mark::{Backoff, OnBusy, Respect, Timeout};
use crate::store::shared::Shared;

/// A slot that stays locked for this time is busy.
const BUSY_AFTER: Duration = Duration::from_millis(1);

/// After a thread has found a slot busy, so many of its next attempts only spin. Otherwise each request for that slot would block it.
const SPINS_AFTER_BUSY: u8 = 64;

thread_local!(static SPINS_LEFT: Cell<u8> = const { Cell::new(0) });

/// A locked slot.
pub(crate) type Guard<'e> = MutexGuard<'e, SlotData>;

/// A slot behind its lock. Locking it selects no database.
#[repr(align(64))]
#[derive(Default)]
pub(crate) struct SlotCell {
    data: Mutex<SlotData>,
}

const _: () = assert!(size_of::<SlotCell>() == 64, "a slot is one cache line, and there are many of them");

impl SlotCell {
    #[inline]
    fn mutex(&self) -> &Mutex<SlotData> {
        switch_point::reach();
        &self.data
    }

    /// The case of [`Self::lock`] that cannot fail: no timeout, and no reservation is respected.
    #[inline]
    pub(crate) fn force_lock(&self) -> Guard<'_> {
        self.mutex().lock()
    }

    /// For prefetching. None if it is locked or reserved.
    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<Guard<'_>> {
        self.mutex().try_lock().filter(|data| data.mark.is_free())
    }

    /// `None` if the slot stays locked beyond the timeout, or has a reservation to respect.
    #[inline(always)]
    pub(crate) fn lock(&self, timeout: impl Into<Timeout> + Copy, mut respect: Respect) -> Option<Guard<'_>> {
        loop {
            let data = self.mutex().try_lock().or_else(|| self.lock_contended(timeout))?;
            match &mut respect {
                Respect::AllBut(own, backoff) if data.mark.excludes(*own) => {
                    drop(data);
                    backoff.spin()?;
                }
                Respect::AllBut(..) | Respect::Nobody => return Some(data),
            }
        }
    }

    /// Generic, so that the caller's fast path does not build the [`Timeout`].
    #[cold]
    fn lock_contended(&self, timeout: impl Into<Timeout>) -> Option<Guard<'_>> {
        match timeout.into() {
            Timeout::Command(OnBusy::Wait) => return Some(self.force_lock()),
            Timeout::After(Duration::ZERO) => return None,
            Timeout::After(time) => return self.mutex().try_lock_for(time),
            Timeout::Command(OnBusy::Defer) => {}
        }
        let spins_left = SPINS_LEFT.get().checked_sub(1);
        let mut backoff = Backoff::BRIEF;
        let slot = match spins_left {
            Some(_) => std::iter::from_fn(|| backoff.spin()).find_map(|()| self.mutex().try_lock()),
            None => self.mutex().try_lock_for(BUSY_AFTER),
        };
        SPINS_LEFT.set(if slot.is_some() { 0 } else { spins_left.unwrap_or(SPINS_AFTER_BUSY) });
        slot
    }
}

/// A slot of one database, which locking selects.
#[derive(Clone, Copy)]
pub(crate) struct SlotRef<'e> {
    pub(crate) cell: &'e SlotCell,
    pub(crate) shared: &'e Shared,
    pub(crate) place: Place,
}

impl<'e> SlotRef<'e> {
    #[inline(always)]
    fn selected(self, mut data: Guard<'e>) -> Guard<'e> {
        data.select(self.shared, self.place);
        data
    }

    /// See [`SlotCell::lock`].
    #[inline(always)]
    pub(crate) fn lock(self, timeout: impl Into<Timeout> + Copy, respect: Respect) -> Option<Guard<'e>> {
        Some(self.selected(self.cell.lock(timeout, respect)?))
    }

    #[inline]
    pub(crate) fn force_lock(self) -> Guard<'e> {
        self.selected(self.cell.force_lock())
    }

    /// See [`SlotCell::peek`]. The database need not exist, since records are prefetched before they are checked.
    #[inline(always)]
    pub(crate) fn peek(self) -> Option<Guard<'e>> {
        let data = self.cell.peek()?;
        let exists = data.is_selected(self.place.db) || self.place.db < self.shared.occupancy.databases();
        exists.then(|| self.selected(data))
    }
}
