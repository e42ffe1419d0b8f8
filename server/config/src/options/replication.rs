//! The options of replication, in a cluster and by REPLICAOF, and of slot migration.

use std::num::NonZeroU64;

use nuthatch_cluster::replication::durability::{Durability, Policy};
use nuthatch_cluster::topology::FAILOVER_TIMEOUTS;

use super::{COUNT, INT, Kind, PORT, works};
use crate::values::Values;

const SECONDS: Kind = Kind::Integer(1, i32::MAX as u64);
const LEASE: Kind = Kind::Integer(*FAILOVER_TIMEOUTS.start() as i64, *FAILOVER_TIMEOUTS.end());

settings! {
    /// The options of replication and migration. What a cluster has agreed on overrides those that are `together`.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct ReplicationSettings {
        /// Seconds between PINGs to replicas.
        pub ping_period: u64 = works("repl-ping-replica-period", SECONDS, "10").alias("repl-ping-slave-period");
        /// Seconds of silence before a Redis-protocol replication link is closed.
        pub timeout: u64 = works("repl-timeout", SECONDS, "60");
        /// Seconds a standalone node waits at shutdown for replicas to catch up. 0: do not wait.
        pub shutdown_timeout: u64 = works("shutdown-timeout", INT, "10");
        /// Size of the backlog for partial resyncs. At least 64 kB. Unless it is set, a node with a memory limit uses
        /// only as much as its replicas need.
        pub backlog: u64 = works("repl-backlog-size", Kind::Memory(1), "67108864").matters_if_given();
        /// Seconds without replicas after which a standalone primary frees its backlog. 0: never.
        pub backlog_ttl: u64 = works("repl-backlog-ttl", COUNT, "3600");
        /// Send snapshots straight to REPLICAOF replicas, instead of through a file in `dir`.
        pub diskless_sync: bool = works("repl-diskless-sync", Kind::Bool, "yes");
        /// Milliseconds without contact with its primary before a cluster replica redirects READONLY clients. 0: no
        /// limit.
        pub replica_max_lag: u64 = works("replica-max-lag", INT, "10000");
        /// Milliseconds of silence after which a primary is replaced: the length of its lease. A higher value tolerates
        /// longer pauses, but lengthens outages and the `async` loss in a partition.
        pub failover_timeout: u64 = works("cluster-failover-timeout", LEASE, "500").together();
        /// Keep accepting `async` writes after the primary's lease expires. They are lost if a replica has taken over.
        /// `yes` makes `async` the default of `cluster-durability`.
        pub writes_when_cut_off: bool = works("cluster-writes-when-cut-off", Kind::Bool, "no");
        /// Acknowledge a write once the primary has it (`async`) or all in-sync replicas do (`insync`). `CLIENT
        /// DURABILITY` overrides this per connection.
        pub durability: Durability = works("cluster-durability", Kind::Word(&["async", "insync"]), "insync").together()
            => |word| Durability::parse(word.as_bytes()).unwrap_or_default();
        /// Minimum number of in-sync copies, including the primary, for `insync` writes.
        pub min_insync: usize = works("cluster-min-insync", Kind::Integer(1, 64), "1").together();
        /// When a shard has lost its in-sync copies, continue from a replica's recent copy, or else empty, instead of
        /// waiting for an operator.
        pub restart_empty: bool = works("cluster-restart-empty", Kind::Bool, "no").together().for_cache("yes");
        /// Maximum bytes per second for outgoing slot migrations. 0: no limit.
        pub migration_max_rate: Option<NonZeroU64> = works("cluster-migration-max-rate", Kind::Memory(0), "0");
        /// Request queueing delay, in milliseconds, above which outgoing migrations slow to a quarter of their speed.
        /// 0: disabled.
        pub migration_max_latency: Option<NonZeroU64> = works("cluster-migration-max-latency", INT, "1");
        /// Evict keys by `maxmemory-policy` to fit incoming slots, instead of aborting the migration.
        pub migration_evicts: bool = works("cluster-migration-evicts", Kind::Bool, "no").for_cache("yes");
        /// Maximum bytes per second for all full resyncs from this primary together. 0: no limit.
        pub copy_max_rate: Option<NonZeroU64> = works("replica-copy-max-rate", Kind::Memory(0), "0");
        /// Rebalance slots when shards join or weights change. `if-joined`: only if the cluster was formed with `join`,
        /// not CLUSTER MEET or redis-cli.
        pub auto_rebalance: Option<bool> =
            works("cluster-auto-rebalance", Kind::Word(&["if-joined", "yes", "no"]), "if-joined").together()
            => |word| (word != "if-joined").then_some(word == "yes");
        /// Maximum seconds since last contact for a replica to count towards `min-replicas-to-write`.
        pub max_lag: u64 = works("min-replicas-max-lag", INT, "10").alias("min-slaves-max-lag");
        /// Serve reads while the REPLICAOF link is down.
        pub serve_stale: bool = works("replica-serve-stale-data", Kind::Bool, "yes").alias("slave-serve-stale-data");
        /// Refuse writes while replicating with REPLICAOF.
        pub read_only: bool = works("replica-read-only", Kind::Bool, "yes").alias("slave-read-only");
        /// Primary to replicate from at startup, as `host port`. REPLICAOF changes it.
        pub primary: Option<(String, u16)> = works("replicaof", Kind::Words, "").alias("slaveof").fixed()
            => |text| primary(text).unwrap_or(None);
        /// Password for the REPLICAOF primary, and for standby links.
        pub password: Option<String> = works("masterauth", Kind::Text, "").alias("primaryauth");
        /// User name for the REPLICAOF primary, and for standby links. Empty: the default user.
        pub user: Option<String> = works("masteruser", Kind::Text, "").alias("primaryuser");
        /// Address reported to the REPLICAOF primary. Empty: the connection's address.
        pub announce_ip: Option<String> = works("replica-announce-ip", Kind::Text, "").alias("slave-announce-ip");
        /// Port reported to the REPLICAOF primary. 0: `port`.
        pub announce_port: u16 = works("replica-announce-port", PORT, "0").alias("slave-announce-port");
        /// Among equally current replicas, the lowest is promoted. 0: only by CLUSTER FAILOVER.
        pub priority: u32 = works("replica-priority", INT, "100").alias("slave-priority").of_one_member();
        /// Skip unsupported data (arrays, modules) and failing commands from the REPLICAOF primary, instead of stopping
        /// replication.
        pub skip_unsupported: bool = works("replica-skip-unsupported", Kind::Bool, "no");
        /// A node that has keys verifies a Redis primary's snapshot on disk before it deletes them. With `flushdb` or
        /// `flush-before-load` it deletes them first and needs no disk. With `swapdb` a standalone node loads the
        /// snapshot beside its keys, and serves them meanwhile.
        pub diskless_load: DisklessLoad = works("repl-diskless-load", DisklessLoad::KIND, "disabled");
    }
    derived {
        /// `repl-backlog-size` is not set, so it adapts to a memory limit.
        pub has_default_backlog: bool;
        /// Whether `cluster-durability` is configured, or follows from another option.
        pub is_durability_configured: bool;
    }
}

words! {
    /// How a replica loads the snapshot of a Redis primary.
    pub enum DisklessLoad {
        Disabled = "disabled",
        OnEmptyDb = "on-empty-db",
        SwapDb = "swapdb",
        FlushDb = "flushdb",
        FlushBeforeLoad = "flush-before-load",
    }
}

impl ReplicationSettings {
    /// When a write is acknowledged.
    pub fn policy(&self) -> Policy {
        Policy { durability: self.durability, min_insync: self.min_insync }
    }

    /// Whether a primary's snapshot is loaded without staging it first.
    pub fn flushes_before_load(&self) -> bool {
        matches!(self.diskless_load, DisklessLoad::FlushDb | DisklessLoad::FlushBeforeLoad)
    }
}

impl Default for ReplicationSettings {
    fn default() -> Self {
        Self { has_default_backlog: true, ..Self::read(&Values::default()) }
    }
}

/// The host and port in `replicaof`; none if it is empty or `no one`.
pub(crate) fn primary(text: &str) -> Result<Option<(String, u16)>, &'static str> {
    if text.is_empty() || text.eq_ignore_ascii_case("no one") {
        return Ok(None);
    }
    let [host, port] = text.split(' ').collect::<Vec<_>>()[..] else {
        return Err("wrong number of arguments: expected a host and a port");
    };
    let port = port.parse().ok().filter(|&port: &u16| port > 0).ok_or("Invalid master port")?;
    Ok(Some((host.to_owned(), port)))
}
