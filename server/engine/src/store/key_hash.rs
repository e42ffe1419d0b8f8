//! The hash by which a slot's table finds a key.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;

/// Its seed is a secret of the process, so that no client can choose keys that collide.
#[derive(Debug, Clone)]
pub(crate) struct KeyHash(FixedState);

impl KeyHash {
    pub(crate) fn new(seed: u64) -> Self {
        Self(FixedState::with_seed(seed))
    }

    #[inline]
    pub(crate) fn of(&self, key: &[u8]) -> u64 {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        hasher.finish()
    }
}
