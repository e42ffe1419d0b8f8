//! Keeps the messages of a stamped transaction or script from forwarded subscribers until it is committed.
//!
//! If it is lost with this primary, it runs again and publishes again. The messages are queued at once, which keeps their order
//! with all others. The subscriber's socket then waits before it sends them.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::clients::Client;
use crate::sys::clock;

/// How long subscribers wait for a script to end.
const HOLD_MAX: Duration = Duration::from_millis(100);

/// A running request that has published. It is dropped once its receipt is in the log.
#[derive(Debug)]
pub(crate) struct Publication {
    epoch_number: u64,
    running: watch::Sender<()>,
    since: Instant,
}

impl Publication {
    pub(crate) fn new(epoch_number: u64) -> Self {
        Self { epoch_number, running: watch::Sender::new(()), since: clock::monotonic() }
    }

    /// Once subscribers have waited too long, begins another one and returns what they wait for.
    pub(crate) fn renew_if_overdue(&mut self) -> Option<Self> {
        let is_overdue = !self.running.is_closed() && self.since.elapsed() >= HOLD_MAX;
        is_overdue.then(|| std::mem::replace(self, Self::new(self.epoch_number)))
    }
}

/// The publications that a subscriber's next output depends on.
#[derive(Debug)]
pub(crate) struct Uncommitted {
    /// Of the first.
    pub(crate) epoch_number: u64,
    running: Vec<watch::Receiver<()>>,
}

impl Uncommitted {
    pub(crate) async fn logged(&mut self) {
        for publication in &mut self.running {
            let _ = publication.changed().await;
        }
    }
}

impl Client {
    /// Call it before the message is pushed.
    pub(super) fn depend_on(&self, publication: &Publication) {
        let mut uncommitted = self.uncommitted.get_or_init(Box::default).lock();
        let first = Uncommitted { epoch_number: publication.epoch_number, running: Vec::new() };
        let running = &mut uncommitted.get_or_insert(first).running;
        let new = publication.running.subscribe();
        running.retain(|other| other.has_changed().is_ok() && !other.same_channel(&new));
        running.push(new);
    }

    /// Call it after the pushes were taken.
    #[inline]
    pub(crate) fn take_uncommitted(&self) -> Option<Box<Uncommitted>> {
        self.uncommitted.get()?.lock().take().map(Box::new)
    }
}
