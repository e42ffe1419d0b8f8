//! `/api/v1/cluster`: this node's topology, combined with what each member reports of itself.
//!
//! Fields are chosen one by one. The topology also holds the membership key and password hashes, which must not be shown.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nuthatch_cluster::rebalance::{self, Scope};
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::standby::pair::Role as PairRole;
use nuthatch_cluster::topology::{
    Grant, Migration, MigrationState, Node as Member, NodeState, Role, Shard, SlotRange, Topology,
};
use nuthatch_proto::rpc::{FailoverReport, NodeReport, StandbyReport};
use nuthatch_proto::slot::SLOT_COUNT;
use serde_json::{Value, json};

use super::{Answers, STANDALONE};
use crate::cluster::control::MetadataHandle;
use crate::ops::sentinel::master_name;
use crate::state::Node;
use crate::sys::clock;

const FAILOVERS_SHOWN: usize = 32;

/// By node id.
type Reports<'a> = BTreeMap<&'a str, &'a NodeReport>;

pub(super) fn describe(node: &Node, answers: &Answers, standby: Option<Value>) -> Value {
    let reports =
        answers.reports().filter_map(|(answer, report)| Some((&*answer.node, report.status.as_ref()?)));
    let reports: Reports<'_> = reports.collect();
    let mut body = match &node.cluster {
        Some(cluster) => clustered(cluster, &reports),
        None => standalone(node, answers, &reports),
    };
    let sentinel = &node.config.settings().sentinel;
    body["sentinel_master_name"] =
        (sentinel.port != 0 || sentinel.tls_port != 0).then(|| master_name(node)).into();
    body["standby"] = standby.into();
    body["time_ms"] = clock::to_wall(clock::now()).0.into();
    body["unreachable"] = answers.unreachable().into();
    body
}

/// The cluster's role in a standby pair. Only the standby knows the lag, and only if all its shards report.
pub(super) async fn standby(node: &Node) -> Option<Value> {
    let cluster = node.cluster.as_ref()?;
    let topology = cluster.topology();
    let pair = Some(topology.pair()).filter(|pair| pair.role != PairRole::None)?;
    let mut body = json!({ "role": pair.role.name(), "generation": pair.generation, "lag_seconds": null });
    if pair.role == PairRole::Standby {
        let answers = cluster.inspect_databases().await.into_iter();
        let reports =
            BTreeMap::from_iter(answers.filter_map(|(node, answer)| Some((node.id, answer.ok()?.standby?))));
        let mut owners = topology.shards().iter().filter(|shard| !topology.ranges_of(shard.id).is_empty());
        let lag = owners.try_fold(0, |lag, shard| Some(reports.get(&shard.primary.node)?.lag_ms.max(lag)));
        let total =
            |count: fn(&StandbyReport) -> u64| reports.values().map(count).fold(0, u64::saturating_add);
        body["lag_seconds"] = lag.map(|lag| lag as f64 / 1e3).into();
        body["incomplete_slots"] = total(|report| report.incomplete_slots).into();
        body["lost_slots"] = total(|report| report.lost_slots).into();
        body["links_down"] = total(|report| report.links_down).into();
    }
    Some(body)
}

fn standalone(node: &Node, answers: &Answers, reports: &Reports<'_>) -> Value {
    let member = json!({
        "id": STANDALONE,
        "address": answers.0.first().map(|answer| &answer.address),
        "role": if node.role.is_replica() { "replica" } else { "primary" },
        "zone": node.config.settings().cluster.zone,
        "in_sync": !node.role.is_replica() || node.role.is_linked(),
        "failed": false,
        "raft_role": null,
        "lag_bytes": null,
        "status": reports.get(STANDALONE).map(|report| status(report)),
    });
    let shard = json!({
        "id": STANDALONE, "epoch": 0, "offline": false, "slot_count": SLOT_COUNT,
        "slots": ranges(&[SlotRange::ALL]), "nodes": [member],
    });
    json!({
        "mode": "standalone", "node": STANDALONE, "state": "ok", "raft": null, "shards": [shard],
        "migrations": [], "planned_moves": [], "failovers": [],
    })
}

fn clustered(cluster: &MetadataHandle, reports: &Reports<'_>) -> Value {
    let view = cluster.view();
    let (topology, contact) = (&*view.topology, cluster.shared.raft.contact(&view));
    let leader = cluster.observed(&view).leader.filter(|_| contact == MetadataContact::Valid);
    // The oldest first, so that a new shard does not renumber the others.
    let mut shards: Vec<_> = topology.shards().iter().collect();
    shards.sort_by_key(|shard| shard.founded);
    let planned = rebalance::goal(topology, Scope::agreed(topology)).into_iter();
    let planned = planned.map(
        |unit| json!({ "from": unit.from.to_string(), "to": unit.to.to_string(), "slot_count": unit.len() }),
    );
    let proxy_nodes = topology
        .proxy_nodes()
        .map(|node| json!({ "id": node.id.to_string(), "address": node.address.to_string() }));
    json!({
        "mode": "cluster",
        "layout": topology.layout().name(),
        "node": view.me.to_string(),
        "state": if view.standing.is_cluster_ok(topology, contact) { "ok" } else { "fail" },
        "raft": {
            "term": view.term,
            "leader": leader.map(|leader| leader.to_string()),
            "has_leader": contact == MetadataContact::Valid,
            "applied_index": topology.applied().0,
        },
        "shards": shards.into_iter().map(|one| shard(topology, one, reports)).collect::<Value>(),
        "migrations": topology.migrations().iter().map(|one| migration(cluster, one, reports)).collect::<Value>(),
        "proxy_only_nodes": proxy_nodes.collect::<Value>(),
        "planned_moves": planned.collect::<Value>(),
        "failovers": failovers(reports),
    })
}

fn ranges(ranges: &[SlotRange]) -> Value {
    ranges.iter().map(|range| json!([range.first().number(), range.last().number()])).collect()
}

fn shard(topology: &Topology, shard: &Shard, reports: &Reports<'_>) -> Value {
    let slots = topology.ranges_of(shard.id);
    let members = shard.members().filter_map(|id| topology.node(id));
    json!({
        "id": shard.id.to_string(),
        "epoch": shard.epoch.0,
        "offline": shard.is_offline() || topology.awaits_copies(shard),
        "slot_count": slots.iter().map(|range| range.len()).sum::<usize>(),
        "slots": ranges(&slots),
        "nodes": members.map(|node| member(topology, shard, node, reports)).collect::<Value>(),
    })
}

fn member(topology: &Topology, shard: &Shard, node: &Member, reports: &Reports<'_>) -> Value {
    let (id, primary) = (node.id.to_string(), reports.get(&*shard.primary.node.to_string()));
    let lag =
        primary.and_then(|primary| primary.replicas.iter().find(|replica| replica.node[..] == node.id.0));
    let role = match (node.witness, shard.primary.node == node.id) {
        (true, _) => "witness",
        (false, true) => "primary",
        (false, false) => "replica",
    };
    let ports = topology.ports(node.id);
    let raft_role = match node.role {
        Role::Voter => "voter",
        Role::Learner => "learner",
        Role::Watcher => "watcher",
    };
    json!({
        "id": id,
        "address": node.address.to_string(),
        "proxy_port": ports.proxy,
        "tls_proxy_port": ports.tls_proxy,
        "sentinel_port": ports.sentinel,
        "tls_sentinel_port": ports.tls_sentinel,
        "role": role,
        "zone": node.profile.zone,
        "in_sync": shard.is_in_sync(Grant { node: node.id, incarnation: node.incarnation }),
        "failed": node.state == NodeState::Failed,
        "raft_role": raft_role,
        "lag_bytes": lag.map(|lag| lag.bytes),
        "status": reports.get(&*id).map(|report| status(report)),
    })
}

fn status(report: &NodeReport) -> Value {
    json!({
        "version": report.version,
        "uptime_seconds": report.uptime_seconds,
        "readiness": report.readiness,
        "clients": report.clients,
        "keys": report.keys,
        "memory_bytes": report.memory,
        "max_memory_bytes": report.max_memory,
        "compression_saved_bytes": report.compression_saved,
        "resident": report.resident.as_ref().map(|resident| json!({
            "limit_bytes": resident.limit,
            "data_bytes": resident.data,
            "backlog_bytes": resident.backlog,
            "buffers_bytes": resident.buffers,
            "reclaimable_bytes": resident.reclaimable,
            "overhead_bytes": resident.overhead,
        })),
    })
}

fn migration(cluster: &MetadataHandle, migration: &Migration, reports: &Reports<'_>) -> Value {
    let (state, reason) = match migration.state {
        MigrationState::Syncing => ("running", None),
        MigrationState::Committed | MigrationState::Done => ("done", None),
        MigrationState::Aborted(reason) => ("aborted", Some(reason.to_string())),
    };
    let mut sources = reports.values().flat_map(|report| &report.migrations);
    let progress = sources.find(|one| one.id == migration.id.0).map(|one| {
        json!({ "stage": one.stage, "keys": one.keys, "keys_sent": one.keys_sent, "bytes_sent": one.bytes_sent })
    });
    let times = cluster.migrations().get(migration.id);
    json!({
        "id": migration.id.0,
        "from": migration.from.to_string(),
        "to": migration.to.to_string(),
        "slots": ranges(&migration.slots),
        "slot_count": migration.slot_count(),
        "state": state,
        "reason": reason,
        "started_ms": times.begun.0,
        "changed_ms": times.changed.0,
        "progress": progress,
    })
}

/// Each failover as its first observer saw it, newest first. Together the members remember more than a restarted one.
fn failovers(reports: &Reports<'_>) -> Value {
    let mut all: Vec<&FailoverReport> = reports.values().flat_map(|report| &report.failovers).collect();
    all.sort_by_key(|one| (&one.shard, one.epoch, one.time_ms));
    all.dedup_by_key(|one| (&one.shard, one.epoch));
    all.sort_by_key(|one| Reverse(one.time_ms));
    let shown = all.into_iter().take(FAILOVERS_SHOWN);
    shown
        .map(|FailoverReport { time_ms, shard, epoch, from, to, planned }| {
            json!({ "time_ms": time_ms, "shard": shard, "epoch": epoch, "from": from, "to": to, "planned": planned })
        })
        .collect()
}
