//! A request that waits for memory before it runs, or before it runs again.

use std::cell::Cell;
use std::task::Waker;
use std::time::{Duration, Instant};

use nuthatch_budget::STALL_TIMEOUT;

use crate::clients::Client;
use crate::sys::clock;

/// How long a request without a reservation waits, if it need not. Stalled clients have lost their buffers by then.
const TIMEOUT: Duration = STALL_TIMEOUT.saturating_mul(2);

#[derive(Debug, Default)]
pub(crate) struct MemoryWait {
    since: Cell<Option<Instant>>,
    demand: Cell<Demand>,
}

/// The bytes that it waits for. Without any, it waits for the controller's next step.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    #[default]
    None,
    Asked(usize),
    Granted(usize),
    Refused,
}

impl MemoryWait {
    pub(crate) fn has_begun(&self) -> bool {
        self.since.get().is_some()
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.since.get().is_some_and(|since| since.elapsed() >= TIMEOUT)
    }

    pub(crate) fn demand(&self) -> Demand {
        self.demand.get()
    }

    pub(crate) fn set_demand(&self, demand: Demand) {
        self.since.set(self.since.get().or_else(|| Some(clock::monotonic())));
        self.demand.set(demand);
    }

    /// Reserves bytes for the request, unless it has waited already. Returns whether it must wait for them.
    #[cold]
    pub(crate) fn must_wait_for(&self, client: &Client, bytes: usize) -> bool {
        let must_wait =
            self.demand() == Demand::None && client.poll_reserve(Waker::noop(), bytes, 0).is_pending();
        if must_wait {
            self.set_demand(Demand::Asked(bytes));
        }
        must_wait
    }
}
