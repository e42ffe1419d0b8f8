//! Trains a dictionary on a sample of a database's strings, and tests it on a part of the sample that training has not seen.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::base::charge::CodecCharge;
use crate::base::rng::Rng;
use crate::base::work;
use crate::engine::Engine;
use crate::store::codec::{Dictionary, Encoder, FAST, Totals};
use crate::store::compression::LENGTHS;
use crate::store::entry::Encoding;
use crate::store::mark::Respect;
use crate::store::slot::Place;
use crate::store::weights::Weights;

/// Bounds of a sample: its bytes, those of one value, the keys drawn, and the bytes decompressed for it.
const SAMPLE_MAX: usize = 1 << 20;
const VALUE_MAX: usize = 8 * 1024;
const DRAWS_MAX: u64 = 8 * 1024;

/// A skipped slot skews the sample. But its holder may be waiting for the memory that compression is to free.
const LOCK_TIMEOUT: Duration = Duration::from_millis(50);
const READ_MAX: u64 = 32 << 20;

/// For each database. A sweep retires the previous dictionary before the next training, so there are rarely more than two.
const DICTIONARIES_MAX: usize = 4;

pub(super) struct Outcome {
    /// Replaces the current one.
    pub(super) encoder: Option<Arc<Encoder>>,
    pub(super) is_much_better: bool,
    pub(super) shrinks: bool,
    /// The plain bytes of all strings that may be compressed.
    pub(super) size: u64,
}

/// What an encoder would make of the database's strings, in bytes.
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
    /// About how many strings of the database may be compressed.
    strings: u64,
    /// Estimates for the database: the plain bytes of all strings, and of those that are not compressed.
    size: u64,
    uncompressed: u64,
    /// One that the values use. The database takes it over after SWAPDB, or when compression is turned on again.
    dictionary: Option<Arc<Dictionary>>,
    charge: CodecCharge,
}

/// With `is_stale`, the current dictionary is replaced even by a worse one.
pub(super) fn train(engine: &Engine, db: usize, is_stale: bool, rng: &mut Rng) -> Outcome {
    let database = engine.shared().compression.database(db);
    let sample = Sample::of(engine, db, rng);
    let inherited = sample.dictionary.as_ref().filter(|_| !database.encoder.read().dictionary.is_trained());
    let fallback = match is_stale {
        true => Some(Arc::clone(&database.untrained)),
        false => inherited.and_then(|dictionary| Encoder::new(dictionary, FAST)).map(Arc::new),
    };
    let current = fallback.clone().unwrap_or_else(|| Arc::clone(&database.encoder.read()));
    let before = sample.test(&current).stored;
    // Counted over all databases, because SWAPDB moves dictionaries between them.
    let most = DICTIONARIES_MAX * engine.shared().compression.databases().count();
    let trained =
        (engine.compression_stats().dictionaries < most).then(|| sample.train(&database.totals)).flatten();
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

/// About how many bytes compressing the plain strings of a database would save.
pub(super) fn estimate(engine: &Engine, db: usize) -> u64 {
    let sample = Sample::of(engine, db, &mut Rng::new(0));
    let encoders = sample.train(&Arc::default()).into_iter().chain([Encoder::untrained(Arc::default())]);
    let stored = encoders.map(|encoder| sample.test(&encoder).stored).fold(sample.size, u64::min);
    scale(sample.uncompressed, sample.size - stored, sample.size)
}

fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1))) as u64
}

impl Sample {
    fn of(engine: &Engine, db: usize, rng: &mut Rng) -> Self {
        let mut sample = Self::default();
        if engine.occupied(db, 0).next().is_none() {
            return sample;
        }
        // Also for the weights and the new dictionary.
        sample.charge.add(2 * SAMPLE_MAX);
        sample.values.reserve_exact(SAMPLE_MAX);
        let mut weights = Weights::default();
        // One command may hold thousands of locks, and the memory controller runs on this thread.
        let mut has_timed_out = false;
        for slot in engine.occupied(db, 0) {
            let Some(cell) = engine.existing_slot(Place { db, slot }) else { continue };
            let data = cell.lock(if has_timed_out { Duration::ZERO } else { LOCK_TIMEOUT }, Respect::Nobody);
            has_timed_out |= data.is_none();
            weights.push(Place { db, slot }, data.map_or(0, |data| data.len()));
        }
        // A value that is both trained and tested on would flatter the dictionary.
        let mut seen = BTreeSet::new();
        for _ in 0..DRAWS_MAX.min(4 * weights.keys()) {
            let has_space = sample.values.len() + VALUE_MAX <= SAMPLE_MAX && sample.size < READ_MAX;
            let Some(place) = weights.draw(rng).filter(|_| has_space) else { break };
            let Some(slot) = engine.slot(place).lock(LOCK_TIMEOUT, Respect::Nobody) else { break };
            let _step = work::Step::begin("sampling for a dictionary");
            let Some(entry) = slot.random(rng.next_u64(), |_| true) else { continue };
            if let Some(Encoding { dictionary, .. }) = entry.encoding()
                && dictionary.is_trained()
                && !dictionary.is_stale.load(Relaxed)
            {
                sample.dictionary.get_or_insert_with(|| Arc::clone(dictionary));
            }
            let string = entry.compressible();
            if seen.insert(engine.hash().of(entry.key())) && LENGTHS.contains(&string.len()) {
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
