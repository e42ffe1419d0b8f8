//! Finds the largest keys with a scan that advances a little on each request.
//!
//! A large node needs many requests for one pass. Until a pass ends, the results of the one before are shown too.

use std::cmp::Reverse;
use std::time::Duration;

use nuthatch_engine::Engine;
use nuthatch_proto::internal::rpc::BigKey;
use nuthatch_proto::slot::Slot;

use crate::sys::clock;

const KEYS_MAX: usize = 10;
const KEY_BYTES_MAX: usize = 1024;
const TIME_PER_STEP: Duration = Duration::from_millis(20);
/// A slot's lock is released after about so many keys.
const KEYS_PER_LOCK: usize = 128;

#[derive(Debug, Clone, Default)]
pub(super) struct BigKeys {
    db: usize,
    slot: u16,
    cursor: u64,
    /// Largest first.
    this_pass: Vec<BigKey>,
    last_pass: Option<Vec<BigKey>>,
}

impl BigKeys {
    /// Scans until the pass ends or the time is up.
    pub(super) fn advance(mut self, engine: &Engine) -> Self {
        let began = clock::monotonic();
        while began.elapsed() < TIME_PER_STEP {
            let Some(slot) = Slot::new(self.slot).filter(|_| engine.has_database(self.db)) else {
                (self.db, self.slot) = (self.db + 1, 0);
                if self.db >= engine.databases() {
                    return Self { last_pass: Some(self.this_pass), ..Self::default() };
                }
                continue;
            };
            let (db, found) = (self.db, &mut self.this_pass);
            self.cursor = engine.scan_all_sizes(db, slot, self.cursor, KEYS_PER_LOCK, |key, kind, bytes| {
                offer(found, (db, slot), key, kind, bytes as u64)
            });
            self.slot += u16::from(self.cursor == 0);
        }
        self
    }

    pub(super) fn has_seen_all(&self) -> bool {
        self.last_pass.is_some()
    }

    pub(super) fn largest(&self) -> Vec<BigKey> {
        let is_rescanned = |old: &BigKey| (old.db as usize, old.slot) < (self.db, self.slot.into());
        let is_found =
            |old: &BigKey| self.this_pass.iter().any(|new| (new.db, &new.key) == (old.db, &old.key));
        let earlier = self.last_pass.iter().flatten().filter(|old| !is_rescanned(old) && !is_found(old));
        let mut keys: Vec<_> = self.this_pass.iter().chain(earlier).cloned().collect();
        keys.sort_by_key(|key| Reverse(key.bytes));
        keys.truncate(KEYS_MAX);
        keys
    }
}

fn offer(largest: &mut Vec<BigKey>, (db, slot): (usize, Slot), key: &[u8], kind: &str, bytes: u64) {
    if largest.get(KEYS_MAX - 1).is_some_and(|smallest| smallest.bytes >= bytes) {
        return;
    }
    let key = BigKey {
        key: key[..key.len().min(KEY_BYTES_MAX)].to_vec().into(),
        truncated: key.len() > KEY_BYTES_MAX,
        db: db as u32,
        slot: slot.number().into(),
        kind: kind.to_owned(),
        bytes,
    };
    largest.insert(largest.partition_point(|other| other.bytes >= bytes), key);
    largest.truncate(KEYS_MAX);
}
