//! Finds the largest keys and sums the [groups](super::key_groups), with a scan that advances a little on each request.
//!
//! A large node needs many requests for one pass. Until a pass ends, the results of the one before are shown too.

use std::cmp::Reverse;
use std::time::Duration;

use nuthatch_engine::{Cursor, ScannedKey};
use nuthatch_proto::rpc::BigKey;

use super::key_groups::KeyGroups;
use crate::state::Node;
use crate::sys::clock;

const KEYS_MAX: usize = 10;
const KEY_BYTES_MAX: usize = 1024;
const TIME_PER_STEP: Duration = Duration::from_millis(20);
/// While the sums of the groups are missing or old. A request waits a little longer than this.
const TIME_PER_URGENT_STEP: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Default)]
pub(super) struct BigKeys {
    cursor: Cursor,
    /// Largest first.
    this_pass: Vec<BigKey>,
    last_pass: Option<Vec<BigKey>>,
    pub(super) groups: KeyGroups,
}

impl BigKeys {
    /// Scans until the pass ends or the time is up.
    pub(super) fn advance(mut self, node: &Node) -> Self {
        let began = clock::monotonic();
        if self.cursor == Cursor::ALL || self.groups.has_other_options(node) {
            self.cursor = Cursor::ALL;
            self.this_pass.clear();
            self.groups.begin_pass(node);
        }
        let time = if self.groups.is_due() { TIME_PER_URGENT_STEP } else { TIME_PER_STEP };
        while began.elapsed() < time {
            let db = self.cursor.step(&node.engine, |key| {
                offer(&mut self.this_pass, key);
                self.groups.count(key);
            });
            if db.is_none() {
                self.groups.end_step(node, began.elapsed(), true);
                return Self { last_pass: Some(self.this_pass), groups: self.groups, ..Self::default() };
            }
            self.groups.count_sampled(node);
        }
        self.groups.end_step(node, began.elapsed(), false);
        self
    }

    pub(super) fn has_seen_all(&self) -> bool {
        self.last_pass.is_some()
    }

    pub(super) fn largest(&self) -> Vec<BigKey> {
        let is_rescanned = |old: &BigKey| self.cursor.has_passed(old.db as usize, old.slot as usize);
        let is_found =
            |old: &BigKey| self.this_pass.iter().any(|new| (new.db, &new.key) == (old.db, &old.key));
        let earlier = self.last_pass.iter().flatten().filter(|old| !is_rescanned(old) && !is_found(old));
        let mut keys: Vec<_> = self.this_pass.iter().chain(earlier).cloned().collect();
        keys.sort_by_key(|key| Reverse(key.bytes));
        keys.truncate(KEYS_MAX);
        keys
    }
}

fn offer(largest: &mut Vec<BigKey>, key: ScannedKey<'_>) {
    let bytes = key.bytes();
    if largest.get(KEYS_MAX - 1).is_some_and(|smallest| smallest.bytes >= bytes) {
        return;
    }
    let name = key.name();
    let key = BigKey {
        key: name[..name.len().min(KEY_BYTES_MAX)].to_vec().into(),
        truncated: name.len() > KEY_BYTES_MAX,
        db: key.db() as u32,
        slot: key.slot().number().into(),
        kind: key.type_name().to_owned(),
        bytes,
    };
    largest.insert(largest.partition_point(|other| other.bytes >= bytes), key);
    largest.truncate(KEYS_MAX);
}
