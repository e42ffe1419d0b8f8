//! Where replicas go: `replicas` assigns them, and [`next_swap`] spreads each shard's copies over zones and machines.
//!
//! A swap keeps the number of copies of both shards. It must add a zone to one shard and take none from the other,
//! or do the same with machines and cost neither a zone, so the swaps come to an end.
//! Both replicas need a full resync, so one swap runs at a time, and only while every
//! copy in the cluster is in sync and no slots move.

mod replicas;
mod single;
pub mod stopping;

use std::collections::BTreeMap;

pub use self::replicas::{REPLICAS, assign_replicas};
pub use self::single::form_single_shard;
use crate::topology::{Grant, Migration, Node, RaftId, Shard, Topology, TopologyChange, property};

/// The option, and the member setting, that names a node's machine.
pub(crate) const MACHINE: &str = "cluster-announce-machine";

/// Empty if the node has published none.
fn machine<'a>(topology: &'a Topology, node: &Node) -> &'a str {
    property::machine(topology, node.id).unwrap_or_default()
}

/// What voters are spread over: zones, or machines if all nodes share a zone.
pub(crate) fn voter_domains(topology: &Topology) -> BTreeMap<RaftId, &str> {
    let nodes = topology.nodes();
    let has_zones = nodes.clone().zip(nodes.clone().skip(1)).any(|(a, b)| a.profile.zone != b.profile.zone);
    nodes
        .map(|node| {
            (node.raft_id, if has_zones { node.profile.zone.as_str() } else { machine(topology, node) })
        })
        .collect()
}

/// Two replicas that should trade shards.
#[derive(Debug, Clone, Copy)]
pub struct Swap<'a> {
    /// Each replica with the shard that it leaves.
    pub replicas: [(&'a Node, &'a Shard); 2],
}

impl TopologyChange {
    /// The changes of a swap, to be proposed together.
    pub fn swap(swap: &Swap<'_>) -> Vec<Self> {
        let [(first, first_shard), (second, second_shard)] = swap.replicas;
        vec![
            Self::Replicate { node: first.id, primary: second_shard.primary.node },
            Self::Replicate { node: second.id, primary: first_shard.primary.node },
        ]
    }
}

/// The next swap that improves the spread and leaves both shards `min_copies` in-sync copies meanwhile.
pub fn next_swap(topology: &Topology, min_copies: usize) -> Option<Swap<'_>> {
    swap_across(topology, min_copies, zone).or_else(|| swap_across(topology, min_copies, machine))
}

/// A node's failure domain, or empty.
type Domain = for<'a> fn(&'a Topology, &'a Node) -> &'a str;

fn zone<'a>(_: &Topology, node: &'a Node) -> &'a str {
    &node.profile.zone
}

fn swap_across<'a>(topology: &'a Topology, min_copies: usize, domain: Domain) -> Option<Swap<'a>> {
    let members = |shard: &'a Shard| shard.members().filter_map(|id| topology.node(id));
    let takes_part = |shard: &&'a Shard| {
        shard.replicas.len() >= min_copies
            && members(shard).all(|node| !domain(topology, node).is_empty())
            && topology.has_slots(shard.id)
    };
    let movable = |shard: &'a Shard| {
        members(shard).skip(1).filter(|node| !node.profile.pinned).map(move |node| (node, shard))
    };
    let replicas: Vec<_> = topology.shards().iter().filter(takes_part).flat_map(movable).collect();
    if replicas.is_empty() || !is_settled(topology) || crate::intent::is_pending(topology) {
        return None;
    }
    // Whether `node` would be the only copy in its domain if it had the place of `replica`.
    let adds = |of: Domain, node: &Node, (replica, shard): (&Node, &'a Shard)| {
        members(shard).all(|other| other.id == replica.id || of(topology, other) != of(topology, node))
    };
    let keeps = |of: Domain, node: &Node, place: (&Node, &'a Shard)| {
        adds(of, node, place) || !adds(of, place.0, place)
    };
    replicas.iter().filter(|place| !adds(domain, place.0, **place)).find_map(|&crowded| {
        let partner = replicas.iter().copied().find(|&other| {
            adds(domain, other.0, crowded)
                && keeps(domain, crowded.0, other)
                && keeps(zone, other.0, crowded)
                && keeps(zone, crowded.0, other)
        })?;
        Some(Swap { replicas: [crowded, partner] })
    })
}

fn is_settled(topology: &Topology) -> bool {
    let is_whole = |shard: &Shard| {
        let is_live = |copy: &&Grant| topology.is_running(**copy) && !shard.is_drained(**copy);
        shard.isr.iter().filter(is_live).count() == shard.members().count() || !topology.has_slots(shard.id)
    };
    topology.shards().iter().all(is_whole) && topology.migrations().iter().all(Migration::has_ended)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::topology::arbitrary::{after, alone, joiner, life, node_id};
    use crate::topology::{Profile, Property, Role, SlotRange};

    pub(crate) fn apply(topology: Topology, changes: &[TopologyChange]) -> Topology {
        changes.iter().fold(topology, |topology, change| after(&topology, change).unwrap())
    }

    pub(crate) fn sync_all(mut topology: Topology) -> Topology {
        for node in topology.shards().iter().flat_map(|shard| shard.replicas.clone()).collect::<Vec<_>>() {
            let &Shard { id: shard, epoch, isr_version, primary: by, .. } = topology.shard_of(node).unwrap();
            let member = life(&topology, node);
            topology = apply(topology, &[TopologyChange::GrowIsr { shard, epoch, isr_version, by, member }]);
        }
        topology
    }

    /// A word per shard and a letter per member's zone: `-` has none, and a capital is pinned.
    pub(super) fn cluster(layout: &str) -> Topology {
        let mut changes = Vec::new();
        for (first, zones) in (10..).step_by(10).zip(layout.split_whitespace()) {
            for (number, letter) in (first..).zip(zones.chars()) {
                let (node, zone) = (node_id(number), letter.to_lowercase().filter(|c| *c != '-').collect());
                let slots = SlotRange::from_numbers(first.into(), first.into()).filter(|_| number == first);
                let profile = Profile { zone, pinned: letter.is_uppercase(), ..Profile::default() };
                changes.push(TopologyChange::Join {
                    joiner: joiner(number, Vec::from_iter(slots)),
                    role: Role::Watcher,
                });
                changes.push(TopologyChange::SetProfile { node, profile });
                changes.extend(
                    (number != first).then(|| TopologyChange::Replicate { node, primary: node_id(first) }),
                );
            }
        }
        sync_all(apply(alone(), &changes))
    }

    fn zone_counts(topology: &Topology) -> Vec<usize> {
        let zone = |id| &topology.node(id).unwrap().profile.zone;
        topology.shards()[1..]
            .iter()
            .map(|shard| shard.members().map(zone).collect::<BTreeSet<_>>().len())
            .collect()
    }

    fn settle(mut topology: Topology) -> Topology {
        while let Some(swap) = next_swap(&topology, 1) {
            let swapped = apply(topology.clone(), &TopologyChange::swap(&swap));
            let (before, now) = (zone_counts(&topology), zone_counts(&swapped));
            assert!(before != now && before.iter().zip(&now).all(|(before, now)| before <= now));
            assert!(next_swap(&swapped, 1).is_none(), "one swap at a time");
            topology = sync_all(swapped);
        }
        topology
    }

    #[test]
    fn shards_in_one_zone_each_are_spread() {
        assert_eq!(zone_counts(&settle(cluster("aa bb cc"))), [2, 2, 2]);
        assert_eq!(zone_counts(&settle(cluster("aaa bbb ccc"))), [3, 3, 3]);
    }

    #[test]
    fn replicas_stay_when_pinned_needed_or_of_no_use_elsewhere() {
        for (layout, min_copies) in [("aA bb", 1), ("aa -b", 1), ("aa ab", 1), ("ab ba", 1), ("aa bb", 2)] {
            assert!(next_swap(&cluster(layout), min_copies).is_none(), "{layout}");
        }
    }

    #[test]
    fn copies_on_one_machine_are_spread_unless_that_costs_a_zone() {
        let placed = |zones: &str, machines: &str| {
            let publish =
                |(n, name): (u8, char)| TopologyChange::Set(Property::Machine(node_id(n), Some(name.into())));
            let changes: Vec<_> = [10, 11, 20, 21].into_iter().zip(machines.chars()).map(publish).collect();
            apply(cluster(zones), &changes)
        };
        for zones in ["-- --", "aa aa"] {
            let crowded = placed(zones, "xxyz");
            let changes = TopologyChange::swap(&next_swap(&crowded, 1).unwrap());
            assert!(next_swap(&sync_all(apply(crowded, &changes)), 1).is_none());
        }
        assert!(next_swap(&placed("aa ab", "xxyz"), 1).is_none());
        assert!(voter_domains(&placed("-- --", "xxyz")).values().any(|domain| *domain == "z"));
        assert!(voter_domains(&placed("aa ab", "xxyz")).values().any(|domain| *domain == "b"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_swap_improves_the_spread(layout in "([abc]{1,3} ){2,4}") {
            prop_assert_eq!(settle(cluster(&layout)).broken_invariant(), None);
        }
    }
}
