//! The options of what the node writes down about its own work: slow commands, large ones, and latencies.
//!
//! They are read once per batch, so a change holds from the next batch on.

use std::time::Duration;

use super::{COUNT, Kind, works};
use crate::Settings;

const COUNT_OR_NONE: Kind = Kind::Integer(-1, i64::MAX as u64);

settings! {
    /// Which commands SLOWLOG and COMMANDLOG keep.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct SlowlogSettings {
        /// Minimum duration, in microseconds, of commands that SLOWLOG records. 0: all; -1: none.
        pub slower_than: Option<Duration> = works("slowlog-log-slower-than", COUNT_OR_NONE, "10000")
            .alias("commandlog-execution-slower-than") => |text| text.parse().ok().map(Duration::from_micros);
        /// Maximum number of SLOWLOG entries.
        pub max_len: usize = works("slowlog-max-len", COUNT, "128").alias("commandlog-slow-execution-max-len");
        /// Minimum size, in bytes, of the requests that COMMANDLOG records. -1: none.
        pub request_min_bytes: usize = works("commandlog-request-larger-than", COUNT_OR_NONE, "1048576") => threshold;
        /// Maximum number of large requests in COMMANDLOG.
        pub requests_max_len: usize = works("commandlog-large-request-max-len", COUNT_OR_NONE, "128");
        /// Minimum size, in bytes, of the replies that COMMANDLOG records. -1: none.
        pub reply_min_bytes: usize = works("commandlog-reply-larger-than", COUNT_OR_NONE, "1048576") => threshold;
        /// Maximum number of large replies in COMMANDLOG.
        pub replies_max_len: usize = works("commandlog-large-reply-max-len", COUNT_OR_NONE, "128");
    }
}

settings! {
    /// What is kept of latencies.
    #[derive(Debug, Clone, PartialEq)]
    pub struct LatencySettings {
        /// Minimum duration, in milliseconds, of events that LATENCY records. 0: disabled.
        pub threshold: u64 = works("latency-monitor-threshold", COUNT, "0");
        /// Keep a latency histogram for each command.
        pub tracking: bool = works("latency-tracking", Kind::Bool, "yes");
        /// Latency percentiles that INFO reports.
        pub percentiles: Vec<f64> = works("latency-tracking-info-percentiles", Kind::Percentiles, "50 99 99.9");
    }
}

/// Nothing reaches a threshold of -1.
fn threshold(text: &str) -> usize {
    text.parse().unwrap_or(usize::MAX)
}

impl Settings {
    /// The lower of the thresholds of SLOWLOG and LATENCY, in nanoseconds.
    pub(crate) fn lowest_threshold(&self) -> u64 {
        let slow = self.slowlog.slower_than.and_then(|limit| u64::try_from(limit.as_nanos()).ok());
        let event = match self.latency.threshold {
            0 => u64::MAX,
            milliseconds => milliseconds.saturating_mul(1_000_000),
        };
        slow.unwrap_or(u64::MAX).min(event)
    }
}
