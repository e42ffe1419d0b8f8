//! How this node reaches the other members: their addresses, and whether they answer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Address, MAX_NODES, Node, RaftId, Role};
use nuthatch_proto::rpc::{
    ProbeRequest, ProbeResponse, RaftMessage, RaftRequest, SurveyRequest, SurveyResponse,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Request;

use super::announce::Announced;
use super::presence::{Presence, Schedule};
use super::stop_notices::StopNotices;
use super::{Event, NotTaken, Raft, Views};
use crate::sys::clock;
use crate::transport::callers::Callers;
use crate::transport::credentials::with_logins;
use crate::transport::outbox::Reports;
use crate::transport::peers::{CallError, Client, PeerAddress, Peers};

/// How many addresses are remembered that the topology does not have (yet).
const HINTS_MAX: usize = 2 * MAX_NODES;

/// How long a node may take to say who it is.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

pub(crate) const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Members {
    pub(crate) views: Arc<Views>,
    pub(crate) raft: Arc<Raft>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) announce: Announced,
    pub(super) is_proxy_only: bool,
    pub(crate) presence: Presence,
    pub(crate) probes: Schedule,
    pub(crate) stop_notices: StopNotices,
    /// Who is connected to this node's cluster port.
    pub(crate) callers: Arc<Callers>,
    hints: Mutex<HashMap<RaftId, PeerAddress>>,
}

impl Members {
    pub(crate) fn new(
        views: Views,
        events: mpsc::Sender<Event>,
        peers: Arc<Peers>,
        announce: Announced,
    ) -> Self {
        let is_proxy_only = views.options.lock().is_proxy_only;
        let views = Arc::new(views);
        Self {
            raft: Arc::new(Raft::new(Arc::clone(&views), events)),
            views,
            peers,
            announce,
            is_proxy_only,
            presence: Presence::default(),
            probes: Schedule::default(),
            stop_notices: StopNotices::default(),
            callers: Arc::default(),
            hints: Mutex::default(),
        }
    }

    /// Asks who is at that address.
    pub(crate) async fn probe(&self, target: &PeerAddress) -> Result<ProbeResponse, CallError> {
        self.send_probe(target, with_logins(self.probe_request(target).await)).await
    }

    /// Like [`Self::probe`] where only a member's answer matters, so no password is sent.
    pub(crate) async fn probe_member(&self, target: &PeerAddress) -> Result<ProbeResponse, CallError> {
        self.send_probe(target, Request::new(self.probe_request(target).await)).await
    }

    async fn send_probe(
        &self,
        target: &PeerAddress,
        request: Request<ProbeRequest>,
    ) -> Result<ProbeResponse, CallError> {
        let call = |mut client: Client| async move { client.probe(request).await };
        self.peers.call(target, PROBE_DEADLINE, call).await
    }

    /// Asks a node for its topology and the state of its copy.
    pub(crate) async fn survey(
        &self,
        address: &PeerAddress,
        request: SurveyRequest,
    ) -> Result<SurveyResponse, CallError> {
        let call = |mut client: Client| async move { client.survey(request).await };
        self.peers.call(address, SURVEY_TIMEOUT, call).await
    }

    /// Another voter that answers: who could lead the metadata group instead of this node.
    pub(crate) fn next_leader(&self) -> Option<RaftId> {
        let view = self.views.get();
        let voters = view.topology.nodes_in_role(Role::Voter).filter(|node| node.id != view.me);
        let seen = self.presence.peers(voters.clone(), clock::now(), self.views.rules().node_timeout);
        let there = |node: &&Node| seen.get(&node.id).is_some_and(|peer| peer.connected);
        voters.clone().find(there).map(|node| node.raft_id)
    }

    /// Notes where the sender of Raft messages is, and queues them.
    pub(crate) fn receive_raft(
        &self,
        sender: Option<PeerAddress>,
        messages: Vec<RaftMessage>,
    ) -> Result<(), NotTaken> {
        let topology = &self.views.get().topology;
        // A sender that has moved without noticing repeats its registered address, which must not replace a found one.
        // While a member answers where it is known, a sender elsewhere runs on a copy of its directory.
        if let (Some(sender), Some(first)) = (sender, messages.first())
            && first.group_id[..] == topology.group().0
            && topology.node_by_raft_id(RaftId(first.from)).is_none_or(|node| {
                PeerAddress::from(&node.address) != sender && !self.presence.is_answering(node.id)
            })
        {
            self.note_address(RaftId(first.from), sender);
        }
        self.raft.receive(messages)
    }

    /// Where a member is reached: as it said itself, or as the topology has it.
    pub(crate) fn address_of(&self, member: &Node) -> PeerAddress {
        let said = self.hints.lock().get(&member.raft_id).cloned();
        said.unwrap_or_else(|| PeerAddress::from(&member.address))
    }

    /// Remembers where a member says it is reached, unless the topology says the same.
    pub(crate) fn note_address(&self, member: RaftId, address: PeerAddress) {
        let view = self.views.get();
        let known = view.topology.node_by_raft_id(member).map(|node| PeerAddress::from(&node.address));
        let mut hints = self.hints.lock();
        if known.as_ref() == Some(&address) {
            hints.remove(&member);
        } else if hints.len() < HINTS_MAX || hints.contains_key(&member) {
            hints.insert(member, address);
        }
    }

    /// Forgets what members of an earlier group said.
    pub(crate) fn forget_addresses(&self) {
        self.hints.lock().clear();
    }

    /// This node's address as others should use it: configured, or as the topology has it, or the local one towards
    /// that peer.
    pub(crate) fn own_address(&self, towards: Option<IpAddr>) -> Address {
        let view = self.views.get();
        self.announce.address(|| {
            let known = view.topology.node(view.me).map(|node| node.address.host.clone());
            let found = towards.and_then(local_address_towards).map(|ip| ip.to_string());
            found.or(known).unwrap_or_else(|| "127.0.0.1".to_owned())
        })
    }
}

/// The local address from which the system would reach that one; no packet is sent for it.
fn local_address_towards(peer: IpAddr) -> Option<IpAddr> {
    let unspecified: IpAddr = match peer {
        IpAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = std::net::UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect((peer, 9)).ok()?;
    socket.local_addr().ok().map(|address| address.ip())
}

impl Reports for Members {
    fn address(&self, receiver: RaftId) -> Option<PeerAddress> {
        match self.views.get().topology.node_by_raft_id(receiver) {
            Some(member) => Some(self.address_of(member)),
            None => self.hints.lock().get(&receiver).cloned(),
        }
    }

    fn request(&self, messages: Vec<RaftMessage>) -> RaftRequest {
        let sender = Some(PeerAddress::from(&self.own_address(None)).into());
        RaftRequest { sender, gated_messages: messages }
    }

    fn unreachable(&self, receiver: RaftId) {
        // A full queue drops the report; the next failed call brings another.
        let _ = self.raft.tell(Event::Unreachable(receiver));
    }

    fn snapshot_sent(&self, receiver: RaftId, arrived: bool) {
        if self.raft.tell(Event::SnapshotSent(receiver, arrived)) == Err(NotTaken::Full) {
            tracing::warn!(%receiver, "Dropped a Raft snapshot's delivery report: the metadata thread is busy");
        }
    }
}
