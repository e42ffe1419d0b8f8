//! What the rest of the node sees of the control plane: the newest view to read, and changes to ask for.
//!
//! Nothing is decided here. What takes time is done on the control plane's runtime, so that it is carried to its end whatever becomes of
//! the client that asked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nuthatch_cluster::rebalance::Unit;
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::Node;
use nuthatch_cluster::topology::{Grant, Shard, Topology, TopologyChange};
use nuthatch_cluster::views::{Link, LocalView};
use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::rpc::FileDigestsRequest;
use nuthatch_proto::slot::Slot;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::clients::pubsub::{Kind, Stamp};
use crate::cluster::metadata::broadcast::Broadcast;
use crate::cluster::metadata::join::MeetError;
use crate::cluster::metadata::members::SURVEY_TIMEOUT;
use crate::cluster::metadata::migration::moving::MoveError;
use crate::cluster::metadata::migration::progress::Migrations;
use crate::cluster::metadata::migration::units::SlotSizes;
use crate::cluster::metadata::presence::ask;
use crate::cluster::metadata::propose::{GiveError, ProposeError};
use crate::cluster::metadata::view::ViewGuard;
use crate::cluster::metadata::{Shared, View, Views, proxy_only};
use crate::cluster::replication::exchange::Exchange;
use crate::cluster::replication::switch::{self, SwitchError};
use crate::cluster::shard::Replication;
use crate::sys::clock;
use crate::transport::peers::Client;
use crate::transport::peers::PeerAddress;

/// How often an update is planned before its conflict is reported.
const ATTEMPTS_MAX: usize = 64;

/// What the node sees of the control plane; cheap to clone.
#[derive(Clone)]
pub(crate) struct MetadataHandle {
    pub(crate) shared: Arc<Shared>,
    /// Every batch of requests reads the view, and saves an indirection here.
    pub(super) views: Arc<Views>,
    /// Absent for the control plane's own tasks.
    pub(crate) exchange: Option<Arc<Exchange>>,
}

impl MetadataHandle {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), views: Arc::clone(&shared.views), exchange: None }
    }

    /// Runs work on the control plane's runtime.
    fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Shared>) -> F,
    ) -> JoinHandle<F::Output> {
        self.shared.runtime.spawn(work(Arc::clone(&self.shared)))
    }

    /// The newest view. Take it once for what belongs together.
    #[must_use]
    pub(crate) fn view(&self) -> Arc<View> {
        self.views.get()
    }

    /// The newest view, for the path of a request.
    #[inline]
    pub(crate) fn borrow_view(&self) -> ViewGuard {
        self.views.guard()
    }

    /// The newest topology.
    #[must_use]
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.views.get().topology)
    }

    /// What this node observes of the cluster itself, for the CLUSTER commands; `view` is the one they answer from.
    #[must_use]
    pub(crate) fn observed(&self, view: &View) -> LocalView {
        let shared = &self.shared;
        let others = view.topology.nodes().filter(|node| node.id != view.me);
        let mut peers =
            shared.members.presence.peers(others, clock::now(), shared.views.rules().node_timeout);
        for (node, created) in shared.members.callers.named() {
            if let Some(peer) = peers.get_mut(&node) {
                let buffers = Link {
                    outgoing: false,
                    created: clock::to_wall(created),
                    send_buffer_allocated: 0,
                    send_buffer_used: 0,
                };
                peer.links.push(buffers);
            }
        }
        let contact = shared.raft.contact(view);
        // A node outside the Raft group learns the leader only from the voter that it follows.
        let reported = shared.raft.presumed_leader(view).filter(|_| contact == MetadataContact::Valid);
        let leader = if shared.is_proxy_only {
            reported
        } else {
            view.leader.and_then(|leader| view.topology.node_by_raft_id(leader)).or(reported)
        };
        LocalView {
            leader: leader.map(|node| node.id),
            peers,
            messages_sent: shared.raft.messages_sent.load(Ordering::Relaxed),
            messages_received: shared.raft.messages_received.load(Ordering::Relaxed),
            replication_offset: shared.replication.offset(),
            is_starting: self.is_starting(view),
            lacks_majority: shared.members.missing_majority().is_some(),
            ..LocalView::new(view.standing, contact)
        }
    }

    /// Whether this process is the primary of slots that it has not served yet.
    pub(crate) fn is_starting(&self, view: &View) -> bool {
        !self.shared.replication.has_started() && Slot::all().any(|slot| view.served.has(slot))
    }

    /// Whether this node is still looking for a cluster to join.
    pub(crate) fn will_join(&self) -> bool {
        self.shared.membership.will_join()
    }

    pub(crate) fn is_proxy_only(&self) -> bool {
        self.shared.is_proxy_only
    }

    /// How replication stands.
    pub(crate) fn replication(&self) -> &Replication {
        &self.shared.replication
    }

    /// Has slots begin to move; afterwards that is applied on this node.
    ///
    /// # Errors
    /// As [`MetadataHandle::propose`].
    pub(crate) async fn begin_moves(&self, changes: Vec<TopologyChange>) -> Result<(), ProposeError> {
        let task = self.spawn(move |shared| async move { shared.moves.begin_moves(changes).await });
        task.await.unwrap_or(Err(ProposeError::Unavailable))
    }

    /// Merges units that have little data.
    pub(crate) async fn merge_units(&self, units: Vec<Unit>) -> Vec<Unit> {
        let asked = units.clone();
        let sizes = self.spawn(move |shared| async move { SlotSizes::ask(&shared.members, &asked).await });
        sizes.await.unwrap_or_default().merge(units)
    }

    /// The keys of this node were removed: slots that are about to come or to go stay where they are. Nobody waits for that.
    pub(crate) fn give_up_moves(&self) {
        self.shared.moves.give_up_moves(&self.shared.runtime);
    }

    /// Waits until a slot that is about to go to another node is gone, or stays.
    ///
    /// # Errors
    /// If it was to go, and does not.
    pub(crate) async fn await_move(&self, slot: Slot) -> Result<(), MoveError> {
        let task = self.spawn(move |shared| async move { shared.moves.await_move(slot).await });
        task.await.unwrap_or(Err(MoveError::Refused(ProposeError::Unavailable)))
    }

    /// Makes that replica the primary of its shard; afterwards that is applied on this node.
    ///
    /// # Errors
    /// If the present primary does not agree, or it was not decided in time.
    pub(crate) async fn promote(&self, shard: &Shard, replica: Grant) -> Result<(), SwitchError> {
        let (shared, shard) = (Arc::clone(&self.shared), shard.clone());
        let task = self.shared.runtime.spawn(async move { switch::promote(&shared, &shard, replica).await });
        task.await.unwrap_or(Err(SwitchError::TooSlow))
    }

    /// How far migrations are.
    pub(crate) fn migrations(&self) -> &Migrations {
        &self.shared.migrations
    }

    /// Moves a slot without keys to another node's shard; afterwards that is applied on this node, its present owner.
    /// `also` is made in the same entry.
    ///
    /// # Errors
    /// If the slot has keys, or as [`MetadataHandle::propose`].
    pub(crate) async fn give_empty_slot(
        &self,
        slot: Slot,
        to: NodeId,
        also: Option<TopologyChange>,
    ) -> Result<(), GiveError> {
        let task = self.spawn(move |shared| async move { shared.proposer.give_slot(slot, to, also).await });
        task.await.unwrap_or(Err(GiveError::Refused(ProposeError::Unavailable)))
    }

    /// Carries published messages to the other nodes.
    pub(crate) fn broadcast(&self) -> &Broadcast {
        &self.shared.broadcast
    }

    /// Delivers the message of a client of the proxy port to this node's subscribers.
    pub(crate) fn deliver_message(&self, stamp: Stamp, channel: &[u8], message: &[u8]) {
        self.shared.deliver_message(Kind::Channel, stamp, channel, message);
    }

    /// The views as they come.
    #[must_use]
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<View>> {
        self.shared.views.subscribe()
    }

    /// Makes these changes, all or none; afterwards they are applied on this node.
    ///
    /// # Errors
    /// If the topology's rules refuse them, or nothing was heard in time. The text is the client's error.
    pub(crate) async fn commit(&self, changes: Vec<TopologyChange>) -> Result<LogIndex, ProposeError> {
        let task = self.spawn(move |shared| async move { shared.proposer.propose(changes).await });
        task.await.unwrap_or(Err(ProposeError::Unavailable))
    }

    /// Commits the proposals that `plan` makes of the topology, and plans again if another change came first. Returns whether
    /// there was any.
    pub(crate) async fn update<P, E>(
        &self,
        mut plan: impl AsyncFnMut(&Topology) -> Result<P, E>,
    ) -> Result<bool, E>
    where
        P: IntoIterator<Item = Vec<TopologyChange>>,
        E: From<ProposeError>,
    {
        let mut has_changed = false;
        let mut attempts = 0;
        'attempts: loop {
            attempts += 1;
            for changes in plan(&self.topology()).await? {
                match self.commit(changes).await {
                    Ok(_) => has_changed = true,
                    Err(ProposeError::Rejected(rejected))
                        if rejected.is_conflict() && attempts < ATTEMPTS_MAX =>
                    {
                        continue 'attempts;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            return Ok(has_changed);
        }
    }

    /// Like [`Self::commit`], however long it takes: whoever hears of an error knows that nothing is changed later.
    pub(crate) async fn insist(&self, changes: Vec<TopologyChange>) -> Result<LogIndex, ProposeError> {
        let task = self.spawn(move |shared| async move { shared.proposer.insist(changes).await });
        task.await.unwrap_or(Err(ProposeError::Unavailable))
    }

    /// Makes this node and the one at that address members of one cluster; afterwards that is applied on this node.
    ///
    /// # Errors
    /// If it is not there, may not, or did not answer in time. The text is the client's error.
    pub(crate) async fn meet(&self, host: String, cluster_port: u16) -> Result<(), MeetError> {
        let target = PeerAddress::new(host, cluster_port);
        let name = target.to_string();
        let task = self.spawn(move |shared| async move { shared.membership.meet(&target).await });
        task.await.unwrap_or_else(|_| Err(MeetError::Unknown(name, "the node is stopping".to_owned())))
    }

    /// Makes this replica the primary of its shard; afterwards that is applied on this node. With `force` whether its primary
    /// agrees or not.
    ///
    /// # Errors
    /// If it may not, or it was not decided in time. The text is the client's error.
    pub(crate) async fn take_over(&self, force: bool) -> Result<(), SwitchError> {
        let task = self.spawn(move |shared| async move { switch::take_over(&shared, force).await });
        task.await.unwrap_or(Err(SwitchError::TooSlow))
    }

    /// Lets others take over what this node does, because it is about to end.
    pub(crate) async fn leave(&self) {
        let shared = Arc::clone(&self.shared);
        let leaving = async move {
            if shared.is_proxy_only { proxy_only::leave(&shared).await } else { switch::leave(&shared).await }
        };
        // It is given up when the node ends.
        let _ = self.shared.runtime.spawn(leaving).await;
    }

    /// Leaves the cluster and begins anew, alone and without slots; if `hard`, under a new id.
    ///
    /// # Errors
    /// If the cluster does not let it go, or nothing was heard in time. The text is the client's error.
    pub(crate) async fn reset(&self, hard: bool) -> Result<(), ProposeError> {
        let task = self.spawn(move |shared| async move { shared.membership.reset(hard).await });
        task.await.unwrap_or(Err(ProposeError::Unavailable))
    }

    /// Whether that member answers now.
    pub(crate) async fn answers(&self, node: NodeId) -> bool {
        let Some(node) = self.topology().node(node).cloned() else { return false };
        self.shared.runtime.spawn(ask(Arc::clone(&self.shared.members), node)).await.unwrap_or(false)
    }

    /// Whether a member takes clients at that address, whichever of its names the host is.
    pub(crate) async fn is_member_at(&self, host: &str, port: u16) -> bool {
        let (shared, topology, host) = (Arc::clone(&self.shared), self.topology(), host.to_owned());
        let found = async move {
            let alike = || {
                topology
                    .nodes()
                    .filter(|node| [node.address.port, node.client_port(true)].contains(&port))
                    .map(|node| &node.address)
            };
            let cluster_ports: BTreeSet<u16> = alike().map(|known| known.bus_port).collect();
            for port in cluster_ports {
                let answer = shared.members.probe_member(&PeerAddress::new(host.clone(), port)).await;
                if answer.is_ok_and(|answer| answer.group_id[..] == topology.group().0) {
                    return true;
                }
            }
            alike().any(|known| known.host == host)
        };
        self.shared.runtime.spawn(found).await.unwrap_or(false)
    }
}

impl MetadataHandle {
    /// What a member's files say of some users and options. `None` if it does not answer.
    pub(crate) async fn file_digests(&self, member: &Node, request: FileDigestsRequest) -> Option<Vec<u64>> {
        let shared = Arc::clone(&self.shared);
        let address = shared.members.address_of(member);
        let ask = async move {
            let call = |mut client: Client| async move { client.file_digests(request).await };
            shared.peers.call(&address, SURVEY_TIMEOUT, call).await
        };
        Some(self.shared.runtime.spawn(ask).await.ok()?.ok()?.digests)
    }
}
