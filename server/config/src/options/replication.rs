//! The options of what follows a standalone node, of what it follows, and of the file that its data is written to.
//!
//! Names, defaults and ranges are Redis's, but that nothing is saved by itself unless it is asked for. All but `replicaof` may
//! change at any time and are read when they are needed.

use nuthatch_cluster::topology::FAILOVER_TIMEOUTS;

use super::redis::COUNT;
use super::{INT, Kind, OptionSpec, PORT, works};

const SECONDS: Kind = Kind::Integer(1, i32::MAX as u64);

/// The rows.
pub(super) static OPTIONS: [OptionSpec; 28] = [
    works("repl-ping-replica-period", SECONDS, "10", "Seconds between PINGs to replicas.")
        .alias("repl-ping-slave-period"),
    works(
        "repl-timeout",
        SECONDS,
        "60",
        "Seconds of silence before a Redis-protocol replication link is closed.",
    ),
    works(
        "shutdown-timeout",
        INT,
        "10",
        "Seconds a standalone node waits at shutdown for replicas to catch up. 0: do not wait.",
    ),
    works(
        "repl-backlog-size",
        Kind::Memory(1),
        "67108864",
        "Size of the backlog for partial resyncs. At least 64 kB. Unless it is set, a node with a memory limit uses only as much as its replicas need.",
    ),
    works(
        "repl-backlog-ttl",
        COUNT,
        "3600",
        "Seconds without replicas after which a standalone primary frees its backlog. 0: never.",
    ),
    works(
        "repl-diskless-sync",
        Kind::Bool,
        "yes",
        "Send snapshots straight to REPLICAOF replicas, instead of through a file in `dir`.",
    ),
    works(
        "replica-max-lag",
        INT,
        "10000",
        "Milliseconds without contact with its primary before a cluster replica redirects READONLY \
         clients. 0: no limit.",
    ),
    works("cluster-failover-timeout", Kind::Integer(*FAILOVER_TIMEOUTS.start() as i64, *FAILOVER_TIMEOUTS.end()), "500", "Milliseconds of silence after which a primary is replaced: the length of its lease. A higher value tolerates \
         longer pauses, but lengthens outages and the `async` loss in a partition.").together(),
works(
        "cluster-writes-when-cut-off",
        Kind::Bool,
        "no",
        "Keep accepting `async` writes after the primary's lease expires. They are lost if a \
         replica has taken over.",
    ),
    works(
        "cluster-durability",
        Kind::Word(&["async", "insync"]),
        "async",
        "Acknowledge a write once the primary has it (`async`) or all in-sync replicas do (`insync`). \
         `CLIENT DURABILITY` overrides this per connection.",
    )
    .together(),
    works(
        "cluster-min-insync",
        Kind::Integer(1, 64),
        "1",
        "Minimum number of in-sync copies, including the primary, for `insync` writes.",
    )
    .together(),
    works(
        "cluster-restart-empty",
        Kind::Bool,
        "no",
        "Restart a shard empty when it has lost its last copy, instead of waiting for `CLUSTER \
         FORCE-EMPTY`.",
    )
    .together(),
    works(
        "cluster-migration-max-rate",
        Kind::Memory(0),
        "0",
        "Maximum bytes per second for outgoing slot migrations. 0: no limit.",
    ),
    works(
        "cluster-migration-max-latency",
        INT,
        "1",
        "Request queueing delay, in milliseconds, above which outgoing migrations slow to a quarter of their speed. \
         0: disabled.",
    ),
    works(
        "cluster-migration-evicts",
        Kind::Bool,
        "no",
        "Evict keys by `maxmemory-policy` to fit incoming slots, instead of aborting the migration.",
    ),
    works(
        "replica-copy-max-rate",
        Kind::Memory(0),
        "0",
        "Maximum bytes per second for all full resyncs from this primary together. 0: no limit.",
    ),
    works(
        "cluster-auto-rebalance",
        Kind::Word(&["if-joined", "yes", "no"]),
        "if-joined",
        "Rebalance slots when shards join or weights change. `if-joined`: only if the cluster was \
         formed with `join`, not CLUSTER MEET or redis-cli.",
    )
    .together(),
    works(
        "min-replicas-max-lag",
        INT,
        "10",
        "Maximum seconds since last contact for a replica to count towards `min-replicas-to-write`.",
    )
    .alias("min-slaves-max-lag"),
    works("replica-serve-stale-data", Kind::Bool, "yes", "Serve reads while the REPLICAOF link is down.")
        .alias("slave-serve-stale-data"),
    works("replica-read-only", Kind::Bool, "yes", "Refuse writes while replicating with REPLICAOF.")
        .alias("slave-read-only"),
    works(
        "replicaof",
        Kind::Words,
        "",
        "Primary to replicate from at startup, as `host port`. REPLICAOF changes it.",
    )
    .alias("slaveof")
    .fixed(),
    works("masterauth", Kind::Text, "", "Password for the REPLICAOF primary, and for standby links.").alias("primaryauth"),
    works("masteruser", Kind::Text, "", "User name for the REPLICAOF primary, and for standby links. Empty: the default user.")
        .alias("primaryuser"),
    works(
        "replica-announce-ip",
        Kind::Text,
        "",
        "Address reported to the REPLICAOF primary. Empty: the connection's address.",
    )
    .alias("slave-announce-ip"),
    works("replica-announce-port", PORT, "0", "Port reported to the REPLICAOF primary. 0: `port`.")
        .alias("slave-announce-port"),
    works(
        "replica-priority",
        INT,
        "100",
        "Among equally current replicas, the lowest is promoted. 0: only by CLUSTER FAILOVER.",
    )
    .alias("slave-priority"),
    works(
        "replica-skip-unsupported",
        Kind::Bool,
        "no",
        "Skip unsupported data (arrays, modules) and failing commands from the REPLICAOF primary, \
         instead of stopping replication.",
    ),
    works(
        "repl-diskless-load",
        Kind::Word(&["disabled", "on-empty-db", "swapdb", "flushdb", "flush-before-load"]),
        "disabled",
        "A node that has keys verifies a Redis primary's snapshot on disk before it deletes them. With `flushdb` or \
         `flush-before-load` it deletes them first and needs no disk. With `swapdb` a standalone node loads the snapshot \
         beside its keys, and serves them meanwhile.",
    ),
];
