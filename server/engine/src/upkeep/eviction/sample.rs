//! Samples keys and ranks them for eviction.
//!
//! A sample's cost is its cache misses. So a large cache takes one sample for several evictions, which finds equally stale keys
//! among fewer, and it prefetches many slots at once. A candidate is dropped if its key was used in the meantime.
//!
//! Each draw takes a whole bucket. That is fair only for keys without hash tags, whose slot says nothing about them. Keys that
//! share a tag tend to be used alike, so while tagged keys turn up, each key is drawn independently.

use std::cell::Cell;

use nuthatch_proto::ids::Timestamp;
use smallvec::SmallVec;

use super::policy::Ranker;
use super::{Among, Chart, Eviction};
use crate::base::prefetch;
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::context::Context;
use crate::store::entry::Entry;
use crate::store::slot::{Gate, Place, SlotData};
use crate::store::stamp::Stamp;
use crate::store::table::Table;

/// A sample serves one eviction for every so many keys in the cache, and at most [`BATCH_MAX`].
const KEYS_PER_CANDIDATE: u64 = 1024;
const BATCH_MAX: usize = 16;
/// The least that each further eviction adds to a sample.
const BATCHED_SAMPLES: usize = 6;
/// Bounds the memory of a sample, whatever `maxmemory-samples` is.
pub(super) const CANDIDATES_MAX: usize = 256;

/// How many slots are prefetched together.
const DRAWS_MAX: usize = 16;
/// About how many keys a bucket has.
const KEYS_PER_DRAW: usize = 6;
/// After so many empty slots in a row, the keys are counted again.
const MISSES_MAX: usize = 8;

/// For how many evictions keys are drawn independently after a tagged key was chosen.
const INDEPENDENT_SAMPLES: u32 = 256;
/// Neighbours are sampled in whole buckets, about this many more than asked for. Independent samples are as large.
pub(super) const BUCKET_SURPLUS: usize = 3;

/// Where few keys have an expiry time, a sample for a volatile policy passes over the others. After so many it serves one eviction only.
const PASSED_MAX: usize = 4096;

/// How many keys tell the average size of those with an expiry time.
const SIZE_SAMPLES: u64 = 64;

/// An entry whose time has come is as stale as can be.
pub(super) const EXPIRED: u64 = u64::MAX;

type Key = SmallVec<[u8; 64]>;

/// A key that may go, as it was when sampled.
#[derive(Debug)]
pub(super) struct Candidate<P = Place> {
    pub(super) place: P,
    pub(super) hash: u64,
    /// Its usage bits as they are stored, and in the form of the policy.
    pub(super) stamp: Stamp,
    pub(super) usage: Stamp,
    pub(super) expiry: Option<Timestamp>,
    /// The higher, the sooner it goes.
    pub(super) staleness: u64,
}

impl Eviction {
    /// How many evictions a sample serves, and how many keys it has.
    pub(super) fn batch(self, keys: u64) -> (usize, usize) {
        let each = self.samples.max(BATCHED_SAMPLES);
        let most = ((keys / KEYS_PER_CANDIDATE) as usize).min(CANDIDATES_MAX / each).clamp(1, BATCH_MAX);
        let batch = if self.first.batches() { most } else { 1 };
        (batch, self.samples.max(self.first.least_samples()) + (batch - 1) * each)
    }
}

/// One random key or bucket of a slot.
struct Draw {
    place: Place,
    dice: u64,
    is_independent: bool,
}

impl Draw {
    /// Returns how many keys it has passed over.
    fn visit<'a>(&self, slot: &'a SlotData, among: Among, visit: impl FnMut(&'a Entry)) -> usize {
        let passed = Cell::new(0);
        let may_go = |entry: &Entry| {
            let may_go = among == Among::All || entry.deadline().is_some();
            if !may_go {
                passed.set(passed.get() + 1);
            }
            may_go
        };
        match slot.gate() {
            Gate::Shut => {}
            Gate::Open if among == Among::Expiring && slot.expiring() == 0 => {}
            Gate::Open if self.is_independent => slot.random(self.dice, may_go).into_iter().for_each(visit),
            Gate::Open => slot.sample(self.dice, 1, may_go, visit),
        }
        passed.get()
    }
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
            let Some(key) = self.key_of(chart, &candidate, is_fresh) else { continue };
            if !key.contains(&b'{') {
                chart.independent = chart.independent.saturating_sub(1);
            } else if std::mem::replace(&mut chart.independent, INDEPENDENT_SAMPLES) == 0 {
                chart.candidates.clear();
                continue;
            }
            return Some((candidate, key));
        }
    }

    /// An estimate of the memory that a volatile policy can free.
    pub fn expiring_bytes(&self, rng: &mut Rng) -> u64 {
        let mut chart = Chart::default();
        let mut sampled = 0;
        for _ in 0..SIZE_SAMPLES {
            let Some(place) = chart.draw(self, Among::Expiring, rng) else { return 0 };
            let Some(slot) = chart.lock(self, place) else { continue };
            let draw = Draw { place, dice: rng.next_u64(), is_independent: true };
            draw.visit(&slot, Among::Expiring, |entry| sampled += entry.memory_bytes() as u64);
        }
        sampled * chart.keys() / SIZE_SAMPLES
    }

    /// `None` if the key is gone, or has changed since an earlier call sampled it.
    fn key_of(&self, chart: &Chart, candidate: &Candidate, is_fresh: bool) -> Option<Key> {
        let slot = chart.lock(self, candidate.place)?;
        let mut key = None;
        slot.near(Table::leading(candidate.hash, u32::BITS) as u32, u32::BITS, |entry| {
            let is_unchanged = entry.stamp() == candidate.stamp && entry.deadline() == candidate.expiry;
            if (is_fresh || is_unchanged) && self.hash().of(entry.key()) == candidate.hash {
                key = Some(Key::from_slice(entry.key()));
            }
        });
        key.filter(|key| slot.gate() == Gate::Open && !chart.spares(self, &slot, key, candidate.hash))
    }

    /// Replaces the chart's candidates.
    fn sample(&self, cx: &mut Context<'_>, eviction: Eviction, chart: &mut Chart) {
        let (mut batch, samples) = eviction.batch(chart.keys());
        let samples = samples.saturating_add(if chart.independent > 0 { BUCKET_SURPLUS } else { 0 });
        let queues = self.shared().queues(chart.db.unwrap_or(0));
        let mut ranker =
            Ranker::new(eviction.first, &chart.policy, queues, self.shared().tuned.counting(), cx.rng);
        let mut seen = 0;
        let mut misses = 0;
        let mut passed = 0;
        chart.candidates.clear();
        'sampling: while seen < samples {
            let draws = self.draw(chart, eviction.among, samples - seen, cx.rng);
            if draws.is_empty() {
                break;
            }
            for draw @ &Draw { place, .. } in &draws {
                if passed > PASSED_MAX && seen >= eviction.samples {
                    batch = 1;
                    break 'sampling;
                }
                misses += 1;
                let uses = self.shared().uses(place.db);
                let queues = self.shared().queues(place.db);
                let Some(slot) = chart.lock(self, place) else { continue };
                passed += draw.visit(&slot, eviction.among, |entry| {
                    misses = 0;
                    seen += 1;
                    let usage = self.shared().usage(place.db, entry, uses, cx.now);
                    let expiry = entry.deadline();
                    let staleness = ranker.rank(queues, entry, usage, cx.now);
                    let hash = self.hash().of(entry.key());
                    if chart.spares(self, &slot, entry.key(), hash) {
                        return;
                    }
                    chart.candidates.push(Candidate {
                        place,
                        hash,
                        stamp: entry.stamp(),
                        usage,
                        expiry,
                        staleness,
                    });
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
        ranker.finish(&mut chart.policy, chart.candidates.len());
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
            self.prefetch_slot(place);
            draws.push(Draw { place, dice: rng.next_u64(), is_independent });
        }
        let unlocked = || draws.iter().filter_map(|draw| Some((draw, self.slot(draw.place).peek()?)));
        if !is_independent {
            unlocked().for_each(|(draw, slot)| slot.prefetch_bucket(draw.dice));
        }
        for (draw, slot) in unlocked() {
            draw.visit(&slot, Among::All, |entry| prefetch::line(entry.address()));
        }
        draws
    }
}
