//! The released functions that plan changes.

use nuthatch_proto::ids::{NodeId, ShardId};

use super::change::{TopologyChange, released};
use crate::intent::Request;
use crate::internal::{self, Property, TopologyChange as Current};
use crate::placement::Swap;
use crate::rebalance::Order;
use crate::replication::durability::Policy;
use crate::replication::message::Change;
use crate::standby::pair::Pair;
use crate::topology::{ClusterVersion, Ports, ProcessId, Topology};

fn all_released(changes: Vec<Current>) -> Vec<TopologyChange> {
    changes.into_iter().map(released).collect()
}

/// An acceptable request.
#[derive(Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The proposal. Empty if the request is stored already.
    pub changes: Vec<TopologyChange>,
    /// The topology after it.
    pub after: Topology,
    /// The members that rely on one of their [`successors`](crate::intent::successors). The caller checks that one responds.
    pub replaced: Vec<NodeId>,
    /// The shards that give up all their slots.
    pub emptied: Vec<ShardId>,
}

impl Request {
    /// The proposal for this request, or the error for the client. `replicas` is the wanted number per shard.
    pub fn plan(&self, topology: &Topology, replicas: usize) -> Result<Plan, String> {
        let internal::Plan { changes, after, replaced, emptied } =
            internal::Plan::new(self, topology, replicas)?;
        Ok(Plan { changes: all_released(changes), after, replaced, emptied })
    }
}

/// Something for the leader to do about one member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The member.
    pub node: NodeId,
    /// Whether one of its [`successors`](crate::intent::successors) must respond first.
    pub needs_successor: bool,
    /// The proposal that takes it out of its shard. If empty, it fails over to that successor.
    pub changes: Vec<TopologyChange>,
}

/// The steps that are possible now; taking one outdates the others. A removal that would leave its shard fewer than
/// `copies` in-sync copies waits for those that are on their way.
pub fn next_steps(topology: &Topology, copies: usize, responds: impl Fn(NodeId) -> bool) -> Vec<Step> {
    let convert = |internal::Step { node, needs_successor, changes }| Step {
        node,
        needs_successor,
        changes: all_released(changes),
    };
    internal::next_steps(topology, copies, responds).into_iter().map(convert).collect()
}

/// The changes that bring every shard to `wanted` replicas, as far as the nodes allow. No shard falls below `min_copies`
/// in-sync copies.
pub fn assign_replicas(
    topology: &Topology,
    wanted: usize,
    min_copies: usize,
    responds: impl Fn(NodeId) -> bool,
) -> Vec<TopologyChange> {
    all_released(internal::assign_replicas(topology, wanted, min_copies, responds))
}

/// The changes that give one shard all slots, and make the other members its replicas.
pub fn form_single_shard(topology: &Topology, responds: impl Fn(NodeId) -> bool) -> Vec<TopologyChange> {
    all_released(internal::form_single_shard(topology, responds))
}

impl Swap<'_> {
    /// The changes, to be proposed together.
    pub fn changes(&self) -> Vec<TopologyChange> {
        all_released(Current::swap(self))
    }
}

impl Order {
    /// The change that gives an order, or ends it.
    pub fn change(order: Option<Self>) -> TopologyChange {
        released(Property::RebalanceOrder(order).into())
    }
}

impl Pair {
    /// The change that commits it.
    pub fn change(&self) -> TopologyChange {
        released(Property::Pair(*self).into())
    }
}

impl Policy {
    /// The changes that have all go by this, where it is not the default and the cluster has agreed on nothing.
    pub fn unagreed(self, topology: &Topology) -> Vec<TopologyChange> {
        all_released(Current::share_policy(topology, self))
    }
}

impl Change {
    /// The change of that shard.
    pub fn of_shard(self, shard: ShardId) -> TopologyChange {
        released(Current::of_shard(shard, self))
    }
}

impl Ports {
    /// The changes that publish these as the member's ports; none if the topology has them already.
    pub fn changes(self, topology: &Topology, node: NodeId) -> Vec<TopologyChange> {
        all_released(Current::publish_ports(topology, node, self))
    }
}

impl Topology {
    /// The change that raises the version as far as all members allow, if it can rise. `supported` gives the highest
    /// version that a process has reported.
    pub fn next_version(
        &self,
        supported: impl Fn(ProcessId) -> Option<ClusterVersion>,
    ) -> Option<TopologyChange> {
        Current::next_version(self, supported).map(released)
    }

    /// The change that clears a member's former timeout. The member proposes it once it has followed this topology, or
    /// later ones, for the promise of [`Self::longest_timings`].
    pub fn clear_former_timeout(&self, node: NodeId) -> Option<TopologyChange> {
        Current::clear_former_timeout(self, node).map(released)
    }
}
