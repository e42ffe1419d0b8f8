//! The memory of the request that a thread is running.
//!
//! The engine and the interpreter ask for memory through plain function pointers, so the request lends its [`RequestMemory`] to the
//! thread while it runs. A request that waits, or whose script is suspended, takes it back.

use std::cell::RefCell;
use std::thread;
use std::time::Duration;

use nuthatch_budget::{Admission, BLOCK_TIMEOUT, EVICTION_TIMEOUT, Share, Shortage};
pub(crate) use nuthatch_budget::{LARGE, OnShortage};

use super::allocator::{self, ExemptGrowth};
use super::memory::{self, BUDGET, Host};
use super::{clock, slabs};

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

struct Running {
    /// Absent until the request needs it.
    memory: Option<RequestMemory>,
    /// The request may yet fail, so `maxmemory` evicts no key for its growth.
    exempt: Option<ExemptGrowth>,
    thread: ThisThread,
}

struct ThisThread {
    evictor: Option<Evictor>,
}

impl Running {
    const IDLE: Self = Self { memory: None, exempt: None, thread: ThisThread { evictor: None } };
}

thread_local!(static RUNNING: RefCell<Running> = const { RefCell::new(Running::IDLE) });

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

/// Has so many bytes promised to this thread, until it has allocated them or [releases](release) them.
#[inline]
pub(crate) fn reserve(bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
    if bytes < on_shortage.threshold() { Ok(()) } else { reserve_large(bytes, on_shortage) }
}

#[cold]
fn reserve_large(bytes: usize, on_shortage: OnShortage) -> Result<(), Shortage> {
    if matches!(on_shortage, OnShortage::Retry | OnShortage::Evict) {
        begin_exemption();
    }
    with_thread(|memory, thread| memory.reserve(bytes, on_shortage, thread))
}

/// See [`RequestMemory::must_wait_for`].
pub(crate) fn must_wait_for(bytes: usize) -> bool {
    bytes >= LARGE && with_thread(|memory, thread| memory.must_wait_for(bytes, thread))
}

/// See [`RequestMemory::must_restart`].
#[inline]
pub(crate) fn must_restart() -> bool {
    BUDGET.process_limit().is_some() && request(|memory| memory.must_restart())
}

fn with_thread<R>(work: impl FnOnce(&mut RequestMemory, &mut ThisThread) -> R) -> R {
    // An eviction reserves for its own records meanwhile.
    let mut running = RUNNING.replace(Running::IDLE);
    let outcome = work(running.memory.get_or_insert_with(new_request), &mut running.thread);
    RUNNING.set(running);
    outcome
}

/// Lends out the running request's memory.
pub(crate) fn request<R>(work: impl FnOnce(&mut RequestMemory) -> R) -> R {
    RUNNING.with_borrow_mut(|running| work(running.memory.get_or_insert_with(new_request)))
}

/// By how much the running request has grown since it first asked for much, or since its script began.
pub(crate) fn growth() -> usize {
    request(|memory| memory.growth(&ThisThread { evictor: None }))
}

/// Keeps the thread's exemption, and with it the count of its growth, until the batch ends.
pub(crate) fn begin_exemption() {
    RUNNING.with_borrow_mut(|running| _ = running.exempt.get_or_insert_with(allocator::exempt_growth));
}

/// The running request waits or is suspended.
#[cold]
pub(crate) fn take_request() -> RequestMemory {
    RUNNING.with_borrow_mut(|running| {
        let mut memory = running.memory.take().unwrap_or_else(new_request);
        memory.end_slice(&running.thread);
        memory
    })
}

/// A suspended request gets its next time slice.
pub(crate) fn resume_request(memory: RequestMemory) {
    RUNNING.with_borrow_mut(|running| {
        running.memory = Some(memory);
        running.exempt.get_or_insert_with(allocator::exempt_growth);
    });
}

/// A request runs again after a wait.
pub(crate) fn retry_request(mut memory: RequestMemory) {
    RUNNING.with_borrow_mut(|running| {
        memory.begin_attempt(&mut running.thread);
        running.memory = Some(memory);
    });
}

/// What this thread's commands have left counts as data from now on.
#[inline]
pub(crate) fn end_exemption() {
    RUNNING.with_borrow_mut(|running| running.exempt = None);
}

/// The next request of the batch begins afresh.
#[inline]
pub(crate) fn end_request() {
    RUNNING.with_borrow_mut(|running| running.memory = None);
}

/// Ends the request, its exemption and the thread's promises. Every batch of commands ends with it.
#[inline]
pub(crate) fn release() {
    RUNNING.with_borrow_mut(|running| (running.memory, running.exempt) = (None, None));
    drop(Scope(0));
}

/// When dropped, ends the promises made since [`scope`]. For code outside a batch; not to be held across an await.
#[derive(Debug)]
pub(crate) struct Scope(usize);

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

pub(crate) fn set_evictor(evictor: Evictor) {
    RUNNING.with_borrow_mut(|running| running.thread.evictor = Some(evictor));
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
