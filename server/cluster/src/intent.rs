//! Drains, removals and weights: what an operator has asked for, and how the metadata leader gets there.
//!
//! A [`Request`] becomes one proposal that only stores facts, so it is accepted whole or changes nothing, and needs no
//! client afterwards. [`next_steps`] derives the work from those facts alone, so a new leader continues it. Both are
//! planned outside the log; the revision in `topology/intent` puts their proposals in one order.

mod progress;
mod reconcile;
mod request;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use nuthatch_proto::ids::NodeId;

pub use self::reconcile::{Step, is_pending, next_steps};
pub(crate) use self::request::RECENT_REMOVALS;
pub use self::request::{Plan, Request};
use crate::topology::{Grant, Rejected, Shard, Topology};

fn shard_of(topology: &Topology, node: NodeId) -> Result<&Shard, String> {
    topology.shard_of(node).ok_or_else(|| Rejected::UnknownNode(node).to_string())
}

/// The members of a shard that are not being removed.
fn remaining(topology: &Topology, shard: &Shard) -> Vec<NodeId> {
    shard.members().filter(|node| !topology.is_being_removed(*node)).collect()
}

/// The error for a member whose shard has no other usable copy.
pub fn last_copy(node: NodeId) -> String {
    format!(
        "{}. Wait for one, or drain the whole shard (--shard, or SHARD in the command)",
        Rejected::LastCopy(node)
    )
}

/// The copies that can stand in for a member, best first. The error says why there is none.
pub fn successors(topology: &Topology, node: NodeId) -> Result<Vec<Grant>, String> {
    let (shard, mut staying) = (shard_of(topology, node)?, Vec::from_iter(topology.staying(node)));
    if staying.is_empty() {
        return Err(last_copy(node));
    }
    if shard.primary.node == node {
        let priorities = topology.priorities(shard);
        staying.retain(|member| priorities.rank(member.node).is_some());
        staying.sort_by_key(|member| Reverse(priorities.rank(member.node)));
    }
    if staying.is_empty() {
        return Err(format!(
            "ERR No in-sync replica of node {node} allows automatic failover. Send CLUSTER FAILOVER to one first"
        ));
    }
    Ok(staying)
}
