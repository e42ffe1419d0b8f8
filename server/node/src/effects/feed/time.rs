//! Time in the command stream, whose expiry times are on the primary's wall clock.
//!
//! A Nuthatch replica announces [`CAPABILITY`]. It then finds that clock in the answer to PSYNC and in the argument of each
//! PING, with any correction at its place in the stream. Another replica cannot move the expiry times that it has, so a
//! correction makes it resync fully.

use nuthatch_engine::{TimeShift, Unit};
use nuthatch_proto::ids::Timestamp;

use super::{Feed, Follower, Stream};

/// Also precedes the time wherever that is sent. A new format needs a new name.
pub(crate) const CAPABILITY: &str = "nuthatch-clock-1";

/// Splits the time off an answer to PSYNC. It is 0 if the primary has one, but not for this place in the stream.
pub(crate) fn split_time(line: &[u8]) -> (&[u8], Option<Timestamp>) {
    let split = || {
        let (answer, time) = str::from_utf8(line).ok()?.split_once(CAPABILITY)?;
        Some((answer.trim_end().as_bytes(), Some(Timestamp(time.trim_start().parse().ok()?))))
    };
    split().unwrap_or((line, None))
}

fn parse_ping(argument: &[u8]) -> Option<(Timestamp, TimeShift)> {
    let (step, time) = split_time(argument);
    Some((time?, TimeShift::from_millis(str::from_utf8(step).ok()?.parse().ok()?)))
}

impl Feed {
    /// What [`split_time`] reads, for a replica that has the stream up to `offset`, or else all of it.
    pub(crate) fn time_suffix(&self, replica: &Follower, offset: Option<u64>) -> String {
        if !replica.follows_clock {
            return String::new();
        }
        let stream = self.stream.lock();
        let is_current = offset.is_none_or(|offset| stream.last_clock_step < Some(offset));
        format!(
            " {CAPABILITY} {}",
            if is_current { self.clock.wall_offset().apply(self.clock.now()).0 } else { 0 }
        )
    }

    /// Corrects the wall offset. No other thread may add expiry times to the stream meanwhile.
    pub(crate) fn step_clock(&self, step: TimeShift) {
        let mut stream = self.stream.lock();
        self.clock.set_wall_offset(TimeShift::from_millis(self.clock.wall_offset().millis() + step.millis()));
        stream.last_clock_step = Some(stream.backlog.offset());
        stream
            .followers
            .iter()
            .filter(|place| !place.follower.follows_clock)
            .for_each(|place| place.follower.client.kill());
        if self.is_on() {
            self.write_ping(&mut stream, Some(step));
        }
    }

    /// Sends the replicas a sign of life.
    pub(crate) fn ping(&self) {
        let mut stream = self.stream.lock();
        let is_timed = stream.followers.iter().any(|place| place.follower.follows_clock);
        self.write_ping(&mut stream, is_timed.then_some(TimeShift::ZERO));
    }

    fn write_ping(&self, stream: &mut Stream, step: Option<TimeShift>) {
        if self.is_relaying() {
            return;
        }
        let time = self.clock.wall_offset().apply(self.clock.now());
        let argument = step.map(|step| format!("{} {CAPABILITY} {time}", step.millis()));
        let words: Vec<_> = ["PING"].into_iter().chain(argument.as_deref()).map(str::as_bytes).collect();
        let mut unit = Unit::default();
        unit.push(stream.backlog.selected.unwrap_or(0), &words);
        stream.write(&mut unit);
    }

    /// Follows the clock in a primary's PING, if it has one.
    pub(crate) fn follow_ping(&self, argument: &[u8]) {
        let Some((time, step)) = parse_ping(argument).filter(|_| self.clock.has_primary_time()) else {
            return;
        };
        if step != TimeShift::ZERO {
            self.step_clock(step);
        }
        self.clock.follow((-self.clock.wall_offset()).apply(time));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn version_1_is_read() {
        assert_eq!(split_time(b"+CONTINUE nuthatch-clock-1 17"), (&b"+CONTINUE"[..], Some(Timestamp(17))));
        assert_eq!(parse_ping(b"-5 nuthatch-clock-1 17"), Some((Timestamp(17), TimeShift::from_millis(-5))));
        assert_eq!(parse_ping(b"hello"), None);
    }

    proptest! {
        #[test]
        fn no_ping_takes_the_clock_out_of_range(step: i64, time: u64) {
            let feed = Feed::default();
            feed.follow_ping(format!("{step} {CAPABILITY} {time}").as_bytes());
            feed.clock.slew();
            prop_assert!(feed.clock.now().0 <= 1 << 46 && feed.clock.error().abs() <= 1 << 47);
        }
    }
}
