//! Compaction: moving blocks out of the slabs that the allocator wants to empty.
//!
//! The first walk reads only the tables, which have the entries' addresses, and is enough for strings. The [second](super::defrag)
//! looks into every value, and takes several times as long. Only addresses change, so a step needs no execution guard and has no effects.

use std::time::Duration;

use super::defrag::{Defrag, DefragCounts, DefragStep};
use crate::base::defrag_pass::Pass;
use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::slot::{Place, SlotCell};
use crate::store::table::Part;

/// Copying so many bytes takes about as long as looking at an entry's address.
const BYTES_PER_EFFORT: usize = 32;

/// A slot that is left out keeps blocks in many slabs, so the walk waits for its lock. But the holder may be waiting for this walk.
const LOCK_TIMEOUT: Duration = Duration::from_millis(4);

/// The walks over all keys.
#[derive(Debug)]
pub struct Compaction {
    values: Defrag,
    db: usize,
    /// The lowest slot that the first walk has not finished, and the next segment of its table.
    slot: usize,
    segment: usize,
    moved_keys: u64,
    timeouts: u32,
}

/// The timeout falls, because one command may hold thousands of locks.
fn lock<'a>(cell: &'a SlotCell, timeouts: &mut u32) -> Option<Guard<'a>> {
    let slot = cell.try_lock_for(LOCK_TIMEOUT / (1 + *timeouts));
    *timeouts += u32::from(slot.is_none());
    slot
}

impl Compaction {
    /// For the slabs at those addresses. Blocks whose address `is_stray` lie in no slab, and move too.
    pub fn new(slabs: Vec<usize>, is_stray: fn(usize) -> bool) -> Self {
        let mut values = Defrag::default();
        values.pass = Pass::draining(slabs, is_stray);
        Self { values, db: 0, slot: 0, segment: 0, moved_keys: 0, timeouts: 0 }
    }

    /// Moves tables and entries, for about as long as it takes to look at `effort` keys. Returns whether more is left.
    pub fn move_keys(&mut self, engine: &Engine, effort: usize) -> bool {
        let mut spent = 0;
        while spent < effort.max(1) {
            if self.db == engine.databases() {
                return false;
            }
            let slot = engine.hash().occupied.from(self.slot).next();
            let found =
                slot.and_then(|slot| Some((slot, engine.existing_slot(Place { db: self.db, slot })?)));
            let Some((slot, cell)) = found else {
                self.db += 1;
                self.slot = 0;
                self.segment = 0;
                continue;
            };
            if slot.index() != self.slot {
                self.segment = 0;
            }
            let visit = |part: Part<'_>| {
                spent += 1;
                match part {
                    Part::Buckets(segment) => segment.defrag(&mut self.values.pass),
                    Part::Key(entry) if self.values.pass.is_sparse(entry.address()) => {
                        spent += entry.prefetch_body() / BYTES_PER_EFFORT;
                        entry.relocate();
                        self.moved_keys += 1;
                    }
                    Part::Key(_) => {}
                }
            };
            let has_more = lock(cell, &mut self.timeouts)
                .is_some_and(|mut data| data.visit_segment(self.segment, visit));
            spent += 1;
            self.slot = slot.index() + usize::from(!has_more);
            self.segment = if has_more { self.segment + 1 } else { 0 };
        }
        true
    }

    /// Afterwards, does the same for up to `effort` blocks of the values in one slot.
    pub fn move_values(&mut self, engine: &Engine, effort: usize) -> bool {
        self.values.step_with(engine, effort, |cell| lock(cell, &mut self.timeouts), 1) != DefragStep::Done
    }

    /// What was done since the last call.
    pub fn take_counts(&mut self) -> DefragCounts {
        let mut counts = self.values.take_counts();
        counts.hits += self.moved_keys;
        counts.key_hits += std::mem::take(&mut self.moved_keys);
        counts
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_slab::SLAB;

    use super::*;
    use crate::testing::Bench;

    fn slabs_in_use(engine: &Engine) -> Vec<usize> {
        let slots = (0..engine.databases()).filter_map(|db| engine.existing_slots(db)).flatten();
        let slabs_of = |slot: &crate::store::slot::SlotCell| {
            Vec::from_iter(slot.lock().iter().map(|entry| entry.address().addr() & !(SLAB - 1)))
        };
        slots.flat_map(slabs_of).collect()
    }

    #[test]
    fn exactly_the_entries_of_the_given_slabs_move() {
        let mut bench = Bench::new();
        for n in 0..6000 {
            bench.db = n % 2;
            bench.run(&format!("SET {{crowded}}{n} {n} EX 100"));
            bench.run(&format!("HSETEX {n} EX 100 FIELDS 1 field {n}"));
        }
        for effort in [1, 1000] {
            let all = slabs_in_use(&bench.engine);
            let chosen: Vec<_> = all.iter().copied().filter(|slab| (slab / SLAB).is_multiple_of(2)).collect();
            let mut compaction = Compaction::new(chosen.clone(), |_| false);
            while compaction.move_keys(&bench.engine, effort) {}
            assert_eq!(compaction.take_counts().key_hits, chosen.len() as u64);
        }
        bench.check_all(&[
            ("GET {crowded}7", "7"),
            ("TTL {crowded}7", ":100"),
            ("HTTL 7 FIELDS 1 field", "[:100]"),
        ]);
    }
}
