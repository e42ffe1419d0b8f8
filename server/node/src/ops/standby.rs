//! Does what the cluster's standby role asks of this node.
//!
//! A standby's primaries follow the active cluster, and empty their incomplete slots once it is writable. The metadata
//! leader aborts an abandoned switchover, and tells the peer of a forced promotion. The nodes of an active cluster ask
//! the peer whether they have missed one.

mod coalesce;
mod follower;
mod link;
mod peer_check;
mod source_clock;
pub(crate) mod status;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::standby::pair::{DEMOTION_TIMEOUT_MS, Pair, Role};
use nuthatch_cluster::topology::Property;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::cluster::replication::standby::{LocalPrimary, own_shard};
use crate::state::Node;
use crate::sys::clock;

/// How long either side of a link waits for the other.
pub(crate) const LINK_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(1);
const EMPTY_RETRY: Duration = Duration::from_millis(10);

/// The time of checkpoints and roles.
pub(crate) fn unix_ms() -> u64 {
    clock::to_wall(clock::now()).0
}

/// Runs on the main thread until the node ends.
pub(crate) async fn run(node: Arc<Node>, cluster: MetadataHandle) {
    let as_primary = |view: &View| Some((view.topology.pair(), own_shard(view)?, node.engine.is_frozen()));
    let as_leader = |view: &View| view.leads.then(|| view.topology.pair());
    let as_member = |view: &View| Some((view.topology.pair(), view.is_registered()));
    let (node, cluster) = (&node, &cluster);
    tokio::join!(
        for_each_state(cluster, as_primary, |(pair, shard, _)| async move {
            if pair.role == Role::Standby {
                follower::run(node, cluster, pair, shard).await;
            } else if pair.role != Role::Fenced {
                tokio::join!(store_epoch(node, cluster, pair), empty_incomplete(node, cluster, pair));
            }
        }),
        for_each_state(cluster, as_leader, |pair| lead(node, cluster, pair)),
        for_each_state(cluster, as_member, |(pair, is_registered)| peer_check::run(
            node,
            cluster,
            pair,
            is_registered
        )),
    );
}

/// Runs `work` for each state, and cancels it when the state changes.
async fn for_each_state<S: Copy + PartialEq, F: Future<Output = ()>>(
    cluster: &MetadataHandle,
    state_of: impl Fn(&View) -> Option<S>,
    work: impl Fn(S) -> F,
) {
    let mut views = cluster.subscribe();
    loop {
        let state = state_of(&views.borrow_and_update());
        let working = async {
            if let Some(state) = state {
                work(state).await;
            }
        };
        let is_done = tokio::select! {
            () = working => true,
            _ = views.wait_for(|view| state_of(view) != state) => false,
        };
        if is_done && views.changed().await.is_err() {
            return pending().await;
        }
    }
}

async fn store_epoch(node: &Arc<Node>, cluster: &MetadataHandle, pair: Pair) {
    let attempt = || {
        let node = Arc::clone(node);
        let view = cluster.view();
        spawn_blocking(move || LocalPrimary::new(&node.engine, &node.effects, &view)?.store_epoch())
    };
    while pair.role != Role::None && matches!(attempt().await, Ok(None)) {
        sleep(EMPTY_RETRY).await;
    }
}

async fn empty_incomplete(node: &Arc<Node>, cluster: &MetadataHandle, pair: Pair) {
    while node.engine.is_frozen() {
        let (node, view) = (Arc::clone(node), cluster.view());
        let _ = spawn_blocking(move || {
            let primary = LocalPrimary::new(&node.engine, &node.effects, &view)
                .filter(|_| view.topology.pair() == pair);
            match primary.and_then(|primary| primary.exclusively(|| primary.empty_incomplete(&node.pubsub))) {
                None | Some(Ok(0)) => {}
                Some(Ok(slots)) => {
                    tracing::warn!(slots, "Emptied the slots whose standby copy was incomplete")
                }
                Some(Err(error)) => {
                    tracing::error!(%error, "Cannot empty the slots whose standby copy is incomplete")
                }
            }
            node.effects.review_pair(&node.engine);
        })
        .await;
        sleep(EMPTY_RETRY).await;
    }
}

async fn lead(node: &Node, cluster: &MetadataHandle, pair: Pair) {
    if pair.must_fence || pair.role == Role::Fenced {
        while !link::announce(node, &cluster.topology()).await {
            sleep(RETRY).await;
        }
    }
    let next = if pair.must_fence {
        pair.peer_fenced()
    } else if let Some(active) = pair.abort(unix_ms() + DEMOTION_TIMEOUT_MS) {
        sleep(Duration::from_millis(DEMOTION_TIMEOUT_MS)).await;
        tracing::warn!("Aborting a switchover that was not finished in time");
        active
    } else {
        return;
    };
    while cluster.commit(vec![Property::Pair(next).into()]).await.is_err() {
        sleep(RETRY).await;
    }
}
