//! A client's walk over a database between two of its steps.

use std::time::Duration;

use nuthatch_engine::{Cursor, KeysProgress, Moment};

use super::stepper::Stepper;

#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) stepper: Stepper,
    pub(crate) progress: KeysProgress,
    pub(crate) moment: Moment,
    /// The reply so far, without its header.
    pub(crate) reply: Vec<u8>,
    /// The capacity that the reply needs for the next step.
    pub(crate) capacity: usize,
    /// The time of its earlier steps.
    pub(crate) spent: Duration,
}

/// Memcached's `flush_all` between two of its steps.
#[derive(Debug)]
pub(crate) struct FlushItems {
    pub(crate) stepper: Stepper,
    pub(crate) cursor: Cursor,
    /// The engine's count when the walk began.
    pub(crate) gate_changes: u64,
}
