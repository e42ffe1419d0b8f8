//! This node's own membership of a cluster, and how it leaves. [`join`](super::join) has the ways in.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_cluster::topology::{GroupId, Rejected, Role, TopologyChange};
use nuthatch_proto::ids::LogIndex;
use tokio::time::timeout;

use super::founding::Founding;
use super::join::batch::JoinBatch;
use super::propose::{ProposeError, Proposer};
use super::{Event, Members, View, Views};
use crate::sys::clock;

/// How long a node that leaves waits until the group can do without it: a few elections and changes of members.
pub(crate) const DISMISSAL: Duration = Duration::from_secs(10);

pub(crate) struct Membership {
    pub(super) views: Arc<Views>,
    pub(super) members: Arc<Members>,
    pub(super) proposer: Arc<Proposer>,
    /// One change of membership at a time.
    pub(crate) changing: tokio::sync::Mutex<()>,
    pub(super) joins: JoinBatch,
    pub(crate) founding: Founding,
    will_join: AtomicBool,
}

impl Membership {
    pub(super) fn new(proposer: Arc<Proposer>) -> Self {
        Self {
            views: Arc::clone(&proposer.views),
            members: Arc::clone(&proposer.members),
            proposer,
            changing: Default::default(),
            joins: JoinBatch::default(),
            founding: Founding::default(),
            will_join: AtomicBool::default(),
        }
    }

    pub(crate) fn will_join(&self) -> bool {
        self.will_join.load(Ordering::Relaxed)
    }

    pub(crate) fn set_will_join(&self, will_join: bool) {
        self.will_join.store(will_join, Ordering::Relaxed);
    }

    /// Takes this node out of its group and lets it begin anew, alone; if `hard`, under a new id.
    pub(crate) async fn reset(&self, hard: bool) -> Result<(), ProposeError> {
        let _turn = self.changing.lock().await;
        let view = self.views.get();
        if !view.is_alone() {
            let left = match view.topology.node(view.me) {
                Some(_) => self.leave(&view).await?,
                // It was forgotten while it did not look.
                None => view.topology.applied(),
            };
            self.await_dismissal(view.topology.group(), left).await?;
        }
        self.members.raft.ask(|done| Event::Reset(hard, done)).await.map_err(|_| ProposeError::Unavailable)
    }

    /// Takes this node out of the topology; the index at which it was out.
    async fn leave(&self, view: &View) -> Result<LogIndex, ProposeError> {
        if view.topology.nodes_in_role(Role::Voter).all(|voter| voter.id == view.me) {
            let others = view.topology.nodes().filter(|node| node.id != view.me);
            let seen = self.members.presence.peers(others, clock::now(), self.views.rules().node_timeout);
            if !seen.values().any(|peer| peer.connected) {
                return Err(ProposeError::NoSuccessor);
            }
        }
        match self.proposer.propose_and_leave(vec![TopologyChange::Leave { node: view.me }]).await {
            // It was forgotten in the meantime.
            Err(ProposeError::OtherGroup) => Ok(view.topology.applied()),
            Err(ProposeError::Rejected(Rejected::UnknownNode(unknown))) if unknown == view.me => {
                Ok(view.topology.applied())
            }
            left => left,
        }
    }

    /// Waits until the group that this node has left counts on it no more: only then may its disk be cleared, because a
    /// majority could not be had, or not know what was agreed, without it.
    pub(crate) async fn await_dismissal(&self, group: GroupId, left: LogIndex) -> Result<(), ProposeError> {
        let dismissed = |view: &Arc<View>| view.topology.group() != group || view.is_dismissed(left);
        if timeout(DISMISSAL, self.views.subscribe().wait_for(dismissed)).await.is_ok() {
            return Ok(());
        }
        // A node that was removed while it was away hears of no leader any more, and a learner that none sends to may
        // have missed the last word. Neither is needed for anything.
        let view = self.views.get();
        match view.part {
            Role::Voter if view.leader.is_some() => Err(ProposeError::StillVoter),
            Role::Voter | Role::Learner | Role::Watcher => Ok(()),
        }
    }
}
