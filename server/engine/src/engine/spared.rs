//! The keys of requests that wait for memory. Eviction frees that memory, and must not take what the request is about to use.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use super::Engine;

/// Their hashes, in any database, once for each request. A collision only spares another key.
#[derive(Debug, Default)]
pub(crate) struct Spared {
    hashes: Mutex<Vec<u64>>,
    len: AtomicUsize,
}

impl Spared {
    #[inline]
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.len.load(Relaxed) > 0 && self.hashes.lock().binary_search(&hash).is_ok()
    }
}

/// Keeps eviction from one key until it is dropped.
#[derive(Debug)]
pub struct SparedKey<'e> {
    spared: &'e Spared,
    hash: u64,
}

impl Engine {
    /// Keeps eviction from the key until the result is dropped.
    pub fn spare(&self, key: &[u8]) -> SparedKey<'_> {
        let hash = self.hash().of(key);
        let mut hashes = self.spared.hashes.lock();
        let place = hashes.partition_point(|&other| other < hash);
        hashes.insert(place, hash);
        self.spared.len.store(hashes.len(), Relaxed);
        SparedKey { spared: &self.spared, hash }
    }
}

impl Drop for SparedKey<'_> {
    fn drop(&mut self) {
        let mut hashes = self.spared.hashes.lock();
        if let Ok(place) = hashes.binary_search(&self.hash) {
            hashes.remove(place);
        }
        self.spared.len.store(hashes.len(), Relaxed);
    }
}
