//! The options of what the node writes down about its own work: slow commands, latencies, events.
//!
//! Names, defaults and ranges are Redis's. They are read once per batch, so a change holds from the next batch on.

use super::{Kind, OptionSpec, works};

const COUNT: Kind = Kind::Integer(0, i64::MAX as u64);

/// The rows.
pub(super) static OPTIONS: [OptionSpec; 13] = [
    works(
        "tracking-table-max-keys",
        COUNT,
        "1000000",
        "Keys remembered for CLIENT TRACKING. Beyond it, keys are invalidated early. 0: only the limit of 256 MiB applies.",
    ),
    works(
        "lua-memory-limit",
        Kind::Memory(1 << 20),
        "1073741824",
        "The largest Lua heap. A script that needs more fails. The heap does not count towards `maxmemory`.",
    ),
    works(
        "busy-reply-threshold",
        COUNT,
        "5000",
        "Milliseconds a script may run before other clients get BUSY. 0 means no limit.",
    )
    .alias("lua-time-limit"),
    works(
        "cluster-slot-stats-enabled",
        Kind::Bool,
        "no",
        "Track CPU time and network traffic per slot for CLUSTER SLOT-STATS.",
    ),
    works(
        "slowlog-log-slower-than",
        Kind::Integer(-1, i64::MAX as u64),
        "10000",
        "Minimum duration, in microseconds, of commands that SLOWLOG records. 0: all; -1: none.",
    )
    .alias("commandlog-execution-slower-than"),
    works("slowlog-max-len", COUNT, "128", "Maximum number of SLOWLOG entries.")
        .alias("commandlog-slow-execution-max-len"),
    works(
        "commandlog-request-larger-than",
        Kind::Integer(-1, i64::MAX as u64),
        "1048576",
        "Minimum size, in bytes, of the requests that COMMANDLOG records. -1: none.",
    ),
    works(
        "commandlog-large-request-max-len",
        Kind::Integer(-1, i64::MAX as u64),
        "128",
        "Maximum number of large requests in COMMANDLOG.",
    ),
    works(
        "commandlog-reply-larger-than",
        Kind::Integer(-1, i64::MAX as u64),
        "1048576",
        "Minimum size, in bytes, of the replies that COMMANDLOG records. -1: none.",
    ),
    works(
        "commandlog-large-reply-max-len",
        Kind::Integer(-1, i64::MAX as u64),
        "128",
        "Maximum number of large replies in COMMANDLOG.",
    ),
    works(
        "latency-monitor-threshold",
        COUNT,
        "0",
        "Minimum duration, in milliseconds, of events that LATENCY records. 0: disabled.",
    ),
    works("latency-tracking", Kind::Bool, "yes", "Keep a latency histogram for each command."),
    works(
        "latency-tracking-info-percentiles",
        Kind::Percentiles,
        "50 99 99.9",
        "Latency percentiles that INFO reports.",
    ),
];
