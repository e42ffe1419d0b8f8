//! Members that were told that they may go, and so may be ended at any moment.
//!
//! That another copy stays is checked by the change that lets one go: of two that ask at once, the log refuses the second. It holds
//! for one life of the member in its shard, or until that is given a weight.

use nuthatch_proto::ids::NodeId;

use super::super::{Grant, Node, NodeState, Rejected, Topology};

impl Topology {
    /// The other members of a node's shard that are in sync, active, and neither drained nor being removed.
    pub(crate) fn staying(&self, node: NodeId) -> impl Iterator<Item = Grant> {
        let stays = move |other: &Node| {
            let is_leaving = self.is_drained(other) || self.is_being_removed(other.id);
            other.id != node && other.state == NodeState::Active && !is_leaving
        };
        let members = self.shard_of(node).into_iter().flat_map(|shard| shard.isr.iter().copied());
        members.filter(move |member| {
            self.registered(member.node) == Some(*member) && self.node(member.node).is_some_and(stays)
        })
    }

    fn is_drained(&self, node: &Node) -> bool {
        let life = Grant { node: node.id, incarnation: node.incarnation };
        self.shard(node.shard).is_some_and(|shard| shard.is_drained(life))
    }

    pub(super) fn drain(&mut self, id: NodeId) -> Result<(), Rejected> {
        let (node, shard) = self.node(id).zip(self.shard_of(id)).ok_or(Rejected::UnknownNode(id))?;
        if self.has_slots(shard.id) && self.staying(id).next().is_none() {
            return Err(Rejected::LastCopy(id));
        }
        let is_leaving = self.node(shard.primary.node).is_some_and(|primary| self.is_drained(primary));
        if is_leaving && self.has_slots(shard.id) && !self.is_drained(node) {
            return Err(Rejected::PrimaryDrained(shard.primary.node));
        }
        let (life, shard) = (Grant { node: id, incarnation: node.incarnation }, shard.id);
        if !self.is_drained(node) {
            self.undrain(id);
            self.shard_mut(shard)?.drained.push(life);
        }
        Ok(())
    }

    pub(super) fn undrain(&mut self, id: NodeId) {
        self.shards.iter_mut().for_each(|shard| shard.drained.retain(|life| life.node != id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::arbitrary::{after, alone, joiner, node_id};
    use crate::topology::{Role, TopologyChange as Change};

    /// Node 1 with all slots, and the others in sync with it.
    fn copies(count: u8) -> Result<Topology, Rejected> {
        (2..=count).try_fold(after(&alone(), &Change::AssignByRing)?, |topology, number| {
            let (node, joiner) = (node_id(number), joiner(number, Vec::new()));
            let topology = after(&topology, &Change::Join { joiner, role: Role::Watcher })?;
            let topology = after(&topology, &Change::Replicate { node, primary: node_id(1) })?;
            let (replica, shard) = topology.node(node).zip(topology.shard_of(node)).expect("it is a member");
            let (epoch, isr_version, by) = (shard.epoch, shard.isr_version, shard.primary);
            let member = Grant { node, incarnation: replica.incarnation };
            after(&topology, &Change::GrowIsr { shard: shard.id, epoch, isr_version, by, member })
        })
    }

    fn drain(topology: &Topology, node: NodeId) -> Result<Topology, Rejected> {
        after(topology, &Change::Drain { node })
    }

    #[test]
    fn no_heir_may_go_before_a_drained_primary_has_handed_over() -> Result<(), Rejected> {
        let [primary, replica] = [1, 2].map(node_id);
        assert!(drain(&drain(&copies(3)?, primary)?, replica).is_err());
        [replica, primary, replica]
            .into_iter()
            .try_fold(copies(3)?, |topology, node| drain(&topology, node))
            .map(drop)
    }

    #[test]
    fn the_second_of_two_copies_is_refused_until_the_first_is_taken_back() -> Result<(), Rejected> {
        for [first, second] in [[1, 2], [2, 1]].map(|order| order.map(node_id)) {
            let drained = drain(&drain(&copies(2)?, first)?, first)?;
            let weighed = |weight| after(&drained, &Change::SetWeight { node: first, weight });
            assert_eq!(drain(&drained, second), Err(Rejected::LastCopy(second)));
            assert_eq!(drain(&weighed(0)?, second), Err(Rejected::LastCopy(second)));
            drain(&weighed(100)?, second)?;
        }
        Ok(())
    }
}
