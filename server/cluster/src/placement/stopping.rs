//! Whether a member can stop now without an outage that waiting for other members would avoid.

use std::collections::BTreeMap;

use nuthatch_proto::ids::NodeId;

use crate::topology::{Grant, Node, Role, Topology};

/// Why the cluster cannot spare this member at the moment. A shard without replicas has nothing to wait for.
pub fn reason_to_stay(topology: &Topology, id: NodeId) -> Option<&'static str> {
    reason_to_stay_without(topology, id, &[])
}

/// The same as [`reason_to_stay`], once the `exiting` members are gone.
pub fn reason_to_stay_without(topology: &Topology, id: NodeId, exiting: &[NodeId]) -> Option<&'static str> {
    // A silent node leaves its in-sync set long before it is declared failed.
    let is_up = |node: &&Node| {
        let grant = Grant { node: node.id, incarnation: node.incarnation };
        // This node runs, even if it is still marked as failed after a pause.
        (node.id == id || topology.is_running(grant))
            && (node.witness || topology.shard_of(node.id).is_some_and(|shard| shard.is_in_sync(grant)))
    };
    let (me, shard) = (topology.node(id).filter(is_up)?, topology.shard_of(id)?);
    let remains = |node: &&Node| is_up(node) && !exiting.contains(&node.id);
    let copies = shard.members().filter_map(|id| topology.node(id)).filter(remains).count();
    if copies == 1 && !shard.replicas.is_empty() && topology.has_slots(shard.id) {
        return Some("it has the last in-sync copy of its shard");
    }
    let voters = topology.nodes().filter(|node| node.role == Role::Voter);
    let all = voters.clone().count();
    let majority = all / 2 + 1;
    let has_majority = voters.clone().filter(is_up).count() >= majority;
    // Fewer than a majority is a reason too, because the exiting voters may still decide to stay.
    let remaining = voters.filter(remains).count();
    (me.role == Role::Voter && has_majority && remaining < all && remaining <= majority)
        .then_some("the majority needs its vote")
}

/// What a node knows of another member after probing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberStatus {
    /// It answers, and was not told to stop.
    Running,
    /// It was told to stop, and waits for its cluster.
    Stopping,
    /// It has said that it was told to stop, and is about to exit or has exited.
    Exiting,
    /// It gave no notice, and its address refuses connections or leads to another node.
    Exited,
    /// It gave no notice, and may be running behind a partition.
    Silent,
}

/// Whether a node that was told to stop still has a cluster to stay for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterStatus {
    /// This member was not told to stop.
    Running(NodeId),
    /// The missing members may be a running cluster, or return as one.
    Unknown,
    /// All remaining members were told to stop.
    Stopping,
}

/// The cluster is stopping if no member is seen running, and those unaccounted for are neither a majority of the voters nor
/// all of the `others`. A crash accounts for a member only if this node `is_persistent`: otherwise a mistake would lose data.
pub fn cluster_status(
    topology: &Topology,
    me: NodeId,
    others: &BTreeMap<NodeId, MemberStatus>,
    is_persistent: bool,
) -> ClusterStatus {
    let mut is_any_down = false;
    let mut missing_voters = 0;
    for node in topology.nodes().filter(|node| node.id != me) {
        match others.get(&node.id) {
            Some(MemberStatus::Running) => return ClusterStatus::Running(node.id),
            Some(MemberStatus::Stopping | MemberStatus::Exiting) => is_any_down = true,
            Some(MemberStatus::Exited) if is_persistent => is_any_down = true,
            Some(MemberStatus::Exited | MemberStatus::Silent) => {
                missing_voters += usize::from(node.role == Role::Voter)
            }
            // It has joined since the probes.
            None => return ClusterStatus::Unknown,
        }
    }
    if is_any_down && missing_voters <= topology.nodes_in_role(Role::Voter).count() / 2 {
        ClusterStatus::Stopping
    } else {
        ClusterStatus::Unknown
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{apply, cluster};
    use super::*;
    use crate::topology::arbitrary::node_id;
    use crate::topology::{NodeState, TopologyChange};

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

    #[test]
    fn the_last_copy_stays_while_it_is_marked_as_failed() {
        let whole = cluster("ab ab a");
        let failures = [10, 11].map(node_id).map(|node| {
            let incarnation = whole.node(node).unwrap().incarnation;
            TopologyChange::SetState { node, incarnation, state: NodeState::Failed }
        });
        assert!(reason_to_stay(&apply(whole, &failures), node_id(10)).is_some());
    }

    #[test]
    fn a_voter_stays_however_many_others_are_exiting() {
        let voters = [10, 11].map(|n| TopologyChange::SetRole { node: node_id(n), role: Role::Voter });
        let topology = apply(cluster("abc"), &voters);
        let others = [1, 11].map(node_id);
        let stays = |count: usize| reason_to_stay_without(&topology, node_id(10), &others[..count]).is_some();
        assert_eq!([0, 1, 2].map(stays), [false, true, true]);
    }

    #[test]
    fn a_cluster_is_stopping_only_if_no_majority_can_be_running() {
        use MemberStatus::{Exited, Running, Silent, Stopping};
        let voters = [10, 11].map(|n| TopologyChange::SetRole { node: node_id(n), role: Role::Voter });
        let topology = apply(cluster("abc"), &voters);
        // Two voters and a non-voter; the status with and without persistence.
        let cases = [
            ([Stopping, Stopping, Running], [ClusterStatus::Running(node_id(12)); 2]),
            ([Stopping, Silent, Silent], [ClusterStatus::Stopping; 2]),
            ([Silent, Silent, Stopping], [ClusterStatus::Unknown; 2]),
            ([Exited, Silent, Stopping], [ClusterStatus::Stopping, ClusterStatus::Unknown]),
        ];
        for (members, expected) in cases {
            let others = [1, 11, 12].map(node_id).into_iter().zip(members).collect();
            let status = |is_persistent| cluster_status(&topology, node_id(10), &others, is_persistent);
            assert_eq!([true, false].map(status), expected, "{members:?}");
        }
    }

    #[test]
    fn the_only_voter_does_not_take_a_partition_for_a_stop() {
        let others = BTreeMap::from([(node_id(10), MemberStatus::Silent)]);
        assert_eq!(cluster_status(&cluster("a"), node_id(1), &others, true), ClusterStatus::Unknown);
    }
}
