//! A replicated cluster under measurement, formed with the commands that Redis, Valkey and Nuthatch have in common.

use std::io;
use std::net::SocketAddr;

use nuthatch_harness::{Cluster, Shape};

use crate::server::{Server, ServerSpec};

/// Starts the nodes, primaries first, and waits until every replica is in sync. The slots are split evenly, in order.
pub fn start(spec: &ServerSpec, cpus: &str, shards: usize, replicas_each: usize) -> io::Result<Vec<Server>> {
    start_each(&vec![spec; shards * (1 + replicas_each)], cpus, shards)
}

/// The same with a command line for each node.
pub(crate) fn start_each(specs: &[&ServerSpec], cpus: &str, shards: usize) -> io::Result<Vec<Server>> {
    let mut nodes = Vec::new();
    for spec in specs {
        nodes.push(Server::spawn(&spec.with("--cluster-enabled yes --repl-diskless-sync-delay 0"), cpus)?);
    }
    for node in &mut nodes {
        node.wait_until_ready()?;
    }
    form(&nodes, Shape::Sharded { shards, replicas: specs.len() - shards })?;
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
