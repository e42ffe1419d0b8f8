//! The 8-bit copies of one vector field in one part, in blocks that a scan reads in order.

use super::{capacity, drop_last, push, swap_remove};
use crate::vector::{Bounds, Rounding, Target, VectorField};

/// A block has at most so many bytes, or one row. Each part leaves half a block unused.
const BLOCK_MAX: usize = 16 * 1024;

pub(crate) struct Vectors {
    field: VectorField,
    /// A block has 2 to the power of this many rows.
    block_bits: u32,
    /// A block is empty until one of its rows has a vector.
    blocks: Vec<Box<[i8]>>,
    block_bytes: usize,
    roundings: Vec<Rounding>,
}

impl Vectors {
    pub(super) fn new(field: VectorField) -> Self {
        let block_bits = (BLOCK_MAX / field.dim).clamp(1, 32).ilog2();
        Self { field, block_bits, blocks: Vec::new(), block_bytes: 0, roundings: Vec::new() }
    }

    pub(crate) fn has(&self, row: u32) -> bool {
        !self.roundings[row as usize].is_absent()
    }

    /// `None` if the row has no vector.
    #[inline]
    pub(crate) fn bounds(&self, row: u32, target: &Target) -> Option<Bounds> {
        let rounding = self.roundings[row as usize];
        (!rounding.is_absent()).then(|| target.bounds(self.copy(row as usize), rounding))
    }

    #[inline]
    fn copy(&self, row: usize) -> &[i8] {
        &self.blocks[row >> self.block_bits][self.offset(row)..][..self.field.dim]
    }

    fn copy_mut(&mut self, row: usize) -> &mut [i8] {
        let offset = self.offset(row);
        let block = &mut self.blocks[row >> self.block_bits];
        if block.is_empty() {
            *block = vec![0; self.field.dim << self.block_bits].into();
            self.block_bytes += block.len();
        }
        &mut block[offset..][..self.field.dim]
    }

    #[inline]
    fn offset(&self, row: usize) -> usize {
        (row & ((1 << self.block_bits) - 1)) * self.field.dim
    }

    pub(super) fn push(&mut self, elements: &[f64]) {
        let (row, field) = (self.roundings.len(), self.field);
        if self.offset(row) == 0 {
            push(&mut self.blocks, Box::default());
        }
        let rounding =
            if elements.is_empty() { Rounding::ABSENT } else { field.round(elements, self.copy_mut(row)) };
        push(&mut self.roundings, rounding);
    }

    pub(super) fn swap_remove(&mut self, row: u32) {
        let last = self.roundings.len() - 1;
        if row as usize != last && self.has(last as u32) {
            let moved = self.copy(last).to_vec();
            self.copy_mut(row as usize).copy_from_slice(&moved);
        }
        swap_remove(&mut self.roundings, row as usize);
        if self.offset(last) == 0 {
            self.block_bytes -= swap_remove(&mut self.blocks, last >> self.block_bits).len();
        }
    }

    pub(super) fn free_some(&mut self, count: usize) -> bool {
        drop_last(&mut self.blocks, count)
    }

    pub(super) fn bytes(&self) -> usize {
        capacity(&self.blocks) + self.block_bytes + capacity(&self.roundings)
    }
}
