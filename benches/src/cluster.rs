//! A replicated cluster under measurement, formed with the commands that Redis, Valkey and Nuthatch have in common.

use std::io;

use nuthatch_harness::wait_until;
use nuthatch_proto::slot::SLOT_COUNT;

use crate::server::{Server, ServerSpec};

/// Each has one replica.
pub const PRIMARIES: usize = 3;

/// Starts all nodes on one CPU, primaries first, and waits until every replica is in sync.
pub fn start(spec: &ServerSpec, cpu: usize) -> io::Result<Vec<Server>> {
    let spec = spec.with(&["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]);
    let nodes = (0..2 * PRIMARIES).map(|_| Server::start(&spec, cpu)).collect::<io::Result<Vec<_>>>()?;
    let (primaries, replicas) = nodes.split_at(PRIMARIES);
    let until = |what: &str, holds: &dyn Fn() -> bool| match wait_until(holds) {
        true => Ok(()),
        false => Err(io::Error::other(format!("{}: timed out waiting until {what}", spec.name))),
    };
    let says = |node: &Server, line: &str, text: &str| node.ask(line).is_ok_and(|reply| reply.contains(text));

    for (index, primary) in primaries.iter().enumerate() {
        let [first, end] = [index, index + 1].map(|part| usize::from(SLOT_COUNT) * part / PRIMARIES);
        primary.ask(&format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1))?;
    }
    for node in &nodes[1..] {
        node.ask(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].port))?;
    }
    for (replica, primary) in replicas.iter().zip(primaries) {
        let replicate = format!("CLUSTER REPLICATE {}", primary.ask("CLUSTER MYID")?);
        until("a replica knows its primary", &|| says(replica, &replicate, "OK"))?;
    }
    let is_linked = |node| says(node, "INFO replication", "master_link_status:up");
    until("the replicas are in sync", &|| replicas.iter().all(is_linked))?;
    // The load generator learns the roles from the first node.
    let knows_roles =
        || nodes[0].ask("CLUSTER NODES").is_ok_and(|all| all.matches("slave").count() == PRIMARIES);
    let is_ok = |node| says(node, "CLUSTER INFO", "cluster_state:ok");
    until("the cluster is up", &|| knows_roles() && nodes.iter().all(is_ok))?;
    Ok(nodes)
}
