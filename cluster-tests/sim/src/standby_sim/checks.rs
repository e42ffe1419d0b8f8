//! What clients were promised, and the invariants that hold after every step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::pair::Role;
use nuthatch_proto::slot::Slot;

use super::shard::Shard;
use super::{SLOTS, slots};

#[derive(Default)]
pub(super) struct Checker {
    /// Every list that a committed write has left in a slot.
    committed: BTreeSet<Vec<u64>>,
    /// For each write, the one before it in its slot.
    pub(super) parents: BTreeMap<u64, u64>,
    /// The writes of copies that an operator has replaced. An old snapshot may bring them back.
    pub(super) released: BTreeSet<u64>,
    /// By `replace_before`, when a primary that knew no later one last applied a batch.
    pub(super) applied_under: BTreeMap<u64, u64>,
    /// The times and numbers of the acknowledged writes that must survive.
    acknowledged: [Vec<(u64, u64)>; SLOTS],
    /// When a loss was last allowed. A write's number is the time when it ran.
    last_loss: [u64; SLOTS],
    /// The generation of the last forced promotion. Earlier ones promise nothing.
    pub(super) forced: u64,
}

impl Checker {
    /// Commits a shard's log up to `end`, and returns how many writes that acknowledges.
    pub(super) fn commit(&mut self, shard: &mut Shard, end: u64, now: u64) -> usize {
        let before = self.committed.len();
        for entry in &shard.log[shard.committed.end as usize..end as usize] {
            shard.committed.apply(entry);
            if let (Some(generation), &[.., (slot, Some(number))]) = (entry.generation, &entry.records[..]) {
                self.committed.insert(shard.committed.keys[slot.index()].clone());
                let must_survive = generation >= self.forced && number > self.last_loss[slot.index()];
                self.acknowledged[slot.index()].extend(must_survive.then_some((now, number)));
            }
        }
        self.committed.len() - before
    }

    /// A migration also commits the writes that its source had not.
    pub(super) fn note_migrated(&mut self, target: &Shard, slot: Slot) {
        if target.checkpoint(slot).time == 0 && target.view.pair.role != Role::Standby {
            self.committed.insert(target.keys(slot).to_vec());
        }
    }

    /// Whether the write `number` led to the list that ends with `last`.
    pub(super) fn descends(&self, last: Option<u64>, number: u64) -> bool {
        let mut writes = std::iter::successors(last, |write| self.parents.get(write).copied());
        writes.find(|write| *write <= number) == Some(number)
    }

    /// The writes of a period that ends now may be lost.
    pub(super) fn allow_loss(&mut self, slot: Slot, period: Range<u64>) {
        self.last_loss[slot.index()] = period.end;
        self.acknowledged[slot.index()].retain(|(time, _)| *time < period.start);
    }

    pub(super) fn check(&self, shard: &Shard, is_active: bool) -> Result<(), String> {
        let pair = shard.view.pair;
        for slot in slots().filter(|slot| shard.serves(*slot) && pair.generation >= self.forced) {
            let (keys, held) = (shard.keys(slot), shard.checkpoint(slot));
            // In a committed list, the last write implies the earlier ones.
            let lacks_write_before = |limit| {
                let last = self.acknowledged[slot.index()].iter().rfind(|(time, _)| *time < limit);
                last.is_some_and(|(_, number)| !self.descends(shard.last(slot), *number))
            };
            let is_copy =
                pair.role == Role::Standby && held.is_complete(&pair) && held.generation == pair.generation;
            let problem = if shard.is_writable(slot) && !is_active {
                "is writable on both sides"
            } else if shard.is_writable(slot) && lacks_write_before(u64::MAX) {
                "has lost an acknowledged write"
            } else if is_copy && !keys.is_empty() && !self.committed.contains(keys) {
                "is no committed prefix"
            } else if is_copy && lacks_write_before(held.time) {
                "lacks a write from before its checkpoint"
            } else {
                continue;
            };
            return Err(format!("slot {slot} {problem}: {keys:?}, {held:?}"));
        }
        Ok(())
    }
}
