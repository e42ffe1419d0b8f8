//! Tells the members that this node stops, and finds out whether they all do. [`cluster_status`] has the rule.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::placement::stopping::{
    ClusterStatus, MemberStatus, cluster_status, reason_to_stay, reason_to_stay_without,
};
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{Node, Role};
use nuthatch_proto::ids::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::MetadataHandle;
use crate::cluster::metadata::Members;
use crate::cluster::metadata::stop_notices::StopState;

const POLL: Duration = Duration::from_millis(500);

/// How long a silent member can delay this node's exit.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// A member that is only restarting has `cluster-node-timeout` to return, but no more than this.
const RESTART_TIMEOUT_MAX: Duration = Duration::from_secs(10);

impl MetadataHandle {
    /// From now on, this node's probes and answers say that it exits.
    pub(crate) fn mark_exiting(&self) {
        self.shared.members.stop_notices.set_own(StopState::Exiting);
    }

    /// Marks this node as exiting if the cluster can spare it. Otherwise it returns why not.
    pub(crate) async fn try_exit(&self) -> Result<(), &'static str> {
        let view = self.view();
        // An unregistered process serves nothing, and holds only what is on its disk.
        let Some(me) = view.topology.node(view.me).filter(|_| view.is_registered()) else { return Ok(()) };
        let mut reason = reason_to_stay(&view.topology, view.me);
        if reason.is_none() {
            // The topology shows a departure only after the drain. Each node marks itself before it probes,
            // so of two that count on each other, at least one sees the other's mark.
            self.mark_exiting();
            let is_voter = me.role == Role::Voter;
            let mut members = self
                .probe_members(|node| node.shard == me.shard || (is_voter && node.role == Role::Voter))
                .await;
            members.retain(|_, status| match status {
                MemberStatus::Running | MemberStatus::Stopping => false,
                MemberStatus::Exiting | MemberStatus::Exited => true,
                // All members are silent to a node that is cut off, and the cluster does without that node.
                MemberStatus::Silent => self.shared.raft.contact(&self.view()) == MetadataContact::Valid,
            });
            reason =
                reason_to_stay_without(&self.view().topology, view.me, &Vec::from_iter(members.into_keys()));
        }
        let Some(reason) = reason else { return Ok(()) };
        self.shared.members.stop_notices.set_own(StopState::Waiting);
        Err(reason)
    }

    /// Repeats [`Self::try_exit`] until it succeeds.
    pub(crate) async fn await_exit(&self) {
        let mut attempt = Duration::ZERO;
        loop {
            // The pause is random and can outlast an attempt, so that two nodes do not keep giving way to each other.
            let percent = (RandomState::new().hash_one(()) % 200) as u32;
            sleep((POLL + attempt) * percent / 100).await;
            let began = Instant::now();
            if self.try_exit().await.is_ok() {
                return;
            }
            attempt = began.elapsed();
        }
    }

    /// Tells the members that may get their own signal only after this node has exited.
    pub(crate) async fn announce_stop(&self) {
        let view = self.view();
        let Some(me) = view.topology.node(view.me) else { return };
        // Other shards count only voters, so a large cluster need not connect every pair of nodes.
        let probes = self.probe_members(|node| me.role == Role::Voter || node.shard == me.shard);
        let _ = timeout(NOTICE_TIMEOUT, probes).await;
    }

    /// Returns once the whole cluster is stopping. `is_persistent` says whether this node's data survives its exit.
    pub(crate) async fn await_full_stop(&self, is_persistent: bool) {
        let mut previous = None;
        loop {
            let began = Instant::now();
            let members = self.probe_members(|_| true).await;
            let view = self.view();
            let status = cluster_status(&view.topology, view.me, &members, is_persistent);
            let is_repeated = previous.replace(status) == Some(status);
            match status {
                ClusterStatus::Stopping if is_repeated => return,
                ClusterStatus::Stopping => {
                    tracing::info!(
                        "All remaining members were told to stop; waiting briefly for any that restart"
                    );
                    sleep_until(began + self.shared.views.rules().node_timeout.min(RESTART_TIMEOUT_MAX))
                        .await;
                }
                ClusterStatus::Running(member) => {
                    tracing::info!(%member, "Still serving: another member was not told to stop");
                    self.await_stop_of(member).await;
                }
                ClusterStatus::Unknown => {
                    if !is_repeated {
                        tracing::warn!(
                            "Still serving: too many members are missing to tell whether the cluster is stopping. \
                             Start them, or send this node SHUTDOWN"
                        );
                    }
                    sleep(POLL).await;
                }
            }
        }
    }

    /// One running member settles the question, so a long wait probes no others.
    async fn await_stop_of(&self, member: NodeId) {
        loop {
            sleep(POLL).await;
            if self.probe_members(|node| node.id == member).await.get(&member) != Some(&MemberStatus::Running)
            {
                return;
            }
        }
    }

    async fn probe_members(&self, is_wanted: impl Fn(&Node) -> bool) -> BTreeMap<NodeId, MemberStatus> {
        let view = self.view();
        let mut probes = JoinSet::new();
        for node in view.topology.nodes().filter(|node| node.id != view.me && is_wanted(node)) {
            let shared = Arc::clone(&self.shared);
            let node = node.clone();
            let status = async move { (node.id, probe(&shared.members, &node).await) };
            probes.spawn_on(status, &self.shared.runtime);
        }
        let mut members = BTreeMap::new();
        while let Some(result) = probes.join_next().await {
            members.extend(result.ok());
        }
        members
    }
}

async fn probe(members: &Members, node: &Node) -> MemberStatus {
    let answer = members.probe_member(&members.address_of(node)).await;
    let topology = &members.views.get().topology;
    match answer {
        Ok(answer) if answer.node_id[..] == node.id.0 && answer.group_id[..] == topology.group().0 => {
            if answer.stopping {
                members.stop_notices.insert(topology, node.id);
                if answer.exiting { MemberStatus::Exiting } else { MemberStatus::Stopping }
            } else {
                members.stop_notices.remove(node.id);
                MemberStatus::Running
            }
        }
        _ if members.stop_notices.contains(node) => MemberStatus::Exiting,
        Err(error) if !error.is_connection_refused() => MemberStatus::Silent,
        Ok(_) | Err(_) => MemberStatus::Exited,
    }
}
