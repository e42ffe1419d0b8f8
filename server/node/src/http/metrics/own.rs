//! The metrics that Redis has no counterpart for: readiness, Raft, in-sync sets, lag, migrations and certificates.
//!
//! Shard metrics describe this node's shard only, so that the number of series grows linearly with the cluster.

use nuthatch_cluster::rebalance::{self, Scope, Unit};
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{MigrationState, NodeState};
use nuthatch_proto::rpc::DatabaseReport;

use super::exposition::{Exposition, Kind};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::ops::inspect::{self, Inspector};
use crate::ops::readiness::Readiness;
use crate::sys::clock;
use crate::telemetry::stalls::{self, Stalls};
use crate::telemetry::totals::Total;

pub(super) fn write(out: &mut Exposition, inspector: &Inspector) {
    let node = &*inspector.node;
    let version = [("version", env!("CARGO_PKG_VERSION"))];
    out.family(Kind::Gauge, "nuthatch_build_info", "The release of the binary.").sample(&version, 1);
    let is_ready = Readiness::of(node) == Readiness::Ready;
    out.gauge("nuthatch_ready", "Whether /healthz/ready succeeds.", u8::from(is_ready));
    if let Some(limit) = nuthatch_config::SystemMemory::read().limit() {
        out.gauge("nuthatch_memory_limit_bytes", "The cgroup's limit, or the machine's memory.", limit);
    }
    let lag = clock::now().0.saturating_sub(node.telemetry.expiry_caught_up().max(node.started).0);
    let help = "Time since no expired key was last waiting to be removed.";
    out.gauge("nuthatch_expiry_lag_seconds", help, lag as f64 / 1e3);
    let help = "Time until a certificate in use expires.";
    let mut certificates = out.family(Kind::Gauge, "nuthatch_tls_certificate_expires_in_seconds", help);
    for (role, certificate) in node.tls.certificates() {
        certificate.iter().for_each(|one| certificates.sample(&[("role", role)], one.expires_in()));
    }
    let compressed = node.engine.compression_stats();
    out.gauge("nuthatch_compressed_values", "Strings that are compressed in memory.", compressed.values);
    out.gauge(
        "nuthatch_compression_saved_bytes",
        "The memory that compression saves.",
        compressed.saved_bytes(),
    );
    stalls(out);
    super::insight::write(out, inspector);
    databases(out, &inspect::databases(node));
    let Some(cluster) = &node.cluster else { return };
    let view = cluster.view();
    out.counter("nuthatch_failovers_total", "Changes of primary, in any shard.", inspector.failovers_seen());
    let help = "Time for which writers were slowed for a replica that is behind.";
    let seconds = Total::WritesThrottledMilliseconds.get() as f64 / 1e3;
    out.counter("nuthatch_resync_throttled_seconds_total", help, seconds);
    let role = [("role", view.topology.pair().role.name())];
    out.family(Kind::Gauge, "nuthatch_standby_info", "The cluster's role in a standby pair.")
        .sample(&role, 1);
    membership(out, cluster, &view);
    shard(out, cluster, &view);
    migrations(out, cluster, &view);
}

fn stalls(out: &mut Exposition) {
    let mut metric = |name, help, value: fn(&Stalls) -> f64| {
        let mut family = out.family(Kind::Counter, name, help);
        for stalls in stalls::all() {
            family
                .sample(&[("thread", stalls.thread.name()), ("cause", stalls.cause.name())], value(&stalls));
        }
    };
    metric("nuthatch_stalls_total", "Stalls of a thread for 100 ms or more.", |stalls| stalls.count as f64);
    metric("nuthatch_stalled_seconds_total", "The duration of stalls.", |stalls| stalls.sum.as_secs_f64());
    let help = "The longest step of background work on an IO thread.";
    out.gauge(
        "nuthatch_background_step_max_seconds",
        help,
        Total::LongestStepMicroseconds.get() as f64 / 1e6,
    );
}

fn databases(out: &mut Exposition, reports: &[DatabaseReport]) {
    let mut metric = |kind, name, help, value: fn(&DatabaseReport) -> u64| {
        let mut family = out.family(kind, name, help);
        reports.iter().for_each(|db| family.sample(&[("db", &format!("db{}", db.db))], value(db)));
    };
    metric(Kind::Gauge, "nuthatch_db_memory_used_bytes", "The memory of keys and values.", |db| db.memory);
    metric(Kind::Gauge, "nuthatch_db_memory_max_bytes", "The limit, or 0.", |db| db.max_memory);
    metric(Kind::Gauge, "nuthatch_db_memory_reserved_bytes", "The reservation.", |db| db.reserved_memory);
    metric(Kind::Counter, "nuthatch_db_hits_total", "Reads that found their key.", |db| db.hits);
    metric(Kind::Counter, "nuthatch_db_misses_total", "Reads that found no key.", |db| db.misses);
    metric(Kind::Counter, "nuthatch_db_evicted_keys_total", "Evicted keys.", |db| db.evicted_keys);
}

fn membership(out: &mut Exposition, cluster: &MetadataHandle, view: &View) {
    let has_leader = cluster.shared.raft.contact(view) == MetadataContact::Valid;
    let failed = view.topology.nodes().filter(|node| node.state == NodeState::Failed).count();
    out.gauge("nuthatch_raft_has_leader", "Whether this node hears of a Raft leader.", u8::from(has_leader));
    out.gauge("nuthatch_raft_is_leader", "Whether this node is the Raft leader.", u8::from(view.leads));
    out.gauge("nuthatch_nodes_failed", "Members that the cluster has declared failed.", failed);
    out.gauge(
        "nuthatch_proxy_only_nodes",
        "Proxy-only nodes in the cluster.",
        view.topology.proxy_nodes().len(),
    );
    let Some(me) = view.topology.node(view.me).filter(|_| !cluster.is_proxy_only()) else { return };
    let labels =
        [("node", &*me.id.to_string()), ("shard", &*me.shard.to_string()), ("zone", &*me.profile.zone)];
    out.family(Kind::Gauge, "nuthatch_node_info", "The node's place in the cluster.").sample(&labels, 1);
}

fn shard(out: &mut Exposition, cluster: &MetadataHandle, view: &View) {
    let Some(shard) = view.topology.shard_of(view.me) else { return };
    let id = shard.id.to_string();
    for (name, help, value) in [
        (
            "nuthatch_shard_is_primary",
            "Whether this node is its shard's primary.",
            u64::from(shard.primary.node == view.me),
        ),
        ("nuthatch_shard_epoch", "Rises with each new primary.", shard.epoch.0),
        ("nuthatch_shard_slots", "The slots of the shard.", view.topology.slots_of(shard.id).count() as u64),
        ("nuthatch_shard_members", "The primary and its replicas.", shard.members().count() as u64),
        (
            "nuthatch_shard_in_sync_members",
            "Members that hold every committed write.",
            shard.isr.len() as u64,
        ),
    ] {
        out.family(Kind::Gauge, name, help).sample(&[("shard", &id)], value);
    }
    let report = cluster.replication().report();
    let help = "At a primary: bytes of its log that a connected replica has not acknowledged.";
    let mut lag = out.family(Kind::Gauge, "nuthatch_replica_lag_bytes", help);
    for replica in &report.replicas {
        let Some(node) = view.topology.node(replica.node) else { continue };
        let labels = [("shard", &*id), ("replica", &*node.address.to_string())];
        lag.sample(&labels, report.offset.0.saturating_sub(replica.acked.0));
    }
}

fn migrations(out: &mut Exposition, cluster: &MetadataHandle, view: &View) {
    let topology = &view.topology;
    let planned: usize = rebalance::goal(topology, Scope::agreed(topology)).iter().map(Unit::len).sum();
    out.gauge("nuthatch_migration_planned_slots", "Slots that the planner has yet to start moving.", planned);
    let help = "Migrations that a fault aborted and that await a retry.";
    out.gauge("nuthatch_migrations_interrupted", help, topology.interrupted().count());
    let running = topology.migrations().iter().filter(|one| one.state == MigrationState::Syncing);
    let progress: Vec<_> = running.map(|one| cluster.migrations().get(one.id)).collect();
    let help = "Bytes that this node has sent or received in running migrations.";
    out.gauge("nuthatch_migration_transferred_bytes", help, progress.iter().map(|one| one.sent).sum::<u64>());
}
