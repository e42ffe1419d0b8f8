//! A weighted random choice of slots, for sampling keys fairly when hash tags fill slots unevenly.
//!
//! The weights are key counts read slot by slot. They go stale; the owner decides when to rebuild them.

use super::slot::Place;
use crate::base::rng::Rng;

#[derive(Debug, Default)]
pub(crate) struct Weights {
    places: Vec<Place>,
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
            self.places.push(place);
        }
    }

    pub(crate) fn keys(&self) -> u64 {
        self.totals.last().copied().unwrap_or(0)
    }

    /// A slot, with a probability proportional to its keys.
    pub(crate) fn draw(&self, rng: &mut Rng) -> Option<Place> {
        let drawn = rng.below(usize::try_from(self.keys()).unwrap_or(usize::MAX)) as u64;
        self.places.get(self.totals.partition_point(|total| *total <= drawn)).copied()
    }
}

/// Weights that are reused for a bounded time and number of draws.
#[derive(Debug, Default)]
pub(crate) struct CachedWeights {
    pub(crate) weights: Weights,
    pub(crate) built_at_ms: u64,
    pub(crate) draws_left: u64,
}
