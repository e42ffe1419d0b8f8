//! Waits, without a log entry, until the members have this node's topology, or this node has theirs.
//!
//! Both waits end after [`TIMEOUT`], so that a frozen member stops nobody.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{NodeState, Role};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::ProbeResponse;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::MetadataHandle;

const TIMEOUT: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(2);

impl MetadataHandle {
    /// Waits until every member and proxy-only node that answers has the changes that this node has.
    pub(crate) async fn await_members(&self) {
        self.await_nodes(true).await;
    }

    pub(super) async fn await_nodes(&self, with_proxy_nodes: bool) {
        let view = self.view();
        let changed = view.topology.changed().0;
        let is_behind = move |answer: ProbeResponse| answer.changed < Some(changed);
        let mut probes = JoinSet::new();
        let nodes = view.topology.nodes().chain(view.topology.proxy_nodes().filter(|_| with_proxy_nodes));
        for node in nodes.filter(|node| node.id != view.me && node.state != NodeState::Failed) {
            let members = Arc::clone(&self.shared.members);
            let address = members.address_of(node);
            let caught_up = async move {
                while members.probe_member(&address).await.is_ok_and(is_behind) {
                    sleep(POLL).await;
                }
            };
            probes.spawn_on(caught_up, &self.shared.runtime);
        }
        let _ = timeout(TIMEOUT, probes.join_all()).await;
    }

    /// Waits until this node has the changes that a majority of the voters has, or those voters that answer. Returns `false`
    /// if it is known to be behind still.
    pub(crate) async fn catch_up(&self) -> bool {
        let view = self.view();
        let voters = view.topology.nodes_in_role(Role::Voter);
        let group = view.topology.group();
        let mut probes = JoinSet::new();
        for node in voters.clone().filter(|node| node.id != view.me) {
            let members = Arc::clone(&self.shared.members);
            let address = members.address_of(node);
            let changed = async move {
                let answer = members.probe_member(&address).await.ok()?;
                answer.changed.filter(|_| answer.group_id[..] == group.0)
            };
            probes.spawn_on(changed, &self.shared.runtime);
        }
        let count = voters.count();
        let mut answers = count - probes.len();
        let mut newest = LogIndex(0);
        let caught_up = async {
            while answers <= count / 2
                && let Some(answer) = probes.join_next().await
            {
                if let Ok(Some(changed)) = answer {
                    answers += 1;
                    newest = newest.max(LogIndex(changed));
                }
            }
            self.shared.views.await_applied(newest).await;
        };
        let _ = timeout(TIMEOUT, caught_up).await;
        // HTTP/2 closes a connection on which many calls are cancelled.
        probes.detach_all();
        self.topology().applied() >= newest
    }
}
