//! What KEYS and the `FT.*` commands keep between two steps, beside their own progress: a permit, a deadline and their memory.
//!
//! Between two steps such a request is deferred, and then passes all phases again.

mod memory;
pub(crate) mod queue;

use std::future::poll_fn;
use std::time::{Duration, Instant};

use nuthatch_search::Error;
use tokio::task::yield_now;
use tokio::time::timeout;

use self::memory::ResultMemory;
use self::queue::{Queue, Ticket};
use crate::clients::Client;
use crate::sys::clock;

/// What the next step needs.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// Only that the thread's other clients have run.
    #[default]
    Nothing,
    Permit,
    /// So many bytes in all.
    Memory(usize),
    /// The answers of the shards, which the connection asks for.
    Shards,
}

pub(crate) struct Stepper {
    pub(crate) started: Instant,
    pub(crate) timeout: Duration,
    pub(crate) need: Need,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) memory: ResultMemory,
    /// The error reply with which a wait has ended.
    pub(crate) failure: Option<String>,
}

impl Stepper {
    pub(crate) fn new() -> Self {
        Self {
            started: clock::monotonic(),
            timeout: Duration::MAX,
            need: Need::Nothing,
            ticket: None,
            memory: ResultMemory::default(),
            failure: None,
        }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.started.elapsed())
    }

    /// Whether the request may take a step. The first call queues it.
    pub(crate) fn has_permit(&mut self, queue: &Queue, shape: impl FnOnce() -> u64) -> bool {
        let time_left = self.time_left();
        self.ticket.get_or_insert_with(|| queue.enter(shape(), time_left)).step()
    }

    /// Lets the queue learn what the request has taken.
    pub(crate) fn note_answered(&mut self) {
        if let Some(ticket) = &mut self.ticket {
            ticket.answer_bytes = Some(self.memory.peak());
        }
    }

    /// Waits for what the next step needs, until the deadline.
    pub(crate) async fn wait(&mut self, client: &Client) {
        let time_left = self.time_left();
        let outcome = match (std::mem::take(&mut self.need), &self.ticket) {
            (Need::Permit, Some(ticket)) => {
                timeout(time_left, ticket.wait(time_left)).await.unwrap_or(Err(Error::Timeout))
            }
            (Need::Memory(bytes), _) => {
                let reserved = poll_fn(|cx| self.memory.poll_reserve(client, cx.waker(), bytes));
                match timeout(time_left, reserved).await {
                    Ok(true) => Ok(()),
                    Ok(false) => Err(Error::NoMemory),
                    Err(_) => Err(Error::Timeout),
                }
            }
            (Need::Nothing, _) => return yield_now().await,
            (Need::Permit | Need::Shards, _) => Ok(()),
        };
        if let Err(error) = outcome {
            self.failure = Some(error.to_string());
        }
    }
}

impl std::fmt::Debug for Stepper {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stepper").field("started", &self.started).finish_non_exhaustive()
    }
}
