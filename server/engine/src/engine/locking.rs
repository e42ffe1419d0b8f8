//! Locks slots in ascending order, respecting gates and the reservations of scripts (`execute::reservation`).

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::engine::locked::{Guard, LockedSlots};
use crate::engine::{Engine, Refused};
use crate::store::attention::Attention;
use crate::store::context::Context;
use crate::store::mark::{Backoff, Cause, Conflict, Holder, Mark, OnBusy};
use crate::store::slot::{Place, SlotRef};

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
    /// Locks places that are in ascending order, each once.
    pub(crate) fn lock(
        &self,
        db: usize,
        places: &[Place],
        on_busy: OnBusy,
    ) -> Result<LockedSlots<'_>, Conflict> {
        debug_assert!(places.is_sorted_by(|a, b| a < b), "slot locks are taken in ascending order");
        let mut guards = SmallVec::with_capacity(places.len());
        for &place in places {
            guards.push((place, self.slot(place).lock_or(on_busy).ok_or(Conflict(Cause::Slot(place)))?));
        }
        Ok(LockedSlots::many(self, db, guards))
    }

    /// Locks places, and with them those that clients who wait there want to move elements to.
    pub(crate) fn lock_with_destinations(
        &self,
        db: usize,
        places: &[Place],
        on_busy: OnBusy,
    ) -> Result<LockedSlots<'_>, Conflict> {
        let mut places = SmallVec::<[Place; 8]>::from_slice(places);
        loop {
            let slots = self.lock(db, &places, on_busy)?;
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

    /// All slots of a database that exist, from one on.
    pub(crate) fn existing_in(&self, db: usize, first: usize) -> impl Iterator<Item = (Place, SlotRef<'_>)> {
        let dense = Slot::all().skip(first).take_while(move |_| db == 0);
        let sparse = (db > 0).then(|| self.occupied(db, first));
        let places = dense.chain(sparse.into_iter().flatten()).map(move |slot| Place { db, slot });
        places.filter_map(|place| Some((place, self.existing_slot(place)?)))
    }

    /// The same in all databases.
    pub(crate) fn existing_slots(&self) -> impl Iterator<Item = (Place, SlotRef<'_>)> {
        self.used_databases().flat_map(|db| self.existing_in(db, 0))
    }

    /// Removes a client from a slot's watchers or waiters, later if the slot is busy. Until then it only takes memory.
    pub(crate) fn clean_up(&self, place: Place, cleanup: impl FnOnce(&mut Attention) + Send + 'static) {
        match self.slot(place).lock_unless_busy() {
            Some(mut slot) => slot.attend_less(cleanup),
            None => self.reservations.cleanups.lock().push((place, Box::new(cleanup))),
        }
    }

    pub(crate) fn retry_cleanups(&self) {
        let Some(mut cleanups) = self.reservations.cleanups.try_lock() else { return };
        while let Some(mut slot) = cleanups.last().and_then(|(place, _)| self.slot(*place).lock_unless_busy())
            && let Some((_, cleanup)) = cleanups.pop()
        {
            slot.attend_less(cleanup);
        }
    }

    /// Locks the places of a command, unless a gate is shut, or one is reserved or busy. The context tells which it was.
    pub(crate) fn lock_available<'e>(
        &'e self,
        cx: &mut Context<'_>,
        places: &[Place],
        lock: impl Fn(OnBusy) -> Result<LockedSlots<'e>, Conflict>,
    ) -> Result<LockedSlots<'e>, Refused> {
        let slots = self
            .lock_unless_reserved(cx.holder, || lock(cx.on_busy))
            .map_err(|conflict| cx.refuse(conflict))?;
        match places.iter().find(|&&place| slots.is_shut(place)) {
            Some(shut) => Err(Refused { slot: shut.slot }),
            None => Ok(slots),
        }
    }

    pub(crate) fn lock_unless_reserved<'e>(
        &'e self,
        own: Holder,
        lock: impl Fn() -> Result<LockedSlots<'e>, Conflict>,
    ) -> Result<LockedSlots<'e>, Conflict> {
        let mut backoff = self.backoff();
        loop {
            let slots = lock()?;
            let Some((place, _)) = slots.each().find(|(_, slot)| slot.mark.excludes(own)) else {
                return Ok(slots);
            };
            drop(slots);
            backoff.spin().ok_or(Conflict(Cause::Slot(place)))?;
        }
    }

    pub(crate) fn lock_slot_unless_reserved(&self, own: Holder, place: Place) -> Result<Guard<'_>, Conflict> {
        self.lock_slot(own, OnBusy::Wait, place)
    }

    pub(crate) fn lock_slot(
        &self,
        own: Holder,
        on_busy: OnBusy,
        place: Place,
    ) -> Result<Guard<'_>, Conflict> {
        self.slot(place)
            .lock_unless_reserved(own, on_busy, self.backoff())
            .ok_or(Conflict(Cause::Slot(place)))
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

        let slow_command = engine.slot(place).lock();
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
        let _ = Bench::new().engine.lock(0, &places, OnBusy::Wait);
    }
}
