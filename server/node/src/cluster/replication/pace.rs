//! When the copying of slots pauses: to keep a rate (`cluster-migration-max-rate`, `replica-copy-max-rate`), and for clients.
//!
//! A migration runs at full speed until requests queue for longer than `cluster-migration-max-latency`. While they do, it runs in
//! short slices for a quarter of the time: slots often move because the node is overloaded, so they must not stop.
//!
//! Only the copying pauses. What changes meanwhile is passed on as it comes, or slots that are written to would never be done.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use crate::sys::duty_cycle::DutyCycle;

/// How long a migration runs at a time while requests queue, and how much of the time.
const SLICE: Duration = Duration::from_millis(2);
const BUSY_DUTY: DutyCycle = DutyCycle::percent(25);

/// A longer slice counts as this: the process was stopped meanwhile, and no client gains from a pause for that.
const SLICE_MAX: Duration = Duration::from_millis(10);

/// For how long one late request makes the node count as busy. The delay is sampled about 16 times a second.
const BUSY_FOR: Duration = Duration::from_millis(100);

/// Pauses for the rate are gathered until they are this long, because timers are no finer.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// No single piece earns a longer pause, however slow the rate: the rate may be changed.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When what was copied so far fits the rate.
    paid_at: Option<Instant>,
    busy_until: Option<Instant>,
    slice_began: Option<Instant>,
    yields_until: Option<Instant>,
}

impl Pace {
    /// So many bytes were just copied. `max_rate`: how many a second may be, if that is limited.
    pub(super) fn copied(&mut self, now: Instant, bytes: u64, max_rate: Option<NonZeroU64>) {
        self.paid_at = max_rate.map(|rate| {
            let pause = Duration::from_micros(bytes.saturating_mul(1_000_000) / rate).min(PAUSE_MAX);
            self.paid_at.unwrap_or(now).max(now) + pause
        });
        if self.busy_until.is_none_or(|until| until <= now) {
            self.slice_began = None;
            return;
        }
        let slice = now.duration_since(*self.slice_began.get_or_insert(now));
        if slice >= SLICE {
            self.slice_began = None;
            self.yields_until = Some(now + BUSY_DUTY.pause_after(slice.min(SLICE_MAX)));
        }
    }

    /// Requests have just queued for too long.
    pub(super) fn note_busy(&mut self, now: Instant) {
        self.busy_until = Some(now + BUSY_FOR);
    }

    /// Whether the copying is to pause now.
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.paid_at.is_some_and(|at| at > now + PAUSE_MIN)
            || self.yields_until.is_some_and(|until| until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::clock;

    /// Copies pieces of 50 kB that take 100 µs each, for a second; how many.
    fn pieces(max_rate: u64, is_busy: bool) -> usize {
        let (mut pace, began) = (Pace::default(), clock::monotonic());
        let copy = |now: &Instant| {
            if is_busy {
                pace.note_busy(*now);
            }
            let goes_on = !pace.pauses(*now);
            if goes_on {
                pace.copied(*now, 50_000, NonZeroU64::new(max_rate));
            }
            goes_on
        };
        (0..10_000).map(|step| began + Duration::from_micros(100 * step)).filter(copy).count()
    }

    #[test]
    fn a_busy_node_leaves_a_quarter_of_the_time_and_another_all_of_it() {
        assert_eq!(pieces(0, false), 10_000);
        assert!((2_500..2_700).contains(&pieces(0, true)));
    }

    #[test]
    fn the_rate_is_kept() {
        assert!((2_000..2_010).contains(&pieces(100_000_000, false)));
        assert_eq!(pieces(1, false), 1);
    }

    /// A process that stood still for a second while it read let no slot move for a minute.
    #[test]
    fn a_stop_of_the_process_earns_no_long_pause() {
        let (mut pace, began) = (Pace::default(), clock::monotonic());
        let later = began + Duration::from_secs(60);
        for now in [began, later] {
            pace.note_busy(now);
            pace.copied(now, 1, None);
        }
        assert!(pace.pauses(later) && !pace.pauses(later + BUSY_DUTY.pause_after(SLICE_MAX)));
    }
}
