//! `nuthatch doctor`: the risks of a deployment, each with its remedy.
//!
//! A check is a pure function of the survey. One finding lists all nodes that have the same problem.

mod cluster;
mod compression;
mod node;
mod options;
mod replicas;
mod size;
mod standby;

use std::borrow::Cow;
use std::fmt;

use serde::Serialize;

use crate::Error;
use crate::output::{Exit, Format, count};
use crate::session::{PeerLogin, Target};
use crate::survey::{Cluster, Node};

/// The arguments of `doctor`.
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    peer: PeerLogin,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// Data is unavailable, exposed or about to be lost.
    Critical,
    /// One more fault causes an outage or a loss.
    Warning,
    /// Often intended.
    Note,
}

#[derive(Debug, Clone, Serialize)]
struct Risk {
    /// A stable name, for scripts.
    check: &'static str,
    severity: Severity,
    problem: Cow<'static, str>,
    remedy: Cow<'static, str>,
}

/// A risk, and the test for whether a `T` has it.
struct Check<T> {
    risk: Risk,
    applies: fn(&T) -> bool,
}

const fn check<T>(
    check: &'static str,
    severity: Severity,
    problem: &'static str,
    remedy: &'static str,
    applies: fn(&T) -> bool,
) -> Check<T> {
    Check {
        risk: Risk { check, severity, problem: Cow::Borrowed(problem), remedy: Cow::Borrowed(remedy) },
        applies,
    }
}

#[derive(Debug, Serialize)]
struct Finding {
    #[serde(flatten)]
    risk: Risk,
    /// The affected nodes, or the primaries of the affected shards. Empty for the whole cluster.
    nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Report {
    findings: Vec<Finding>,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<Exit, Error> {
    let session = arguments.target.connect().await?;
    let mut cluster = Cluster::inspect(&session).await?;
    compression::estimate(&session, &mut cluster).await;
    let mut report = examine(&cluster);
    // These are notes, which come last.
    report.findings.extend(size::findings(&session).await);
    if cluster.standby_role().is_some() {
        report.findings.extend(standby::of_peer(arguments, session, &cluster).await);
        report.findings.sort_by_key(|finding| finding.risk.severity);
    }
    arguments.format.print(&report)?;
    Ok(match report.findings.first().map(|worst| worst.risk.severity) {
        Some(Severity::Critical) => Exit::Critical,
        Some(Severity::Warning) => Exit::Warning,
        Some(Severity::Note) | None => Exit::Success,
    })
}

fn finding<'a>(risk: Risk, nodes: impl Iterator<Item = &'a Node>) -> Option<Finding> {
    let nodes: Vec<_> = nodes.map(|node| node.address.clone()).collect();
    (!nodes.is_empty()).then_some(Finding { risk, nodes })
}

fn of_nodes(checks: &[Check<Node>], cluster: &Cluster) -> impl Iterator<Item = Finding> {
    checks
        .iter()
        .filter_map(|check| finding(check.risk.clone(), cluster.nodes().filter(|node| (check.applies)(node))))
}

fn examine(cluster: &Cluster) -> Report {
    let mut findings = Vec::new();
    if !cluster.is_standalone {
        let found = cluster::CLUSTER.iter().filter(|check| (check.applies)(cluster));
        findings.extend(found.map(|check| Finding { risk: check.risk.clone(), nodes: Vec::new() }));
        findings.extend(cluster::SHARD.iter().filter_map(|check| {
            finding(
                check.risk.clone(),
                cluster.owners().filter(|shard| (check.applies)(shard)).map(|shard| &shard.primary),
            )
        }));
    }
    findings.extend(of_nodes(node::NODE, cluster));
    findings.extend(of_nodes(standby::NODE, cluster).chain(standby::lag(cluster)));
    findings.extend(options::findings(cluster).chain(replicas::findings(cluster)));
    findings.extend(compression::findings(cluster));
    findings.sort_by_key(|finding| finding.risk.severity);
    Report { findings }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Finding { risk, nodes } in &self.findings {
            let severity = format!("{:?}", risk.severity).to_uppercase();
            writeln!(f, "{severity} {}: {}", risk.check, risk.problem)?;
            if !nodes.is_empty() {
                writeln!(f, "  At:     {}", nodes.join(", "))?;
            }
            writeln!(f, "  Remedy: {}\n", risk.remedy)?;
        }
        let of = |severity| self.findings.iter().filter(|finding| finding.risk.severity == severity).count();
        let (warnings, notes) = (count(of(Severity::Warning), "warning"), count(of(Severity::Note), "note"));
        writeln!(f, "{}, {warnings}, {notes}.", count(of(Severity::Critical), "critical risk"))
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_client::Frame;

    use super::*;
    use crate::survey::example;

    /// The checks that fire after `change`, in a cluster whose nodes are well configured.
    fn found(layout: &str, change: impl FnOnce(&mut Cluster)) -> String {
        let mut cluster = example(layout);
        for shard in &mut cluster.shards {
            for node in shard.replicas.iter_mut().chain([&mut shard.primary]) {
                node.info
                    .add(&Frame::bulk("maxmemory:100\nused_memory:10\nmaxclients:100\nnuthatch_version:1"));
                node.config.add(&Frame::bulk("appendonly:yes\nbind:*\nprotected-mode:yes"));
            }
        }
        change(&mut cluster);
        examine(&cluster).findings.iter().map(|finding| finding.risk.check).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn reservations_must_fit_what_the_data_may_take() {
        for (sizes, expected) in [("0 40 1 30%", ""), ("0 40 1 50%", "memory-limit-too-low")] {
            let checks = found("ab ca", |cluster| {
                let node = &mut cluster.shards[0].primary;
                node.info.add(&Frame::bulk(
                    "maxmemory:0\nmemory_limit:100\nmem_data_limit:80\nmaxmemory_policy:noeviction",
                ));
                node.config.add(&Frame::bulk(format!("database-reserved-memory:{sizes}")));
            });
            assert_eq!(checks, expected, "{sizes}");
        }
    }

    #[test]
    fn layouts_are_checked() {
        for (layout, expected) in [
            ("ab ca", ""),
            ("ab c", "no-replica"),
            ("aa bc", "one-zone"),
            ("ab ba", "few-zones"),
            ("-- --", "no-zones"),
            ("ab ca bc", "unassigned-slots"),
        ] {
            assert_eq!(found(layout, |_| ()), expected, "{layout}");
        }
        assert_eq!(found("ab ca", |c| c.shards[0].replicas[0].ip = "10.0.0.0".into()), "one-host");
        assert_eq!(
            found("ab ca", |c| c.shards[0].replicas[0].health = "loading".into()),
            "no-replica-in-sync"
        );
        assert_eq!(found("ab ca", |c| c.shards[0].primary.health = "fail".into()), "shard-down node-down");
        assert_eq!(found("ab ca", |c| c.info.add(&Frame::bulk("cluster_metadata_voters:1"))), "few-voters");
        assert_eq!(found("ab ca", |c| c.info.add(&Frame::bulk("cluster_metadata_leader:"))), "no-leader");
    }

    #[test]
    fn proxy_and_sentinel_ports_are_checked() {
        for (all, primary, expected) in [
            ("cluster_layout:single", "", "no-client-failover"),
            ("cluster_layout:single\nsentinel_port:1", "", ""),
            ("cluster_layout:single", "tls_sentinel_port:1", "few-sentinels"),
            ("sentinel_port:1", "", "sentinel-needs-proxy"),
            ("sentinel_port:1\ntls_proxy_port:2", "", ""),
            ("", "proxy_port:2", "partial-proxy"),
            ("sentinel_master_name:a", "sentinel_master_name:b", "mixed-master-names"),
        ] {
            let change = |cluster: &mut Cluster| {
                let shard = &mut cluster.shards[0];
                shard.replicas.iter_mut().for_each(|node| node.info.add(&Frame::bulk(all)));
                [all, primary].into_iter().for_each(|fields| shard.primary.info.add(&Frame::bulk(fields)));
            };
            assert_eq!(found("abc", change), expected, "{all} {primary}");
        }
    }

    #[test]
    fn nodes_are_checked() {
        for (fields, expected) in [
            ("maxmemory:0", "no-maxmemory"),
            ("maxmemory:50", "small-replica"),
            ("maxmemory:0\nmemory_limit:100\nmem_data_limit:80\nsystem_memory_limit:103", ""),
            ("maxmemory:0\nmemory_limit:90\nmem_data_limit:80", "small-replica"),
            ("memory_limit:200\nmem_data_limit:100\nsystem_memory_limit:150", "memory-limit-too-high"),
            ("system_memory_limit:105", "memory-limit-too-high"),
            ("memory_limit:110\nmem_data_limit:90", "memory-limit-too-low"),
            ("maxmemory:0\nmemory_limit:100\nmem_data_limit:40", "memory-limit-too-low"),
            ("memory_state:exhausted", "memory-exhausted"),
            ("mem_data:80\nmem_data_limit:85\nmaxmemory_policy:noeviction", "memory-full"),
            ("node_draining:1", "drained"),
            ("import_link_error:NOAUTH", "import-link-down"),
            ("import_link_error:x\nimport_halted:1", "import-halted"),
            ("standby_role:fenced", "standby-fenced"),
            ("standby_role:demoting", "standby-demoting"),
            ("standby_lost_slots:3\nstandby_links_down:0", "standby-lost-slots"),
            ("used_memory:95\nmaxmemory_policy:noeviction", "memory-full"),
            ("used_memory:95\nmaxmemory_policy:allkeys-lru", ""),
            ("used_memory:95\nmaxmemory_policy:noeviction\neviction_enabled:1", ""),
            ("memcached_port:1\neviction_enabled:0", "memcached-no-eviction"),
            ("memcached_port:1\neviction_enabled:1", ""),
            ("connected_clients:95", "clients-full"),
            ("aof_last_write_status:err", "disk-error"),
            ("appendonly:no\nsave:", "no-persistence replica-durability"),
            ("replica-priority:0", "no-failover"),
            ("nuthatch_version:2", "mixed-versions"),
            ("nuthatch_build:0123abcd", "mixed-versions"),
            ("enable-debug-command:yes", "debug-enabled"),
            ("cluster-writes-when-cut-off:yes", "writes-when-cut-off"),
            ("tls_server_cert_serial:1\ntls_server_cert_expires_in_seconds:0", "certificate-expired"),
            ("tls_ca_cert_serial:1\ntls_ca_cert_expires_in_seconds:60", "certificate-expiring"),
            ("tls_client_cert_serial:none\ntls_client_cert_expires_in_seconds:0", ""),
        ] {
            let change = |cluster: &mut Cluster| {
                let node = &mut cluster.shards[0].replicas[0];
                [&mut node.info, &mut node.config].into_iter().for_each(|all| all.add(&Frame::bulk(fields)));
            };
            assert_eq!(found("ab ca", change), expected, "{fields}");
        }
    }

    #[test]
    fn a_missing_password_is_critical_only_if_strangers_can_connect() {
        for (options, expected) in [
            ("protected-mode:yes", "no-password"),
            ("protected-mode:no\nbind:127.0.0.1 -::1", "no-password"),
            ("protected-mode:no", "open-to-network"),
        ] {
            let change = |cluster: &mut Cluster| {
                cluster.shards[0].primary.is_open = Some(true);
                cluster.shards[0].primary.config.add(&Frame::bulk(options));
            };
            assert_eq!(found("ab ca", change), expected, "{options}");
        }
    }
}
