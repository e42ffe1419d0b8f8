//! The background work of value compression, and whether eviction should wait for it.
//!
//! For each database, one thread [trains](training) dictionaries, grants memory to hot values and [sweeps](sweep) the keys. Only
//! encodings change, so the work has no effects and needs no execution guard.
//!
//! A replica or a restarted node trains another dictionary than its primary did, and may need slightly more memory. If loaded data
//! exceeds the limit, the sweep *squeezes* values at a slower level until it fits. A cache that clients fill evicts
//! instead, so a primary leaves this margin unused.

mod sweep;
mod training;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use nuthatch_proto::ids::Timestamp;

use self::sweep::{Goal, Sweep};
use crate::base::charge::CodecCharge;
use crate::base::rng::Rng;
use crate::engine::Engine;
use crate::store::codec::{self, DENSE, Encoder};
use crate::store::compression::{Database, Signals, UNKNOWN};

/// Fewer new bytes are not worth training for.
const TRAINING_MIN: u64 = 1 << 20;
/// The pauses in milliseconds between trainings that nothing waits for, and between sweeps.
const TRAINING_PAUSE: u64 = 5_000;
const STALE_PAUSE: u64 = 1_000;
const SWEEP_PAUSE: u64 = 5_000;
/// So many swept keys lengthen the pause by a millisecond, which keeps sweeps near 1% of a core.
const KEYS_PER_PAUSE: u64 = 50;
/// In a cache that evicts, hot values stay plain in this part of the limit.
const HOT_SHARE: u64 = 12;

/// What is short of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// A client's write.
    Write,
    /// Data that fitted elsewhere, and so is worth squeezing.
    Load,
}

/// The tightest memory limit that applies to a database.
#[derive(Debug, Clone, Copy)]
pub struct Pressure {
    /// The bytes that count towards it.
    pub used: u64,
    /// In bytes. Without a configured one, the machine's.
    pub limit: u64,
    /// Whether the database's policy evicts.
    pub evicts: bool,
    /// A write or arriving data needs memory now.
    pub is_short: bool,
}

/// The compressed values of all databases.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct CompressionStats {
    /// How many there are.
    pub values: u64,
    /// Their lengths, as clients see them.
    pub plain_bytes: u64,
    /// The memory that they take instead.
    pub stored_bytes: u64,
    /// Trained dictionaries in memory.
    pub dictionaries: usize,
}

impl CompressionStats {
    /// Not counting the dictionaries.
    pub fn saved_bytes(self) -> u64 {
        self.plain_bytes.saturating_sub(self.stored_bytes)
    }
}

impl Signals {
    fn is_training_due(&self) -> bool {
        self.written.load(Relaxed) >= TRAINING_MIN.max(self.size.load(Relaxed) / 8)
    }

    /// Whether clearly more is plain than `hot_max`.
    fn has_backlog(&self, hot_max: u64) -> bool {
        let allowed = self.allowance.load(Relaxed).max(hot_max.saturating_add(hot_max / 2));
        self.backlog.load(Relaxed).saturating_sub(allowed) > self.tolerance.load(Relaxed)
    }

    fn can_free(&self, demand: Demand) -> bool {
        let can_squeeze = || demand == Demand::Load && self.can_squeeze.load(Relaxed);
        self.has_backlog(0)
            || !self.is_full.load(Relaxed)
                && (self.is_training_due() || self.is_converting.load(Relaxed) || can_squeeze())
    }
}

#[doc(hidden)]
impl Engine {
    /// Turning compression off leaves compressed values as they are.
    pub fn set_compression(&self, is_on: bool) {
        let compression = &self.hash().compression;
        if compression.is_on.swap(is_on, Relaxed) != is_on {
            (0..self.databases())
                .filter(|&db| self.existing_slots(db).is_some())
                .for_each(|db| compression.database(db).reset());
        }
    }

    #[inline]
    pub fn compresses(&self) -> bool {
        self.hash().compression.is_on()
    }

    /// Whether the [`Compressor`] may still free memory, in one database or in any. Once a write has heard no, only edited
    /// values change the answer until memory is free again: a cache that evicts does not wait for better dictionaries.
    pub fn can_compress(&self, db: Option<usize>, demand: Demand) -> bool {
        if !self.compresses() {
            return false;
        }
        let all = || self.hash().compression.signals(db);
        let can_free = all().any(|signals| signals.can_free(demand));
        if !can_free && demand == Demand::Write {
            all()
                .filter(|signals| !signals.is_full.load(Relaxed))
                .for_each(|signals| signals.is_full.store(true, Relaxed));
        }
        can_free
    }

    pub fn compression_stats(&self) -> CompressionStats {
        let mut stats = CompressionStats::default();
        for (_, database) in self.hash().compression.databases() {
            stats.values += database.totals.values.load(Relaxed);
            stats.plain_bytes += database.totals.plain_bytes.load(Relaxed);
            stats.stored_bytes += database.totals.stored_bytes.load(Relaxed);
            stats.dictionaries += database.dictionaries();
        }
        stats
    }

    /// About how many more bytes compression would save. Takes tens of milliseconds for each database.
    pub fn estimate_compression(&self) -> u64 {
        (0..self.databases()).map(|db| training::estimate(self, db)).sum()
    }
}

/// The state of the background work.
#[derive(Default)]
pub struct Compressor {
    schedules: BTreeMap<usize, Schedule>,
    cache_expiry: u64,
}

#[derive(Default)]
struct Schedule {
    epoch: u64,
    trained_at: u64,
    /// The last training found much more data than the one before.
    is_growing: bool,
    sweep: Option<Sweep>,
    next_sweep: u64,
    /// Goes on where it stopped whenever memory is short again.
    squeeze: Option<Sweep>,
    dense: Option<(Encoder, CodecCharge)>,
    squeezed_at: u64,
}

impl Compressor {
    /// Does one step for each database, of about a millisecond unless it trains. Returns whether there was work. `now` is monotonic.
    pub fn step(&mut self, engine: &Engine, now: Timestamp, pressure: impl Fn(usize) -> Pressure) -> bool {
        if now.0 >= self.cache_expiry {
            codec::clear_cache();
            self.cache_expiry = now.0 + SWEEP_PAUSE;
        }
        let databases = || engine.hash().compression.databases();
        let count =
            databases().filter(|(_, database)| database.totals.values.load(Relaxed) > 0).count().max(1)
                as u64;
        let mut has_worked = false;
        for (db, database) in databases() {
            let pressure = pressure(db);
            let hot_max = grant(engine, &database.signals, pressure, count);
            if engine.compresses() {
                has_worked |=
                    self.schedules.entry(db).or_default().step(engine, db, now.0, pressure, hot_max);
            } else {
                self.schedules.remove(&db);
            }
        }
        has_worked
    }
}

/// Sets the credit of one of `databases` for hot values. Returns how many bytes of them a sweep leaves plain.
fn grant(engine: &Engine, signals: &Signals, pressure: Pressure, databases: u64) -> u64 {
    let Pressure { used, limit, evicts, is_short } = pressure;
    let free = if is_short { 0 } else { (limit - limit / 8).saturating_sub(used) };
    if free > 0 {
        signals.tolerance.store(0, Relaxed);
    }
    if free > 0 || engine.hash().is_passive() {
        signals.is_full.store(false, Relaxed);
    }
    let backlog = signals.backlog.load(Relaxed);
    // Reads must not cause the first eviction, nor have writes refused.
    let displaces = evicts && signals.is_full.load(Relaxed) && signals.has_evicted.load(Relaxed);
    let (share, step) = match displaces {
        true => (limit / HOT_SHARE / databases, limit.saturating_add(limit / 64).saturating_sub(used)),
        false if is_short => (0, 0),
        false => (limit.saturating_sub(used) / databases, limit.saturating_sub(used) / 2),
    };
    let slack = limit / 128 / databases;
    signals.allowance.store(slack + if displaces { share + share / 2 } else { 0 }, Relaxed);
    signals
        .credit
        .store((free / databases).max(share.saturating_sub(backlog).min(step / databases)), Relaxed);
    if is_short || used > limit - limit / 16 { share } else { u64::MAX }
}

/// The flush of an empty database sends no record, so a replica could not drop its dictionary then.
fn drop_unused_dictionary(database: &Database) {
    let is_unused =
        |encoder: &Encoder| encoder.dictionary.is_trained() && Arc::strong_count(&encoder.dictionary) == 1;
    if is_unused(&database.encoder.read()) {
        *database.encoder.write() = Arc::clone(&database.untrained);
        database.signals.size.store(0, Relaxed);
    }
}

impl Schedule {
    fn step(&mut self, engine: &Engine, db: usize, now: u64, pressure: Pressure, hot_max: u64) -> bool {
        let database = engine.hash().compression.database(db);
        let signals = &database.signals;
        let epoch = signals.epoch.load(Relaxed);
        if epoch != self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        let is_full = signals.is_full.load(Relaxed);
        let is_awaited = pressure.is_short && !is_full;
        self.dense.take_if(|_| now >= self.squeezed_at + STALE_PAUSE);
        if let Some(sweep) = &mut self.sweep {
            if !sweep.step(engine, db, hot_max, None) {
                self.next_sweep = now + SWEEP_PAUSE + sweep.keys / KEYS_PER_PAUSE;
                sweep.finish(signals);
                self.sweep = None;
            }
        } else if self.is_training_due(signals, now, is_awaited) {
            self.train(engine, db, now);
        } else if signals.has_backlog(hot_max) {
            // Values that keep turning plain are hot. The growing tolerance ends the cycle of compressing them.
            signals
                .tolerance
                .fetch_add(signals.backlog.load(Relaxed).saturating_sub(hot_max).div_ceil(16), Relaxed);
            self.sweep = Some(Sweep::new(Goal::Free, signals));
        } else if now >= self.next_sweep && signals.backlog.load(Relaxed) > 0 {
            signals.tolerance.fetch_min(2 * signals.backlog.load(Relaxed), Relaxed);
            self.sweep = Some(Sweep::new(Goal::Cool, signals));
        } else if is_awaited && signals.can_squeeze.load(Relaxed) {
            self.squeezed_at = now;
            self.squeeze(engine, db, database);
        } else {
            if now >= self.next_sweep {
                signals.tolerance.store(0, Relaxed);
            }
            drop_unused_dictionary(database);
            return false;
        }
        true
    }

    fn is_training_due(&self, signals: &Signals, now: u64, is_awaited: bool) -> bool {
        let written = signals.written.load(Relaxed);
        let size = signals.size.load(Relaxed);
        let has_doubled = written >= size && (self.is_growing || size == 0);
        let is_allowed =
            is_awaited || has_doubled || written >= UNKNOWN || now >= self.trained_at + TRAINING_PAUSE;
        is_allowed && signals.is_training_due()
            || signals.is_stale.load(Relaxed) && now >= self.trained_at + STALE_PAUSE
    }

    fn train(&mut self, engine: &Engine, db: usize, now: u64) {
        let database = engine.hash().compression.database(db);
        let signals = &database.signals;
        *self = Self { epoch: self.epoch, trained_at: now, next_sweep: self.next_sweep, ..Self::default() };
        let written = signals.written.load(Relaxed);
        let is_stale = signals.is_stale.swap(false, Relaxed);
        let outcome = training::train(engine, db, is_stale, &mut Rng::new(now));
        let mut encoder = database.encoder.write();
        if signals.epoch.load(Relaxed) != self.epoch {
            return;
        }
        if outcome.encoder.is_some() || written >= UNKNOWN {
            outcome.encoder.into_iter().for_each(|new| *encoder = new);
            database.end_backoff();
            signals.is_converting.store(outcome.is_much_better || written >= UNKNOWN, Relaxed);
            self.sweep = Some(Sweep::new(Goal::Convert, signals));
        }
        self.is_growing = outcome.size > signals.size.swap(outcome.size, Relaxed) / 4 * 5;
        signals.can_squeeze.store(outcome.shrinks, Relaxed);
        signals.written.fetch_sub(written, Relaxed);
    }

    fn squeeze(&mut self, engine: &Engine, db: usize, database: &Database) {
        if self.dense.is_none() {
            let dense = Encoder::new(&database.encoder.read().dictionary, DENSE);
            let charge = CodecCharge::new(dense.as_ref().map_or(0, Encoder::table_bytes));
            self.dense = dense.zip(Some(charge));
        }
        let sweep = self.squeeze.get_or_insert_with(|| Sweep::new(Goal::Free, &database.signals));
        if !sweep.step(engine, db, 0, self.dense.as_ref().map(|(dense, _)| dense)) {
            database.signals.can_squeeze.store(false, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
