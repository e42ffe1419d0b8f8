//! `cluster-failover-timeout`, and what members may still owe under an earlier value.
//!
//! A process that restarts from disk must wait out the promises of its predecessor, which may never have heard that the
//! timeout was lowered. So lowering it leaves the former value with every member, until that member clears it.

use std::ops::RangeInclusive;

use nuthatch_proto::ids::NodeId;

use super::{Rejected, Topology};
use crate::replication::timing::Timings;
use crate::topology::{Property, TopologyChange, property};

/// The setting that holds the length of a lease in milliseconds.
pub const FAILOVER_TIMEOUT: &str = "cluster-failover-timeout";

/// Its values. The heartbeats and elections of the metadata group allow no shorter one.
pub const FAILOVER_TIMEOUTS: RangeInclusive<u64> = 500..=30_000;

fn or_default(ms: Option<u64>) -> u64 {
    ms.filter(|ms| FAILOVER_TIMEOUTS.contains(ms)).unwrap_or(Timings::default().lease_ms)
}

fn parse(value: Option<&str>) -> u64 {
    or_default(value.and_then(|ms| ms.parse().ok()))
}

/// It names the index of the change, so that a late removal cannot clear a newer timeout.
fn cleared(topology: &Topology, node: NodeId) -> Option<Property> {
    let (index, _) = property::former_timeouts(topology, node).next()?;
    Some(Property::FormerTimeout(node, index, None))
}

impl TopologyChange {
    /// The change that clears a member's former timeout. The member proposes it once it has followed this topology, or
    /// later ones, for the promise of [`Topology::longest_timings`].
    pub fn clear_former_timeout(topology: &Topology, node: NodeId) -> Option<Self> {
        cleared(topology, node).map(Self::Set)
    }
}

impl Topology {
    /// The timers of replication and failover.
    pub fn timings(&self) -> Timings {
        Timings::with_lease(parse(self.setting(FAILOVER_TIMEOUT)))
    }

    /// The longest timers under which a promise of that member may still be open.
    pub fn longest_timings(&self, node: NodeId) -> Timings {
        let former = property::former_timeouts(self, node).map(|(_, ms)| or_default(ms));
        Timings::with_lease(former.fold(self.timings().lease_ms, u64::max))
    }

    /// Runs before the setting gets that value.
    pub(super) fn keep_former_timeout(&mut self, value: Option<&str>) -> Result<(), Rejected> {
        if parse(value) >= self.timings().lease_ms {
            return Ok(());
        }
        let mut properties = Vec::new();
        for node in self.nodes() {
            let longest = self.longest_timings(node.id).lease_ms;
            properties.extend(cleared(self, node.id));
            properties.push(Property::FormerTimeout(node.id, self.applied, Some(longest)));
        }
        properties.iter().try_for_each(|property| self.set_property(property))
    }
}

#[cfg(test)]
mod tests {
    use super::super::arbitrary::{after, copied, node_id};
    use super::*;

    fn set(ms: u64) -> TopologyChange {
        TopologyChange::Config { key: FAILOVER_TIMEOUT.to_owned(), value: Some(ms.to_string()) }
    }

    #[test]
    fn a_member_owes_the_longest_former_timeout_until_it_clears_the_latest_change() {
        let apply = |from: Topology, changes: &[TopologyChange]| {
            changes.iter().fold(from, |now, change| after(&now, change).unwrap())
        };
        let owed = |topology: &Topology| [1, 2].map(|node| topology.longest_timings(node_id(node)).lease_ms);
        let topology = apply(copied(), &[set(9_000), set(2_000)]);
        let outdated = TopologyChange::clear_former_timeout(&topology, node_id(1)).unwrap();
        let topology = apply(topology, &[set(1_000), outdated]);
        assert_eq!(owed(&topology), [9_000, 9_000]);
        let current = TopologyChange::clear_former_timeout(&topology, node_id(1)).unwrap();
        assert_eq!(owed(&apply(topology, &[current])), [1_000, 9_000]);
    }
}
