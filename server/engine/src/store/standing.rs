//! What a key bears in its [`Stamp`] under S3-FIFO: the queue it stands in, since when, and how often it was used there.
//!
//! S3-FIFO has two queues: one for newcomers, from which those that nobody uses leave soon, and a main one for the rest; and
//! it remembers for a while who left the first, so that who comes back begins in the main one. Here are no queues. Each
//! key bears its place instead, and whoever evicts finds the front of a queue by looking at some keys
//! ([`eviction`](crate::upkeep::eviction)).
//!
//! ```text
//! stamp   newcomer 1 | uses 2 | since 21
//! ```
//!
//! Time is counted in evictions, so that it is fine enough for every cache: it ticks [`TICKS`] times while as many keys are
//! evicted as there are. Who left is remembered as sixteen bits of a hash, in a table that has about as many places as there
//! are keys and forgets by being written over.
//!
//! The adaptive policy ([`density`](super::density)) shares the clock and the stamp. It reads the top three bits as a frequency,
//! and `since` as the time of the last use.
//!
//! Source: Yang et al., "FIFO queues are all you need for cache eviction", SOSP 2023.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize, Ordering::Relaxed};

use super::density::{FREQUENCY_MAX, Model};
use super::stamp::{Kind, Stamp, Used};
use super::tuning::Uses;
use crate::base::rng::Rng;

const SINCE_BITS: u32 = 21;
const SINCE: u32 = (1 << SINCE_BITS) - 1;
const USES_MAX: u32 = 3;
const NEWCOMER: u32 = 1 << 23;

/// How often the time ticks while the keys are evicted once over.
pub(super) const TICKS: u64 = 64;
/// The part of a tick that is counted.
const FRACTION_BITS: u32 = 32;

/// The smallest table of those who left has so many places, as a power of two.
const LEAST_BITS: u32 = 10;
/// The tables there may be, each of twice the size.
const TABLES: usize = 28;

/// A key's place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) is_newcomer: bool,
    /// How often it was used since; more than three count as three.
    pub(crate) uses: u32,
    since: u32,
}

impl Standing {
    pub(crate) fn of(stamp: Stamp) -> Self {
        let uses = stamp.0 >> SINCE_BITS & USES_MAX;
        Self { is_newcomer: stamp.0 & NEWCOMER != 0, uses, since: stamp.0 & SINCE }
    }

    pub(crate) fn stamp(self) -> Stamp {
        let queue = if self.is_newcomer { NEWCOMER } else { 0 };
        Stamp::new(Kind::Queue, queue | (self.uses << SINCE_BITS) | self.since & SINCE)
    }

    /// The queue and the uses as one number, up to [`FREQUENCY_MAX`].
    pub(crate) fn frequency(self) -> u32 {
        self.uses + if self.is_newcomer { 0 } else { USES_MAX + 1 }
    }

    pub(super) fn with_frequency(frequency: u32, since: u32) -> Self {
        Self { is_newcomer: frequency <= USES_MAX, uses: frequency.min(FREQUENCY_MAX) & USES_MAX, since }
    }

    /// The stamp after another use.
    #[inline]
    pub(crate) fn used(stamp: Stamp) -> Stamp {
        let uses = stamp.0 >> SINCE_BITS & USES_MAX;
        if uses == USES_MAX { stamp } else { Stamp(stamp.0 + (1 << SINCE_BITS)) }
    }
}

/// The time of the queues, and who left.
#[derive(Debug, Default)]
pub(crate) struct Queues {
    time: AtomicU64,
    /// Which of the tables is in use.
    table: AtomicUsize,
    tables: [OnceLock<Box<[AtomicU16]>>; TABLES],
    /// Made for the first adaptive eviction.
    model: OnceLock<Box<Model>>,
}

impl Queues {
    pub(super) fn now(&self) -> u32 {
        (self.time.load(Relaxed) >> FRACTION_BITS) as u32 & SINCE
    }

    /// Makes the stamps that are given here valid in `other`.
    pub(crate) fn align_with(&self, other: &Self) {
        self.time.store(other.time.load(Relaxed), Relaxed);
    }

    /// The stamp of a new key.
    pub(crate) fn join(&self, hash: u64) -> Stamp {
        Standing { is_newcomer: !self.remembers(hash), uses: 0, since: self.now() }.stamp()
    }

    /// For how many ticks a key has stood where it is.
    pub(crate) fn age(&self, standing: Standing) -> u32 {
        self.now().wrapping_sub(standing.since) & SINCE
    }

    /// The stamp of a key that comes to the front of its queue and has been used: it goes on in the main one.
    pub(crate) fn go_on(&self, standing: Standing) -> Stamp {
        let uses = if standing.is_newcomer { 0 } else { standing.uses.saturating_sub(1) };
        Standing { is_newcomer: false, uses, since: self.now() }.stamp()
    }

    /// A place in the terms of RDB files: the queue and uses as an LFU counter, and each tick of its age as an idle second.
    pub(super) fn export(&self, stamp: Stamp) -> Used {
        let standing = Standing::of(stamp);
        Used {
            idle: Some(u64::from(self.age(standing)) * 1000),
            count: Some((Stamp::COUNTER_START + standing.frequency()) as u8),
        }
    }

    /// The reverse. A real LFU counter puts a popular key in the main queue.
    pub(super) fn import(&self, used: Used) -> Option<Stamp> {
        let rank = u32::from(used.count?).saturating_sub(Stamp::COUNTER_START);
        let age = (used.idle.unwrap_or(0) / 1000).min(SINCE.into()) as u32;
        let since = self.now().wrapping_sub(age) & SINCE;
        Some(Standing::with_frequency(rank, since).stamp())
    }

    pub(crate) fn model(&self) -> &Model {
        self.model.get_or_init(|| Box::new(Model::new()))
    }

    /// The stamp of a new key under the adaptive policy.
    pub(crate) fn join_adaptive(&self, hash: u64) -> Stamp {
        Standing::with_frequency(self.model.get().map_or(0, |model| model.recall(hash)), self.now()).stamp()
    }

    /// The stamp after another use under the adaptive policy. Uses within one tick count once.
    #[inline]
    pub(crate) fn use_adaptive(&self, stamp: Stamp, rng: &mut Rng) -> Stamp {
        // The clock stands still until the cache is full.
        let Some(model) = self.model.get() else { return Standing::used(stamp) };
        let standing = Standing::of(stamp);
        let age = self.age(standing);
        if age == 0 {
            return stamp;
        }
        if model.records(rng) {
            model.record_hit(standing.frequency(), age);
        }
        Standing::with_frequency(standing.frequency() + 1, self.now()).stamp()
    }

    /// Moves the clock on for the eviction of some of so many keys.
    pub(crate) fn advance(&self, evicted: u64, keys: u64) {
        self.time.fetch_add(evicted * (TICKS << FRACTION_BITS) / keys.max(TICKS), Relaxed);
    }

    /// Remembers an evicted key.
    pub(crate) fn leave(&self, standing: Standing, hash: u64) {
        if standing.is_newcomer
            && let Some((place, mark)) = self.place(hash)
        {
            place.store(mark, Relaxed);
        }
    }

    /// Sizes the history of evicted keys for a cache of `keys` keys.
    pub(crate) fn resize(&self, uses: Uses, keys: u64) {
        match uses {
            Uses::Queue => self.suit(keys),
            Uses::Density => self.model().resize(keys),
            Uses::Time | Uses::Count(_) => {}
        }
    }

    /// Has the memory of those who left suit so many keys.
    pub(crate) fn suit(&self, keys: u64) {
        let bits = keys.max(1).next_power_of_two().ilog2().max(LEAST_BITS);
        let index = ((bits - LEAST_BITS) as usize).min(TABLES - 1);
        // Zeroed memory that is converted in place takes its page faults one by one, when it is used.
        self.tables[index].get_or_init(|| vec![0; 1 << bits].into_iter().map(AtomicU16::new).collect());
        self.table.store(index, Relaxed);
    }

    fn remembers(&self, hash: u64) -> bool {
        self.place(hash).is_some_and(|(place, mark)| place.load(Relaxed) == mark)
    }

    /// Where it would be remembered that the key of a hash left, and how.
    fn place(&self, hash: u64) -> Option<(&AtomicU16, u16)> {
        let table = self.tables[self.table.load(Relaxed)].get()?;
        let index = ((u128::from(hash) * table.len() as u128) >> 64) as usize;
        // A place where nobody was remembered is 0.
        Some((table.get(index)?, (hash as u16).max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_holds_a_place_and_up_to_three_uses() {
        let queues = Queues::default();
        let mut stamp = queues.join(7);
        assert_eq!(Standing::of(stamp), Standing { is_newcomer: true, uses: 0, since: 0 });
        for uses in [1, 2, 3, 3] {
            stamp = Standing::used(stamp);
            assert_eq!(Standing::of(stamp), Standing { is_newcomer: true, uses, since: 0 });
        }
        stamp = queues.go_on(Standing::of(stamp));
        assert_eq!(Standing::of(stamp), Standing { is_newcomer: false, uses: 0, since: 0 });
        stamp = queues.go_on(Standing::of(Standing::used(Standing::used(stamp))));
        assert_eq!(Standing::of(stamp), Standing { is_newcomer: false, uses: 1, since: 0 });
    }

    #[test]
    fn time_ticks_as_often_for_few_keys_as_for_many_and_comes_round() {
        for keys in [1_000, 100_000] {
            let queues = Queues::default();
            let first = Standing::of(queues.join(1));
            for _ in 0..keys / 4 {
                queues.advance(4, keys);
            }
            assert!((63..=64).contains(&queues.age(first)), "{}", queues.age(first));
            queues.time.store(u64::from(SINCE) << FRACTION_BITS, Relaxed);
            let last = Standing::of(queues.join(1));
            queues.time.fetch_add(5 << FRACTION_BITS, Relaxed);
            assert_eq!(queues.age(last), 5);
        }
    }

    #[test]
    fn who_left_as_a_newcomer_comes_back_to_the_main_queue() {
        let queues = Queues::default();
        queues.suit(5_000);
        let hashes: Vec<u64> = (1..=1_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
        let is_newcomer = |hash: &&u64| Standing::of(queues.join(**hash)).is_newcomer;
        assert_eq!(hashes.iter().filter(is_newcomer).count(), 1_000);
        for &hash in &hashes[..500] {
            queues.leave(Standing::of(queues.join(hash)), hash);
        }
        let back = 500 - hashes[..500].iter().filter(is_newcomer).count();
        assert!(back > 450, "{back} of 500 are remembered");
        assert_eq!(hashes[500..].iter().filter(is_newcomer).count(), 500);
        // What is said of other keys has no effect.
        queues.leave(queues_main(), hashes[700]);
        assert!(is_newcomer(&&hashes[700]));
    }

    fn queues_main() -> Standing {
        Standing { is_newcomer: false, uses: 0, since: 0 }
    }
}
