//! Tests of real server processes: `cargo test --test process`.
//!
//! The node's manifest declares this target, so that it tests the `nuthatch` binary and builds no simulator.

mod admission;
mod backup;
mod client;
#[cfg(target_os = "linux")]
mod clocks;
mod cluster;
mod cluster_options;
mod compatibility;
mod connections;
mod copies;
mod cpu_weights;
mod database_memory;
mod databases;
mod dev;
mod disaster;
mod durability;
mod endpoints;
mod failover;
mod following_redis;
mod forming;
mod functions;
mod http;
mod inspection;
mod large_requests;
mod large_values;
#[cfg(target_os = "linux")]
mod lifecycle;
mod listeners;
mod memory;
mod module_types;
mod moving_in;
mod persistence;
mod placement;
mod planned_failover;
mod proxy;
mod replica_reads;
mod restarts;
mod scripts;
mod sentinel;
mod service;
mod single_layout;
mod standby;
mod standby_cli;
mod standby_roles;
mod stopping;
mod subcommands;
mod tls;
mod tracking;
mod users;
mod versions;

use nuthatch_harness::{Server, eventually};

const SERVER: &str = env!("CARGO_BIN_EXE_nuthatch");

/// Forms a cluster whose first node has all slots. With three nodes or more, waits until it can lose one.
fn join<const N: usize>(nodes: [Server; N]) -> [Server; N] {
    nodes[0].ok("CLUSTER ADDSLOTSRANGE 0 16383");
    nodes[1..].iter().for_each(|node| node.meet(&nodes[0]));
    eventually("all nodes know each other", || nodes.iter().all(|node| node.signature().len() == N));
    let may_lose_one = |node: &Server| {
        node.cluster_info("cluster_metadata_voters").parse().is_ok_and(|voters: u8| voters >= 3)
    };
    eventually("three nodes vote", || N < 3 || nodes.iter().all(may_lose_one));
    nodes
}

/// Starts a primary with all slots, its replica, and `N - 2` nodes without slots.
fn shard<const N: usize>(options: &[&str]) -> [Server; N] {
    let nodes = join([(); N].map(|()| Server::start(SERVER, options)));
    nodes[1].replicate(&nodes[0]);
    nodes
}
