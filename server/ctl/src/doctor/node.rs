//! The checks of each node, in a cluster or standalone.

use std::net::IpAddr;

use super::Severity::{Critical, Note, Warning};
use super::{Check, check};
use crate::survey::Node;

const CERTIFICATE_NOTICE_SECONDS: u64 = 14 * 24 * 3600;

/// Whether `used` is at least 90% of a limit that is set.
fn is_nearly_full(node: &Node, used: &str, limit: &str) -> bool {
    let numbers = node.info.number::<u64>(used).zip(node.info.number::<u64>(limit));
    numbers.is_some_and(|(used, limit)| limit > 0 && used >= limit - limit / 10)
}

/// A field of INFO, or 0 if the node's release lacks it.
fn bytes(node: &Node, field: &str) -> u64 {
    node.info.number(field).unwrap_or(0)
}

fn is_only_in_memory(node: &Node) -> bool {
    node.config.is("appendonly", "no") && node.config.is("save", "") && !node.is_witness()
}

fn admits_remote_clients(node: &Node) -> bool {
    let is_loopback =
        |word: &str| word.trim_start_matches('-').parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_local = node.config.get("bind").is_some_and(|bind| bind.split(' ').all(is_loopback));
    node.config.is("protected-mode", "no") && !is_local
}

/// The seconds until its first certificate expires.
fn certificate_lifetime(node: &Node) -> Option<u64> {
    let roles = ["server", "client", "ca"].into_iter();
    let loaded = roles.filter(|role| !node.info.is(&format!("tls_{role}_cert_serial"), "none"));
    loaded.filter_map(|role| node.info.number(&format!("tls_{role}_cert_expires_in_seconds"))).min()
}

/// Whether stalls of these causes add up to a second. A cause counts if its latest stall was within the last hour.
fn has_stalled(node: &Node, causes: &[&str]) -> bool {
    let now = node.info.number::<u64>("server_time_usec").unwrap_or(0) / 1_000_000;
    let mut milliseconds = 0_u64;
    for (name, line) in node.info.with_prefix("stalls_") {
        let part = |name| line.split(',').find_map(|part| part.strip_prefix(name)?.parse().ok()).unwrap_or(0);
        if causes.iter().any(|cause| name.ends_with(cause)) && now.saturating_sub(part("latest_time=")) < 3600
        {
            milliseconds = milliseconds.saturating_add(part("ms_sum="));
        }
    }
    milliseconds >= 1000
}

pub(super) const NODE: &[Check<Node>] = &[
    check(
        "join-failing",
        Critical,
        "A node has not joined the cluster of its seeds; `nuthatch status` gives the reason.",
        "Start the seeds, or correct `join`, the credentials or the layout. The node keeps trying.",
        |node| node.info.get("cluster_join_error").is_some(),
    ),
    check(
        "open-to-network",
        Critical,
        "Remote clients are admitted, and the default user has no password.",
        "Set `requirepass`, or turn the default user off and create users.",
        |node| node.is_open == Some(true) && admits_remote_clients(node),
    ),
    check(
        "disk-error",
        Critical,
        "Saving or writing the append log fails.",
        "Free disk space in `dir`. The node's log names the error.",
        |node| {
            let statuses = ["rdb_last_bgsave_status", "aof_last_write_status", "aof_last_bgrewrite_status"];
            statuses.iter().any(|status| node.info.is(status, "err"))
        },
    ),
    check(
        "memory-exhausted",
        Critical,
        "The process is at its `memory-limit` and can free nothing, so it refuses writes or outgrows the limit.",
        "Raise `memory-limit`, or delete keys. `INFO memory` shows where the memory is.",
        |node| node.info.is("memory_state", "exhausted"),
    ),
    check(
        "certificate-expired",
        Critical,
        "A TLS certificate has expired.",
        "Replace the files; the node reloads them.",
        |node| certificate_lifetime(node) == Some(0),
    ),
    check(
        "node-down",
        Warning,
        "A node has failed or does not answer; `nuthatch status` gives the error.",
        "Start it, or run `nuthatch remove` if it is gone for good.",
        |node| node.error.is_some() || node.health == "fail",
    ),
    check(
        "drained",
        Warning,
        "A node is drained, so it reports that it is not ready and its copy of the data does not count.",
        "Restart or remove it, or run `nuthatch drain --cancel`.",
        |node| node.is_draining() && !node.info.is("node_removing", "1"),
    ),
    check(
        "removal-pending",
        Warning,
        "A node is being removed, and is not safe to stop yet.",
        "Repeat `nuthatch remove` to see what it waits for, or run `nuthatch drain --cancel`.",
        |node| node.info.is("node_removing", "1"),
    ),
    check(
        "no-role",
        Warning,
        "A node has neither slots nor a shard with slots to copy, so it is not ready.",
        "Wait a few seconds, and resolve the other findings. Stop the node if it was removed.",
        |node| node.info.is("node_readiness", "joining") && node.info.get("cluster_join_error").is_none(),
    ),
    check(
        "no-password",
        Warning,
        "The default user has no password, so every local process has full access.",
        "Set `requirepass`, or turn the default user off and create users.",
        |node| node.is_open == Some(true) && !admits_remote_clients(node),
    ),
    check(
        "certificate-expiring",
        Warning,
        "A TLS certificate expires within 14 days.",
        "Replace the files; the node reloads them.",
        |node| certificate_lifetime(node).is_some_and(|left| (1..CERTIFICATE_NOTICE_SECONDS).contains(&left)),
    ),
    check(
        "certificate-reload",
        Warning,
        "The TLS files have changed but cannot be loaded, so the next start will fail.",
        "Correct the files. The node's log names the error.",
        |node| node.info.is("tls_last_reload_status", "err"),
    ),
    check(
        "no-maxmemory",
        Warning,
        "There is no memory limit, so the kernel kills the node when the machine is full.",
        "Set `memory-limit`, and for a cache a `maxmemory-policy` that evicts.",
        |node| node.info.is("maxmemory", "0") && node.memory_limit().is_none() && !node.is_witness(),
    ),
    check(
        "memory-limit-too-high",
        Warning,
        "The memory limit leaves the container or machine too little, so the kernel may kill the node first.",
        "In a container, set `memory-limit auto`. Otherwise set it below the machine's memory.",
        |node| {
            let (system, process) = (bytes(node, "system_memory_limit"), bytes(node, "memory_limit"));
            let needed = if process > 0 { process } else { bytes(node, "maxmemory") / 10 * 11 };
            system > 0 && needed >= system
        },
    ),
    check(
        "memory-limit-too-low",
        Warning,
        "`memory-limit` leaves the data less than `maxmemory` or the databases' reservations, or less than half of the limit.",
        "Raise `memory-limit`, reserve less, or unset `maxmemory` and `repl-backlog-size`. `INFO memory` shows what takes the rest.",
        |node| {
            let process = bytes(node, "memory_limit");
            let expected = match bytes(node, "maxmemory") {
                0 => process / 2,
                maxmemory => maxmemory,
            };
            let expected = expected.max(crate::retention::reserved(node));
            process > 0 && bytes(node, "mem_data_limit") < expected && !node.is_witness()
        },
    ),
    check(
        "memory-full",
        Warning,
        "Memory is at least 90% full and nothing is evicted, so writes will be refused.",
        "Raise the memory limit, add a shard, or choose a `maxmemory-policy` that evicts.",
        |node| {
            node.info.is("maxmemory_policy", "noeviction")
                && !node.info.is("eviction_enabled", "1")
                && (is_nearly_full(node, "used_memory", "maxmemory")
                    || is_nearly_full(node, "mem_data", "mem_data_limit"))
        },
    ),
    check(
        "clients-full",
        Warning,
        "At least 90% of the allowed connections are in use.",
        "Raise `maxclients`, or shrink the clients' pools.",
        |node| is_nearly_full(node, "connected_clients", "maxclients"),
    ),
    check(
        "link-down",
        Warning,
        "A replica is not connected to its primary.",
        "See `INFO replication` and the replica's log.",
        |node| node.info.is("master_link_status", "down"),
    ),
    check(
        "cross-slot-refusals",
        Warning,
        "Requests of a proxy port were refused because they span hash slots. An application may hide the error and serve stale data.",
        "Use `cluster-layout single` for that application, or give its keys one hash tag. The node's log names the command; `CONFIG RESETSTAT` clears the count.",
        |node| node.info.number::<u64>("proxy_cross_slot_refusals").is_some_and(|count| count > 0),
    ),
    check(
        "debug-enabled",
        Warning,
        "Remote clients may run DEBUG, which can crash the node.",
        "Set `enable-debug-command` to `no` or `local`.",
        |node| node.config.is("enable-debug-command", "yes"),
    ),
    check(
        "stalls-commands",
        Note,
        "Slow commands have stalled other clients within the last hour.",
        "Find them with `SLOWLOG GET`. Split large values, and keep transactions and scripts short.",
        |node| has_stalled(node, &["command", "global_lock"]),
    ),
    check(
        "stalls-load",
        Note,
        "Load or background work has stalled a thread within the last hour; the node's log names the cause.",
        "Add cores or a shard, shorten pipelines, and spread indexed keys over more hash tags.",
        |node| has_stalled(node, &["busy", "expiry", "eviction", "indexes", "memory"]),
    ),
    check(
        "stalls-off-cpu",
        Note,
        "A thread was kept from running within the last hour. Long pauses cause failovers.",
        "Check for CPU throttling, swapping and an overloaded host. If pauses are expected, raise `cluster-failover-timeout`.",
        |node| has_stalled(node, &["off_cpu"]),
    ),
    check(
        "memcached-no-eviction",
        Note,
        "A node has a Memcached port, whose clients expect a full cache to evict, but it would refuse their writes.",
        "Set a memory limit, and `preset cache`.",
        |node| node.has_port("memcached") && node.info.is("eviction_enabled", "0") && !node.is_witness(),
    ),
    check(
        "writes-when-cut-off",
        Note,
        "A partitioned primary keeps accepting writes, which a failover then loses.",
        "Set `cluster-writes-when-cut-off no`, unless availability matters more.",
        |node| node.config.is("cluster-writes-when-cut-off", "yes"),
    ),
    check(
        "no-persistence",
        Note,
        "Data is only in memory, so it is lost when all its copies stop together.",
        "Set `appendonly yes`. For a pure cache, set `preset cache` instead.",
        |node| is_only_in_memory(node) && !node.config.is("preset", "cache"),
    ),
    check(
        "no-cache-preset",
        Note,
        "A cluster evicts and has no persistence, but it needs an operator when all copies of a shard restart, or cannot shrink while it is full.",
        "If its data is disposable, set `preset cache` on every node.",
        |node| {
            node.info.get("cluster_layout").is_some()
                && node.info.is("eviction_enabled", "1")
                && is_only_in_memory(node)
                && node.config.is("preset", "none")
                && (node.config.is("cluster-restart-empty", "no")
                    || node.config.is("cluster-migration-evicts", "no"))
        },
    ),
    check(
        "not-checked",
        Note,
        "This user may not run CONFIG GET or ACL GETUSER, so some checks were skipped.",
        "Run the command as an administrator.",
        |node| node.error.is_none() && (node.is_open.is_none() || node.config.get("bind").is_none()),
    ),
];
