//! The section on memory.
//!
//! Used memory is what is allocated; what the process occupies beside that is its code and what the allocator keeps for
//! later, which is shown as fragmentation. The allocator is not asked how much of it is which.

use std::sync::atomic::Ordering;

use nuthatch_budget::{Account, UNLIMITED};
use nuthatch_config::SystemMemory;
use nuthatch_lua::Scripts;

use super::{Page, Source, system};
use crate::admin::memory::Overhead;
use crate::sys::memory::{self, BUDGET};

pub(super) fn database_stats(page: &mut Page, source: &Source<'_>) {
    page.section("Databasestats");
    for db in crate::ops::inspect::databases(source.node) {
        let line = format!(
            "used_memory={},maxmemory={},reserved_memory={},policy={},hits={},misses={},evicted_keys={}",
            db.memory, db.max_memory, db.reserved_memory, db.policy, db.hits, db.misses, db.evicted_keys
        );
        // Tools take every field that begins with "db" for a line of the keyspace section.
        page.field(&format!("database_{}", db.db), line);
    }
}

pub(super) fn memory(page: &mut Page, source: &Source<'_>) {
    let settings = source.node.config.settings();
    let (used, peak) = source.node.peak.sample();
    let statm = memory::Statm::read();
    let resident = statm.resident;
    let heap = statm.anonymous();
    let overhead = Overhead::of(source.node, source.databases());
    let (dataset, dataset_share) = overhead.dataset(used);
    page.section("Memory");
    page.bytes("used_memory", used);
    page.bytes("used_memory_rss", resident);
    page.bytes("used_memory_peak", peak);
    page.field("used_memory_peak_perc", format_args!("{:.2}%", used as f64 * 100.0 / peak.max(1) as f64));
    page.fields(&[
        ("used_memory_peak_time", &source.node.peak.unix_time()),
        ("used_memory_overhead", &overhead.total()),
        ("used_memory_startup", &overhead.startup),
        ("used_memory_dataset", &dataset),
        ("used_memory_dataset_perc", &format_args!("{dataset_share:.2}%")),
        ("allocator_allocated", &used),
        ("allocator_active", &heap),
        ("allocator_resident", &heap),
    ]);
    page.bytes("total_system_memory", system::total_memory());
    scripts(page, &source.node.scripts);
    let engine = &source.node.engine;
    page.field(
        "used_memory_search_indexes",
        engine.used_databases().map(|db| engine.index_memory(db)).sum::<u64>(),
    );
    page.bytes("lua_memory_limit", settings.lua_memory_limit as u64);
    page.bytes("maxmemory", settings.maxmemory);
    page.field("maxmemory_policy", &settings.maxmemory_policy);
    page.field("eviction_enabled", u8::from(settings.evicts));
    process(page, settings.maxmemory, used, resident);
    for (ratio, whole, part) in [
        ("allocator_frag", heap, used),
        ("allocator_rss", heap, heap),
        ("rss_overhead", resident, heap),
        ("mem_fragmentation", resident, used),
    ] {
        page.field(&format!("{ratio}_ratio"), format_args!("{:.2}", whole as f64 / part.max(1) as f64));
        page.field(&format!("{ratio}_bytes"), i128::from(whole) - i128::from(part));
    }
    let clients = source.node.clients.all();
    let replicas: u64 =
        clients.iter().filter(|client| client.is_follower()).map(|client| client.memory() as u64).sum();
    let lazyfree = source.node.engine.lazyfree();
    page.fields(&[
        ("mem_not_counted_for_evict", &(BUDGET.backlog() + BUDGET.buffers())),
        ("mem_replication_backlog", &overhead.backlog),
        ("mem_total_replication_buffers", &(BUDGET.backlog() + BUDGET.get(Account::Resyncs))),
        ("mem_clients_slaves", &replicas),
        ("mem_clients_normal", &overhead.clients.saturating_sub(replicas)),
        ("mem_clients_normal_shared", &clients.iter().map(|client| client.borrowed_output()).sum::<usize>()),
        ("mem_clients_normal_unshared", &nuthatch_engine::orphaned_bytes()),
        ("mem_cluster_links", &memory::LINKS.load(Ordering::Relaxed)),
        ("mem_aof_buffer", &source.node.effects.disk.log.status().queued),
        ("mem_allocator", &"mimalloc"),
        ("active_defrag_running", &source.node.freeing.control.defrag.progress().cpu),
        ("lazyfree_pending_objects", &lazyfree.pending),
        ("lazyfreed_objects", &lazyfree.freed),
    ]);
    let compressed = source.node.engine.compression_stats();
    page.fields(&[
        ("value_compression", &if source.node.engine.compresses() { "yes" } else { "no" }),
        ("compressed_values", &compressed.values),
        ("compressed_plain_bytes", &compressed.plain_bytes),
        ("compression_saved_bytes", &compressed.saved_bytes()),
        ("compression_dictionaries", &compressed.dictionaries),
    ]);
}

/// `memory-limit`, and the parts that resident memory consists of.
fn process(page: &mut Page, maxmemory: u64, used: u64, resident: u64) {
    let parts = memory::Parts::of(used, resident);
    let data_limit = Some(BUDGET.data_limit(maxmemory)).filter(|&limit| limit != UNLIMITED);
    page.bytes("memory_limit", BUDGET.process_limit().unwrap_or(0));
    page.fields(&[
        ("system_memory_limit", &SystemMemory::read().limit().unwrap_or(0)),
        ("memory_state", &BUDGET.process_state().name()),
        ("mem_data_limit", &data_limit.unwrap_or(0)),
        ("mem_data", &parts.data),
        ("mem_backlog", &parts.backlog),
        ("mem_buffers", &parts.buffers),
        ("mem_reclaimable", &parts.reclaimable),
        ("mem_process_overhead", &parts.overhead),
        ("mem_external", &BUDGET.limits().external),
    ]);
}

pub(super) fn compressibility(page: &mut Page, source: &Source<'_>) {
    page.section("Compressibility");
    let estimate = source.node.freeing.control.compression.estimate(&source.node.engine);
    page.field("compression_estimate_pending", u8::from(estimate.is_none()));
    page.field("compression_estimated_saving_bytes", estimate.unwrap_or(0));
}

/// What scripts take, and functions, which share their interpreters.
fn scripts(page: &mut Page, scripts: &Scripts) {
    let (count, bytes) = scripts.size();
    let (interpreter, catalog) = (scripts.interpreter(), scripts.functions.catalog());
    page.field("used_memory_vm_eval", interpreter);
    page.bytes("used_memory_lua", interpreter);
    page.fields(&[
        ("used_memory_scripts_eval", &bytes),
        ("number_of_cached_scripts", &count),
        ("number_of_functions", &catalog.function_count()),
        ("number_of_libraries", &catalog.libraries.len()),
        ("used_memory_vm_functions", &catalog.heap_bytes()),
    ]);
    page.bytes("used_memory_vm_total", interpreter);
    page.field("used_memory_functions", catalog.bytes());
    page.bytes("used_memory_scripts", (bytes + catalog.bytes()) as u64);
}

pub(super) fn key_sizes(page: &mut Page, source: &Source<'_>) {
    page.section("Keysizes");
    let keys = source.databases().iter().map(|database| database.keys).sum();
    let found = source.node.telemetry.key_sizes.get(&source.node.engine, keys);
    found.iter().flat_map(|(fields, _)| fields).for_each(|(name, value)| page.field(name, value));
    page.field("keysizes_age_seconds", found.map_or(-1, |(_, age)| age.as_secs().cast_signed()));
}
