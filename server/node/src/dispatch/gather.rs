//! When a thread that has nothing to do waits for several requests instead of one.
//!
//! To sleep and to be woken costs about half as much as to answer a request. When many clients wait for each answer, the
//! next request arrives a few microseconds after the last was answered, and a thread that sleeps until then is woken for each.
//! So a thread that has just been busy for many clients first rests for [`REST`], and finds several requests when it
//! looks again, as network cards do with their interrupts. A pipeline counts as one request: it is read at once.
//!
//! Invariants: a few clients, or few requests, never wait: who is alone would be slowed down by all of it. A rest is short
//! against what the last of many clients waits for anyway.
//!
//! Neighbours: `io_thread` has its runtime call [`Gather::rest`] before it parks, `connection` notes what it reads.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::sys::clock;

/// How long a busy thread rests: about as long as two to six requests take to arrive.
const REST: Duration = Duration::from_micros(60);

/// A thread is judged anew after so many requests.
const ROUND: u32 = 64;

/// It is busy if they came from at least so many connections,
const MANY: u32 = 32;

/// within this time: 20,000 requests a second, which half occupy a thread on a slow machine.
const SOON: Duration = Duration::from_micros(3000);

/// What requests one thread has read lately. Only that thread uses it: the atomics are there because a runtime's hooks have to be `Sync`.
#[derive(Debug)]
pub(crate) struct Gather {
    created: Instant,
    /// The number of the round, never 0.
    round: AtomicU32,
    /// How many requests came in it.
    requests: AtomicU32,
    /// Of how many connections.
    connections: AtomicU32,
    /// When it began, in nanoseconds since the creation.
    began: AtomicU64,
    /// What the last round showed.
    busy: AtomicBool,
    /// How many requests were read since the thread last had nothing to do.
    since_park: AtomicU32,
}

/// The last round in which a connection sent a request.
#[derive(Debug, Default)]
pub(crate) struct LastRound(u32);

impl Default for Gather {
    fn default() -> Self {
        Self {
            created: clock::monotonic(),
            round: AtomicU32::new(1),
            requests: AtomicU32::new(0),
            connections: AtomicU32::new(0),
            began: AtomicU64::new(0),
            busy: AtomicBool::new(false),
            since_park: AtomicU32::new(0),
        }
    }
}

impl Gather {
    /// A connection has read a request, or a pipeline.
    #[inline]
    pub(crate) fn note(&self, last: &mut LastRound) {
        let round = self.round.load(Ordering::Relaxed);
        if last.0 != round {
            last.0 = round;
            self.connections.store(self.connections.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
        let requests = self.requests.load(Ordering::Relaxed) + 1;
        self.requests.store(requests, Ordering::Relaxed);
        if requests >= ROUND {
            self.judge(self.created.elapsed());
        }
    }

    /// Counts a read. Returns whether it is at least the third since the thread woke, so that more are likely to follow.
    #[inline]
    pub(crate) fn count_read(&self) -> bool {
        let earlier = self.since_park.load(Ordering::Relaxed);
        self.since_park.store(earlier.saturating_add(1), Ordering::Relaxed);
        earlier >= 2
    }

    /// Ends the round.
    fn judge(&self, now: Duration) {
        let many = self.connections.load(Ordering::Relaxed) >= MANY;
        self.busy.store(many && self.since_began(now) <= SOON, Ordering::Relaxed);
        self.began.store(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        self.requests.store(0, Ordering::Relaxed);
        self.connections.store(0, Ordering::Relaxed);
        self.round.store(self.round.load(Ordering::Relaxed).wrapping_add(1).max(1), Ordering::Relaxed);
    }

    fn since_began(&self, now: Duration) -> Duration {
        now.saturating_sub(Duration::from_nanos(self.began.load(Ordering::Relaxed)))
    }

    /// Whether the last round was one of a busy thread, and this one may be.
    fn is_busy(&self, now: Duration) -> bool {
        self.busy.load(Ordering::Relaxed) && self.since_began(now) <= SOON
    }

    /// Called when the thread has nothing to do.
    pub(crate) fn rest(&self) {
        self.since_park.store(0, Ordering::Relaxed);
        if self.busy.load(Ordering::Relaxed) && self.is_busy(self.created.elapsed()) {
            thread::sleep(REST);
        }
    }

    /// Has the calling thread's sleeps end when they are to, and not up to 50 us later.
    pub(crate) fn be_punctual() {
        // Where the system refuses, rests are longer, and do as well.
        let _ = crate::sys::os::shorten_timer_slack();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    /// A thread that has read the requests of a round, in turn from so many connections, and took so long.
    fn after_round(connections: usize, took: Duration) -> Gather {
        let gather = Gather::default();
        gather.judge(NOW.checked_sub(took).expect("shorter than a second"));
        let mut last: Vec<_> = (0..connections).map(|_| LastRound::default()).collect();
        for read in 1..ROUND as usize {
            gather.note(&mut last[read % connections]);
        }
        gather.judge(NOW);
        gather
    }

    #[test]
    fn who_has_many_busy_clients_rests() {
        assert!(after_round(MANY as usize, SOON).is_busy(NOW));
        assert!(after_round(1000, SOON).is_busy(NOW));
    }

    #[test]
    fn the_first_reads_after_a_wakeup_expect_no_others() {
        let gather = Gather::default();
        for _ in 0..2 {
            assert_eq!([(); 4].map(|()| gather.count_read()), [false, false, true, true]);
            gather.rest();
        }
    }

    #[test]
    fn a_few_clients_never_wait() {
        assert!(!after_round(1, Duration::from_micros(100)).is_busy(NOW));
        assert!(!after_round(MANY as usize - 1, Duration::from_micros(100)).is_busy(NOW));
    }

    #[test]
    fn few_requests_never_wait() {
        let gather = after_round(1000, SOON + Duration::from_micros(1));
        assert!(!gather.is_busy(NOW));
        // Neither does the first of them after many.
        let gather = after_round(1000, SOON);
        assert!(!gather.is_busy(NOW + SOON + Duration::from_micros(1)));
    }
}
