//! The rows of a numeric field in the order of their values. It stores only row numbers, so it takes about five bytes for each.

use std::collections::BTreeMap;

use super::capacity;

const CHUNK_MAX: usize = 256;

/// A chunk's capacity changes by so many rows.
const GROWTH: usize = 16;

/// A chunk's share of the tree.
const CHUNK_OVERHEAD: usize = 80;

/// A value's bits in ascending order, and its row.
type Position = (u64, u32);

#[derive(Default)]
pub(super) struct Order {
    /// Each has the rows from its position up to that of the next chunk.
    chunks: BTreeMap<Position, Vec<u32>>,
    row_bytes: usize,
}

fn ascending(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

fn position(values: &[u64], row: u32) -> Position {
    (ascending(f64::from_bits(values[row as usize])), row)
}

/// In all methods, `values` has the bits of each row's number.
impl Order {
    pub(super) fn insert(&mut self, values: &[u64], row: u32) {
        let new = position(values, row);
        let chunk = match self.chunks.range_mut(..=new).next_back() {
            Some((_, chunk)) => chunk,
            None => self.chunks.entry((0, 0)).or_default(),
        };
        self.row_bytes -= capacity(chunk);
        if chunk.len() == chunk.capacity() {
            chunk.reserve_exact(GROWTH);
        }
        chunk.insert(chunk.partition_point(|&other| position(values, other) < new), row);
        if chunk.len() < CHUNK_MAX {
            self.row_bytes += capacity(chunk);
            return;
        }
        let upper = chunk.split_off(CHUNK_MAX / 2);
        chunk.shrink_to_fit();
        self.row_bytes += capacity(chunk) + capacity(&upper);
        self.chunks.insert(position(values, upper[0]), upper);
    }

    pub(super) fn remove(&mut self, values: &[u64], row: u32) {
        let mut chunks = self.chunks.range_mut(..=position(values, row));
        let Some((&start, chunk)) = chunks.next_back() else { return };
        self.row_bytes -= capacity(chunk);
        if let Some(index) = chunk.iter().position(|&other| other == row) {
            chunk.remove(index);
        }
        if let Some((_, before)) =
            chunks.next_back().filter(|(_, before)| before.len() + chunk.len() < CHUNK_MAX / 2)
        {
            self.row_bytes -= capacity(before);
            before.reserve_exact(chunk.len());
            before.append(chunk);
            self.row_bytes += capacity(before);
        }
        if chunk.is_empty() {
            self.chunks.remove(&start);
            return;
        }
        if chunk.capacity() > chunk.len() + 2 * GROWTH {
            chunk.shrink_to_fit();
        }
        self.row_bytes += capacity(chunk);
    }

    /// The rows whose numbers lie between two others, or equal one of them.
    pub(super) fn between<'a>(
        &'a self,
        values: &'a [u64],
        low: f64,
        high: f64,
    ) -> impl Iterator<Item = &'a [u32]> {
        let low = (ascending(low), 0);
        let high = (ascending(high), u32::MAX);
        let first = self.chunks.range(..=low).next_back().map_or(low, |(&start, _)| start);
        self.chunks.range(first..).take_while(move |(start, _)| **start <= high).map(
            move |(&start, chunk)| {
                let mut rows = &chunk[..];
                if start < low {
                    rows = &rows[rows.partition_point(|&row| position(values, row) < low)..];
                }
                if rows.last().is_some_and(|&row| position(values, row) > high) {
                    rows = &rows[..rows.partition_point(|&row| position(values, row) <= high)];
                }
                rows
            },
        )
    }

    pub(super) fn bytes(&self) -> usize {
        self.row_bytes + CHUNK_OVERHEAD * self.chunks.len()
    }
}
