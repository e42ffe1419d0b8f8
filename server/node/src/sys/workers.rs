//! The process's pool of workers, and how long jobs yield to requests.

use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use nuthatch_storage::Workers;

use super::{allocator, clock};

/// Has as many threads as `io-threads`, once the server has started.
pub(crate) static WORKERS: LazyLock<Workers> =
    LazyLock::new(|| Workers::with_hooks(1, allocator::collect, allocator::before_thread_exit));

/// The kernel lets a waking IO thread wait milliseconds for a busy core, so a long job yields this often.
const YIELD_EVERY: Duration = Duration::from_micros(150);

/// Yields the core if that is due. The thread then works as long as it was away, so that a saturated core still gives it about
/// half. The caller holds no lock that a request needs.
pub(crate) fn yield_to_requests() {
    thread_local!(static DUE: Cell<Option<Instant>> = const { Cell::new(None) });
    let now = clock::monotonic();
    if DUE.get().is_none_or(|due| now >= due) {
        std::thread::yield_now();
        DUE.set(Some(now + 2 * now.elapsed() + YIELD_EVERY));
    }
}
