//! The options of active defragmentation.

use std::time::Duration;

use super::{COUNT, FromValue, Kind, works};

settings! {
    /// When and how fast memory is defragmented.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct DefragSettings {
        /// Move data out of sparse pages in the background, so that their memory returns to the system. Unless it is
        /// set, a node with a memory limit does so from a few percent of waste on. Near memory-limit, a node always
        /// does.
        pub enabled: bool = works("activedefrag", Kind::Bool, "no").matters_if_given();
        /// Do not defragment while fragmentation is below this many bytes.
        pub ignore_bytes: u64 = works("active-defrag-ignore-bytes", Kind::Memory(1), "104857600");
        /// Do not defragment while fragmentation is below this percentage of used memory.
        pub threshold_lower: u64 = works("active-defrag-threshold-lower", Kind::Integer(0, 1000), "10");
        /// The percentage of fragmentation at which defragmentation runs at `active-defrag-cycle-max`.
        pub threshold_upper: u64 = works("active-defrag-threshold-upper", Kind::Integer(0, 1000), "100");
        /// The percentage of one core that defragmentation uses at the lower threshold.
        pub cpu_min: u32 = works("active-defrag-cycle-min", Kind::Integer(1, 99), "1");
        /// The percentage of one core that it uses at the upper threshold, and for `MEMORY PURGE`.
        pub cpu_max: u32 = works("active-defrag-cycle-max", Kind::Integer(1, 99), "25");
        /// How many microseconds it works between two pauses, from 100 to 100000.
        pub slice: Duration = works("active-defrag-cycle-us", COUNT, "500")
            => |text| Duration::from_micros(u64::from_value(text).clamp(100, 100_000));
        /// How many allocations it examines before it releases a slot's lock.
        pub effort: usize = works("active-defrag-max-scan-fields", Kind::Integer(1, i64::MAX as u64), "1000");
    }
    derived {
        /// `activedefrag` was set to `no`, which is not its default under a memory limit.
        pub is_turned_off: bool;
    }
}
