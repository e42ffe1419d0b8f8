//! The checks of the whole cluster and of each shard that owns slots.

use std::collections::BTreeSet;

use super::Severity::{Critical, Note, Warning};
use super::{Check, check};
use crate::slots;
use crate::survey::{Cluster, Node, Shard};

fn distinct<T: Ord>(items: impl Iterator<Item = T>) -> usize {
    items.collect::<BTreeSet<_>>().len()
}

fn machine(node: &Node) -> &str {
    node.info.get("machine").filter(|name| !name.is_empty()).unwrap_or(&node.ip)
}

fn any_has_port(cluster: &Cluster, kind: &str) -> bool {
    cluster.nodes().any(|node| node.has_port(kind))
}

/// Whether a node that holds data answers, and has no such port.
fn any_lacks_port(cluster: &Cluster, kind: &str) -> bool {
    cluster.nodes().any(|node| node.error.is_none() && !node.is_witness() && !node.has_port(kind))
}

pub(super) const CLUSTER: &[Check<Cluster>] = &[
    check(
        "no-leader",
        Critical,
        "The metadata group has no leader, so there is no failover and no change of topology.",
        "Start the missing nodes. If they are gone for good, run `nuthatch recover`.",
        |cluster| cluster.info.is("cluster_metadata_leader", ""),
    ),
    check(
        "metadata-rolled-back",
        Critical,
        "The metadata was rolled back: committed changes were lost, as after restoring a voter from an old disk image.",
        "Check users, libraries, settings and slots, and repeat what is missing. Then send CLUSTER RECOVER DISMISS.",
        |cluster| cluster.nodes().any(|node| node.info.is("metadata_rolled_back", "1")),
    ),
    check(
        "data-rolled-back",
        Critical,
        "A shard has lost writes that one of its replicas had. The replica saved them in a rollback file, which its log names.",
        "Restore what you need from that file with `nuthatch restore`, then move it away.",
        |cluster| cluster.nodes().any(|node| node.info.is("rollback_file_present", "1")),
    ),
    check(
        "import-halted",
        Critical,
        "An import has stopped, so its shard neither follows the source nor takes writes.",
        "Read import_link_error in INFO replication at the shard's primary.",
        |cluster| cluster.nodes().any(|node| node.info.is("import_halted", "1")),
    ),
    check(
        "unassigned-slots",
        Critical,
        "Some slots have no owner.",
        "In a new cluster run `nuthatch rebalance`, otherwise `redis-cli --cluster fix`.",
        // A rebalance would turn a node that has yet to join into a cluster of its own.
        |cluster| {
            cluster.unassigned_slots() > 0
                && cluster.nodes().all(|node| node.info.get("cluster_join_error").is_none())
        },
    ),
    check(
        "import-link-down",
        Warning,
        "An import cannot reach its source or log in there, and its shard takes no writes meanwhile.",
        "Read import_link_error in INFO replication at the shard's primary.",
        |cluster| {
            cluster.nodes().any(|node| {
                node.info.get("import_link_error").is_some() && !node.info.is("import_halted", "1")
            })
        },
    ),
    check(
        "few-voters",
        Warning,
        "There are fewer than 3 voters, so losing one node can stop all failovers.",
        "Run at least 3 nodes. One started with `--witness yes` holds no data.",
        |cluster| cluster.info.number("cluster_metadata_voters").is_some_and(|voters: u32| voters < 3),
    ),
    check(
        "few-zones",
        Warning,
        "The nodes are in 2 zones, so losing one of them can take the majority of voters with it.",
        "Add a node, or a witness, in a third zone.",
        |cluster| distinct(cluster.nodes().filter_map(|node| node.zone.as_ref())) == 2,
    ),
    check(
        "migration-failing",
        Warning,
        "The latest slot migration failed.",
        "CLUSTER GETSLOTMIGRATIONS gives the reason. The cluster retries until it is cancelled.",
        |cluster| cluster.migrations.first().is_some_and(|latest| latest.state == "failed"),
    ),
    check(
        "few-sentinels",
        Warning,
        "Fewer than 3 nodes have a Sentinel port, so clients may find none after a failure.",
        "Set `sentinel-port` on every node.",
        |cluster| {
            let possible = cluster.nodes().filter(|node| node.error.is_some() || node.has_port("sentinel"));
            any_has_port(cluster, "sentinel") && possible.count() < 3
        },
    ),
    check(
        "mixed-master-names",
        Warning,
        "The Sentinel ports answer for different master names.",
        "Give all nodes the same `sentinel-master-name`.",
        |cluster| distinct(cluster.nodes().filter_map(|node| node.info.get("sentinel_master_name"))) > 1,
    ),
    check(
        "sentinel-needs-proxy",
        Warning,
        "A sharded cluster sends Sentinel clients to a proxy port, and some nodes have none.",
        "Set `proxy-port` on every node.",
        |cluster| {
            !cluster.is_single() && any_has_port(cluster, "sentinel") && any_lacks_port(cluster, "proxy")
        },
    ),
    check(
        "partial-proxy",
        Note,
        "Only some nodes have a proxy port.",
        "Set `proxy-port` on every node that plain clients or their load balancer can reach.",
        |cluster| any_has_port(cluster, "proxy") && any_lacks_port(cluster, "proxy"),
    ),
    check(
        "no-client-failover",
        Note,
        "The single layout has no proxy or Sentinel port, so plain clients do not follow a failover.",
        "Set `proxy-port` or `sentinel-port` on every node.",
        |cluster| {
            cluster.is_single() && !any_has_port(cluster, "proxy") && !any_has_port(cluster, "sentinel")
        },
    ),
    check(
        "no-zones",
        Note,
        "Some nodes have no zone, so the cluster cannot keep their shards' copies apart.",
        "Set `availability-zone` on every node.",
        |cluster| cluster.nodes().any(|node| node.zone.is_none()),
    ),
    check(
        "mixed-versions",
        Note,
        "The nodes run different releases or builds.",
        "Finish the rolling upgrade.",
        |cluster| {
            let infos = cluster.nodes().map(|node| &node.info);
            distinct(
                infos.filter_map(|info| Some((info.get("nuthatch_version")?, info.get("nuthatch_build")))),
            ) > 1
        },
    ),
    check(
        "unbalanced",
        Note,
        "For its weight, a shard has over 1.5 times as many slots as another.",
        "Run `nuthatch rebalance`, unless slots were moved on purpose.",
        |cluster| {
            let shards = cluster
                .shards
                .iter()
                .filter(|shard| shard.primary.is_online() && !shard.primary.is_witness());
            let sizes = shards.filter_map(|shard| {
                (slots::count(&shard.slots) * 1000)
                    .checked_div(shard.primary.info.number("shard_weight").unwrap_or(100))
            });
            sizes.clone().max().zip(sizes.min()).is_some_and(|(most, fewest)| most * 2 > fewest * 3)
        },
    ),
];

pub(super) const SHARD: &[Check<Shard>] = &[
    check(
        "shard-down",
        Critical,
        "A shard has no serving primary.",
        "Start its nodes, or run `nuthatch failover --force`. If no in-sync copy is left, see CLUSTER ACCEPT-COPY.",
        |shard| !shard.primary.is_online(),
    ),
    check(
        "below-min-insync",
        Critical,
        "A shard has fewer in-sync copies than `cluster-min-insync`, so it refuses `insync` writes.",
        "Add or repair replicas, or lower the option.",
        |shard| {
            let copies = shard.nodes().filter(|node| node.is_online()).count();
            shard.primary.config.number("cluster-min-insync").is_some_and(|needed: usize| copies < needed)
        },
    ),
    check(
        "no-replica",
        Warning,
        "A shard has no replica, so its slots are down whenever its primary is.",
        "Set `cluster-replicas` and start another node with `--join`, or send CLUSTER REPLICATE to an empty node.",
        |shard| shard.replicas.is_empty(),
    ),
    check(
        "few-replicas",
        Warning,
        "A shard has fewer in-sync replicas than `cluster-replicas`.",
        "Wait for a resync, start the missing nodes or add new ones with `--join`, or lower the option.",
        |shard| {
            let replicas = shard.replicas.iter().filter(|node| node.is_online()).count();
            // Other checks name a shard that has none.
            shard
                .primary
                .info
                .number("cluster_wanted_replicas")
                .is_some_and(|wanted: usize| (1..wanted).contains(&replicas))
        },
    ),
    check(
        "surplus-replicas",
        Note,
        "A shard has more replicas than `cluster-replicas`, as when nodes are missing for another shard.",
        "Start the missing nodes, raise the option, or run `nuthatch remove`.",
        |shard| {
            let (info, replicas) =
                (&shard.primary.info, shard.replicas.iter().filter(|node| node.is_online()).count());
            let wanted = info
                .number::<usize>("cluster_wanted_replicas")
                .filter(|_| !info.is("cluster_layout", "single"));
            wanted.is_some_and(|wanted| (1..replicas).contains(&wanted))
        },
    ),
    check(
        "no-replica-in-sync",
        Warning,
        "No replica of a shard is in sync, so none can take over.",
        "Wait for the resync, or start the replica if it is down.",
        |shard| !shard.replicas.is_empty() && !shard.replicas.iter().any(Node::is_online),
    ),
    check(
        "no-failover",
        Warning,
        "No replica of a shard may be promoted automatically.",
        "On one replica, set `cluster-replica-no-failover no` and a `replica-priority` above 0.",
        |shard| !shard.replicas.is_empty() && !shard.replicas.iter().any(Node::may_be_elected),
    ),
    check(
        "one-zone",
        Warning,
        "All copies of a shard are in one zone.",
        "Give the shard a replica in another zone.",
        |shard| {
            let zones = distinct(shard.nodes().map(|node| &node.zone));
            !shard.replicas.is_empty() && shard.primary.zone.is_some() && zones == 1
        },
    ),
    check(
        "one-host",
        Warning,
        "All copies of a shard are on one machine.",
        "Give the shard a replica on another machine.",
        |shard| !shard.replicas.is_empty() && distinct(shard.nodes().map(machine)) == 1,
    ),
    check(
        "small-replica",
        Warning,
        "A replica has a lower memory limit than its primary, so a failover would evict keys or refuse writes.",
        "Give all nodes of a shard the same `maxmemory` and `memory-limit`.",
        |shard| {
            let smallest = shard.replicas.iter().filter_map(Node::memory_limit).min();
            shard.primary.memory_limit().zip(smallest).is_some_and(|(own, other)| other < own)
        },
    ),
];
