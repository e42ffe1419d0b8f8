//! Locks slots in ascending order, respecting gates and the reservations of scripts (`execute::reservation`).

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::engine::locked::{Guard, LockedSlots};
use crate::engine::{Engine, Refused};
use crate::store::context::Context;
use crate::store::mark::{Backoff, Cause, Conflict, Holder, Mark};
use crate::store::slot::Place;

/// What all reservations share.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    pub(crate) script_lock: ScriptLock,
    pub(crate) holders: AtomicU32,
    /// How often a command on a whole database has looked into a reserved slot.
    dirty_reads: AtomicU64,
}

/// On a cache line of its own: every command reads its neighbours.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct ScriptLock(pub(crate) Mutex<Mark>);

impl Engine {
    /// Locks places that are in ascending order, each once.
    pub(crate) fn lock(&self, db: usize, places: &[Place]) -> LockedSlots<'_> {
        debug_assert!(places.is_sorted_by(|a, b| a < b), "slot locks are taken in ascending order");
        if let [first, .., last] = places
            && first.db != last.db
        {
            // None comes into being between two locks.
            places.iter().for_each(|place| self.databases.ensure(place.db));
        }
        let guards = places.iter().map(|&place| (place, self.slot(place).lock()));
        LockedSlots::many(self, db, guards.collect())
    }

    /// Locks places, and with them those that clients who wait there want to move elements to.
    pub(crate) fn lock_with_destinations(&self, db: usize, places: &[Place]) -> LockedSlots<'_> {
        let mut places = SmallVec::<[Place; 8]>::from_slice(places);
        loop {
            let slots = self.lock(db, &places);
            let known = places.len();
            places.extend(slots.destinations());
            places.sort_unstable();
            places.dedup();
            // Places are only ever added, so this ends.
            if places.len() == known {
                return slots;
            }
        }
    }

    /// Whether a script has begun, has not ended, and may hold no execution guard.
    #[inline]
    pub fn has_suspended_scripts(&self) -> bool {
        self.turns.has_suspended()
    }

    /// A number that changes whenever a command on a whole database may have seen a part of a script's changes.
    pub fn dirty_reads(&self) -> u64 {
        self.reservations.dirty_reads.load(Ordering::Relaxed)
    }

    /// Locks a slot to look at its keys, even if a script keeps it reserved.
    pub(crate) fn lock_to_look(&self, place: Place) -> Guard<'_> {
        let slot = self.slot(place).lock();
        if !slot.mark.is_free() {
            self.reservations.dirty_reads.fetch_add(1, Ordering::Relaxed);
        }
        slot
    }

    /// Locks the places of a command, unless a gate is shut or a script has reserved one. The context tells which it was.
    pub(crate) fn lock_available<'e>(
        &'e self,
        cx: &mut Context<'_>,
        places: &[Place],
        lock: impl Fn() -> LockedSlots<'e>,
    ) -> Result<LockedSlots<'e>, Refused> {
        let slots = self.lock_unless_reserved(cx.holder, lock).map_err(|conflict| cx.refuse(conflict))?;
        match places.iter().find(|&&place| slots.is_shut(place)) {
            Some(shut) => Err(Refused { slot: shut.slot }),
            None => Ok(slots),
        }
    }

    pub(crate) fn lock_unless_reserved<'e>(
        &'e self,
        own: Holder,
        lock: impl Fn() -> LockedSlots<'e>,
    ) -> Result<LockedSlots<'e>, Conflict> {
        let mut backoff = self.backoff();
        loop {
            let slots = lock();
            let Some((place, _)) = slots.each().find(|(_, slot)| slot.mark.excludes(own)) else {
                return Ok(slots);
            };
            drop(slots);
            backoff.spin().ok_or(Conflict(Cause::Slot(place)))?;
        }
    }

    pub(crate) fn lock_slot_unless_reserved(&self, own: Holder, place: Place) -> Result<Guard<'_>, Conflict> {
        self.slot(place).lock_unless_reserved(own, self.backoff()).ok_or(Conflict(Cause::Slot(place)))
    }

    /// Repeats an attempt until no script is in its way. Not for threads that serve clients: the script may be their own.
    pub(crate) fn outwait_scripts<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> T {
        loop {
            match attempt() {
                Some(done) => return done,
                None => self.turns.wait_briefly(),
            }
        }
    }

    /// Locks a slot, and waits as [`Self::outwait_scripts`] does while it is reserved.
    pub(crate) fn lock_when_free(&self, place: Place) -> Guard<'_> {
        self.outwait_scripts(|| self.lock_slot_unless_reserved(Holder::NONE, place).ok())
    }

    /// Spinning pays only while the holder runs on another core.
    pub(crate) fn backoff(&self) -> Backoff {
        if self.has_suspended_scripts() { Backoff::NONE } else { Backoff::BRIEF }
    }
}

impl Context<'_> {
    /// Records a conflict as the reason for a refusal.
    pub(crate) fn refuse(&mut self, conflict: Conflict) -> Refused {
        self.conflict = Some(conflict);
        let slot = match conflict.0 {
            Cause::Slot(place) => place.slot,
            Cause::ScriptLock | Cause::Suspended => Slot::of_key(b""),
        };
        Refused { slot }
    }

    /// The conflict for which the engine refused the last command, if that was the reason.
    pub fn take_conflict(&mut self) -> Option<Conflict> {
        self.conflict.take()
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;
    use crate::testing::Bench;

    #[test]
    #[should_panic(expected = "ascending order")]
    fn slot_locks_out_of_order_are_caught() {
        let places = [1, 0].map(|db| Place { db, slot: Slot::of_key(b"a") });
        Bench::new().engine.lock(0, &places);
    }
}
