//! The heaviest keys of a stream, in a fixed number of entries: Space-Saving, made set-associative.
//!
//! A key hashes to one bucket. If it is new there, it replaces the lightest entry and inherits that entry's weight, so that
//! a key with over a quarter of its bucket's weight is never lost. Only the weight since a key's arrival is reported, which
//! never overestimates. Each bucket has its own lock, and entries reuse their buffers.

use std::cmp::Reverse;
use std::hash::{BuildHasher, RandomState};

use parking_lot::Mutex;

const WAYS: usize = 4;
/// Longer keys are told apart by their hash, and reported by their beginning.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Debug, Clone, Default)]
pub(crate) struct TopKey {
    pub(crate) key: Vec<u8>,
    pub(crate) is_truncated: bool,
    pub(crate) weight: u64,
    pub(super) samples: f32,
    inherited: u64,
    hash: u64,
}

#[derive(Debug)]
pub(super) struct TopKeys {
    buckets: Box<[Mutex<[TopKey; WAYS]>]>,
    hasher: RandomState,
}

impl TopKeys {
    pub(super) fn new(entries: usize) -> Self {
        Self {
            buckets: (0..entries.div_ceil(WAYS)).map(|_| Mutex::default()).collect(),
            hasher: RandomState::new(),
        }
    }

    pub(super) fn add(&self, key: &[u8], weight: u64) {
        let hash = self.hasher.hash_one(key);
        let mut bucket = self.buckets[hash as usize % self.buckets.len()].lock();
        // The key's own entry sorts first.
        let entry =
            bucket.iter_mut().min_by_key(|entry| (entry.hash != hash, entry.inherited + entry.weight));
        let Some(entry) = entry else { return };
        if entry.hash != hash {
            entry.inherited += std::mem::take(&mut entry.weight);
            (entry.hash, entry.samples, entry.is_truncated) = (hash, 0.0, key.len() > KEY_BYTES_MAX);
            entry.key.clear();
            entry.key.extend_from_slice(&key[..key.len().min(KEY_BYTES_MAX)]);
        }
        entry.weight += weight;
        entry.samples += 1.0;
    }

    pub(super) fn scale(&self, factor: f32) {
        let scale = |weight: &mut u64| *weight = (*weight as f64 * f64::from(factor)) as u64;
        for bucket in &self.buckets {
            for entry in &mut *bucket.lock() {
                scale(&mut entry.weight);
                scale(&mut entry.inherited);
                entry.samples *= factor;
            }
        }
    }

    /// All entries in use, heaviest first.
    pub(super) fn heaviest(&self) -> Vec<TopKey> {
        let mut all = Vec::new();
        for bucket in &self.buckets {
            all.extend(bucket.lock().iter().filter(|entry| entry.weight > 0).cloned());
        }
        all.sort_by_key(|entry| Reverse(entry.weight));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_keys_stand_out_among_far_more_keys_than_entries() {
        let top = TopKeys::new(256);
        for n in 0..100_000 {
            top.add(format!("cold:{n}").as_bytes(), 1);
            if n % 50 == 0 {
                [("first", 3), ("second", 2), ("third", 1)]
                    .into_iter()
                    .for_each(|(key, weight)| top.add(key.as_bytes(), weight));
            }
        }
        let found = top.heaviest();
        assert_eq!(found.len(), 256);
        for (entry, (key, weight)) in found.iter().zip([("first", 6000), ("second", 4000), ("third", 2000)]) {
            assert!(
                entry.key == key.as_bytes() && (weight * 9 / 10..=weight).contains(&entry.weight),
                "{entry:?}"
            );
        }
    }

    #[test]
    fn long_keys_are_truncated_but_counted_apart() {
        let top = TopKeys::new(4);
        top.add(&[b'a'; 5000], 2);
        top.add(&[b'a'; 5001], 1);
        let found: Vec<_> =
            top.heaviest().iter().map(|entry| (entry.key.len(), entry.is_truncated, entry.weight)).collect();
        assert_eq!(found, [(KEY_BYTES_MAX, true, 2), (KEY_BYTES_MAX, true, 1)]);
    }
}
