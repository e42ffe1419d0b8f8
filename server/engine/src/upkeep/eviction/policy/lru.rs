//! `allkeys-lru` and `volatile-lru`: the key that was unused for the longest time goes first.

use nuthatch_proto::ids::Timestamp;

use crate::store::stamp::Stamp;

pub(super) fn rank(usage: Stamp, now: Timestamp) -> u64 {
    usage.idle(now)
}
