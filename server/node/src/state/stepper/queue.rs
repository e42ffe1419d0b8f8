//! The queries of one thread that wait for their turn. If all shared the thread, all would time out together.
//!
//! Queries of one *shape* differ only in their values, so they take about as long as the last ones. They run in order, beside a few of
//! other shapes. A query that has too little time left lets later ones pass.
//!
//! An entry node queues too. Otherwise each shard would refuse different queries, and few would get an answer from all.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use nuthatch_budget::Share;
use nuthatch_search::Error;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::sys::clock;
use crate::sys::memory::BUDGET;

/// How many scans run at once. As many more may run if their shape is quick.
const SCANS_MAX: usize = 4;
const QUICK: Duration = Duration::from_millis(1);

/// A second scan of a shape starts when the first has taken this much longer than four usual ones.
const OVERDUE: Duration = Duration::from_millis(20);

/// A scan without a step for so long waits for memory, a script or its client, and does not count as running.
const IDLE: Duration = Duration::from_millis(100);

/// A waiting scan may take so many steps, in case its values make it cheaper than its shape. Such a trial step is allowed once per
/// period, on average over the burst.
const TRIAL_STEPS: u32 = 3;
const TRIAL_PERIOD: Duration = Duration::from_millis(32);
const TRIAL_BURST: Duration = Duration::from_secs(2);

/// How many queries of a shape are at the shards at most, and while their cost is unknown.
const FORWARDED_MAX: u32 = 64;
const FORWARDED_FIRST: u32 = 2;

/// How many shapes' costs are remembered.
const SHAPES_MAX: usize = 256;

/// How often the passing of time alone can start a query.
const REVIEW_EVERY: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    Scan,
    Forward,
}

#[derive(Clone)]
pub(crate) struct Queue {
    state: Arc<Mutex<State>>,
    /// The state's times count from here.
    origin: Instant,
}

/// A query's place, until it is dropped.
pub(crate) struct Ticket {
    queue: Queue,
    place: Place,
    /// Once it is answered, the memory that it has reserved.
    pub(crate) answer_bytes: Option<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Place {
    shape: u64,
    number: u64,
}

struct State {
    work: Work,
    last_number: u64,
    reviewed: Duration,
    /// When the trial steps so far have had their periods.
    trials_until: Duration,
    running: Vec<Running>,
    /// By shape and number.
    waiting: BTreeMap<u64, BTreeMap<u64, Waiting>>,
    costs: BTreeMap<u64, Costs>,
}

/// What the last queries of a shape took.
#[derive(Default)]
struct Costs {
    times: [Duration; 3],
    bytes: usize,
}

struct Waiting {
    timeout: Duration,
    end: Duration,
    trial_steps: u32,
    waker: Option<Waker>,
}

struct Running {
    place: Place,
    first_step: Option<Duration>,
    counts_until: Duration,
    /// How many of its shape ran when it started, with itself.
    position: u32,
}

impl State {
    fn new(work: Work) -> Self {
        Self {
            work,
            last_number: 0,
            reviewed: Duration::ZERO,
            trials_until: Duration::ZERO,
            running: Vec::new(),
            waiting: BTreeMap::new(),
            costs: BTreeMap::new(),
        }
    }

    /// The median, so that one slow query changes nothing. Zero if it is unknown.
    fn cost(&self, shape: u64) -> Duration {
        let mut costs = self.costs.get(&shape).map(|costs| costs.times).unwrap_or_default();
        costs.sort_unstable();
        costs[1]
    }

    fn active(&self, now: Duration) -> impl Iterator<Item = &Running> {
        self.running.iter().filter(move |running| running.counts_until > now)
    }

    fn is_quick(&self, shape: u64) -> bool {
        let cost = self.cost(shape);
        !cost.is_zero() && cost < QUICK
    }

    fn slow_scans(&self, now: Duration) -> usize {
        self.active(now).filter(|running| !self.is_quick(running.place.shape)).count()
    }

    /// How many queries of the shape run, and for how long the oldest has.
    fn progress(&self, shape: u64, now: Duration) -> (u32, Duration) {
        let same = || self.active(now).filter(|running| running.place.shape == shape);
        let oldest = same().filter_map(|running| running.first_step).min();
        (same().count() as u32, now.saturating_sub(oldest.unwrap_or(now)))
    }

    fn enter(&mut self, shape: u64, timeout: Duration, now: Duration) -> Place {
        self.last_number += 1;
        let waiting = Waiting { timeout, end: now.saturating_add(timeout), trial_steps: 0, waker: None };
        self.waiting.entry(shape).or_default().insert(self.last_number, waiting);
        self.start_next(now);
        Place { shape, number: self.last_number }
    }

    /// The query of a shape that may start: the oldest that is safe to finish, or else the newest. With whether it is at risk.
    fn next_of(&self, shape: u64, now: Duration) -> Option<(bool, u64)> {
        let lane = self.waiting.get(&shape)?;
        let (&newest, Waiting { timeout, .. }) = lane.last_key_value()?;
        let cost = self.cost(shape);
        let (same, age) = self.progress(shape, now);
        let bytes = || same as usize * self.costs.get(&shape).map_or(0, |costs| costs.bytes);
        let may_start = match self.work {
            Work::Scan if self.is_quick(shape) => self.active(now).count() < 2 * SCANS_MAX,
            Work::Scan => {
                self.slow_scans(now) < SCANS_MAX && (same == 0 || (same == 1 && age > 4 * cost + OVERDUE))
            }
            // Shares that this node cannot take yet would wait in the shards' memory.
            Work::Forward if bytes() > BUDGET.share(Share::SmallRequests) => false,
            Work::Forward if cost.is_zero() => same < FORWARDED_FIRST,
            // The shards refuse nothing within a quarter of the timeout.
            Work::Forward => same < FORWARDED_MAX && cost * same <= *timeout / 8,
        };
        if !may_start {
            return None;
        }
        let safe = lane.iter().find(|(_, waiting)| waiting.end >= now + 2 * (same + 1) * cost);
        Some(safe.map_or((true, newest), |(&number, _)| (false, number)))
    }

    fn start_next(&mut self, now: Duration) {
        self.reviewed = now;
        loop {
            let next =
                self.waiting.keys().filter_map(|&shape| Some((self.next_of(shape, now)?, shape))).min();
            let Some(((_, number), shape)) = next else { return };
            let place = Place { shape, number };
            let Some(waiting) = self.remove_waiting(place) else { return };
            let counts_until = if self.work == Work::Scan { now + IDLE } else { waiting.end };
            let position = self.progress(shape, now).0 + 1;
            self.running.push(Running { place, first_step: None, counts_until, position });
            if let Some(waker) = waiting.waker {
                waker.wake();
            }
        }
    }

    fn remove_waiting(&mut self, place: Place) -> Option<Waiting> {
        let lane = self.waiting.get_mut(&place.shape)?;
        let waiting = lane.remove(&place.number);
        if lane.is_empty() {
            self.waiting.remove(&place.shape);
        }
        waiting
    }

    /// Whether the query may take a step.
    fn step(&mut self, place: Place, now: Duration) -> bool {
        if let Some(running) = self.running.iter_mut().find(|running| running.place == place) {
            running.first_step.get_or_insert(now);
            running.counts_until = running.counts_until.max(now + IDLE);
        }
        if now >= self.reviewed + REVIEW_EVERY {
            self.start_next(now);
        }
        self.running.iter().any(|running| running.place == place)
    }

    fn trial_step(&mut self, place: Place, now: Duration) -> bool {
        let Some(own) = self.waiting.get_mut(&place.shape).and_then(|lane| lane.get_mut(&place.number))
        else {
            return false;
        };
        if self.work != Work::Scan || own.trial_steps == TRIAL_STEPS || self.trials_until > now + TRIAL_BURST
        {
            return false;
        }
        own.trial_steps += 1;
        self.trials_until = self.trials_until.max(now) + TRIAL_PERIOD;
        true
    }

    /// Whether the queries before a waiting one leave it too little time.
    fn is_hopeless(&self, place: Place, now: Duration) -> bool {
        let Some(own) = self.waiting.get(&place.shape).and_then(|lane| lane.get(&place.number)) else {
            return false;
        };
        let backlog = |shape: &u64| {
            let cost = self.cost(*shape);
            let safe_from = now + 2 * cost;
            cost * self.waiting[shape]
                .range(..place.number)
                .filter(|(_, other)| other.end >= safe_from)
                .count() as u32
        };
        let cost = self.cost(place.shape);
        let (same, age) = self.progress(place.shape, now);
        let mut wait = backlog(&place.shape) + (cost * same).saturating_sub(age.min(cost));
        if self.work == Work::Scan && self.slow_scans(now) >= SCANS_MAX {
            wait = wait.max(self.waiting.keys().map(backlog).sum::<Duration>() / SCANS_MAX as u32);
        }
        now + wait + cost > own.end
    }

    fn leave(&mut self, place: Place, answer_bytes: Option<usize>, now: Duration) {
        self.remove_waiting(place);
        let Some(index) = self.running.iter().position(|running| running.place == place) else { return };
        let Running { first_step, position, .. } = self.running.swap_remove(index);
        let took = now.saturating_sub(first_step.unwrap_or(now));
        // At the shards, it has waited for the earlier ones.
        let cost = if self.work == Work::Forward { took / position } else { took };
        // A query that has failed would have taken longer.
        if first_step.is_some() && (answer_bytes.is_some() || cost > self.cost(place.shape)) {
            if self.costs.len() >= SHAPES_MAX && !self.costs.contains_key(&place.shape) {
                self.costs.retain(|shape, _| self.waiting.contains_key(shape));
            }
            let costs = self.costs.entry(place.shape).or_default();
            costs.times = [costs.times[1], costs.times[2], cost];
            costs.bytes = answer_bytes.unwrap_or(costs.bytes);
        }
        self.start_next(now);
    }
}

impl Queue {
    pub(crate) fn new(work: Work) -> Self {
        Self { state: Arc::new(Mutex::new(State::new(work))), origin: clock::monotonic() }
    }

    fn with<R>(&self, work: impl FnOnce(&mut State, Duration) -> R) -> R {
        work(&mut self.state.lock(), self.origin.elapsed())
    }

    pub(crate) fn enter(&self, shape: u64, time_left: Duration) -> Ticket {
        let place = self.with(|state, now| state.enter(shape, time_left, now));
        Ticket { queue: self.clone(), place, answer_bytes: None }
    }
}

impl Ticket {
    /// Whether the query may take a step.
    pub(crate) fn step(&self) -> bool {
        self.queue.with(|state, now| state.step(self.place, now))
    }

    /// Whether the query may take a step although it waits. That step must reserve no memory.
    pub(crate) fn trial_step(&self) -> bool {
        self.queue.with(|state, now| state.trial_step(self.place, now))
    }

    /// Waits until the query may run. It is refused only after each quarter of its time: clients that retry at once would take the whole thread.
    pub(crate) async fn wait(&self, time_left: Duration) -> Result<(), Error> {
        let poll = |waker: &Waker| {
            self.queue.with(|state, now| {
                state.step(self.place, now);
                let lane = state.waiting.get_mut(&self.place.shape);
                let Some(waiting) = lane.and_then(|lane| lane.get_mut(&self.place.number)) else {
                    return Poll::Ready(());
                };
                waiting.waker = Some(waker.clone());
                Poll::Pending
            })
        };
        loop {
            let began = clock::monotonic();
            while let Some(rest) = (time_left / 4).checked_sub(began.elapsed()) {
                if timeout(rest.min(IDLE), poll_fn(|cx| poll(cx.waker()))).await.is_ok() {
                    return Ok(());
                }
            }
            if self.queue.with(|state, now| state.is_hopeless(self.place, now)) {
                return Err(Error::Overloaded);
            }
            if self.step() {
                return Ok(());
            }
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.with(|state, now| state.leave(self.place, self.answer_bytes, now));
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::Rng;

    use super::*;

    const TIMEOUT: usize = 200;
    const END: usize = 10_000;

    fn ms(count: usize) -> Duration {
        Duration::from_millis(count as u64)
    }

    /// Queries arrive at random, and share a thread in steps of a millisecond. Returns the work of those that were answered, how many
    /// were refused, and how many timed out.
    fn simulate(cost: usize, shapes: usize, load_percent: usize) -> [usize; 3] {
        let mut rng = Rng::new(cost as u64);
        let mut state = State::new(Work::Scan);
        let mut queries = Vec::new();
        let mut counts = [0; 3];
        for now in 0..END {
            if rng.below(100 * cost) < load_percent {
                let work = cost * 3 / 4 + rng.below(cost / 2);
                queries.push((state.enter(rng.below(shapes) as u64, ms(TIMEOUT), ms(now)), now, work, 0));
            }
            assert!(state.running.len() <= SCANS_MAX);
            let turn = state.running.get(now % state.running.len().max(1)).map(|running| running.place);
            queries.retain_mut(|(place, arrival, work, done)| {
                *done += usize::from(turn == Some(*place) && state.step(*place, ms(now)));
                let age = now - *arrival;
                if done == work {
                    counts[0] += *work;
                } else if age == TIMEOUT {
                    counts[2] += 1;
                } else if age > 0 && age.is_multiple_of(TIMEOUT / 4) && state.is_hopeless(*place, ms(now)) {
                    counts[1] += 1;
                } else {
                    return true;
                }
                state.leave(*place, (done == work).then_some(0), ms(now + 1));
                false
            });
        }
        counts
    }

    #[test]
    fn five_times_the_load_wastes_little_time() {
        for (cost, shapes) in [(8, 1), (40, 1), (100, 1), (8, 3), (20, 10)] {
            let counts @ [useful, refused, late] = simulate(cost, shapes, 500);
            assert!(useful > END * 9 / 10 && refused > late, "{cost} ms, {shapes} shapes: {counts:?}");
        }
    }

    #[test]
    fn quick_queries_do_not_starve_others() {
        let mut state = State::new(Work::Scan);
        state.costs.insert(1, Costs { times: [QUICK / 2; 3], bytes: 0 });
        for _ in 0..100 {
            state.enter(1, ms(TIMEOUT), ms(0));
        }
        let slow = state.enter(2, ms(TIMEOUT), ms(0));
        assert!(state.step(slow, ms(0)));
    }

    #[test]
    fn trial_steps_are_few_for_one_query_and_for_all() {
        let mut state = State::new(Work::Scan);
        let [_, waiting] = [(); 2].map(|()| state.enter(1, ms(END), ms(0)));
        assert_eq!([(); 4].map(|()| state.trial_step(waiting, ms(0))), [true, true, true, false]);
        let mut steps = 0;
        for now in 0..END {
            let place = state.enter(1, ms(END), ms(now));
            steps += usize::from(state.trial_step(place, ms(now)));
        }
        assert!((END / 40..END / 25).contains(&steps), "{steps}");
    }

    #[test]
    fn half_the_load_fails_no_query() {
        for shapes in [1, 10] {
            assert_eq!(simulate(8, shapes, 50)[1..], [0, 0]);
        }
    }

    #[test]
    fn a_query_passes_those_of_other_shapes_and_those_that_are_stuck() {
        let mut state = State::new(Work::Scan);
        let places = [1, 1, 1, 2].map(|shape| state.enter(shape, Duration::MAX, ms(0)));
        assert_eq!(places.map(|place| state.step(place, ms(0))), [true, false, false, true]);
        assert_eq!(places.map(|place| state.step(place, 2 * OVERDUE)), [true, true, false, true]);
        assert!(state.step(places[2], 2 * IDLE));
    }
}
