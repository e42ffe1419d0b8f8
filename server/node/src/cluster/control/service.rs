//! What this node answers to the other nodes: tonic in, on the cluster port.
//!
//! Each call becomes a question to the drivers ([`Shared`]); nothing is decided here. What arrives is checked for its
//! form only: an id of the wrong length or bytes that are no topology end the call with `invalid argument`, another
//! group's with `failed precondition`.
//!
//! Invariants: a message is at most [`MESSAGE_MAX`] long; connections are bounded in number, and so are the calls
//! under way on each; every call but the streams (Raft messages, Watch, Migrate) ends within [`CALL_DEADLINE`]; a Watch ends when this node has had no leader for a while, so that a
//! follower does not stay with a node that is cut off itself.
//!
//! Neighbours: `metadata` answers, `admission` stands before.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::topology::{ClusterVersion, GroupId, Outcome, Proposal, TopologyChange};
use nuthatch_proto::ids::{Epoch, LogIndex, NodeId};
use nuthatch_proto::rpc::cluster_server::{Cluster, ClusterServer};
use nuthatch_proto::rpc::{AccessRequest, AccessResponse, FileDigestsRequest, FileDigestsResponse};
use nuthatch_proto::rpc::{
    AnnounceFailoverRequest, AnnounceFailoverResponse, BeatRequest, BeatResponse, FenceRequest,
    FenceResponse, HandOverRequest, HandOverResponse, InviteRequest, InviteResponse, JoinRequest,
    JoinResponse, MigrationFrame, ProbeRequest, ProbeResponse, ProposeRequest, ProposeResponse,
    PublishRequest, PublishResponse, RaftRequest, RaftResponse, ReadIndexRequest, ReadIndexResponse,
    ReattachRequest, ReattachResponse, Rejection, SurveyRequest, SurveyResponse, SuspectRequest,
    SuspectResponse, WatchRequest, WatchResponse, invite_response, join_response, propose_response,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::admission::Admission;
use super::{inspect, migrate, replicate};
use crate::clients::maintenance::Site;
use crate::cluster::metadata::broadcast::ordering;
use crate::cluster::metadata::join::JoinError;
use crate::cluster::metadata::propose::Unanswered;
use crate::cluster::metadata::shared::Shared;
use crate::cluster::metadata::{follow, reattach};
use crate::cluster::replication::wire;
use crate::cluster::shard;
use crate::transport::callers::Caller;
use crate::transport::incoming::{self, Connections, Sorted};
use crate::transport::peers::{BULK_WINDOW, MESSAGE_MAX, PeerAddress, StreamBuffer};
use crate::transport::tls::Tls;
use crate::transport::version;

/// How long a call may take that this node answers.
const CALL_DEADLINE: Duration = Duration::from_secs(10);

/// How many calls of one connection are under way at once; further ones wait.
const CALLS_PER_CONNECTION: u32 = 64;

/// How many calls may have been given up by the other side before this node came to look at them: as many as come while it
/// is stopped for some minutes. Beyond that the connection is ended, and all that it carries.
const ABANDONED_MAX: usize = 4096;

/// How many Raft messages are read from one request.
const RAFT_MESSAGES_MAX: usize = 1024;

/// How often a proposal is forwarded: to the leader, and once more if that has just changed.
const HOPS_MAX: u32 = 2;

/// After how much silence a caller is pinged. For calls this only frees the connections of dead nodes.
const CALLS_KEEPALIVE: Duration = Duration::from_secs(30);
const DATA_KEEPALIVE: Duration = Duration::from_secs(5);

/// The largest HTTP/2 frame that a migration's source may send. Each costs both sides a system call, and the default is 16 KiB.
const DATA_FRAME: u32 = 128 * 1024;

/// The cluster port.
pub(crate) struct ClusterPort {
    /// Bound, at each address.
    pub(crate) sockets: Vec<std::net::TcpListener>,
    pub(crate) tls: Arc<Tls>,
}

impl ClusterPort {
    /// Opens the port, and answers calls for as long as the node's runtime for them lives. What comes back is the part of it that
    /// takes data, for the thread that copies.
    ///
    /// # Errors
    /// If the system refuses.
    pub(crate) fn open(self, shared: &Arc<Shared>) -> io::Result<DataPort> {
        let _within = shared.runtime.enter();
        let listener = |socket: std::net::TcpListener| {
            socket.set_nonblocking(true)?;
            TcpListener::from_std(socket)
        };
        let listeners = self.sockets.into_iter().map(listener).collect::<io::Result<Vec<_>>>()?;
        let Sorted { calls, data, copies, links } =
            incoming::accept(listeners, &shared.members.callers, &self.tls);
        let admission = Admission::new(Arc::clone(shared));
        tokio::spawn(serve(calls, CALLS_KEEPALIVE, None, admission.clone(), Arc::clone(shared)));
        tokio::spawn(super::forward::serve(links, admission.clone(), Arc::clone(shared)));
        Ok(DataPort { data, copies, admission })
    }
}

/// The connections to the cluster port that bring data or ask for it.
pub(crate) struct DataPort {
    data: Connections,
    copies: Connections,
    admission: Admission,
}

impl DataPort {
    /// Serves them until it is dropped.
    pub(crate) async fn serve(self, shared: Arc<Shared>) {
        let replicas = replicate::serve(self.copies, self.admission.clone(), Arc::clone(&shared));
        tokio::join!(replicas, serve(self.data, DATA_KEEPALIVE, Some(BULK_WINDOW), self.admission, shared));
    }
}

/// `window`: how many bytes a connection may send ahead, instead of the default of 1 MiB.
async fn serve(
    connections: Connections,
    keepalive: Duration,
    window: Option<u32>,
    admission: Admission,
    shared: Arc<Shared>,
) {
    let inspection = InterceptedService::new(inspect::service(Arc::clone(&shared)), admission.clone());
    let databases =
        InterceptedService::new(inspect::database_service(Arc::clone(&shared)), admission.clone());
    let service = ClusterServer::new(Service { shared })
        .max_decoding_message_size(MESSAGE_MAX)
        .max_encoding_message_size(MESSAGE_MAX);
    let server = Server::builder()
        .initial_stream_window_size(window)
        .initial_connection_window_size(window)
        .max_frame_size(window.and(Some(DATA_FRAME)))
        .http2_keepalive_interval(Some(keepalive))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_max_pending_accept_reset_streams(Some(ABANDONED_MAX))
        .add_service(inspection)
        .add_service(databases)
        .add_service(InterceptedService::new(service, admission));
    if let Err(error) = server.serve_with_incoming(connections.served()).await {
        tracing::error!(%error, "Stopped serving the cluster port");
    }
}

struct Service {
    shared: Arc<Shared>,
}

#[tonic::async_trait]
impl Cluster for Service {
    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeResponse>, Status> {
        let caller = request.extensions().get::<Arc<Caller>>();
        if let (Some(caller), Ok(node)) = (caller, request.get_ref().node_id[..].try_into()) {
            caller.introduce(NodeId(node));
            if request.get_ref().stopping {
                self.shared.members.stop_notices.insert(&self.shared.view().topology, NodeId(node));
            }
        }
        let view = self.shared.view();
        let max_version = self.shared.views.options.lock().max_version;
        Ok(Response::new(ProbeResponse {
            node_id: view.me.0.to_vec().into(),
            group_id: view.topology.group().0.to_vec().into(),
            known_nodes: u32::try_from(view.topology.nodes().len()).unwrap_or(u32::MAX),
            will_join: self.shared.membership.will_join(),
            replication_offset: self.shared.replication.offset().0,
            min_version: Some(ClusterVersion::OLDEST.0),
            version: Some(view.topology.version().0),
            max_version: Some(max_version.0),
            process: view.process.0.to_vec().into(),
            generation: view.topology.generation(),
            found: self.shared.members.exchange_addresses(request.into_inner()),
            changed: Some(view.topology.changed().0),
            stopping: self.shared.members.stop_notices.has_own(),
            exiting: self.shared.members.stop_notices.is_exiting(),
        }))
    }

    async fn survey(&self, request: Request<SurveyRequest>) -> Result<Response<SurveyResponse>, Status> {
        super::recover::report(&self.shared, request.into_inner()).await.map(Response::new)
    }

    async fn access(&self, request: Request<AccessRequest>) -> Result<Response<AccessResponse>, Status> {
        Ok(Response::new(self.shared.users.access(request.into_inner().revision)))
    }

    async fn file_digests(
        &self,
        request: Request<FileDigestsRequest>,
    ) -> Result<Response<FileDigestsResponse>, Status> {
        let FileDigestsRequest { users, options } = request.into_inner();
        let digests = self.shared.users.with_files(|files| {
            let of_users = users.iter().map(|name| files.users.digest(name));
            of_users.chain(options.iter().map(|name| files.options.digest(name))).collect()
        });
        Ok(Response::new(FileDigestsResponse { digests }))
    }

    async fn raft(&self, request: Request<RaftRequest>) -> Result<Response<RaftResponse>, Status> {
        self.take_raft(version::of_caller(&request), request.into_inner())?;
        Ok(Response::new(RaftResponse {}))
    }

    async fn raft_stream(
        &self,
        request: Request<Streaming<RaftRequest>>,
    ) -> Result<Response<RaftResponse>, Status> {
        let supported = version::of_caller(&request);
        let mut requests = request.into_inner();
        let mut buffer = StreamBuffer::default();
        while let Some(request) = requests.message().await? {
            buffer.note(&request);
            self.take_raft(supported, request)?;
        }
        Ok(Response::new(RaftResponse {}))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeResponse>, Status> {
        let (supported, request) = (version::of_caller(&request), request.into_inner());
        self.same_group(&request.group_id)?;
        let proposal = decode_proposal(&request.proposal)?;
        if request.hops > HOPS_MAX {
            return Err(Status::unavailable("the leader is not known here"));
        }
        let decided = async {
            // As a rejection, because an old node logs the text of those.
            if let Err(error) = self.check_version(supported) {
                return Ok((Outcome::Rejected { index: LogIndex(0), error }, Bytes::new()));
            }
            let outcome = self.shared.proposer.submit(&proposal, request.hops).await?;
            let topology = self.topology_with(&outcome, request.after).await;
            Ok::<_, Unanswered>((outcome, topology))
        };
        let (outcome, topology) = match tokio::time::timeout(CALL_DEADLINE, decided).await {
            Ok(Ok((outcome, topology))) => (outcome_out(outcome), topology),
            Ok(Err(unanswered)) => (unavailable(&unanswered), Bytes::new()),
            Err(_elapsed) => (unavailable(&Unanswered::Deadline), Bytes::new()),
        };
        Ok(Response::new(ProposeResponse { outcome: Some(outcome), topology }))
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let supported = version::of_caller(&request);
        let met_at = request.extensions().get::<Arc<Caller>>().and_then(|caller| caller.local);
        let proposal = decode_proposal(&request.get_ref().proposal)?;
        let [TopologyChange::Join { joiner, .. }] = &proposal.changes[..] else {
            return Err(Status::invalid_argument("expected a single Join proposal"));
        };
        let admitted = async {
            self.check_version(supported).map_err(JoinError::Refused)?;
            let view = self.shared.view();
            if view.topology.node(joiner.id).is_none() {
                let layout = &self.shared.proposer.layout;
                layout.check_joiner(&view.topology, &request).map_err(JoinError::Refused)?;
            }
            let topology = self.shared.membership.admit(joiner, met_at.map(|address| address.ip())).await?;
            if let Err(refusal) = self.check_version(supported) {
                // The version rose just before the join was committed.
                let _ = self.shared.proposer.propose(vec![TopologyChange::Leave { node: joiner.id }]).await;
                return Err(JoinError::Refused(refusal));
            }
            Ok(topology)
        };
        let outcome = match admitted.await {
            Ok(topology) => join_response::Outcome::Topology(topology.encode().into()),
            Err(JoinError::Refused(text)) => join_response::Outcome::Refused(text),
            Err(JoinError::Busy) => join_response::Outcome::Busy("about to join another group".to_owned()),
            Err(JoinError::Unknown(reason)) => join_response::Outcome::Unavailable(reason),
        };
        Ok(Response::new(JoinResponse { outcome: Some(outcome) }))
    }

    async fn invite(&self, request: Request<InviteRequest>) -> Result<Response<InviteResponse>, Status> {
        let InviteRequest { group_id, address } = request.into_inner();
        let group = decode_group(&group_id)?;
        let port =
            address.as_ref().and_then(|a| u16::try_from(a.cluster_port).ok()).filter(|&port| port != 0);
        let (Some(address), Some(port)) = (address, port) else {
            return Err(Status::invalid_argument("an invitation without an address"));
        };
        let inviter = PeerAddress::new(address.host, port);
        let outcome = match self.shared.membership.accept_invitation(group, inviter).await {
            Ok(index) => invite_response::Outcome::Joined(index.0),
            Err(JoinError::Refused(text)) => invite_response::Outcome::Refused(text),
            Err(JoinError::Busy) => {
                invite_response::Outcome::Unavailable("both nodes are already joining a cluster".to_owned())
            }
            Err(JoinError::Unknown(reason)) => invite_response::Outcome::Unavailable(reason),
        };
        Ok(Response::new(InviteResponse { outcome: Some(outcome) }))
    }

    async fn publish(&self, request: Request<PublishRequest>) -> Result<Response<PublishResponse>, Status> {
        let PublishRequest { group_id, messages, node_id, incarnation, number, missed } =
            request.into_inner();
        self.same_group(&group_id)?;
        let from = wire::node(&node_id).map_err(unsound)?;
        let is_member = self.shared.view().topology.node(from).is_some();
        if is_member && !self.shared.broadcast.is_next(from, incarnation, number) {
            return Ok(Response::new(PublishResponse {}));
        }
        if let Some(missed) = &missed {
            self.shared.pubsub.disconnect_affected(missed, crate::sys::clock::now());
        }
        self.shared.broadcast.receive(Some(from).filter(|_| is_member), &messages, &self.shared);
        Ok(Response::new(PublishResponse {}))
    }

    async fn reattach(
        &self,
        request: Request<ReattachRequest>,
    ) -> Result<Response<ReattachResponse>, Status> {
        let ReattachRequest { group_id, epoch } = request.into_inner();
        self.same_group(&group_id)?;
        reattach::wait(&self.shared, Epoch(epoch)).await;
        Ok(Response::new(ReattachResponse {}))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexResponse>, Status> {
        self.same_group(&request.into_inner().group_id)?;
        Ok(Response::new(ReadIndexResponse { offset: ordering::read_index(&self.shared).await.0 }))
    }

    async fn announce_failover(
        &self,
        request: Request<AnnounceFailoverRequest>,
    ) -> Result<Response<AnnounceFailoverResponse>, Status> {
        self.same_group(&request.into_inner().group_id)?;
        self.shared.replication.pause.failovers.raise(Site::OtherNode);
        Ok(Response::new(AnnounceFailoverResponse {}))
    }

    type MigrateStream = migrate::Answers;

    async fn migrate(
        &self,
        request: Request<Streaming<MigrationFrame>>,
    ) -> Result<Response<Self::MigrateStream>, Status> {
        migrate::answer(&self.shared, request.into_inner()).await
    }

    async fn beat(&self, request: Request<BeatRequest>) -> Result<Response<BeatResponse>, Status> {
        let BeatRequest { group_id, node } = request.into_inner();
        self.same_group(&group_id)?;
        let node = wire::node(&node).map_err(unsound)?;
        self.shared.replication.tell(shard::Event::Heard(node)).await;
        Ok(Response::new(BeatResponse { leaderless: self.shared.view().leader.is_none() }))
    }

    async fn suspect(&self, request: Request<SuspectRequest>) -> Result<Response<SuspectResponse>, Status> {
        let request = request.into_inner();
        self.same_group(&request.group_id)?;
        let after = request.after;
        let (shard, suspect) = wire::suspect(request).map_err(unsound)?;
        self.shared.replication.tell(shard::Event::Suspected(shard, suspect)).await;
        Ok(Response::new(SuspectResponse { topology: self.newer_topology(after) }))
    }

    async fn fence(&self, request: Request<FenceRequest>) -> Result<Response<FenceResponse>, Status> {
        let request = request.into_inner();
        self.same_group(&request.group_id)?;
        let (shard, fence) = wire::fence(request).map_err(unsound)?;
        let answer = self.shared.replication.fence(shard, fence).await;
        Ok(Response::new(FenceResponse { answer: answer.map(wire::fence_answer_out) }))
    }

    async fn hand_over(
        &self,
        request: Request<HandOverRequest>,
    ) -> Result<Response<HandOverResponse>, Status> {
        let HandOverRequest { group_id, shard, node, force } = request.into_inner();
        self.same_group(&group_id)?;
        let (shard, node) = (wire::shard(&shard).map_err(unsound)?, wire::node(&node).map_err(unsound)?);
        let blocker = self.shared.replication.hand_over(shard, node, force).await.err();
        let refusal = blocker.map(|blocker| blocker.to_string()).unwrap_or_default();
        Ok(Response::new(HandOverResponse { begun: blocker.is_none(), refusal }))
    }

    type WatchStream = ReceiverStream<Result<WatchResponse, Status>>;

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        self.check_version(version::of_caller(&request)).map_err(Status::failed_precondition)?;
        let WatchRequest { group_id, after, takes_proposals } = request.into_inner();
        self.same_group(&group_id)?;
        Ok(Response::new(follow::lead(&self.shared, after, takes_proposals)))
    }
}

impl Service {
    /// Queues messages for the metadata thread.
    fn take_raft(&self, supported: ClusterVersion, request: RaftRequest) -> Result<(), Status> {
        self.check_version(supported).map_err(Status::failed_precondition)?;
        let RaftRequest { sender, gated_messages: messages } = request;
        if messages.len() > RAFT_MESSAGES_MAX {
            return Err(Status::invalid_argument("too many messages"));
        }
        let sender = sender.and_then(PeerAddress::from_message);
        self.shared
            .members
            .receive_raft(sender, messages)
            .map_err(|full| Status::resource_exhausted(full.to_string()))
    }

    /// Refuses a caller whose release is too old for this cluster. The text is for the caller's operator.
    fn check_version(&self, supported: ClusterVersion) -> Result<(), String> {
        let current = self.shared.view().topology.version().max(ClusterVersion::OLDEST);
        if supported >= current {
            return Ok(());
        }
        Err(format!(
            "ERR The cluster is at version {current}, and the node supports only version {supported}. Upgrade the node"
        ))
    }

    fn same_group(&self, group_id: &[u8]) -> Result<(), Status> {
        if decode_group(group_id)? == self.shared.view().topology.group() {
            return Ok(());
        }
        Err(Status::failed_precondition("this node belongs to another metadata group"))
    }

    /// A topology in which that is decided, for a caller that has one of `after` and asks for a newer one.
    async fn topology_with(&self, outcome: &Outcome, after: u64) -> Bytes {
        if after == 0 {
            return Bytes::new();
        }
        self.shared.views.await_applied(outcome.index()).await;
        self.newer_topology(after)
    }

    /// The topology applied here, for a caller that may follow a node that is gone; nothing if it has it already.
    fn newer_topology(&self, after: u64) -> Bytes {
        let view = self.shared.view();
        let newer = Some(&view.topology).filter(|topology| topology.applied().0 > after);
        newer.map(|topology| view.trail.encode_update(topology, LogIndex(after)).into()).unwrap_or_default()
    }
}

fn outcome_out(outcome: Outcome) -> propose_response::Outcome {
    match outcome {
        Outcome::Applied(index) => propose_response::Outcome::Applied(index.0),
        Outcome::Rejected { index, error } => {
            propose_response::Outcome::Rejected(Rejection { index: index.0, error })
        }
    }
}

fn unavailable(reason: &Unanswered) -> propose_response::Outcome {
    propose_response::Outcome::Unavailable(reason.to_string())
}

fn unsound(error: wire::Unsound) -> Status {
    Status::invalid_argument(error.to_string())
}

fn decode_group(bytes: &[u8]) -> Result<GroupId, Status> {
    bytes.try_into().map(GroupId).map_err(|_| Status::invalid_argument("a group id has 16 bytes"))
}

fn decode_proposal(bytes: &[u8]) -> Result<Proposal, Status> {
    Proposal::decode(bytes).map_err(|error| Status::invalid_argument(error.to_string()))
}
