//! Gives the background work of value compression its limits. The engine does the work ([`Compressor`]).
//!
//! While compression can still free memory, nothing is evicted or refused, so the data may exceed its limit. The
//! [controller](super::memory::controller) says how far.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use nuthatch_budget::{DataState, UNLIMITED};
use nuthatch_config::MemoryRules;
use nuthatch_engine::{Compressor, Demand, Engine, Pressure, Training};
use parking_lot::Mutex;

use super::background::{Background, Reuse};
use super::duty_cycle::DutyCycle;
use super::memory::{self, BUDGET};
use super::{allocator, clock, headroom};

pub(super) const POLL_EVERY: Duration = Duration::from_millis(100);
pub(super) const TRAINING_POLL: Duration = Duration::from_millis(5);
/// Writers that wait for memory end a pause early.
const DUTY: DutyCycle = DutyCycle::percent(50);
/// Loaded data is recompressed until this part of the limit is free, so that the first client evicts nothing.
const LOAD_MARGIN: u64 = 256;
const ESTIMATE_REUSE: Reuse = Reuse { age: Duration::from_secs(1), duty: DutyCycle::percent(10) };

/// Until when an incoming migration needs memory. Its limit lies below that of clients.
static MIGRATION_WAITS_UNTIL: AtomicU64 = AtomicU64::new(0);

static IS_TRAINING: AtomicBool = AtomicBool::new(false);

/// Whether a dictionary is being trained. Its memory is only estimated, so the size of the data is uncertain meanwhile.
pub(crate) fn is_training() -> bool {
    IS_TRAINING.load(Relaxed)
}

/// Asks for memory for arriving slots. Returns whether compression may still free some.
pub(crate) fn free_for_migration(engine: &Engine) -> bool {
    MIGRATION_WAITS_UNTIL.store(clock::now().0 + u64::from(POLL_EVERY.subsec_millis()), Relaxed);
    memory::wake();
    engine.can_compress(None, Demand::Load)
}

/// The pause after a step that has worked for that time.
pub(super) fn pause_after(work: Duration) -> Duration {
    DUTY.pause_after(work).min(POLL_EVERY)
}

/// What a client's write attributes an excess to.
pub(crate) fn write_demand() -> Demand {
    match BUDGET.data_state() {
        DataState::Loading | DataState::Settling { .. } => Demand::Load,
        DataState::Serving | DataState::Compressing { .. } => Demand::Write,
    }
}

/// What other threads see of the work.
#[derive(Default)]
pub(crate) struct Control {
    estimate: Background<u64>,
    /// An engine that is being loaded to replace the node's. Dictionaries are trained on its values.
    replacement: Mutex<Option<Arc<Engine>>>,
}

/// What a step of the work found.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Outcome {
    pub(super) has_worked: bool,
    /// The lowest exceeded limit for which compression may still free memory.
    pub(super) pending_limit: Option<u64>,
}

impl Control {
    /// How many more bytes compression would save. Without a recent figure, asks for one.
    pub(crate) fn estimate(&self, engine: &Arc<Engine>) -> Option<u64> {
        let engine = Arc::clone(engine);
        let last = self.estimate.latest(ESTIMATE_REUSE, move |_| engine.estimate_compression())?;
        last.is_current().then_some(*last.value)
    }

    /// Compresses the values of `replacement`, in place of the node's own, while `load` fills it.
    pub(crate) fn while_loading<R>(&self, replacement: &Arc<Engine>, load: impl FnOnce() -> R) -> R {
        *self.replacement.lock() = Some(Arc::clone(replacement));
        let loaded = load();
        *self.replacement.lock() = None;
        loaded
    }

    /// Takes one step.
    pub(super) fn step(
        &self,
        engine: &Arc<Engine>,
        compressor: &mut Compressor,
        maxmemory: u64,
        rules: &MemoryRules,
    ) -> Outcome {
        let replacement = self.replacement.lock().clone();
        let compressed = replacement.as_ref().unwrap_or(engine);
        let mut exceeded = Vec::new();
        let pressure = |own: Option<usize>| {
            // All that no option names have the same limits.
            let db =
                own.unwrap_or_else(|| rules.databases.iter().position(|rules| !rules.is_named).unwrap_or(0));
            let pressure = pressure(engine, maxmemory, rules, db);
            if pressure.used > pressure.limit {
                exceeded.push((db, pressure.limit));
            }
            pressure
        };
        let has_worked = compressor.step(compressed, clock::now(), pressure, |training| {
            IS_TRAINING.store(true, Relaxed);
            spawn(training, compressed);
        });
        IS_TRAINING.store(compressor.is_training(), Relaxed);
        let pending = exceeded.into_iter().filter(|&(db, _)| engine.can_compress(Some(db), Demand::Load));
        Outcome { has_worked, pending_limit: pending.map(|(_, limit)| limit).min() }
    }
}

/// Trains on a thread of its own, because writers may be waiting for the controller's.
fn spawn(training: Training, engine: &Arc<Engine>) {
    let engine = Arc::clone(engine);
    let spawned = thread::Builder::new().name("nuthatch-train".to_owned()).spawn(move || {
        training.run(&engine);
        allocator::before_thread_exit();
        memory::wake();
    });
    if let Err(error) = spawned {
        tracing::debug!(%error, "Cannot start the training of a dictionary");
    }
}

fn pressure(engine: &Engine, maxmemory: u64, rules: &MemoryRules, db: usize) -> Pressure {
    let used = BUDGET.data();
    let limit = match BUDGET.data_limit(maxmemory) {
        UNLIMITED => used.saturating_add(headroom::available() as u64),
        limit => limit,
    };
    let own = rules.databases.get(db).filter(|own| own.limit > 0);
    let own = own.map(|own| (engine.database_usage(db).bytes, own.limit));
    let fullness = |(used, limit): (u64, u64)| used as f64 / limit as f64;
    let tighter = |one, other| if fullness(other) > fullness(one) { other } else { one };
    let unreserved = memory::unreserved_usage(rules, maxmemory, engine, db);
    let (used, limit) = own.into_iter().chain(unreserved).fold((used, limit), tighter);
    let margin =
        if matches!(BUDGET.data_state(), DataState::Settling { .. }) { limit / LOAD_MARGIN } else { 0 };
    let is_short = used > limit - margin || clock::now().0 < MIGRATION_WAITS_UNTIL.load(Relaxed);
    Pressure { used, limit, evicts: rules.policy(Some(db)).is_some(), is_short }
}
