//! What `value-compression` would save, and the nodes that lack it while others have it.

use std::time::Duration;

use indicatif::HumanBytes;
use tokio::time::{sleep, timeout};

use super::{Finding, Risk, Severity, finding};
use crate::session::Session;
use crate::survey::{Cluster, Node};

const POLL_EVERY: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(5);
/// A saving is reported from this part of a node's memory on.
const NOTABLE: u64 = 10;

/// Values stay compressed after the option is turned off.
pub(super) fn is_used(cluster: &Cluster) -> bool {
    cluster
        .owners()
        .any(|shard| is_on(&shard.primary) || shard.primary.info.number::<u64>("compressed_values") > Some(0))
}

fn is_on(node: &Node) -> bool {
    node.info.is("value_compression", "yes")
}

pub(super) fn lacking(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    cluster.nodes().filter(|node| node.error.is_none() && !node.is_witness() && !is_on(node))
}

/// Adds the estimates to the INFO of the primaries. Each samples in the background, and a late one is left out.
pub(super) async fn estimate(session: &Session, cluster: &mut Cluster) {
    let primaries = cluster.shards.iter_mut().map(|shard| &mut shard.primary);
    let mut pending: Vec<_> = primaries.filter(|node| node.info.is("value_compression", "no")).collect();
    let poll = async {
        while !pending.is_empty() {
            sleep(POLL_EVERY).await;
            for node in &mut pending {
                let reply = session.reads.command_at(&node.address, &["INFO", "compressibility"]).await;
                reply.iter().for_each(|info| node.info.add(info));
            }
            pending.retain(|node| node.info.is("compression_estimate_pending", "1"));
        }
    };
    let _ = timeout(TIMEOUT, poll).await;
}

pub(super) fn findings(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let missing = Risk {
        check: "compression-missing",
        severity: Severity::Warning,
        problem: "A primary compresses its values, but these nodes lack `value-compression`. The data may not fit there after a \
                  failover, migration or restart.".into(),
        remedy: "Set `value-compression yes` on every node.".into(),
    };
    let saving = |node: &Node| {
        let bytes = node.info.number::<u64>("compression_estimated_saving_bytes")?;
        (bytes > node.info.number::<u64>("used_memory")? / NOTABLE).then_some(bytes)
    };
    let total = HumanBytes(cluster.nodes().filter_map(saving).fold(0, u64::saturating_add));
    let compressible = Risk {
        check: "compressible",
        severity: Severity::Note,
        problem: format!(
            "By a sample of the values, compression would save about {total} on these primaries."
        )
        .into(),
        remedy:
            "Set `value-compression yes` on every node. Writes and reads of cold values then take more CPU."
                .into(),
    };
    let missing = finding(missing, lacking(cluster)).filter(|_| is_used(cluster));
    missing.into_iter().chain(finding(compressible, cluster.nodes().filter(|node| saving(node).is_some())))
}
