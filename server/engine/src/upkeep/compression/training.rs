//! Trains a dictionary on a sample of a database's strings, and tests it on a part of the sample that training has not seen.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::charge::CodecCharge;
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::codec::{Dictionary, Encoder, FAST, Totals};
use crate::store::compression::LENGTHS;
use crate::store::entry::Encoding;
use crate::store::slot::Place;
use crate::store::weights::Weights;

/// Bounds of a sample: its bytes, those of one value, the keys drawn, and the bytes decompressed for it.
const SAMPLE_MAX: usize = 1 << 20;
const VALUE_MAX: usize = 8 * 1024;
const DRAWS_MAX: u64 = 8 * 1024;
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

#[derive(Default)]
struct Sample {
    values: Vec<u8>,
    lengths: Vec<usize>,
    /// Estimates for the database: the plain bytes of all strings, and of those that are not compressed.
    size: u64,
    uncompressed: u64,
    /// One that the values use. The database takes it over after SWAPDB, or when compression is turned on again.
    dictionary: Option<Arc<Dictionary>>,
    charge: CodecCharge,
}

/// With `is_stale`, the current dictionary is replaced even by a worse one.
pub(super) fn train(engine: &Engine, db: usize, is_stale: bool, rng: &mut Rng) -> Outcome {
    let database = engine.hash().compression.database(db);
    let sample = Sample::of(engine, db, rng);
    let inherited = sample.dictionary.as_ref().filter(|_| !database.encoder.read().dictionary.is_trained());
    let fallback = match is_stale {
        true => Some(Arc::clone(&database.untrained)),
        false => inherited.and_then(|dictionary| Encoder::new(dictionary, FAST)).map(Arc::new),
    };
    let current = fallback.clone().unwrap_or_else(|| Arc::clone(&database.encoder.read()));
    let before = sample.stored_with(&current);
    // Counted over all databases, because SWAPDB moves dictionaries between them.
    let most = DICTIONARIES_MAX * engine.hash().compression.databases().count();
    let trained =
        (engine.compression_stats().dictionaries < most).then(|| sample.train(&database.totals)).flatten();
    let after = trained.as_ref().map_or(before, |trained| sample.stored_with(trained));
    // A small gain is not worth compressing every value again.
    let better = trained.filter(|_| after < before - before / 16);
    Outcome {
        encoder: better.map(Arc::new).or(fallback),
        is_much_better: after < before - before / 5,
        shrinks: after.min(before) < sample.size,
        size: sample.size,
    }
}

/// About how many bytes compressing the plain strings of a database would save.
pub(super) fn estimate(engine: &Engine, db: usize) -> u64 {
    let sample = Sample::of(engine, db, &mut Rng::new(0));
    let encoders = sample.train(&Arc::default()).into_iter().chain([Encoder::untrained(Arc::default())]);
    let stored = encoders.map(|encoder| sample.stored_with(&encoder)).fold(sample.size, u64::min);
    scale(sample.uncompressed, sample.size - stored, sample.size)
}

fn scale(amount: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(amount) * u128::from(numerator) / u128::from(denominator.max(1))) as u64
}

impl Sample {
    fn of(engine: &Engine, db: usize, rng: &mut Rng) -> Self {
        let mut sample = Self::default();
        let Some(slots) = engine.existing_slots(db) else { return sample };
        // Also for the weights and the new dictionary.
        sample.charge.add(2 * SAMPLE_MAX);
        sample.values.reserve_exact(SAMPLE_MAX);
        let mut weights = Weights::default();
        engine
            .hash()
            .occupied
            .from(0)
            .for_each(|slot| weights.push(Place { db, slot }, slots[slot.index()].lock().len()));
        // A value that is both trained and tested on would flatter the dictionary.
        let mut seen = BTreeSet::new();
        for _ in 0..DRAWS_MAX.min(4 * weights.keys()) {
            let has_space = sample.values.len() + VALUE_MAX <= SAMPLE_MAX && sample.size < READ_MAX;
            let Some(place) = weights.draw(rng).filter(|_| has_space) else { break };
            let slot = slots[place.slot.index()].lock();
            let Some(entry) = slot.random(rng.next_u64(), |_| true) else { continue };
            if let Some(Encoding { dictionary, .. }) = entry.encoding()
                && dictionary.is_trained()
                && !dictionary.is_stale.load(Relaxed)
            {
                sample.dictionary.get_or_insert_with(|| Arc::clone(dictionary));
            }
            let string = entry.as_string();
            if seen.insert(engine.hash().of(entry.key())) && LENGTHS.contains(&string.len()) {
                let len = string.len().min(VALUE_MAX);
                sample.values.extend_from_slice(&string.bytes()[..len]);
                sample.lengths.push(len);
                sample.size += string.len() as u64;
                sample.uncompressed += (string.len() - string.buffer_len()) as u64;
            }
        }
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

    /// The memory that the database's strings would take with an encoder, including its own.
    fn stored_with(&self, encoder: &Encoder) -> u64 {
        let mut end = self.values.len();
        let mut stored = 0;
        for len in self.split().1.iter().rev() {
            let frame = encoder.compress(&self.values[end - len..end], size_of::<Encoding>());
            stored += frame.map_or(*len, |frame| frame.len() + size_of::<Encoding>());
            end -= len;
        }
        scale(self.size, stored as u64, (self.values.len() - end) as u64) + encoder.memory_bytes() as u64
    }
}
