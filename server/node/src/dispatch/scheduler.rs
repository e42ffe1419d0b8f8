//! Shares an IO thread among users by `user-cpu-weight`, with start-time fair queuing.
//!
//! Each user has a virtual time: its CPU time divided by its weight. A user that is ahead of the thread's virtual clock queues
//! before its next batch. [`Scheduler::run`] releases the user that is least ahead, moves the clock there, and polls the network in
//! between. So the thread never idles while a request waits, and a light user's request overtakes the whole queue.
//!
//! Nothing is charged or queued while the thread has only one active user.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::clients::users::Login;
use crate::sys::clock;
use crate::sys::tasks::let_others_read;
use crate::telemetry::totals::Total;

/// How long queued users run between two polls of the network. A longer pipeline is interrupted.
pub(super) const QUANTUM: Duration = Duration::from_micros(20);

/// How long a user counts as active after a batch.
const ACTIVE: Duration = Duration::from_secs(3);

/// How much unused CPU time a user can save up.
const BURST: Duration = Duration::from_millis(10);

/// What reading and answering a batch costs, roughly.
const IO_COST: Duration = Duration::from_micros(5);

/// The most that one batch is charged, because the process may have been paused during it.
const CHARGE_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct Scheduler {
    /// The user of the last batch, and when that began.
    last: Cell<(usize, Duration)>,
    /// Until when several users count as active.
    shared_until: Cell<Option<Duration>>,
    queue: RefCell<FairQueue>,
    queued: Notify,
}

impl Scheduler {
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.shared_until.get().is_some()
    }

    /// Notes the start of a batch. Returns whether it is to be charged.
    #[inline]
    pub(super) fn begin(&self, login: Option<&Login>, now: Duration) -> bool {
        if let Some(login) = login.filter(|login| login.weight > 0) {
            let (user, then) = self.last.replace((login.id(), now));
            if user != login.id() && now < then + ACTIVE {
                self.shared_until.set(Some(then + ACTIVE));
            }
        }
        self.shared_until.set(self.shared_until.get().filter(|&until| now < until));
        self.is_shared()
    }

    pub(super) fn charge(&self, login: &Login, time: Duration) {
        self.queue.borrow_mut().charge(login.id(), login.weight, time.min(CHARGE_MAX) + IO_COST);
    }

    /// Waits until the user may run a batch. A connection that `has_backlog` always queues, in place of yielding.
    pub(crate) async fn admit(&self, login: Option<&Login>, has_backlog: bool) {
        let (Some(user), mut ticket) = (login.map(Login::id), None) else { return };
        poll_fn(|cx| {
            let mut queue = self.queue.borrow_mut();
            if ticket.is_none() && (has_backlog || !queue.is_within_share(user)) {
                ticket = Some(queue.enter(user, cx.waker()));
                self.queued.notify_one();
            }
            if ticket.is_some_and(|ticket| queue.holds(user, ticket)) {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Releases the queued connections. Runs on every IO thread.
    pub(crate) async fn run(&self) {
        loop {
            while self.queue.borrow().order.is_empty() {
                self.queued.notified().await;
            }
            yield_now().await;
            let (began, mut released) = (clock::monotonic(), 0);
            while (released == 0 || began.elapsed() < QUANTUM) && self.queue.borrow_mut().release().is_some()
            {
                released += 1;
                let_others_read().await;
            }
            Total::QueuedBatches.add(released);
        }
    }
}

#[derive(Default)]
struct FairQueue {
    clock: u128,
    accounts: HashMap<usize, Account>,
    /// The users with queued connections, by a virtual time that may have grown since.
    order: BinaryHeap<Reverse<(u128, usize)>>,
    tickets: u64,
    /// How many accounts the last cleanup has left.
    kept: usize,
}

#[derive(Default)]
struct Account {
    time: u128,
    waiting: VecDeque<(u64, Waker)>,
}

impl FairQueue {
    fn charge(&mut self, user: usize, weight: u32, time: Duration) {
        // Deleted users must not pile up.
        if self.accounts.len() > 2 * self.kept + 64 {
            self.accounts.retain(|_, account| account.time > self.clock || !account.waiting.is_empty());
            self.kept = self.accounts.len();
        }
        let scaled = |time: Duration| time.as_nanos() * u128::from(u32::MAX / weight.max(1));
        let account = self.accounts.entry(user).or_default();
        account.time = account.time.max(self.clock.saturating_sub(scaled(BURST))) + scaled(time);
    }

    fn is_within_share(&self, user: usize) -> bool {
        self.accounts
            .get(&user)
            .is_none_or(|account| account.time <= self.clock && account.waiting.is_empty())
    }

    /// Queues a connection and returns its ticket.
    fn enter(&mut self, user: usize, waker: &Waker) -> u64 {
        let account = self.accounts.entry(user).or_default();
        if account.waiting.is_empty() {
            self.order.push(Reverse((account.time, user)));
        }
        self.tickets += 1;
        account.waiting.push_back((self.tickets, waker.clone()));
        self.tickets
    }

    fn holds(&self, user: usize, ticket: u64) -> bool {
        self.accounts
            .get(&user)
            .and_then(|account| account.waiting.front())
            .is_some_and(|first| first.0 <= ticket)
    }

    /// Wakes the next connection, and returns its user.
    fn release(&mut self) -> Option<usize> {
        loop {
            let Reverse((time, user)) = self.order.pop()?;
            let account = self.accounts.get_mut(&user)?;
            let next = if time == account.time { account.waiting.pop_front() } else { None };
            if !account.waiting.is_empty() {
                self.order.push(Reverse((account.time, user)));
            }
            if let Some((_, waker)) = next {
                self.clock = self.clock.max(time);
                waker.wake();
                return Some(user);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs busy users, each with a weight, connections and microseconds per batch. Returns their CPU times.
    fn contend<const N: usize>(queue: &mut FairQueue, users: [(u32, usize, u64); N]) -> [u64; N] {
        let mut used = [0; N];
        let mut run = |queue: &mut FairQueue, user: usize| {
            let (weight, _, cost) = users[user];
            queue.charge(user, weight, Duration::from_micros(cost));
            queue.enter(user, Waker::noop());
            used[user] += cost;
        };
        (0..N).for_each(|user| (0..users[user].1).for_each(|_| run(queue, user)));
        for _ in 0..10_000 {
            let user = queue.release().expect("the thread never idles");
            run(queue, user);
        }
        used
    }

    #[test]
    fn shares_follow_weights_and_not_connections_or_batch_sizes() {
        let used = contend(&mut FairQueue::default(), [(1, 100, 10), (1, 2, 70), (3, 5, 20)]);
        assert!(used[0].abs_diff(used[1]) <= 70 && used[0].abs_diff(used[2] / 3) <= 70, "{used:?}");
    }

    #[test]
    fn an_idle_user_overtakes_the_queue_for_one_burst() {
        let mut queue = FairQueue::default();
        contend(&mut queue, [(1, 100, 50)]);
        let unqueued = (0..1000).take_while(|_| {
            queue.charge(7, 1, BURST / 10);
            queue.is_within_share(7)
        });
        assert_eq!(unqueued.count(), 10);
    }
}
