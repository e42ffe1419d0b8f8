//! Counts the memory that a running snapshot or the training of a dictionary holds, so that the node evicts no keys for it.
//!
//! Evicting a key that the snapshot still needs only moves its bytes there, so eviction would otherwise feed itself.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

static CHARGED: AtomicUsize = AtomicUsize::new(0);

/// About how many bytes the snapshots of this process hold.
pub fn snapshot_bytes() -> usize {
    CHARGED.load(Relaxed)
}

/// A part of [`snapshot_bytes`], until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Charge(usize);

impl Charge {
    pub(crate) fn new(bytes: usize) -> Self {
        CHARGED.fetch_add(bytes, Relaxed);
        Self(bytes)
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        CHARGED.fetch_add(bytes, Relaxed);
        self.0 += bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        CHARGED.fetch_sub(self.0, Relaxed);
    }
}
