//! A sorted map by entry ID, whose IDs mostly arrive and leave in ascending order.
//!
//! That order leaves the nodes of a B-tree half empty. So the tree has runs of entries instead, which fill up completely.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};

use nuthatch_slab::movable;

use super::StreamId;

const RUN_MAX: usize = 32;

#[derive(Debug, Clone)]
pub(crate) struct IdMap<V> {
    /// None is empty. Each is filed under an ID that is above all earlier runs, and not above its own first.
    runs: BTreeMap<StreamId, Vec<(StreamId, V)>>,
    len: usize,
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self { runs: BTreeMap::new(), len: 0 }
    }
}

fn position<V>(run: &[(StreamId, V)], id: StreamId) -> Result<usize, usize> {
    run.binary_search_by_key(&id, |&(id, _)| id)
}

impl<V> IdMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get(&self, id: &StreamId) -> Option<&V> {
        let (_, run) = self.runs.range(..=id).next_back()?;
        Some(&run[position(run, *id).ok()?].1)
    }

    pub(crate) fn contains_key(&self, id: &StreamId) -> bool {
        self.get(id).is_some()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (&StreamId, &V)> {
        self.runs.values().flatten().map(|(id, value)| (id, value))
    }

    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &StreamId> {
        self.iter().map(|(id, _)| id)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.runs.values_mut().flatten().map(|(_, value)| value)
    }

    /// The entries from an ID on.
    pub(crate) fn from(&self, first: StreamId) -> impl Iterator<Item = (&StreamId, &V)> {
        self.above(Included(first))
    }

    pub(super) fn above(&self, bound: Bound<StreamId>) -> impl Iterator<Item = (&StreamId, &V)> {
        let first = match bound {
            Included(id) | Excluded(id) => id,
            Unbounded => StreamId::MIN,
        };
        let first_run = self.runs.range(..=first).next_back().map_or(first, |(&key, _)| key);
        let entries = self.runs.range(first_run..).flat_map(|(_, run)| run).map(|(id, value)| (id, value));
        entries.skip_while(move |&(&id, _)| id < first || bound == Excluded(id))
    }

    /// Returns the value that it has replaced.
    pub(super) fn insert(&mut self, id: StreamId, value: V) -> Option<V> {
        movable(|| {
            if self.runs.first_key_value().is_none_or(|(&key, _)| id < key) {
                let first = self.runs.pop_first().map_or_else(|| Vec::with_capacity(1), |(_, run)| run);
                self.runs.insert(id, first);
            }
            let (_, run) = self.runs.range_mut(..=id).next_back()?;
            let index = match position(run, id) {
                Ok(index) => return Some(std::mem::replace(&mut run[index].1, value)),
                Err(index) => index,
            };
            self.len += 1;
            if run.len() < RUN_MAX {
                run.reserve_exact((run.len() + 1).next_power_of_two() - run.len());
                run.insert(index, (id, value));
                return None;
            }
            let mut upper = run.split_off(if index == RUN_MAX { RUN_MAX } else { RUN_MAX / 2 });
            match index.checked_sub(run.len()) {
                Some(index) => {
                    upper.reserve_exact(1);
                    upper.insert(index, (id, value));
                }
                None => run.insert(index, (id, value)),
            }
            self.runs.insert(upper[0].0, upper);
            None
        })
    }

    pub(super) fn remove(&mut self, id: StreamId) -> Option<V> {
        let (&key, run) = self.runs.range_mut(..=id).next_back()?;
        let (_, value) = run.remove(position(run, id).ok()?);
        self.len -= 1;
        if run.is_empty() {
            self.runs.remove(&key);
        } else if run.len() <= run.capacity() / 4 {
            movable(|| run.shrink_to(2 * run.len()));
        }
        Some(value)
    }

    /// For each entry, an address in its run or in the tree.
    pub(super) fn addresses(&self) -> impl Iterator<Item = *const u8> {
        self.runs.values().flat_map(|run| {
            let in_tree = std::ptr::from_ref(run).cast();
            run.iter().map(|entry| std::ptr::from_ref(entry).cast()).chain([in_tree])
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_agrees_with_a_tree(steps in prop::collection::vec((0..300_u64, 0..4_u8), 0..600)) {
            let mut map = IdMap::default();
            let mut tree = BTreeMap::new();
            for (number, (time, action)) in steps.into_iter().enumerate() {
                let id = StreamId { ms: time, ..StreamId::MIN };
                if action == 0 {
                    prop_assert_eq!(map.remove(id), tree.remove(&id));
                } else {
                    prop_assert_eq!(map.insert(id, number), tree.insert(id, number));
                }
                prop_assert_eq!((map.len(), map.get(&id)), (tree.len(), tree.get(&id)));
                prop_assert!(map.from(id).eq(tree.range(id..)));
                prop_assert!(map.above(Excluded(id)).eq(tree.range((Excluded(id), Unbounded))));
            }
            prop_assert!(map.iter().eq(&tree));
        }
    }

    #[test]
    fn ascending_ids_fill_their_runs() {
        let mut map = IdMap::default();
        for time in 0..10 * RUN_MAX as u64 {
            map.insert(StreamId { ms: time, ..StreamId::MIN }, ());
        }
        assert!(map.runs.values().map(Vec::capacity).eq([RUN_MAX; 10]));
    }
}
