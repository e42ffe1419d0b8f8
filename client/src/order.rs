//! Keeps the calls of each task in the order of their first poll.
//!
//! Every call takes a [`Ticket`] in its task's [`Line`], and waits for its [`Turn`] before each attempt. A write that was
//! given up keeps its place through a [`Hold`], until no server can run it any more.

mod index;
mod job;
mod line;

use std::future::poll_fn;
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::thread::ThreadId;
use std::time::Duration;

use foldhash::HashMap;
use foldhash::fast::FixedState;
use nuthatch_proto::slot::Slot;
use tokio::time::{Instant, sleep, timeout_at};

use self::job::Detach;
pub(crate) use self::job::Job;
use self::line::{FIRST_NUMBER, Line, State};
pub(crate) use self::line::{Lane, Link, OnEnd, Scope, Turn};
use crate::lock;

const SHARDS: usize = 64;
/// See [`Order::keep_place`].
const STALL_MAX: Duration = Duration::from_millis(100);

/// The task that makes a call, or the thread if the call runs outside any task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Caller {
    Task(tokio::task::Id),
    Thread(ThreadId),
}

/// Where the calls inside [`Ticket::enclose`] stand.
#[derive(Clone, Copy)]
struct Enclosure {
    /// The address of the shard, which tells clients apart.
    shard: usize,
    caller: Caller,
    position: u64,
}

tokio::task_local! {
    static ENCLOSURE: Enclosure;
}

impl Caller {
    pub(crate) fn current() -> Self {
        let task =
            || tokio::task::try_id().map_or_else(|| Self::Thread(std::thread::current().id()), Self::Task);
        ENCLOSURE.try_with(|enclosure| enclosure.caller).unwrap_or_else(|_| task())
    }
}

/// A call that is its task's only one, and is in no line yet.
pub(crate) trait Lone: Send + Sync {
    /// Calls [`Order::promote`], unless the call has done that or has left.
    fn enter_line(&self);
}

#[derive(Default)]
struct Lines {
    /// With whether a server may still run the call.
    lone: HashMap<Caller, (Arc<dyn Lone>, bool)>,
    by_caller: HashMap<Caller, Box<Line>>,
    /// Spares the next caller its allocations.
    spare: Option<Box<Line>>,
}

impl Lines {
    fn has(&self, caller: Caller) -> bool {
        self.lone.contains_key(&caller) || self.by_caller.contains_key(&caller)
    }

    fn of(&mut self, caller: Caller) -> &mut Line {
        self.by_caller.entry(caller).or_insert_with(|| self.spare.take().unwrap_or_default())
    }
}

type Shard = Arc<Mutex<Lines>>;

/// The lines of all tasks that have unfinished calls.
pub(crate) struct Order([Shard; SHARDS]);

impl Order {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| Shard::default()))
    }

    fn shard(&self, caller: Caller) -> &Shard {
        &self.0[FixedState::default().hash_one(caller) as usize % SHARDS]
    }

    /// Whether the current task has no unfinished call.
    pub(crate) fn is_idle(&self) -> bool {
        let caller = Caller::current();
        !lock(self.shard(caller)).has(caller)
    }

    /// Notes a call that is to be sent, and returns its hold. Fails unless the task is idle.
    pub(crate) fn enter(
        &self,
        caller: Caller,
        call: Arc<dyn Lone>,
        only_reads: bool,
        changes_data: bool,
    ) -> Result<Option<Hold>, ()> {
        let shard = self.shard(caller);
        let mut lines = lock(shard);
        if lines.has(caller) {
            return Err(());
        }
        lines.lone.insert(caller, (call, !only_reads));
        let entry = || Entry { shard: Arc::clone(shard), caller, number: FIRST_NUMBER };
        Ok((!only_reads).then(|| Hold {
            entry: entry(),
            changes_data,
            is_last_step: true,
            has_succeeded: false,
        }))
    }

    /// The lone call has succeeded.
    pub(crate) fn leave(&self, caller: Caller) {
        lock(self.shard(caller)).lone.remove(&caller);
    }

    /// Like [`Self::run`], for the lone call, which is on that connection.
    pub(crate) fn promote<F>(
        &self,
        caller: Caller,
        scope: Scope,
        link: Link,
        call: impl FnOnce(Ticket) -> F,
    ) -> Job<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        Job::new(|job| {
            let shard = self.shard(caller);
            let mut lines = lock(shard);
            let is_held = lines.lone.remove(&caller).is_some_and(|(_, is_held)| is_held);
            let line = lines.of(caller);
            let number = line.insert(scope, None, Some(job));
            line.update(number, |call| {
                call.state = State::Sent(Some(link));
                call.holds = is_held.into();
            });
            call(Ticket {
                entry: Entry { shard: Arc::clone(shard), caller, number },
                position: None,
                may_have_run: true,
            })
        })
    }

    /// Takes a place for the current task, and returns the call's future. Other calls can drive it.
    pub(crate) fn run<F>(&self, scope: Scope, call: impl FnOnce(Ticket) -> F) -> Job<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        Job::new(|job| call(self.insert(Caller::current(), scope, Some(job))))
    }

    /// Gives the calls that `calls` makes one place. No other task can drive `calls`, so later calls pass if it makes none for
    /// [`STALL_MAX`]: it may be waiting for them, or not be polled until they end.
    pub(crate) async fn keep_place<F: Future>(&self, scope: Scope, calls: F) -> F::Output {
        let mut enclosure = None;
        // It runs only once a call waits.
        let _watchdog = self.run(Scope { may_stall: true, ..scope }, |ticket| {
            enclosure = Some(ticket.enclosure());
            async move {
                while !ticket.entry.with_line(Line::end_stall) {
                    sleep(STALL_MAX).await;
                }
                std::future::pending::<()>().await;
            }
        });
        match enclosure {
            Some(enclosure) => ENCLOSURE.scope(enclosure, calls).await,
            None => calls.await,
        }
    }

    /// Takes a place that only the ticket's owner can leave.
    pub(crate) fn reserve(&self, caller: Caller, scope: Scope) -> Ticket {
        self.insert(caller, scope, None)
    }

    fn insert(&self, caller: Caller, scope: Scope, job: Option<Weak<dyn Detach>>) -> Ticket {
        let shard = self.shard(caller);
        let enclosure = ENCLOSURE.try_with(|enclosure| *enclosure).ok();
        let enclosure =
            enclosure.filter(|outer| outer.caller == caller && outer.shard == Arc::as_ptr(shard).addr());
        let position = enclosure.map(|outer| outer.position);
        let mut lines = lock(shard);
        while let Some(lone) = lines.lone.get(&caller).map(|(call, _)| Arc::clone(call)) {
            drop(lines);
            lone.enter_line();
            lines = lock(shard);
        }
        let number = lines.of(caller).insert(scope, position, job);
        Ticket { entry: Entry { shard: Arc::clone(shard), caller, number }, position, may_have_run: true }
    }
}

/// Finds a call in its line.
#[derive(Clone)]
struct Entry {
    shard: Shard,
    caller: Caller,
    number: u64,
}

impl Entry {
    fn with_line<T: Default>(&self, action: impl FnOnce(&mut Line, u64) -> T) -> T {
        let Lines { lone, by_caller, spare } = &mut *lock(&self.shard);
        let Some(line) = by_caller.get_mut(&self.caller) else {
            // Of a lone call, only the hold comes here.
            lone.entry(self.caller).and_modify(|(_, is_held)| *is_held = false);
            return T::default();
        };
        let result = action(line, self.number);
        if line.is_empty() {
            *spare = by_caller.remove(&self.caller);
        }
        result
    }
}

/// A call's place in the order. The call leaves it when the ticket and all its holds are dropped.
pub(crate) struct Ticket {
    entry: Entry,
    /// The position of the enclosure that it is in.
    position: Option<u64>,
    may_have_run: bool,
}

impl Ticket {
    pub(crate) fn caller(&self) -> Caller {
        self.entry.caller
    }

    /// Waits until an attempt may start, or returns `None` at the deadline.
    pub(crate) async fn turn(&self, deadline: Instant) -> Option<Turn> {
        match self.entry.with_line(Line::take_turn) {
            Some(turn) => Some(turn),
            None => Box::pin(self.wait(deadline, Line::take_turn)).await,
        }
    }

    /// Like [`Self::turn`], for an attempt that cannot follow others onto their connection.
    pub(crate) async fn turn_alone(&self, deadline: Instant) -> Option<Turn> {
        self.wait_alone();
        self.turn(deadline).await
    }

    /// Waits until the earlier calls have ended, and returns whether they did by the deadline.
    pub(crate) async fn await_earlier(&self, deadline: Instant) -> bool {
        self.wait(deadline, |line, number| line.is_first(number).then_some(())).await.is_some()
    }

    /// Whether the attempt, which was answered, has followed a write that the server refused and that will be retried.
    pub(crate) async fn has_missed_write(&self, deadline: Instant) -> bool {
        self.wait(deadline, |line, number| line.has_missed_write(number)).await.unwrap_or(true)
    }

    async fn wait<T>(&self, deadline: Instant, ready: fn(&mut Line, u64) -> Option<T>) -> Option<T> {
        if let Some(value) = self.entry.with_line(ready) {
            return Some(value);
        }
        let waiting = poll_fn(|cx| {
            if Instant::now() >= deadline {
                return Poll::Ready(None);
            }
            let mut jobs = Vec::new();
            let value = self.entry.with_line(|line, number| {
                let value = ready(line, number);
                if value.is_none() {
                    jobs = line.wait(number, cx.waker());
                }
                value
            });
            // The task may not poll the calls that this one waits for, as in the body of a loop over `buffered`.
            for job in jobs.iter().filter_map(Weak::upgrade) {
                job.detach();
            }
            value.map_or(Poll::Pending, |value| Poll::Ready(Some(value)))
        });
        timeout_at(deadline, waiting).await.ok().flatten()
    }

    /// Lets later calls follow the attempt, which is in that connection's queue.
    pub(crate) fn queued(&self, link: Link) {
        self.entry.with_line(|line, number| {
            line.update(number, |call| {
                // The reply may have come already.
                if let State::Sent(unknown) = &mut call.state {
                    *unknown = Some(link);
                }
            });
        });
    }

    /// Returns the turn, to take one in which the call follows no other.
    pub(crate) fn wait_alone(&self) {
        self.set_state(State::Waiting { may_follow: false });
    }

    /// Lets later calls pass.
    pub(crate) fn step_aside(&self) {
        self.set_state(State::Aside);
    }

    fn set_state(&self, state: State) {
        self.entry.with_line(|line, number| line.update(number, |call| call.state = state));
    }

    /// Returns the turn after an attempt that must be repeated.
    pub(crate) fn retry(&self) {
        self.entry.with_line(Line::retry);
    }

    /// Returns the turn, to take one in the lane of another node.
    pub(crate) fn move_to(&self, home: Lane) {
        self.entry.with_line(|line, number| line.move_to(number, home));
    }

    /// Notes that the call may have written these slots, although it is not over.
    pub(crate) fn wrote(&self, slots: &[Slot]) {
        self.entry.with_line(|line, number| line.note_written(number, slots.iter().copied().map(Lane::Slot)));
    }

    /// Whether a later write may have run, so that a command on these slots must not be retried.
    pub(crate) fn is_overtaken(&self, slots: &[Slot], writes: bool) -> bool {
        self.entry.with_line(|line, number| line.is_overtaken(number, slots, writes))
    }

    /// Says what became of the last attempt. Without that, it may have run.
    pub(crate) fn finish(&mut self, may_have_run: bool) {
        self.may_have_run = may_have_run;
    }

    pub(crate) fn hold(&self, changes_data: bool, is_last_step: bool) -> Hold {
        self.entry.with_line(|line, number| line.update(number, |call| call.holds += 1));
        Hold { entry: self.entry.clone(), changes_data, is_last_step, has_succeeded: false }
    }

    /// Gives the calls that `calls` makes this ticket's place. Later calls go on waiting for the ticket.
    pub(crate) fn enclose<F: Future>(&self, calls: F) -> impl Future<Output = F::Output> + use<F> {
        ENCLOSURE.scope(self.enclosure(), calls)
    }

    fn enclosure(&self) -> Enclosure {
        // Inside another enclosure there is no position before this one, and the outer ticket keeps the place.
        if self.position.is_some() {
            self.step_aside();
        }
        let position = self.position.unwrap_or(self.entry.number - 1);
        let shard = Arc::as_ptr(&self.entry.shard).addr();
        Enclosure { shard, caller: self.entry.caller, position }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.entry.with_line(|line, number| line.end(number, self.may_have_run));
    }
}

/// Travels with a request that is not a read, for as long as a server may still run it.
pub(crate) struct Hold {
    entry: Entry,
    pub(crate) changes_data: bool,
    /// Whether a reply without an error is all that the call needs.
    is_last_step: bool,
    has_succeeded: bool,
}

impl Hold {
    pub(crate) fn answered(mut self, has_errors: bool) {
        self.has_succeeded = self.is_last_step && !has_errors;
    }
}

impl std::fmt::Debug for Hold {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hold").finish_non_exhaustive()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.entry.with_line(|line, number| line.release(number, self.has_succeeded));
    }
}
