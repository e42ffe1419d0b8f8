//! When the replication thread ticks. A wakeup costs more than a tick, so one timer serves for sending, pings and timeouts.
//!
//! A healthy shard is *at rest*, also under writes: its primary ticks to send or to ping, and its replicas only to notice silence.
//! Any other event ends the rest, and so does silence before it could lead to a failover.

use std::time::Duration;

use nuthatch_cluster::replication::message::Message;
use nuthatch_cluster::replication::timing::{Time, Timings};
use nuthatch_cluster::replication::{Input, Member, Role};
use nuthatch_proto::ids::ReplicationOffset;
use tokio::time::Instant;

use super::driver::{Core, now};
use super::link::Link;
use crate::sys::timer::{self, GRID};

pub(super) const TICK: Duration = Duration::from_millis(10);

/// How long changes gather on their way to replicas while nobody waits for them: each message costs three wakeups, which is as much
/// as the primary needs to send about 300 kB. The first change after a pause goes at once.
const GATHER: Duration = Duration::from_millis(24);

/// The tick at rest of a node that sends no pings.
const SLOW_TICK: Duration = GRID.saturating_mul(4);

/// How long nothing must have happened. Longer than any retry of a failover.
const REST_AFTER_MS: u64 = 2_500;

/// How long a replica suspects nobody after a stall of its own. It takes two pings to learn that the primary hears it again.
const GRACE_MS: u64 = 200;

/// What the thread's timer waits for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The next [`TICK`].
    #[default]
    Tick,
    /// A tick after this long, which sends what is written meanwhile.
    Batch(Duration),
    /// A slow tick or a ping.
    Rest,
}

/// What decides about the next tick.
#[derive(Debug, Default)]
pub(super) struct Ticks {
    active: Time,
    wait: Wait,
    pub(super) pinged: Option<Instant>,
    /// Where the log ended at the last tick.
    log_end: ReplicationOffset,
    /// Since then, the log was sent for somebody who waited.
    pub(super) was_hurried: bool,
    grace_until: Time,
}

impl Ticks {
    pub(super) fn is_resting(&self) -> bool {
        self.wait == Wait::Rest
    }

    /// Shortens a wait of more than a [`TICK`]. Returns whether there was one.
    fn shorten_wait(&mut self) -> bool {
        self.wait = match self.wait {
            Wait::Rest => Wait::Tick,
            Wait::Batch(length) if length > TICK => Wait::Batch(TICK),
            Wait::Batch(_) | Wait::Tick => return false,
        };
        true
    }

    /// The thread has not run for a while. Repeated stalls must not prevent a failover, so they do not extend the grace.
    pub(super) fn note_stall(&mut self, now: Time) {
        if now.since(self.grace_until) >= GRACE_MS {
            self.grace_until = now.after(GRACE_MS);
        }
    }
}

/// Whether an input also comes in a healthy shard.
pub(super) fn is_routine(input: &Input) -> bool {
    matches!(input, Input::Tick | Input::Log { .. } | Input::Answered)
        || matches!(input, Input::Message(Message::Append(append)) if !append.resigned)
}

impl Core {
    /// Something has happened: ticks are frequent from now on.
    pub(super) fn note_activity(&mut self) {
        self.ticks.active = now();
        self.end_rest();
    }

    /// Whether this is a replica that may have stalled together with its primary.
    pub(super) fn is_in_grace(&self, now: Time) -> bool {
        now < self.ticks.grace_until && self.link.as_ref().is_some_and(Link::is_whole)
    }

    fn end_rest(&mut self) {
        if self.ticks.shorten_wait() {
            self.woken.notify_one();
        }
    }

    /// Ends the rest if a routine event has left work for a tick.
    pub(super) fn check_rest(&mut self) {
        if self.ticks.wait != Wait::Tick && self.has_work() {
            self.end_rest();
        }
    }

    fn has_work(&self) -> bool {
        let is_waiting = |member: &Member| match member.standing() {
            Some(own) => !own.serving || own.paused,
            None => !self.link.as_ref().is_some_and(Link::is_whole),
        };
        self.member.as_ref().is_some_and(|(_, member)| is_waiting(member) || member.wants_sync())
            || !self.migrations.is_idle()
            || self.applier.is_behind()
            || self.throttle.is_delaying()
    }

    /// Whether a write is to cause a tick at once.
    pub(super) fn awaits_writes(&self) -> bool {
        !matches!(self.ticks.wait, Wait::Batch(_))
            && self.member.as_ref().is_some_and(|(_, member)| member.role() == Role::Primary)
    }

    /// When to tick next.
    pub(super) fn next_tick(&mut self) -> Instant {
        let (instant, now, timings) = (Instant::now(), now(), Timings::default());
        let member = self.member.as_ref().map(|(_, member)| member);
        let mut written = 0;
        if let Some(primary) = member.filter(|member| member.role() == Role::Primary) {
            let end = primary.log().end();
            written = end.0.abs_diff(self.ticks.log_end.0);
            self.ticks.log_end = end;
        }
        let silence_ms = member.and_then(|member| member.silence_ms(now)).unwrap_or(0);
        let is_healthy = now.since(self.ticks.active) >= REST_AFTER_MS
            && silence_ms < timings.suspect_ms / 2
            && !self.has_work();
        let was_hurried = std::mem::take(&mut self.ticks.was_hurried);
        let ping = next_ping(self.ticks.pinged.unwrap_or(instant), timings.ping_ms);
        if written > 0 {
            // A standby cluster is sent only what the replicas have acknowledged.
            let may_gather = is_healthy
                && !self.effects.is_paired()
                && self
                    .conversations
                    .values()
                    .all(|conversation| conversation.is_heard(timings.shrink_ms / 2));
            let length = match (may_gather, was_hurried) {
                // The writers send their own records.
                (true, true) => ping.saturating_duration_since(instant).max(TICK),
                (true, false) => GATHER,
                (false, _) => TICK,
            };
            self.ticks.wait = Wait::Batch(length);
            return instant + length;
        }
        if !is_healthy
            || !self.conversations.values().all(|conversation| conversation.is_at_rest(timings.shrink_ms / 2))
        {
            self.ticks.wait = Wait::Tick;
            return instant + TICK;
        }
        self.ticks.wait = Wait::Rest;
        if self.conversations.is_empty() {
            return timer::next(SLOW_TICK)
                .min(instant + Duration::from_millis(timings.suspect_ms - silence_ms));
        }
        if ping > instant { ping } else { instant + TICK }
    }
}

/// When a ping is certain to be due. Pings drift onto the timer's grid and stay there, and are never more than one turn apart.
fn next_ping(last: Instant, ping_ms: u64) -> Instant {
    (last + Duration::from_millis(ping_ms + 1)).max(timer::next_after(last, GRID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_stalls_leave_time_to_suspect_the_primary() {
        let mut ticks = Ticks::default();
        let ends = [1_000, 1_100, 1_300, 1_400].map(|ms| {
            ticks.note_stall(Time(ms));
            ticks.grace_until.0
        });
        assert_eq!(ends, [1_200, 1_200, 1_200, 1_600]);
    }

    #[test]
    fn an_event_shortens_a_long_wait_once() {
        for (wait, is_long) in
            [(Wait::Rest, true), (Wait::Batch(GATHER), true), (Wait::Batch(TICK), false), (Wait::Tick, false)]
        {
            let mut ticks = Ticks { wait, ..Ticks::default() };
            assert_eq!([ticks.shorten_wait(), ticks.shorten_wait()], [is_long, false], "{wait:?}");
        }
    }

    #[test]
    fn pings_reach_the_grid_from_any_phase() {
        let (start, ping_ms) = (timer::next(GRID), Timings::default().ping_ms);
        for phase in 0..64 {
            let mut ping = start + Duration::from_millis(phase);
            for _ in 0..6 {
                let next = next_ping(ping, ping_ms);
                assert!(next - ping > Duration::from_millis(ping_ms) && next - ping <= GRID);
                ping = next;
            }
            assert_eq!(timer::next_after(ping, GRID), ping + GRID);
        }
    }
}
