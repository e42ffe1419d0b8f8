//! The queue to the metadata thread, and this node's contact with the Raft leader.
//!
//! The queue is bounded in events, and in bytes of Raft messages. No caller waits for the thread without a timeout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nuthatch_cluster::metadata::{Halt, Trail};
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{Address, GroupId, Joiner, Node, Outcome, Proposal, RaftId, Role, Topology};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::RaftMessage;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};

use super::{View, Views};
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::transport::direct::{Reader, Writer};

/// How many events wait for the metadata thread.
pub(crate) const EVENTS_MAX: usize = 1024;

/// How many bytes of Raft messages wait for it.
const RAFT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long a group may be without a leader before this node says that it has lost contact: longer than an election.
const LEADERLESS_PATIENCE: Duration = Duration::from_secs(3);

/// Why the metadata thread did not take something.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotTaken {
    /// Its queue is full.
    #[error("the metadata thread is busy")]
    Full,
    /// It has ended.
    #[error("the node is stopping")]
    Stopped,
    /// It cannot now: not the leader, or about to join another group.
    #[error("not the leader")]
    NotLeader,
    /// It is about to join another group.
    #[error("the node is about to join a cluster")]
    Joining,
    /// It is a member of a group that has others.
    #[error("the node is a member of a cluster")]
    NotAlone,
}

/// What the metadata thread is told or asked.
#[derive(Debug)]
pub(crate) enum Event {
    /// Raft messages arrived.
    Raft {
        /// As they came.
        messages: Vec<RaftMessage>,
        /// What they count in the queue.
        bytes: usize,
        _exempt: Exempt,
    },
    /// A link for heartbeats to or from that member is open.
    HeartbeatLink(RaftId, Box<(Reader, Writer)>),
    /// Tell the replication thread when a majority answers this leader.
    ConfirmMajority,
    /// Raft messages to that member were lost.
    Unreachable(RaftId),
    /// A snapshot to that member arrived or did not.
    SnapshotSent(RaftId, bool),
    /// That member, which may be outside the Raft group, answered.
    HeardFrom(RaftId),
    /// Propose this, if the node leads that group.
    Propose(GroupId, Proposal, oneshot::Sender<Result<Outcome, NotTaken>>),
    /// A topology came from the node that is followed.
    Followed(Box<Topology>),
    /// The leader of that term has this topology.
    LeaderTopology(u64, Box<Topology>),
    /// The node is about to join the group at that address: what would it bring along?
    BeginJoin(String, Address, oneshot::Sender<Result<Joiner, NotTaken>>),
    /// It does not join after all.
    AbandonJoin(oneshot::Sender<()>),
    /// It has been admitted, and this is the topology of its new group.
    Joined(Box<Topology>, oneshot::Sender<()>),
    /// This proxy-only node is to follow the group that has this topology.
    Adopt(Box<Topology>, oneshot::Sender<()>),
    /// Shut that slot's gate, and say whether the slot is empty.
    Hold(Slot, oneshot::Sender<bool>),
    /// Let that slot's gate follow the topology again.
    Release(Slot, oneshot::Sender<()>),
    /// Begin anew, alone; if `true` under another id.
    Reset(bool, oneshot::Sender<()>),
    /// Hold still for a recovery that this node coordinates; whether no other node does.
    Reserve(NodeId, oneshot::Sender<bool>),
    /// Found a recovered group from this topology; whether that was done.
    Rebuild(Box<Topology>, oneshot::Sender<bool>),
    /// A member is in a recovered group, with this topology.
    Recovered(Box<Topology>),
    /// The node that is followed has sent a topology of a version that this build lacks.
    TooNew(Halt),
    /// This node's own rules are others now.
    RulesChanged,
    /// This node has taken its part in its shard: gates may be opened.
    PartTaken,
    /// Let another node lead the metadata group, if this one does.
    GiveUpLead,
    /// End.
    Stop,
}

pub(crate) struct Raft {
    views: Arc<Views>,
    events: mpsc::Sender<Event>,
    raft_bytes: AtomicUsize,
    pub(crate) messages_sent: AtomicU64,
    pub(crate) messages_received: AtomicU64,
    /// For a node outside the Raft group: when its stream of topologies last named a leader.
    leader_reported: Mutex<Option<Instant>>,
    /// Who leads the group by what that stream said last.
    pub(crate) said_to_lead: Mutex<Option<RaftId>>,
    /// This primary needs an answer from the metadata leader.
    pub(crate) heartbeat_due: Notify,
    /// The voters that owe an answer to a heartbeat or a suspicion.
    pub(crate) awaited_voters: Mutex<BTreeSet<NodeId>>,
}

impl Raft {
    pub(super) fn new(views: Arc<Views>, events: mpsc::Sender<Event>) -> Self {
        Self {
            views,
            events,
            raft_bytes: AtomicUsize::default(),
            messages_sent: AtomicU64::default(),
            messages_received: AtomicU64::default(),
            leader_reported: Mutex::default(),
            said_to_lead: Mutex::default(),
            heartbeat_due: Notify::default(),
            awaited_voters: Mutex::default(),
        }
    }

    /// Tells the metadata thread something, without waiting.
    pub(crate) fn tell(&self, event: Event) -> Result<(), NotTaken> {
        self.events.try_send(event).map_err(|error| match error {
            TrySendError::Full(_) => NotTaken::Full,
            TrySendError::Closed(_) => NotTaken::Stopped,
        })
    }

    /// Asks the metadata thread something and waits for the answer.
    pub(crate) async fn ask<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<T>) -> Event,
    ) -> Result<T, NotTaken> {
        let (sender, answer) = oneshot::channel();
        self.tell(question(sender))?;
        answer.await.map_err(|_| NotTaken::Stopped)
    }

    /// Takes in what another node knows already, if it said something. This node's own source may be the one that is gone.
    pub(crate) fn learn(&self, topology: &[u8]) {
        if topology.is_empty() {
            return;
        }
        match Trail::decode_update(&self.views.get().topology, topology) {
            Ok(None) => {}
            // If the metadata thread is busy the next answer brings it.
            Ok(Some(topology)) => drop(self.tell(Event::Followed(Box::new(topology)))),
            Err(error) => tracing::debug!(%error, "Received an invalid topology"),
        }
    }

    /// Queues Raft messages that arrived; they are dropped if too many wait.
    pub(super) fn receive(&self, messages: Vec<RaftMessage>) -> Result<(), NotTaken> {
        self.messages_received.fetch_add(messages.len() as u64, Ordering::Relaxed);
        let bytes = messages.iter().map(|message| message.encoded_len() + size_of::<RaftMessage>()).sum();
        if self.raft_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > RAFT_BYTES_MAX {
            self.forget_bytes(bytes);
            return Err(NotTaken::Full);
        }
        self.tell(Event::Raft { messages, bytes, _exempt: Exempt::new(bytes) })
            .inspect_err(|_| self.forget_bytes(bytes))
    }

    /// The metadata thread has taken Raft messages of that many bytes from the queue.
    pub(crate) fn forget_bytes(&self, bytes: usize) {
        self.raft_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether this node hears the metadata group, or did so a moment ago.
    pub(crate) fn contact(&self, view: &View) -> MetadataContact {
        let leader = view.leaderless_since.is_none_or(|since| since.elapsed() < LEADERLESS_PATIENCE);
        let hears = if view.is_watcher() {
            self.leader_reported.lock().is_some_and(|at| at.elapsed() < LEADERLESS_PATIENCE)
        } else {
            leader
        };
        if hears { MetadataContact::Valid } else { MetadataContact::Lost }
    }

    /// Notes evidence that the group has a leader.
    pub(super) fn note_leader_alive(&self) {
        *self.leader_reported.lock() = Some(clock::monotonic());
    }

    /// The voter that is said to lead, for a node outside the Raft group. That is hearsay: if it does not answer, the other voters are to be tried.
    pub(crate) fn presumed_leader<'a>(&self, view: &'a View) -> Option<&'a Node> {
        let said = self.said_to_lead.lock().filter(|_| view.is_watcher())?;
        view.topology.node_by_raft_id(said).filter(|node| node.role == Role::Voter)
    }
}
