//! A cache of sampled keys that holds no data, and evicts with the real policies.
//!
//! Source: Waldspurger et al., "Cache modeling and optimization using miniature simulations", USENIX ATC 2017.

use nuthatch_proto::ids::Timestamp;

use super::policy::{Rankable, Ranker, State, Verdict};
use super::sample::{BUCKET_SURPLUS, CANDIDATES_MAX, Candidate};
use super::{Among, CHANCES_MAX, Eviction};
use crate::base::rng::Rng;
use crate::store::stamp::{Counting, Stamp};
use crate::store::standing::Queues;
use crate::store::trace::Item;
use crate::store::tuning::Uses;

/// In place of the usage bits of a key that the cache does not hold.
const ABSENT: Stamp = Stamp(u32::MAX);
/// A sample serves as many evictions as in a real cache with this many times the keys. In a longer batch, the
/// ranks of the last candidates would be out of date.
const BATCH_SCALE: u64 = 48;
/// Neighbouring numbers were given at about the same time, so their keys would not be a fair sample. Multiplying by the
/// first of these scatters them, and multiplying by the second undoes that, modulo any power of two up to 65,536.
const SCATTER: usize = 30_599;
const GATHER: usize = 40_503;
const _: () = assert!(SCATTER * GATHER % (1 << 16) == 1);

impl Rankable for Item {
    fn cost(&self) -> u64 {
        self.cost.into()
    }

    fn is_string(&self) -> bool {
        self.is_string
    }

    fn expiry(&self) -> Option<Timestamp> {
        self.expiry()
    }
}

/// The policy of the real cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::upkeep) struct Rules {
    pub(in crate::upkeep) eviction: Eviction,
    pub(in crate::upkeep) uses: Uses,
    pub(in crate::upkeep) counting: Counting,
}

/// Its caller numbers the keys, and keeps their [`Item`]s.
#[derive(Debug)]
pub(in crate::upkeep) struct Miniature {
    rules: Rules,
    pub(in crate::upkeep) stamps: Vec<Stamp>,
    /// A bit for each key that it holds, in scattered order. A small cache holds few of the numbers.
    members: Box<[u64]>,
    pub(in crate::upkeep) keys: usize,
    pub(in crate::upkeep) bytes: u64,
    queues: Queues,
    policy: State,
    /// The number of keys for which `queues` was last sized.
    sized_for: usize,
    /// The stalest is last.
    candidates: Vec<Candidate<usize>>,
    /// The staleness and the number of each key in a sample. Kept for its memory.
    ranks: Vec<(u64, usize)>,
}

impl Miniature {
    /// There will be at most `numbers` numbers, which is at most 65,536.
    pub(in crate::upkeep) fn new(rules: Rules, numbers: usize) -> Self {
        let (stamps, queues, policy, candidates, ranks) = Default::default();
        let members = vec![0; numbers.div_ceil(64).next_power_of_two()].into();
        Self { rules, stamps, members, keys: 0, bytes: 0, queues, policy, sized_for: 0, candidates, ranks }
    }

    /// Makes the next number valid.
    pub(in crate::upkeep) fn add_number(&mut self) {
        self.stamps.push(ABSENT);
    }

    #[inline]
    pub(in crate::upkeep) fn holds(&self, key: usize) -> bool {
        self.stamps[key] != ABSENT
    }

    fn flip_member(&mut self, key: usize) {
        let bit = (key * SCATTER) & (64 * self.members.len() - 1);
        self.members[bit / 64] ^= 1 << (bit % 64);
    }

    /// The cache must not hold the key.
    pub(in crate::upkeep) fn insert(&mut self, key: usize, hash: u64, item: &Item, now: Timestamp) {
        self.stamps[key] = Stamp::initial(self.rules.uses, &self.queues, hash, now);
        self.flip_member(key);
        self.keys += 1;
        self.bytes += item.cost();
    }

    #[inline(always)]
    pub(in crate::upkeep) fn renew(&mut self, key: usize, uses: u8, now: Timestamp, rng: &mut Rng) {
        let stamp = &mut self.stamps[key];
        for _ in 0..uses {
            *stamp = stamp.renewed(self.rules.uses, &self.queues, now, rng);
        }
    }

    pub(in crate::upkeep) fn remove(&mut self, key: usize, item: &Item) {
        if self.holds(key) {
            self.stamps[key] = ABSENT;
            self.flip_member(key);
            self.keys -= 1;
            self.bytes -= item.cost();
        }
    }

    /// Evicts one key. `describe` gives the hash and the item of a number. Returns false if it found none that may be evicted.
    pub(in crate::upkeep) fn evict(
        &mut self,
        describe: impl Fn(usize) -> (u64, Item) + Copy,
        now: Timestamp,
        rng: &mut Rng,
    ) -> bool {
        let mut chances = CHANCES_MAX;
        loop {
            if self.candidates.is_empty() {
                self.sample(describe, now, rng);
            }
            let Some(candidate) = self.candidates.pop() else { return false };
            let (hash, item) = describe(candidate.place);
            let is_unchanged = self.stamps[candidate.place] == candidate.stamp
                && hash == candidate.hash
                && item.expiry() == candidate.expiry;
            if !is_unchanged {
                continue;
            }
            let advance_clock = || self.queues.advance(1, self.keys as u64);
            match self.rules.eviction.first.confirm(&self.queues, &candidate, chances > 0, rng, advance_clock)
            {
                Verdict::Keep(stamp) => {
                    self.stamps[candidate.place] = stamp;
                    chances -= 1;
                }
                Verdict::Evict => {
                    self.remove(candidate.place, &item);
                    return true;
                }
            }
        }
    }

    /// Ranks random keys, and keeps the stalest as candidates.
    fn sample(&mut self, describe: impl Fn(usize) -> (u64, Item), now: Timestamp, rng: &mut Rng) {
        let Rules { eviction, uses, counting } = self.rules;
        if self.keys.abs_diff(self.sized_for) > self.sized_for / 8 {
            self.sized_for = self.keys;
            self.queues.resize(uses, self.keys as u64);
        }
        let (batch, samples) = eviction.batch(self.keys as u64 * BATCH_SCALE);
        let wanted = samples.min(CANDIDATES_MAX) + BUCKET_SURPLUS;
        let mut ranker = Ranker::new(eviction.first, &self.policy, &self.queues, counting, rng);
        let last_bit = 64 * self.members.len() - 1;
        let start = rng.below(last_bit + 1);
        let mut word_index = start / 64;
        let mut word = self.members[word_index] & (u64::MAX << (start % 64));
        for _ in 0..self.keys {
            while word == 0 {
                word_index = (word_index + 1) & (last_bit / 64);
                word = self.members[word_index];
            }
            let place = ((64 * word_index + word.trailing_zeros() as usize) * GATHER) & last_bit;
            word &= word - 1;
            let stamp = self.stamps[place];
            let (_, item) = describe(place);
            if eviction.among == Among::Expiring && item.expiry().is_none() {
                continue;
            }
            let staleness = ranker.rank(&self.queues, &item, stamp, now);
            self.ranks.push((staleness, place));
            if self.ranks.len() == wanted {
                break;
            }
        }
        let kept = self.ranks.len().saturating_sub(batch);
        if kept > 0 {
            self.ranks.select_nth_unstable_by_key(kept, |rank| rank.0);
        }
        self.ranks[kept..].sort_unstable_by_key(|rank| rank.0);
        for &(staleness, place) in &self.ranks[kept..] {
            let (hash, item) = describe(place);
            let stamp = self.stamps[place];
            self.candidates.push(Candidate {
                place,
                hash,
                stamp,
                usage: stamp,
                expiry: item.expiry(),
                staleness,
            });
        }
        self.ranks.clear();
        ranker.finish(&mut self.policy, self.candidates.len());
    }
}
