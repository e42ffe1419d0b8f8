//! `volatile-ttl`: the key that expires soonest goes first.

use nuthatch_proto::ids::Timestamp;

use crate::upkeep::eviction::sample::EXPIRED;

pub(super) fn rank(expiry: Option<Timestamp>) -> u64 {
    expiry.map_or(0, |expiry| EXPIRED - 1 - expiry.0)
}
