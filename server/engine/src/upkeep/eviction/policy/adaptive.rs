//! `allkeys-adaptive`: the key with the lowest hit [density](crate::store::density) per byte goes first.

use super::Rankable;
use crate::base::rng::Rng;
use crate::store::density::Model;
use crate::store::stamp::Stamp;
use crate::store::standing::{Queues, Standing};
use crate::upkeep::eviction::sample::Candidate;

/// Sizes within this factor of the mean count as equal, because preferring among them gains few hits.
const SIMILAR_SIZE: f32 = 2.0;

/// The most that its size counts against a collection. One miss of it costs the application as many writes as it has elements.
const COLLECTION_WEIGHT_MAX: f32 = 4.0;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The harmonic mean of the sizes in the last sample, which one huge key cannot raise.
    mean_size: f32,
}

pub(in crate::upkeep::eviction) struct Ranker<'a> {
    queues: &'a Queues,
    model: &'a Model,
    /// Whether the model learns from this sample.
    is_recorded: bool,
    mean_size: f32,
    inverse_sizes: f32,
    seen: usize,
}

impl<'a> Ranker<'a> {
    pub(super) fn new(state: &State, queues: &'a Queues, rng: &mut Rng) -> Self {
        let model = queues.model();
        let mean_size = state.mean_size.max(1.0);
        Self { queues, model, is_recorded: model.records(rng), mean_size, inverse_sizes: 0.0, seen: 0 }
    }

    #[inline]
    pub(super) fn rank(&mut self, key: &impl Rankable, usage: Stamp) -> u64 {
        let position = Standing::of(usage);
        let frequency = position.frequency();
        let age = self.queues.age(position);
        if self.is_recorded {
            self.model.record_sample(frequency, age);
        }
        let size = key.cost() as f32;
        self.inverse_sizes += size.recip();
        self.seen += 1;

        let size = size / self.mean_size;
        let mut weight = size / size.clamp(SIMILAR_SIZE.recip(), SIMILAR_SIZE);
        // The model counts one hit per tick, and starts from a guess. So it underrates a busy key, whose size then must not count.
        if age <= frequency.max(1) {
            weight = weight.min(1.0);
        } else if !key.is_string() {
            weight = weight.min(COLLECTION_WEIGHT_MAX);
        }
        // Positive floats order like their bits.
        (!(self.model.density(frequency, age) / weight).to_bits()).into()
    }

    pub(super) fn finish(self, state: &mut State, evictions: usize) {
        if self.is_recorded {
            for _ in 0..evictions {
                self.model.record_eviction();
            }
        }
        if self.seen > 0 {
            state.mean_size = self.seen as f32 / self.inverse_sizes;
        }
    }
}

pub(super) fn confirm<P>(queues: &Queues, candidate: &Candidate<P>, rng: &mut Rng) {
    queues.model().remember(candidate.hash, Standing::of(candidate.usage).frequency(), rng);
}
