//! The memory that a thread takes in the middle of its work. The engine and the interpreter ask through plain function pointers, so
//! the state of the running request is the thread's.
//!
//! A thread is promised a large amount before it allocates, and its allocations use the promise up. If the memory is not free:
//!
//! - work that has changed nothing [fails](can_allocate), and its client waits for a reservation and runs it again;
//! - work that cannot be repeated [blocks its thread](obtain), which evicts other keys meanwhile.

use std::cell::{Cell, RefCell};
use std::task::Waker;
use std::thread;
use std::time::Duration;

pub(crate) use nuthatch_budget::LARGE;

use nuthatch_budget::{Admission, Lane, Load, ProcessState, RESERVED_FROM, Share};

use super::allocator::{self, ExemptGrowth};
use super::memory::{self, BUDGET, Reservation};
use super::{clock, slabs};

/// A blocked thread looks again after this time.
const PAUSE: Duration = Duration::from_micros(500);

/// One that applies another node's data goes on after so many pauses.
const APPLY_PAUSES_MAX: usize = 1000;

/// How long a thread blocks at most.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it queues behind another, which may be waiting for one of its locks.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long it waits for other threads to evict what it cannot.
const EVICTION_TIMEOUT: Duration = Duration::from_millis(200);

/// Evicts beside the thread's running request for a while, given whether that has written.
/// Returns false if no key that must go is within its reach.
pub(crate) type Evictor = Box<dyn FnMut(bool) -> bool>;

/// What a request keeps once it has asked for much.
struct Request {
    /// It may yet fail, so `maxmemory` evicts no key for it.
    _exempt: ExemptGrowth,
    reservation: Option<Reservation>,
    /// Its growth in earlier time slices.
    earlier: usize,
    /// Nothing more could be freed for it.
    has_waited_in_vain: bool,
}

thread_local! {
    static REQUEST: RefCell<Option<Request>> = const { RefCell::new(None) };
    /// Whether that is present. Unlike it, this is read without a check for the thread's end.
    static HAS_REQUEST: Cell<bool> = const { Cell::new(false) };
    /// What the request would have needed in all when it was last refused.
    static LACKED: Cell<usize> = const { Cell::new(0) };
    /// If the batch is one request that has waited for a reservation, its size.
    static ADMITTED: Cell<usize> = const { Cell::new(0) };
    /// The running script or transaction has begun to write.
    static IS_WRITING: Cell<bool> = const { Cell::new(false) };
    static EVICTOR: Cell<Option<Evictor>> = const { Cell::new(None) };
}

fn request<R>(work: impl FnOnce(&mut Request) -> R) -> R {
    HAS_REQUEST.set(true);
    let new = || Request {
        _exempt: allocator::exempt_growth(),
        reservation: None,
        earlier: 0,
        has_waited_in_vain: false,
    };
    REQUEST.with_borrow_mut(|request| work(request.get_or_insert_with(new)))
}

/// This thread's commands are done: what they left counts as data from now on.
#[inline]
pub(crate) fn end_request() {
    if HAS_REQUEST.take() {
        REQUEST.take();
    }
}

/// Also ends the thread's promises. Every batch of commands ends with it.
#[inline]
pub(crate) fn release() {
    end_request();
    ADMITTED.set(0);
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
    EVICTOR.set(Some(evictor));
}

/// While it lasts, the thread evicts nothing in the middle of a request.
pub(crate) struct SuspendedEvictor(Option<Evictor>);

pub(crate) fn suspend_evictor() -> SuspendedEvictor {
    SuspendedEvictor(EVICTOR.take())
}

impl Drop for SuspendedEvictor {
    fn drop(&mut self) {
        EVICTOR.set(self.0.take());
    }
}

#[inline]
pub(crate) fn set_writing(is_writing: bool) {
    IS_WRITING.set(is_writing);
    if !is_writing && HAS_REQUEST.get() {
        request(|request| request.reservation = None);
    }
}

pub(crate) fn is_writing() -> bool {
    IS_WRITING.get()
}

/// The request runs again, after its client has waited for so many bytes. With 0 it has waited in vain, and takes what is free.
pub(crate) fn resume_after_wait(bytes: usize) {
    ADMITTED.set(if bytes == 0 { usize::MAX } else { bytes });
    promise(bytes, || BUDGET.available());
}

/// A script that has grown by so much gets its next time slice.
pub(crate) fn resume_script(growth: usize) {
    request(|request| request.earlier = growth);
}

/// By how much the request has grown since it first asked for much, or since its script began.
pub(crate) fn growth() -> usize {
    request(|request| request.earlier.saturating_add_signed(allocator::own_growth()))
}

/// How much the request needs, if it was refused since the last call; otherwise 0.
#[inline]
pub(crate) fn take_lacked() -> usize {
    LACKED.take()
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

/// Callers ask for their whole remaining need, so a new promise includes the thread's last one.
#[cold]
fn promise(bytes: usize, free: fn() -> u64) -> bool {
    let more = bytes.saturating_sub(allocator::own_reserved());
    if more == 0 {
        return true;
    }
    let _one = BUDGET.process.admission.lock();
    BUDGET.measure();
    let fits = more as u64 <= free() && BUDGET.process.system.has(bytes);
    if fits {
        allocator::set_own_reserved(bytes);
    }
    fits
}

/// Whether this thread may allocate so many bytes without a wait. If so, they are promised until it has, or until [`release`].
#[inline]
pub(crate) fn can_allocate(bytes: usize) -> bool {
    bytes < LARGE || promise(bytes, || BUDGET.unreserved())
}

/// The same for bytes that `memory-limit` has admitted already, or must not refuse.
#[inline]
pub(crate) fn can_take(bytes: usize) -> bool {
    bytes < LARGE || promise(bytes, || u64::MAX)
}

/// Like [`can_allocate`], for memory that the running command can do without.
pub(crate) fn can_allocate_working(bytes: usize) -> bool {
    bytes < LARGE || request(|_| can_allocate(bytes))
}

/// The same for the working memory of a command that can run again.
#[inline]
pub(crate) fn admit_working(bytes: usize) -> bool {
    bytes < LARGE || admit_or_note(bytes)
}

/// The same for the growth of its reply. Small replies add up too if their clients are slow.
pub(crate) fn admit_reply(bytes: usize) -> bool {
    bytes < RESERVED_FROM || admit_or_note(bytes)
}

#[cold]
fn admit_or_note(bytes: usize) -> bool {
    let needed = bytes.saturating_add_signed(allocator::own_growth().max(0));
    let outgrows_share = (ADMITTED.get()..needed).contains(&BUDGET.share(Share::SmallRequests));
    let must_queue = (ADMITTED.get() == 0 && BUDGET.has_load(Load::Full))
        || (outgrows_share && BUDGET.has_load(Load::Led));
    let fits = !must_queue && request(|_| can_allocate(bytes));
    if !fits && BUDGET.process_limit().is_some() {
        LACKED.set(needed);
    }
    fits
}

/// Like [`can_allocate`], but evicts and blocks until the bytes are free. The thread holds its execution guard.
#[inline]
pub(crate) fn obtain(bytes: usize) -> bool {
    bytes < LARGE || obtain_large(bytes, IS_WRITING.get())
}

/// The same for a command that has begun to write.
#[inline]
pub(crate) fn obtain_to_finish(bytes: usize) -> bool {
    bytes < LARGE || obtain_large(bytes, true)
}

/// The same before each command of a script or transaction, whose small allocations add up.
#[inline]
pub(crate) fn obtain_for_step(bytes: usize) -> bool {
    let is_short = BUDGET.process_limit().is_some() && {
        BUDGET.measure_if_due();
        available() < LARGE + bytes
    };
    obtain(if is_short { 2 * LARGE + bytes } else { bytes }) && !is_system_exhausted()
}

/// What a running request leaves free if it can. The kernel's figure misses buffers that are allocated and not yet written.
fn running_margin() -> u64 {
    BUDGET.process_limit().map_or(0, |limit| 2 * Share::Step.of(limit))
}

#[cold]
fn obtain_large(bytes: usize, is_writing: bool) -> bool {
    let growth = growth();
    if promise(bytes, || BUDGET.available().saturating_sub(running_margin())) {
        return true;
    }
    // Estimates are up to twice the need.
    let is_too_large =
        bytes / 2 > BUDGET.share(Share::Request) || growth + bytes / 2 > BUDGET.share(Share::Estimate);
    if is_too_large || BUDGET.process_limit().is_none() {
        return promise(bytes, || BUDGET.available());
    }
    if !request(|request| request.has_waited_in_vain) {
        let mut reservation = request(|request| request.reservation.take())
            .unwrap_or_else(|| BUDGET.reservation(Lane::Running));
        let mut evictor = suspend_evictor();
        let evict =
            || evictor.0.as_mut().is_some_and(|evict| allocator::without_exemption(|| evict(is_writing)));
        if block(&mut reservation, growth, bytes, evict, BLOCK_TIMEOUT) {
            // A script or transaction keeps its place, so that it finishes before others grow.
            request(|request| request.reservation = IS_WRITING.get().then_some(reservation));
            return true;
        }
        request(|request| request.has_waited_in_vain = true);
    }
    promise(bytes, || BUDGET.available()) || (is_writing && can_overdraw(bytes))
}

/// The last resort of work whose failure would lose data.
pub(crate) fn can_overdraw(bytes: usize) -> bool {
    promise(bytes, || BUDGET.overdraft())
}

/// Like [`obtain`], for a thread that may hold any lock or renew a lease. It evicts nothing itself.
pub(crate) fn wait_briefly(bytes: usize) -> bool {
    bytes < LARGE || wait(bytes, EVICTION_TIMEOUT)
}

/// The same for a primary's data, which `memory-limit` delays until the primary's evictions have freed their memory.
pub(crate) fn can_apply(bytes: usize) -> bool {
    wait_for(bytes) || can_take(bytes)
}

/// The same for as long as other threads make progress.
pub(crate) fn wait_for(bytes: usize) -> bool {
    bytes < LARGE || wait(bytes, BLOCK_TIMEOUT)
}

fn wait(bytes: usize, timeout: Duration) -> bool {
    if promise(bytes, || BUDGET.available()) {
        return true;
    }
    if BUDGET.process_limit().is_none() || bytes > BUDGET.share(Share::Estimate) {
        return false;
    }
    let mut reservation = BUDGET.reservation(Lane::Running);
    // It does not queue, because the leader may be this very thread.
    reservation.hold(bytes as u64 + running_margin());
    block(&mut reservation, 0, bytes, || false, timeout)
}

fn block(
    reservation: &mut Reservation,
    held: usize,
    bytes: usize,
    mut evict: impl FnMut() -> bool,
    timeout: Duration,
) -> bool {
    let began = clock::monotonic();
    let mut last_progress = began;
    let mut least_data = u64::MAX;
    while began.elapsed() < timeout && last_progress.elapsed() < EVICTION_TIMEOUT {
        // Each wait may take a compaction, so a request that keeps growing asks for longer steps.
        let more = bytes.saturating_sub(allocator::own_reserved()).max(held / 4) as u64 + running_margin();
        match reservation.poll(held as u64, more, clock::since_epoch(), Waker::noop()) {
            Admission::Run if promise(bytes, || BUDGET.available()) => {
                reservation.spend(more);
                return true;
            }
            Admission::Run if !BUDGET.process.system.has(bytes) => return false,
            Admission::Refuse => return false,
            Admission::Run | Admission::Wait => {}
        }
        let is_queued = reservation.is_queued();
        if is_queued && began.elapsed() > QUEUE_TIMEOUT {
            reservation.hold(held as u64 + more);
        }
        let state = BUDGET.process_state();
        let is_reclaiming = state != ProcessState::Evicting && !state.is_stalled();
        if evict() || is_queued || is_reclaiming || BUDGET.data() < least_data {
            least_data = least_data.min(BUDGET.data().saturating_sub(RESERVED_FROM as u64));
            last_progress = clock::monotonic();
        }
        slabs::flush_cache();
        thread::sleep(PAUSE);
    }
    false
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
        slabs::flush_cache();
        thread::sleep(PAUSE);
    }
}
