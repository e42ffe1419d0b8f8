//! Trains a dictionary on a sample of a group's strings, and tests it on a part of the sample that training has not seen.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::base::charge::CodecCharge;
use crate::base::rng::Rng;
use crate::base::work;
use crate::engine::Engine;
use crate::store::codec::{Dictionary, Encoder, FAST, Totals};
use crate::store::compression::{GroupId, LENGTHS};
use crate::store::entry::Encoding;
use crate::store::mark::Respect;
use crate::store::slot::{Keys, Place, SlotData};
use crate::store::weights::Weights;

/// Bounds of a sample: its bytes, those of one value, the keys drawn, and the bytes decompressed for it.
const SAMPLE_MAX: usize = 1 << 20;
const VALUE_MAX: usize = 8 * 1024;
const DRAWS_MAX: u64 = 8 * 1024;

/// A skipped slot skews the sample. But its holder may be waiting for the memory that compression is to free.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);
const READ_MAX: u64 = 32 << 20;

/// For each group. A sweep retires the previous dictionary before the next training, so there are rarely more than two.
const DICTIONARIES_MAX: usize = 4;

pub(super) struct Outcome {
    /// Replaces the current one.
    pub(super) encoder: Option<Arc<Encoder>>,
    pub(super) is_much_better: bool,
    pub(super) shrinks: bool,
    /// The plain bytes of all strings that may be compressed.
    pub(super) size: u64,
}

/// What an encoder would make of the group's strings, in bytes.
#[derive(Clone, Copy)]
struct Trial {
    /// Including the encoder's own memory.
    stored: u64,
    incompressible: u64,
}

#[derive(Default)]
struct Sample {
    values: Vec<u8>,
    lengths: Vec<usize>,
    /// The lengths of the whole strings, of which `values` has only the beginnings.
    full_lengths: Vec<usize>,
    /// About how many strings of the group may be compressed.
    strings: u64,
    /// Estimates for the group: the plain bytes of all strings, and of those that are not compressed.
    size: u64,
    uncompressed: u64,
    /// One that the values use. The group takes it over after a resync, or when compression is turned on again.
    dictionary: Option<Arc<Dictionary>>,
    charge: CodecCharge,
}

/// One training, which takes tens of milliseconds.
pub struct Training {
    pub(super) id: GroupId,
    pub(super) is_stale: bool,
    pub(super) seed: u64,
    pub(super) outcome: Arc<OnceLock<Outcome>>,
}

impl Training {
    /// The [`Compressor`](super::Compressor) takes the result at its next step.
    pub fn run(self, engine: &Engine) {
        self.outcome.get_or_init(|| train(engine, self.id, self.is_stale, &mut Rng::new(self.seed)));
    }
}

/// The keys that the databases of a group have in a slot.
fn members<'a>(engine: &Engine, id: GroupId, data: &'a SlotData) -> impl Iterator<Item = (usize, &'a Keys)> {
    data.all_keys().filter(move |&(db, _)| engine.shared().compression.id_of(db) == id)
}

/// One of those databases, with a probability proportional to its keys.
fn draw_member<'a>(
    engine: &Engine,
    id: GroupId,
    data: &'a SlotData,
    rng: &mut Rng,
) -> Option<(usize, &'a Keys)> {
    let mut left = rng.below(members(engine, id, data).map(|(_, keys)| keys.len()).sum::<usize>().max(1));
    for (db, keys) in members(engine, id, data) {
        if left < keys.len() {
            return Some((db, keys));
        }
        left -= keys.len();
    }
    None
}

/// With `is_stale`, the current dictionary is replaced even by a worse one.
fn train(engine: &Engine, id: GroupId, is_stale: bool, rng: &mut Rng) -> Outcome {
    let compression = &engine.shared().compression;
    let group = compression.group(id);
    let sample = Sample::of(engine, id, rng);
    let inherited = sample.dictionary.as_ref().filter(|_| !group.encoder.read().dictionary.is_trained());
    let fallback = match is_stale {
        true => Some(Arc::clone(&group.untrained)),
        false => inherited.and_then(|dictionary| Encoder::new(dictionary, FAST)).map(Arc::new),
    };
    let current = fallback.clone().unwrap_or_else(|| Arc::clone(&group.encoder.read()));
    let before = sample.test(&current).stored;
    // Counted over all groups, because SWAPDB moves dictionaries between them.
    let most = DICTIONARIES_MAX * compression.groups().count();
    let trained =
        (engine.compression_stats().dictionaries < most).then(|| sample.train(&compression.totals)).flatten();
    let trial = trained.as_ref().map(|trained| sample.test(trained));
    let after = trial.map_or(before, |trial| trial.stored);
    // A small gain is not worth compressing every value again. Strings that do not shrink have no part in that.
    let affected = before.saturating_sub(trial.map_or(0, |trial| trial.incompressible));
    let better = trained.filter(|_| after + affected / 16 < before);
    Outcome {
        encoder: better.map(Arc::new).or(fallback),
        is_much_better: after + affected / 5 < before,
        shrinks: after.min(before) < sample.size,
        size: sample.size,
    }
}

/// About how many bytes compressing the plain strings of a group would save.
pub(super) fn estimate(engine: &Engine, id: GroupId) -> u64 {
    let sample = Sample::of(engine, id, &mut Rng::new(0));
    let encoders = sample.train(&Arc::default()).into_iter().chain([Encoder::untrained(Arc::default())]);
    let stored = encoders.map(|encoder| sample.test(&encoder).stored).fold(sample.size, u64::min);
    scale(sample.uncompressed, sample.size - stored, sample.size)
}

fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1))) as u64
}

impl Sample {
    fn of(engine: &Engine, id: GroupId, rng: &mut Rng) -> Self {
        let mut sample = Self::default();
        let mut weights = Weights::default();
        // One command may hold thousands of locks.
        let mut has_timed_out = false;
        for slot in engine.shared().occupancy.slots_from(id, 0) {
            let timeout = if has_timed_out { Duration::ZERO } else { LOCK_TIMEOUT };
            let data = engine.cell(slot).lock(timeout, Respect::Nobody);
            has_timed_out |= data.is_none();
            let keys = data.map_or(0, |data| members(engine, id, &data).map(|(_, keys)| keys.len()).sum());
            weights.push(Place { db: 0, slot }, keys);
        }
        if weights.keys() == 0 {
            return sample;
        }
        // Also for the weights and the new dictionary.
        sample.charge.add(2 * SAMPLE_MAX);
        sample.values.reserve_exact(SAMPLE_MAX);
        // A value that is both trained and tested on would flatter the dictionary.
        let mut seen = BTreeSet::new();
        for _ in 0..DRAWS_MAX.min(4 * weights.keys()) {
            let has_space = sample.values.len() + VALUE_MAX <= SAMPLE_MAX && sample.size < READ_MAX;
            let Some(place) = weights.draw(rng).filter(|_| has_space) else { break };
            let Some(data) = engine.cell(place.slot).lock(LOCK_TIMEOUT, Respect::Nobody) else { break };
            let _step = work::Step::begin("sampling for a dictionary");
            let Some((db, keys)) = draw_member(engine, id, &data, rng) else { continue };
            let Some(entry) = keys.random(rng.next_u64(), |_| true) else { continue };
            if let Some(Encoding { dictionary, .. }) = entry.encoding()
                && dictionary.is_trained()
                && !dictionary.is_stale.load(Relaxed)
            {
                sample.dictionary.get_or_insert_with(|| Arc::clone(dictionary));
            }
            let string = entry.compressible();
            if seen.insert((db, engine.hash().of(entry.key()))) && LENGTHS.contains(&string.len()) {
                let len = string.len().min(VALUE_MAX);
                sample.values.extend_from_slice(&string.bytes()[..len]);
                sample.lengths.push(len);
                sample.full_lengths.push(string.len());
                sample.size += string.len() as u64;
                sample.uncompressed += (string.len() - string.buffer_len()) as u64;
            }
        }
        sample.strings = scale(sample.lengths.len() as u64, weights.keys(), seen.len() as u64);
        sample.size = scale(sample.size, weights.keys(), seen.len() as u64);
        sample.uncompressed = scale(sample.uncompressed, weights.keys(), seen.len() as u64);
        sample
    }

    /// The lengths of the values to train on, and of those to test on.
    fn split(&self) -> (&[usize], &[usize]) {
        self.lengths.split_at(self.lengths.len() * 5 / 6)
    }

    fn train(&self, totals: &Arc<Totals>) -> Option<Encoder> {
        // No dictionary helps values that do not even shrink together.
        Encoder::untrained(Arc::default())
            .compress(&self.values[..self.values.len().min(8 * VALUE_MAX)], 0)?;
        Encoder::train(&self.values, self.split().0, Arc::clone(totals))
    }

    fn test(&self, encoder: &Encoder) -> Trial {
        let mut end = self.values.len();
        let mut saved = 0;
        let mut shrinking = 0;
        let tested = self.split().1;
        // The saving is scaled by the number of strings. Scaling by their bytes would let a few large ones that do not shrink decide it.
        for (&len, &full_len) in tested.iter().rev().zip(self.full_lengths.iter().rev()) {
            if let Some(frame) = encoder.compress(&self.values[end - len..end], size_of::<Encoding>()) {
                let stored = frame.len() * full_len / len + size_of::<Encoding>();
                saved += full_len.saturating_sub(stored) as u64;
                shrinking += full_len as u64;
            }
            end -= len;
        }
        let rest = |bytes| self.size.saturating_sub(scale(bytes, self.strings, tested.len() as u64));
        Trial { stored: rest(saved) + encoder.memory_bytes() as u64, incompressible: rest(shrinking) }
    }
}
