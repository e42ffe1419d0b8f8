//! The model behind `allkeys-adaptive`: how many hits a key is expected to bring per unit of time in the cache.
//!
//! Keys fall into classes by their frequency and by the time since their last use, on the clock of
//! [`standing`](super::standing). Hits say how often each class is used, and eviction's samples how many keys it has. A rare
//! class keeps an optimistic estimate, so some of its keys stay and the model notices when the workload changes.
//!
//! Threads update the counts without synchronisation: a lost update only thins the sample.
//!
//! The idea of ranking by hit density is that of LHD (Beckmann, Chen and Cidon, NSDI 2018).

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::base::padded::Padded;
use crate::base::rng::Rng;

pub(super) const FREQUENCY_MAX: u32 = 7;
/// Two classes for each doubling of the age.
const AGES: usize = 32;
/// The model is fitted after so many recorded evictions, and its counts then decay.
const FIT_EVERY: u32 = 256;
const DECAY: f32 = 0.995;
/// How many hits the initial estimate of a class is worth.
const PRIOR_HITS: f32 = 4.0;
/// A larger cache records only as many events per turnover as one with this many keys.
const RECORDED_KEYS: u64 = 8192;

const GHOST_SHARDS: usize = 16;
/// The bits of a ghost that hold the frequency. The other six are a fingerprint.
const GHOST_FREQUENCY: u8 = 0b11;

#[derive(Debug, Default)]
struct Float(AtomicU32);

impl Float {
    fn get(&self) -> f32 {
        f32::from_bits(self.0.load(Relaxed))
    }

    fn set(&self, value: f32) {
        self.0.store(value.to_bits(), Relaxed);
    }

    fn increment(&self) {
        self.set(self.get() + 1.0);
    }

    /// Returns the count before its decay.
    fn decay(&self) -> f32 {
        let count = self.get();
        // Subnormal numbers are slow.
        self.set(if count < 1e-3 { 0.0 } else { count * DECAY });
        count
    }
}

type ByClass = [[Float; AGES]; FREQUENCY_MAX as usize + 1];

#[derive(Debug, Default)]
pub(crate) struct Model {
    /// One event in this many, plus one, is recorded.
    skipped: Padded<AtomicU32>,
    density: ByClass,
    hits: ByClass,
    sampled: ByClass,
    evictions: Float,
    recorded: AtomicU32,
    /// Evicted keys, a byte each.
    ghosts: [Padded<Mutex<Box<[u8]>>>; GHOST_SHARDS],
}

fn age_class(age: u32) -> usize {
    match (age + 1).ilog2() {
        0 => 0,
        log => ((2 * log - 1 + ((age + 1) >> (log - 1) & 1)) as usize).min(AGES - 1),
    }
}

/// The lowest age of a class.
fn first_age(class: usize) -> u32 {
    ((3 - class as u32 % 2) << class.div_ceil(2)) / 2 - 1
}

impl Model {
    pub(super) fn new() -> Self {
        let model = Self::default();
        model.fit();
        model
    }

    /// Keeps the ghosts between 1.4 and 2 bytes per key. Resizing forgets them.
    pub(crate) fn resize(&self, keys: u64) {
        self.skipped.store((keys / RECORDED_KEYS).saturating_sub(1) as u32, Relaxed);
        let len = |tenths| keys as usize * tenths / 10 / GHOST_SHARDS;
        for mut shard in self.ghosts.iter().map(|shard| shard.lock()) {
            if !(len(14)..=len(20)).contains(&shard.len()) {
                *shard = vec![0; len(18)].into();
            }
        }
    }

    /// Whether the next hit or eviction is among those recorded.
    pub(crate) fn records(&self, rng: &mut Rng) -> bool {
        rng.below(self.skipped.load(Relaxed) as usize + 1) == 0
    }

    pub(super) fn record_hit(&self, frequency: u32, age: u32) {
        self.hits[frequency as usize][age_class(age)].increment();
    }

    pub(crate) fn record_sample(&self, frequency: u32, age: u32) {
        self.sampled[frequency as usize][age_class(age)].increment();
    }

    pub(crate) fn record_eviction(&self) {
        self.evictions.increment();
        if self.recorded.fetch_add(1, Relaxed) % FIT_EVERY == FIT_EVERY - 1 {
            self.fit();
        }
    }

    pub(crate) fn density(&self, frequency: u32, age: u32) -> f32 {
        self.density[frequency as usize][age_class(age)].get()
    }

    fn fit(&self) {
        let samples: f32 = self.sampled.iter().flatten().map(Float::get).sum();
        // During one eviction, all keys together age by `TICKS`.
        let ticks_per_sample = super::standing::TICKS as f32 * self.evictions.decay() / samples.max(1.0);
        for (frequency, densities) in self.density.iter().enumerate() {
            // What a key that reaches the next class brings and costs from there on.
            let (mut hits, mut ticks) = (0.0, 0.0);
            for (class, density) in densities.iter().enumerate().rev() {
                let end = first_age(class + 1);
                let prior = 0.375 * (frequency + 1) as f32 / (end + 8) as f32;
                let exposure = self.sampled[frequency][class].decay() * ticks_per_sample + PRIOR_HITS / prior;
                let rate = (self.hits[frequency][class].decay() + PRIOR_HITS) / exposure;
                let odds = rate * (end - first_age(class)) as f32;
                let chance = odds / (1.0 + odds);
                // Later classes count only if they are worth waiting for, as in a loop.
                let later = if hits > rate * ticks { 1.0 - chance } else { 0.0 };
                (hits, ticks) = (chance + later * hits, chance / rate + later * ticks);
                // Keys that are read in bursts reach a class together, and its hits come only after its samples.
                let is_busy = frequency > 0 && first_age(class) <= frequency as u32;
                density.set((hits / ticks).max(if is_busy { prior } else { 0.0 }));
            }
        }
    }

    /// Remembers an evicted key. It displaces a more frequent one only one time in four.
    pub(crate) fn remember(&self, hash: u64, frequency: u32, rng: &mut Rng) {
        let frequency = (frequency as u8).min(GHOST_FREQUENCY);
        self.with_ghost(hash, |ghost, fingerprint| {
            (*ghost & GHOST_FREQUENCY <= frequency || rng.below(4) == 0)
                .then(|| *ghost = fingerprint | frequency)
        });
    }

    /// The frequency with which a new key begins.
    pub(super) fn recall(&self, hash: u64) -> u32 {
        let ghost = self.with_ghost(hash, |ghost, fingerprint| {
            (*ghost & !GHOST_FREQUENCY == fingerprint).then(|| std::mem::take(ghost))
        });
        ghost.map_or(0, |ghost| u32::from(ghost & GHOST_FREQUENCY) + 1)
    }

    fn with_ghost<R>(&self, hash: u64, work: impl FnOnce(&mut u8, u8) -> Option<R>) -> Option<R> {
        let mut shard = self.ghosts[(hash >> 16) as usize % GHOST_SHARDS].lock();
        let index = ((u128::from(hash) * shard.len() as u128) >> 64) as usize;
        work(shard.get_mut(index)?, ((hash as u16 % 63) as u8 + 1) << 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_classes_cover_all_ages() {
        for class in 0..AGES {
            assert_eq!([first_age(class), first_age(class + 1) - 1].map(age_class), [class; 2]);
        }
        assert_eq!(age_class(1 << 21), AGES - 1);
    }

    #[test]
    fn ghosts_keep_a_frequency_in_at_most_two_bytes_per_key() {
        let model = Model::new();
        for keys in [0, 100_000, 95_000, 80_000, 1000] {
            model.resize(keys);
            assert!(model.ghosts.iter().map(|shard| shard.lock().len() as u64).sum::<u64>() <= 2 * keys);
        }
        model.remember(77, 2, &mut Rng::new(1));
        assert_eq!([78, 77, 77].map(|hash| model.recall(hash)), [0, 3, 0]);
    }
}
