//! The policies, behind one interface. Each ranks the keys of a sample: the higher the rank, the sooner the key goes.

mod adaptive;
mod lfu;
mod lru;
mod s3fifo;
mod ttl;

use nuthatch_proto::ids::Timestamp;

use super::sample::Candidate;
use super::{Chart, First};
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::entry::Entry;
use crate::store::stamp::Stamp;

/// How many keys a policy with queues looks at, at least: with fewer it finds the front of a queue too rarely.
const QUEUE_SAMPLES: usize = 16;

/// What a thread's policies keep from one sample to the next.
#[derive(Debug, Default)]
pub(super) struct State {
    s3fifo: s3fifo::State,
    adaptive: adaptive::State,
}

impl First {
    /// The fewest keys in a sample, whatever `maxmemory-samples` says.
    pub(super) fn least_samples(self) -> usize {
        match self {
            Self::LeastRecent | Self::LeastFrequent | Self::Soonest | Self::Any => 1,
            Self::Unpromising | Self::LeastDense => QUEUE_SAMPLES,
        }
    }

    /// Whether one sample can serve several evictions.
    pub(super) fn batches(self) -> bool {
        match self {
            Self::LeastRecent | Self::LeastFrequent | Self::Soonest | Self::LeastDense => true,
            // Under S3-FIFO each eviction decides which queue the next one takes from.
            Self::Unpromising | Self::Any => false,
        }
    }

    /// Tells the policy that a candidate is about to go. Returns false if it stays instead, which `may_stay` allows.
    pub(super) fn confirm(
        self,
        engine: &Engine,
        chart: &mut Chart,
        (candidate, key): (&Candidate, &[u8]),
        may_stay: bool,
        rng: &mut Rng,
    ) -> bool {
        match self {
            Self::LeastRecent | Self::LeastFrequent | Self::Soonest | Self::Any => {}
            Self::Unpromising => return s3fifo::confirm(engine, candidate, key, chart, may_stay),
            Self::LeastDense => adaptive::confirm(engine, chart, candidate, rng),
        }
        true
    }
}

/// A policy at work on one sample.
pub(super) enum Ranker<'a> {
    Lru,
    Lfu,
    Ttl,
    Random,
    S3Fifo(s3fifo::Ranker),
    Adaptive(adaptive::Ranker<'a>),
}

impl<'a> Ranker<'a> {
    pub(super) fn new(engine: &'a Engine, first: First, chart: &Chart, rng: &mut Rng) -> Self {
        match first {
            First::LeastRecent => Self::Lru,
            First::LeastFrequent => Self::Lfu,
            First::Soonest => Self::Ttl,
            First::Any => Self::Random,
            First::Unpromising => Self::S3Fifo(s3fifo::Ranker::new(&chart.policy.s3fifo)),
            First::LeastDense => Self::Adaptive(adaptive::Ranker::new(engine, chart, rng)),
        }
    }

    #[inline]
    pub(super) fn rank(
        &mut self,
        engine: &Engine,
        db: usize,
        entry: &Entry,
        usage: Stamp,
        now: Timestamp,
    ) -> u64 {
        match self {
            Self::Lru => lru::rank(usage, now),
            Self::Lfu => lfu::rank(usage, engine.hash().tuned.counting(), now),
            Self::Ttl => ttl::rank(entry),
            Self::Random => 0,
            Self::S3Fifo(ranker) => ranker.rank(engine.hash().queues(db), usage),
            Self::Adaptive(ranker) => ranker.rank(entry, usage),
        }
    }

    /// Ends a sample from which so many keys will be evicted.
    pub(super) fn finish(self, state: &mut State, evictions: usize) {
        match self {
            Self::Lru | Self::Lfu | Self::Ttl | Self::Random => {}
            Self::S3Fifo(ranker) => ranker.finish(&mut state.s3fifo),
            Self::Adaptive(ranker) => ranker.finish(&mut state.adaptive, evictions),
        }
    }
}
