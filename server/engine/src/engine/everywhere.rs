//! Locks one slot in all databases, for work on the slot as a whole: copying, comparing and emptying it.

use std::convert::Infallible;
use std::time::Duration;

use nuthatch_proto::slot::Slot;

use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::slot::{Place, SlotRef};

/// For how long a thread with other duties waits for a slot that a command has.
pub(crate) const PATIENCE: Duration = Duration::from_millis(2);

/// A slot in all databases.
type Everywhere<'e> = Vec<(Place, Guard<'e>)>;

impl Engine {
    /// Locks a slot in all databases, in the order of all locks, and asks something at that moment.
    pub(crate) fn lock_everywhere<T>(&self, slot: Slot, at: impl Fn() -> T) -> (Everywhere<'_>, T) {
        let Ok(locked) = self.lock_each(slot, at, |cell| Ok::<_, Infallible>(cell.lock()));
        locked
    }

    /// The same, unless a command keeps it for long.
    pub(crate) fn try_lock_everywhere<T>(
        &self,
        slot: Slot,
        at: impl Fn() -> T,
    ) -> Option<(Everywhere<'_>, T)> {
        self.lock_each(slot, at, |cell| cell.lock_within(PATIENCE).ok_or(())).ok()
    }

    fn lock_each<'e, T, E>(
        &'e self,
        slot: Slot,
        at: impl Fn() -> T,
        lock: impl Fn(SlotRef<'e>) -> Result<Guard<'e>, E>,
    ) -> Result<(Everywhere<'e>, T), E> {
        let existing = || self.databases.everywhere(slot);
        loop {
            let slots: Vec<_> =
                existing().map(|(place, cell)| Ok((place, lock(cell)?))).collect::<Result<_, E>>()?;
            let at = at();
            // In a slot that has been allocated since, something may have happened before that moment.
            if existing().count() == slots.len() {
                return Ok((slots, at));
            }
        }
    }
}
