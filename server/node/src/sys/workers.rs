//! The process's pool of workers, and how long jobs yield to requests.

use std::cell::Cell;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use nuthatch_storage::Workers;
use tokio::sync::Notify;

use super::duty_cycle::DutyCycle;
use super::{allocator, clock};

/// Has as many threads as `io-threads`, once the server has started.
pub(crate) static WORKERS: LazyLock<Workers> =
    LazyLock::new(|| Workers::with_hooks(1, allocator::collect, allocator::before_thread_exit));

/// The kernel lets a waking IO thread wait milliseconds for a busy core, so a long job yields this often.
const YIELD_EVERY: Duration = Duration::from_micros(150);

/// A yield that lasts this long has given a whole time slice to a thread that saturates the core. The job then works for a multiple
/// of that time, because each such yield also forfeits its own slice. That leaves it nearly half of the core.
const TIME_SLICE_MIN: Duration = Duration::from_millis(1);
const SATURATED_DUTY: DutyCycle = DutyCycle::percent(75);

/// A longer yield counts as this: the process was stopped or throttled.
const TIME_SLICE_MAX: Duration = Duration::from_millis(10);

/// How long a job leaves the slots to deferred requests, which first have to wake.
const PAUSE_FOR_DEFERRED: Duration = Duration::from_micros(150);

/// Tells deferred requests that a script, a slow command or a job has released its slots.
pub(crate) static RELEASED: Notify = Notify::const_new();

static DEFERRED: AtomicUsize = AtomicUsize::new(0);

/// Counts a request that waits for a slot or for the global lock, until it is dropped.
pub(crate) struct DeferredRequest(());

impl DeferredRequest {
    pub(crate) fn new() -> Self {
        DEFERRED.fetch_add(1, Relaxed);
        Self(())
    }

    #[inline]
    pub(crate) fn exists() -> bool {
        DEFERRED.load(Relaxed) > 0
    }
}

impl Drop for DeferredRequest {
    fn drop(&mut self) {
        DEFERRED.fetch_sub(1, Relaxed);
    }
}

/// Wakes the deferred requests and pauses. They do not queue at a slot's lock, so a thread that takes it again at once would starve them.
pub(crate) fn pause_for_deferred(pause: Duration) {
    RELEASED.notify_waiters();
    std::thread::sleep(pause);
}

/// How long a job works before it yields again, after it was away for so long.
fn work_after(away: Duration) -> Duration {
    YIELD_EVERY
        + if away < TIME_SLICE_MIN { away } else { SATURATED_DUTY.work_after(away.min(TIME_SLICE_MAX)) }
}

/// Yields the core and the slots if that is due. The caller holds no lock that a request needs.
pub(crate) fn yield_to_requests() {
    /// When to look again, and the thread's CPU time from which a yield is due.
    type Due = (Option<Instant>, Duration);
    thread_local!(static DUE: Cell<Due> = const { Cell::new((None, Duration::ZERO)) });
    let (look_at, cpu_due) = DUE.get();
    let now = clock::monotonic();
    if look_at.is_some_and(|time| now < time) {
        return;
    }
    // The time for which the thread was preempted is no work.
    let cpu = clock::thread_cpu();
    if cpu + YIELD_EVERY < cpu_due {
        return DUE.set((Some(now + cpu_due.saturating_sub(cpu)), cpu_due));
    }
    if DeferredRequest::exists() {
        pause_for_deferred(PAUSE_FOR_DEFERRED);
    } else {
        std::thread::yield_now();
    }
    let away = now.elapsed();
    let work = work_after(away);
    DUE.set((Some(now + away + work), cpu + work));
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn a_job_wakes_deferred_requests_when_it_yields() {
        let _request = DeferredRequest::new();
        let mut released = pin!(RELEASED.notified());
        released.as_mut().enable();
        // A new thread has never yielded.
        std::thread::spawn(yield_to_requests).join().unwrap();
        assert!(released.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }

    #[test]
    fn a_job_makes_up_for_a_lost_time_slice() {
        let [short, slice] = [100, 3000].map(Duration::from_micros);
        assert_eq!(work_after(short), YIELD_EVERY + short);
        assert!(work_after(slice) > 3 * slice);
        assert_eq!(work_after(Duration::from_secs(60)), work_after(TIME_SLICE_MAX));
    }
}
