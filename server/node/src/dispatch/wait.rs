//! Waits for the scripts and slow commands of other clients.

use std::pin::pin;
use std::time::Duration;

use nuthatch_config::Settings;
use nuthatch_engine::Conflict;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use super::thread::Thread;
use crate::state::deferral::Blocker;
use crate::sys::clock;
use crate::sys::workers::{DeferredRequest, RELEASED, pause_for_deferred};
use crate::telemetry::stalls::{Cause, Timer};

/// How often a wait checks what nothing announces, such as a script becoming busy.
const POLL: Duration = Duration::from_millis(20);

/// The same at the start of a wait, when a slot may be free again at once.
pub(super) const FIRST_POLL: Duration = Duration::from_millis(1);

/// After a command of this length, deferred requests go first for an eighth of its time, up to [`YIELD_MAX`].
const SLOW: Duration = Duration::from_millis(1);
const YIELD_MAX: Duration = Duration::from_millis(2);

/// How long new scripts leave the way free for the global lock after the last suspended script has ended.
const DRAIN_GRACE: Duration = Duration::from_millis(2);

/// How often a thread that waits for its turn looks whether a script is in the way.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Waits for a turn; none if a script takes so long that clients are to be told.
#[cold]
pub(super) fn wait_for_turn<'a>(
    thread: &'a Thread,
    settings: &Settings,
) -> Option<nuthatch_engine::Turn<'a>> {
    let _timer = Timer::start(Cause::GlobalLock);
    loop {
        if let Some(turn) = thread.seat.turn_within(LOOK_EVERY) {
            return Some(turn);
        }
        if thread.node.scripts.running.is_busy(clock::now(), settings.busy_reply_threshold) {
            return None;
        }
    }
}

/// Pauses after a slow command for which requests may be deferred. Returns whether it has paused.
#[inline]
pub(super) fn yield_to_deferred(began: Duration) -> bool {
    if !DeferredRequest::exists() {
        return false;
    }
    let took = clock::since_epoch().saturating_sub(began);
    if took >= SLOW {
        pause_for_deferred(YIELD_MAX.min(took / 8));
    }
    took >= SLOW
}

/// Waits until other clients' scripts and slow commands are out of the way; `false` if a script has become busy first.
pub(crate) async fn wait_for_scripts(thread: &Thread, blocker: Blocker) -> bool {
    let node = &thread.node;
    let _counted = DeferredRequest::new();
    let began = clock::monotonic();
    if let Blocker::Conflict(Conflict::SUSPENDED) = blocker {
        // Another thread may be waiting for the global lock, and every attempt fails at once until it is done.
        yield_now().await;
    }
    loop {
        let mut released = pin!(RELEASED.notified());
        released.as_mut().enable();
        let lasts = match blocker {
            Blocker::Conflict(conflict) => node.engine.is_in_conflict(conflict),
            Blocker::Interpreters => !thread.runners.has_spare(),
            Blocker::StatefulInterpreter => node.scripts.stateful.is_lent(),
            Blocker::GlobalLock if node.engine.has_suspended_scripts() => node.engine.is_draining(),
            Blocker::GlobalLock => {
                if node.engine.is_draining() {
                    sleep(DRAIN_GRACE).await;
                    node.engine.stop_draining();
                }
                false
            }
        };
        if !lasts || node.scripts.running.is_busy(clock::now(), node.config.settings().busy_reply_threshold) {
            return !lasts;
        }
        let _ = timeout((began.elapsed() / 4).clamp(FIRST_POLL, POLL), released).await;
    }
}
