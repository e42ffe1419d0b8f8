//! The sections that say what the node is and holds.
//!
//! Fields, names and order are those that tools look for: redis-cli finds some by the first text that matches. A field whose
//! thing does not exist here is shown with the value of a server that does not use it.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_cluster::topology::{Topology, property};
use nuthatch_proto::REDIS_VERSION;

use super::{Page, Source, system};
use crate::clients::{Client, ListenerKind};
use crate::cluster::metadata::migration::progress::Migrations;
use crate::ops::cluster_options;
use crate::ops::readiness::Readiness;
use crate::state::role::Phase;
use crate::sys::clock;
use crate::sys::supervisor::Supervisor;

/// A client counts as active for so many milliseconds after a request, as in Redis.
pub(super) const ACTIVE_MS: u64 = 512;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

/// Minutes, as Redis's clock for eviction counts them, come round after 24 bits of seconds.
const LRU_CLOCK_MASK: u64 = (1 << 24) - 1;

pub(super) fn server(page: &mut Page, source: &Source<'_>) {
    let settings = source.node.config.settings();
    let now = clock::wall();
    let uptime = source.now.0.saturating_sub(source.node.started.0) / 1000;
    let executable = std::env::current_exe().unwrap_or_default();
    let file = source.node.config.file().map(|path| path.display().to_string()).unwrap_or_default();
    page.section("Server");
    page.fields(&[
        ("redis_version", &settings.redis_version),
        ("nuthatch_version", &env!("CARGO_PKG_VERSION")),
        ("nuthatch_build", &crate::sys::BUILD),
        ("redis_git_sha1", &"00000000"),
        ("redis_git_dirty", &0),
        ("redis_build_id", &"0"),
        ("redis_mode", &if source.shows_cluster() { "cluster" } else { "standalone" }),
        ("os", &system::os()),
        ("arch_bits", &usize::BITS),
        ("atomicvar_api", &"rust"),
        ("gcc_version", &"0.0.0"),
        ("monotonic_clock", &"POSIX clock_gettime"),
        ("multiplexing_api", &"epoll"),
        ("process_id", &std::process::id()),
        ("process_supervised", &Supervisor::detect(settings.supervised).name()),
        ("run_id", &source.node.run_id),
        ("tcp_port", &settings.client_port(false)),
        ("server_time_usec", &now.as_micros()),
        ("uptime_in_seconds", &uptime),
        ("uptime_in_days", &(uptime / SECONDS_PER_DAY)),
        ("hz", &10),
        ("configured_hz", &10),
        ("lru_clock", &(now.as_secs() & LRU_CLOCK_MASK)),
        ("executable", &executable.display()),
        ("config_file", &file),
        ("io_threads_active", &u8::from(settings.io_threads > 1)),
        ("availability_zone", &settings.cluster.zone),
        ("machine", &settings.cluster.machine.as_deref().unwrap_or_default()),
    ]);
    let binds = settings.bind.join(",bind=");
    let tcp = |name: &str, port: u16| (port != 0).then(|| format!("name={name},bind={binds},port={port}"));
    let unix = settings.unixsocket.as_ref().map(|path| format!("name=unix,bind={}", path.display()));
    for (index, listener) in
        [tcp("tcp", settings.port), unix, tcp("tls", settings.tls.port)].iter().enumerate()
    {
        listener.iter().for_each(|listener| page.field(&format!("listener{index}"), listener));
    }
    for (option, port, _) in settings.ports() {
        page.field(&option.replace('-', "_"), port);
    }
    if settings.sentinel.port != 0 || settings.sentinel.tls_port != 0 {
        page.field("sentinel_master_name", crate::ops::sentinel::master_name(source.node));
    }
}

/// Absent while nothing uses TLS. The certificates' fields are Valkey's.
pub(super) fn tls(page: &mut Page, source: &Source<'_>) {
    let (settings, tls) = (source.node.config.settings(), &source.node.tls);
    if !settings.tls.is_enabled() {
        return;
    }
    page.section("TLS");
    page.field("tls_port", settings.tls.port);
    for (role, certificate) in tls.certificates() {
        let (serial, left) = certificate.as_ref().map_or(("none", 0), |one| (&one.serial, one.expires_in()));
        page.field(&format!("tls_{role}_cert_serial"), serial);
        page.field(&format!("tls_{role}_cert_expires_in_seconds"), left.max(0));
    }
    page.field("tls_last_reload_status", if tls.has_reload_error() { "err" } else { "ok" });
    page.field("tls_failed_handshakes", tls.failed_handshakes());
}

pub(super) fn clients(page: &mut Page, source: &Source<'_>) {
    let clients = source.node.clients.all();
    let count =
        |is_counted: &dyn Fn(&Client) -> bool| clients.iter().filter(|client| is_counted(client)).count();
    let watching = count(&|client| client.transaction().watched > 0);
    let peers = source.node.cluster.iter().flat_map(|cluster| cluster.observed(&cluster.view()).peers);
    let (pause_reason, paused, pause_left) = source.node.pause.describe(source.now);
    let (input, output) = clients
        .iter()
        .map(|client| client.held())
        .fold((0, 0), |(input, output), held| (input.max(held.input), output.max(held.output)));
    let blocked = source.node.clients.blocked();
    let (awaited, in_groups) = if blocked > 0 { source.awaited_keys() } else { (0, 0) };
    page.section("Clients");
    page.fields(&[
        (
            "connected_clients",
            &(source.node.clients.len().saturating_sub(source.node.effects.feed.followers().len())),
        ),
        ("cluster_connections", &peers.map(|(_, peer)| peer.links.len()).sum::<usize>()),
        ("maxclients", &source.node.config.settings().maxclients),
        ("client_recent_max_input_buffer", &input),
        ("client_recent_max_output_buffer", &output),
        ("blocked_clients", &(blocked + source.node.pause.waiting())),
        ("tracking_clients", &source.node.effects.tracking.counts().clients),
        ("pubsub_clients", &count(&Client::is_subscribed)),
        ("watching_clients", &watching),
        ("active_clients", &count(&|client| client.last_active().0 + ACTIVE_MS > source.now.0)),
        (
            "clients_in_timeout_table",
            &count(&|client| client.is_blocked() && client.has_timeout.load(Relaxed)),
        ),
        ("total_blocking_keys", &awaited),
        // Only who reads a stream as one of a group waits for the end of a key.
        ("total_blocking_keys_on_nokey", &in_groups),
        ("paused_reason", &pause_reason),
        ("paused_actions", &paused),
        ("paused_timeout_milliseconds", &pause_left),
    ]);
    if source.may_lock {
        page.field("total_watched_keys", if watching > 0 { source.report.watched_keys() } else { 0 });
    }
    // Tools take these fields on a server without a cluster for the sign of a proxy port.
    if source.node.in_cluster() && source.node.config.settings().ports().next().is_some() {
        page.field("data_port_clients", source.node.clients.count_at(ListenerKind::Data));
        page.field("sentinel_port_clients", source.node.clients.count_at(ListenerKind::Sentinel));
        page.field("proxy_port_clients", source.node.clients.count_at(ListenerKind::Proxy));
    }
}

pub(super) fn cluster(page: &mut Page, source: &Source<'_>) {
    page.section("Cluster");
    page.field("cluster_enabled", u8::from(source.shows_cluster()));
    if let Some(handle) = &source.node.cluster {
        page.field("cluster_layout", if source.node.is_single() { "single" } else { "sharded" });
        page.field("cluster_databases", source.node.engine.usable_databases());
        // Not Redis's: rises with each election of the metadata group.
        page.field("metadata_term", handle.view().term);
        let view = handle.view();
        page.field("metadata_rolled_back", u8::from(property::rolled_back(&view.topology).is_some()));
        page.field("rollback_file_present", u8::from(source.node.effects.disk.rollback.has_file()));
        let role = &source.node.role;
        page.field(
            "import_halted",
            u8::from(role.primary().is_some() && role.standing().phase == Phase::Halted),
        );
        page.field("shard_weight", view.topology.shard_of(view.me).map_or(0, |shard| shard.weight));
        page.field("node_draining", u8::from(Readiness::of(source.node) == Readiness::Draining));
        let overridden = cluster_options::overridden(source.node, &view.topology);
        page.field("cluster_options_overridden", overridden.len());
        for one in overridden {
            let values =
                format!("configured={},cluster={},remedy={}", one.configured, one.agreed, one.remedy());
            page.field(&format!("overridden_{}", one.option), values);
        }
        for (option, (_, value)) in property::shared_options(&view.topology) {
            let in_effect = u8::from(source.node.config.is_in_effect(option, value));
            page.field(&format!("shared_option_{option}"), format!("value={value},in_effect={in_effect}"));
        }
        page.field("shared_scripts", view.topology.scripts().texts.len());
        page.field("shared_scripts_bytes", view.topology.scripts().bytes());
        page.field("shared_script_overflows", source.node.shared.script_overflows.load(Relaxed));
        page.field("node_removing", u8::from(view.topology.is_being_removed(view.me)));
        page.field("node_readiness", Readiness::of(source.node).name());
        page.field("cluster_wanted_replicas", handle.wanted_replicas(&view));
        if let Some(error) = handle.join_error() {
            page.field("cluster_join_error", error);
        }
        migrations(page, &handle.topology(), handle.migrations());
    }
}

/// Slots on their way, of the whole cluster; bytes and keys are known to those who move them. None of this is Redis's.
fn migrations(page: &mut Page, topology: &Topology, notes: &Migrations) {
    let syncing: Vec<_> = topology.migrations().iter().filter(|one| one.is_syncing()).collect();
    let slots: usize = syncing.iter().map(|migration| migration.slot_count()).sum();
    page.field("slot_migrations", syncing.len());
    page.field("slot_migrations_slots", slots);
    for migration in syncing {
        let progress = notes.get(migration.id);
        let (stage, slots) = (progress.stage.word(), migration.slot_count());
        page.field(
            &format!("slot_migration_{}", migration.id.0),
            format_args!(
                "state={stage},slots={slots},keys={},sent={},held={},since={}",
                progress.keys, progress.sent, progress.held, progress.begun
            ),
        );
    }
}

pub(super) fn keyspace(page: &mut Page, source: &Source<'_>) {
    page.section("Keyspace");
    // Parsers written for Redis 7.2 may expect exactly three parts.
    let has_subexpiry = source.may_lock && source.node.config.settings().redis_version != REDIS_VERSION;
    for (db, stats) in source.databases().iter().enumerate() {
        if stats.keys > 0 {
            let (keys, expires, ttl) = (stats.keys, stats.expires, stats.avg_ttl);
            let mut line = format!("keys={keys},expires={expires},avg_ttl={ttl}");
            if has_subexpiry {
                line += &format!(",subexpiry={}", stats.expiring_hashes);
            }
            page.field(&format!("db{db}"), line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::info::human;

    #[test]
    fn the_plain_number_comes_before_the_one_for_people() {
        let mut page = Page::default();
        page.bytes("used_memory", 2048);
        assert_eq!(page.0, format!("used_memory:2048\r\nused_memory_human:{}\r\n", human(2048)));
    }
}
