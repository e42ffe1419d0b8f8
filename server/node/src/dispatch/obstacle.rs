//! Commands that find a script in their way.
//!
//! Such a command has done nothing. Its connection waits without blocking the thread, and runs it again when the obstacle is gone or
//! the script has become busy.

use std::pin::pin;
use std::time::Duration;

use nuthatch_engine::Conflict;
use tokio::time::{sleep, timeout};

use super::Batch;
use super::deferred::Awaited;
use super::thread::Thread;
use crate::admin::{Deferral, Flow};
use crate::sys::clock;

/// How often a wait checks what nothing announces, such as a script becoming busy.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// How long new scripts leave the way free for the global lock after the last suspended script has ended.
const DRAIN_GRACE: Duration = Duration::from_millis(2);

/// What a command waits for.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Obstacle {
    /// A reservation, the script lock, or the end of all suspended scripts.
    Conflict(Conflict),
    /// Another command waits for the global lock and goes first.
    Draining,
    /// All interpreters of the thread have a suspended script.
    Interpreter,
}

impl From<Conflict> for Obstacle {
    fn from(conflict: Conflict) -> Self {
        Self::Conflict(conflict)
    }
}

impl Batch<'_> {
    /// Has the command run again when the obstacle is gone.
    #[cold]
    pub(super) fn wait_for(&mut self, obstacle: impl Into<Obstacle>) -> Flow {
        self.awaited = Some(Awaited::Obstacle(obstacle.into()));
        Flow::Defer(Deferral::Paused)
    }
}

impl Obstacle {
    /// Waits until it is gone; `false` if a script has become busy first.
    pub(super) async fn wait(self, thread: &Thread) -> bool {
        let node = &thread.node;
        loop {
            let mut released = pin!(node.released.notified());
            released.as_mut().enable();
            let lasts = match self {
                Self::Conflict(conflict) => node.engine.is_in_conflict(conflict),
                Self::Interpreter => !thread.runners.has_spare(),
                Self::Draining if node.engine.has_suspended_scripts() => node.engine.is_draining(),
                Self::Draining => {
                    if node.engine.is_draining() {
                        sleep(DRAIN_GRACE).await;
                        node.engine.stop_draining();
                    }
                    false
                }
            };
            if !lasts {
                return true;
            }
            if node.scripts.running.is_busy(clock::now(), node.config.settings().busy_reply_threshold) {
                return false;
            }
            let _ = timeout(POLL, released).await;
        }
    }
}
