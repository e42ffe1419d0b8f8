//! The options of what the node writes down about its own work: slow commands, latencies, events.
//!
//! Names, defaults and ranges are Redis's. They are read once per batch, so a change holds from the next batch on.

use super::{Kind, OptionSpec, works};

const COUNT: Kind = Kind::Integer(0, i64::MAX as u64);

/// The rows.
pub(super) static OPTIONS: [OptionSpec; 8] = [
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
        "Milliseconds a script may run before other clients get BUSY.",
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
