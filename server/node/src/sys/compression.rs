//! Gives the background work of value compression its limits. The engine does the work ([`Compressor`]).
//!
//! While compression can still free memory, nothing is evicted or refused, so the data may exceed its limit. The
//! [controller](super::memory::controller) says how far.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use nuthatch_budget::{DataState, UNLIMITED};
use nuthatch_config::MemoryRules;
use nuthatch_engine::{Compressor, Demand, Engine, Pressure};
use parking_lot::Mutex;

use super::background::{Background, Reuse};
use super::duty_cycle::DutyCycle;
use super::memory::{self, BUDGET};
use super::{clock, headroom};

pub(super) const POLL_EVERY: Duration = Duration::from_millis(100);
/// Writers that wait for memory end a pause early.
const DUTY: DutyCycle = DutyCycle::percent(50);
/// Loaded data is recompressed until this part of the limit is free, so that the first client evicts nothing.
const LOAD_MARGIN: u64 = 256;
const ESTIMATE_REUSE: Reuse = Reuse { age: Duration::from_secs(1), duty: DutyCycle::percent(10) };

/// Until when an incoming migration needs memory. Its limit lies below that of clients.
static MIGRATION_WAITS_UNTIL: AtomicU64 = AtomicU64::new(0);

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
        engine: &Engine,
        compressor: &mut Compressor,
        maxmemory: u64,
        rules: &MemoryRules,
    ) -> Outcome {
        let pressure = |db| pressure(engine, maxmemory, rules, db);
        let replacement = self.replacement.lock().clone();
        let has_worked = compressor.step(replacement.as_deref().unwrap_or(engine), clock::now(), pressure);
        let pending = engine.used_databases().filter(|&db| engine.can_compress(Some(db), Demand::Load));
        let pending_limit =
            pending.map(pressure).filter(|own| own.used > own.limit).map(|own| own.limit).min();
        Outcome { has_worked, pending_limit }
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
