//! One walk over the allocations of the data. It moves the blocks of the slabs that are to be emptied.
//!
//! Values offer their blocks in a fixed order. A value that takes more than one step resumes by skipping as many blocks as it
//! has offered. If it changed in between, some blocks are missed or offered twice, which costs nothing but precision.

use std::collections::VecDeque;

use foldhash::fast::FixedState;
use hashbrown::HashSet;
use nuthatch_slab::{BLOCK_MAX, SLAB, movable};

use crate::base::work;

/// Copying so many bytes takes about as long as looking at a block.
const BYTES_PER_EFFORT: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Pass {
    /// The addresses of the slabs that are to be emptied.
    slabs: HashSet<usize, FixedState>,
    /// How much more may be done before the slot's lock is released.
    effort: usize,
    /// How many of the next blocks an earlier step has seen.
    skip: usize,
    /// How many blocks of the current key are behind.
    position: usize,
    /// Whether the current key has blocks that there was no effort left for.
    is_cut: bool,
    pub(crate) moved: u64,
    pub(crate) kept: u64,
    /// Tells the addresses outside the slabs. Their blocks move in.
    is_stray: Option<fn(usize) -> bool>,
}

impl Pass {
    /// Empties the slabs that are [added](Self::add_slab).
    pub(crate) fn draining(is_stray: fn(usize) -> bool) -> Self {
        Self { effort: usize::MAX, is_stray: Some(is_stray), ..Self::default() }
    }

    /// By any address within it.
    pub(crate) fn add_slab(&mut self, address: usize) {
        self.slabs.insert(address & !(SLAB - 1));
    }

    #[cfg(test)]
    pub(crate) fn moving_everything() -> Self {
        Self::draining(|_| true)
    }

    pub(crate) fn grant(&mut self, effort: usize) {
        self.effort = effort;
    }

    /// Whether the next block that is offered will be looked at.
    pub(crate) fn wants_block(&self) -> bool {
        self.skip == 0 && self.effort > 0
    }

    /// Counts parts that a value has looked at without offering them.
    pub(crate) fn charge(&mut self, parts: usize) {
        self.effort = self.effort.saturating_sub(parts);
    }

    /// Has `visit` offer the blocks of one key, from a position on. Returns where to resume if it was not finished.
    pub(crate) fn resume(&mut self, position: usize, visit: impl FnOnce(&mut Self)) -> Option<usize> {
        (self.skip, self.position, self.is_cut) = (position, position, false);
        visit(self);
        self.is_cut.then_some(self.position)
    }

    /// Offers a block of `size` bytes, by any address within it. `relocate` copies it.
    #[inline]
    pub(crate) fn block(&mut self, address: *const u8, size: usize, relocate: impl FnOnce()) {
        work::visit(1);
        if self.skip > 0 {
            self.skip -= 1;
            return;
        }
        if self.effort == 0 {
            self.is_cut = true;
            return;
        }
        (self.position, self.effort) = (self.position + 1, self.effort - 1);
        if !(1..=BLOCK_MAX).contains(&size) {
            return;
        }
        if self.must_move(address) {
            movable(relocate);
            self.effort = self.effort.saturating_sub(size / BYTES_PER_EFFORT);
            self.moved += 1;
        } else {
            self.kept += 1;
        }
    }

    pub(crate) fn must_move(&self, address: *const u8) -> bool {
        self.slabs.contains(&(address.addr() & !(SLAB - 1)))
            || self.is_stray.is_some_and(|is_stray| is_stray(address.addr()))
    }

    /// Stands for a block that is absent or cannot move.
    pub(crate) fn no_block(&mut self) {
        self.block(std::ptr::null(), 0, || {});
    }

    /// Has `visit` offer exactly one block for each index below `len`. Skipping takes no time.
    pub(crate) fn each(&mut self, len: usize, mut visit: impl FnMut(&mut Self, usize)) {
        let first = self.skip.min(len);
        self.skip -= first;
        for index in first..len {
            if self.is_cut {
                return;
            }
            visit(self, index);
        }
    }

    /// Offers a vector's buffer. It keeps its capacity, which owners account for.
    pub(crate) fn vec<T>(&mut self, vec: &mut Vec<T>) {
        self.block(vec.as_ptr().cast(), vec.capacity() * size_of::<T>(), || {
            let mut new = Vec::with_capacity(vec.capacity());
            new.append(vec);
            *vec = new;
        });
    }

    pub(crate) fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        self.block(deque.as_slices().0.as_ptr().cast(), deque.capacity() * size_of::<T>(), || {
            let mut new = VecDeque::with_capacity(deque.capacity());
            new.append(deque);
            *deque = new;
        });
    }

    pub(crate) fn slice<T>(&mut self, slice: &mut Box<[T]>) {
        let mut vec = Vec::from(std::mem::take(slice));
        self.vec(&mut vec);
        *slice = vec.into_boxed_slice();
    }

    /// Offers a box itself. `empty` makes a cheap value to exchange with.
    pub(crate) fn boxed<T>(&mut self, boxed: &mut Box<T>, empty: impl FnOnce(&T) -> T) {
        self.block(std::ptr::from_ref::<T>(boxed).cast(), size_of::<T>(), || {
            let mut new = Box::new(empty(boxed));
            std::mem::swap(&mut *new, &mut **boxed);
            *boxed = new;
        });
    }
}

#[cfg(test)]
mod tests {
    use std::ptr::without_provenance;

    use super::*;

    #[test]
    fn only_blocks_of_added_slabs_and_strays_move() {
        let mut pass = Pass::draining(|address| address >= 4 * SLAB);
        pass.add_slab(2 * SLAB + 100);
        let mut moved = Vec::new();
        for address in [SLAB, 2 * SLAB, 3 * SLAB - 1024, 3 * SLAB, 4 * SLAB] {
            pass.block(without_provenance(address), 1000, || moved.push(address));
        }
        assert_eq!(moved, [2 * SLAB, 3 * SLAB - 1024, 4 * SLAB]);
        assert_eq!((pass.moved, pass.kept), (3, 2));
    }

    #[test]
    fn a_value_resumes_where_its_effort_ran_out() {
        let (mut pass, mut position, mut seen, mut steps) =
            (Pass::moving_everything(), Some(0), Vec::new(), 0);
        while let Some(from) = position {
            pass.grant(3);
            let mut offer = |pass: &mut Pass, name: usize| {
                pass.block(without_provenance(SLAB), 16, || seen.push(name));
            };
            position = pass.resume(from, |pass| {
                offer(pass, 0);
                pass.each(7, |pass, index| offer(pass, 1 + index));
                pass.each(2, |pass, index| offer(pass, 8 + index));
            });
            steps += 1;
        }
        assert_eq!((seen, steps), ((0..10).collect(), 4));
    }
}
