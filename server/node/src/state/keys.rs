//! A client's KEYS command between two of its steps.

use std::time::Duration;

use nuthatch_engine::KeysProgress;

use super::stepper::Stepper;

#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) stepper: Stepper,
    pub(crate) progress: KeysProgress,
    /// The reply so far, without its header.
    pub(crate) reply: Vec<u8>,
    /// The capacity that the reply needs for the next step.
    pub(crate) capacity: usize,
    /// The time of its earlier steps.
    pub(crate) spent: Duration,
}
