//! The work limit of one command. A short path can match exponentially many values, and holds a slot's lock meanwhile.

use std::cell::Cell;

use super::{CommandError, Result};

const STEPS: usize = 10_000_000;

/// Comparing, copying or printing so many bytes counts as one step.
const STEP_BYTES: usize = 32;

#[derive(Clone)]
pub(crate) struct Budget {
    /// The work that is left, in bytes.
    work: Cell<usize>,
    /// The memory that is left for planned changes; `None` once one was dropped.
    plan_bytes: Cell<Option<usize>>,
}

impl Budget {
    pub(super) const EXCEEDED: CommandError =
        CommandError::Other("ERR JSON command exceeds the work limit; use a narrower path");

    pub(crate) fn new() -> Self {
        Self::of_steps(STEPS)
    }

    /// For a command that has already run on a Redis primary, which has no limit.
    pub(crate) fn extended() -> Self {
        Self::of_steps(10 * STEPS)
    }

    pub(super) fn of_steps(steps: usize) -> Self {
        Self { work: Cell::new(steps * STEP_BYTES), plan_bytes: Cell::new(Some(usize::MAX)) }
    }

    /// Returns the work that was spent since `earlier` was cloned.
    pub(crate) fn refund(&self, earlier: &Self) {
        self.work.set(earlier.work.get());
    }

    /// Runs `work` while plans drop the changes beyond so many bytes. Also returns whether they kept all.
    #[inline]
    pub(crate) fn with_plan_limit<R>(&self, bytes: usize, work: impl FnOnce() -> R) -> (R, bool) {
        let before = self.plan_bytes.replace(Some(bytes));
        (work(), self.plan_bytes.replace(before).is_some())
    }

    #[inline]
    pub(super) fn keeps_change(&self, bytes: usize) -> bool {
        self.plan_bytes.set(self.plan_bytes.get().and_then(|left| left.checked_sub(bytes)));
        self.plan_bytes.get().is_some()
    }

    #[inline]
    pub(crate) fn spend(&self, steps: usize, bytes: usize) -> Result {
        let Some(left) = self.work.get().checked_sub(bytes.saturating_add(steps.saturating_mul(STEP_BYTES)))
        else {
            return Err(Self::EXCEEDED);
        };
        self.work.set(left);
        Ok(())
    }
}
