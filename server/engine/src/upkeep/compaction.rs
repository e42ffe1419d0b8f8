//! Compaction: moving entries out of the slabs that the allocator wants to empty.
//!
//! The walk reads only the tables, which have the entries' addresses, and touches an entry only to move it. That makes it several
//! times faster than [defragmentation](super::defrag), which looks into every value. Only addresses change, so a step needs no
//! execution guard and has no effects.

use foldhash::fast::FixedState;
use hashbrown::HashSet;
use nuthatch_slab::SLAB;

use crate::engine::Engine;
use crate::store::slot::Place;

/// Copying so many bytes takes about as long as looking at an entry's address.
const BYTES_PER_EFFORT: usize = 32;

/// One walk over all keys.
#[derive(Debug)]
pub struct Compaction {
    /// The addresses of the slabs to empty.
    slabs: HashSet<usize, FixedState>,
    db: usize,
    /// The lowest slot that is not finished, and the next segment of its table.
    slot: usize,
    segment: usize,
    moved: u64,
}

impl Compaction {
    /// For the slabs at those addresses.
    pub fn new(slabs: Vec<usize>) -> Self {
        Self { slabs: slabs.into_iter().collect(), db: 0, slot: 0, segment: 0, moved: 0 }
    }

    /// Works for about as long as it takes to look at `effort` keys. Returns whether more is left.
    pub fn step(&mut self, engine: &Engine, effort: usize) -> bool {
        let mut spent = 0;
        while spent < effort {
            if self.db == engine.databases() || self.slabs.is_empty() {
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
            // A slot that is left out could keep a block in every slab, so the walk waits for the lock.
            let has_more = cell.lock().visit_segment(self.segment, |entry| {
                spent += 1;
                if self.slabs.contains(&(entry.address().addr() & !(SLAB - 1))) {
                    spent += entry.prefetch_body() / BYTES_PER_EFFORT;
                    entry.relocate();
                    self.moved += 1;
                }
            });
            spent += 1;
            self.slot = slot.index() + usize::from(!has_more);
            self.segment = if has_more { self.segment + 1 } else { 0 };
        }
        true
    }

    /// How many entries have moved since the last call.
    pub fn take_moved(&mut self) -> u64 {
        std::mem::take(&mut self.moved)
    }
}

#[cfg(test)]
mod tests {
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
            let mut compaction = Compaction::new(chosen.clone());
            while compaction.step(&bench.engine, effort) {}
            assert_eq!(compaction.take_moved(), chosen.len() as u64);
        }
        bench.check_all(&[
            ("GET {crowded}7", "7"),
            ("TTL {crowded}7", ":100"),
            ("HTTL 7 FIELDS 1 field", "[:100]"),
        ]);
    }
}
