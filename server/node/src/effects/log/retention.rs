//! How much of a backlog is worth keeping: what its consumers have not acknowledged, and a short history before that.
//!
//! A consumer that is absent may return, so the backlog keeps what that one needs until it no longer fits.

use std::ops::Range;

use nuthatch_budget::BacklogSize;
use nuthatch_proto::ids::Timestamp;

/// A delayed position is between one and two times so many milliseconds old.
const DELAY_MS: u64 = 1000;

/// That position and the history together keep no more bytes, however far the backlog may grow for a consumer that is behind.
const DELAYED_MAX: u64 = 64 * 1024 * 1024;

const UPDATE_MS: u64 = 100;

/// What is known of a backlog's consumers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Consumers {
    /// The lowest offset that a present one needs.
    pub(crate) oldest: u64,
    pub(crate) are_all_present: bool,
    /// How many bytes may be kept for those that need older records before they are known to: receipts, or a replica's
    /// siblings. It is 0 if there are none.
    pub(crate) unseen_lag: u64,
}

#[derive(Debug, Default, Clone, Copy)]
enum Absent {
    /// No consumer has been seen, so any record may be needed.
    #[default]
    Unknown,
    /// Those that are absent need no record before this offset.
    Need(u64),
    /// They need more than the backlog can hold.
    Lost,
}

#[derive(Debug, Default)]
pub(crate) struct Retention {
    absent: Absent,
    /// The last two positions that were noted, the older first, and when the newer was.
    delayed: [u64; 2],
    noted_at: u64,
    updated_at: u64,
    needed: u64,
}

impl Retention {
    /// Whether the last update is old enough for another.
    pub(crate) fn is_due(&self, now: Timestamp) -> bool {
        now.0 >= self.updated_at + UPDATE_MS
    }

    /// The offset before which a backlog that holds `span` may drop its records.
    pub(crate) fn update(
        &mut self,
        now: Timestamp,
        consumers: Consumers,
        span: Range<u64>,
        size: BacklogSize,
    ) -> u64 {
        self.updated_at = now.0;
        let oldest = consumers.oldest.clamp(span.start, span.end);
        self.absent = match self.absent {
            _ if consumers.are_all_present => Absent::Need(oldest),
            Absent::Unknown => Absent::Need(span.start),
            Absent::Need(offset) if (span.start..=span.end).contains(&offset) => Absent::Need(offset),
            Absent::Need(_) | Absent::Lost => Absent::Lost,
        };
        let mut needed = match self.absent {
            Absent::Need(offset) => offset.min(oldest),
            Absent::Unknown | Absent::Lost => oldest,
        };
        if now.0 >= self.noted_at + DELAY_MS {
            self.delayed = [self.delayed[1], needed];
            self.noted_at = now.0;
        }
        let delayed_max = consumers.unseen_lag.min(DELAYED_MAX).saturating_sub(size.history as u64);
        needed = self.delayed[0].clamp(needed.saturating_sub(delayed_max), needed);
        self.needed = if size.history >= size.most { 0 } else { needed };
        self.needed.saturating_sub(size.history as u64)
    }

    /// That offset without the history, as of the last update.
    pub(crate) fn needed(&self) -> u64 {
        self.needed
    }

    /// Whether the absent consumers are no longer waited for.
    pub(crate) fn has_lost_absent(&self) -> bool {
        matches!(self.absent, Absent::Lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: BacklogSize = BacklogSize { history: 10, most: 100 };

    #[test]
    fn records_stay_for_an_absent_consumer_until_they_no_longer_fit() {
        let mut retention = Retention::default();
        let mut update = |oldest, are_all_present, span| {
            retention.update(Timestamp(0), Consumers { oldest, are_all_present, unseen_lag: 0 }, span, SIZE)
        };
        assert_eq!(update(50, false, 20..50), 10);
        assert_eq!(update(45, true, 20..50), 35);
        assert_eq!(update(130, false, 35..130), 35);
        assert_eq!(update(150, false, 50..150), 140);
        assert_eq!(update(160, true, 140..170), 150);
    }

    #[test]
    fn records_stay_a_little_longer_for_consumers_that_may_lag_unseen() {
        let mut retention = Retention::default();
        let kept_from = [1, 2, 3, 4].map(|second| {
            let consumers = Consumers { oldest: 20 * second, are_all_present: true, unseen_lag: 100 };
            retention.update(Timestamp(1000 * second), consumers, 0..20 * second, SIZE)
        });
        assert_eq!(kept_from, [0, 10, 30, 50]);
    }

    #[test]
    fn fast_writes_do_not_fill_a_large_backlog() {
        let end = 10 * DELAYED_MAX;
        let size = BacklogSize { most: usize::MAX, ..SIZE };
        for (unseen_lag, kept) in [(u64::MAX, DELAYED_MAX), (50, 50), (5, 10)] {
            let consumers = Consumers { oldest: end, are_all_present: true, unseen_lag };
            assert_eq!(Retention::default().update(Timestamp(1000), consumers, 0..end, size), end - kept);
        }
    }
}
