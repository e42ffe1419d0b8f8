//! The single vote of a cluster that consists of a primary and its replica.
//!
//! The primary needs a commit to go on without an in-sync replica. So the primary must be the voter, or the replica's death would
//! stop it. The planner in `membership` moves the vote; whatever relies on the result waits for it here.

use crate::topology::{Node, RaftId, Role, Shard, Topology, TopologyChange};

/// The shard and its replica, if these two nodes are the whole cluster.
fn sole_shard(topology: &Topology) -> Option<(&Shard, &Node)> {
    let [shard] = topology.shards() else { return None };
    let [replica] = shard.replicas[..] else { return None };
    Some((shard, topology.node(replica)?))
}

/// The node that should have the only vote. A primary that has failed or restarted is about to be replaced, and is not preferred.
pub fn preferred_voter(topology: &Topology) -> Option<RaftId> {
    let (shard, _) = sole_shard(topology)?;
    let primary = topology.node(shard.primary.node)?;
    topology.is_running(shard.primary).then_some(primary.raft_id)
}

/// Whether the replica is still in the Raft group, so that the primary may be unable to commit without it.
pub fn is_moving(topology: &Topology) -> bool {
    let is_in_group = sole_shard(topology).is_some_and(|(_, replica)| replica.role != Role::Watcher);
    // A forgotten voter that is down can hold up the planner for long.
    is_in_group && topology.departing().is_empty()
}

/// Whether the primary must not propose that change yet. A replica that joined the in-sync set with its vote could not be taken
/// out again if it died.
pub fn holds_back(topology: &Topology, change: &TopologyChange) -> bool {
    matches!(change, TopologyChange::GrowIsr { .. }) && is_moving(topology)
}
