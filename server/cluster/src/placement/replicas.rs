//! Gives every shard the wanted number of replicas, from nodes that have joined and have no role yet.
//!
//! Such a *spare* first fills a missing replica. It founds a shard only if that shard can be complete, with other spares
//! or with surplus replicas; otherwise it becomes a surplus replica itself. So the planner never gives slots to a new
//! shard without replicas, and the result does not depend on the order in which nodes arrive.

use std::collections::BTreeMap;

use nuthatch_proto::ids::NodeId;
use nuthatch_proto::slot::SLOT_COUNT;

use crate::rebalance::is_served;
use crate::topology::{Grant, Node, NodeState, Shard, Topology, TopologyChange, property};

/// The cluster's setting for the number of replicas per shard.
pub const REPLICAS: &str = "cluster-replicas";

/// A shard as it will be after the changes so far.
struct Group<'a> {
    /// The primary, then the replicas that respond and are not drained.
    members: Vec<&'a Node>,
    /// How many members respond, the primary included.
    responding: usize,
    /// Members that are silent but not declared failed, and a primary that has not been replaced yet. A new node
    /// replaces them; a replica of another shard does not, because it would give up its data for what may be a restart.
    silent: usize,
    /// The replicas that have the shard's data.
    in_sync: Vec<&'a Node>,
    /// The other replicas that respond and may move.
    syncing: Vec<&'a Node>,
}

struct Plan<'a> {
    /// Each node's machine, or else its host.
    machines: BTreeMap<NodeId, &'a str>,
    wanted: usize,
    /// How many in-sync replicas a shard keeps when it gives one away.
    kept: usize,
    groups: Vec<Group<'a>>,
    spares: Vec<&'a Node>,
    changes: Vec<TopologyChange>,
}

/// The changes that bring every shard to `wanted` replicas, as far as the nodes allow. No shard falls below `min_copies`
/// in-sync copies.
pub fn assign_replicas(
    topology: &Topology,
    wanted: usize,
    min_copies: usize,
    responds: impl Fn(NodeId) -> bool,
) -> Vec<TopologyChange> {
    // While some slots have no owner, a node without slots may still hold their keys.
    if wanted == 0 || (1..usize::from(SLOT_COUNT)).contains(&topology.assigned()) {
        return Vec::new();
    }
    let kept = wanted.max(min_copies.saturating_sub(1));
    let machines = topology
        .nodes()
        .map(|node| (node.id, property::machine(topology, node.id).unwrap_or(&node.address.host)))
        .collect();
    let mut plan =
        Plan { machines, wanted, kept, groups: Vec::new(), spares: Vec::new(), changes: Vec::new() };
    for shard in topology.shards().iter().filter(|shard| shard.weight > 0) {
        let Some(primary) = topology.node(shard.primary.node).filter(|node| !node.witness) else { continue };
        let mut migrations = topology.migrations().iter().filter(|migration| !migration.has_ended());
        let has_data =
            topology.has_slots(shard.id) || migrations.any(|one| [one.from, one.to].contains(&shard.id));
        let is_served = is_served(topology, shard);
        if has_data || (is_served && !shard.replicas.is_empty()) {
            plan.groups.push(Group::new(
                topology,
                shard,
                primary,
                is_served && responds(primary.id),
                &responds,
            ));
        } else if is_served {
            plan.spares.push(primary);
        }
    }
    // Where zones and hosts leave a choice, the lowest addresses become primaries and the rest follow them in turn.
    plan.spares.sort_by_key(|&node| (&node.address.host, node.address.bus_port));
    let shards = (plan.spares.len() / wanted.saturating_add(1)).max(1);
    plan.spares =
        (0..shards).flat_map(|shard| plan.spares.iter().skip(shard).step_by(shards)).copied().collect();
    while plan.step().is_some() {}
    plan.changes
}

impl<'a> Group<'a> {
    fn new(
        topology: &'a Topology,
        shard: &Shard,
        primary: &'a Node,
        is_up: bool,
        responds: impl Fn(NodeId) -> bool,
    ) -> Self {
        let grant = |node: &Node| Grant { node: node.id, incarnation: node.incarnation };
        let remains = |node: &Node| !topology.is_being_removed(node.id);
        let (is_up, is_silent) = (is_up && remains(primary), !is_up && remains(primary));
        let replicas = shard.replicas.iter().filter_map(|id| topology.node(*id)).filter(|node| remains(node));
        let staying =
            replicas.filter(|node| node.state == NodeState::Active && !shard.is_drained(grant(node)));
        let (live, silent): (Vec<_>, Vec<_>) = staying.partition(|node| responds(node.id));
        let (in_sync, mut syncing): (Vec<&Node>, Vec<&Node>) =
            live.iter().copied().partition(|node| is_up && shard.is_in_sync(grant(node)));
        syncing.retain(|node| is_up && !node.profile.pinned);
        let (responding, silent) = (live.len() + usize::from(is_up), silent.len() + usize::from(is_silent));
        Self { members: [primary].into_iter().chain(live).collect(), responding, silent, in_sync, syncing }
    }

    fn movable(&self) -> impl Iterator<Item = &'a Node> {
        self.in_sync.iter().copied().filter(|node| !node.profile.pinned)
    }
}

impl<'a> Plan<'a> {
    /// Tells for any node how many of `nodes` share its zone, and how many its machine.
    fn neighbours(&self, nodes: impl Iterator<Item = &'a Node>) -> impl Fn(&Node) -> (usize, usize) {
        let (mut zones, mut machines) = (BTreeMap::new(), BTreeMap::new());
        for node in nodes {
            *zones.entry(node.profile.zone.as_str()).or_default() += 1;
            *machines.entry(self.machines.get(&node.id)).or_default() += 1;
        }
        move |node| {
            let in_zone = zones.get(node.profile.zone.as_str()).copied().unwrap_or(0);
            (in_zone, machines.get(&self.machines.get(&node.id)).copied().unwrap_or(0))
        }
    }

    /// Places one node. `None` when nothing is left to do.
    fn step(&mut self) -> Option<()> {
        let (wanted, has_spare) = (self.wanted, !self.spares.is_empty());
        let size = |group: &Group<'_>| group.responding + if has_spare { 0 } else { group.silent };
        let smallest = (0..self.groups.len()).min_by_key(|&group| size(&self.groups[group]));
        let surplus =
            |group: &Group<'_>| group.in_sync.len().saturating_sub(self.kept).min(group.movable().count());
        let available = self.spares.len() + self.groups.iter().map(surplus).sum::<usize>();
        match smallest {
            Some(group) if size(&self.groups[group]) <= wanted => self.add_replica(group),
            Some(group) if has_spare && available <= wanted => {
                self.found_with_syncing(wanted - available + 1).or_else(|| self.add_replica(group))
            }
            Some(_) | None => self.found(),
        }
    }

    /// Founds a shard that needs `count` surplus replicas which are still syncing. Otherwise nodes that join seconds apart
    /// would all stay surplus, because only a spare founds a shard.
    fn found_with_syncing(&mut self, count: usize) -> Option<()> {
        let mut syncing: Vec<&'a Node> = Vec::new();
        for group in &self.groups {
            let needed = self.kept.saturating_sub(group.in_sync.len());
            syncing.extend(group.syncing.iter().skip(needed).copied());
        }
        if syncing.len() < count {
            return None;
        }
        self.found()?;
        self.spares.extend(syncing.into_iter().take(count));
        Some(())
    }

    /// Makes a spare the primary of a new shard, away from the other primaries.
    fn found(&mut self) -> Option<()> {
        let primaries = self.neighbours(self.groups.iter().map(|group| group.members[0]));
        let primary = *self.spares.iter().min_by_key(move |node| primaries(node))?;
        self.spares.retain(|node| node.id != primary.id);
        self.groups.push(Group {
            members: vec![primary],
            responding: 1,
            silent: 0,
            in_sync: Vec::new(),
            syncing: Vec::new(),
        });
        Some(())
    }

    /// Adds a spare, or else a surplus replica, away from the group's members.
    fn add_replica(&mut self, to: usize) -> Option<()> {
        let donors =
            self.groups.iter().filter(|group| self.spares.is_empty() && group.in_sync.len() > self.kept);
        let candidates = self.spares.iter().copied().chain(donors.flat_map(Group::movable));
        // Taking from the zone with the most spares keeps a choice for the last shards.
        let spares = self.neighbours(self.spares.iter().copied());
        let members = self.neighbours(self.groups[to].members.iter().copied());
        let node = candidates.min_by_key(move |node| (members(node), std::cmp::Reverse(spares(node))))?;
        self.spares.retain(|other| other.id != node.id);
        for donor in
            self.groups.iter_mut().filter(|group| group.in_sync.iter().any(|other| other.id == node.id))
        {
            donor.members.retain(|other| other.id != node.id);
            donor.in_sync.retain(|other| other.id != node.id);
            donor.responding -= 1;
        }
        self.groups[to].members.push(node);
        self.groups[to].responding += 1;
        self.changes
            .push(TopologyChange::Replicate { node: node.id, primary: self.groups[to].members[0].id });
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::tests::{apply, sync_all};
    use super::*;
    use crate::topology::arbitrary::{alone, joiner, node_id};
    use crate::topology::{Profile, Role, SlotRange};

    fn join(topology: Topology, numbers: std::ops::RangeInclusive<u8>) -> Topology {
        let join = |number| TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        apply(topology, &numbers.map(join).collect::<Vec<_>>())
    }

    fn settle(topology: Topology, wanted: usize) -> Topology {
        let changes = assign_replicas(&topology, wanted, 1, |_| true);
        let settled = sync_all(apply(apply(topology, &changes), &[TopologyChange::AssignByRing]));
        assert_eq!(assign_replicas(&settled, wanted, 1, |_| true), [], "one round is enough");
        settled
    }

    fn sizes(topology: &Topology) -> Vec<usize> {
        let mut sizes: Vec<_> = topology.shards().iter().map(|shard| shard.members().count()).collect();
        sizes.sort_unstable();
        sizes
    }

    #[test]
    fn a_later_node_replaces_a_silent_replica_but_a_surplus_replica_waits_for_the_verdict() {
        let formed = settle(join(alone(), 2..=5), 1);
        assert_eq!(sizes(&formed), [2, 3]);
        let small = formed.shards().iter().find(|shard| shard.replicas.len() == 1).unwrap();
        let (lost, primary) = (small.replicas[0], small.primary.node);
        let plan =
            |topology: &Topology, min_copies| assign_replicas(topology, 1, min_copies, |id| id != lost);
        assert_eq!(plan(&formed, 1), []);
        assert_eq!(
            plan(&join(formed.clone(), 6..=6), 1),
            [TopologyChange::Replicate { node: node_id(6), primary }]
        );

        let incarnation = formed.node(lost).unwrap().incarnation;
        let failed =
            apply(formed, &[TopologyChange::SetState { node: lost, incarnation, state: NodeState::Failed }]);
        assert!(
            matches!(plan(&failed, 1)[..], [TopologyChange::Replicate { primary: to, .. }] if to == primary)
        );
        assert_eq!(plan(&failed, 3), []);
    }

    #[test]
    fn a_later_node_goes_to_the_shard_whose_primary_is_silent() {
        let five = join(settle(join(alone(), 2..=4), 1), 5..=5);
        for shard in five.shards().iter().filter(|shard| !shard.replicas.is_empty()) {
            let primary = shard.primary.node;
            let expected = TopologyChange::Replicate { node: node_id(5), primary };
            assert_eq!(assign_replicas(&five, 1, 1, |id| id != primary), [expected]);
        }
    }

    #[test]
    fn nodes_that_join_during_each_others_resync_found_a_shard() {
        for (copies, settled) in [(2u8, 4u8), (3, 6), (2, 1), (3, 1)] {
            let wanted = usize::from(copies - 1);
            let mut topology = settle(join(alone(), 2..=settled), wanted);
            for number in settled + 1..=3 * copies {
                let joined = join(topology, number..=number);
                let changes = assign_replicas(&joined, wanted, 1, |_| true);
                topology = apply(joined, &changes);
            }
            assert_eq!(sizes(&topology), [usize::from(copies); 3]);
            assert_eq!(assign_replicas(&topology, wanted, 1, |_| true), []);
        }
    }

    #[test]
    fn the_first_nodes_are_primaries_and_the_others_follow_them_in_turn() {
        let follows =
            |(node, primary)| TopologyChange::Replicate { node: node_id(node), primary: node_id(primary) };
        let plan = |wanted| assign_replicas(&join(alone(), 2..=6), wanted, 1, |_| true);
        assert_eq!(plan(1), [(4, 1), (5, 2), (6, 3)].map(follows));
        assert_eq!(plan(2), [(3, 1), (5, 1), (4, 2), (6, 2)].map(follows));
    }

    #[test]
    fn witnesses_drained_nodes_and_possible_holders_of_keys_stay() {
        let two = join(settle(alone(), 1), 2..=2);
        assert_eq!(assign_replicas(&two, 1, 1, |_| true).len(), 1);
        assert_eq!(assign_replicas(&two, 0, 1, |_| true), []);
        let ranges = Vec::from_iter(SlotRange::from_numbers(0, 0));
        let partial = apply(join(alone(), 2..=2), &[TopologyChange::AddSlots { node: node_id(1), ranges }]);
        for topology in [
            apply(two.clone(), &[TopologyChange::SetWitness { node: node_id(2), witness: true }]),
            apply(two, &[TopologyChange::SetWeight { node: node_id(2), weight: 0 }]),
            partial,
        ] {
            assert_eq!(assign_replicas(&topology, 1, 1, |_| true), []);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn the_shape_depends_only_on_the_number_of_nodes(wanted in 1..3usize, arrivals in prop::collection::vec(1..5u8, 1..5)) {
            let (mut topology, mut count) = (alone(), 1);
            for arrived in arrivals {
                topology = settle(join(topology, count + 1..=count + arrived), wanted);
                count += arrived;
                let sizes = sizes(&topology);
                prop_assert_eq!(sizes.len(), (usize::from(count) / (wanted + 1)).max(1));
                prop_assert!(sizes[0] > wanted || sizes.len() == 1);
                prop_assert_eq!(topology.broken_invariant(), None);
            }
        }

        #[test]
        fn six_nodes_in_three_zones_share_no_zone_within_a_shard(zones in Just(b"aabbcc".to_vec()).prop_shuffle()) {
            let place = |(number, zone): (u8, &u8)| TopologyChange::SetProfile {
                node: node_id(number),
                profile: Profile { zone: zone.to_string(), ..Profile::default() },
            };
            let changes: Vec<_> = (1..).zip(&zones).map(place).collect();
            let formed = settle(apply(join(alone(), 2..=6), &changes), 1);
            let zone = |id| &formed.node(id).unwrap().profile.zone;
            prop_assert!(formed.shards().iter().all(|shard| zone(shard.primary.node) != zone(shard.replicas[0])));
        }
    }
}
