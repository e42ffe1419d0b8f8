//! The turns of the threads that run commands, and the moments when all of them stand still but one.
//!
//! What a slot's lock cannot give is a moment for everything: a transaction with FLUSHALL or INFO among its commands
//! would have to hold every slot and yet call what locks slots. So every thread takes a turn for each batch of commands
//! ([`Seat::turn`]), which is a lock of its own that nobody contends for, and whoever needs the moment takes all of
//! them.
//!
//! Who has said that nothing more is to run needs no standstill, and must not hold everybody up for one: it is enough that each
//! turn has ended that had begun before ([`Turns::have_ended`]).
//!
//! Who only reads what clients see needs not wait for a thread that fills slots behind shut gates ([`Reach`]).
//!
//! Order: no lock of a slot is held while a turn is waited for, and nobody who has a turn waits for a standstill: it is given
//! back first, or the standstill is had at once or not at all ([`Turns::alone`]).
//!
//! A suspended script counts as a guard that is held. It needs its thread's guard to end, so nothing waits for it while holding one.
//!
//! An attempt at the global lock releases its guards when a slow batch keeps it waiting, and the next one begins after that batch.
//! Each failure lengthens the timeout, so a stream of slow batches cannot starve the lock.

#[cfg(debug_assertions)]
mod held;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::store::mark::OnBusy;

/// How long a wait that may depend on a script goes without a look at whether it is suspended.
const POLL: Duration = Duration::from_millis(1);

/// After so many of them, the first attempt at the global lock stops waiting for a guard. Each failure multiplies that by the same.
const POLLS: usize = 4;

/// All threads' seats.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    seats: Mutex<Seats>,
    /// Locked after `seats`, and only for a moment.
    failures: Mutex<Failures>,
    /// How many scripts are suspended. Raised only under a guard.
    suspended: AtomicUsize,
    /// The global lock is wanted and waits for them.
    draining: AtomicBool,
    resumed: (Mutex<()>, Condvar),
}

type Seats = Vec<(Reach, Arc<GuardLock>)>;

/// The lock behind a thread's execution guard.
#[derive(Debug, Default)]
struct GuardLock {
    lock: Mutex<()>,
    /// An attempt at the global lock has timed out during the thread's latest batch.
    is_slow: AtomicBool,
    /// The thread waits for the lock. While it spins, a fair unlock misses it.
    is_awaited: AtomicBool,
}

impl GuardLock {
    fn has_slow_batch(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed) && self.lock.is_locked()
    }
}

/// The attempts at the global lock since it was last taken.
#[derive(Debug, Default, Clone)]
struct Failures {
    count: u32,
    /// The guard at which the last one timed out.
    slow: Option<Arc<GuardLock>>,
}

/// What the turns of a seat may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Anything.
    All,
    /// Nothing but slots whose gates are shut.
    Hidden,
}

/// A thread's right to take turns.
#[derive(Debug)]
pub struct Seat(Arc<GuardLock>);

/// While it lasts, the thread may run commands.
#[derive(Debug)]
pub struct Turn<'a> {
    _own: MutexGuard<'a, ()>,
    #[cfg(debug_assertions)]
    _held: held::Entry,
}

impl<'a> Turn<'a> {
    #[inline]
    fn new(seat: &Seat, own: MutexGuard<'a, ()>) -> Self {
        seat.0.is_slow.store(false, Ordering::Relaxed);
        Self {
            #[cfg(debug_assertions)]
            _held: held::Entry::new(MutexGuard::mutex(&own)),
            _own: own,
        }
    }
}

impl Turns {
    /// One more thread that runs commands.
    pub(crate) fn seat(&self, reach: Reach) -> Seat {
        let mut seats = self.seats.lock();
        // A seat that nobody holds any more is of a thread that has ended.
        seats.retain(|(_, seat)| Arc::strong_count(seat) > 1);
        let seat = Arc::<GuardLock>::default();
        seats.push((reach, Arc::clone(&seat)));
        Seat(seat)
    }

    /// Waits until no thread has a turn, and does the work before one gets any. The caller has none.
    pub(crate) fn stand_still<R>(&self, work: impl FnOnce() -> R) -> R {
        loop {
            let seats = self.seats.lock();
            #[cfg(debug_assertions)]
            assert!(
                !seats.iter().any(|(_, seat)| held::contains(&seat.lock)),
                "a thread never waits for the global lock under its execution guard"
            );
            let all = self.lock_all(seats.iter().map(|(_, seat)| seat), OnBusy::Wait);
            if all.is_some() {
                return work();
            }
            drop(all);
            drop(seats);
            self.wait_briefly();
        }
    }

    /// The same, unless that takes long or a script is suspended.
    pub(crate) fn try_stand_still<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        let seats = self.seats.try_lock_for(POLL)?;
        let _all = self.lock_all(seats.iter().map(|(_, seat)| seat), OnBusy::Defer)?;
        Some(work())
    }

    /// The same for work that can do without the lock: it waits that long at most for each guard, and a failure holds up no script.
    pub(crate) fn stand_still_within<R>(&self, timeout: Duration, work: impl FnOnce() -> R) -> Option<R> {
        let seats = self.seats.try_lock().filter(|_| !self.has_suspended())?;
        if seats.iter().any(|(_, seat)| seat.is_awaited.load(Ordering::Relaxed)) {
            return None;
        }
        // The idle guards first, so that their threads start no batch while the others finish.
        let mut guards: Vec<_> = seats.iter().map(|(_, seat)| seat.lock.try_lock()).collect();
        for (guard, (_, seat)) in guards.iter_mut().zip(seats.iter()) {
            if guard.is_none() {
                *guard = Some(seat.lock.try_lock_for(timeout)?);
            }
        }
        let result = (!self.has_suspended()).then(work);
        for guard in guards.into_iter().flatten() {
            // A waiting thread runs its batch before the next such lock.
            MutexGuard::unlock_fair(guard);
        }
        result
    }

    /// None if a script is suspended, or if a slow batch is in the way.
    fn lock_all<'s>(
        &self,
        seats: impl Iterator<Item = &'s Arc<GuardLock>>,
        on_busy: OnBusy,
    ) -> Option<Vec<MutexGuard<'s, ()>>> {
        let all = self.try_lock_all(seats.collect(), on_busy);
        let is_suspended = self.has_suspended();
        self.set_draining(is_suspended);
        all.filter(|_| !is_suspended)
    }

    fn try_lock_all<'s>(
        &self,
        mut seats: Vec<&'s Arc<GuardLock>>,
        on_busy: OnBusy,
    ) -> Option<Vec<MutexGuard<'s, ()>>> {
        let Failures { count, slow } = self.failures.lock().clone();
        let was_slow = |seat: &Arc<GuardLock>| slow.as_ref().is_some_and(|slow| Arc::ptr_eq(seat, slow));
        // The wait for the first guard stops no other thread.
        seats.sort_by_key(|seat| !was_slow(seat));
        let mut guards = Vec::with_capacity(seats.len());
        for seat in seats {
            let polls = match on_busy {
                OnBusy::Wait if was_slow(seat) => usize::MAX,
                OnBusy::Defer if was_slow(seat) && seat.has_slow_batch() => return None,
                OnBusy::Wait | OnBusy::Defer => POLLS.saturating_pow(count + 1),
            };
            match (0..polls).take_while(|_| !self.has_suspended()).find_map(|_| seat.lock.try_lock_for(POLL))
            {
                Some(guard) => guards.push(guard),
                None if self.has_suspended() => return None,
                None => {
                    seat.is_slow.store(true, Ordering::Relaxed);
                    *self.failures.lock() = Failures { count: count + 1, slow: Some(Arc::clone(seat)) };
                    return None;
                }
            }
        }
        *self.failures.lock() = Failures::default();
        Some(guards)
    }

    /// Whether the batch is still running at which an attempt at the global lock has timed out.
    pub(crate) fn has_slow_batch(&self) -> bool {
        self.failures.lock().slow.as_deref().is_some_and(GuardLock::has_slow_batch)
    }

    pub(crate) fn suspend(&self) {
        self.suspended.fetch_add(1, Ordering::AcqRel);
    }

    pub(crate) fn end_suspension(&self) {
        self.suspended.fetch_sub(1, Ordering::AcqRel);
        self.resumed.1.notify_all();
    }

    #[inline]
    pub(crate) fn has_suspended(&self) -> bool {
        self.suspended.load(Ordering::Acquire) > 0
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    pub(crate) fn set_draining(&self, draining: bool) {
        if self.is_draining() != draining {
            self.draining.store(draining, Ordering::Relaxed);
        }
    }

    /// Blocks until a suspended script ends, or for a millisecond.
    pub(crate) fn wait_briefly(&self) {
        self.resumed.1.wait_for(&mut self.resumed.0.lock(), POLL);
    }

    /// The same for a thread that has a turn, and keeps it. None if somebody else is about to have all others stand still, and may be
    /// waiting for this very turn.
    pub(crate) fn alone<R>(&self, own: &Seat, work: impl FnOnce() -> R) -> Option<R> {
        self.alone_among(|_| true, own, work)
    }

    /// The same for work that changes nothing and sees nothing behind shut gates.
    pub(crate) fn alone_to_read<R>(&self, own: &Seat, work: impl FnOnce() -> R) -> Option<R> {
        self.alone_among(|reach| reach == Reach::All, own, work)
    }

    fn alone_among<R>(&self, matters: fn(Reach) -> bool, own: &Seat, work: impl FnOnce() -> R) -> Option<R> {
        let seats = self.seats.try_lock()?;
        let others = seats.iter().filter(|(reach, seat)| matters(*reach) && !Arc::ptr_eq(seat, &own.0));
        let _others = self.lock_all(others.map(|(_, seat)| seat), OnBusy::Defer)?;
        Some(work())
    }

    /// Whether every turn has ended that somebody had when this was called; for each of them it waits so long at most. Others may
    /// have begun since.
    pub(crate) fn have_ended(&self, within: Duration) -> bool {
        // Whoever has all others stand still keeps the list, and has not ended.
        let Some(seats) = self.seats.try_lock_for(within) else { return false };
        seats.iter().all(|(_, seat)| seat.lock.try_lock_for(within).is_some()) && !self.has_suspended()
    }
}

impl Seat {
    /// Takes a turn. A thread takes one at a time.
    #[inline]
    pub fn turn(&self) -> Turn<'_> {
        #[cfg(debug_assertions)]
        assert!(!held::contains(&self.0.lock), "a thread never waits for an execution guard that it holds");
        Turn::new(self, self.0.lock.lock())
    }

    /// Takes a turn, unless somebody has all others stand still.
    #[inline]
    pub fn try_turn(&self) -> Option<Turn<'_>> {
        self.0.lock.try_lock().map(|own| Turn::new(self, own))
    }

    /// Takes a turn if it is to be had within that time.
    pub fn turn_within(&self, time: Duration) -> Option<Turn<'_>> {
        self.0.is_awaited.store(true, Ordering::Relaxed);
        let own = self.0.lock.try_lock_for(time);
        self.0.is_awaited.store(false, Ordering::Relaxed);
        own.map(|own| Turn::new(self, own))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn nobody_has_a_turn_while_all_stand_still() {
        let turns = Turns::default();
        let running = AtomicUsize::new(0);
        std::thread::scope(|threads| {
            for _ in 0..3 {
                threads.spawn(|| {
                    let seat = turns.seat(Reach::All);
                    for _ in 0..500 {
                        let turn = seat.turn();
                        running.fetch_add(1, Ordering::SeqCst);
                        running.fetch_sub(1, Ordering::SeqCst);
                        drop(turn);
                        turns.stand_still(|| assert_eq!(running.load(Ordering::SeqCst), 0));
                    }
                });
            }
        });
    }

    #[test]
    fn those_who_keep_their_turns_are_alone_one_after_the_other() {
        let turns = Turns::default();
        let inside = AtomicUsize::new(0);
        std::thread::scope(|threads| {
            for _ in 0..3 {
                threads.spawn(|| {
                    let seat = turns.seat(Reach::All);
                    let mut done = 0;
                    while done < 500 {
                        let _turn = seat.turn();
                        let ran = turns.alone(&seat, || {
                            assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0);
                            inside.fetch_sub(1, Ordering::SeqCst);
                        });
                        done += usize::from(ran.is_some());
                    }
                });
            }
        });
    }

    #[test]
    fn the_global_lock_stops_no_other_thread_while_it_waits_for_a_slow_batch() {
        let turns = Turns::default();
        let [other, slow] = [Reach::All; 2].map(|reach| turns.seat(reach));
        let batch = slow.turn();
        std::thread::scope(|threads| {
            let waiting = threads.spawn(|| turns.stand_still(|| ()));
            while !turns.has_slow_batch() {
                std::thread::yield_now();
            }
            assert!(other.turn_within(Duration::from_secs(60)).is_some());
            assert_eq!(turns.try_stand_still(|| ()), None);
            assert!(!waiting.is_finished());
            drop(batch);
        });
        assert!(!turns.has_slow_batch());
    }

    #[test]
    fn a_turn_is_not_to_be_had_while_others_stand_still() {
        let turns = Turns::default();
        let seat = turns.seat(Reach::All);
        turns.stand_still(|| {
            assert!(seat.try_turn().is_none());
            assert!(seat.turn_within(Duration::ZERO).is_none());
        });
        assert!(seat.try_turn().is_some());
    }

    #[test]
    fn who_waits_for_turns_to_end_waits_for_those_that_have_begun() {
        let turns = Turns::default();
        let (seat, other) = (turns.seat(Reach::All), turns.seat(Reach::All));
        assert!(turns.have_ended(Duration::ZERO));
        let turn = other.turn();
        assert!(!turns.have_ended(Duration::ZERO));
        drop(turn);
        assert!(turns.have_ended(Duration::ZERO));
        turns.stand_still(|| assert!(!turns.have_ended(Duration::ZERO)));
        assert!(seat.try_turn().is_some(), "nothing is kept");
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "never waits for the global lock")]
    fn a_wait_for_the_global_lock_under_a_guard_is_caught() {
        let turns = Turns::default();
        let seat = turns.seat(Reach::All);
        let _guard = seat.turn();
        turns.stand_still(|| ());
    }

    #[test]
    fn a_guard_does_not_exclude_the_global_lock_of_another_engine() {
        let seat = Turns::default().seat(Reach::All);
        let _guard = seat.turn();
        let other = Turns::default();
        let _other_seat = other.seat(Reach::All);
        other.stand_still(|| ());
    }

    #[test]
    fn the_seat_of_a_thread_that_ended_goes() {
        let turns = Turns::default();
        drop(turns.seat(Reach::All));
        let _seat = turns.seat(Reach::All);
        assert_eq!(turns.seats.lock().len(), 1);
    }

    #[test]
    fn who_reads_alone_lets_hidden_work_go_on_and_nobody_else_does() {
        let turns = Turns::default();
        let [own, other, hidden] = [Reach::All, Reach::All, Reach::Hidden].map(|reach| turns.seat(reach));
        let go_on = || [&other, &hidden].map(|seat| seat.try_turn().is_some());
        assert_eq!(turns.alone_to_read(&own, go_on), Some([false, true]));
        assert_eq!(turns.alone(&own, go_on), Some([false, false]));
        assert_eq!(turns.stand_still(go_on), [false, false]);
    }
}
