//! With `cluster-restart-empty`, a shard that has lost its in-sync set goes on without an operator.
//!
//! A replica with a recent, whole copy takes over. If none does, the primary that has returned begins empty.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::TopologyChange;
use tokio::time::sleep;

use super::{Shared, View};

/// How long a failed proposal waits for the view that explains it.
const RETRY: Duration = Duration::from_millis(200);

/// Runs for as long as the node does.
pub(crate) async fn run(shared: Arc<Shared>) {
    while let Some(change) = shared.views.until(|view| due(&shared, view)).await {
        if matches!(change, TopologyChange::ForceEmpty { .. }) {
            // The replicas have two leases to offer their copies.
            sleep(Duration::from_millis(2 * shared.view().topology.timings().lease_ms)).await;
            if due(&shared, &shared.view()).as_ref() != Some(&change) {
                continue;
            }
        }
        let source = if matches!(change, TopologyChange::ForceEmpty { .. }) {
            "no data"
        } else {
            "this replica's copy"
        };
        match shared.proposer.propose(vec![change]).await {
            Ok(_) => tracing::warn!("The shard has lost its in-sync copies, and continues with {source}"),
            Err(error) => tracing::debug!(%error, "The shard does not continue here"),
        }
        sleep(RETRY).await;
    }
}

fn due(shared: &Shared, view: &View) -> Option<TopologyChange> {
    let topology = &view.topology;
    let me = view.standing.grant()?;
    let shard = topology.shard_of(view.me)?;
    // A copy on an in-sync member's disk is better than either.
    let is_lost = topology.has_no_live_copy(shard) && shard.restarted.is_empty();
    if !is_lost || !topology.has_slots(shard.id) || !topology.continues_from_recent_copies() {
        return None;
    }
    if shard.primary.node == view.me {
        return shard.is_offline().then_some(TopologyChange::ForceEmpty { shard: shard.id, node: view.me });
    }
    // It takes that long until a primary is declared failed.
    let detection_ms = u64::try_from(shared.views.rules().node_timeout.as_millis()).unwrap_or(u64::MAX);
    let has_recent_copy = view.replication.was_readable_within(detection_ms)
        && view.replication.report().has_copy
        && view.replication.alignment.holds(me, shard, topology.applied());
    let may_take_over = !shard.is_in_sync(me) && topology.priorities(shard).allows(view.me);
    (has_recent_copy && may_take_over).then_some(TopologyChange::AcceptCopy {
        shard: shard.id,
        epoch: shard.epoch,
        member: me,
    })
}
