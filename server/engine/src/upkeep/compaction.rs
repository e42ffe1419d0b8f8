//! Compaction: moving blocks out of the slabs that the allocator wants to empty.
//!
//! An entry's block holds its key, so a slab leads to the owners of its entries, at a cost that does not depend on the number of keys.
//! Other threads write, free and reuse the blocks meanwhile. So the keys are read from a copy, and are only hints: an entry moves if
//! its table, under the slot's lock, has it at that address.
//!
//! Other blocks have no way back to their owners. One [walk](super::defrag) finds those of the tables, and a far longer one those of
//! the values. Only addresses change, so a step needs no execution guard and has no effects.

use std::time::Duration;

use nuthatch_proto::slot::Slot;
use nuthatch_slab::{BLOCK_MAX, Draining};
use smallvec::SmallVec;

use super::defrag::{Defrag, DefragCounts, Scope};
use crate::base::defrag_pass::Pass;
use crate::base::work;
use crate::engine::Engine;
use crate::engine::locked::Guard;
use crate::store::entry::Entry;
use crate::store::mark::Respect;
use crate::store::slot::{Place, SlotRef};

/// How many blocks of a slab one step looks at.
const BATCH: usize = 32;

/// A block does not say which database it belongs to. With more of them in use, the walk is cheaper than the lookups.
const DATABASES_MAX: usize = 64;

/// A slot that is left out keeps blocks in many slabs, so its lock is worth a wait. But the holder may be waiting for this work.
const LOCK_TIMEOUT: Duration = Duration::from_millis(4);

/// One command may hold thousands of locks. The timeout falls with each, and is zero after so many.
const HELD_MAX: usize = 32;

/// The slots whose locks have timed out. None is waited for again until it was seen unlocked.
#[derive(Debug, Default)]
struct Held(Vec<Slot>);

impl Held {
    fn lock<'a>(&mut self, slot: SlotRef<'a>) -> Option<Guard<'a>> {
        let number = slot.place.slot;
        let may_wait = self.0.len() < HELD_MAX && !self.0.contains(&number);
        let timeout = if may_wait { LOCK_TIMEOUT / (1 + self.0.len() as u32) } else { Duration::ZERO };
        let slot = slot.lock(timeout, Respect::Nobody);
        if slot.is_some() {
            self.0.retain(|&held| held != number);
        } else if may_wait {
            self.0.push(number);
        }
        slot
    }
}

/// One cycle.
#[derive(Debug)]
pub struct Compaction {
    walk: Defrag,
    /// Those to look keys up in, beginning with that of the last entry.
    databases: Vec<usize>,
    held: Held,
}

impl Compaction {
    /// Blocks whose address `is_stray` lie in no slab, and move if a walk meets them.
    pub fn new(engine: &Engine, is_stray: fn(usize) -> bool) -> Self {
        let mut walk = Defrag::default();
        walk.pass = Pass::draining(is_stray);
        let databases =
            engine.used_databases().filter(|&db| engine.occupied(db, 0).next().is_some()).collect();
        Self { walk, databases, held: Held::default() }
    }

    /// Takes the first few blocks off `slab`, and moves the entries among them. Returns whether more is left. What stays in the slab is
    /// left to the walks. `copy` reads the bytes at an address, and returns whether it could.
    pub fn move_entries(
        &mut self,
        engine: &Engine,
        slab: &mut Draining,
        copy: impl FnOnce(usize, &mut [u8]) -> bool,
    ) -> bool {
        let _step = work::Step::begin("compaction");
        let start = slab.blocks.start;
        let size = slab.block_size;
        // On the heap it would count as data, and keys would be evicted for it.
        let mut buffer = [0; BLOCK_MAX];
        let bytes = &mut buffer[..slab.blocks.len().min(BATCH.min(BLOCK_MAX / size) * size)];
        if !(1..=DATABASES_MAX).contains(&self.databases.len()) || !copy(start, bytes) {
            self.walk.pass.add_slab(start);
            return false;
        }
        let mut hints = SmallVec::<[_; BATCH]>::new();
        for (index, block) in bytes.chunks_exact(size).enumerate() {
            if let Some(key) = Entry::key_in(block) {
                let slot = Slot::of_key(key);
                engine.prefetch_slot(Place { db: self.databases[0], slot });
                hints.push((slot, key, start + index * size));
            }
        }
        for (slot, key, address) in hints {
            if self.move_entry(engine, slot, key, address) {
                self.walk.counts.hits += 1;
                self.walk.counts.key_hits += 1;
                slab.live = slab.live.saturating_sub(1);
            }
        }
        slab.blocks.start += bytes.len();
        if slab.live > 0 && slab.blocks.is_empty() {
            self.walk.pass.add_slab(start);
        }
        slab.live > 0 && !slab.blocks.is_empty()
    }

    fn move_entry(&mut self, engine: &Engine, slot: Slot, key: &[u8], address: usize) -> bool {
        let hash = engine.hash().of(key);
        for (index, &db) in self.databases.iter().enumerate() {
            if let Some(mut data) =
                engine.existing_slot(Place { db, slot }).and_then(|slot| self.held.lock(slot))
                && data.relocate(hash, key, address)
            {
                self.databases[..=index].rotate_right(1);
                return true;
            }
        }
        false
    }

    /// Afterwards, looks at up to `effort` blocks of one slot's table. Returns whether more is left.
    pub fn move_tables(&mut self, engine: &Engine, effort: usize) -> bool {
        self.walk(engine, effort, Scope::Tables)
    }

    /// Last, does the same for all blocks.
    pub fn move_values(&mut self, engine: &Engine, effort: usize) -> bool {
        self.walk(engine, effort, Scope::Everything)
    }

    fn walk(&mut self, engine: &Engine, effort: usize, scope: Scope) -> bool {
        if self.walk.scope != scope {
            self.walk.restart(scope);
            self.held = Held::default();
        }
        self.walk.step(engine, effort, |cell| self.held.lock(cell))
    }

    /// What was done since the last call.
    pub fn take_counts(&mut self) -> DefragCounts {
        self.walk.take_counts()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests;
