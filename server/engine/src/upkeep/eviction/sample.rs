//! Samples keys and ranks them for eviction.
//!
//! A sample's cost is its cache misses. So a large cache takes one sample for several evictions, which finds equally stale keys
//! among fewer, and it prefetches many slots at once. A candidate is dropped if its key was used in the meantime.
//!
//! Each draw takes a whole bucket. That is fair only for keys without hash tags, whose slot says nothing about them. Keys that
//! share a tag tend to be used alike, so while tagged keys turn up, each key is drawn independently.

use nuthatch_proto::ids::Timestamp;
use smallvec::SmallVec;

use super::{Among, Chart, Eviction, First};
use crate::base::prefetch;
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::account::cost;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::slot::{Gate, Place, SlotData};
use crate::store::stamp::Stamp;
use crate::store::standing::Standing;
use crate::store::table::Table;
use crate::store::tuning::Uses;

/// How many keys S3-FIFO looks at, at least: with fewer it finds the front of a queue too rarely.
const QUEUE_SAMPLES: usize = 16;
/// The share of keys that S3-FIFO lets be newcomers.
const NEWCOMERS: f32 = 0.2;

/// A sample serves one eviction for every so many keys in the cache, and at most [`BATCH_MAX`].
const KEYS_PER_CANDIDATE: u64 = 1024;
const BATCH_MAX: usize = 16;
/// The least that each further eviction adds to a sample.
const BATCHED_SAMPLES: usize = 6;
/// Bounds the memory of a sample, whatever `maxmemory-samples` is.
const CANDIDATES_MAX: usize = 256;

/// How many slots are prefetched together.
const DRAWS_MAX: usize = 16;
/// About how many keys a bucket has.
const KEYS_PER_DRAW: usize = 6;
/// After so many empty slots in a row, the keys are counted again.
const MISSES_MAX: usize = 8;

/// For how many evictions keys are drawn independently after a tagged key was chosen.
const INDEPENDENT_SAMPLES: u32 = 256;
/// Neighbours are sampled in whole buckets, about this many more than asked for. Independent samples are as large.
const BUCKET_SURPLUS: usize = 3;

/// The model counts one hit per tick, and so underrates busy keys. Up to this age, a key's size does not count against it.
const BUSY_AGE: u32 = 1;
/// Sizes within this factor of the mean count as equal. Preferring among them gains few hits, and leaves holes in the pages of
/// the larger size classes.
const SIMILAR_SIZE: f32 = 2.0;

/// An entry whose time has come is as stale as can be.
pub(super) const EXPIRED: u64 = u64::MAX;

type Key = SmallVec<[u8; 64]>;

/// A key that may go, as it was when sampled.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) place: Place,
    pub(super) hash: u64,
    pub(super) stamp: Stamp,
    expiry: Option<Timestamp>,
    /// The higher, the sooner it goes.
    pub(super) staleness: u64,
}

impl Eviction {
    /// How many evictions a sample serves, and how many keys it has.
    fn batch(self, keys: u64) -> (usize, usize) {
        let each = self.samples.max(BATCHED_SAMPLES);
        let most = ((keys / KEYS_PER_CANDIDATE) as usize).min(CANDIDATES_MAX / each).clamp(1, BATCH_MAX);
        let (batch, first) = match self.first {
            First::LeastRecent | First::LeastFrequent | First::Soonest => (most, self.samples),
            First::LeastDense => (most, self.samples.max(QUEUE_SAMPLES)),
            // Each eviction decides which queue the next one takes from.
            First::Unpromising => (1, self.samples.max(QUEUE_SAMPLES)),
            First::Any => (1, self.samples),
        };
        (batch, first + (batch - 1) * each)
    }
}

/// One random key or bucket of a slot.
struct Draw {
    place: Place,
    dice: u64,
    is_independent: bool,
}

impl Draw {
    fn visit<'a>(&self, slot: &'a SlotData, among: Among, visit: impl FnMut(&'a Entry)) {
        let may_go = |entry: &Entry| among == Among::All || entry.deadline().is_some();
        match slot.gate {
            Gate::Shut => {}
            Gate::Open if self.is_independent => slot.random(self.dice, may_go).into_iter().for_each(visit),
            Gate::Open => slot.sample(self.dice, 1, may_go, visit),
        }
    }
}

/// What a key's hit density is divided by, for a size relative to the mean.
fn weight(size: f32, age: u32) -> f32 {
    let weight = size / size.clamp(SIMILAR_SIZE.recip(), SIMILAR_SIZE);
    if age <= BUSY_AGE { weight.min(1.0) } else { weight }
}

/// Keeps the `count` stalest, the stalest last.
fn keep_stalest(candidates: &mut Vec<Candidate>, count: usize) {
    let rank = |candidate: &Candidate| candidate.staleness;
    if candidates.len() > count {
        candidates.select_nth_unstable_by_key(count - 1, |candidate| std::cmp::Reverse(rank(candidate)));
        candidates.truncate(count);
    }
    candidates.sort_unstable_by_key(rank);
}

impl Engine {
    /// The key that is to go first, of some.
    pub(super) fn stalest(
        &self,
        cx: &mut Context<'_>,
        eviction: Eviction,
        chart: &mut Chart,
    ) -> Option<(Candidate, Key)> {
        loop {
            let is_fresh =
                chart.sampled_for.replace(eviction) != Some(eviction) || chart.candidates.is_empty();
            if is_fresh {
                self.sample(cx, eviction, chart);
            }
            let candidate = chart.candidates.pop()?;
            let Some(key) = self.key_of(&candidate, is_fresh) else { continue };
            if !key.contains(&b'{') {
                chart.independent = chart.independent.saturating_sub(1);
            } else if std::mem::replace(&mut chart.independent, INDEPENDENT_SAMPLES) == 0 {
                chart.candidates.clear();
                continue;
            }
            return Some((candidate, key));
        }
    }

    /// `None` if the key is gone, or has changed since an earlier call sampled it.
    fn key_of(&self, candidate: &Candidate, is_fresh: bool) -> Option<Key> {
        let slot = self.slot(candidate.place).lock();
        let mut key = None;
        slot.near(Table::leading(candidate.hash, u32::BITS) as u32, u32::BITS, |entry| {
            let is_unchanged = entry.stamp() == candidate.stamp && entry.deadline() == candidate.expiry;
            if (is_fresh || is_unchanged) && self.hash().of(entry.key()) == candidate.hash {
                key = Some(Key::from_slice(entry.key()));
            }
        });
        key.filter(|_| slot.gate == Gate::Open)
    }

    /// Replaces the chart's candidates.
    fn sample(&self, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) {
        let (batch, samples) = eviction.batch(chart.keys());
        let samples = samples.saturating_add(if chart.independent > 0 { BUCKET_SURPLUS } else { 0 });
        let wants_newcomer = chart.newcomers > NEWCOMERS;
        let adaptive = self.adaptive(eviction, chart).map(|queues| (queues, queues.model()));
        let recorder = adaptive.map(|(_, model)| model).filter(|model| model.records(cx.rng));
        let mut seen = 0;
        let mut newcomers = 0;
        let mut misses = 0;
        let mut inverse_sizes = 0.0;
        chart.candidates.clear();
        while seen < samples {
            let draws = self.draw(chart, eviction.among, samples - seen, cx.rng);
            if draws.is_empty() {
                break;
            }
            for draw @ &Draw { place, .. } in &draws {
                misses += 1;
                draw.visit(&self.slot(place).lock(), eviction.among, |entry| {
                    misses = 0;
                    seen += 1;
                    let standing = Standing::of(entry.stamp());
                    newcomers += usize::from(standing.is_newcomer);
                    let expiry = entry.deadline();
                    let staleness = if expiry.is_some_and(|expiry| expiry <= cx.now) {
                        EXPIRED
                    } else if let Some((queues, model)) = adaptive {
                        let age = queues.age(standing);
                        recorder.into_iter().for_each(|model| model.record_sample(standing.frequency(), age));
                        let size = cost(entry) as f32;
                        inverse_sizes += size.recip();
                        let size = weight(size / chart.mean_size.max(1.0), age);
                        // Positive floats order like their bits.
                        (!(model.density(standing.frequency(), age) / size).to_bits()).into()
                    } else {
                        self.staleness(eviction.first, place.db, entry, cx.now, wants_newcomer)
                    };
                    let hash = self.hash().of(entry.key());
                    chart.candidates.push(Candidate { place, hash, stamp: entry.stamp(), expiry, staleness });
                });
            }
            if misses >= MISSES_MAX {
                chart.discard();
                misses = 0;
            }
            if chart.candidates.len() > CANDIDATES_MAX {
                keep_stalest(&mut chart.candidates, batch);
            }
        }
        keep_stalest(&mut chart.candidates, batch);
        if let Some(model) = recorder {
            chart.candidates.iter().for_each(|_| model.record_eviction());
        }
        if inverse_sizes > 0.0 {
            chart.mean_size = seen as f32 / inverse_sizes;
        }
        chart.note_newcomers(newcomers, seen);
    }

    /// Draws for up to about `keys` keys, and prefetches their slots, then their buckets, then their entries.
    fn draw(
        &self,
        chart: &mut Chart,
        among: Among,
        keys: usize,
        rng: &mut Rng,
    ) -> SmallVec<[Draw; DRAWS_MAX]> {
        let is_independent = chart.independent > 0;
        let count = if is_independent { keys } else { keys.div_ceil(KEYS_PER_DRAW) };
        let mut draws = SmallVec::<[Draw; DRAWS_MAX]>::new();
        while draws.len() < count.min(DRAWS_MAX)
            && let Some(place) = chart.draw(self, among, rng)
        {
            prefetch::value(self.slot(place));
            draws.push(Draw { place, dice: rng.next_u64(), is_independent });
        }
        let unlocked = || draws.iter().filter_map(|draw| Some((draw, self.slot(draw.place).try_lock()?)));
        if !is_independent {
            unlocked().for_each(|(draw, slot)| slot.prefetch_bucket(draw.dice));
        }
        unlocked()
            .for_each(|(draw, slot)| draw.visit(&slot, Among::All, |entry| prefetch::line(entry.address())));
        draws
    }

    /// How soon the entry is to go, as a number that is higher the sooner. `wants_newcomer`: the queue of newcomers is too
    /// long.
    fn staleness(&self, first: First, db: usize, entry: &Entry, now: Timestamp, wants_newcomer: bool) -> u64 {
        match first {
            First::LeastRecent => entry.stamp().idle(now),
            First::LeastFrequent => match self.hash().uses(db) {
                Uses::Count(law) => u64::from(u32::MAX - entry.stamp().count(now, law)),
                // The policy has just changed.
                Uses::Time | Uses::Queue | Uses::Density => 0,
            },
            First::Unpromising => {
                let standing = Standing::of(entry.stamp());
                let is_wanted = standing.is_newcomer == wants_newcomer;
                u64::from(is_wanted) << 32 | u64::from(self.hash().queues(db).age(standing))
            }
            First::Soonest => entry.deadline().map_or(0, |deadline| EXPIRED - 1 - deadline.0),
            First::Any => 0,
            // The caller ranks these with the model.
            First::LeastDense => 0,
        }
    }
}
