//! The options of what follows a standalone node, of what it follows, and of the file that its data is written to.
//!
//! Names, defaults and ranges are Redis's, but that nothing is saved by itself unless it is asked for. All but `replicaof` may
//! change at any time and are read when they are needed.

use super::{INT, Kind, OptionSpec, PORT, works};

const SECONDS: Kind = Kind::Integer(1, i32::MAX as u64);

/// The rows.
pub(super) static OPTIONS: [OptionSpec; 26] = [
    works(
        "dbfilename",
        Kind::FileName,
        "dump.rdb",
        "The file in `dir` that SAVE writes and a standalone node loads at its start.",
    )
    .protected(),
    works(
        "save",
        Kind::Save,
        "",
        "After how many seconds a standalone node writes the data to `dbfilename` by itself if so many changes were made, as pairs. Empty: never.",
    ),
    works("repl-ping-replica-period", SECONDS, "10", "After how many seconds replicas are sent a PING.")
        .alias("repl-ping-slave-period"),
    works(
        "repl-timeout",
        SECONDS,
        "60",
        "After how many seconds without a word from a replica, or from the server that is followed, the connection is ended.",
    ),
    works(
        "shutdown-timeout",
        INT,
        "10",
        "For how many seconds a standalone node that is told to end waits for replicas to have everything. 0: it does not.",
    ),
    works(
        "repl-backlog-size",
        Kind::Memory(1),
        "67108864",
        "How many bytes of changes are kept, at least 64 kB, for replicas of the same cluster that come back or take them slowly.",
    ),
    works(
        "replica-max-lag",
        INT,
        "10000",
        "For how many milliseconds a replica in a cluster answers reads (READONLY) without hearing its primary; then it sends them there. 0: for ever.",
    ),
    works(
        "cluster-writes-when-cut-off",
        Kind::Bool,
        "no",
        "Whether a primary in a cluster goes on taking writes when it and its replicas in sync have not heard each other for half a second. They are lost if a replica has taken over.",
    ),
    works(
        "cluster-durability",
        Kind::Word(&["async", "insync"]),
        "async",
        "When a write in a cluster is answered: when its primary has it, or when all replicas in sync have it too. `CLIENT DURABILITY` chooses for one connection.",
    )
    .together(),
    works(
        "cluster-min-insync",
        Kind::Integer(1, 64),
        "1",
        "How many nodes of a shard must be in sync, the primary among them, for `insync` writes to be taken.",
    )
    .together(),
    works(
        "cluster-restart-empty",
        Kind::Bool,
        "no",
        "Whether a shard whose last copy is lost goes on without its data when its node returns. Otherwise it is offline until an operator says `CLUSTER FORCE-EMPTY`.",
    )
    .together(),
    works(
        "cluster-migration-max-rate",
        Kind::Memory(0),
        "0",
        "How many bytes a second a node copies of slots that leave it. 0: as many as leave its clients most of the time.",
    ),
    works(
        "cluster-migration-max-latency",
        INT,
        "1",
        "For how many milliseconds requests may wait for their thread before slots that leave are copied more slowly, at two fifths of the pace. 0: for any time.",
    ),
    works(
        "cluster-migration-evicts",
        Kind::Bool,
        "no",
        "Whether keys are evicted to make room for slots that come, if `maxmemory-policy` evicts. Otherwise slots stay where they are while this node has no room for them.",
    ),
    works(
        "replica-copy-max-rate",
        Kind::Memory(0),
        "0",
        "How many bytes a second a primary copies of its slots, for all replicas together that begin from nothing. 0: as many as they take.",
    ),
    works(
        "cluster-auto-rebalance",
        Kind::Word(&["if-joined", "yes", "no"]),
        "if-joined",
        "Whether slots move by themselves when nodes come or change their weight. `if-joined`: in a cluster that was formed by `join`, not in one put together by CLUSTER MEET, as by redis-cli.",
    )
    .together(),
    works(
        "min-replicas-max-lag",
        INT,
        "10",
        "A replica counts for that if it was heard of in so many seconds. 0: none does.",
    )
    .alias("min-slaves-max-lag"),
    works(
        "replica-serve-stale-data",
        Kind::Bool,
        "yes",
        "Whether a node that was told to follow another one, and cannot, answers reads.",
    )
    .alias("slave-serve-stale-data"),
    works(
        "replica-read-only",
        Kind::Bool,
        "yes",
        "Whether a node that was told to follow another one refuses writes.",
    )
    .alias("slave-read-only"),
    works(
        "replicaof",
        Kind::Words,
        "",
        "The server to follow from the start, as `host port`. REPLICAOF changes it.",
    )
    .alias("slaveof")
    .fixed(),
    works("masterauth", Kind::Text, "", "The password for the server to follow."),
    works(
        "masteruser",
        Kind::Text,
        "",
        "The user to log in as at the server to follow. Empty: the default one.",
    ),
    works(
        "replica-announce-ip",
        Kind::Text,
        "",
        "The address that the server which is followed should show. Empty: the one that it sees.",
    )
    .alias("slave-announce-ip"),
    works(
        "replica-announce-port",
        PORT,
        "0",
        "The port that the server which is followed should show. 0: `port`.",
    )
    .alias("slave-announce-port"),
    works("replica-priority", INT, "100", "What INFO says for tools that choose among replicas.")
        .alias("slave-priority"),
    works(
        "replica-skip-unsupported",
        Kind::Bool,
        "no",
        "Whether what this server has not (functions, data of modules), and commands that fail here, are left out of \
         what the server which is followed sends. Otherwise they end the link.",
    ),
];
