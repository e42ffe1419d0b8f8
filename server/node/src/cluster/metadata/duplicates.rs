//! Keeps a process that starts on a copy of a running node's directory from taking that node's place.
//!
//! A copy looks like a node that has moved, except that the original still answers at its registered address. So the
//! leader probes that address before it proposes a new process of a member, and a starting process probes it too, in case
//! there is no leader. The copy exits.
//!
//! An original that is silent may be paused, as machines are while they are cloned. It keeps its place for a grace period.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{CopyReport, Node, ProcessId, Proposal, Rejected, Topology, TopologyChange};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::ProbeResponse;
use tokio::time::timeout;

use super::Members;
use super::presence::process_of;
use super::propose::Unanswered;
use crate::sys::clock;
use crate::transport::peers::PeerAddress;

/// Shorter than one attempt at a proposal, which includes it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The grace period of a process whose replacement loses no data. Otherwise it is `cluster-node-timeout`.
const GRACE: Duration = Duration::from_secs(3);

/// The error for a copy of the node that runs at `original`.
pub(super) fn refusal(original: &PeerAddress) -> Rejected {
    Rejected::DuplicateNode(format!(
        "a node with the same ID runs at {original}, so metadata.redb was copied. To add a node, start it with \
         an empty directory. To move one, stop the original first"
    ))
}

/// Ends the process if `error` is a [`refusal`]. It has served nothing, so there is nothing to save.
pub(super) fn exit_if_duplicate(error: &Rejected) {
    if let Rejected::DuplicateNode(reason) = error {
        tracing::error!(reason, "Exiting: duplicate node ID");
        std::process::exit(1);
    }
}

/// Whether another process than `process` has answered as `node`.
pub(super) fn is_duplicate(answer: &ProbeResponse, node: NodeId, process: ProcessId) -> bool {
    answer.node_id[..] == node.0 && process_of(answer).is_some_and(|other| other != process)
}

/// Exits if the member that this process starts as is running already.
pub(crate) async fn check_at_startup(members: Arc<Members>) {
    let view = members.views.get();
    let Some(node) = view.topology.node(view.me).filter(|_| !view.is_alone()) else { return };
    let address = PeerAddress::from(&node.address);
    let answer = members.probe_member(&address).await;
    // Once another node has accepted this process, an original that wakes up is the one to exit.
    let now = members.views.get();
    let is_accepted = now.is_registered() && !now.leads;
    if !is_accepted && answer.is_ok_and(|answer| is_duplicate(&answer, view.me, view.process)) {
        exit_if_duplicate(&refusal(&address));
    }
}

/// The process that a change introduces, and the data that it brings.
fn newcomer(change: &TopologyChange) -> Option<(NodeId, ProcessId, Option<CopyReport>)> {
    if let TopologyChange::Register { node, process, .. } = *change {
        Some((node, process, None))
    } else if let TopologyChange::RegisterWithCopy { node, process, copy, .. } = *change {
        Some((node, process, Some(copy)))
    } else if let TopologyChange::Join { joiner, .. } = change {
        Some((joiner.id, joiner.process, None))
    } else {
        None
    }
}

/// Whether the registered process of `node` may hold wanted writes that neither a replica nor `copy` has.
fn holds_last_copy(topology: &Topology, node: &Node, copy: Option<CopyReport>) -> bool {
    let is_only_holder = topology.shard_of(node.id).is_some_and(|shard| {
        topology.has_slots(shard.id) && shard.isr.iter().all(|member| member.node == node.id)
    });
    is_only_holder
        && !topology.restarts_empty()
        && !copy.is_some_and(|copy| copy.complete && copy.incarnation == node.incarnation)
}

impl Members {
    /// On the leader: the refusal of a proposal that would displace a running process. An error means "not known yet".
    pub(super) async fn refuse_duplicate(&self, proposal: &Proposal) -> Result<Option<Rejected>, Unanswered> {
        let Some((id, process, copy)) = proposal.changes.iter().rev().find_map(newcomer) else {
            return Ok(None);
        };
        let view = self.views.get();
        let Some(node) = view.topology.node(id).filter(|node| node.process != process) else {
            return Ok(None);
        };
        let address = PeerAddress::from(&node.address);
        if node.process == view.process {
            return Ok(Some(refusal(&address)));
        }
        // A copy of a cluster of one is a cluster of its own.
        if view.is_alone() {
            return Ok(None);
        }
        match timeout(PROBE_TIMEOUT, self.probe_member(&address)).await {
            Ok(Ok(answer)) => {
                return Ok(is_duplicate(&answer, id, process).then(|| refusal(&address)));
            }
            Ok(Err(error)) if error.is_connection_refused() => return Ok(None),
            Ok(Err(_)) | Err(_) => {}
        }
        self.presence.ask(id, clock::now());
        self.probes.hurry();
        let is_last = holds_last_copy(&view.topology, node, copy);
        let grace = if is_last { self.views.rules().node_timeout.max(GRACE) } else { GRACE };
        if self.presence.silence_of(node).is_some_and(|silence| silence < grace) {
            return Err(Unanswered::Peer(format!("the node may still be running at {address}")));
        }
        Ok(None)
    }
}
