//! A seeded simulation of a replica that joins under writes. The shard's simulator counts effects; this one has bytes and rates.

use std::collections::VecDeque;
use std::ops::Range;

use nuthatch_proto::splitmix;

use super::*;
use crate::replication::flow::{DELAY_MAX_MS, Flow, Lag, STALL_MAX_MS};
use crate::window::WINDOW_MAX;

const SEEDS: u64 = 25;
const FRAME: u64 = 256 * 1024;
const BACKLOG: u64 = 64 << 20;

/// What a seed draws. Rates are in bytes per millisecond.
#[derive(Debug, Clone, Copy)]
struct Setup {
    data: u64,
    one_way_ms: u64,
    replica_rate: u64,
    /// The replica runs once in so many milliseconds.
    replica_period_ms: u64,
    replica_stops_at: u64,
    write_rate: u64,
    writers: usize,
    pipeline: u64,
    copy_max_rate: Option<u64>,
    /// False for a replica whose disk keeps it out of the in-sync set.
    may_join: bool,
    is_throttled: bool,
}

/// Writers that are 3 to 19 times as fast as the replica.
fn setups() -> impl Iterator<Item = Setup> {
    (0..SEEDS).map(|mut seed| {
        let mut draw =
            |range: Range<u64>| range.start + splitmix::next(&mut seed) % (range.end - range.start);
        let replica_rate = draw(10_000..60_000);
        Setup {
            data: draw(64..128) << 20,
            one_way_ms: draw(0..30),
            replica_rate,
            replica_period_ms: 1 + draw(0..2) * draw(0..50),
            replica_stops_at: u64::MAX,
            write_rate: replica_rate * draw(3..20),
            writers: draw(1..50) as usize,
            pipeline: draw(16_000..64_000),
            copy_max_rate: None,
            may_join: true,
            is_throttled: true,
        }
    })
}

fn pop_if<T>(queue: &mut VecDeque<T>, is_due: impl FnOnce(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(is_due) { queue.pop_front() } else { None }
}

enum Frame {
    Message(Message),
    Slots,
    End(ReplicationOffset),
}

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Joined,
    FellBehind,
    TimedOut,
}

struct World {
    setup: Setup,
    now: Time,
    primary: Member,
    replica: Member,
    flow: Flow,
    session: Option<Session>,
    is_heard: bool,
    /// What is in transit, with its time of arrival: frames with their length, and answers with the bytes received.
    frames: VecDeque<(Time, u64, Frame)>,
    answers: VecDeque<(Time, u64, Message)>,
    received: u64,
    /// The bytes that the replica and the writers have had the time for.
    replica_credit: u64,
    write_credit: u64,
    end: u64,
    cursor: u64,
    acked: Option<u64>,
    copied: u64,
    /// Since when each write waits to run.
    waiting: VecDeque<Time>,
    longest_wait_ms: u64,
    last_wait: Time,
}

impl World {
    fn run(setup: Setup, ms: u64) -> (Ending, Self) {
        let member = |number| {
            Member::new(
                Time(0),
                grant(number),
                Settings::default(),
                shard(1, 1, &[1], 0),
                None,
                &mut Vec::new(),
            )
        };
        let mut world = Self {
            setup,
            now: Time(0),
            primary: member(1),
            replica: member(2),
            flow: Flow::new(Time(0)),
            session: None,
            is_heard: false,
            frames: VecDeque::new(),
            answers: VecDeque::new(),
            received: 0,
            replica_credit: 0,
            write_credit: 0,
            end: 0,
            cursor: 0,
            acked: None,
            copied: 0,
            waiting: VecDeque::new(),
            longest_wait_ms: 0,
            last_wait: Time(0),
        };
        for now in 0..ms {
            world.now = Time(now);
            world.run_replica();
            if let Some(ending) = world.run_primary() {
                return (ending, world);
            }
            world.run_writers();
        }
        (Ending::TimedOut, world)
    }

    fn run_writers(&mut self) {
        // A full resync needs no log from before the replica's first acknowledgement.
        if !self.is_heard {
            return;
        }
        let needed = self.acked.unwrap_or(self.cursor);
        let lag = Lag { end: self.end, needed, capacity: BACKLOG, has_slots: self.acked.is_some() };
        let limit =
            self.flow.write_limit(self.now, self.setup.is_throttled.then_some(lag)).unwrap_or(u64::MAX);
        let is_overdue = |since: &Time| self.now.since(*since) >= DELAY_MAX_MS;
        while let Some(since) = pop_if(&mut self.waiting, |since| self.end <= limit || is_overdue(since)) {
            self.end += self.setup.pipeline;
            self.longest_wait_ms = self.longest_wait_ms.max(self.now.since(since));
            self.last_wait = self.now;
        }
        self.write_credit = self.write_credit.min(self.setup.pipeline) + self.setup.write_rate;
        while self.waiting.len() < self.setup.writers && self.write_credit >= self.setup.pipeline {
            self.write_credit -= self.setup.pipeline;
            if self.end > limit {
                self.waiting.push_back(self.now);
            } else {
                self.end += self.setup.pipeline;
            }
        }
    }

    fn run_primary(&mut self) -> Option<Ending> {
        let mut out = Vec::new();
        let backlog_start = ReplicationOffset(self.end.saturating_sub(BACKLOG));
        self.primary.step(self.now, Input::Log { end: ReplicationOffset(self.end), backlog_start }, &mut out);
        while let Some((_, received, message)) = pop_if(&mut self.answers, |(due, ..)| *due <= self.now) {
            if let Message::Ack(ack) = &message {
                self.acked = ack.offset.map(|offset| offset.0);
                self.is_heard = true;
                self.flow.note_received(self.now, received, self.unacked(), &Timings::default());
            }
            self.primary.step(self.now, Input::Message(message), &mut out);
        }
        if self.now.0.is_multiple_of(10) {
            self.primary.step(self.now, Input::Tick, &mut out);
        }
        for output in out {
            if let Output::Send { message, .. } = output {
                self.send(0, Frame::Message(message));
            } else if let Output::Serve { session, .. } = output {
                self.session = Some(session);
                self.append(0);
            } else if matches!(output, Output::Ping { .. }) {
                self.append(0);
            } else if matches!(output, Output::Propose(_)) && self.setup.may_join {
                return Some(Ending::Joined);
            }
        }
        if self.cursor < backlog_start.0 {
            return Some(Ending::FellBehind);
        }
        while self.is_heard && !self.flow.is_full(self.unacked(), WINDOW_MAX) && self.send_batch() {}
        None
    }

    fn unacked(&self) -> u64 {
        self.acked.map_or(0, |acked| self.cursor - acked)
    }

    /// As in the server, a batch of slots follows the whole log. Returns whether more may be due.
    fn send_batch(&mut self) -> bool {
        while self.cursor < self.end {
            self.append(FRAME.min(self.end - self.cursor));
            if self.copied >= self.setup.data {
                return true;
            }
        }
        if self.copied >= self.setup.data {
            return false;
        }
        if self.setup.copy_max_rate.is_some_and(|rate| self.copied > rate * self.now.0) {
            self.flow.note_unused(FRAME);
            return false;
        }
        self.copied += FRAME;
        self.send(FRAME, Frame::Slots);
        self.append(0);
        if self.copied >= self.setup.data {
            self.send(0, Frame::End(ReplicationOffset(self.cursor)));
        }
        true
    }

    fn append(&mut self, bytes: u64) {
        let start = ReplicationOffset(self.cursor);
        self.cursor += bytes;
        let header = self.primary.header(
            self.now,
            grant(2),
            self.session.unwrap(),
            start,
            ReplicationOffset(self.cursor),
        );
        self.send(bytes, Frame::Message(Message::Append(header.unwrap())));
    }

    fn send(&mut self, bytes: u64, frame: Frame) {
        self.flow.note_sent(self.now, bytes);
        self.frames.push_back((self.now.after(self.setup.one_way_ms), bytes, frame));
    }

    fn run_replica(&mut self) {
        let Setup { replica_rate, replica_period_ms, replica_stops_at, .. } = self.setup;
        if self.now.0 >= replica_stops_at || !self.now.0.is_multiple_of(replica_period_ms) {
            return;
        }
        // The only tick starts the handshake.
        if self.now.0 == replica_period_ms * 10 {
            self.step_replica(Input::Tick);
        }
        self.replica_credit = self.replica_credit.min(FRAME) + replica_rate * replica_period_ms;
        while let Some((_, bytes, frame)) =
            pop_if(&mut self.frames, |(due, bytes, _)| *due <= self.now && *bytes <= self.replica_credit)
        {
            self.replica_credit -= bytes;
            self.received += bytes;
            match frame {
                Frame::Message(message) => self.step_replica(Input::Message(message)),
                Frame::Slots => {}
                Frame::End(end) => self.step_replica(Input::Copied { session: self.session.unwrap(), end }),
            }
        }
    }

    fn step_replica(&mut self, input: Input) {
        let mut out = Vec::new();
        self.replica.step(self.now, input, &mut out);
        for output in out {
            if let Output::Send { message, .. } = output {
                self.answers.push_back((self.now.after(self.setup.one_way_ms), self.received, message));
            }
        }
    }
}

#[test]
fn a_slower_replica_joins_and_leaves_the_writers_half_of_its_rate() {
    for setup in setups() {
        let (ending, world) = World::run(setup, 2_000 + 3 * (setup.data + BACKLOG / 4) / setup.replica_rate);
        assert_eq!(ending, Ending::Joined, "{setup:?}");
        assert!(world.end >= setup.data * 9 / 10, "{setup:?}: {} bytes were written", world.end);
    }
}

#[test]
fn without_the_limit_it_falls_behind() {
    for setup in setups() {
        let (ending, _) = World::run(Setup { is_throttled: false, ..setup }, 60_000);
        assert_eq!(ending, Ending::FellBehind, "{setup:?}");
    }
}

#[test]
fn a_replica_that_stops_releases_the_writers() {
    for setup in setups() {
        let (ending, world) = World::run(Setup { replica_stops_at: 2_000, ..setup }, 60_000);
        assert_eq!(ending, Ending::FellBehind, "{setup:?}");
        assert!(world.last_wait <= Time(2_000 + STALL_MAX_MS), "{setup:?}");
    }
}

#[test]
fn a_replica_that_trickles_is_left_behind() {
    for setup in setups() {
        let (ending, world) = World::run(Setup { replica_rate: setup.replica_rate / 50, ..setup }, 10_000);
        assert_eq!(ending, Ending::FellBehind, "{setup:?}");
        // The lease that a session begins with runs out by what its progress does not buy.
        let Timings { lease_ms, pace_bytes, .. } = Timings::default();
        let allowed_ms = lease_ms * pace_bytes / (pace_bytes - world.setup.replica_rate);
        assert!(world.longest_wait_ms <= allowed_ms, "{setup:?}");
    }
}

#[test]
fn many_writers_wait_no_longer_than_the_bound() {
    for setup in setups() {
        let (_, world) = World::run(Setup { writers: 500, replica_rate: 5_000, ..setup }, 6_000);
        assert!((1..=DELAY_MAX_MS).contains(&world.longest_wait_ms), "{setup:?}");
    }
}

#[test]
fn a_replica_that_keeps_up_delays_no_write() {
    for setup in setups() {
        let light = Setup { write_rate: setup.replica_rate / 3, ..setup };
        let slow_copy = Setup { copy_max_rate: Some(1_000), ..light };
        let slow_disk = Setup { data: 4 * FRAME, may_join: false, ..light };
        for setup in [light, slow_copy, slow_disk] {
            let (ending, world) = World::run(setup, 6_000);
            assert_ne!(ending, Ending::FellBehind, "{setup:?}");
            assert_eq!(world.longest_wait_ms, 0, "{setup:?}");
        }
    }
}

#[test]
fn a_window_grows_only_if_the_lease_allows_for_its_queue() {
    for (lease_ms, grows) in [(500, false), (2_000, true)] {
        let mut flow = Flow::new(Time(0));
        flow.note_sent(Time(0), 4 * FRAME);
        flow.note_received(Time(200), 4 * FRAME, 0, &Timings::with_lease(lease_ms));
        flow.note_sent(Time(200), FRAME);
        assert_eq!(flow.is_full(FRAME, WINDOW_MAX), !grows);
    }
}

#[test]
fn a_replica_of_an_earlier_release_keeps_the_fixed_window() {
    let mut flow = Flow::new(Time(0));
    flow.note_sent(Time(0), BACKLOG);
    assert_eq!([FRAME - 1, FRAME].map(|unacked| flow.is_full(unacked, WINDOW_MAX)), [false, true]);
}

#[test]
fn only_a_replica_that_has_read_its_records_stalls() {
    let timings = Timings::default();
    // Whether it counts as stalled after it has repeated that for longer than a silent one is tolerated.
    let is_stalled = |received, acked: &dyn Fn(u64) -> u64| {
        let mut flow = Flow::new(Time(0));
        flow.note_sent(Time(0), 1000);
        for ms in (0..=400).step_by(50) {
            flow.note_received(Time(ms), received, 1000 - acked(ms), &timings);
            flow.note_acked(Time(ms), acked(ms), 1000);
        }
        flow.is_stalled(&timings)
    };
    assert!(is_stalled(1000, &|_| 100));
    assert!(!is_stalled(100, &|_| 100), "the link is slow");
    assert!(!is_stalled(1000, &|ms| ms), "the replica is slow");
    assert!(!is_stalled(1000, &|_| 1000), "it has everything");
}
