//! A slot's lock, and the wait for it.

use std::cell::Cell;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::SlotData;
use crate::base::switch_point;
use crate::store::mark::{Backoff, OnBusy, Timeout};

/// A slot that stays locked for this time is busy.
const BUSY_AFTER: Duration = Duration::from_millis(1);

/// After a thread has found a slot busy, so many of its next attempts only spin. Otherwise each request for that slot would block it.
const SPINS_AFTER_BUSY: u8 = 64;

thread_local!(static SPINS_LEFT: Cell<u8> = const { Cell::new(0) });

/// A slot behind its lock.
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

    #[inline]
    pub(super) fn force_lock(&self) -> MutexGuard<'_, SlotData> {
        self.mutex().lock()
    }

    /// For prefetching. None if it is locked or reserved.
    #[inline(always)]
    pub(crate) fn peek(&self) -> Option<MutexGuard<'_, SlotData>> {
        self.mutex().try_lock().filter(|data| data.mark.is_free())
    }

    pub(super) fn is_vacant(&mut self) -> bool {
        self.data.get_mut().is_vacant()
    }

    #[inline]
    pub(super) fn lock(&self, timeout: impl Into<Timeout>) -> Option<MutexGuard<'_, SlotData>> {
        self.mutex().try_lock().or_else(|| self.lock_contended(timeout))
    }

    /// Generic, so that the caller's fast path does not build the [`Timeout`].
    #[cold]
    fn lock_contended(&self, timeout: impl Into<Timeout>) -> Option<MutexGuard<'_, SlotData>> {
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
