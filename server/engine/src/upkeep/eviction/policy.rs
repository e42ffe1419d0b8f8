//! The policies, behind one interface. Each ranks the keys of a sample: the higher the rank, the sooner the key goes.

mod adaptive;
mod lfu;
mod lru;
mod s3fifo;
mod ttl;

use nuthatch_proto::ids::Timestamp;

use super::First;
use super::sample::{Candidate, EXPIRED};
use crate::base::rng::Rng;
use crate::store::account::cost;
use crate::store::entry::Entry;
use crate::store::stamp::{Counting, Stamp};
use crate::store::standing::Queues;
use crate::value::Kind;

/// How many keys a policy with queues looks at, at least: with fewer it finds the front of a queue too rarely.
const QUEUE_SAMPLES: usize = 16;

/// What a thread's policies keep from one sample to the next.
#[derive(Debug, Default)]
pub(super) struct State {
    s3fifo: s3fifo::State,
    adaptive: adaptive::State,
}

/// What a policy may ask about a key, besides its usage bits.
pub(super) trait Rankable {
    fn cost(&self) -> u64;
    fn is_string(&self) -> bool;
    fn expiry(&self) -> Option<Timestamp>;
}

impl Rankable for Entry {
    #[inline]
    fn cost(&self) -> u64 {
        cost(self) as u64
    }

    #[inline]
    fn is_string(&self) -> bool {
        self.kind() == Some(Kind::String)
    }

    #[inline]
    fn expiry(&self) -> Option<Timestamp> {
        self.deadline()
    }
}

/// What becomes of the candidate with the highest rank.
pub(super) enum Verdict {
    Evict,
    /// The key stays, with these usage bits.
    Keep(Stamp),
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

    /// Tells the policy that a candidate is about to go. Only with `may_stay` can the policy keep it.
    pub(super) fn confirm<P>(
        self,
        queues: &Queues,
        candidate: &Candidate<P>,
        may_stay: bool,
        rng: &mut Rng,
        advance_clock: impl FnOnce(),
    ) -> Verdict {
        match self {
            Self::LeastRecent | Self::LeastFrequent | Self::Soonest | Self::Any => {}
            Self::Unpromising => return s3fifo::confirm(queues, candidate, may_stay, advance_clock),
            Self::LeastDense => {
                advance_clock();
                adaptive::confirm(queues, candidate, rng);
            }
        }
        Verdict::Evict
    }
}

/// A policy at work on one sample.
pub(super) enum Ranker<'a> {
    Lru,
    Lfu(Counting),
    Ttl,
    Random,
    S3Fifo(s3fifo::Ranker),
    Adaptive(adaptive::Ranker<'a>),
}

impl<'a> Ranker<'a> {
    pub(super) fn new(
        first: First,
        state: &State,
        queues: &'a Queues,
        counting: Counting,
        rng: &mut Rng,
    ) -> Self {
        match first {
            First::LeastRecent => Self::Lru,
            First::LeastFrequent => Self::Lfu(counting),
            First::Soonest => Self::Ttl,
            First::Any => Self::Random,
            First::Unpromising => Self::S3Fifo(s3fifo::Ranker::new(&state.s3fifo)),
            First::LeastDense => Self::Adaptive(adaptive::Ranker::new(&state.adaptive, queues, rng)),
        }
    }

    /// `queues` are those of the key's database. An expired key has the highest rank.
    #[inline]
    pub(super) fn rank(&mut self, queues: &Queues, key: &impl Rankable, usage: Stamp, now: Timestamp) -> u64 {
        if key.expiry().is_some_and(|expiry| expiry <= now) {
            return EXPIRED;
        }
        match self {
            Self::Lru => lru::rank(usage, now),
            Self::Lfu(counting) => lfu::rank(usage, *counting, now),
            Self::Ttl => ttl::rank(key.expiry()),
            Self::Random => 0,
            Self::S3Fifo(ranker) => ranker.rank(queues, usage),
            Self::Adaptive(ranker) => ranker.rank(key, usage),
        }
    }

    /// Ends a sample from which so many keys will be evicted.
    pub(super) fn finish(self, state: &mut State, evictions: usize) {
        match self {
            Self::Lru | Self::Lfu(_) | Self::Ttl | Self::Random => {}
            Self::S3Fifo(ranker) => ranker.finish(&mut state.s3fifo),
            Self::Adaptive(ranker) => ranker.finish(&mut state.adaptive, evictions),
        }
    }
}
