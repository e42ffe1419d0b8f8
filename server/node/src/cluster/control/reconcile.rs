//! Carries out stored drains and removals (`nuthatch_cluster::intent`) while this node is the metadata leader.

use std::time::Duration;

use nuthatch_cluster::intent::{self, Step};
use nuthatch_cluster::topology::{Grant, Rejected, Topology};
use nuthatch_proto::ids::NodeId;
use tokio::time::sleep;

use super::MetadataHandle;
use crate::cluster::metadata::propose::ProposeError;
use crate::cluster::metadata::{Retry, View, placement};

/// Longer, because each attempt at a failover may pause the shard's clients.
const RETRY: Duration = Duration::from_secs(3);

impl MetadataHandle {
    pub(super) async fn reconcile(self) {
        let acts = |view: &View| view.leads && view.is_registered();
        let due = |view: &View| (acts(view) && intent::is_pending(&view.topology)).then_some(());
        while self.shared.views.until(due).await.is_some() {
            // A step also depends on which members answer, and that changes no view.
            Retry::new(&self.shared.views).wait().await;
            let view = self.view();
            for step in placement::removal_steps(&self.shared, &view).into_iter().filter(|_| acts(&view)) {
                let Err(error) = self.take_step(&view.topology, &step).await else { break };
                tracing::warn!(node = %step.node, %error, "Cannot drain or remove a node yet; retrying");
                sleep(RETRY).await;
            }
        }
    }

    async fn take_step(&self, topology: &Topology, step: &Step) -> Result<(), String> {
        if step.changes.is_empty() {
            return self.replace_primary(step.node).await;
        }
        if step.needs_successor {
            self.successor(topology, step.node).await?;
        }
        match self.commit(step.changes.clone()).await {
            // The next round plans again.
            Err(ProposeError::Rejected(Rejected::IntentChanged)) => Ok(()),
            outcome => outcome.map(drop).map_err(|error| error.to_string()),
        }
    }

    /// Fails a member over, if it is a primary that is drained or being removed.
    pub(crate) async fn replace_primary(&self, node: NodeId) -> Result<(), String> {
        let topology = self.topology();
        let own = topology.shard_of(node).filter(|shard| shard.primary.node == node);
        let Some(shard) =
            own.filter(|shard| shard.is_drained(shard.primary) || topology.is_being_removed(node))
        else {
            return Ok(());
        };
        self.promote(shard, self.successor(&topology, node).await?).await.map_err(|error| error.to_string())
    }

    /// The best copy that can stand in for a member and responds now. The topology shows a failure only later.
    pub(crate) async fn successor(&self, topology: &Topology, node: NodeId) -> Result<Grant, String> {
        for member in intent::successors(topology, node)? {
            if self.answers(member.node).await {
                return Ok(member);
            }
        }
        Err(intent::last_copy(node))
    }

    /// How many replicas each shard should have.
    pub(crate) fn wanted_replicas(&self, view: &View) -> usize {
        placement::wanted_replicas(&self.shared.views, view)
    }

    /// Why this node has not joined the cluster of its seeds, while it keeps trying.
    pub(crate) fn join_error(&self) -> Option<String> {
        self.shared.membership.founding.error()
    }
}
