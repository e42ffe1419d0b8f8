//! The values of one numeric or geo field in one part, as 64 bits each.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::order::Order;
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
    /// The rows that have exactly one value, unless the values are points.
    order: Option<Order>,
}

impl Numbers {
    pub(super) fn ordered() -> Self {
        Self { order: Some(Order::default()), ..Self::default() }
    }

    /// A superset of the rows that have a number in the range. It has all rows with several numbers.
    pub(crate) fn within(&self, (low, high): (Bound<f64>, Bound<f64>)) -> impl Iterator<Item = &[u32]> {
        let closed = |bound, inwards: fn(f64) -> f64, end| match bound {
            Bound::Included(number) => number,
            Bound::Excluded(number) => inwards(number),
            Bound::Unbounded => end,
        };
        let low = closed(low, f64::next_up, f64::NEG_INFINITY);
        let high = closed(high, f64::next_down, f64::INFINITY);
        let single = self.order.iter().flat_map(move |order| order.between(&self.single, low, high));
        single.chain(self.several.keys().map(std::slice::from_ref))
    }

    fn reorder(&mut self, row: u32, change: fn(&mut Order, &[u64], u32)) {
        if let Some(order) = &mut self.order
            && self.single.get(row as usize).is_some_and(|&bits| bits != NOT_ONE)
        {
            change(order, &self.single, row);
        }
    }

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
        self.reorder(self.single.len() as u32 - 1, Order::insert);
    }

    pub(super) fn swap_remove(&mut self, row: u32) {
        let last = self.single.len() as u32 - 1;
        self.reorder(row, Order::remove);
        if row != last {
            self.reorder(last, Order::remove);
        }
        swap_remove(&mut self.single, row as usize);
        self.reorder(row, Order::insert);
        self.several_bytes -= self.several.remove(&row).map_or(0, |values| bytes(&values));
        if let Some(moved) = self.several.remove(&last) {
            self.several.insert(row, moved);
        }
    }

    pub(super) fn bytes(&self) -> usize {
        capacity(&self.single) + self.several_bytes + self.order.as_ref().map_or(0, Order::bytes)
    }
}

fn bytes(values: &[u64]) -> usize {
    32 + size_of_val(values)
}
