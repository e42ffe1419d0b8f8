//! The properties that mark a shard's import as incomplete.
//!
//! `ops/import` sets and clears them. While a shard has one, it answers reads with LOADING.

use nuthatch_cluster::topology::{Property, Topology, TopologyChange, property};
use nuthatch_proto::ids::{NodeId, ShardId};

/// Whether the shard of that node has a part only of what it takes in.
pub(crate) fn has_part(topology: &Topology, node: NodeId) -> bool {
    topology.node(node).is_some_and(|node| property::partial_imports(topology, node.shard).next().is_some())
}

/// The changes that take a shard's marks away.
pub(crate) fn unmark(topology: &Topology, shard: ShardId) -> Vec<TopologyChange> {
    let marks = property::partial_imports(topology, shard);
    marks.map(|index| Property::PartialImport(shard, index, false).into()).collect()
}
