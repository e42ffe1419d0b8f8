//! The options that do something.
//!
//! Names, defaults and forms are Redis's where Redis has the option. The text of each row is what `--help` prints. A new one
//! is a row here and a field of `Settings`, which the compiler then asks for.

use super::{INT, Kind, OptionSpec, PORT, works};

/// The rows.
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("port", PORT, "6379", "Client port. 0: none if `tls-port` is set, otherwise a free port, shown in the log and by `CONFIG GET`.")
        .alone(),
    works(
        "bind",
        Kind::Addresses,
        "* -::*",
        "Addresses to listen on. An address prefixed with `-` is skipped if unavailable.",
    )
    .alone(),
    works(
        "bind-source-addr",
        Kind::Text,
        "",
        "Source IP address for connections to other cluster nodes. Empty: the system chooses.",
    )
    .only_restart(),
    works("unixsocket", Kind::Text, "", "The path of a Unix socket for clients, absolute or relative to `dir`. With `port 0`, a standalone node then opens no TCP port. Empty: none.").fixed(),
    works("unixsocketperm", Kind::Text, "0", "The permissions of the Unix socket, in octal. 0: as the umask allows.").fixed(),
    works("tcp-backlog", INT, "511", "Maximum number of connections waiting to be accepted.").fixed(),
    works(
        "tcp-keepalive",
        INT,
        "300",
        "Idle seconds before TCP keepalive probes start. Applies to new connections. 0: disabled.",
    ),
    works("timeout", INT, "0", "Idle seconds before a client is disconnected. 0: never."),
    works("maxclients", Kind::Integer(1, u32::MAX as u64), "10000", "Maximum number of connected clients."),
    works("protected-mode", Kind::Bool, "yes", "Accept only local clients and joining nodes while no password is set."),
    works("requirepass", Kind::Text, "", "Password that clients must send with AUTH. Empty: none."),
    works("databases", Kind::Integer(1, 1_000_000), "16", "Number of databases. A sharded cluster uses `cluster-databases` instead.")
        .fixed(),
    works(
        "io-threads",
        Kind::Integer(0, 1024),
        "0",
        "Number of threads that serve clients, and of workers for replication, migrations and files. 0: one per available core, but at most one per 16 MiB of `memory-limit`.",
    )
    .fixed(),
    works("dir", Kind::Directory, ".", "Directory for the node's files.").protected(),
    works("logfile", Kind::Text, "", "Log file. Empty: standard output.").fixed(),
    works(
        "loglevel",
        Kind::Word(&["debug", "verbose", "notice", "warning", "nothing"]),
        "notice",
        "Log verbosity.",
    ),
    works("pidfile", Kind::Text, "", "File to write the process ID to. Empty: none.").fixed(),
    works("proto-max-bulk-len", Kind::Memory(1 << 20), "536870912", "Maximum size of a request argument."),
    works(
        "notify-keyspace-events",
        Kind::NoticeClasses,
        "",
        "Keyspace notifications to publish: `K` (keyspace channels) or `E` (keyevent channels), plus \
         event classes (`A`: all except `m` and `n`). `S`, `T`, `I` and `V` add [channels for hash fields](COMPATIBILITY.md#notifications-for-hash-fields).",
    ),
    works(
        "client-query-buffer-limit",
        Kind::Memory(1 << 20),
        "1073741824",
        "The most input buffered for one client, including a MULTI queue, before it is disconnected.",
    ),
    works(
        "client-output-buffer-limit",
        Kind::OutputLimits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
        "Unsent output at which a client is disconnected, per class: a hard limit, and a soft limit \
         with its duration.",
    ),
    works(
        "enable-debug-command",
        Kind::Word(&["no", "yes", "local"]),
        "no",
        "Allow DEBUG for no clients, all clients or local clients.",
    )
    .fixed(),
    works(
        "enable-protected-configs",
        Kind::Word(&["no", "yes", "local"]),
        "no",
        "Allow changes to protected options from no clients, all clients or local clients.",
    )
    .fixed(),
    works(
        "maxmemory",
        Kind::MemoryOrShare,
        "0",
        "Memory limit, in bytes or as a percentage of the cgroup's limit or the machine's memory. Above it, the \
         node evicts keys by `maxmemory-policy` or refuses commands that need memory. 0: no limit.",
    ),
    works(
        "memory-limit",
        Kind::MemoryOrAuto(24 << 20),
        "auto",
        "The most resident memory of the whole process. Near it, the node evicts keys by `maxmemory-policy` or refuses \
         commands that need memory. `auto`: the cgroup's limit, less 1/32 for the kernel. 0: no limit.",
    ),
    works("maxmemory-clients", Kind::MemoryOrPercent, "0", "The memory for the buffers of all clients, in bytes or as a percentage of `maxmemory`. Above it, the node disconnects the largest clients. 0: no limit."),
    works("preset", Kind::Word(&["none", "cache"]), "none", "`cache` suits disposable data. It changes the defaults to `maxmemory-policy allkeys-adaptive`, \
         `cluster-restart-empty yes` and `cluster-migration-evicts yes`.").only_restart(),
    works(
        "maxmemory-policy",
        super::databases::POLICY,
        "noeviction",
        "How to choose keys to evict. `volatile-` policies evict only keys with a TTL. \
         `allkeys-s3fifo` resists scans. `allkeys-adaptive` learns from the workload and suits most caches.",
    ),
    works(
        "maxmemory-samples",
        Kind::Integer(1, i32::MAX as u64),
        "5",
        "Minimum number of keys sampled per eviction. More is slower but more accurate.",
    ),
    works("value-compression", Kind::Bool, "no", "Compress strings and compact hashes in memory, except those in frequent use. Set it on replicas and standbys too."),
    works("min-replicas-to-write", INT, "0", "Refuse writes when there are fewer replicas than this.")
        .alias("min-slaves-to-write"),
    works(
        "disable-thp",
        Kind::Bool,
        "yes",
        "Disable transparent huge pages for new memory, where they can stall requests for milliseconds.",
    )
    .fixed(),
    works("lazyfree-lazy-user-flush", Kind::Bool, "no", "Make ASYNC the default for FLUSHALL and FLUSHDB."),
    works("cluster-enabled", Kind::Bool, "no", "Run as a cluster node.").fixed(),
    works("cluster-layout", Kind::Word(&["sharded", "single"]), "sharded", "`single`: all nodes form one replicated shard that behaves as a standalone server. Give all nodes the same value.").together(),
    works("cluster-databases", Kind::Integer(1, 10_000), "1", "Number of databases in a sharded cluster. Clients get as many as every node has.").only_restart(),
    works(
        "cluster-port",
        PORT,
        "0",
        "Port for traffic between nodes, on the `bind` addresses. 0: `port` + 10000, or with `tls-cluster`, `tls-port` + 10000.",
    )
    .fixed(),
    works(
        "cluster-secret",
        Kind::Text,
        "",
        "Shared secret that other nodes must present on the cluster port. Empty: joining needs what a client needs.",
    ),
    works("cluster-secret-alternate", Kind::Text, "", "A second secret to present and accept while `cluster-secret` changes."),
    works(
        "join",
        Kind::Addresses,
        "",
        "Cluster members to join on first start, as `host:port` (client port), or \
         `host:port@cluster-port` for a non-default cluster port.",
    )
    .only_restart(),
    works("cluster-replicas", Kind::Integer(0, 63), "0", "Replicas per shard, which the cluster assigns from the nodes that join. Give all nodes the same value. 0: replicas are assigned by hand.").together(),
    works(
        "availability-zone",
        Kind::Label,
        "",
        "The node's zone, shown in INFO and HELLO. A cluster spreads its voters and each shard's copies over zones.",
    ),
    works("cluster-announce-machine", Kind::Label, "", "The machine that runs this node, if its IP address does not tell, as in a container. A cluster spreads each shard's copies over machines."),
    works("cluster-shutdown-wait", Kind::Integer(0, 2_147_483_647), "0", "Seconds that a cluster node keeps serving after SIGTERM or SIGINT while it has the last in-sync copy of a replicated shard, or the majority needs its vote. The wait ends once all remaining members were told to stop. SHUTDOWN does not wait."),
    works(
        "cluster-allow-replica-migration",
        Kind::Bool,
        "yes",
        "Whether this replica may be moved to another shard, to spread copies over zones or to fill a missing replica.",
    ),
    works(
        "cluster-replica-no-failover",
        Kind::Bool,
        "no",
        "Whether this replica is promoted only by CLUSTER FAILOVER.",
    )
    .alias("cluster-slave-no-failover"),
    works(
        "cluster-max-version",
        Kind::Integer(0, 65535),
        "0",
        "Keeps the cluster version from rising above this, so that an upgrade can be rolled back. 0: no limit.",
    ),
    works("witness", Kind::Bool, "no", "Vote in the metadata group without owning or replicating slots."),
    works(
        "cluster-announce-ip",
        Kind::Text,
        "",
        "IP address advertised to clients and nodes. Empty: detected automatically.",
    ),
    works("cluster-announce-port", PORT, "0", "Advertised client port. 0: `port`."),
    works("cluster-announce-bus-port", PORT, "0", "Advertised cluster port. 0: `cluster-port`."),
    works("cluster-announce-tls-port", PORT, "0", "Advertised TLS port. 0: `tls-port`."),
    works("cluster-announce-hostname", Kind::Text, "", "Advertised host name. Empty: none."),
    works(
        "cluster-preferred-endpoint-type",
        Kind::Word(&["ip", "hostname", "unknown-endpoint"]),
        "ip",
        "How redirections, CLUSTER SLOTS and CLUSTER SHARDS name nodes.",
    ),
    works(
        "cluster-require-full-coverage",
        Kind::Bool,
        "yes",
        "Refuse commands on keys unless every slot has an owner.",
    ),
    works(
        "cluster-allow-pubsubshard-when-down",
        Kind::Bool,
        "yes",
        "Serve sharded pub/sub while the cluster is down.",
    ),
    works(
        "cluster-node-timeout",
        Kind::Integer(0, i64::MAX as u64),
        "15000",
        "Milliseconds of silence before a node is marked as failed. Failover does not wait for this.",
    ),
];
