//! Locks one slot in all databases, for work on the slot as a whole: copying, comparing and emptying it.

use std::time::Duration;

use nuthatch_proto::slot::Slot;

use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::mark::{OnBusy, Respect, Timeout};
use crate::store::slot::Place;

/// For how long a thread with other duties waits for a slot that a command has.
pub(crate) const PATIENCE: Duration = Duration::from_millis(2);

/// A slot in all databases.
type Everywhere<'e> = Vec<(Place, Guard<'e>)>;

impl Engine {
    /// [`Self::lock_everywhere`] without a timeout, and whatever is reserved.
    pub(crate) fn force_lock_everywhere<T>(&self, slot: Slot, at: impl Fn() -> T) -> (Everywhere<'_>, T) {
        self.lock_everywhere(slot, OnBusy::Wait, Respect::Nobody, at).expect("it waits for every lock")
    }

    /// Locks a slot in all databases, in the order of all locks, and calls `at` at that moment.
    pub(crate) fn lock_everywhere<T>(
        &self,
        slot: Slot,
        timeout: impl Into<Timeout> + Copy,
        respect: Respect,
        at: impl Fn() -> T,
    ) -> Option<(Everywhere<'_>, T)> {
        let existing = || self.databases.everywhere(slot);
        loop {
            let slots = existing().map(|(place, cell)| Some((place, cell.lock(timeout, respect)?)));
            let slots: Vec<_> = slots.collect::<Option<_>>()?;
            let at = at();
            // In a slot that has been allocated since, something may have happened before that moment.
            if existing().count() == slots.len() {
                return Some((slots, at));
            }
        }
    }
}
