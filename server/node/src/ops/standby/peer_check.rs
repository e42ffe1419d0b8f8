//! Asks the peer whether it was promoted while this cluster was down or out of its reach.
//!
//! A promoted cluster tells its peer, but only once a second and at the addresses that it knows. So a node of an active
//! cluster asks before its first write, and again whenever no standby follows it. A silent peer holds writes up only for
//! [`TIMEOUT`], because the loss of the standby's region must not stop the active one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::standby::pair::{Pair, Role};
use nuthatch_cluster::standby::refusal::generation_in_refusal;
use nuthatch_cluster::topology::{Property, Topology};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{RETRY, link, unix_ms};
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::effects::standby::PeerCheck;
use crate::state::Node;

const TIMEOUT: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the role or the registration changes.
pub(super) async fn run(node: &Arc<Node>, cluster: &MetadataHandle, pair: Pair, is_registered: bool) {
    let passed = if is_registered { PeerCheck::Passed } else { PeerCheck::PassedFor(pair) };
    if !matches!(pair.role, Role::Active | Role::Demoting) {
        return set(node, passed).await;
    }
    let mut is_first = node.effects.standby.awaits_peer(&pair);
    let fenced = loop {
        if !is_first {
            set(node, passed).await;
            sleep(INTERVAL).await;
        }
        let view = cluster.view();
        if is_first || lacks_standby(node, &view) {
            match peer_generation(node, &view.topology).await.map(|peer| pair.fence(peer, unix_ms())) {
                Ok(Some(fenced)) => break fenced,
                Err(error) if is_first => {
                    tracing::warn!(error, "Taking writes without knowing whether the standby was promoted");
                }
                Ok(None) | Err(_) => {}
            }
        }
        is_first = false;
    };
    tracing::warn!(
        generation = fenced.generation,
        "Refusing writes: the peer cluster is in a later generation"
    );
    // The commit needs a majority, which this node's writes may not.
    set(node, PeerCheck::Pending).await;
    while cluster.commit(vec![Property::Pair(fenced).into()]).await.is_err() {
        sleep(RETRY).await;
    }
}

async fn set(node: &Arc<Node>, check: PeerCheck) {
    let before = std::mem::replace(&mut *node.effects.standby.peer_check.lock(), check);
    if before != check && node.effects.is_paired() {
        let node = Arc::clone(node);
        let _ = spawn_blocking(move || node.effects.review_pair(&node.engine)).await;
    }
}

/// Whether this node takes writes, or may soon, and no link shows that the peer still follows.
fn lacks_standby(node: &Node, view: &View) -> bool {
    let shard = view.topology.shard_of(view.me).filter(|shard| view.topology.has_slots(shard.id));
    node.effects.standby.senders.load(Ordering::Relaxed) == 0
        && shard
            .is_some_and(|shard| shard.primary.node == view.me || shard.is_offline() || !view.is_registered())
}

/// The highest that any of the peer's nodes tells in time. The first to answer may have an old topology.
async fn peer_generation(node: &Node, topology: &Topology) -> Result<u64, String> {
    let mut attempts = Vec::new();
    for address in link::seeds(topology).1 {
        attempts.push(async move {
            match timeout(TIMEOUT, link::ask(node, topology, address)).await {
                Ok(Ok(_)) => Ok(topology.pair().generation),
                Ok(Err(error)) => {
                    generation_in_refusal(&error.to_string()).ok_or_else(|| format!("{address}: {error}"))
                }
                Err(_) => Err(format!("{address}: timed out")),
            }
        });
    }
    let best = join_all(attempts).await.into_iter().max_by_key(|answer| answer.as_ref().ok().copied());
    best.unwrap_or_else(|| Err("no address of the peer is stored".to_owned()))
}
