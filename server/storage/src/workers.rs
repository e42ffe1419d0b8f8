//! The pool of threads for work that is divided by slot: applying records, snapshots, resyncs, migrations and loading.
//!
//! A job's own thread keeps the order and does the IO, and hands the rest over in rounds. A round never queues: it gets the workers
//! that are idle, and runs on the caller if there is none. So one job cannot delay another, or deadlock with it, by occupying the
//! pool. Threads start on demand, never spin, and end when they stay idle.
//!
//! `unsafe` lets a round borrow from its caller, as `std::thread::scope` does.

use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard, RwLock};

/// An idle worker then ends, which returns its stack and its allocator caches.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// See the module.
#[derive(Clone)]
pub struct Workers(Arc<Pool>);

struct Pool {
    after_round: fn(),
    before_exit: fn(),
    size: AtomicUsize,
    state: Mutex<State>,
    assigned: Condvar,
}

#[derive(Default)]
struct State {
    threads: usize,
    /// Threads that are not in a round. There is one for each assignment.
    idle: usize,
    assignments: VecDeque<Arc<Round>>,
}

type Task<'a> = &'a (dyn Fn() + Sync);

struct Round {
    /// Takes items until none is left. Workers hold the read lock while they run it.
    task: RwLock<Option<Task<'static>>>,
    /// Set when a worker has returned from the task.
    outcome: Mutex<Option<Result<(), Box<dyn Any + Send>>>>,
    returned: Condvar,
}

/// Ends a round's borrow, also when the caller panics.
struct Borrow<'a> {
    pool: &'a Pool,
    round: &'a Arc<Round>,
}

impl Drop for Borrow<'_> {
    fn drop(&mut self) {
        self.pool.state.lock().assignments.retain(|round| !Arc::ptr_eq(round, self.round));
        *self.round.task.write() = None;
    }
}

impl std::fmt::Debug for Workers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Workers").field(&self.size()).finish()
    }
}

impl Workers {
    /// A pool of at most `size` threads.
    pub fn new(size: usize) -> Self {
        Self::with_hooks(size, || (), || ())
    }

    /// The same with what each worker does for the allocator.
    pub fn with_hooks(size: usize, after_round: fn(), before_exit: fn()) -> Self {
        let size = AtomicUsize::new(size.max(1));
        Self(Arc::new(Pool {
            after_round,
            before_exit,
            size,
            state: Mutex::default(),
            assigned: Condvar::new(),
        }))
    }

    /// Sets the most threads for later rounds.
    pub fn resize(&self, size: usize) {
        self.0.size.store(size.max(1), Ordering::Relaxed);
    }

    /// How many items can run at a time. With 1, the caller runs them all.
    pub fn size(&self) -> usize {
        self.0.size.load(Ordering::Relaxed)
    }

    /// Calls `work` for each item, and returns when all are done. Items start in order, and must not wait for later ones.
    pub fn for_each<T: Send>(&self, items: &mut [T], work: impl Fn(&mut T) + Sync) {
        match items {
            [only] => work(only),
            _ => self.for_each_while(items, work, || ()),
        }
    }

    /// The same, while the caller runs `meanwhile`: the IO of the last or the next round. Neither may wait for the other.
    pub fn for_each_while<T: Send, R>(
        &self,
        items: &mut [T],
        work: impl Fn(&mut T) + Sync,
        meanwhile: impl FnOnce() -> R,
    ) -> R {
        let wanted = if self.size() > 1 { items.len() } else { 0 };
        let rest = Mutex::new(items.iter_mut());
        let next = || rest.lock().next();
        let task = || {
            while let Some(item) = next() {
                work(item);
            }
        };
        // SAFETY: only the lifetime changes. Workers use the reference under the read lock alone, and `borrow` removes it under the
        // write lock before `task` goes out of scope.
        let erased = unsafe { std::mem::transmute::<Task<'_>, Task<'static>>(&task) };
        let round = Arc::new(Round {
            task: RwLock::new(Some(erased)),
            outcome: Mutex::new(None),
            returned: Condvar::new(),
        });
        let borrow = Borrow { pool: &self.0, round: &round };
        let assigned = self.assign(&round, wanted);
        let result = meanwhile();
        if assigned == 0 {
            task();
        } else {
            round.returned.wait_while(&mut round.outcome.lock(), |outcome| outcome.is_none());
        }
        drop(borrow);
        if let Some(Err(panic)) = round.outcome.lock().take() {
            resume_unwind(panic);
        }
        result
    }

    /// Gives a round up to `wanted` workers, and returns how many.
    fn assign(&self, round: &Arc<Round>, wanted: usize) -> usize {
        let mut state = self.0.state.lock();
        let mut assigned = 0;
        while assigned < wanted && (state.idle > state.assignments.len() || self.start_thread(&mut state)) {
            state.assignments.push_back(Arc::clone(round));
            assigned += 1;
        }
        drop(state);
        if assigned > 0 {
            self.0.assigned.notify_one();
        }
        assigned
    }

    /// Returns false if the pool is at its size, or the system refuses a thread.
    fn start_thread(&self, state: &mut State) -> bool {
        if state.threads >= self.size() {
            return false;
        }
        let pool = Arc::clone(&self.0);
        let builder = thread::Builder::new().name("nuthatch-worker".to_owned());
        let has_started = builder.spawn(move || pool.serve()).is_ok();
        if has_started {
            state.threads += 1;
            state.idle += 1;
        }
        has_started
    }
}

impl Pool {
    fn serve(&self) {
        let mut state = self.state.lock();
        loop {
            if let Some(round) = state.assignments.pop_front() {
                state.idle -= 1;
                // Each worker wakes two more, so the caller pays for one wakeup whatever the pool's size.
                let to_wake = state.assignments.len().min(2);
                MutexGuard::unlocked(&mut state, || {
                    for _ in 0..to_wake {
                        self.assigned.notify_one();
                    }
                    self.run(&round);
                    (self.after_round)();
                });
            } else if self.assigned.wait_for(&mut state, IDLE_TIMEOUT).timed_out()
                && state.assignments.is_empty()
            {
                state.idle -= 1;
                state.threads -= 1;
                return (self.before_exit)();
            }
        }
    }

    fn run(&self, round: &Round) {
        // The lock is refused only when the round is ending.
        let task = round.task.try_read();
        let result = match task.as_deref() {
            Some(Some(task)) => catch_unwind(AssertUnwindSafe(task)),
            Some(None) | None => Ok(()),
        };
        // Before the caller wakes, so that its next round finds this worker idle.
        self.state.lock().idle += 1;
        let mut outcome = round.outcome.lock();
        if outcome.is_none() || result.is_err() {
            *outcome = Some(result);
        }
        drop(task);
        drop(outcome);
        round.returned.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn concurrent_jobs_run_each_item_once() {
        let workers = Workers::new(4);
        thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    for round in 0..300 {
                        let mut items = vec![0; round % 9];
                        workers.for_each(&mut items, |item| *item += 1);
                        assert_eq!(items, vec![1; round % 9]);
                    }
                });
            }
        });
        assert!(workers.0.state.lock().threads <= 4);
    }

    #[test]
    fn a_round_runs_on_its_caller_while_another_occupies_all_workers() {
        let workers = Workers::new(5);
        let barrier = Barrier::new(6);
        let occupy = |(): &mut ()| {
            barrier.wait();
            barrier.wait();
        };
        workers.for_each_while(&mut [(); 5], occupy, || {
            barrier.wait();
            let mut threads = [None; 2];
            workers.for_each(&mut threads, |id| *id = Some(thread::current().id()));
            barrier.wait();
            assert_eq!(threads, [Some(thread::current().id()); 2]);
        });
    }

    #[test]
    #[should_panic = "in a worker"]
    fn a_workers_panic_reaches_the_caller() {
        Workers::new(2).for_each(&mut [1, 2, 3], |item| assert!(*item != 2, "in a worker"));
    }
}
