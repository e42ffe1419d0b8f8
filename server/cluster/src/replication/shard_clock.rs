//! The time by which a shard's keys expire: it never goes back over a failover, so an expired key cannot come back, and it
//! does not leap either, so none goes early.
//!
//! A primary says its time with everything that it sends, and its replicas go by that, whatever their own wall clocks say: they
//! keep the difference. Who takes over goes on with the difference that it has, and comes back to its own wall clock so
//! slowly that no deadline is missed by more than clocks differ anyway. Where all clocks are right there is none.
//!
//! What is heard is too early by the time that it was on its way, which may be seconds if the replica stood still. So the difference
//! rises at once, and falls only as fast as clocks may drift apart.
//!
//! Neighbours: `timing` has the other clock, for leases, which is compared with nobody's.

use nuthatch_proto::ids::Timestamp;

use super::timing::Time;

/// A primary comes back to its wall clock by one millisecond in so many: by less than what clocks are corrected by.
const PULL_EVERY_MS: u64 = 2_000;

/// A replica follows a primary that seems to be slow by one millisecond in so many, at most.
const YIELD_EVERY_MS: u64 = 20;

/// See the module.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ShardClock {
    /// By how many milliseconds the shard's time is ahead of this node's wall clock.
    ahead_ms: i64,
    pulled: Time,
    /// When the difference was last lowered, by the wall clock; none before the shard's time is known here.
    lowered: Option<Timestamp>,
}

impl ShardClock {
    /// A clock that continues from stored data, and has not heard a primary yet.
    #[must_use]
    pub fn ahead_by(ahead_ms: i64) -> Self {
        Self { ahead_ms, ..Self::default() }
    }

    /// The primary said its time.
    pub fn hear(&mut self, wall: Timestamp, theirs: Timestamp) {
        let heard = i64::try_from(i128::from(theirs.0) - i128::from(wall.0)).unwrap_or_default();
        match self.lowered {
            None => (self.ahead_ms, self.lowered) = (heard, Some(wall)),
            Some(_) if heard >= self.ahead_ms => self.ahead_ms = heard,
            Some(lowered) if wall.0.abs_diff(lowered.0) >= YIELD_EVERY_MS => {
                (self.ahead_ms, self.lowered) = (self.ahead_ms - 1, Some(wall));
            }
            Some(_) => {}
        }
    }

    /// This node is about to take other data, which have a time of their own.
    pub fn forget(&mut self) {
        self.lowered = None;
    }

    /// This node is the primary: its time comes a little nearer to `target_ms` ahead of its wall clock, if it is time for that.
    pub fn pull(&mut self, now: Time, target_ms: i64) {
        self.lowered.get_or_insert_default();
        if now.since(self.pulled) >= PULL_EVERY_MS {
            self.pulled = now;
            self.ahead_ms -= self.ahead_ms.saturating_sub(target_ms).signum();
        }
    }

    /// By how much the shard's time is ahead of the wall clock.
    #[must_use]
    pub fn ahead_ms(&self) -> i64 {
        self.ahead_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_where_the_last_primary_was() {
        for (wall, theirs) in [(10_000, 13_600), (10_000, 6_400), (10_000, 10_000)] {
            let mut clock = ShardClock::default();
            clock.hear(Timestamp(wall), Timestamp(theirs));
            let shown =
                |clock: &ShardClock, later: u64| (wall + later).saturating_add_signed(clock.ahead_ms());
            let mut last = shown(&clock, 0);
            assert_eq!(last, theirs);
            // A primary that looks every 10 ms: its time never stands still for longer than that, nor leaps.
            for later in (10..20_000).step_by(10) {
                clock.pull(Time(later), 0);
                let now = shown(&clock, later);
                assert!((last + 9..=last + 11).contains(&now), "{last} then {now}");
                last = now;
            }
            let off = |ahead: i64| ahead.unsigned_abs();
            let begun = i64::try_from(theirs).expect("small") - i64::try_from(wall).expect("small");
            assert_eq!(off(clock.ahead_ms()), off(begun).saturating_sub(9));
        }
    }

    #[test]
    fn a_time_that_cannot_be_is_none() {
        let mut clock = ShardClock::default();
        clock.hear(Timestamp(0), Timestamp(u64::MAX));
        assert_eq!(clock.ahead_ms(), 0);
    }

    #[test]
    fn what_is_heard_late_does_not_set_the_time_back() {
        let mut clock = ShardClock::default();
        clock.hear(Timestamp(10_000), Timestamp(10_000));
        (10_001..10_100).for_each(|said| clock.hear(Timestamp(15_000), Timestamp(said)));
        assert_eq!(clock.ahead_ms(), -1);
        clock.forget();
        clock.hear(Timestamp(15_000), Timestamp(3_000));
        assert_eq!(clock.ahead_ms(), -12_000, "other data have another time");
    }

    #[test]
    fn a_primary_that_is_a_hundredth_slower_is_followed() {
        let mut clock = ShardClock::default();
        (0..=1_000).for_each(|ping| clock.hear(Timestamp(ping * 100), Timestamp(ping * 99)));
        assert_eq!(clock.ahead_ms(), -1_000);
    }
}
