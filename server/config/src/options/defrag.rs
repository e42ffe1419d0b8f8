//! The options of active defragmentation.
//!
//! Names and defaults are those of Redis and Valkey.

use super::{Kind, OptionSpec, works};

const COUNT: Kind = Kind::Integer(0, i64::MAX as u64);

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("activedefrag", Kind::Bool, "no", "Move data out of sparse pages in the background, so that their memory returns to the system. Unless it is set, a node with a memory limit does so from a few percent of waste on. Near memory-limit, a node always does."),
    works("active-defrag-ignore-bytes", Kind::Memory(1), "104857600", "Do not defragment while fragmentation is below this many bytes."),
    works("active-defrag-threshold-lower", Kind::Integer(0, 1000), "10", "Do not defragment while fragmentation is below this percentage of used memory."),
    works("active-defrag-threshold-upper", Kind::Integer(0, 1000), "100", "The percentage of fragmentation at which defragmentation runs at `active-defrag-cycle-max`."),
    works("active-defrag-cycle-min", Kind::Integer(1, 99), "1", "The percentage of one core that defragmentation uses at the lower threshold."),
    works("active-defrag-cycle-max", Kind::Integer(1, 99), "25", "The percentage of one core that it uses at the upper threshold, and for `MEMORY PURGE`."),
    works("active-defrag-cycle-us", COUNT, "500", "How many microseconds it works between two pauses, from 100 to 100000."),
    works("active-defrag-max-scan-fields", Kind::Integer(1, i64::MAX as u64), "1000", "How many allocations it examines before it releases a slot's lock."),
];
