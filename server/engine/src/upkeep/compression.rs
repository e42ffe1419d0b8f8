//! The background work of value compression, and whether eviction should wait for it.
//!
//! For each group of databases, one thread grants memory to hot values and [sweeps](sweep) the keys, and another [trains](training)
//! dictionaries. Only encodings change, so the work has no effects and needs no execution guard.
//!
//! A replica or a restarted node trains another dictionary than its primary did, and may need slightly more memory. If loaded data
//! exceeds the limit, the sweep *recompresses* values at a slower level until it fits. A cache that clients fill evicts
//! instead, so a primary leaves this margin unused.

mod sweep;
mod training;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use self::sweep::{Goal, Sweep};
use self::training::Outcome;
pub use self::training::Training;
use crate::base::charge::CodecCharge;
use crate::engine::Engine;
use crate::store::codec::{self, DENSE, Encoder};
use crate::store::compression::{Group, GroupId, Phase, Signals, UNKNOWN};
use crate::store::mark::Respect;

/// Fewer new bytes are not worth training for.
const TRAINING_MIN: u64 = 1 << 20;
/// The pauses in milliseconds between trainings that nothing waits for, and between sweeps.
const TRAINING_PAUSE: u64 = 5_000;
const STALE_PAUSE: u64 = 1_000;
const SWEEP_PAUSE: u64 = 5_000;
/// So many swept keys lengthen the pause by a millisecond, which keeps sweeps near 1% of a core.
const KEYS_PER_PAUSE: u64 = 50;
/// So many compressed bytes lengthen the pause by a millisecond, or one tenant's flushes would keep all values being converted.
const BYTES_PER_STALE_PAUSE: u64 = 10_000;
/// A wait for compression ends after so many steps in a row that saved nothing.
const FUTILE_STEPS: u32 = 256;

// Parts of a database's limit.
/// Memory counts as free below the limit less this part, so that a cache at its limit stays in one phase.
const HYSTERESIS: u64 = 8;
/// In a cache that evicts, hot values may be plain in this part, and values that are edited often in a larger one.
const HOT_SHARE: u64 = 12;
const EDITED_SHARE: u64 = 8;
/// Hot values may take this part between two steps, so that the eviction for them is spread out.
const HOT_STEP: u64 = 64;
/// Elsewhere, a sweep for less than this part would free too little to be worth a wait.
const UNCOMPRESSED_SHARE: u64 = 192;
/// Within this part of the limit, sweeps compress the hot values that exceed their share.
const NEARLY_FULL: u64 = 16;

/// What is short of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// A client's write.
    Write,
    /// Data that fitted elsewhere, and so is worth recompressing.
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
    /// Whether clearly more is plain than the allowance and `hot_max`.
    fn has_excess(&self, hot_max: u64) -> bool {
        let allowed = self.allowance.load(Relaxed).max(hot_max);
        self.uncompressed.load(Relaxed) > allowed.saturating_add(allowed / 2)
    }
}

impl Pressure {
    /// The memory that hot values may take without bringing the database near its limit.
    fn free(self) -> u64 {
        if self.is_short { 0 } else { (self.limit - self.limit / HYSTERESIS).saturating_sub(self.used) }
    }
}

/// Whether an HGETEX has an option that leaves its fields with one.
fn sets_expiry_time(args: Args<'_>) -> bool {
    let is_option = |name: &str| args.at(2).eq_ignore_ascii_case(name.as_bytes());
    ["EX", "PX", "EXAT", "PXAT"].into_iter().any(is_option) && args.at(3) != b"0"
}

impl Engine {
    /// Turning compression off leaves compressed values as they are.
    pub fn set_compression(&self, is_on: bool) {
        let compression = &self.shared().compression;
        let is_on = is_on || crate::store::codec::is_forced();
        if compression.is_on() == is_on {
            return;
        }
        // Other threads must not see it on with the signals of an earlier time, which could let them evict.
        compression.is_on.store(false, Relaxed);
        // While it is off, a value that is edited without memory for its plain form is compressed as before.
        if is_on {
            for db in self.used_databases() {
                compression.group(compression.id_of(db)).reset();
            }
        }
        compression.is_on.store(is_on, Release);
    }

    /// Whether `value-compression` is on.
    #[inline]
    pub fn compresses(&self) -> bool {
        self.shared().compression.is_on()
    }

    /// Frees what the calling thread has kept for compression, if that is off.
    pub fn release_codec(&self) {
        if !self.compresses() {
            codec::release_scratch();
        }
    }

    /// Whether the [`Compressor`] may still free memory, in one database or in any, or has yet to see the shortage. Once a write
    /// has heard no, only edited values change the answer until memory is free again: a cache that evicts does not wait for
    /// better dictionaries.
    pub fn can_compress(&self, db: Option<usize>, demand: Demand) -> bool {
        if !self.compresses() {
            return false;
        }
        let mut can_compress = false;
        for signals in self.shared().compression.signals(db) {
            can_compress |= match (signals.phase(), demand) {
                (Phase::Working, _) | (Phase::Recompressing, Demand::Load) => true,
                (Phase::Recompressing, Demand::Write) => {
                    signals.change_phase(Phase::Recompressing, Phase::Finished);
                    signals.has_excess(0)
                }
                (Phase::Finished, _) => signals.has_excess(0),
            };
        }
        can_compress
    }

    /// What compression has done.
    pub fn compression_stats(&self) -> CompressionStats {
        let totals = &self.shared().compression.totals;
        CompressionStats {
            values: totals.values.load(Relaxed),
            plain_bytes: totals.plain_bytes.load(Relaxed),
            stored_bytes: totals.stored_bytes.load(Relaxed),
            dictionaries: totals.dictionaries.load(Relaxed),
        }
    }

    /// About how many more bytes compression would save. Takes tens of milliseconds for each dictionary.
    pub fn estimate_compression(&self) -> u64 {
        let groups = BTreeSet::from_iter(self.used_databases().map(|db| self.shared().compression.id_of(db)));
        groups.into_iter().map(|id| training::estimate(self, id)).sum()
    }

    /// Gives a database a dictionary and a sweep of its own, for a limit that others do not have.
    pub fn compress_apart(&self, db: usize, is_apart: bool) {
        self.shared().compression.set_apart(db, is_apart);
    }

    /// Whether a command would leave a compressed hash plain, as a field's expiry time does. A busy slot may have one.
    #[inline]
    pub fn would_decompress(&self, db: usize, command: DataCommand, args: Args<'_>) -> bool {
        // The other commands that set one count as growth anyway.
        command == DataCommand::HGetEx && sets_expiry_time(args) && self.is_compressed(db, args.at(1))
    }

    #[cold]
    fn is_compressed(&self, db: usize, key: &[u8]) -> bool {
        if self.compression_stats().values == 0 {
            return false;
        }
        let Some(data) = self.cell(Slot::of_key(key)).lock(Duration::ZERO, Respect::Nobody) else {
            return true;
        };
        let entry = data.keys_of(db).and_then(|keys| keys.get(self.shared().hashed(key)));
        entry.is_some_and(|entry| entry.encoding().is_some())
    }
}

/// The state of the background work.
#[derive(Default)]
pub struct Compressor {
    schedules: BTreeMap<GroupId, Schedule>,
    cache_expiry: u64,
}

/// A training that another thread is running. One runs at a time, since each needs megabytes.
struct Pending {
    written: u64,
    outcome: Arc<OnceLock<Outcome>>,
}

#[derive(Default)]
struct Schedule {
    epoch: u64,
    trained_at: u64,
    /// All strings at the last training.
    size: u64,
    /// The last training found much more data than the one before.
    is_growing: bool,
    training: Option<Pending>,
    sweep: Option<(Sweep, Urgency)>,
    next_sweep: u64,
    /// The pass at the slower level, until it has been made since the last training. It goes on whenever memory is short again.
    recompression: Option<Sweep>,
    dense: Option<(Encoder, CodecCharge)>,
    recompressed_at: u64,
    futile_steps: u32,
}

/// Whether eviction waits for a sweep.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Urgency {
    Awaited,
    Routine,
}

impl Compressor {
    /// Does one step of about a millisecond for each group of databases. `pressure` is asked for a database that is
    /// [apart](Engine::compress_apart), and with `None` for the others. `spawn` must run the training or drop it.
    /// Returns whether there was work. `now` is monotonic.
    pub fn step(
        &mut self,
        engine: &Engine,
        now: Timestamp,
        mut pressure: impl FnMut(Option<usize>) -> Pressure,
        mut spawn: impl FnMut(Training),
    ) -> bool {
        if now.0 >= self.cache_expiry {
            codec::clear_cache();
            engine.release_codec();
            self.cache_expiry = now.0 + SWEEP_PAUSE;
        }
        let compression = &engine.shared().compression;
        let has_keys = |id: GroupId| match id {
            Some(db) => engine.occupied(db, 0).next().is_some(),
            None => engine
                .used_databases()
                .any(|db| compression.id_of(db).is_none() && engine.occupied(db, 0).next().is_some()),
        };
        let count = compression.groups().filter(|&(id, _)| has_keys(id)).count().max(1) as u64;
        self.schedules
            .retain(|&id, _| engine.compresses() && id.is_none_or(|db| compression.id_of(db) == id));
        let mut is_training = self.is_training();
        let mut has_worked = false;
        for (id, group) in compression.groups() {
            let pressure = pressure(id);
            let hot_max = grant(engine, &group.signals, pressure, count);
            if !engine.compresses() {
                drop_unused_dictionary(group);
                continue;
            }
            let schedule = self.schedules.entry(id).or_default();
            match schedule.step(engine, id, now.0, pressure, hot_max) {
                Step::Idle => continue,
                Step::Train if !is_training => {
                    is_training = true;
                    spawn(schedule.begin_training(group, id, now.0));
                }
                Step::Train | Step::Worked => {}
            }
            has_worked = true;
        }
        has_worked
    }

    /// Whether a training has yet to end.
    pub fn is_training(&self) -> bool {
        let mut pending = self.schedules.values().filter_map(|schedule| schedule.training.as_ref());
        pending.any(|pending| Arc::strong_count(&pending.outcome) > 1)
    }
}

/// What a group's step has done, or needs.
enum Step {
    Idle,
    Worked,
    Train,
}

/// Grants one of so many `groups` its memory for plain values. Returns how many bytes of hot values a sweep leaves plain.
fn grant(engine: &Engine, signals: &Signals, pressure: Pressure, groups: u64) -> u64 {
    let Pressure { used, limit, evicts, is_short } = pressure;
    // Reads must not cause the first eviction, nor have writes refused.
    let displaces = evicts && signals.phase() == Phase::Finished && signals.has_evicted.load(Relaxed);
    // A cache that is only read keeps its keys.
    let excess = if signals.has_stored.swap(false, Relaxed) { limit / HOT_STEP } else { 0 };
    let (share, step) = match displaces {
        true => (limit / HOT_SHARE / groups, limit.saturating_add(excess).saturating_sub(used)),
        false if is_short => (0, 0),
        false => (limit.saturating_sub(used) / groups, limit.saturating_sub(used) / 2),
    };
    // A replica must apply edits as fast as its primary, which has evicted for them.
    let part = if displaces || engine.shared().is_passive() { EDITED_SHARE } else { UNCOMPRESSED_SHARE };
    signals.allowance.store(limit / part / groups, Relaxed);
    let within_share = share.saturating_sub(signals.uncompressed.load(Relaxed)).min(step / groups);
    // An edit that lengthens a value doubles its buffer.
    signals.credit.store(within_share.max(pressure.free() / groups) / 2, Relaxed);
    if is_short || used > limit - limit / NEARLY_FULL { share } else { u64::MAX }
}

impl Schedule {
    fn step(&mut self, engine: &Engine, id: GroupId, now: u64, pressure: Pressure, hot_max: u64) -> Step {
        let group = engine.shared().compression.group(id);
        let signals = &group.signals;
        if let Some(pending) = &mut self.training {
            let Some(outcome) = Arc::get_mut(&mut pending.outcome).map(OnceLock::take) else {
                return Step::Worked;
            };
            let written = pending.written;
            self.training = None;
            if let Some(outcome) = outcome {
                self.end_training(group, id, written, outcome);
            }
        }
        let epoch = signals.epoch.load(Relaxed);
        if epoch != self.epoch {
            *self = Self { epoch, ..Self::default() };
        }
        let phase = signals.phase();
        let next = self.next_phase(phase, signals, pressure, engine.shared().is_passive());
        signals.change_phase(phase, next);
        if now >= self.recompressed_at + STALE_PAUSE {
            self.dense = None;
        }
        let is_awaited = pressure.is_short && next != Phase::Finished;
        if self.sweep.is_some() {
            self.continue_sweep(engine, signals, now, hot_max);
        } else if self.may_train(engine, signals, now, is_awaited) {
            return Step::Train;
        } else if signals.has_excess(hot_max) {
            self.sweep = Some((Sweep::new(Goal::Free, id, signals), Urgency::Awaited));
        } else if now >= self.next_sweep && signals.uncompressed.load(Relaxed) > 0 {
            self.sweep = Some((Sweep::new(Goal::Cool, id, signals), Urgency::Routine));
        } else if is_awaited && self.recompression.is_some() {
            self.recompressed_at = now;
            self.recompress(engine, group);
        } else {
            if drop_unused_dictionary(group) {
                self.size = 0;
            }
            return if next == phase { Step::Idle } else { Step::Worked };
        }
        Step::Worked
    }

    /// A replica never evicts, so it returns to any work that is left.
    fn next_phase(&self, phase: Phase, signals: &Signals, pressure: Pressure, is_replica: bool) -> Phase {
        if pressure.free() > 0 {
            return Phase::Working;
        }
        if !pressure.is_short || (phase == Phase::Finished && !is_replica) {
            return phase;
        }
        let is_sweeping =
            matches!(self.sweep, Some((_, Urgency::Awaited))) && self.futile_steps < FUTILE_STEPS;
        if is_sweeping || self.is_training_due(signals) || signals.has_excess(0) {
            Phase::Working
        } else if self.recompression.is_some() {
            Phase::Recompressing
        } else {
            Phase::Finished
        }
    }

    fn continue_sweep(&mut self, engine: &Engine, signals: &Signals, now: u64, hot_max: u64) {
        let Some((sweep, _)) = &mut self.sweep else { return };
        let saved = engine.compression_stats().saved_bytes();
        let has_more = sweep.step(engine, hot_max, None);
        let has_saved = engine.compression_stats().saved_bytes() > saved;
        self.futile_steps = if has_saved || !has_more { 0 } else { self.futile_steps.saturating_add(1) };
        if !has_more {
            self.next_sweep = now + SWEEP_PAUSE + sweep.keys / KEYS_PER_PAUSE;
            sweep.finish(signals);
            self.sweep = None;
        }
    }

    fn is_training_due(&self, signals: &Signals) -> bool {
        signals.written.load(Relaxed) >= TRAINING_MIN.max(self.size / 8)
    }

    fn may_train(&self, engine: &Engine, signals: &Signals, now: u64, is_awaited: bool) -> bool {
        let written = signals.written.load(Relaxed);
        let has_doubled = written >= self.size && (self.is_growing || self.size == 0);
        let is_allowed =
            is_awaited || has_doubled || written >= UNKNOWN || now >= self.trained_at + TRAINING_PAUSE;
        let stale_pause = STALE_PAUSE + engine.compression_stats().plain_bytes / BYTES_PER_STALE_PAUSE;
        is_allowed && self.is_training_due(signals)
            || signals.is_stale.load(Relaxed) && now >= self.trained_at + stale_pause
    }

    fn begin_training(&mut self, group: &Group, id: GroupId, now: u64) -> Training {
        let outcome = Arc::default();
        let pending = Pending { written: group.signals.written.load(Relaxed), outcome: Arc::clone(&outcome) };
        *self = Self {
            epoch: self.epoch,
            trained_at: now,
            size: self.size,
            next_sweep: self.next_sweep,
            training: Some(pending),
            ..Self::default()
        };
        Training { id, is_stale: group.signals.is_stale.swap(false, Relaxed), seed: now, outcome }
    }

    fn end_training(&mut self, group: &Group, id: GroupId, written: u64, outcome: Outcome) {
        let signals = &group.signals;
        let size = self.size;
        let mut encoder = group.encoder.write();
        if signals.epoch.load(Relaxed) != self.epoch {
            return;
        }
        group.has_trained.store(outcome.size >= TRAINING_MIN / 2, Relaxed);
        if outcome.encoder.is_some() || written >= UNKNOWN {
            if let Some(new) = outcome.encoder {
                *encoder = new;
            }
            group.end_backoff();
            let urgency = if outcome.is_much_better || written >= UNKNOWN {
                Urgency::Awaited
            } else {
                Urgency::Routine
            };
            self.sweep = Some((Sweep::new(Goal::Convert, id, signals), urgency));
        }
        self.size = outcome.size;
        self.is_growing = outcome.size > size / 4 * 5;
        self.recompression = outcome.shrinks.then(|| Sweep::new(Goal::Free, id, signals));
        signals.written.fetch_sub(written, Relaxed);
    }

    fn recompress(&mut self, engine: &Engine, group: &Group) {
        if self.dense.is_none() {
            let dense = Encoder::new(&group.encoder.read().dictionary, DENSE);
            let charge = CodecCharge::new(dense.as_ref().map_or(0, Encoder::table_bytes));
            self.dense = dense.zip(Some(charge));
        }
        if let Some(sweep) = &mut self.recompression
            && !sweep.step(engine, 0, self.dense.as_ref().map(|(dense, _)| dense))
        {
            self.recompression = None;
        }
    }
}

/// The flush of an empty database sends no record, so a replica could not drop its dictionary then. Returns whether it did.
fn drop_unused_dictionary(group: &Group) -> bool {
    let is_unused =
        |encoder: &Encoder| encoder.dictionary.is_trained() && Arc::strong_count(&encoder.dictionary) == 1;
    let is_unused = is_unused(&group.encoder.read());
    if is_unused {
        *group.encoder.write() = Arc::clone(&group.untrained);
    }
    is_unused
}

#[cfg(test)]
mod tests;
