//! The sections that say what the node did and what it cost.
//!
//! Sums of what the threads counted for themselves, read when asked for; momentary rates come from samples. Fields of
//! features that are not here are shown as nought, because exporters read them without asking.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_proto::command_table::lookup;

use super::{Page, Source, system};
use crate::clients::Limit;
use crate::clients::pubsub::Kind;
use crate::telemetry::acl_log::Reason;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::counters::Sums;
use crate::telemetry::stalls;
use crate::telemetry::totals::Total;

pub(super) fn stats(page: &mut Page, source: &Source<'_>) {
    let (telemetry, pubsub) = (&source.node.telemetry, &source.node.pubsub);
    let (sums, rates) = (telemetry.sums(), telemetry.rates());
    let (received, rejected) = telemetry.connections();
    let dropped = source.node.cluster.as_ref().map_or(0, |cluster| cluster.broadcast().dropped());
    let (full_syncs, partial_syncs) = source.node.effects.feed.syncs();
    let disconnected = |limit| source.node.clients.budget.disconnections(limit);
    let defrag = source.node.freeing.control.defrag.progress();
    let tracking = source.node.effects.tracking.counts();
    let stale = if source.may_lock { source.report.stale_percentages(source.node.time()) } else { [0.0; 2] };
    page.section("Stats");
    page.fields(&[
        ("total_connections_received", &received),
        ("total_commands_processed", &sums.commands),
        ("instantaneous_ops_per_sec", &rates.ops_per_sec),
        ("total_net_input_bytes", &sums.net_input),
        ("total_net_output_bytes", &sums.net_output),
        ("total_net_repl_input_bytes", &Total::ReplicationBytesIn.get()),
        ("total_net_repl_output_bytes", &Total::ReplicationBytesOut.get()),
        ("total_net_cluster_slot_import_bytes", &Total::MigrationBytesIn.get()),
        ("total_net_cluster_slot_export_bytes", &Total::MigrationBytesOut.get()),
        ("instantaneous_input_kbps", &format_args!("{:.2}", rates.input_kbps)),
        ("instantaneous_output_kbps", &format_args!("{:.2}", rates.output_kbps)),
        ("instantaneous_input_repl_kbps", &format_args!("{:.2}", rates.replication_input_kbps)),
        ("instantaneous_output_repl_kbps", &format_args!("{:.2}", rates.replication_output_kbps)),
        ("rejected_connections", &rejected),
        ("sync_full", &full_syncs),
        ("sync_partial_ok", &partial_syncs),
        ("sync_partial_err", &source.node.effects.feed.refused()),
        // Not Redis's: what the replicas of a shard were sent of copies, and of records that they had missed.
        ("proxy_requests", &sums.proxy_requests),
        ("proxy_retries", &sums.proxy_retries),
        ("proxy_failed", &sums.proxy_failed),
        ("proxy_uncertain", &sums.proxy_uncertain),
        ("proxy_recovered", &sums.proxy_recovered),
        ("proxy_resent", &sums.proxy_resent),
        ("proxy_cross_slot_refusals", &Total::CrossSlotRefusals.get()),
        ("sync_bytes", &source.node.effects.feed.resent()),
        ("expired_keys", &sums.expired_keys),
        ("expired_keys_active", &Total::ActivelyExpiredKeys.get()),
        ("expired_subkeys", &sums.expired_fields),
        ("expired_subkeys_active", &Total::ActivelyExpiredFields.get()),
        ("expired_fields", &sums.expired_fields),
        ("expired_stale_perc", &format_args!("{:.2}", stale[0])),
        ("expired_keys_with_volatile_items_stale_perc", &format_args!("{:.2}", stale[1])),
        ("expired_time_cap_reached_count", &Total::ExpiryBudgetsReached.get()),
        ("expire_cycle_cpu_milliseconds", &(Total::ExpiryMicroseconds.get() / 1000)),
        ("evicted_keys", &sums.evicted_keys),
        ("evicted_clients", &(disconnected(Limit::ClientMemory) + disconnected(Limit::ProcessMemory))),
        ("client_query_buffer_limit_disconnections", &disconnected(Limit::QueryBuffer)),
        ("client_output_buffer_limit_disconnections", &disconnected(Limit::OutputBuffer)),
        ("evicted_scripts", &source.node.scripts.evicted()),
        ("total_eviction_exceeded_time", &Total::OverLimit.get()),
        ("current_eviction_exceeded_time", &Total::CurrentOverLimit.get()),
        ("keyspace_hits", &sums.keyspace_hits),
        ("keyspace_misses", &sums.keyspace_misses),
        ("pubsub_channels", &pubsub.count(Kind::Channel)),
        ("pubsub_patterns", &pubsub.count(Kind::Pattern)),
        ("pubsubshard_channels", &pubsub.count(Kind::ShardChannel)),
        ("pubsub_cluster_dropped", &dropped),
        ("latest_fork_usec", &0),
        ("total_forks", &0),
        ("migrate_cached_sockets", &0),
        ("slave_expires_tracked_keys", &source.node.effects.feed.local_expiry.keys()),
        ("active_defrag_hits", &defrag.counts.hits),
        ("active_defrag_misses", &defrag.counts.misses),
        ("active_defrag_key_hits", &defrag.counts.key_hits),
        ("active_defrag_key_misses", &defrag.counts.key_misses),
        ("total_active_defrag_time", &defrag.total.as_millis()),
        ("current_active_defrag_time", &defrag.current.as_millis()),
        ("tracking_total_keys", &tracking.keys),
        ("tracking_total_items", &tracking.items),
        ("tracking_total_prefixes", &tracking.prefixes),
    ]);
    requests(page, source, &sums);
    page.field("background_step_usec_max", Total::LongestStepMicroseconds.get());
    for stalls in stalls::all() {
        let value = format!(
            "count={},ms_sum={},ms_max={},latest_time={}",
            stalls.count,
            stalls.sum.as_millis(),
            stalls.longest.as_millis(),
            stalls.latest
        );
        page.field(&format!("stalls_{}_{}", stalls.thread.name(), stalls.cause.name()), value);
    }
}

/// The part of the stats about reading, running and refusing requests.
fn requests(page: &mut Page, source: &Source<'_>, sums: &Sums) {
    let rates = source.node.telemetry.rates();
    let calls = |name: &str| lookup(name.as_bytes()).map_or(0, |spec| sums.command(spec).calls);
    page.fields(&[
        ("unexpected_error_replies", &Total::UnexpectedErrors.get()),
        ("sync_throttled_ms", &Total::WritesThrottledMilliseconds.get()),
        ("stale_reads_redirected", &Total::StaleReads.get()),
        ("parallel_apply_batches", &Total::ParallelBatches.get()),
        ("cpu_queued_batches", &Total::QueuedBatches.get()),
        ("io_thread_moved_connections", &Total::MovedConnections.get()),
        ("total_error_replies", &sums.error_replies),
        ("cross_slot_requests", &sums.cross_slot),
        ("dump_payload_sanitizations", &(calls("restore") + calls("restore-asking"))),
        ("total_reads_processed", &sums.reads),
        ("total_writes_processed", &sums.writes),
        ("io_threaded_reads_processed", &sums.reads),
        ("io_threaded_writes_processed", &sums.writes),
        ("io_threaded_total_prefetch_batches", &sums.prefetches),
        ("io_threaded_total_prefetch_entries", &sums.prefetched_keys),
        ("reply_buffer_shrinks", &Total::OversizedReplyBuffers.get()),
        ("reply_buffer_expands", &Total::OversizedReplyBuffers.get()),
        ("eventloop_cycles", &sums.cycles),
        ("eventloop_duration_sum", &sums.busy),
        ("eventloop_duration_cmd_sum", &sums.in_commands()),
        ("instantaneous_eventloop_cycles_per_sec", &rates.cycles_per_sec),
        ("instantaneous_eventloop_duration_usec", &rates.cycle),
        ("total_client_processing_events", &sums.batches),
        ("avg_pipeline_length", &format_args!("{:.2}", sums.requests as f64 / sums.batches.max(1) as f64)),
        ("avg_pipeline_length_sum", &sums.requests),
        ("avg_pipeline_length_cnt", &sums.batches),
        ("slowlog_commands_count", &Total::SlowCommands.get()),
        ("slowlog_commands_time_ms_max", &milliseconds(Total::SlowestMicroseconds)),
        ("slowlog_commands_time_ms_sum", &milliseconds(Total::SlowMicroseconds)),
        ("acl_access_denied_auth", &source.node.acl_log.count(Reason::Auth)),
        ("acl_access_denied_cmd", &source.node.acl_log.count(Reason::Command)),
        ("acl_access_denied_key", &source.node.acl_log.count(Reason::Key)),
        ("acl_access_denied_channel", &source.node.acl_log.count(Reason::Channel)),
        ("acl_access_denied_db", &source.node.acl_log.count(Reason::Database)),
        ("acl_access_denied_tls_cert", &Total::UnknownCertificates.get()),
        ("audit_records_dropped", &source.node.users.audit.as_ref().map_or(0, AuditLog::dropped)),
    ]);
}

fn milliseconds(microseconds: Total) -> String {
    format!("{:.2}", microseconds.get() as f64 / 1000.0)
}

pub(super) fn threads(page: &mut Page, source: &Source<'_>) {
    page.section("Threads");
    for (index, (counters, clients)) in &*source.node.telemetry.io_threads.lock() {
        let (clients, reads, writes) = (clients.load(Relaxed), counters.reads.get(), counters.writes.get());
        page.field(&format!("io_thread_{index}"), format!("clients={clients},reads={reads},writes={writes}"));
    }
}

pub(super) fn user_stats(page: &mut Page, source: &Source<'_>) {
    page.section("Userstats");
    for user in source.node.users.states() {
        let (connections, [logins, commands]) = (user.connections(), user.rejected());
        let value =
            format!("connections={connections},rejected_connections={logins},rejected_commands={commands}");
        page.field(&format!("userstat_{}", user.name), value);
    }
}

pub(super) fn cpu(page: &mut Page, source: &Source<'_>) {
    let (times, busiest) = (system::cpu_times(), system::busiest_thread());
    page.section("CPU");
    page.fields(&[
        ("used_cpu_sys", &format_args!("{:.6}", times.system)),
        ("used_cpu_user", &format_args!("{:.6}", times.user)),
        ("used_cpu_sys_children", &format_args!("{:.6}", times.children_system)),
        ("used_cpu_user_children", &format_args!("{:.6}", times.children_user)),
        // Redis' main thread runs the commands. Here several do, and the first of them that has no more time is a limit.
        ("used_cpu_sys_main_thread", &format_args!("{:.6}", busiest.system)),
        ("used_cpu_user_main_thread", &format_args!("{:.6}", busiest.user)),
        ("used_active_time_main_thread", &format!("{:.6}", source.node.telemetry.busiest_thread_seconds())),
    ]);
}
