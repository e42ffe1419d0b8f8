//! Finds members that no longer answer at the address in the topology.
//!
//! A node normally registers its new address through the log. When most voters have moved at once there is no leader
//! to register with, so probes carry addresses too. Every member says where it is, because the receiver may have been
//! left behind. A node without a leader also says which members it misses, and the receiver answers with those that it
//! reaches. One `CLUSTER MEET` per node is therefore enough, before or after the majority has found each other.
//!
//! Such an address, or an announced host name, is used only after the member has answered a probe there.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{MAX_NODES, Node, Topology};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::{MemberAddress, NodeAddress, ProbeRequest, ProbeResponse};
use tokio::time::timeout;

use super::join::resolve;
use super::{Members, succession};
use crate::transport::peers::PeerAddress;

/// How long a slow name server can delay a probe or a registration.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

fn member<'a>(topology: &'a Topology, id: &[u8]) -> Option<&'a Node> {
    topology.node(NodeId(id.try_into().ok()?))
}

impl Members {
    /// The probe to send to `target`.
    pub(super) async fn probe_request(&self, target: &PeerAddress) -> ProbeRequest {
        let view = self.views.get();
        let mut request = ProbeRequest { node_id: view.me.0.to_vec().into(), ..ProbeRequest::default() };
        if self.is_proxy_only {
            return request;
        }
        request.stopping = self.stop_notices.has_own();
        if view.is_registered() && self.raft.contact(&view) != MetadataContact::Lost {
            request.address = view.topology.node(view.me).map(|me| PeerAddress::from(&me.address).into());
        } else {
            let missing = view.topology.nodes().filter(|node| self.presence.is_missing(node.id));
            request.missing = missing.map(|node| node.id.0.to_vec().into()).collect();
            let towards = self.ip_to_route_to(target).await;
            request.address = Some(PeerAddress::from(&self.own_address(towards)).into());
        }
        request
    }

    /// Notes where the sender of a probe is, and returns the addresses that it asks for.
    pub(crate) fn exchange_addresses(&self, request: ProbeRequest) -> Vec<MemberAddress> {
        let view = self.views.get();
        self.note_candidate(&request.node_id, request.address);
        let asked = request.missing.iter().take(MAX_NODES).filter_map(|id| member(&view.topology, id));
        let address = |node: &Node| MemberAddress {
            node_id: node.id.0.to_vec().into(),
            address: Some(self.address_of(node).into()),
        };
        asked.filter(|node| self.presence.is_reachable(node.id)).map(address).collect()
    }

    pub(super) fn note_candidate(&self, node: &[u8], address: Option<NodeAddress>) {
        // `search` tries the registered address anyway, so it must not displace another candidate.
        if let Some(node) = member(&self.views.get().topology, node)
            && let Some(address) = address.and_then(PeerAddress::from_message)
            && address != PeerAddress::from(&node.address)
        {
            self.presence.suggest(node.id, address);
        }
    }

    /// Uses `address` from now on, if the probe there was answered by another member.
    pub(super) fn confirm_address(&self, address: &PeerAddress, answer: &ProbeResponse) {
        let view = self.views.get();
        if answer.group_id[..] == view.topology.group().0
            && let Some(node) = member(&view.topology, &answer.node_id)
            && node.id != view.me
            && self.address_of(node) != *address
        {
            // It may be a copy of the member. `search` comes back to it if the known address fails.
            if self.presence.is_answering(node.id) {
                return self.presence.suggest(node.id, address.clone());
            }
            tracing::info!(node = %node.id, %address, "Found a member at a new address");
            self.note_address(node.raft_id, address.clone());
        }
    }

    /// The IP address of another member, by preference one that answers. The route to it gives this node's own.
    pub(super) async fn peer_ip(&self) -> Option<IpAddr> {
        let view = self.views.get();
        let others = view.topology.nodes().filter(|node| node.id != view.me);
        let peer = others.min_by_key(|node| !self.presence.is_reachable(node.id))?;
        let ip = self.ip_to_route_to(&self.address_of(peer)).await;
        ip.or(peer.address.host.parse().ok())
    }

    /// The peer's IP address, if this node needs the route to it to find its own.
    /// After all members have moved, a seed's name may be the only valid address that this node has.
    async fn ip_to_route_to(&self, peer: &PeerAddress) -> Option<IpAddr> {
        if !self.announce.is_without_host() {
            return None;
        }
        timeout(LOOKUP_TIMEOUT, resolve(peer)).await.ok()?
    }
}

/// Probes the other addresses at which a missing member may be.
pub(super) async fn search(members: Arc<Members>, node: Node) {
    let (failing, known) = (members.address_of(&node), &node.address);
    let by_name =
        (!known.hostname.is_empty()).then(|| PeerAddress::new(known.hostname.clone(), known.bus_port));
    let candidates = [members.presence.take_suggestion(node.id), Some(PeerAddress::from(known)), by_name];
    for address in candidates.into_iter().flatten().filter(|address| *address != failing) {
        if let Ok(answer) = members.probe_member(&address).await
            && answer.node_id[..] == node.id.0
        {
            succession::follow(&members, &address, &answer).await;
            return members.confirm_address(&address, &answer);
        }
    }
}
