//! A replicated cluster under measurement, formed with the commands that Redis, Valkey and Nuthatch have in common.

use std::io;
use std::net::SocketAddr;

use nuthatch_harness::{Cluster, Shape};

use crate::server::{Server, ServerSpec};

/// Starts the nodes, primaries first, and waits until every replica is in sync. The slots are split evenly, in order.
pub fn start(spec: &ServerSpec, cpus: &str, shards: usize, replicas_each: usize) -> io::Result<Vec<Server>> {
    let spec = spec.with("--cluster-enabled yes --repl-diskless-sync-delay 0");
    let mut nodes = (0..shards * (1 + replicas_each))
        .map(|_| Server::spawn(&spec, cpus))
        .collect::<io::Result<Vec<_>>>()?;
    for node in &mut nodes {
        node.wait_until_ready()?;
    }
    form(&nodes, Shape::Sharded { shards, replicas: shards * replicas_each })?;
    Ok(nodes)
}

pub(crate) fn form(nodes: &[Server], shape: Shape) -> io::Result<()> {
    let addresses = nodes.iter().map(|node| SocketAddr::from(([127, 0, 0, 1], node.port)));
    Cluster::form(addresses.collect(), shape).map(drop)
}

/// Waits until a replica has its primary's data.
pub fn wait_for_sync(replica: &Server) -> io::Result<()> {
    replica.wait_for("INFO replication", |info| info.contains("master_link_status:up"))
}
