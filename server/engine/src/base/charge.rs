//! Counts the memory that a running snapshot or the work of compression holds, so that the node evicts no keys for it.
//!
//! Evicting a key that the snapshot still needs only moves its bytes there, so eviction would otherwise feed itself.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const SNAPSHOT: usize = 0;
const CODEC: usize = 1;

static CHARGED: [AtomicUsize; 2] = [const { AtomicUsize::new(0) }; 2];

/// About how many bytes the snapshots of this process hold.
pub fn snapshot_bytes() -> usize {
    CHARGED[SNAPSHOT].load(Relaxed)
}

/// The same for the buffers, contexts and samples of value compression.
pub fn codec_bytes() -> usize {
    CHARGED[CODEC].load(Relaxed)
}

pub(crate) type Charge = Counted<SNAPSHOT>;
pub(crate) type CodecCharge = Counted<CODEC>;

/// A part of one of those counts, until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Counted<const KIND: usize>(usize);

impl<const KIND: usize> Counted<KIND> {
    pub(crate) fn new(bytes: usize) -> Self {
        CHARGED[KIND].fetch_add(bytes, Relaxed);
        Self(bytes)
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        CHARGED[KIND].fetch_add(bytes, Relaxed);
        self.0 += bytes;
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        if self.0 != bytes {
            *self = Self::new(bytes);
        }
    }
}

impl<const KIND: usize> Drop for Counted<KIND> {
    fn drop(&mut self) {
        if self.0 > 0 {
            CHARGED[KIND].fetch_sub(self.0, Relaxed);
        }
    }
}
