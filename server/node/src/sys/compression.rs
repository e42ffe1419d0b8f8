//! When the background work of value compression runs, and how writers wait for it. The engine does the work ([`Compressor`]).
//!
//! While compression can still free memory, nothing is evicted or refused, so the node may exceed its limit. Writers that outrun
//! the work are slowed down, which keeps the excess small.
//!
//! Squeezing loaded data is too slow to wait for. Writes go on beside it, and evict once they have added much themselves.
//!
//! The [freeing thread](super::freeing) drives it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_config::{Config, MemoryRules};
use nuthatch_engine::Engine;
use nuthatch_engine::internal::{Compressor, Demand, Pressure};
use parking_lot::Mutex;

use super::{clock, headroom, memory};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// Writers may add this part of the limit while they wait for compression.
const OVERSHOOT: u64 = 64;
/// Beyond that, each write pauses in these steps, up to so many.
const THROTTLE_STEP: Duration = Duration::from_micros(200);
const THROTTLE_STEPS: usize = 100;
/// Loaded data is squeezed until this part of the limit is free, so that the first client evicts nothing.
const LOAD_MARGIN: u64 = 256;
/// An estimate is reused for this long, and for ten times as long as it took.
const ESTIMATE_LIFETIME: Duration = Duration::from_secs(1);

/// Until when an incoming migration needs memory. Its limit lies below `maxmemory`.
static MIGRATION_WAITS_UNTIL: AtomicU64 = AtomicU64::new(0);

/// Asks for memory for arriving slots. Returns whether compression may still free some.
pub(crate) fn free_for_migration(engine: &Engine) -> bool {
    MIGRATION_WAITS_UNTIL.store(clock::now().0 + u64::from(POLL_EVERY.subsec_millis()), Relaxed);
    engine.can_compress(None, Demand::Load)
}

/// Lowers `baseline` to the memory in use. Returns whether that has risen too far above it.
fn overshoots(baseline: &AtomicU64, limit: u64) -> bool {
    let used = memory::counted();
    used.saturating_sub(baseline.fetch_min(used, Relaxed)) > limit / OVERSHOOT
}

#[derive(Debug, Clone, Copy)]
enum Estimate {
    Unwanted,
    Wanted,
    Ready { bytes: u64, expires: Instant },
}

/// What other threads see of the work.
#[derive(Debug)]
pub(crate) struct Control {
    /// `maxmemory`, and the rules of the databases.
    limits: Mutex<(u64, Arc<MemoryRules>)>,
    /// The least memory that a waiting writer has seen. It lies far above the limit after that was lowered.
    baseline: AtomicU64,
    /// The node is loading a file, or is a replica.
    is_loading: AtomicBool,
    /// Since then the work has not paused, and writers have added little.
    has_loaded: AtomicBool,
    /// The least memory since then. It is read between steps, because their buffers are only estimated.
    load_baseline: AtomicU64,
    estimate: Mutex<Estimate>,
}

impl Control {
    pub(crate) fn new(config: &Config) -> Self {
        let limits = Mutex::new((config.settings().maxmemory, config.memory_rules()));
        Self {
            limits,
            baseline: AtomicU64::new(u64::MAX),
            is_loading: true.into(),
            has_loaded: true.into(),
            load_baseline: AtomicU64::new(u64::MAX),
            estimate: Mutex::new(Estimate::Unwanted),
        }
    }

    pub(crate) fn configure(&self, config: &Config) {
        *self.limits.lock() = (config.settings().maxmemory, config.memory_rules());
    }

    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Relaxed);
        self.has_loaded.fetch_or(is_loading, Relaxed);
    }

    /// What a client's write attributes an excess to.
    pub(crate) fn write_demand(&self) -> Demand {
        if self.has_loaded.load(Relaxed) { Demand::Load } else { Demand::Write }
    }

    /// Holds a writer back while memory grows and `is_pending`.
    pub(crate) fn throttle(&self, limit: u64, is_pending: impl Fn() -> bool) {
        for _ in 0..THROTTLE_STEPS {
            if !overshoots(&self.baseline, limit) || !is_pending() {
                break;
            }
            thread::sleep(THROTTLE_STEP);
        }
    }

    /// How many more bytes compression would save. Without a recent figure, asks for one.
    pub(crate) fn estimate(&self) -> Option<u64> {
        let mut estimate = self.estimate.lock();
        if let Estimate::Ready { bytes, expires } = *estimate
            && clock::monotonic() < expires
        {
            return Some(bytes);
        }
        *estimate = Estimate::Wanted;
        None
    }

    /// Does what is due. Returns when to call again, unless compression is off.
    pub(super) fn run(&self, engine: &Engine, compressor: &mut Compressor) -> Option<Duration> {
        let began = clock::monotonic();
        if matches!(*self.estimate.lock(), Estimate::Wanted) {
            let bytes = engine.estimate_compression();
            *self.estimate.lock() =
                Estimate::Ready { bytes, expires: began + ESTIMATE_LIFETIME + began.elapsed() * 10 };
        }
        let (maxmemory, rules) = self.limits.lock().clone();
        let now = clock::now();
        let is_loading = self.is_loading.load(Relaxed);
        let needs_margin = !is_loading && self.has_loaded.load(Relaxed);
        let has_worked = compressor.step(engine, now, |db| {
            let used = memory::counted();
            let limit =
                if maxmemory > 0 { maxmemory } else { used.saturating_add(headroom::available() as u64) };
            let own = rules.databases.get(db).filter(|own| own.limit > 0);
            let own = own.map(|own| (engine.database_usage(db).bytes, own.limit));
            let fullness = |(used, limit): (u64, u64)| used as f64 / limit as f64;
            let tighter = |one, other| if fullness(other) > fullness(one) { other } else { one };
            let unreserved = memory::unreserved_usage(&rules, maxmemory, engine, db);
            let (used, limit) = own.into_iter().chain(unreserved).fold((used, limit), tighter);
            let margin = if needs_margin { limit / LOAD_MARGIN } else { 0 };
            let is_short = used > limit - margin || now.0 < MIGRATION_WAITS_UNTIL.load(Relaxed);
            Pressure { used, limit, evicts: rules.policy(Some(db)).is_some(), is_short }
        });
        if is_loading || !has_worked || overshoots(&self.load_baseline, memory::counted()) {
            self.has_loaded.fetch_and(is_loading, Relaxed);
            self.load_baseline.store(u64::MAX, Relaxed);
        }
        if !has_worked {
            self.baseline.store(u64::MAX, Relaxed);
        }
        // Half of a core, unless waiting writers wake the thread.
        engine.compresses().then(|| if has_worked { began.elapsed().min(POLL_EVERY) } else { POLL_EVERY })
    }
}
