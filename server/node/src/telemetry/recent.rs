//! The newest entries of a log in memory, bounded by their number and by a share of `memory-limit`.

use std::collections::VecDeque;

use nuthatch_budget::Share;

use crate::sys::memory::{BUDGET, Exempt};

#[derive(Debug)]
pub(super) struct Recent<T> {
    /// Each entry with its size in bytes.
    newest_first: VecDeque<(Box<T>, usize)>,
    bytes: usize,
    exempt: Exempt,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { newest_first: VecDeque::new(), bytes: 0, exempt: Exempt::default() }
    }
}

impl<T> Recent<T> {
    /// `allocated` is what the entry's fields have allocated.
    pub(super) fn push(&mut self, entry: T, allocated: usize, max_len: usize) {
        let bytes = size_of::<T>() + size_of::<(Box<T>, usize)>() + allocated;
        self.newest_first.push_front((Box::new(entry), bytes));
        self.bytes += bytes;
        self.truncate(max_len);
    }

    pub(super) fn truncate(&mut self, max_len: usize) {
        while self.len() > max_len || self.bytes > BUDGET.share(Share::Log) {
            self.remove(self.len() - 1);
        }
        self.exempt.resize(self.bytes);
    }

    pub(super) fn remove(&mut self, index: usize) -> Option<T> {
        let (entry, bytes) = self.newest_first.remove(index)?;
        self.bytes -= bytes;
        Some(*entry)
    }

    pub(super) fn len(&self) -> usize {
        self.newest_first.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.newest_first.iter().map(|(entry, _)| &**entry)
    }
}
