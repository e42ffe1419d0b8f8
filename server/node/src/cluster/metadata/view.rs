//! The newest [`View`] and this node's options. Tasks wait for conditions on both together.
//!
//! A view is immutable, and only the metadata thread publishes one. Code that needs two facts takes them from one view.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use nuthatch_cluster::metadata::Trail;
use nuthatch_cluster::metadata::pacing;
use nuthatch_cluster::replication::durability::Policy;
use nuthatch_cluster::routing::{Served, Standing};
use nuthatch_cluster::topology::{
    ClusterVersion, Node, Ports, ProcessId, Profile, RaftId, Role, Shard, SlotRange, StorageId, Topology,
};
use nuthatch_engine::switch_point;
use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::shard::Replication;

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
pub(crate) struct View {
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
    pub(crate) fn is_alone(&self) -> bool {
        self.topology.nodes().len() == 1 && self.topology.shard_of(self.me).is_some()
    }

    /// Whether the cluster lists this node as a proxy-only node.
    pub(crate) fn is_proxy_node(&self) -> bool {
        self.topology.is_proxy_node(self.me)
    }

    /// Whether the group knows of this run of the process: before that it may serve nothing, because the group may
    /// still take the node for the one that held the data.
    #[must_use]
    pub(crate) fn is_registered(&self) -> bool {
        self.standing.grant().is_some()
    }

    /// This node's own number in the metadata group.
    #[must_use]
    pub(crate) fn raft_id(&self) -> Option<RaftId> {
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

/// What of the configuration may change while the process lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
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
    pub is_durability_configured: bool,
}

pub(crate) struct Views {
    current: ArcSwap<View>,
    published: watch::Sender<Arc<View>>,
    rules: Mutex<Rules>,
    pub(crate) options: Mutex<MemberOptions>,
}

impl Views {
    pub(crate) fn new(view: View, rules: Rules, options: MemberOptions) -> Self {
        let view = Arc::new(view);
        let current = ArcSwap::new(Arc::clone(&view));
        Self { current, published: watch::Sender::new(view), rules: rules.into(), options: options.into() }
    }

    pub(crate) fn get(&self) -> Arc<View> {
        self.current.load_full()
    }

    #[inline]
    pub(crate) fn guard(&self) -> ViewGuard {
        ViewGuard(self.current.load())
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.published.subscribe()
    }

    pub(super) fn publish(&self, view: Arc<View>) {
        // Under the channel's lock: a task that has seen this view must not get an older one from `subscribe`.
        self.published.send_modify(|published| {
            self.current.store(Arc::clone(&view));
            switch_point::reach();
            *published = view;
        });
    }

    /// Makes the waiting tasks check their conditions again.
    pub(crate) fn wake_subscribers(&self) {
        self.published.send_modify(|_| ());
    }

    pub(crate) fn rules(&self) -> Rules {
        *self.rules.lock()
    }

    pub(super) fn replace_rules(&self, rules: Rules) -> Rules {
        std::mem::replace(&mut *self.rules.lock(), rules)
    }

    pub(crate) fn set_options(&self, options: MemberOptions) {
        *self.options.lock() = options;
        self.wake_subscribers();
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

    /// Waits until this node is the metadata leader.
    pub(crate) async fn until_leader(&self) {
        self.until(|view| view.leads.then_some(())).await;
    }

    /// Waits until this node has applied the log up to that index.
    pub(crate) async fn await_applied(&self, index: LogIndex) {
        // An error means that the metadata thread is gone, and the process with it.
        let _ = self.subscribe().wait_for(|view| view.topology.applied() >= index).await;
    }
}
