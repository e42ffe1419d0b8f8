//! Whether a member can stop now without an outage that waiting for other members would avoid.

use nuthatch_proto::ids::NodeId;

use crate::topology::{Grant, Node, Role, Topology};

/// Why the cluster cannot spare this member at the moment. A shard without replicas has nothing to wait for.
pub fn reason_to_stay(topology: &Topology, id: NodeId) -> Option<&'static str> {
    // A silent node leaves its in-sync set long before it is declared failed.
    let is_up = |node: &&Node| {
        let grant = Grant { node: node.id, incarnation: node.incarnation };
        topology.is_running(grant)
            && (node.witness || topology.shard_of(node.id).is_some_and(|shard| shard.is_in_sync(grant)))
    };
    let (me, shard) = (topology.node(id).filter(is_up)?, topology.shard_of(id)?);
    let copies = shard.members().filter_map(|id| topology.node(id)).filter(is_up).count();
    if copies == 1 && !shard.replicas.is_empty() && topology.has_slots(shard.id) {
        return Some("it has the last in-sync copy of its shard");
    }
    let voters = topology.nodes().filter(|node| node.role == Role::Voter);
    let (all, up) = (voters.clone().count(), voters.filter(is_up).count());
    (me.role == Role::Voter && up < all && up == all / 2 + 1).then_some("the majority needs its vote")
}

#[cfg(test)]
mod tests {
    use super::super::tests::{apply, cluster};
    use super::*;
    use crate::internal::TopologyChange;
    use crate::topology::NodeState;
    use crate::topology::arbitrary::node_id;

    #[test]
    fn only_the_last_copy_of_a_replicated_shard_stays() {
        let (whole, node) = (cluster("ab ab a"), node_id(11));
        let stays =
            |topology: &Topology| [10, 11, 20, 30].map(|n| reason_to_stay(topology, node_id(n)).is_some());
        assert_eq!(stays(&whole), [false; 4]);
        let incarnation = whole.node(node).unwrap().incarnation;
        let degraded =
            apply(whole, &[TopologyChange::SetState { node, incarnation, state: NodeState::Failed }]);
        assert_eq!(stays(&degraded), [true, false, false, false]);
    }
}
