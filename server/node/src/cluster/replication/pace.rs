//! How much of the thread's time slots are copied for, while clients are served, and how many bytes a second
//! (`cluster-migration-max-rate`). Copies for replicas go by a rate alone (`replica-copy-max-rate`).
//!
//! What is rested is a multiple of what was worked, so the pace fits any machine. Only the copying rests: what changes meanwhile
//! is passed on as it comes, or slots that are written to would never be done.
//!
//! While requests wait for their threads for longer than `cluster-migration-max-latency`, the multiple is two and a half times that, and it comes back
//! step by step.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use crate::sys::clock;

/// How many times as long as it worked the thread rests while clients are served. What is timed is the reading: to send, apply and
/// replicate it takes several times as long, on cores that clients may share (decision 17).
const RESTS: u32 = 28;

/// How many times more it may become while they are served late: slots may be leaving because the node has too much to do.
const EXTRA_MAX: u32 = RESTS * 3 / 2;

/// In how many parts a multiple is counted. It falls by one each time the threads are found in time, 20 times a second or more: that
/// they are late shows only now and then, also where one request in a hundred is.
const PARTS: u32 = 16;

/// It rests in one piece: for less than this nobody needs to wait.
const RESTS_MIN: Duration = Duration::from_millis(2);

/// Work that seems to have taken longer is counted as this: the process has stood still meanwhile, which no client gains by resting for.
const WORK_MAX: Duration = Duration::from_millis(10);

/// No single piece is rested for longer, however slow the rate: the rate may be changed.
const REST_MAX: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Pace {
    until: Option<Instant>,
    /// What is added to [`RESTS`], in [`PARTS`].
    extra: u32,
}

impl Pace {
    /// So many bytes were copied since then. `max_rate`: how many a second may be, if that is limited.
    pub(super) fn worked(
        &mut self,
        began: Instant,
        bytes: u64,
        max_rate: Option<NonZeroU64>,
        clients_are_served: bool,
    ) {
        let now = clock::monotonic();
        let for_clients = if clients_are_served {
            now.duration_since(began).min(WORK_MAX) * self.multiple()
        } else {
            Duration::ZERO
        };
        let for_rate = max_rate.map_or(Duration::ZERO, |rate| {
            Duration::from_micros(bytes.saturating_mul(1_000_000) / rate).min(REST_MAX)
        });
        let rest = for_clients.max(for_rate);
        self.until = (!rest.is_zero()).then(|| self.until.unwrap_or(now).max(now) + rest);
    }

    /// Requests had to wait so long lately, and may wait for `most`, if that is limited; in milliseconds.
    pub(super) fn adapt(&mut self, latency: u64, most: Option<NonZeroU64>) {
        self.extra = match most.is_some_and(|most| latency > most.get()) {
            true => EXTRA_MAX * PARTS,
            false => self.extra.saturating_sub(1),
        };
    }

    /// How many times as long as it has worked the thread rests for clients.
    fn multiple(&self) -> u32 {
        RESTS + self.extra / PARTS
    }

    /// Whether it is time to rest.
    pub(super) fn rests(&self) -> bool {
        self.until.is_some_and(|until| until > clock::monotonic() + RESTS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_rests_for_clients_only() {
        let mut pace = Pace::default();
        assert!(!pace.rests());
        let an_hour_ago = clock::monotonic() - Duration::from_secs(3_600);
        // As much as no stop of this thread outlasts.
        (0..10_000).for_each(|_| pace.worked(an_hour_ago, 1, None, true));
        assert!(pace.rests());
        pace.worked(an_hour_ago, 1, None, false);
        assert!(!pace.rests());
    }

    #[test]
    fn the_thread_rests_until_the_rate_is_kept() {
        let mut pace = Pace::default();
        let rate = NonZeroU64::new(1_000);
        pace.worked(clock::monotonic(), 0, rate, false);
        assert!(!pace.rests());
        pace.worked(clock::monotonic(), 9_000, rate, false);
        let nine_seconds = Duration::from_secs(9);
        assert!(pace.until.is_some_and(|until| until > clock::monotonic() + nine_seconds / 2));
        pace.worked(clock::monotonic(), u64::MAX, rate, false);
        assert!(pace.until.is_some_and(|until| until < clock::monotonic() + nine_seconds + 2 * REST_MAX));
    }

    #[test]
    fn pieces_of_less_than_a_millisecond_count() {
        let (mut pace, begun) = (Pace::default(), clock::monotonic());
        (0..10_000).for_each(|_| pace.worked(begun, 50_000, NonZeroU64::new(100_000_000), false));
        assert!(pace.until >= Some(begun + Duration::from_secs(5)));
    }

    #[test]
    fn it_rests_longer_while_clients_are_served_late() {
        let multiple_after = |latencies: &[u64], most| {
            let (mut pace, now) = (Pace::default(), clock::monotonic());
            latencies.iter().for_each(|latency| pace.adapt(*latency, NonZeroU64::new(most)));
            pace.worked(now - WORK_MAX, 1, None, true);
            let rest = WORK_MAX * pace.multiple();
            assert!(pace.until.is_some_and(|until| (now..=clock::monotonic()).contains(&(until - rest))));
            pace.multiple()
        };
        assert_eq!(multiple_after(&[10, 10], 10), 28);
        assert_eq!(multiple_after(&[11], 10), 70);
        assert_eq!(multiple_after(&[11, 11, 11], 10), 70);
        assert_eq!(multiple_after(&[&[11], &[0; 2 * PARTS as usize][..]].concat(), 10), 68);
        assert_eq!(multiple_after(&[999], 0), 28);
    }

    /// A process that stood still for a second while it read let no slot move for a minute.
    #[test]
    fn a_stop_of_the_process_earns_no_long_rest() {
        let mut pace = Pace::default();
        pace.worked(clock::monotonic() - Duration::from_secs(60), 1, None, true);
        assert!(pace.until.is_some_and(|until| until < clock::monotonic() + Duration::from_secs(1)));
    }
}
