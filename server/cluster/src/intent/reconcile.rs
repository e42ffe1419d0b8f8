//! The leader's next steps towards the stored drains and removals. The slots of drained shards are `rebalance`'s job.

use nuthatch_proto::ids::NodeId;

use super::progress::held_slots;
use super::{remaining, successors};
use crate::rebalance::{is_served, takers};
use crate::topology::{Node, Shard, Topology, TopologyChange, property};

/// Something for the leader to do about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The member.
    pub node: NodeId,
    /// Whether one of its [`successors`] must respond first.
    pub needs_successor: bool,
    /// The proposal that takes it out of its shard. If empty, it fails over to that successor.
    pub changes: Vec<TopologyChange>,
}

/// Whether there are steps to take, now or later.
pub fn is_pending(topology: &Topology) -> bool {
    topology.shards().iter().any(|shard| {
        (shard.is_drained(shard.primary) && topology.has_slots(shard.id))
            || topology.is_dissolving(shard.id)
            || shard.members().any(|node| topology.is_being_removed(node))
    })
}

/// The steps that are possible now; taking one outdates the others. A removal that would leave its shard fewer than
/// `copies` in-sync copies waits for those that are on their way.
pub fn next_steps(topology: &Topology, copies: usize, responds: impl Fn(NodeId) -> bool) -> Vec<Step> {
    let frees_nodes =
        |shard: &Shard| topology.is_dissolving(shard.id) && !remaining(topology, shard).is_empty();
    let expects_nodes = topology.shards().iter().any(frees_nodes);
    let step = |shard: &Shard, node: NodeId| {
        let (is_removed, is_dissolving) = (topology.is_being_removed(node), topology.is_dissolving(shard.id));
        let is_primary = shard.primary.node == node;
        let is_drained_primary = is_primary && shard.is_drained(shard.primary);
        if !(is_removed || is_dissolving || is_drained_primary) {
            return None;
        }
        let has_data = held_slots(topology, &[shard.id]) != (0, 0);
        let mut changes = vec![topology.next_revision()];
        if has_data {
            if is_dissolving && !is_drained_primary {
                return None;
            }
            let staying = successors(topology, node).ok()?.len();
            if is_primary {
                return Some(Step { node, needs_successor: true, changes: Vec::new() });
            }
            let in_sync = |id| shard.isr.iter().any(|member| member.node == id);
            let is_syncing = remaining(topology, shard).into_iter().any(|id| responds(id) && !in_sync(id));
            if in_sync(node) && responds(node) && staying < copies && (expects_nodes || is_syncing) {
                return None;
            }
            // Checks again, in the log, that another copy stays.
            changes.push(TopologyChange::Drain { node });
        }
        changes.push(match is_removed {
            // Running voters leave one at a time.
            true if responds(node) && !topology.departing().is_empty() => return None,
            true => {
                let mut others = topology.shards().iter().map(|other| other.primary.node);
                TopologyChange::Forget { node, by: others.find(|other| *other != node)? }
            }
            false if is_dissolving => {
                TopologyChange::Replicate { node, primary: new_primary(topology, node)? }
            }
            false => return None,
        });
        Some(Step { node, needs_successor: has_data, changes })
    };
    // Replicas first, so that an empty shard needs no new primary in between.
    let members = topology
        .shards()
        .iter()
        .flat_map(|shard| shard.replicas.iter().chain([&shard.primary.node]).map(move |node| (shard, *node)));
    members.filter_map(|(shard, node)| step(shard, node)).collect()
}

/// The primary of the smallest shard, preferably one without a copy near the node.
fn new_primary(topology: &Topology, node: NodeId) -> Option<NodeId> {
    let node = topology.node(node)?;
    let machine = |one: &Node| property::machine(topology, one.id).unwrap_or(&one.address.host).to_owned();
    let open = takers(topology).filter(|shard| shard.weight > 0 && is_served(topology, shard));
    let best = open.min_by_key(|shard| {
        let members = remaining(topology, shard);
        let others = members.iter().filter_map(|id| topology.node(*id));
        let in_zone = others.clone().filter(|other| other.profile.zone == node.profile.zone).count();
        (members.len(), in_zone, others.filter(|other| machine(other) == machine(node)).count())
    });
    Some(best?.primary.node)
}
