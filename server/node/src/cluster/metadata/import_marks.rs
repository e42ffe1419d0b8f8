//! Cluster settings that mark a shard's import as incomplete.
//!
//! `ops/import` sets and clears them. While a shard has one, it answers reads with LOADING.

use std::fmt::Display;

use nuthatch_cluster::topology::{Topology, TopologyChange};
use nuthatch_proto::ids::{NodeId, ShardId};

/// The cluster's settings that say that the shard has a part only.
pub(crate) fn marks(topology: &Topology, shard: ShardId) -> impl Iterator<Item = &str> {
    let prefix = mark(shard, "");
    topology.settings().map(|(key, _)| key).filter(move |key| key.starts_with(&prefix))
}

pub(crate) fn mark(shard: ShardId, transfer: impl Display) -> String {
    format!("import-part {shard} {transfer}")
}

/// Whether the shard of that node has a part only of what it takes in.
pub(crate) fn has_part(topology: &Topology, node: NodeId) -> bool {
    topology.node(node).is_some_and(|node| marks(topology, node.shard).next().is_some())
}

/// The changes that take those marks away.
pub(crate) fn unmark<'a>(marks: impl Iterator<Item = &'a str>) -> Vec<TopologyChange> {
    marks.map(|key| TopologyChange::Config { key: key.to_owned(), value: None }).collect()
}
