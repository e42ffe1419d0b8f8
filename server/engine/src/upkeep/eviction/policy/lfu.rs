//! `allkeys-lfu` and `volatile-lfu`: the key with the lowest counter goes first.

use nuthatch_proto::ids::Timestamp;

use crate::store::stamp::{Counting, Stamp};

pub(super) fn rank(usage: Stamp, law: Counting, now: Timestamp) -> u64 {
    u64::from(u32::MAX - usage.count(now, law))
}
