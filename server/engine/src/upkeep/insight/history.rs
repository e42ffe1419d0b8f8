//! How keys left the real cache, for those that have lost their record. It takes four bytes per key, and forgets the oldest
//! key of a full bucket.
//!
//! ```text
//! entry   fingerprint 11 | kind 2 | expiry time in seconds, which wraps 19
//! ```

use nuthatch_proto::ids::Timestamp;

use super::records::{Status, hash_of};
use crate::store::trace::KeyId;

const BUCKET_LEN: usize = 8;
const TIME_BITS: u32 = 19;
const TIME_MASK: u32 = (1 << TIME_BITS) - 1;
/// About three days. A key with a longer TTL counts as permanent.
const TTL_MAX: u32 = TIME_MASK / 2;
const FINGERPRINT_SHIFT: u32 = TIME_BITS + 2;

const EVICTED: u32 = 0;
const EVICTED_WITH_TTL: u32 = 1;
const EXPIRED: u32 = 2;
const DELETED: u32 = 3;

#[derive(Debug)]
pub(super) struct History {
    /// Each has its newest entry first, and zeros after its last. Empty until the first key is remembered.
    buckets: Vec<[u32; BUCKET_LEN]>,
    bucket_count: usize,
}

fn seconds(time: Timestamp) -> u64 {
    time.0 / 1000
}

impl History {
    pub(super) fn new(capacity: usize) -> Self {
        Self { buckets: Vec::new(), bucket_count: capacity.div_ceil(BUCKET_LEN) }
    }

    /// The key's bucket, and its fingerprint, which is not 0.
    fn locate(&self, key: KeyId) -> (usize, u32) {
        let hash = hash_of(key);
        let bucket = (u128::from(hash) * self.bucket_count as u128) >> 64;
        (bucket as usize, (hash as u32 >> FINGERPRINT_SHIFT).max(1))
    }

    /// The key's bucket, and its position there.
    fn find(&self, key: KeyId) -> Option<(usize, usize)> {
        let (bucket, fingerprint) = self.locate(key);
        let is_key = |entry: &u32| entry >> FINGERPRINT_SHIFT == fingerprint;
        Some((bucket, self.buckets.get(bucket)?.iter().position(is_key)?))
    }

    pub(super) fn insert(&mut self, key: KeyId, status: Status, expiry: Option<Timestamp>, now: Timestamp) {
        let expiry = expiry.map(seconds).filter(|&expiry| expiry < seconds(now) + u64::from(TTL_MAX));
        let kind = match (status, expiry) {
            (Status::Deleted, _) => DELETED,
            (Status::Expired, _) => EXPIRED,
            (_, Some(_)) => EVICTED_WITH_TTL,
            (_, None) => EVICTED,
        };
        let (bucket, fingerprint) = self.locate(key);
        self.buckets.resize(self.bucket_count, [0; BUCKET_LEN]);
        let bucket = &mut self.buckets[bucket];
        bucket.copy_within(..BUCKET_LEN - 1, 1);
        bucket[0] =
            fingerprint << FINGERPRINT_SHIFT | kind << TIME_BITS | expiry.unwrap_or(0) as u32 & TIME_MASK;
    }

    pub(super) fn get(&self, key: KeyId, now: Timestamp) -> Option<Status> {
        let (bucket, position) = self.find(key)?;
        let entry = self.buckets[bucket][position];
        let seconds_left = entry.wrapping_sub(seconds(now) as u32) & TIME_MASK;
        Some(match entry >> TIME_BITS & 0b11 {
            EVICTED => Status::Evicted,
            EVICTED_WITH_TTL if (1..=TTL_MAX).contains(&seconds_left) => Status::Evicted,
            DELETED => Status::Deleted,
            _ => Status::Expired,
        })
    }

    /// Forgets a key. Returns whether it was remembered.
    pub(super) fn remove(&mut self, key: KeyId) -> bool {
        let Some((bucket, position)) = self.find(key) else { return false };
        let bucket = &mut self.buckets[bucket];
        bucket.copy_within(position + 1.., position);
        bucket[BUCKET_LEN - 1] = 0;
        true
    }

    pub(super) fn clear(&mut self) {
        self.buckets.clear();
    }
}
