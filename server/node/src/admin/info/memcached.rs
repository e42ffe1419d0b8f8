//! The statistics of the Memcached port: its section of INFO, and the reply to `stats`. Both describe this node alone.

use nuthatch_memcached::{Counter, StatsGroup, VERSION};

use super::{Fields, Page, Source};
use crate::state::Node;
use crate::sys::clock;

/// The fields of `stats` that are one of INFO, with that one's name.
const GENERAL: &[(&str, &str)] = &[
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("nuthatch_version", "nuthatch_version"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "memcached_port_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("limit_maxbytes", "mem_data_limit"),
    ("bytes", "mem_data"),
    ("evictions", "evicted_keys"),
    ("reclaimed", "expired_keys"),
];

/// Absent without a Memcached port.
pub(super) fn section(page: &mut Page, source: &Source<'_>) {
    let node = source.node;
    if !node.config.settings().memcached.is_enabled() {
        return;
    }
    page.section("Memcached");
    page.field("memcached_port_clients", node.clients.count_memcached());
    for (name, count) in Counter::NAMES.iter().zip(node.telemetry.sums().memcached) {
        page.field(&format!("memcached_{name}"), count);
    }
}

pub(crate) fn stats(node: &Node, group: StatsGroup) -> Vec<(&'static str, String)> {
    match group {
        StatsGroup::General => general(node),
        StatsGroup::Settings => settings(node),
    }
}

fn general(node: &Node) -> Vec<(&'static str, String)> {
    let info = Fields::read(node, None);
    let counts = node.telemetry.sums().memcached;
    let count = |counter: Counter| counts[counter as usize];
    // Only primaries count their items, so that the sum over all nodes is the size of the cache.
    let databases =
        if node.engine.is_passive() || node.role.is_replica() { 0 } else { node.engine.databases() };
    let items: u64 = (0..databases).map(|db| node.engine.database_stats(db, node.time()).keys as u64).sum();
    let derived = [
        ("time", clock::wall().as_secs()),
        ("threads", node.config.settings().io_threads as u64),
        ("accepting_conns", node.draining_since.get().is_none().into()),
        ("curr_items", items),
        ("total_items", count(Counter::Sets)),
        ("cmd_get", count(Counter::GetHits) + count(Counter::GetMisses)),
        ("cmd_touch", count(Counter::TouchHits) + count(Counter::TouchMisses)),
    ];
    let mut stats = vec![("version", VERSION.to_owned())];
    for &(name, field) in GENERAL {
        stats.extend(info.get(field).map(|value| (name, value.to_owned())));
    }
    for (name, number) in derived.into_iter().chain(Counter::NAMES.iter().copied().zip(counts)) {
        stats.push((name, number.to_string()));
    }
    stats
}

fn settings(node: &Node) -> Vec<(&'static str, String)> {
    let settings = node.config.settings();
    let memcached = &settings.memcached;
    let info = Fields::read(node, None);
    let fixed = |text: &str| text.to_owned();
    vec![
        ("maxbytes", fixed(info.get("mem_data_limit").unwrap_or("0"))),
        ("maxconns", settings.maxclients.to_string()),
        ("tcpport", memcached.port.to_string()),
        ("udpport", fixed("0")),
        ("evictions", fixed(if settings.evicts { "on" } else { "off" })),
        ("num_threads", settings.io_threads.to_string()),
        ("domain_socket", fixed("NULL")),
        ("flush_enabled", fixed("yes")),
        ("cas_enabled", fixed("yes")),
        ("tcp_backlog", settings.tcp_backlog.to_string()),
        ("binding_protocol", fixed("auto-negotiate")),
        ("item_size_max", memcached.max_item_size.to_string()),
        ("idle_timeout", settings.timeout.to_string()),
        ("lru_crawler", fixed("no")),
        ("ssl_enabled", fixed(if memcached.tls_port != 0 { "yes" } else { "no" })),
    ]
}
