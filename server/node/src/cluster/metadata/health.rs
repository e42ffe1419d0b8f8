//! Declaring members dead, and alive again: what the leader of the metadata group sees becomes what all nodes show.
//!
//! A node that has been silent for `cluster-node-timeout` is `fail?` to whoever misses it (`presence`). When that is the leader
//! for two turns in a row, a majority agrees to call it `fail`. It decides little: clients are not sent to a replica that is
//! declared dead, and a shard of which only such nodes have the data may be given up by an operator. Who takes over from a
//! primary is decided elsewhere (`replication/failover`), and much earlier. A proxy-only node is forgotten instead.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Node, NodeState, TopologyChange};
use nuthatch_cluster::views::PeerView;
use nuthatch_proto::ids::Timestamp;

use super::shared::Shared;
use crate::sys::clock;

/// Looks for as long as the process lives.
pub(crate) async fn declare(shared: Arc<Shared>) {
    let mut doubted = BTreeSet::new();
    loop {
        shared.members.probes.next_turn().await;
        let view = shared.view();
        if !view.leads {
            doubted.clear();
            shared.views.until_leader().await;
            continue;
        }
        let others = view.topology.all_nodes().filter(|node| node.id != view.me);
        // A pause that causes no failover must not cost a node its place either.
        let tolerated = Duration::from_millis(view.topology.timings().extra_wait_ms());
        let timeout = shared.views.rules().node_timeout.max(tolerated);
        let seen = shared.members.presence.peers(others.clone(), clock::now(), timeout);
        let before = std::mem::take(&mut doubted);
        let mut changes = Vec::new();
        for node in others {
            let is_answering = shared.members.presence.is_answering(node.id);
            let Some(state) = seen.get(&node.id).and_then(|peer| news(node, peer, is_answering)) else {
                continue;
            };
            // A new leader may not have probed it since it failed.
            if state == NodeState::Active && !shared.members.presence.has_just_answered(node.id) {
                continue;
            }
            // A restarted node must not fail for the silence of its previous incarnation.
            if !before.contains(&(node.id, node.incarnation)) {
                doubted.insert((node.id, node.incarnation));
                continue;
            }
            if view.topology.is_proxy_node(node.id) {
                tracing::info!(node = %node.id, address = %node.address, "Forgetting a proxy-only node: silent for cluster-node-timeout");
                changes.push(TopologyChange::Leave { node: node.id });
            } else {
                changes.push(TopologyChange::SetState {
                    node: node.id,
                    incarnation: node.incarnation,
                    state,
                });
            }
        }
        if !changes.is_empty()
            && let Err(error) = shared.proposer.propose(changes).await
        {
            tracing::debug!(%error, "Cannot commit node states");
        }
    }
}

/// What the member should be declared as, if it is something else.
fn news(node: &Node, seen: &PeerView, is_answering: bool) -> Option<NodeState> {
    match node.state {
        NodeState::Active => seen.suspected.then_some(NodeState::Failed),
        NodeState::Failed => {
            // The first probe of a turn is always in flight here, and so is the last one on a slow link.
            let is_on_time = seen.ping_sent == Timestamp(0) || (is_answering && !seen.suspected);
            let answers = seen.connected && is_on_time;
            answers.then_some(NodeState::Active)
        }
    }
}
