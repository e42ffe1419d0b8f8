//! Waits for the scripts of other clients.

use std::pin::pin;
use std::time::Duration;

use nuthatch_config::Settings;
use tokio::time::{sleep, timeout};

use super::thread::Thread;
use crate::admin::Deferral;
use crate::sys::clock;

/// How often a wait checks what nothing announces, such as a script becoming busy.
pub(super) const POLL: Duration = Duration::from_millis(20);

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
    loop {
        if let Some(turn) = thread.seat.turn_within(LOOK_EVERY) {
            return Some(turn);
        }
        if thread.node.scripts.running.is_busy(clock::now(), settings.busy_reply_threshold) {
            return None;
        }
    }
}

/// Waits until the scripts of other clients are out of the way; `false` if one has become busy first.
pub(super) async fn wait_for_scripts(thread: &Thread, reason: Deferral) -> bool {
    let node = &thread.node;
    loop {
        let mut released = pin!(node.released.notified());
        released.as_mut().enable();
        let lasts = if let Deferral::Conflict(conflict) = reason {
            node.engine.is_in_conflict(conflict)
        } else if reason == Deferral::Interpreter {
            !thread.runners.has_spare()
        } else if node.engine.has_suspended_scripts() {
            node.engine.is_draining()
        } else {
            if node.engine.is_draining() {
                sleep(DRAIN_GRACE).await;
                node.engine.stop_draining();
            }
            false
        };
        if !lasts || node.scripts.running.is_busy(clock::now(), node.config.settings().busy_reply_threshold) {
            return !lasts;
        }
        let _ = timeout(POLL, released).await;
    }
}
