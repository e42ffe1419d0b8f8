//! Reserves memory for the request that a thread is running.
//!
//! The engine's context, the reply's writer and the interpreter all refer to it. A request that waits, or whose script is suspended,
//! takes its [`RequestMemory`] along, because the thread runs other requests meanwhile.

use std::cell::{Cell, RefCell, RefMut};

use nuthatch_budget::Shortage;

use crate::sys::allocator::{self, ExemptGrowth};
use crate::sys::headroom::{self, Evictor, OnShortage, RequestMemory, ThisThread};

#[derive(Default)]
pub(super) struct Meter {
    /// Absent until the request needs it.
    request: RefCell<Option<RequestMemory>>,
    /// The request may yet fail, so `maxmemory` evicts no key for its growth.
    exempt: Cell<Option<ExemptGrowth>>,
    /// Only IO threads have one.
    pub(super) evictor: Cell<Option<Evictor>>,
}

impl Meter {
    /// Not to be held across another call of the meter.
    pub(super) fn request(&self) -> RefMut<'_, RequestMemory> {
        RefMut::map(self.request.borrow_mut(), |request| request.get_or_insert_with(headroom::new_request))
    }

    /// Like [`headroom::reserve`], but the request may also queue, evict or run again.
    #[inline]
    pub(super) fn reserve(&self, bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
        if bytes < on_shortage.threshold() { Ok(()) } else { self.reserve_large(bytes, on_shortage) }
    }

    #[cold]
    fn reserve_large(&self, bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
        if matches!(on_shortage, OnShortage::Retry | OnShortage::Evict) {
            self.begin_exemption();
        }
        // An eviction has a context and so may come back here, where it must not find the request.
        let mut request = self.request.take().unwrap_or_else(headroom::new_request);
        let mut thread = ThisThread { evictor: self.evictor.take() };
        let result = request.reserve(bytes, on_shortage, &mut thread);
        self.evictor.set(thread.evictor);
        self.request.replace(Some(request));
        result
    }

    /// Allocates the reply that a read has waited for in one piece, so that no spare capacity displaces keys.
    #[inline]
    pub(super) fn allocate_reply(&self, replies: &mut Vec<u8>) {
        let len = self.request().promised_reply(&ThisThread::default());
        if len > 0 {
            self.begin_exemption();
            // The writer meets the same failure, and reports it.
            let _ = replies.try_reserve_exact(len);
        }
    }

    /// Why the script or transaction is going to run again, if it is.
    #[inline]
    pub(super) fn restart_cause(&self) -> Option<Shortage> {
        self.request.borrow().as_ref()?.restart_cause()
    }

    #[inline]
    pub(super) fn must_restart(&self) -> bool {
        self.restart_cause().is_some()
    }

    /// By how much the request has grown since it first asked for much, or since its script began.
    pub(super) fn growth(&self) -> usize {
        self.request().growth(&ThisThread::default())
    }

    /// Keeps the thread's exemption, and with it the count of its growth, until the batch ends.
    pub(super) fn begin_exemption(&self) {
        self.exempt.set(Some(allocator::exempt_growth()));
    }

    /// What this thread's commands have left counts as data from now on.
    #[inline]
    pub(super) fn end_exemption(&self) {
        self.exempt.set(None);
    }

    /// The request waits or is suspended.
    #[cold]
    pub(super) fn suspend(&self) -> RequestMemory {
        let mut request = self.request.take().unwrap_or_else(headroom::new_request);
        request.end_slice(&ThisThread::default());
        request
    }

    /// A suspended request gets its next time slice.
    pub(super) fn resume(&self, request: RequestMemory) {
        self.request.replace(Some(request));
        self.begin_exemption();
    }

    /// A request runs again after a wait.
    pub(super) fn retry(&self, mut request: RequestMemory) {
        request.begin_attempt(&mut ThisThread::default());
        self.request.replace(Some(request));
    }

    /// The next request of the batch begins afresh.
    #[inline]
    pub(super) fn end_request(&self) {
        *self.request.borrow_mut() = None;
    }

    /// Ends the request, its exemption and the thread's promises. Every batch of commands ends with it.
    #[inline]
    pub(super) fn end_batch(&self) {
        self.end_request();
        self.end_exemption();
        drop(headroom::Scope::ALL);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nuthatch_budget::{Demand, LARGE, Thread};

    use super::*;

    #[test]
    fn a_suspended_request_takes_its_state_along() {
        let meter = Meter::default();
        meter.request().set_demand(Demand::Asked(LARGE), Duration::ZERO);
        let suspended = meter.suspend();
        assert_eq!(meter.request().demand(), Demand::None, "the next request begins afresh");
        meter.resume(suspended);
        assert_eq!(meter.request().demand(), Demand::Asked(LARGE));
        meter.end_request();
        assert!(!meter.request().has_waited());
    }

    #[test]
    fn a_batch_keeps_its_promises_until_it_ends() {
        let meter = Meter::default();
        meter.evictor.set(Some(Box::new(|_| false)));
        assert_eq!(meter.reserve(LARGE, OnShortage::Evict), Ok(()));
        meter.end_request();
        assert_eq!(ThisThread::default().promised(), LARGE);
        meter.end_batch();
        assert_eq!(ThisThread::default().promised(), 0);
        assert!(meter.exempt.take().is_none() && meter.evictor.take().is_some());
    }
}
