//! Forms the one shard of the single layout: every member but the witnesses holds a copy.

use nuthatch_proto::ids::NodeId;
use nuthatch_proto::slot::Slot;

use crate::rebalance::is_served;
use crate::topology::{Shard, SlotRange, Topology, TopologyChange};

/// The changes that give one shard all slots, and make the other members its replicas.
pub fn form_single_shard(topology: &Topology, responds: impl Fn(NodeId) -> bool) -> Vec<TopologyChange> {
    let holds_data = |id: &NodeId| topology.node(*id).is_some_and(|node| !node.witness);
    let is_up = |shard: &&Shard| {
        is_served(topology, shard) && holds_data(&shard.primary.node) && responds(shard.primary.node)
    };
    // A shard with replicas may have had the slots before, and then still has their keys.
    let rank = |shard: &&Shard| {
        let priority = topology.node(shard.primary.node).map_or(0, |node| node.profile.priority);
        (shard.replicas.is_empty(), priority == 0, priority)
    };
    let owner = Slot::all().next().and_then(|slot| topology.owner(slot));
    let chosen = owner.or_else(|| {
        topology.shards().iter().filter(|shard| !shard.replicas.is_empty() || is_up(shard)).min_by_key(rank)
    });
    let Some(shard) = chosen.filter(is_up) else { return Vec::new() };
    let primary = shard.primary.node;
    let others = topology.shards().iter().filter(|other| other.id != shard.id);
    let joiners = others.flat_map(|other| other.replicas.iter().copied().chain([other.primary.node]));
    let slots =
        owner.is_none().then(|| TopologyChange::AddSlots { node: primary, ranges: vec![SlotRange::ALL] });
    joiners.filter(holds_data).map(|node| TopologyChange::Replicate { node, primary }).chain(slots).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::Role;
    use crate::topology::arbitrary::{after, alone, joiner, node_id};

    #[test]
    fn all_members_but_witnesses_end_up_in_one_shard() {
        let mut topology =
            after(&alone(), &TopologyChange::SetWitness { node: node_id(1), witness: true }).unwrap();
        for numbers in [[2, 3], [4, 5]] {
            let joins = numbers.map(|number| TopologyChange::Join {
                joiner: joiner(number, Vec::new()),
                role: Role::Watcher,
            });
            topology = joins.iter().fold(topology, |topology, join| after(&topology, join).unwrap());
            for change in form_single_shard(&topology, |_| true) {
                topology = after(&topology, &change).unwrap();
            }
            assert_eq!(form_single_shard(&topology, |_| true), []);
        }
        let [(slots, shard)] = topology.ranges()[..] else { panic!("the slots are split") };
        assert_eq!(
            (slots, Vec::from_iter(shard.members())),
            (SlotRange::ALL, [2, 3, 4, 5].map(node_id).to_vec())
        );
    }
}
