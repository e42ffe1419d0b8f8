//! What every part of the control plane may see and ask: the newest [`View`], and the way to the metadata thread.
//!
//! The view is one immutable value: who this node is, and the topology as far as it is applied here. Only the metadata
//! thread publishes one. Whoever needs two facts together takes them from one view, never from two.
//!
//! Invariants: the queue of events is bounded in number and the Raft messages in it in bytes; nobody waits for the
//! metadata thread without a deadline.
//!
//! Neighbours: `metadata` owns the state, `propose`, `join`, `register` and `follow` are the conversations with other
//! nodes, each an `impl` of [`Shared`] in its own file.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use nuthatch_cluster::internal::Proposal;
use nuthatch_cluster::metadata::pacing::{self, Backoff};
use nuthatch_cluster::metadata::{Halt, Trail};
use nuthatch_cluster::replication::durability::Policy;
use nuthatch_cluster::routing::{MetadataContact, Served, Standing};
use nuthatch_cluster::topology::{
    Address, ClusterVersion, GroupId, Joiner, MAX_NODES, MigrationId, Node, Outcome, Ports, ProcessId,
    Profile, RaftId, Role, Shard, SlotRange, StorageId, Topology,
};
use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::internal::rpc::{InspectRequest, InspectResponse, RaftMessage, RaftRequest};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};

use super::announce::Announced;
use super::broadcast::Broadcast;
use super::founding::Founding;
use super::join::batch::JoinBatch;
use super::layout::NodeLayout;
use super::migration::moving::Promises;
use super::migration::progress::Migrations;
use super::numbers::ProposalNumbers;
use super::presence::{Presence, Schedule};
use super::reattach::Attachments;
use super::stop_notices::StopNotices;
use crate::clients::pubsub::Pubsub;
use crate::clients::users::Users;
use crate::cluster::shard::Replication;
use crate::sys::clock;
use crate::sys::memory::Exempt;
use crate::transport::callers::Callers;
use crate::transport::direct::{Line, LinkId, Reader, Writer};
use crate::transport::outbox::Reports;
use crate::transport::peers::{PeerAddress, Peers};

/// How many events wait for the metadata thread.
pub(crate) const EVENTS_MAX: usize = 1024;

/// How many proposals a leader works on at once. Further ones wait outside the queue, so that Raft's messages find space
/// there and no round takes long.
const PROPOSALS_MAX: usize = 64;

/// How many bytes of Raft messages wait for it.
const RAFT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long a group may be without a leader before this node says that it has lost contact: longer than an election.
const LEADERLESS_PATIENCE: Duration = Duration::from_secs(3);

/// How many others a proxy-only node expects to be retrying with it. Those that have yet to join are not listed.
const PRESUMED_PROXY_NODES: usize = 128;

/// How many addresses are remembered that the topology does not have (yet).
const HINTS_MAX: usize = 2 * MAX_NODES;

/// A view that is held without changing its reference count, which all threads share. A thread should hold only a few, and briefly.
pub(crate) struct ViewGuard(Guard<Arc<View>>);

impl std::ops::Deref for ViewGuard {
    type Target = View;

    #[inline]
    fn deref(&self) -> &View {
        &self.0
    }
}

/// A clone is counted, so it may be kept.
impl Clone for ViewGuard {
    fn clone(&self) -> Self {
        Self(Guard::from_inner(Arc::clone(&self.0)))
    }
}

/// This node and the cluster around it, at one moment.
#[derive(Debug, Clone)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// Its data directory.
    pub storage: StorageId,
    /// This run of its process.
    pub process: ProcessId,
    /// The cluster, as far as it is applied here.
    pub topology: Arc<Topology>,
    /// The last proposals that this node has applied itself.
    pub(crate) trail: Trail,
    /// What this process is in it.
    pub standing: Standing,
    /// The slots that it serves as their primary.
    pub served: Arc<Served>,
    /// The member that leads the metadata group, as far as this node knows.
    pub leader: Option<RaftId>,
    /// The group's term, which rises with each election, as far as this node takes part in them.
    pub term: u64,
    /// Since when it has known of none; always, for a node outside the Raft group.
    pub leaderless_since: Option<Instant>,
    /// The previous leader, if it fell silent.
    pub(crate) silent_leader: Option<RaftId>,
    /// This node leads it.
    pub leads: bool,
    /// This node's part in it by its own log: until it is told otherwise it keeps what it promised.
    pub part: Role,
    /// This node is alone and has asked to join another group; what was agreed alone is not changed any more.
    pub joining: bool,
    /// Of what its shard takes in from a Redis a part is here, which is not to be served (`import`).
    pub(crate) has_part: bool,
    /// How it replicates: not of this moment, but of any later one.
    pub(crate) replication: Arc<Replication>,
}

impl View {
    /// Whether this node is a group of its own. One that its group has forgotten is not, however few the others are: it
    /// may be their only voter still.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.topology.nodes().len() == 1 && self.topology.shard_of(self.me).is_some()
    }

    /// Whether the cluster lists this node as a proxy-only node.
    pub(crate) fn is_proxy_node(&self) -> bool {
        self.topology.is_proxy_node(self.me)
    }

    /// Whether the group knows of this run of the process: before that it may serve nothing, because the group may
    /// still take the node for the one that held the data.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        self.standing.grant().is_some()
    }

    /// This node's own number in the metadata group.
    #[must_use]
    pub fn raft_id(&self) -> Option<RaftId> {
        self.topology.node(self.me).map(|node| node.raft_id)
    }

    /// Whether this node applies the log itself at the moment: it is in the group and hears a leader.
    pub(crate) fn applies_log(&self) -> bool {
        self.leader.is_some() && !self.is_watcher()
    }

    /// Whether the cluster is so large that its control plane is paced.
    pub(crate) fn is_large(&self) -> bool {
        pacing::is_large(self.topology.nodes().len())
    }

    /// Whether this node is outside the Raft group, or outside the cluster altogether.
    pub(crate) fn is_watcher(&self) -> bool {
        self.topology.node(self.me).is_none_or(|node| node.role == Role::Watcher)
    }

    /// Whether this node, which left its cluster with the entry of that index, is in nobody's majority any more, as far
    /// as it was told.
    pub(crate) fn is_dismissed(&self, left: LogIndex) -> bool {
        self.part == Role::Watcher && (self.leader.is_none() || self.topology.applied() >= left)
    }

    /// Whether keys of that slot that lie here are this node's to show: those of its shard, and of slots that are nobody's.
    pub(crate) fn shows(&self, slot: Slot) -> bool {
        let mine = self.topology.node(self.me).map(|node| node.shard);
        self.topology.owner(slot).is_none_or(|shard| Some(shard.id) == mine)
    }

    /// The shard that owns all slots, in the single layout.
    pub(crate) fn single_shard(&self) -> Option<&Shard> {
        self.topology.owner(SlotRange::ALL.first())
    }

    /// Whether this process is that shard's primary.
    #[inline]
    pub(crate) fn serves_single_shard(&self) -> bool {
        self.served.has(SlotRange::ALL.first())
    }

    /// The voters to ask. A dead one whose address this node has taken over is left out, like this node itself.
    pub(crate) fn other_voters(&self) -> impl Iterator<Item = &Node> + Clone {
        let own = self.topology.node(self.me).map(|node| &node.address);
        self.topology.nodes_in_role(Role::Voter).filter(move |node| Some(&node.address) != own)
    }

    /// The leader, when it is another node.
    pub(crate) fn other_leader(&self) -> Option<&Node> {
        self.topology.node_by_raft_id(self.leader?).filter(|node| node.id != self.me)
    }
}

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
    /// It would not fit an entry of the log.
    #[error("the change is too large")]
    TooLong,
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

/// Raft messages since the start.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) sent: AtomicU64,
    pub(crate) received: AtomicU64,
}

/// The options that this node tells the others about.
#[derive(Debug, Clone)]
pub(crate) struct MemberOptions {
    pub(crate) profile: Profile,
    pub(crate) ports: Ports,
    pub(crate) machine: Option<String>,
    /// The highest cluster version that it agrees to.
    pub(crate) max_version: ClusterVersion,
    /// The wanted replicas per shard, unless the cluster has agreed on a number.
    pub(crate) replicas: usize,
    pub(crate) is_proxy_only: bool,
}

/// What does not change while the process lives.
pub(crate) struct Surroundings {
    pub(crate) peers: Arc<Peers>,
    pub(crate) runtime: Handle,
    pub(crate) announce: Announced,
    pub(crate) rules: Rules,
    pub(crate) options: MemberOptions,
    pub(crate) layout: NodeLayout,
    pub(crate) pubsub: Arc<Pubsub>,
    pub(crate) users: Arc<Users>,
    pub(crate) replication: Arc<Replication>,
}

/// What of the configuration may change while the process lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// How long a node may be silent before it is shown as suspected.
    pub node_timeout: Duration,
    /// Serve no keys while a slot has no owner.
    pub require_full_coverage: bool,
    /// This node is there for its vote alone.
    pub witness: bool,
    /// Whether its cluster is to move slots by itself, unless that is agreed; none: if the node founds it by joining another.
    pub auto_rebalance: Option<bool>,
    /// How many bytes of the log of effects are kept for replicas.
    pub backlog: usize,
    /// For how many milliseconds a replica may not have heard its primary and answer reads all the same; 0: for ever.
    pub replica_max_lag: u64,
    /// How many bytes of slots that leave are copied in a second, if that is limited.
    pub migration_max_rate: Option<NonZeroU64>,
    /// How many bytes of slots are copied for replicas in a second, if that is limited.
    pub copy_max_rate: Option<NonZeroU64>,
    /// For how many milliseconds requests may wait before slots are copied more slowly.
    pub migration_max_latency: Option<NonZeroU64>,
    /// From how many bytes on this node is short of memory, 0 if there is no limit: no slots come then, and none that went are kept.
    pub memory_limit: u64,
    /// Slots come all the same, as long as keys can be evicted for them.
    pub migration_evicts: bool,
    /// A primary goes on taking writes while it and its replicas do not hear each other.
    pub writes_when_cut_off: bool,
    /// A shard whose last copy is lost may go on without its data, unless the cluster has agreed on something else.
    pub restart_empty: bool,
    /// What a write is answered for, unless the cluster has agreed on something else.
    pub policy: Policy,
}

/// Makes this node's reports. They need parts of the node that this layer cannot see.
#[tonic::async_trait]
pub(crate) trait Inspect: Send + Sync {
    fn databases(&self) -> nuthatch_proto::internal::rpc::DatabaseReports;
    async fn inspect(&self, request: &InspectRequest) -> InspectResponse;
}

/// See the module.
pub(crate) struct Shared {
    pub(crate) current: ArcSwap<View>,
    pub(crate) published: watch::Sender<Arc<View>>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) runtime: Handle,
    pub(crate) announce: Announced,
    pub(crate) is_proxy_only: bool,
    rules: Mutex<Rules>,
    pub(crate) options: Mutex<MemberOptions>,
    /// What the thread that replicates is told, and says.
    pub(crate) replication: Arc<Replication>,
    /// Who is subscribed here.
    pub(crate) pubsub: Arc<Pubsub>,
    pub(crate) users: Arc<Users>,
    /// What is published here, for the others.
    pub(crate) broadcast: Broadcast,
    pub(crate) attachments: Arc<Attachments>,
    /// One change of membership at a time.
    pub(crate) membership: tokio::sync::Mutex<()>,
    pub(crate) numbers: ProposalNumbers,
    pub(crate) presence: Presence,
    pub(crate) stop_notices: StopNotices,
    pub(super) joins: JoinBatch,
    pub(crate) probes: Schedule,
    pub(super) proposal_permits: Semaphore,
    /// This primary needs an answer from the metadata leader.
    pub(crate) heartbeat_due: Notify,
    /// The voters that owe an answer to a heartbeat or a suspicion.
    pub(crate) awaited_voters: Mutex<BTreeSet<NodeId>>,
    pub(crate) founding: Founding,
    pub(crate) layout: NodeLayout,
    /// Who is connected to this node's cluster port.
    pub(crate) callers: Arc<Callers>,
    /// Where accepted forwarding links go.
    pub(crate) io_threads: Mutex<Vec<tokio::sync::mpsc::Sender<(LinkId, Line)>>>,
    pub(crate) counts: Counts,
    pub(crate) inspector: OnceLock<Weak<dyn Inspect>>,
    /// How far migrations are.
    pub(crate) migrations: Arc<Migrations>,
    /// Slots of this node that are to go to others.
    pub(crate) promises: Promises,
    /// Migrations that are to be given up because this node was emptied, and are not decided yet.
    pub(crate) emptied: Mutex<BTreeSet<MigrationId>>,
    /// For a node outside the Raft group: when its stream of topologies last named a leader.
    leader_reported: Mutex<Option<Instant>>,
    /// Who leads the group by what that stream said last.
    pub(crate) said_to_lead: Mutex<Option<RaftId>>,
    events: mpsc::Sender<Event>,
    raft_bytes: AtomicUsize,
    will_join: AtomicBool,
    hints: Mutex<HashMap<RaftId, PeerAddress>>,
}

impl Shared {
    /// Another voter that answers: who could lead the metadata group instead of this node.
    pub(crate) fn next_leader(&self) -> Option<RaftId> {
        let view = self.view();
        let voters = view.topology.nodes_in_role(Role::Voter).filter(|node| node.id != view.me);
        let seen = self.presence.peers(voters.clone(), clock::now(), self.rules().node_timeout);
        let there = |node: &&Node| seen.get(&node.id).is_some_and(|peer| peer.connected);
        voters.clone().find(there).map(|node| node.raft_id)
    }

    /// `first_seq` must be random: no two runs of a node may use the same numbers for proposals.
    pub(crate) fn new(view: View, events: mpsc::Sender<Event>, around: Surroundings, first_seq: u64) -> Self {
        let Surroundings { peers, runtime, announce, rules, options, layout, pubsub, users, replication } =
            around;
        layout.follow(&view.topology);
        layout.follow_pair(&view);
        users.follow(&view.topology);
        let view = Arc::new(view);
        Self {
            current: ArcSwap::new(Arc::clone(&view)),
            published: watch::Sender::new(view),
            peers,
            runtime,
            announce,
            is_proxy_only: options.is_proxy_only,
            rules: Mutex::new(rules),
            options: Mutex::new(options),
            replication,
            pubsub,
            users,
            broadcast: Broadcast::default(),
            attachments: Arc::default(),
            membership: tokio::sync::Mutex::default(),
            numbers: ProposalNumbers::new(first_seq),
            presence: Presence::default(),
            stop_notices: StopNotices::default(),
            joins: JoinBatch::default(),
            probes: Schedule::default(),
            proposal_permits: Semaphore::new(PROPOSALS_MAX),
            awaited_voters: Mutex::default(),
            heartbeat_due: Notify::new(),
            founding: Founding::default(),
            layout,
            callers: Arc::default(),
            io_threads: Mutex::default(),
            counts: Counts::default(),
            inspector: OnceLock::new(),
            migrations: Arc::default(),
            promises: Promises::default(),
            emptied: Mutex::default(),
            leader_reported: Mutex::default(),
            said_to_lead: Mutex::default(),
            events,
            raft_bytes: AtomicUsize::new(0),
            will_join: AtomicBool::new(false),
            hints: Mutex::default(),
        }
    }

    /// The newest view.
    pub(crate) fn view(&self) -> Arc<View> {
        self.current.load_full()
    }

    #[inline]
    pub(crate) fn borrow_view(&self) -> ViewGuard {
        ViewGuard(self.current.load())
    }

    /// The views from now on.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.published.subscribe()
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

    /// The rules as they are now.
    pub(crate) fn rules(&self) -> Rules {
        *self.rules.lock()
    }

    /// Has the node go by other rules.
    pub(crate) fn set_rules(&self, rules: Rules) {
        let before = std::mem::replace(&mut *self.rules.lock(), rules);
        if before != rules {
            // A full queue is no harm: the thread looks again at its next tick.
            let _ = self.tell(Event::RulesChanged);
            self.wake_subscribers();
        }
    }

    pub(crate) fn set_options(&self, options: MemberOptions) {
        *self.options.lock() = options;
        self.wake_subscribers();
    }

    /// Lets tasks wait for a condition on the view and the configuration together, instead of polling.
    pub(crate) fn wake_subscribers(&self) {
        self.published.send_modify(|_| ());
    }

    /// Waits for the first result of `due`, which may read the rules and options. `None` if the node is stopping.
    pub(crate) async fn until<T>(&self, mut due: impl FnMut(&View) -> Option<T>) -> Option<T> {
        let (mut views, mut found) = (self.subscribe(), None);
        let is_due = |view: &Arc<View>| {
            found = due(view);
            found.is_some()
        };
        views.wait_for(is_due).await.ok()?;
        found
    }

    /// A backoff whose jitter differs from that of other nodes.
    pub(super) fn backoff(&self, first: Duration) -> Backoff {
        Backoff::new(
            first.as_millis() as u64,
            u128::from_le_bytes(self.view().process.0) as u64 ^ clock::lease(),
        )
    }

    /// The next delay of a retry that all members may be making.
    pub(super) fn retry_delay(&self, backoff: &mut Backoff) -> Duration {
        let topology = &self.view().topology;
        let nodes = if self.is_proxy_only {
            topology.proxy_nodes().len().max(PRESUMED_PROXY_NODES)
        } else {
            topology.nodes().len()
        };
        Duration::from_millis(backoff.next_ms(nodes))
    }

    /// Waits until this node is the metadata leader.
    pub(crate) async fn until_leader(&self) {
        self.until(|view| view.leads.then_some(())).await;
    }

    /// For the metadata thread only.
    pub(crate) fn publish(&self, view: View) {
        self.peers.credentials.set_membership(&view.topology, self.is_proxy_only);
        self.users.follow(&view.topology);
        self.layout.follow(&view.topology);
        self.layout.follow_pair(&view);
        let view = Arc::new(view);
        // Under the channel's lock: a task that has seen this view must not get an older one from `subscribe`.
        self.published.send_modify(|published| {
            self.current.store(Arc::clone(&view));
            *published = view;
        });
    }

    pub(crate) fn will_join(&self) -> bool {
        self.will_join.load(Ordering::Relaxed)
    }

    pub(crate) fn set_will_join(&self, will_join: bool) {
        self.will_join.store(will_join, Ordering::Relaxed);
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
        match Trail::decode_update(&self.view().topology, topology) {
            Ok(None) => {}
            // If the metadata thread is busy the next answer brings it.
            Ok(Some(topology)) => drop(self.tell(Event::Followed(Box::new(topology)))),
            Err(error) => tracing::debug!(%error, "Received an invalid topology"),
        }
    }

    /// Queues Raft messages that arrived; they are dropped if too many wait.
    pub(crate) fn receive_raft(
        &self,
        sender: Option<PeerAddress>,
        messages: Vec<RaftMessage>,
    ) -> Result<(), NotTaken> {
        let topology = &self.view().topology;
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
        self.counts.received.fetch_add(messages.len() as u64, Ordering::Relaxed);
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

    /// Where a member is reached: as it said itself, or as the topology has it.
    pub(crate) fn address_of(&self, member: &Node) -> PeerAddress {
        let said = self.hints.lock().get(&member.raft_id).cloned();
        said.unwrap_or_else(|| PeerAddress::from(&member.address))
    }

    /// Remembers where a member says it is reached, unless the topology says the same.
    pub(crate) fn note_address(&self, member: RaftId, address: PeerAddress) {
        let view = self.view();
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
        let view = self.view();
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

impl Reports for Shared {
    fn address(&self, receiver: RaftId) -> Option<PeerAddress> {
        match self.view().topology.node_by_raft_id(receiver) {
            Some(member) => Some(self.address_of(member)),
            None => self.hints.lock().get(&receiver).cloned(),
        }
    }

    fn request(&self, messages: Vec<RaftMessage>) -> RaftRequest {
        let sender = Some(PeerAddress::from(&self.own_address(None)).into());
        match self.view().topology.version() {
            ClusterVersion::V1 => RaftRequest { sender, messages, gated_messages: Vec::new() },
            _ => RaftRequest { sender, messages: Vec::new(), gated_messages: messages },
        }
    }

    fn unreachable(&self, receiver: RaftId) {
        // A full queue drops the report; the next failed call brings another.
        let _ = self.tell(Event::Unreachable(receiver));
    }

    fn snapshot_sent(&self, receiver: RaftId, arrived: bool) {
        if self.tell(Event::SnapshotSent(receiver, arrived)) == Err(NotTaken::Full) {
            tracing::warn!(%receiver, "Dropped a Raft snapshot's delivery report: the metadata thread is busy");
        }
    }
}
