//! Holds the node's [`Simulation`] of other cache sizes.
//!
//! The threads that run commands replay its events between commands, so it needs no thread or timer of its own.

use nuthatch_engine::insight::Simulation;
use nuthatch_engine::{Engine, Eviction, Uses};
use parking_lot::Mutex;

use crate::sys::memory::BUDGET;

/// What a simulation depends on. It restarts when any of this changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// The lower of `maxmemory` and `memory-limit`.
    pub(crate) limit: u64,
    pub(crate) eviction: Option<Eviction>,
    pub(crate) uses: Uses,
    pub(crate) open_slots: usize,
    pub(crate) bulk_changes: u64,
}

#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) simulation: Simulation,
    pub(crate) conditions: Conditions,
    /// Since when it has sampled too few keys, in milliseconds.
    pub(crate) sparse_since: Option<u64>,
    /// Whether the simulation before it ended because it had lost events.
    pub(crate) follows_overflow: bool,
}

/// Never locked while waiting for a slot that a slow command holds.
#[derive(Debug, Default)]
pub(crate) struct Insight(pub(crate) Mutex<Option<Running>>);

impl Insight {
    /// Replays the queued events if there are enough, and no other thread is at it.
    #[inline]
    pub(crate) fn replay(&self, engine: &Engine) {
        if Simulation::is_due(engine) {
            self.replay_now(engine);
        }
    }

    #[cold]
    fn replay_now(&self, engine: &Engine) {
        if let Some(mut running) = self.0.try_lock()
            && let Some(running) = &mut *running
        {
            running.simulation.replay(engine, BUDGET.data());
        }
    }
}
