//! `volatile-ttl`: the key that expires soonest goes first.

use crate::store::entry::Entry;
use crate::upkeep::eviction::sample::EXPIRED;

pub(super) fn rank(entry: &Entry) -> u64 {
    entry.deadline().map_or(0, |expiry| EXPIRED - 1 - expiry.0)
}
