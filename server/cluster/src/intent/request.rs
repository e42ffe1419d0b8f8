//! Checks an operator's request, and turns it into one proposal. A dry run makes the same plan and drops it.

use nuthatch_proto::ids::{NodeId, ShardId};

use super::{remaining, shard_of, successors};
use crate::rebalance::takers;
use crate::ring::USUAL_WEIGHT;
use crate::topology::{Layout, Property, Shard, Topology, TopologyChange, property};

/// The setting that lets a repeated command name nodes which have left: `id,host:port,hostname` for each, newest first.
pub(crate) const RECENT_REMOVALS: &str = "recent-removals";
const RECENT_REMOVALS_BYTES: usize = 4096;

/// What an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Makes a member safe to stop. A primary that no replica can replace drains its shard.
    Drain(NodeId),
    /// Moves all slots away from a member's shard.
    DrainShard(NodeId),
    /// Removes members, and optionally reduces the cluster to a number of shards.
    Remove(Vec<NodeId>, Option<usize>),
    /// Ends the drain or removal of members and of their shards.
    Cancel(Vec<NodeId>),
    /// Sets the weight of a member's shard.
    Weight(NodeId, u32),
}

/// An acceptable request.
#[derive(Debug)]
pub struct Plan {
    /// The proposal. Empty if the request is stored already.
    pub changes: Vec<TopologyChange>,
    /// The topology after it.
    pub after: Topology,
    /// The members that rely on one of their [`successors`]. The caller checks that one responds.
    pub replaced: Vec<NodeId>,
    /// The shards that give up all their slots.
    pub emptied: Vec<ShardId>,
}

pub(super) fn drains_shard(topology: &Topology, node: NodeId) -> bool {
    let own = topology.shard_of(node).filter(|shard| shard.primary.node == node);
    own.is_some_and(|shard| shard.replicas.is_empty() || !topology.has_slots(shard.id))
}

impl Plan {
    /// The proposal for a request, or the error for the client. `replicas` is the wanted number per shard.
    pub fn new(request: &Request, topology: &Topology, replicas: usize) -> Result<Self, String> {
        let mut plan =
            Self { changes: Vec::new(), after: topology.clone(), replaced: Vec::new(), emptied: Vec::new() };
        match request {
            &Request::Drain(node) if !drains_shard(topology, node) => {
                plan.replace(node)?;
                plan.add(TopologyChange::Drain { node })?;
            }
            &Request::Drain(node) | &Request::DrainShard(node) => plan.empty(shard_of(topology, node)?)?,
            Request::Remove(nodes, shards) => plan.remove(topology, nodes, *shards, replicas)?,
            Request::Cancel(nodes) => nodes.iter().try_for_each(|node| plan.cancel(*node))?,
            &Request::Weight(node, weight) => {
                if weight > 0 && topology.is_dissolving(shard_of(topology, node)?.id) {
                    return Err(format!(
                        "ERR The shard is being removed. Send CLUSTER NODE CANCEL {node} first"
                    ));
                }
                plan.weigh(node, weight)?;
            }
        }
        plan.check_takers()?;
        // An unchanged weight still ends a drain, which this node may not have heard of yet.
        let always = matches!(request, Request::Cancel(_) | Request::Weight(..));
        if !always && plan.changes.iter().all(|change| topology.satisfies(change)) {
            plan.changes.clear();
        } else {
            plan.add(topology.next_revision())?;
        }
        Ok(plan)
    }

    fn add(&mut self, change: TopologyChange) -> Result<(), String> {
        self.after =
            self.after.apply(self.after.applied(), &change).map_err(|rejected| rejected.to_string())?;
        self.changes.push(change);
        Ok(())
    }

    fn replace(&mut self, node: NodeId) -> Result<(), String> {
        if self.after.has_slots(shard_of(&self.after, node)?.id) {
            successors(&self.after, node)?;
            self.replaced.push(node);
        }
        Ok(())
    }

    fn weigh(&mut self, node: NodeId, weight: u32) -> Result<(), String> {
        let &Shard { id, weight: former, .. } = shard_of(&self.after, node)?;
        if (former == 0) != (weight == 0) {
            self.add(Property::FormerWeight(id, (weight == 0).then_some(former)).into())?;
        }
        self.add(TopologyChange::SetWeight { node, weight })
    }

    fn empty(&mut self, shard: &Shard) -> Result<(), String> {
        self.emptied.push(shard.id);
        self.weigh(shard.primary.node, 0)
    }

    fn dissolve(&mut self, shard: &Shard) -> Result<(), String> {
        self.empty(shard)?;
        self.add(Property::Dissolving(shard.id, true).into())
    }

    fn check_takers(&self) -> Result<(), String> {
        let may_migrate = self.after.layout() == Layout::Sharded;
        let takes = |shard: &Shard| {
            shard.weight > 0 && !shard.is_offline() && (may_migrate || self.after.has_slots(shard.id))
        };
        match self.emptied.is_empty() || takers(&self.after).any(takes) {
            true => Ok(()),
            false => Err("ERR No other shard could take the slots".to_owned()),
        }
    }

    fn cancel(&mut self, node: NodeId) -> Result<(), String> {
        let (shard, mut members) = (shard_of(&self.after, node)?.clone(), vec![node]);
        if self.after.is_dissolving(shard.id) {
            self.add(Property::Dissolving(shard.id, false).into())?;
            members = shard.members().collect();
        }
        members.retain(|member| self.after.is_being_removed(*member));
        for member in members {
            self.add(Property::Removing(member, false).into())?;
        }
        let former = property::former_weight(&self.after, shard.id);
        self.weigh(node, if shard.weight > 0 { shard.weight } else { former.unwrap_or(USUAL_WEIGHT) })
    }

    fn remove(
        &mut self,
        before: &Topology,
        nodes: &[NodeId],
        shards: Option<usize>,
        replicas: usize,
    ) -> Result<(), String> {
        let mut marked = Vec::new();
        for &node in nodes {
            if !before.is_forgotten(node) && !self.after.is_being_removed(node) {
                marked.push((node, shard_of(before, node)?));
                self.add(Property::Removing(node, true).into())?;
            }
        }
        for shard in before.shards().iter().filter(|shard| shard.members().any(|node| nodes.contains(&node)))
        {
            let may_get_members = shards.is_some() && before.has_slots(shard.id);
            if before.is_dissolving(shard.id)
                || (remaining(&self.after, shard).is_empty() && !may_get_members)
            {
                self.dissolve(shard)?;
            }
        }
        if let Some(shards) = shards {
            self.reduce(before, shards, replicas)?;
        }
        for &(node, shard) in &marked {
            if !self.after.is_dissolving(shard.id) && !remaining(&self.after, shard).is_empty() {
                self.replace(node)?;
            }
        }
        self.remember(before, marked.iter().map(|(node, _)| *node))
    }

    /// Dissolves the shards that cost least to give up, until `count` are left.
    fn reduce(&mut self, before: &Topology, count: usize, replicas: usize) -> Result<(), String> {
        let mut kept: Vec<_> = takers(before).filter(|shard| !self.after.is_dissolving(shard.id)).collect();
        let Some(surplus) = kept.len().checked_sub(count) else {
            return Err(format!("ERR Cannot keep {count} shards: the cluster has {}", kept.len()));
        };
        kept.sort_by_cached_key(|shard| {
            let (members, slots) = (remaining(&self.after, shard).len(), before.slots_of(shard.id).count());
            (shard.weight > 0 && slots > 0, members, slots)
        });
        kept.drain(..surplus).try_for_each(|shard| self.dissolve(shard))?;
        // A shard that loses all its members needs surplus replicas of the others.
        let nodes: usize = takers(before).map(|shard| remaining(&self.after, shard).len()).sum();
        let can_refill = replicas > 0 && nodes / replicas.saturating_add(1) >= count;
        if !can_refill && kept.iter().any(|shard| remaining(&self.after, shard).is_empty()) {
            return Err(format!(
                "ERR A shard would have no node: {nodes} remain for {count} shards with cluster-replicas {replicas}"
            ));
        }
        Ok(())
    }

    fn remember(&mut self, before: &Topology, nodes: impl Iterator<Item = NodeId>) -> Result<(), String> {
        let new = nodes.filter_map(|id| before.node(id)).map(|node| {
            format!("{},{}:{},{}", node.id, node.address.host, node.address.port, node.address.hostname)
        });
        let old = property::recent_removals(before);
        let mut bytes = 0;
        let fits = |entry: &String| {
            bytes += entry.len() + 1;
            bytes <= RECENT_REMOVALS_BYTES
        };
        self.add(Property::RecentRemovals(new.chain(old).take_while(fits).collect()).into())
    }
}
