//! `nuthatch status`: the cluster on one screen.

use std::fmt;

use indicatif::HumanBytes;
use serde::Serialize;

use crate::Error;
use crate::output::{Exit, Format, count, table};
use crate::session::Target;
use crate::slots::{self, Range};
use crate::survey::{Cluster, Migration, Node, Shard};

/// The arguments of `status`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    format: Format,
}

#[derive(Serialize)]
struct Report<'a> {
    /// `ok`, `degraded` or `down`.
    state: &'static str,
    mode: &'static str,
    /// `sharded` or `single`; none for a standalone server.
    layout: Option<&'static str>,
    sentinel_master_name: Option<&'a str>,
    standby_role: Option<&'a str>,
    standby_lag_seconds: Option<f64>,
    unserved_slots: usize,
    leader: Option<&'a str>,
    voters: Option<u32>,
    cluster_version: Option<u32>,
    shards: Vec<ShardStatus<'a>>,
    migrations: Vec<&'a Migration>,
    #[serde(skip)]
    cluster: &'a Cluster,
}

#[derive(Serialize)]
struct ShardStatus<'a> {
    slots: &'a [Range],
    nodes: Vec<NodeStatus<'a>>,
}

#[derive(Serialize)]
struct NodeStatus<'a> {
    id: &'a str,
    address: &'a str,
    role: &'static str,
    health: &'a str,
    error: Option<&'a str>,
    zone: Option<&'a str>,
    lag_bytes: Option<u64>,
    keys: Option<u64>,
    used_memory: Option<u64>,
    maxmemory: Option<u64>,
    memory_limit: Option<u64>,
    mem_data: Option<u64>,
    mem_data_limit: Option<u64>,
    clients: Option<u64>,
    ops_per_sec: Option<u64>,
    version: Option<&'a str>,
    build: Option<&'a str>,
    proxy_port: Option<u16>,
    tls_proxy_port: Option<u16>,
    sentinel_port: Option<u16>,
    tls_sentinel_port: Option<u16>,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let cluster = Cluster::inspect(&arguments.target.connect().await?).await?;
    let (report, exit) = report(&cluster);
    arguments.format.print(&report)?;
    Ok(exit)
}

fn report(cluster: &Cluster) -> (Report<'_>, Exit) {
    let down = cluster.shards.iter().filter(|shard| !shard.primary.is_online());
    let unserved_slots =
        cluster.unassigned_slots() + down.map(|shard| slots::count(&shard.slots)).sum::<usize>();
    let is_cut_off = |node: &Node| {
        node.info.is("master_link_status", "down")
            || node.info.is("standby_role", "fenced")
            || ["standby_links_down", "standby_lost_slots"]
                .iter()
                .any(|name| node.info.number::<u64>(name) > Some(0))
    };
    let (state, exit) = if unserved_slots > 0 || cluster.info.is("cluster_state", "fail") {
        ("down", Exit::Critical)
    } else if cluster.nodes().any(|node| !node.is_online() || is_cut_off(node)) {
        ("degraded", Exit::Warning)
    } else {
        ("ok", Exit::Success)
    };
    let shards = cluster.shards.iter().map(|shard| ShardStatus {
        slots: &shard.slots,
        nodes: shard.nodes().map(|node| NodeStatus::new(shard, node)).collect(),
    });
    let report = Report {
        state,
        mode: if cluster.is_standalone { "standalone" } else { "cluster" },
        layout: (!cluster.is_standalone).then(|| if cluster.is_single() { "single" } else { "sharded" }),
        sentinel_master_name: cluster.nodes().find_map(|node| node.info.get("sentinel_master_name")),
        standby_role: cluster.standby_role(),
        standby_lag_seconds: cluster.standby_lag(),
        unserved_slots,
        leader: cluster.info.get("cluster_metadata_leader").filter(|id| !id.is_empty()),
        voters: cluster.info.number("cluster_metadata_voters"),
        cluster_version: cluster.info.number("cluster_version"),
        shards: shards.collect(),
        migrations: cluster.migrations.iter().filter(|migration| migration.is_running()).collect(),
        cluster,
    };
    (report, exit)
}

impl<'a> NodeStatus<'a> {
    fn new(shard: &Shard, node: &'a Node) -> Self {
        let (is_replica, answers) = (node.id != shard.primary.id, node.error.is_none());
        let follows_redis = node.id.is_empty() && node.info.is("role", "slave");
        let [[proxy_port, tls_proxy_port], [sentinel_port, tls_sentinel_port]] =
            ["proxy", "sentinel"].map(|kind| node.ports(kind));
        Self {
            id: &node.id,
            address: &node.address,
            role: match () {
                () if is_replica || follows_redis => "replica",
                () if node.is_witness() => "witness",
                () => "primary",
            },
            health: match node.health.as_str() {
                "fail" => "failed",
                _ if !answers => "unreachable",
                "online" if node.is_draining() => "draining",
                health => health,
            },
            error: node.error.as_deref(),
            zone: node.zone.as_deref(),
            lag_bytes: (is_replica && answers).then(|| shard.primary.offset.saturating_sub(node.offset)),
            keys: answers.then(|| node.info.keys()),
            used_memory: node.info.number("used_memory"),
            maxmemory: node.info.number("maxmemory").filter(|&limit| limit > 0),
            memory_limit: node.info.number("memory_limit").filter(|&limit| limit > 0),
            mem_data: node.data_bytes(),
            mem_data_limit: node.data_limit(),
            clients: node.info.number("connected_clients"),
            ops_per_sec: node.info.number("instantaneous_ops_per_sec"),
            version: node.info.get("nuthatch_version"),
            build: node.info.get("nuthatch_build"),
            proxy_port,
            tls_proxy_port,
            sentinel_port,
            tls_sentinel_port,
        }
    }

    fn row(&self, slots: Option<&[Range]>) -> [String; 14] {
        let number = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
        let bytes = |value: Option<u64>| value.map(|value| HumanBytes(value).to_string()).unwrap_or_default();
        let ports = |plain: Option<u16>, tls: Option<u16>| {
            let both = [plain.map(|port| port.to_string()), tls.map(|port| format!("{port}/tls"))];
            both.into_iter().flatten().collect::<Vec<_>>().join(",")
        };
        let share = self
            .mem_data
            .zip(self.mem_data_limit)
            .map(|(used, max)| used.saturating_mul(100).checked_div(max).unwrap_or(100));
        [
            format!("{}{}", if slots.is_some() { "" } else { "  " }, self.address),
            self.id.chars().take(8).collect(),
            self.role.to_owned(),
            self.health.to_owned(),
            self.zone.unwrap_or_default().to_owned(),
            slots.map(|ranges| slots::count(ranges).to_string()).unwrap_or_default(),
            number(self.keys),
            bytes(self.used_memory) + &share.map(|share| format!(" ({share}%)")).unwrap_or_default(),
            number(self.clients),
            number(self.ops_per_sec),
            bytes(self.lag_bytes),
            ports(self.proxy_port, self.tls_proxy_port),
            ports(self.sentinel_port, self.tls_sentinel_port),
            self.version.into_iter().chain(self.build).collect::<Vec<_>>().join("+"),
        ]
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = self.cluster;
        if cluster.is_standalone {
            writeln!(f, "Standalone server: {}\n", self.state)?;
        } else {
            let (shards, nodes) =
                (count(cluster.owners().count(), "shard"), count(cluster.nodes().count(), "node"));
            let slots = match self.unserved_slots {
                0 => "all slots served".to_owned(),
                unserved => format!("{} not served", count(unserved, "slot")),
            };
            let shards = if cluster.is_single() { "single layout" } else { &shards };
            writeln!(f, "Cluster {}: {shards}, {nodes}, {slots}", self.state)?;
            self.sentinel_master_name
                .iter()
                .try_for_each(|name| writeln!(f, "Sentinel master name: {}", name.escape_debug()))?;
            if let Some(role) = self.standby_role {
                let lag = self.standby_lag_seconds.map(|lag| format!(", lag {lag:.3} s")).unwrap_or_default();
                writeln!(f, "Standby role: {role}{lag}")?;
            }
            if let Some(count) = cluster.info.get("cluster_proxy_only_nodes") {
                writeln!(f, "Proxy-only nodes: {}", count.escape_debug())?;
            }
            let leader = self.leader.map_or("none", |id| cluster.address_of(id));
            writeln!(f, "Raft leader: {leader}, {}\n", count(self.voters.unwrap_or(0) as usize, "voter"))?;
        }
        let header = [
            "ADDRESS", "ID", "ROLE", "HEALTH", "ZONE", "SLOTS", "KEYS", "MEMORY", "CLIENTS", "OPS/S", "LAG",
            "PROXY", "SENTINEL", "VERSION",
        ];
        let mut rows = vec![header.map(str::to_owned)];
        for shard in &self.shards {
            rows.extend(
                shard.nodes.iter().enumerate().map(|(n, node)| node.row((n == 0).then_some(shard.slots))),
            );
        }
        table(f, &rows)?;
        writeln!(f)?;
        for node in cluster.nodes() {
            node.error.iter().try_for_each(|error| writeln!(f, "{}: {error}", node.address))?;
            if let Some(error) = node.info.get("cluster_join_error") {
                writeln!(f, "{} has not joined: {error}", node.address)?;
            }
        }
        self.migrations.iter().try_for_each(|Migration { from, to, slots, state, .. }| {
            let (from, to) = (cluster.address_of(from), cluster.address_of(to));
            writeln!(f, "Moving slots {} from {from} to {to}: {state}", slots::summary(slots))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::example;

    #[test]
    fn the_percentage_is_of_what_the_data_may_take() {
        for (info, expected) in [
            ("used_memory:60\nmemory_limit:100\nmem_data:45\nmem_data_limit:50", "60 B (90%)"),
            ("used_memory:60\nmaxmemory:100", "60 B (60%)"),
        ] {
            let mut cluster = example("a");
            cluster.shards[0].primary.info.add(&nuthatch_client::Frame::bulk(info));
            let text = report(&cluster).0.to_string();
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_lost_replica_degrades_and_a_lost_primary_is_down() {
        let mut cluster = example("ab ab");
        assert_eq!(report(&cluster).1, Exit::Success);
        cluster.shards[0].replicas[0].error = Some("refused".to_owned());
        assert_eq!(report(&cluster).1, Exit::Warning);
        cluster.shards[1].primary.health = "fail".to_owned();
        let (report, exit) = report(&cluster);
        let expected = "\
Cluster down: 2 shards, 4 nodes, 8192 slots not served
Raft leader: 10.0.0.0:7000, 3 voters

ADDRESS          ID      ROLE     HEALTH       ZONE  SLOTS  KEYS  LAG
10.0.0.0:7000    abcd00  primary  online       a     8192   0
  10.0.0.1:7000  abcd01  replica  unreachable  b
10.0.1.0:7000    abcd10  primary  failed       a     8192   0
  10.0.1.1:7000  abcd11  replica  online       b            0     0 B

10.0.0.1:7000: refused
";
        assert_eq!((report.to_string().as_str(), exit), (expected, Exit::Critical));
    }
}
