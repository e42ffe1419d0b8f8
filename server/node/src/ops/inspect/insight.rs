//! Runs the simulation of other cache sizes while this node owns keys, and reports on it.

mod curve;
mod summary;

use nuthatch_budget::UNLIMITED;
use nuthatch_engine::Eviction;
use nuthatch_engine::insight::{Counts, MISSES_MIN, Memory, Simulation};
use nuthatch_proto::rpc::InsightReport;
use nuthatch_proto::slot::Slot;

pub(crate) use self::curve::Curve;
pub(crate) use self::summary::{GroupShares, gather};
use crate::state::Node;
use crate::sys::memory::BUDGET;
use crate::telemetry::insight::{Conditions, Running};

/// The simulation and the scan take at most this many bytes, and one part in `LIMIT_SHARE` of the memory limit.
const BYTES_MAX: u64 = 4 << 20;
const LIMIT_SHARE: u64 = 100;
/// With a lower limit, that share holds too few keys.
const LIMIT_MIN: u64 = 16 << 20;
/// The memory of about 4,096 names.
const NAME_BYTES_MAX: usize = 128 << 10;
/// How long a cache must have had few sampled keys before the simulation restarts with more. A flushed one often refills.
const SPARSE_MS: u64 = 60_000;
/// For how long after a restart for lost events the report gives that as its reason.
const OVERFLOW_MS: u64 = 10_000;

/// The reason of a node that has no keys of its own.
const NO_KEYS: &str = "replica";

fn configured_limit(node: &Node) -> u64 {
    let maxmemory = Some(node.config.settings().maxmemory).filter(|&bytes| bytes > 0);
    maxmemory.into_iter().chain(BUDGET.process_limit()).min().unwrap_or(UNLIMITED)
}

fn total_bytes(node: &Node) -> usize {
    BYTES_MAX.min(configured_limit(node) / LIMIT_SHARE) as usize
}

/// The memory for the names from which patterns are learned. Learning takes as much again.
pub(super) fn name_bytes(node: &Node) -> usize {
    NAME_BYTES_MAX.min(total_bytes(node) / 16)
}

/// The policy to simulate, or the reason why there is none.
fn eviction(node: &Node) -> Result<Eviction, &'static str> {
    let rules = &node.config.settings().memory;
    if !rules.databases.is_empty() {
        return Err("database-rules");
    }
    if configured_limit(node) == UNLIMITED {
        return Err("no-limit");
    }
    rules.policy(None).ok_or("no-eviction")
}

/// What to simulate, or the reason why no key is sampled.
fn conditions(node: &Node) -> Result<Conditions, &'static str> {
    let engine = &node.engine;
    let is_copy = node.role.is_replica() || engine.is_passive() || engine.is_frozen();
    let open_slots = if is_copy { 0 } else { Slot::all().filter(|&slot| engine.is_open(slot)).count() };
    if open_slots == 0 {
        return Err(NO_KEYS);
    }
    if !node.config.settings().key_sampling {
        return Err("off");
    }
    let limit = configured_limit(node);
    if limit < LIMIT_MIN {
        return Err("small-limit");
    }
    if node.role.is_loading() || !node.effects.disk.is_loaded() {
        return Err("starting");
    }
    Ok(Conditions {
        limit,
        eviction: eviction(node).ok(),
        uses: engine.uses(0),
        open_slots,
        bulk_changes: Simulation::bulk_changes(engine),
    })
}

fn memory(node: &Node) -> Memory {
    let limit = BUDGET.data_limit(node.config.settings().maxmemory);
    Memory { used: BUDGET.data(), limit, fixed: node.startup_memory + total_bytes(node) as u64 }
}

/// Starts, restarts or stops the simulation, and moves its period on. Returns whether it is still reading the stored keys.
pub(crate) fn tick(node: &Node) -> bool {
    let conditions = conditions(node).ok();
    let mut running = node.telemetry.insight.0.lock();
    let now = node.time();
    let follows_overflow = running.as_ref().is_some_and(|running| running.simulation.has_diverged());
    let is_outdated = |running: &mut Running| {
        running.sparse_since = running.simulation.is_sparse().then(|| running.sparse_since.unwrap_or(now.0));
        follows_overflow
            || Some(running.conditions) != conditions
            || running.sparse_since.is_some_and(|since| now.0 > since + SPARSE_MS)
    };
    if let Some(outdated) = running.take_if(is_outdated) {
        outdated.simulation.stop(&node.engine);
    }
    let Some(conditions) = conditions else { return false };
    let memory = memory(node);
    let Running { simulation, .. } = running.get_or_insert_with(|| {
        let bytes = total_bytes(node) - 2 * name_bytes(node);
        let simulation = Simulation::start(&node.engine, bytes, conditions.eviction, memory);
        Running { simulation, conditions, sparse_since: None, follows_overflow }
    });
    let totals = node.telemetry.total();
    simulation.tick(&node.engine, now, memory, totals.keyspace_hits, totals.keyspace_misses);
    simulation.is_seeding()
}

/// Like [`tick`], and lets the simulation read the stored keys.
pub(super) async fn update(node: &Node) {
    let before = conditions(node);
    // During a migration it could restart for ever.
    while tick(node) && conditions(node) == before {
        tokio::task::yield_now().await;
    }
}

/// The counters since the simulation began, if one runs.
pub(crate) fn totals(node: &Node) -> Option<Counts> {
    node.telemetry.insight.0.lock().as_ref().map(|running| running.simulation.totals())
}

/// This node's report as of the last [`tick`], without groups.
pub(crate) fn report(node: &Node) -> InsightReport {
    let limit = BUDGET.data_limit(node.config.settings().maxmemory);
    let memory_limit = if limit == UNLIMITED { 0 } else { limit };
    let reason = conditions(node).and_then(|_| eviction(node)).err();
    let running = node.telemetry.insight.0.lock();
    let simulation = running.as_ref().map(|running| &running.simulation);
    let Some(simulation) = simulation.filter(|simulation| !simulation.is_seeding()) else {
        let reason = reason.unwrap_or("starting").to_owned();
        return InsightReport { reason, memory_limit, ..InsightReport::default() };
    };
    let period = simulation.period();
    let counts = period.counts;
    let follows_overflow = running.as_ref().is_some_and(|running| running.follows_overflow);
    let is_recent = period.milliseconds < OVERFLOW_MS && counts.samples < MISSES_MIN;
    let has_overflowed = simulation.has_diverged() || (follows_overflow && is_recent);
    let reason = reason.or(has_overflowed.then_some("overflow"));
    InsightReport {
        reason: reason.unwrap_or_default().to_owned(),
        milliseconds: period.milliseconds,
        reads: counts.reads,
        misses: counts.misses,
        causes: counts.causes.into(),
        simulated: counts.simulated.into(),
        samples: counts.samples,
        filled: period.has_filled.into(),
        exceeded: counts.refused.map(|keys| keys > 0).into(),
        events: counts.events,
        lost_events: counts.lost_events,
        sampled_keys: simulation.sampled_keys() as u64,
        memory_limit,
        ..InsightReport::default()
    }
}
