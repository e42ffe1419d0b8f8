//! The values of one numeric or geo field in one part, as 64 bits each.

use std::collections::BTreeMap;

use super::{capacity, push, swap_remove};

/// As a number it is NaN, and as a point it is out of range. So no document has it.
const NOT_ONE: u64 = u64::MAX;

#[derive(Default)]
pub(crate) struct Numbers {
    /// By row, for the usual row that has exactly one value.
    single: Vec<u64>,
    several: BTreeMap<u32, Box<[u64]>>,
    /// The memory of `several`.
    several_bytes: usize,
}

impl Numbers {
    #[inline]
    pub(crate) fn get(&self, row: u32) -> &[u64] {
        match &self.single[row as usize] {
            &NOT_ONE => self.several.get(&row).map_or(&[], |values| values),
            value => std::slice::from_ref(value),
        }
    }

    pub(super) fn push(&mut self, values: &[u64]) {
        if values.len() > 1 {
            self.several.insert(self.single.len() as u32, values.into());
            self.several_bytes += bytes(values);
        }
        push(&mut self.single, if let &[value] = values { value } else { NOT_ONE });
    }

    pub(super) fn swap_remove(&mut self, row: u32) {
        swap_remove(&mut self.single, row as usize);
        self.several_bytes -= self.several.remove(&row).map_or(0, |values| bytes(&values));
        if let Some(moved) = self.several.remove(&(self.single.len() as u32)) {
            self.several.insert(row, moved);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        capacity(&self.single) + self.several_bytes
    }
}

fn bytes(values: &[u64]) -> usize {
    32 + size_of_val(values)
}
