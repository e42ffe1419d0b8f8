//! How much a thread may allocate, and the promises that it gets before a large allocation.
//!
//! A promise belongs to the thread, because the allocator uses it up. What belongs to a request is in its [`RequestMemory`].

use std::thread;
use std::time::Duration;

use nuthatch_budget::{Admission, BLOCK_TIMEOUT, EVICTION_TIMEOUT, Share, Shortage};
pub(crate) use nuthatch_budget::{LARGE, OnShortage};

use super::memory::{self, BUDGET, Host};
use super::{allocator, clock, slabs};

/// For a thread that serves clients or renews a lease.
pub(crate) const SHORT_WAIT: OnShortage = OnShortage::Wait(EVICTION_TIMEOUT);

/// For as long as other threads make progress.
pub(crate) const LONG_WAIT: OnShortage = OnShortage::Wait(BLOCK_TIMEOUT);

/// A blocked thread looks again after this time.
const PAUSE: Duration = Duration::from_micros(500);

/// A thread that applies another node's data goes on after so many pauses.
const APPLY_PAUSES_MAX: usize = 1000;

pub(crate) type RequestMemory = nuthatch_budget::RequestMemory<'static, Host>;

/// See [`nuthatch_budget::Thread::evict`].
pub(crate) type Evictor = Box<dyn FnMut(bool) -> bool>;

/// The calling thread, as the budget sees it.
#[derive(Default)]
pub(crate) struct ThisThread {
    pub(crate) evictor: Option<Evictor>,
}

impl nuthatch_budget::Thread for ThisThread {
    fn promised(&self) -> usize {
        allocator::own_reserved()
    }

    fn set_promised(&mut self, bytes: usize) {
        allocator::set_own_reserved(bytes);
    }

    fn growth(&self) -> isize {
        allocator::own_growth()
    }

    fn system_has(&self, bytes: usize) -> bool {
        BUDGET.process.system.has(bytes)
    }

    fn evict(&mut self, has_written: bool) -> bool {
        self.evictor.as_mut().is_some_and(|evict| allocator::without_exemption(|| evict(has_written)))
    }

    fn pause(&mut self) {
        pause();
    }

    fn now(&self) -> Duration {
        clock::since_epoch()
    }
}

fn pause() {
    slabs::flush_cache();
    thread::sleep(PAUSE);
}

pub(crate) fn new_request() -> RequestMemory {
    RequestMemory::new(&BUDGET)
}

/// Has so many bytes promised to this thread, until it has allocated them or their [`Scope`] ends. For shortages that no request
/// has to know of: a request that would run again or evict asks its own memory.
#[inline]
pub(crate) fn reserve(bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
    if bytes < on_shortage.threshold() { Ok(()) } else { reserve_large(bytes, on_shortage) }
}

#[cold]
fn reserve_large(bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
    debug_assert!(!matches!(on_shortage, OnShortage::Retry | OnShortage::Evict), "that needs a request");
    new_request().reserve(bytes, on_shortage, &mut ThisThread::default())
}

/// For a caller that allocates in spite of a shortage, because its work must not fail. The controller then makes up for it.
#[cold]
pub(crate) fn log_overrun(shortage: Shortage) {
    tracing::debug!(bytes = shortage.needed, "Allocating memory that could not be reserved");
}

/// When dropped, ends the promises made since [`scope`]. For code outside a batch; not to be held across an await.
#[derive(Debug)]
pub(crate) struct Scope(usize);

impl Scope {
    /// Ends all promises of the thread.
    pub(crate) const ALL: Self = Self(0);
}

#[inline]
pub(crate) fn scope() -> Scope {
    Scope(allocator::own_reserved())
}

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        if allocator::own_reserved() > self.0 {
            allocator::set_own_reserved(self.0);
        }
    }
}

/// How many more bytes this thread may allocate at once.
pub(crate) fn available() -> usize {
    available_in_system().min(allocator::own_reserved().saturating_add(BUDGET.available() as usize))
}

/// The same without regard to `memory-limit`.
pub(crate) fn available_in_system() -> usize {
    BUDGET.process.system.available()
}

pub(crate) fn is_system_exhausted() -> bool {
    BUDGET.process.system.is_exhausted()
}

/// Whether a client's buffers may grow to an `estimate`, now or after a wait.
pub(crate) fn can_buffer(estimate: usize) -> bool {
    estimate <= LARGE
        || estimate <= available()
        || estimate <= available_in_system().min(BUDGET.share(Share::Estimate))
}

/// Whether a request of `size` bytes may have all that it `needs` with its copies, now or after a wait. It has `held` of them.
pub(crate) fn can_admit(size: usize, needs: usize, held: usize) -> bool {
    let more = needs.saturating_sub(held);
    let is_within_bounds = size <= BUDGET.share(Share::Request) && needs <= BUDGET.share(Share::Estimate);
    more <= LARGE || more <= available() || (is_within_bounds && more <= available_in_system())
}

/// Reserves for a primary's data, which `memory-limit` only delays until the primary's evictions have freed their memory.
pub(crate) fn reserve_for_primary(bytes: usize) -> Result<(), Shortage> {
    reserve(bytes, LONG_WAIT).or_else(|_| reserve(bytes, OnShortage::Exceed))
}

/// Whether another node's data should wait, because the controller is freeing memory. Such data is never refused.
#[inline]
pub(crate) fn must_pause_applying() -> bool {
    let must_pause = BUDGET.admit(true) == Admission::Wait;
    if must_pause {
        memory::wake();
    }
    must_pause
}

/// Blocks for that. Not for a thread that serves clients or renews a lease.
pub(crate) fn pause_applying() {
    for _ in 0..APPLY_PAUSES_MAX {
        if !must_pause_applying() {
            return;
        }
        pause();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scope_ends_only_its_own_promises() {
        let outer = scope();
        assert_eq!(reserve(LARGE - 1, OnShortage::Fail), Ok(()));
        assert_eq!(allocator::own_reserved(), 0, "small amounts need no promise");
        assert_eq!(reserve(LARGE, OnShortage::Fail), Ok(()));
        let inner = scope();
        assert_eq!(reserve_for_primary(3 * LARGE), Ok(()));
        assert_eq!(allocator::own_reserved(), 3 * LARGE, "a promise includes the last one");
        drop(inner);
        assert_eq!(allocator::own_reserved(), LARGE);
        drop(outer);
        assert_eq!(allocator::own_reserved(), 0);
    }
}
