//! `allkeys-s3fifo`: the sampled key that is furthest ahead in its [queue](crate::store::standing) goes, unless it was used.
//!
//! A used key moves to the back of the main queue instead. Over five traces that comes within a point of real queues (`hit-ratio`
//! in benches), and needs no memory but that of the keys that left lately.

use super::Verdict;
use crate::store::stamp::Stamp;
use crate::store::standing::{Queues, Standing};
use crate::upkeep::eviction::sample::{Candidate, EXPIRED};

/// The share of keys that may be newcomers.
const NEWCOMERS: f32 = 0.2;
/// The share is measured among about so many keys.
const MEASURED_KEYS: f32 = 512.0;

#[derive(Debug, Default)]
pub(super) struct State {
    /// The share of newcomers in recent samples.
    newcomers: f32,
}

pub(in crate::upkeep::eviction) struct Ranker {
    prefers_newcomers: bool,
    newcomers: usize,
    seen: usize,
}

impl Ranker {
    pub(super) fn new(state: &State) -> Self {
        Self { prefers_newcomers: state.newcomers > NEWCOMERS, newcomers: 0, seen: 0 }
    }

    pub(super) fn rank(&mut self, queues: &Queues, usage: Stamp) -> u64 {
        let position = Standing::of(usage);
        self.newcomers += usize::from(position.is_newcomer);
        self.seen += 1;
        u64::from(position.is_newcomer == self.prefers_newcomers) << 32 | u64::from(queues.age(position))
    }

    pub(super) fn finish(self, state: &mut State) {
        state.newcomers += (self.newcomers as f32 - state.newcomers * self.seen as f32) / MEASURED_KEYS;
    }
}

pub(super) fn confirm<P>(
    queues: &Queues,
    candidate: &Candidate<P>,
    may_stay: bool,
    advance_clock: impl FnOnce(),
) -> Verdict {
    if candidate.staleness == EXPIRED {
        return Verdict::Evict;
    }
    let position = Standing::of(candidate.usage);
    if position.uses > 0 && may_stay {
        return Verdict::Keep(queues.go_on(position));
    }
    advance_clock();
    queues.leave(position, candidate.hash);
    Verdict::Evict
}
