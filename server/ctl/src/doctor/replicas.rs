//! The replicas that would keep other keys than their primary after a failover. `small-replica` covers `maxmemory`.

use std::collections::BTreeMap;

use super::{Finding, Risk, Severity};
use crate::retention::{self, Topic};
use crate::survey::Cluster;

/// Replicas often persist differently on purpose.
const CHECKS: [(Topic, &str, Severity); 2] = [
    (Topic::Eviction, "replica-eviction", Severity::Warning),
    (Topic::Durability, "replica-durability", Severity::Note),
];

/// One finding for each set of differences.
pub(super) fn findings(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for shard in cluster.owners() {
        for replica in &shard.replicas {
            let differences = retention::of_nodes(&[&shard.primary], &[replica]);
            for (topic, check, severity) in CHECKS {
                if let Some(list) = retention::list(differences.iter().filter(|found| found.topic == topic)) {
                    nodes.entry((check, severity, list)).or_default().push(replica.address.clone());
                }
            }
        }
    }
    nodes.into_iter().map(|((check, severity, list), nodes)| {
        let problem = format!("A failover would change which keys survive. At a replica, {list}.").into();
        let remedy =
            "Configure all nodes of a shard alike. CONFIG SET changes these options on one node only.".into();
        Finding { risk: Risk { check, severity, problem, remedy }, nodes }
    })
}
