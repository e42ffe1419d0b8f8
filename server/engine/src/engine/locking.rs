//! Locks slots in ascending order, respecting gates and the reservations of scripts (`execute::reservation`).

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::engine::locked::LockedSlots;
use crate::engine::{Engine, Refused};
use crate::store::attention::Attention;
use crate::store::context::Context;
use crate::store::mark::{Backoff, Cause, Conflict, Holder, Mark, OnBusy, Respect};
use crate::store::slot::{Locks, Place, SlotRef};

/// For how long a thread with other duties waits for a slot that a command has.
pub(crate) const PATIENCE: Duration = Duration::from_millis(2);

/// Removes a client from a slot's watchers or waiters.
type Cleanup = Box<dyn FnOnce(&mut Attention) + Send>;

/// What all reservations share.
#[derive(Default)]
pub(crate) struct Reservations {
    pub(crate) script_lock: ScriptLock,
    pub(crate) holders: AtomicU32,
    /// How often a command on a whole database has looked into a reserved slot.
    dirty_reads: AtomicU64,
    /// Those that found their slot busy.
    cleanups: Mutex<Vec<(Place, Cleanup)>>,
}

/// On a cache line of its own: every command reads its neighbours.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct ScriptLock(pub(crate) Mutex<Mark>);

impl Engine {
    /// Locks places that are in ascending order, each once. It holds none of them while it spins for a script, which may need them.
    pub(crate) fn lock(
        &self,
        db: usize,
        places: &[Place],
        on_busy: OnBusy,
        mut respect: Respect,
    ) -> Result<LockedSlots<'_>, Conflict> {
        loop {
            let locks = Locks::acquire(places, |slot| self.cell(slot).lock(on_busy, Respect::Nobody))
                .map_err(|place| Conflict(Cause::Slot(place)))?;
            let Respect::AllBut(own, backoff) = &mut respect else {
                return Ok(LockedSlots::many(self, db, locks));
            };
            let reserved = locks.each().find(|(_, slot)| slot.mark.excludes(*own)).map(|(place, _)| place);
            let Some(place) = reserved else { return Ok(LockedSlots::many(self, db, locks)) };
            drop(locks);
            backoff.spin().ok_or(Conflict(Cause::Slot(place)))?;
        }
    }

    /// Locks places, and with them those that clients who wait there want to move elements to.
    pub(crate) fn lock_with_destinations(
        &self,
        db: usize,
        places: &[Place],
        on_busy: OnBusy,
        respect: Respect,
    ) -> Result<LockedSlots<'_>, Conflict> {
        let mut places = SmallVec::<[Place; 8]>::from_slice(places);
        loop {
            let slots = self.lock(db, &places, on_busy, respect)?;
            let known = places.len();
            places.extend(slots.destinations());
            places.sort_unstable();
            places.dedup();
            // Places are only ever added, so this ends.
            if places.len() == known {
                return Ok(slots);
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

    pub(crate) fn note_dirty_read(&self) {
        self.reservations.dirty_reads.fetch_add(1, Ordering::Relaxed);
    }

    /// The slots of a database that may have keys, open or shut.
    pub(crate) fn existing_in(&self, db: usize) -> impl Iterator<Item = SlotRef<'_>> {
        self.occupied(db, 0).map(move |slot| self.slot(Place { db, slot }))
    }

    /// Removes a client from a slot's watchers or waiters, later if the slot is busy. Until then it only takes memory.
    pub(crate) fn clean_up(&self, place: Place, cleanup: impl FnOnce(&mut Attention) + Send + 'static) {
        match self.slot(place).lock(OnBusy::Defer, Respect::Nobody) {
            Some(mut slot) => slot.attend_less(cleanup),
            None => self.reservations.cleanups.lock().push((place, Box::new(cleanup))),
        }
    }

    pub(crate) fn retry_cleanups(&self) {
        let Some(mut cleanups) = self.reservations.cleanups.try_lock() else { return };
        while let Some(mut slot) =
            cleanups.last().and_then(|(place, _)| self.slot(*place).lock(OnBusy::Defer, Respect::Nobody))
            && let Some((_, cleanup)) = cleanups.pop()
        {
            slot.attend_less(cleanup);
        }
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

    /// What a command respects that runs as `own`.
    #[inline]
    pub(crate) fn all_but(&self, own: Holder) -> Respect {
        Respect::AllBut(own, self.backoff())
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
    fn nothing_that_may_be_deferred_blocks_on_a_busy_slot() {
        use crate::{Among, Chart, Evicted, Eviction, First};

        let mut bench = Bench::new();
        bench.check_all(&[
            ("SET busy 1 PX 10", "+OK"),
            ("SET expiring 1 PX 10", "+OK"),
            ("SET other 1", "+OK"),
        ]);
        let engine = &bench.engine;
        let place = Place { db: 0, slot: Slot::of_key(b"busy") };
        let conflict = Conflict(Cause::Slot(place));
        let mut rng = crate::Rng::new(1);
        let mut cx = Context::new(
            nuthatch_proto::ids::Timestamp(bench.now + 100),
            &crate::NoEffects,
            &mut bench.stats,
            &mut rng,
        );
        let mut watching = engine.watching();
        engine.watch(&mut cx, &mut watching, 0, place.slot, b"{busy}watched").unwrap();

        let slow_command = engine.slot(place).force_lock();
        assert!(engine.is_in_conflict(conflict) && engine.serves(place.slot));
        let report = engine.report(OnBusy::Defer);
        report.database_stats(0, cx.now);
        assert_eq!(report.check(), Err(conflict));
        engine.unwatch(watching);
        engine.expire_due(&mut cx, 100);
        let eviction = Eviction { among: Among::All, first: First::Any, samples: 5 };
        let mut chart = Chart::default();
        assert_eq!(
            [(); 2].map(|()| engine.evict(&mut cx, eviction, &mut chart)),
            [Evicted::Key, Evicted::Later]
        );
        assert_eq!((cx.stats.expired_keys, cx.stats.evicted_keys), (1, 1));
        drop(slow_command);

        cx.now.0 += 100;
        engine.expire_due(&mut cx, 100);
        assert_eq!((cx.stats.expired_keys, engine.report(crate::OnBusy::Wait).watched_keys()), (2, 0));
    }

    #[test]
    #[should_panic(expected = "ascending order")]
    fn slot_locks_out_of_order_are_caught() {
        let places = [1, 0].map(|db| Place { db, slot: Slot::of_key(b"a") });
        let _ = Bench::new().engine.lock(0, &places, OnBusy::Wait, Respect::Nobody);
    }
}
