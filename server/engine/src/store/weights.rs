//! A weighted random choice of slots, for sampling keys fairly when hash tags fill slots unevenly.
//!
//! The weights are key counts read slot by slot. They go stale; the owner decides when to rebuild them.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::slot::Place;
use crate::base::prefetch;
use crate::base::rng::Rng;

/// How many places on each side of a guess are searched first.
const NEARBY: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct Weights {
    /// Database and slot, in half the size of a [`Place`].
    places: Vec<(u32, Slot)>,
    /// The number of keys up to and including each place. Kept apart, so that a search touches little memory.
    totals: Vec<u64>,
}

impl Weights {
    pub(crate) fn clear(&mut self) {
        self.places.clear();
        self.totals.clear();
    }

    pub(crate) fn push(&mut self, place: Place, keys: usize) {
        if keys > 0 {
            self.totals.push(self.keys() + keys as u64);
            self.places.push((place.db as u32, place.slot));
        }
    }

    pub(crate) fn keys(&self) -> u64 {
        self.totals.last().copied().unwrap_or(0)
    }

    /// A slot, with a probability proportional to its keys.
    pub(crate) fn draw(&self, rng: &mut Rng) -> Option<Place> {
        let drawn = rng.below(usize::try_from(self.keys()).unwrap_or(usize::MAX)) as u64;
        let &(db, slot) = self.places.get(self.index_of(drawn)?)?;
        Some(Place { db: db as usize, slot })
    }

    /// Keys are mostly spread evenly, so two interpolations save most of a binary search's cache misses.
    fn index_of(&self, drawn: u64) -> Option<usize> {
        let last = self.totals.len().checked_sub(1)?;
        let per_key = self.totals.len() as f64 / self.keys() as f64;
        let guess = ((drawn as f64 * per_key) as usize).min(last);
        let guess =
            ((guess as f64 + (drawn as f64 - self.totals[guess] as f64) * per_key) as usize).min(last);
        prefetch::value(&self.places[guess]);
        let low = Some(guess.saturating_sub(NEARBY)).filter(|&low| self.totals[low] <= drawn).unwrap_or(0);
        let high = Some(last.min(guess + NEARBY)).filter(|&high| self.totals[high] > drawn).unwrap_or(last);
        Some(low + self.totals[low..high].partition_point(|total| *total <= drawn))
    }
}

/// Weights that are reused for a bounded time and number of draws.
#[derive(Debug, Default)]
pub(crate) struct CachedWeights {
    pub(crate) weights: Weights,
    pub(crate) built_at_ms: u64,
    pub(crate) draws_left: u64,
}

/// How many draws a thread takes from shared counts at once.
const DRAWS_AT_ONCE: i64 = 64;

/// The weights by which all threads evict.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) slots: Weights,
    /// Whether there are more keys in slots that are shut.
    pub(crate) shut: bool,
    /// The draws that no thread has taken yet.
    pub(crate) draws: AtomicI64,
}

impl Counts {
    pub(crate) fn take_draws(&self) -> i64 {
        self.draws.fetch_sub(DRAWS_AT_ONCE, Relaxed).clamp(0, DRAWS_AT_ONCE)
    }
}

/// The newest counts of each database or of all: of the expiring keys, and of all keys.
#[derive(Debug, Default)]
pub(crate) struct LatestCounts(pub(crate) Mutex<BTreeMap<Option<usize>, [Weak<Counts>; 2]>>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_maps_to_its_slot_however_uneven_the_slots_are() {
        let mut rng = Rng::new(1);
        for (slots, skew) in [(1, 1), (2, 9), (300, 1), (300, 11)] {
            let mut weights = Weights::default();
            let mut expected = Vec::new();
            for slot in Slot::all().take(slots) {
                let keys = (1 + rng.below(3)) << rng.below(skew);
                weights.push(Place { db: 0, slot }, keys);
                expected.resize(expected.len() + keys, Some(slot.index()));
            }
            assert!((0..weights.keys()).map(|key| weights.index_of(key)).eq(expected));
        }
    }
}
