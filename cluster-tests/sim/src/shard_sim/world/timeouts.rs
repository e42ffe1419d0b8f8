//! Changes of `cluster-failover-timeout` that only some members hear of before the primary is cut off.

use nuthatch_cluster::replication::FailoverInput;

use super::{Happening, World};
use crate::shard_sim::NODES;
use crate::shard_sim::faults::Fault;

const SHORTEST_MS: u64 = 500;
const LONGEST_MS: u64 = 2_000;

/// How the timeout changes during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// It only rises.
    Up,
    /// It starts high and only falls.
    Down,
    /// Either way.
    Both,
}

/// A simpler implementation, which the simulator must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Naive {
    /// A primary assumes that its replicas use its own timeout.
    SameTimeout,
    /// A process that restarts from disk waits only for the current timeout.
    NoFormerTimeout,
}

impl World {
    pub(super) fn set_first_timeout(&mut self) {
        if self.options.timeouts == Some(Direction::Down) {
            self.metadata.set_timeout(LONGEST_MS);
        }
    }

    /// Returns how long other faults hold off, so that leases can run out.
    pub(super) fn change_timeout(&mut self, direction: Direction) -> Result<u64, String> {
        let current = self.metadata.now.topology.timings().lease_ms;
        let ms = self.random.within(match direction {
            Direction::Up => current..LONGEST_MS + 1,
            Direction::Down => SHORTEST_MS..current + 1,
            Direction::Both => SHORTEST_MS..LONGEST_MS + 1,
        });
        self.network.mend();
        for place in 0..NODES {
            if self.random.chance(400) {
                self.strike(Fault::Unled(Some(place)));
            }
        }
        self.say(|| format!("the failover timeout is {ms}"));
        self.report.timeout_changes += u64::from(ms != current);
        self.metadata.set_timeout(ms);
        self.applied()?;
        if self.random.chance(400) {
            return Ok(0);
        }
        let delay_ms = self.random.within(0..600);
        self.after(delay_ms, Happening::Depose);
        Ok(delay_ms + current.max(ms))
    }

    /// Replaces a running primary as fast as possible: by a forced failover, or by its replicas' return from disk.
    pub(super) fn depose(&mut self) {
        if self.healed_at.is_some() {
            return;
        }
        let primary = self.primary();
        self.network.mend();
        self.cut_off(primary);
        if self.options.disks.is_some() && self.random.chance(500) {
            (0..NODES).filter(|place| *place != primary).for_each(|place| self.crash(place, 20));
        } else {
            self.at_leader(FailoverInput::Order { to: None });
        }
    }

    /// At most one member may serve under a valid lease, whether or not a client asks it.
    pub(super) fn check_one_primary(&self) -> Result<(), String> {
        let mut serving = self.nodes.iter().filter(|node| {
            let standing = node.process.as_ref().and_then(|process| process.member.as_ref()?.standing());
            standing.is_some_and(|own| own.serving && node.clock.at(self.now) < own.lease_until)
        });
        match (serving.next(), serving.next()) {
            (Some(one), Some(other)) => {
                Err(format!("two primaries: nodes {} and {}", one.place, other.place))
            }
            _ => Ok(()),
        }
    }
}
