//! Leases and promises: who may rely on what for how long, on clocks that are never compared.
//!
//! A primary may answer reads as long as nobody can have taken its place. Its replicas see to that: each time one takes
//! an append or a ping, it promises not to accept a fence for `G` on its own clock, from the moment it received it. The
//! primary counts on the promise for `L` on its own clock, from the moment it sent what the replica answers. Sending
//! comes before receiving, and `G` is as much longer than `L` as two clocks may differ in rate, so the primary stops
//! first. No clock's reading is ever compared with another's; a reading that comes back is only compared with itself.
//!
//! Members learn of a new `L` at different times. So each promise names the `L` that it covers, and the primary counts on the
//! shorter of that and its own. A promise that was given is never shortened.
//!
//! On a link that has just slowed down, a ping waits behind data for longer than a lease. So both sides infer how far the
//! primary's clock had got when the replica answered ([`PrimaryClock`]), and the primary counts from there.
//!
//! The rates of two clocks may differ by 1 %. If they differ by more the damage is a stale read, never a lost write.
//!
//! Times are milliseconds of the machine's lease clock (CLOCK_BOOTTIME, which goes on in a suspended machine), handed in
//! with every step.

use std::collections::VecDeque;

use nuthatch_proto::ids::{Epoch, ReplicationOffset};

/// A reading of one node's lease clock, in milliseconds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// Later than any reading.
    pub const NEVER: Self = Self(u64::MAX);

    /// That many milliseconds later.
    #[must_use]
    pub fn after(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }

    /// The milliseconds since an earlier reading; none if it is later.
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// How long things take, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timings {
    /// For how long a primary counts on a promise: `L`.
    pub lease_ms: u64,
    /// Between two pings.
    pub ping_ms: u64,
    /// After how much silence of a member a primary has it taken out of the in-sync set.
    pub shrink_ms: u64,
    /// How old the metadata leader's last answer may be when a silent member is to be taken out. Shorter than `shrink_ms` by
    /// more than a ping: whoever hears nobody any more has heard nothing from there either.
    pub answer_ms: u64,
    /// After how much silence of the primary a replica reports it.
    pub suspect_ms: u64,
    /// After how much silence of the primary a copy is begun anew. Nobody counts on a member that copies, and a slot with many keys may
    /// take the primary long.
    pub copy_ms: u64,
    /// Between two reports, greetings, fences or proposals that got no answer.
    pub retry_ms: u64,
    /// How long a suspicion must last if the metadata leader itself hears the primary well.
    pub insist_ms: u64,
    /// How long after the first fenced member the others are waited for.
    pub gather_ms: u64,
    /// After how long a planned switch that got nowhere is given up, and a round of fencing that nobody answered.
    pub give_up_ms: u64,
    /// How old what a required member lacks may be, by its last word, before it counts as falling behind.
    pub outrun_ms: u64,
    /// How far behind a member may be, in bytes of effects, when the log has no longer what it lacks.
    pub lag_bytes_max: u64,
    /// How many bytes of effects a member that is heard may take a millisecond for, beyond two leases: a large collection on a busy
    /// machine.
    pub pace_bytes: u64,
    /// How long it may take for them at most, however many they are: clients wait for it.
    pub slow_ms: u64,
}

impl Default for Timings {
    /// For a local network.
    fn default() -> Self {
        Self {
            lease_ms: 500,
            ping_ms: 50,
            shrink_ms: 300,
            answer_ms: 200,
            suspect_ms: 400,
            copy_ms: 5_000,
            retry_ms: 100,
            insist_ms: 300,
            gather_ms: 100,
            give_up_ms: 2_000,
            outrun_ms: 100,
            lag_bytes_max: 64 * 1024 * 1024,
            pace_bytes: 2 * 1024,
            slow_ms: 10_000,
        }
    }
}

impl Timings {
    /// The timers for a lease of that length. Those that detect silence scale with it; pings and retries keep their pace.
    pub(crate) fn with_lease(lease_ms: u64) -> Self {
        let base = Self::default();
        let scaled = |ms: u64| ms.saturating_mul(lease_ms) / base.lease_ms;
        Self {
            lease_ms,
            shrink_ms: scaled(base.shrink_ms),
            suspect_ms: scaled(base.suspect_ms),
            copy_ms: base.copy_ms.max(lease_ms),
            ..base
        }
    }

    /// How much longer than by default a failover waits for promises to end.
    pub fn extra_wait_ms(&self) -> u64 {
        self.promise_ms().saturating_sub(Self::default().promise_ms())
    }

    /// For how long a replica keeps a promise: `G`, longer than the lease by what clocks may differ and a bit.
    pub fn promise_ms(&self) -> u64 {
        self.lease_ms.saturating_add(self.lease_ms / 50).saturating_add(10)
    }
}

/// What a replica owes the primaries that it followed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Promise {
    /// The last epoch whose primary was promised something.
    epoch: Epoch,
    /// The primary's time of the last message that counted.
    sent: Time,
    /// Until when no fence is accepted.
    until: Time,
}

impl Promise {
    /// Whether a fence has to wait, and for how many milliseconds.
    pub(crate) fn ends_in(&self, now: Time) -> Option<u64> {
        (now < self.until).then(|| self.until.since(now))
    }

    /// When it ends.
    pub(crate) fn until(&self) -> Time {
        self.until
    }

    /// Promises the primary of an epoch, in answer to what it sent at `sent`.
    pub(crate) fn give(&mut self, now: Time, epoch: Epoch, sent: Time, timings: &Timings) {
        if (self.epoch, self.sent) <= (epoch, sent) {
            (self.epoch, self.sent) = (epoch, sent);
        }
        self.until = self.until.max(now.after(timings.promise_ms()));
    }

    /// The primary of that epoch gives the promise back: it serves no more until it is promised something anew. A word
    /// that was overtaken by a later one of the same primary says nothing.
    pub(crate) fn release(&mut self, now: Time, epoch: Epoch, sent: Time) {
        if self.epoch == epoch && self.sent <= sent {
            self.sent = sent;
            self.until = now;
        }
    }
}

/// A lower bound on the primary's clock, inferred from a replica's.
///
/// A message is received after it was sent. From then on, the primary's clock advances by at least 98 % of what the replica's does.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct PrimaryClock {
    /// The two times of the message that gives the highest bound.
    sample: Option<(Time, Time)>,
}

impl PrimaryClock {
    /// The least that the primary's clock showed when the replica, at `received`, took a message that was sent at `sent`.
    /// A bound beyond `latest` means that one clock has stopped or jumped, so the earlier messages no longer count.
    pub(super) fn at_receipt(&mut self, sent: Time, received: Time, latest: Time) -> Time {
        if let Some((first_sent, first_received)) = self.sample {
            if received < first_received {
                return sent;
            }
            let elapsed_ms = received.since(first_received);
            let inferred = first_sent.after(elapsed_ms - elapsed_ms.div_ceil(50));
            if sent < inferred && inferred <= latest {
                return inferred;
            }
        }
        self.sample = Some((sent, received));
        sent
    }
}

/// How many moments are remembered: with one for each tick, more than two default leases are long.
const MARKS_MAX: usize = 128;

/// At what time a primary's log ended where, so that an acknowledged offset tells how old what is missing can be.
#[derive(Debug, Default, Clone)]
pub(super) struct Marks(VecDeque<(Time, ReplicationOffset)>);

impl Marks {
    /// All that was appended before `now` is below `end`.
    pub(super) fn set(&mut self, now: Time, end: ReplicationOffset) {
        if self.0.back().is_some_and(|(_, last)| *last == end) {
            self.0.pop_back();
        } else if self.0.len() >= MARKS_MAX {
            // A replica on a slow link is seconds behind, and its progress must still show.
            let mut is_kept = true;
            self.0.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
        self.0.push_back((now, end));
    }

    /// The last moment whose whole log is below `acked`.
    pub(super) fn covered(&self, acked: ReplicationOffset) -> Option<Time> {
        self.0.iter().rev().find(|(_, end)| *end <= acked).map(|(time, _)| *time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_outlasts_the_lease_on_clocks_one_percent_apart() {
        for lease_ms in [50, 500, 2_000] {
            let timings = Timings { lease_ms, ..Timings::default() };
            // The primary's clock is the slower one: it counts `L` in more real time than the replica counts `G`.
            assert!(timings.promise_ms() * 990 > lease_ms * 1_000, "{lease_ms}");
        }
        assert_eq!(Timings::default().promise_ms(), 520);
    }

    #[test]
    fn a_promise_is_renewed_and_given_back() {
        let timings = Timings::default();
        let mut promise = Promise::default();
        assert_eq!(promise.ends_in(Time(0)), None);
        promise.give(Time(100), Epoch(1), Time(9_000), &timings);
        assert_eq!(promise.ends_in(Time(100)), Some(520));
        assert_eq!(promise.ends_in(Time(620)), None);
        promise.release(Time(110), Epoch(1), Time(8_999));
        assert_eq!(promise.ends_in(Time(110)), Some(510), "a late word");
        promise.release(Time(110), Epoch(2), Time(9_999));
        assert_eq!(promise.ends_in(Time(110)), Some(510), "another's word");
        promise.release(Time(110), Epoch(1), Time(9_001));
        assert_eq!(promise.ends_in(Time(110)), None);
    }

    #[test]
    fn marks_tell_how_old_what_is_missing_can_be() {
        let mut marks = Marks::default();
        for tick in 0..200 {
            marks.set(Time(tick * 50), ReplicationOffset(tick * 7));
        }
        assert_eq!(marks.covered(ReplicationOffset(199 * 7)), Some(Time(9_950)));
        assert_eq!(marks.covered(ReplicationOffset(199 * 7 - 1)), Some(Time(9_900)));
        assert_eq!(marks.covered(ReplicationOffset(20 * 7)), Some(Time(950)), "old marks are further apart");
        assert!(marks.0.len() <= MARKS_MAX);
    }

    #[test]
    fn the_inferred_clock_is_never_ahead_and_ignores_queues() {
        for seed in 0..200 {
            let mut state = seed;
            let mut draw = |bound: u64| nuthatch_proto::splitmix::next(&mut state) % bound;
            let replica_rate = 990 + draw(21);
            let mut clock = PrimaryClock::default();
            let mut arrival_us = 0;
            for number in 0..100 {
                let sent_us = number * 50_000 + draw(1_000);
                let queue_us = if number == 0 { 0 } else { draw(3_000_000) };
                arrival_us = arrival_us.max(sent_us + queue_us);
                let received = Time(7_777 + arrival_us * replica_rate / 1_000_000);
                let inferred = clock.at_receipt(Time(sent_us / 1_000), received, Time::NEVER);
                let actual = arrival_us / 1_000;
                assert!(inferred.0 <= actual && actual - inferred.0 <= 3 + actual * 3 / 100, "seed {seed}");
            }
        }
    }

    #[test]
    fn the_inferred_clock_restarts_after_the_primarys_has_stopped() {
        let mut clock = PrimaryClock::default();
        clock.at_receipt(Time(100), Time(1_000), Time(101));
        assert_eq!(clock.at_receipt(Time(150), Time(9_000), Time(151)), Time(150));
        assert_eq!(clock.at_receipt(Time(160), Time(9_100), Time(900)), Time(248));
    }

    #[test]
    fn times_do_not_overflow() {
        let mut promise = Promise::default();
        promise.give(Time(u64::MAX), Epoch(u64::MAX), Time(u64::MAX), &Timings::default());
        assert_eq!(promise.ends_in(Time(u64::MAX)), None);
        assert_eq!(Time(5).since(Time(9)), 0);
    }
}
