//! The clock on which keys expire.
//!
//! It belongs to the data: it runs steadily through clock corrections, continues after a restart, and a replica takes its
//! primary's. A correction changes only the *wall offset*, which converts absolute times for clients and RDB files.
//! `ops/clock` decides when.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use nuthatch_cluster::replication::shard_clock::ShardClock;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_engine::{Context, EffectSink, Rng, Stats, TimeShift};
use nuthatch_proto::ids::Timestamp;
use nuthatch_storage::ClockReading;
use parking_lot::Mutex;

use super::clock;

/// Clocks that differ by fewer milliseconds count as agreeing, so that jitter does not change what EXPIRETIME returns.
pub(crate) const TOLERANCE_MS: u64 = 250;

/// A handshake is seldom delayed for longer, so a larger difference means another clock.
const HANDSHAKE_DELAY_MS: u64 = 1_000;

/// How the data clock relates to the node's steady clock and to the wall clock.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Offsets {
    /// From the steady clock to the data clock.
    ahead: i64,
    /// From the data clock to the wall clock.
    pub(crate) wall: TimeShift,
}

impl Offsets {
    /// The data clock at that time of the steady clock.
    #[inline]
    fn data_time(self, steady: Timestamp) -> Timestamp {
        Timestamp(steady.0.saturating_add_signed(self.ahead))
    }

    /// From the steady clock to the wall clock, in milliseconds.
    pub(crate) fn total(self) -> i64 {
        self.ahead.saturating_add(self.wall.millis())
    }

    /// A context for the engine at that time of the steady clock.
    #[inline]
    pub(crate) fn context<'a>(
        self,
        steady: Timestamp,
        effects: &'a dyn EffectSink,
        stats: &'a mut Stats,
        rng: &'a mut Rng,
    ) -> Context<'a> {
        let mut cx = Context::new(self.data_time(steady), effects, stats, rng);
        cx.wall_offset = self.wall;
        cx
    }
}

/// One node's data clock.
#[derive(Debug, Default)]
pub(crate) struct DataClock {
    tracker: Mutex<ShardClock>,
    /// A copy of the tracker's value for the hot path.
    ahead: AtomicI64,
    wall_offset: AtomicI64,
    /// The last primary does not report its time, so this machine's wall clock stands in for it.
    lacks_primary_time: AtomicBool,
}

impl DataClock {
    #[inline]
    pub(crate) fn offsets(&self) -> Offsets {
        Offsets { ahead: self.ahead.load(Relaxed), wall: self.wall_offset() }
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.offsets().data_time(clock::now())
    }

    #[inline]
    pub(crate) fn wall_offset(&self) -> TimeShift {
        TimeShift::from_millis(self.wall_offset.load(Relaxed))
    }

    pub(crate) fn set_wall_offset(&self, offset: TimeShift) {
        // Every frame from a primary repeats it, and all threads read this cache line.
        if offset != self.wall_offset() {
            self.wall_offset.store(offset.millis(), Relaxed);
        }
    }

    /// Runs work on the engine outside a client's request.
    pub(crate) fn with_context<R>(
        &self,
        effects: &dyn EffectSink,
        work: impl FnOnce(&mut Context<'_>) -> R,
    ) -> R {
        work(&mut self.offsets().context(clock::now(), effects, &mut Stats::default(), &mut Rng::new(0)))
    }

    fn update(&self, change: impl FnOnce(&mut ShardClock)) {
        let mut tracker = self.tracker.lock();
        change(&mut tracker);
        self.ahead.store(tracker.ahead_ms(), Relaxed);
    }

    /// By how many milliseconds the machine's wall clock is ahead of the one that clients see.
    pub(crate) fn error(&self) -> i64 {
        clock::wall_ahead().saturating_sub(self.offsets().total())
    }

    /// Reduces the error by 0.5 ms per second.
    pub(crate) fn slew(&self) {
        self.update(|tracker| {
            tracker.pull(Time(clock::lease()), clock::wall_ahead() - self.wall_offset().millis())
        });
    }

    /// Counts time that has passed while the steady clock stood still.
    pub(crate) fn advance(&self, time: TimeShift) {
        self.update(|tracker| *tracker = ShardClock::ahead_by(tracker.ahead_ms() + time.millis()));
    }

    /// Follows the primary's data clock, as of some time ago.
    pub(crate) fn follow(&self, primary: Timestamp) {
        let now = clock::now();
        // By way of a shift, which limits it.
        self.update(|tracker| tracker.hear(now, TimeShift::between(now, primary).apply(now)));
    }

    /// The same for the start of a replication session, which may also set the clock back.
    pub(crate) fn synchronize(&self, primary: Timestamp) {
        if self.now().0.abs_diff(primary.0) > HANDSHAKE_DELAY_MS {
            self.forget();
        }
        self.follow(primary);
    }

    /// Lets the next time from a primary replace this clock's.
    pub(crate) fn forget(&self) {
        self.update(ShardClock::forget);
    }

    /// The offsets for the data of a standalone primary that reports this wall clock, or none.
    pub(crate) fn offsets_of(&self, primary: Option<Timestamp>) -> Offsets {
        let wall = self.wall_offset();
        let total =
            primary.map_or_else(clock::wall_ahead, |time| TimeShift::between(clock::now(), time).millis());
        Offsets { ahead: total - wall.millis(), wall }
    }

    /// Takes over [`Self::offsets_of`] together with that data.
    pub(crate) fn adopt(&self, offsets: Offsets) {
        self.forget();
        self.follow(offsets.data_time(clock::now()));
    }

    pub(crate) fn has_primary_time(&self) -> bool {
        !self.lacks_primary_time.load(Relaxed)
    }

    pub(crate) fn set_has_primary_time(&self, has: bool) {
        self.lacks_primary_time.store(!has, Relaxed);
    }

    /// On a replica whose primary reports no time, follows this machine's wall clock, as a Redis replica does.
    pub(crate) fn stand_in_for_primary(&self) {
        if !self.has_primary_time() && self.error().abs() > 1 {
            self.adopt(self.offsets_of(None));
        }
    }

    /// The clocks now, for a file.
    pub(crate) fn reading(&self) -> ClockReading {
        clock::follow_wall_clock();
        let (now, offsets, mut reading) = (clock::now(), self.offsets(), ClockReading::default());
        (reading.data, reading.wall_offset) = (offsets.data_time(now), offsets.wall);
        (reading.wall, reading.uptime, reading.boot) =
            (clock::to_wall(now), clock::lease(), clock::boot_id().to_owned());
        reading
    }

    /// Continues the clock of stored data.
    pub(crate) fn resume(&self, stored: &ClockReading) {
        let now = self.reading();
        let shift =
            TimeShift::between(now.data, Timestamp(stored.data.0.saturating_add(elapsed(stored, &now))));
        self.advance(shift);
        self.set_wall_offset(stored.wall_offset);
    }
}

/// Milliseconds between two readings. Within one boot the uptime exposes a correction. Across boots only the wall clock is
/// left, and one that has gone back must not revive keys.
fn elapsed(then: &ClockReading, now: &ClockReading) -> u64 {
    let by_wall = now.wall.0.saturating_sub(then.wall.0);
    let by_uptime =
        now.uptime.checked_sub(then.uptime).filter(|_| now.boot == then.boot && !now.boot.is_empty());
    by_uptime.filter(|by_uptime| by_uptime.abs_diff(by_wall) >= TOLERANCE_MS).unwrap_or(by_wall)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_is_measured_by_the_uptime_within_a_boot_and_is_never_negative() {
        let reading = |rest| ClockReading::parse(&format!("1 0 0 {rest}")).unwrap();
        let since = |now| elapsed(&reading("50000 1000 a"), &reading(now));
        assert_eq!(["52000 3001 a", "99000 3000 a", "9000 3000 a"].map(since), [2000; 3]);
        assert_eq!(["99000 3000 b", "9000 3000 b"].map(since), [49_000, 0]);
        assert_eq!(elapsed(&reading("50000 1000 "), &reading("99000 3000 ")), 49_000);
    }
}
