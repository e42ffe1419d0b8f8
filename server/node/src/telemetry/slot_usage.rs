//! What clients' commands have cost, slot by slot (`cluster-slot-stats-enabled`): where the load is that moving slots would spread.
//!
//! All threads count in one table for each cost, allocated on first use: who counts for a slot has just had its lock, so they
//! meet no more often than there. A command counts for the slot of its first key.
//!
//! Not counted: what replicas and subscribers are sent.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use nuthatch_proto::slot::Slot;

/// What is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    /// How long commands ran.
    Nanoseconds,
    /// How long requests were.
    BytesIn,
    /// How long replies were.
    BytesOut,
    /// How many requests came, estimated from samples. Counted with `key-sampling` instead.
    Requests,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct SlotUsage([OnceLock<Box<[AtomicU64]>>; 4]);

impl SlotUsage {
    pub(crate) fn add(&self, slot: Slot, cost: Cost, amount: u64) {
        let slots = self.0[cost as usize].get_or_init(|| Slot::all().map(|_| Default::default()).collect());
        slots[slot.index()].fetch_add(amount, Relaxed);
    }

    pub(crate) fn get(&self, slot: Slot, cost: Cost) -> u64 {
        self.0[cost as usize].get().map_or(0, |slots| slots[slot.index()].load(Relaxed))
    }

    /// The sum of each `run` consecutive slots; none before anything is counted.
    pub(crate) fn sums(&self, cost: Cost, run: usize) -> impl Iterator<Item = u64> {
        let slots = self.0[cost as usize].get().map_or(&[][..], |slots| slots);
        slots.chunks(run).map(|run| run.iter().map(|slot| slot.load(Relaxed)).sum())
    }

    /// Has these slots begin from zero.
    pub(crate) fn reset(&self, slots: impl IntoIterator<Item = Slot>) {
        for slot in slots {
            self.0.iter().filter_map(OnceLock::get).for_each(|costs| costs[slot.index()].store(0, Relaxed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_and_cost_is_counted_apart_until_the_slot_is_reset() {
        let (usage, [a, b]) = (SlotUsage::default(), [b"a", b"b"].map(|key| Slot::of_key(key)));
        let counted = || {
            [(a, Cost::BytesIn), (a, Cost::BytesOut), (b, Cost::BytesIn)]
                .map(|(slot, cost)| usage.get(slot, cost))
        };
        assert_eq!(counted(), [0, 0, 0]);
        [(a, 3), (a, 4), (b, 5)].into_iter().for_each(|(slot, bytes)| usage.add(slot, Cost::BytesIn, bytes));
        assert_eq!(counted(), [7, 0, 5]);
        usage.reset([a]);
        assert_eq!(counted(), [0, 0, 5]);
    }
}
