//! A connection's transaction before EXEC.

use nuthatch_engine::Watching;

use crate::clients::{Client, TransactionState, registration_cost};
use crate::state::queue::Queue;

#[derive(Debug, Default)]
pub(crate) struct Multi {
    /// The commands that wait for EXEC, after MULTI.
    pub(crate) queue: Option<Box<Queue>>,
    /// The keys that are watched.
    pub(crate) watching: Option<Box<Watching>>,
}

impl Multi {
    /// How many bytes the commands that wait for EXEC hold.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.bytes())
    }

    /// How many bytes the watched keys take.
    pub(crate) fn watched_bytes(&self) -> usize {
        self.watching.as_ref().map_or(0, |watching| registration_cost(watching.len(), watching.bytes()))
    }

    /// Lets others see how far the transaction is.
    pub(crate) fn show(&self, client: &Client) {
        client.set_transaction(TransactionState {
            queued: self.queue.as_ref().map(|queue| queue.len()),
            bytes: self.queued_bytes() + self.watched_bytes(),
            watched: self.watching.as_ref().map_or(0, |watching| watching.len()),
            watched_bytes: self.watched_bytes(),
            touched: self.watching.as_ref().map(|watching| watching.flag()),
        });
    }
}
