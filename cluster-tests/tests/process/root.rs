//! The slow tier's tests of real server processes: `cargo test --test process`.
//!
//! The node's manifest declares this target, so that it tests the `nuthatch` binary and builds no simulator.

#[macro_use(simulate)]
extern crate nuthatch_harness;

mod admission;
mod back_pressure;
mod backup;
mod balancing;
mod client;
#[cfg(target_os = "linux")]
mod clocks;
mod cluster;
mod cluster_options;
mod compatibility;
mod compression;
mod confirmed_writes;
mod connections;
mod copies;
mod cpu_weights;
mod database_memory;
mod databases;
mod defaults;
mod dev;
mod disaster;
mod drop_in;
mod durability;
mod endpoints;
mod failover;
mod floods;
mod following_redis;
mod forming;
#[cfg(target_os = "linux")]
mod full_cache;
mod full_stop;
mod functions;
mod healthy_shards;
mod http;
mod inspection;
mod joining;
mod large_requests;
mod large_values;
#[cfg(target_os = "linux")]
mod lifecycle;
mod listeners;
mod memcached;
mod memory;
mod memory_limit;
mod module_types;
mod moving_in;
mod parallel_apply;
mod persistence;
mod placement;
mod planned_failover;
mod preset;
mod proxy;
mod replica_order;
mod replica_reads;
mod request_memory;
mod restarts;
mod scripts;
mod search;
mod sentinel;
mod service;
mod simulation;
mod single_layout;
mod slow_commands;
#[cfg(target_os = "linux")]
mod slow_snapshots;
mod small_nodes;
mod snapshot_memory;
mod stalls;
mod standalone;
mod standby;
mod standby_cli;
mod standby_roles;
mod stopping;
mod subcommands;
mod tenants;
mod tls;
mod tracking;
mod two_nodes;
mod users;
mod versions;
mod waits;

use std::fs;
use std::path::Path;

use nuthatch_harness::{Cluster, Server, Shape};

/// `.ci/run` names an optimised server. Optimising these tests with it would take minutes, and gain seconds.
const SERVER: &str = match option_env!("NUTHATCH_TEST_SERVER") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_nuthatch"),
};

/// The error of a change while the metadata group elects a leader. The change may have been applied.
const ELECTION: &[&str] = &["change may still be"];

/// Forms a healthy cluster: the primaries, then the replicas, then nodes without slots.
#[track_caller]
fn form<const N: usize>(nodes: [Server; N], shards: usize, replicas: usize) -> [Server; N] {
    Cluster::form(nodes.into(), Shape::Sharded { shards, replicas })
        .expect("the nodes form a cluster")
        .into_array()
}

/// Forms a cluster whose first node has all slots.
#[track_caller]
fn join<const N: usize>(nodes: [Server; N]) -> [Server; N] {
    form(nodes, 1, 0)
}

/// Starts nodes that have not met.
fn blank<const N: usize>(options: &[&str]) -> [Server; N] {
    std::array::from_fn(|_| Server::start(SERVER, options))
}

/// Starts a primary with all slots, its replica in sync, and `N - 2` nodes without slots.
#[track_caller]
fn shard<const N: usize>(options: &[&str]) -> [Server; N] {
    form(blank(options), 1, 1)
}

/// Waits until a field of `CLUSTER INFO` has that value at every node.
#[track_caller]
fn await_everywhere(nodes: &[Server], field: &str, value: &str) {
    for node in nodes {
        node.await_text("CLUSTER INFO", &format!("{field}:{value}\r\n"));
    }
}

fn copy_directory(from: impl AsRef<Path>, to: &Path) {
    fs::create_dir_all(to).expect("a writable directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("a readable entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("a readable file");
        }
    }
}
