//! The [controller](super::controller)'s decisions as other threads read them, and what those threads ask of it.
//!
//! Like the allocator's count, this belongs to the process. Commands read only atomics until a limit is near.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::controller::{Admission, Controller, DataState, Limits, MIB, Marks, ProcessState, UNLIMITED};
use crate::sys::{allocator, clock};

/// A thread measures the process again after it has allocated this part of the memory below the gate, but at least so many bytes.
const MEASURED_PART: u64 = 256;
const MEASURED_MIN: u64 = 64 * 1024;

/// The largest part of `memory-limit` for which keys are evicted on behalf of one reply, and of one request.
const REPLY_SHARE: u64 = 10;
const REQUEST_SHARE: u64 = 3;

/// How long a large reply or request waits for the memory that it has asked for.
pub(crate) const DEMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// A thread that applies another node's data waits in these steps, up to so many at once.
const APPLY_PAUSE: Duration = Duration::from_micros(500);
const APPLY_PAUSES_MAX: usize = 200;

/// Under a limit, the default backlog keeps this part of it beyond what its consumers need, but at least so many bytes.
const HISTORY_SHARE: u64 = 128;
const HISTORY_MIN: u64 = 4 * MIB;
/// It grows to at most this part of what the overhead leaves of `memory-limit`.
const BACKLOG_SHARE: u64 = 2;

/// How many bytes a backlog keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BacklogSize {
    /// Before the oldest record that a consumer needs.
    pub(crate) history: usize,
    /// In all.
    pub(crate) most: usize,
}

static LIMITS: Mutex<Limits> = Mutex::new(Limits::NONE);
static CONTROLLER: Mutex<Controller> = Mutex::new(Controller::NEW);
static LIMIT: AtomicU64 = AtomicU64::new(UNLIMITED);
static BUDGET: AtomicU64 = AtomicU64::new(UNLIMITED);
static OVERHEAD: AtomicU64 = AtomicU64::new(0);
/// What recent large requests have asked for. It fades, so that the data gets the memory back.
static DEMAND: AtomicU64 = AtomicU64::new(0);
static LEAST_DEMAND: AtomicU64 = AtomicU64::new(0);
/// The last measurement of resident memory.
static RESIDENT: AtomicU64 = AtomicU64::new(0);
/// Set by each step after which only eviction can help.
static MAY_EVICT_ONCE: AtomicBool = AtomicBool::new(false);

static THREAD: Mutex<Option<Thread>> = Mutex::new(None);
static STEPPED: Notify = Notify::const_new();

/// Makes the calling thread the one that [`wake`] wakes.
pub(in crate::sys) fn register() {
    *THREAD.lock() = Some(thread::current());
}

/// Has the controller take its next step soon.
pub(crate) fn wake() {
    if let Some(thread) = &*THREAD.lock() {
        thread.unpark();
    }
}

/// Completes after the controller's next step.
pub(crate) fn next_step() -> Notified<'static> {
    let stepped = STEPPED.notified();
    wake();
    stepped
}

pub(in crate::sys) fn publish(controller: Controller, limits: Limits, demand: u64) {
    *CONTROLLER.lock() = controller;
    *LIMITS.lock() = limits;
    if LEAST_DEMAND.load(Relaxed) != limits.least_demand() {
        LEAST_DEMAND.store(limits.least_demand(), Relaxed);
    }
    let demand = demand.max(limits.least_demand());
    let budget = if limits.process == UNLIMITED { UNLIMITED } else { controller.budget(limits, demand) };
    // Every write reads these, so they are not written without need.
    for (published, value) in [(&LIMIT, limits.process), (&BUDGET, budget), (&OVERHEAD, controller.overhead)]
    {
        if published.load(Relaxed) != value {
            published.store(value, Relaxed);
        }
    }
    MAY_EVICT_ONCE.store(
        matches!(controller.process, ProcessState::Evicting | ProcessState::Tight | ProcessState::Exhausted),
        Relaxed,
    );
    STEPPED.notify_waiters();
}

pub(crate) fn controller() -> Controller {
    *CONTROLLER.lock()
}

/// `memory-limit` in bytes, if there is one.
#[inline]
pub(crate) fn process_limit() -> Option<u64> {
    Some(LIMIT.load(Relaxed)).filter(|&limit| limit != UNLIMITED)
}

#[inline]
fn marks() -> Option<Marks> {
    Some(Marks::new(process_limit()?, demand()))
}

/// What `memory-limit` leaves for the data, beside `exempt` bytes of other allocations.
#[inline]
pub(super) fn data_limit(exempt: u64) -> u64 {
    let Some(marks) = marks() else { return UNLIMITED };
    let backlog = super::backlog();
    marks.data_limit(BUDGET.load(Relaxed), backlog, exempt.saturating_sub(backlog))
}

/// What `memory-limit` leaves for the buffers of clients: their share, or more while the data does not need it.
#[inline]
pub(crate) fn buffer_limit() -> u64 {
    let Some(marks) = marks() else { return UNLIMITED };
    BUDGET.load(Relaxed).saturating_sub(super::counted() + super::backlog()).max(marks.buffer_share)
}

/// Whether one connection holds so much that it is closed, even if it is a replica's or has said `CLIENT NO-EVICT`.
pub(crate) fn is_buffer_excessive(bytes: usize) -> bool {
    let Some(marks) = marks() else { return false };
    let buffers = super::exempted().saturating_sub(super::backlog());
    // Ordinary clients go at `buffer_limit`, and so before this.
    bytes as u64 > marks.buffer_share / 4 && buffers > buffer_limit().max(marks.buffers_max)
}

/// Reads the kernel's figure.
pub(in crate::sys) fn measure() -> u64 {
    let resident = super::resident();
    RESIDENT.store(resident, Relaxed);
    resident
}

/// Our own count also covers buffers that are allocated and not yet touched.
#[inline]
fn footprint() -> u64 {
    RESIDENT.load(Relaxed).max(super::used() + OVERHEAD.load(Relaxed))
}

pub(in crate::sys) fn is_above_target() -> bool {
    marks().is_some_and(|marks| footprint() > marks.target)
}

/// How much more the process may allocate for large requests.
pub(in crate::sys) fn available() -> u64 {
    marks().map_or(UNLIMITED, |marks| {
        marks.ceiling.saturating_sub(footprint() + allocator::reserved_by_others())
    })
}

/// Whether the process has room for a read, or for a write that `needs_memory`.
#[inline]
pub(crate) fn admit(needs_memory: bool) -> Admission {
    let Some(marks) = marks() else { return Admission::Run };
    measure_near(marks);
    let mark = if needs_memory { marks.gate } else { marks.ceiling };
    let footprint = footprint();
    if footprint > mark {
        return controller().process.admit(needs_memory);
    }
    // A node that cannot evict would never get its reserve back, so its writers wait until the data's limit is corrected.
    let takes_reserve = needs_memory && footprint > marks.target && LEAST_DEMAND.load(Relaxed) > 0;
    if takes_reserve && !matches!(controller().process, ProcessState::Tight | ProcessState::Exhausted) {
        return Admission::Wait;
    }
    Admission::Run
}

/// Measures the process if this thread has allocated much since it last did.
#[inline]
pub(in crate::sys) fn measure_if_due() {
    if let Some(marks) = marks() {
        measure_near(marks);
    }
}

#[inline]
fn measure_near(marks: Marks) {
    let free = marks.gate.saturating_sub(RESIDENT.load(Relaxed));
    if allocator::take_turnover((free / MEASURED_PART).max(MEASURED_MIN) as usize) {
        measure_for_command(marks);
    }
}

#[cold]
fn measure_for_command(marks: Marks) {
    if measure() > marks.target && matches!(controller().process, ProcessState::Steady) {
        wake();
    }
}

/// Whether writes that need memory are refused, because nothing can bring the process below the gate.
#[inline]
pub(crate) fn is_exhausted() -> bool {
    admit(true) == Admission::Refuse
}

/// Whether a round of eviction may run between commands. During a snapshot it first takes memory, for copies of the keys, so
/// above the gate the controller must keep up with it.
pub(crate) fn may_evict() -> bool {
    nuthatch_engine::snapshot_bytes() == 0
        || admit(true) == Admission::Run
        || MAY_EVICT_ONCE.swap(false, Relaxed)
}

/// Whether another node's data should wait, because the controller is making room. Such data is never refused.
#[inline]
pub(crate) fn must_pause_applying() -> bool {
    let must_pause = admit(true) == Admission::Wait;
    if must_pause {
        wake();
    }
    must_pause
}

/// Blocks for that. Not for a thread that serves clients or renews a lease.
pub(crate) fn pause_applying() {
    for _ in 0..APPLY_PAUSES_MAX {
        if !must_pause_applying() {
            return;
        }
        thread::sleep(APPLY_PAUSE);
    }
}

/// The bounds of a backlog whose size is `configured`.
pub(crate) fn backlog_size(configured: usize) -> BacklogSize {
    let limits = *LIMITS.lock();
    if !limits.has_default_backlog || limits.lowest() == UNLIMITED {
        return BacklogSize { history: configured, most: configured };
    }
    let mut most = limits.process.saturating_sub(OVERHEAD.load(Relaxed)) / BACKLOG_SHARE;
    let is_replica = controller().data == DataState::Loading;
    if limits.process != UNLIMITED && (is_replica || !limits.evicts || super::is_exhausted()) {
        // The data cannot give way, so the backlogs share what it leaves. A replica need not leave its copy any margin.
        let margin = if is_replica { limits.allowed_holes() + HISTORY_MIN } else { 0 };
        let free = (super::limit(0) + super::backlog() + margin).saturating_sub(super::counted() + MIB);
        most = most.min(free / super::backlogs());
    }
    if controller().process == ProcessState::Exhausted {
        most = most.min(super::backlog() / super::backlogs() / 2);
    }
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let most = configured.min(bytes((most / MIB * MIB).max(HISTORY_MIN)));
    BacklogSize { history: bytes((limits.lowest() / HISTORY_SHARE).max(HISTORY_MIN)).min(most), most }
}

/// What the backlogs would give up for data that cannot be evicted.
pub(crate) fn shrinkable_backlog() -> u64 {
    let limits = *LIMITS.lock();
    if limits.process == UNLIMITED || !limits.has_default_backlog {
        return 0;
    }
    super::backlog().saturating_sub((HISTORY_MIN + 2 * MIB) * super::backlogs())
}

/// The memory that is worth evicting keys for, but not worth refusing a write.
pub(super) fn expendable() -> u64 {
    shrinkable_backlog() + DEMAND.load(Relaxed)
}

#[inline]
pub(in crate::sys) fn demand() -> u64 {
    DEMAND.load(Relaxed).max(LEAST_DEMAND.load(Relaxed))
}

/// To be called once a second. The demand halves in under a minute.
pub(in crate::sys) fn fade_demand() {
    let _ =
        DEMAND.fetch_update(Relaxed, Relaxed, |demand| (demand > 0).then(|| demand - demand.div_ceil(64)));
}

/// Asks for room for a reply or a temporary result. Returns whether it is worth waiting for.
pub(in crate::sys) fn ask_for_reply(bytes: u64) -> bool {
    let Some(most) = process_limit().map(|limit| limit / REPLY_SHARE) else { return false };
    // A growing buffer exists twice while it is copied.
    bytes <= most && ask((2 * bytes).min(most))
}

/// The same for a request that is arriving. It needs `least` bytes, and up to `most` with its copies.
pub(crate) fn ask_for_request(least: u64, most: u64) -> bool {
    let Some(share) = process_limit().map(|limit| limit / REQUEST_SHARE) else { return false };
    let bytes = most.min(share);
    measure();
    least <= share && available() < bytes && ask(bytes)
}

/// Asks for memory that a snapshot will take bit by bit. Returns whether the node can evict that much.
pub(crate) fn ask_for_snapshot(bytes: u64) -> bool {
    let is_primary = controller().data != DataState::Loading;
    is_primary && process_limit().is_some_and(|limit| bytes <= limit / REQUEST_SHARE) && ask(bytes)
}

/// Blocks until the demand is met, or cannot be. Not for a thread that serves clients or holds a slot's lock.
pub(crate) fn wait_for_demand() {
    let began = clock::monotonic();
    while is_above_target() && !controller().refuses_demand(demand()) && began.elapsed() < DEMAND_TIMEOUT {
        wake();
        thread::sleep(APPLY_PAUSE);
    }
}

/// After a script or transaction has run out of memory, so that its next run finds more.
pub(in crate::sys) fn ask_for_scripts() {
    if let Some(limit) = process_limit() {
        ask(limit / REPLY_SHARE);
    }
}

/// A node that does not evict only has what is free, so asking would refuse its writes for nothing.
fn ask(bytes: u64) -> bool {
    if !LIMITS.lock().evicts {
        return false;
    }
    if DEMAND.fetch_max(bytes, Relaxed) < bytes {
        wake();
    }
    !controller().refuses_demand(bytes)
}
