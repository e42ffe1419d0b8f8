//! The replication status of this node, readable from any thread, and the event queue of the replication thread.
//!
//! `cluster/replication` writes it. The data path reads it to decide whether a reply may be sent ([`reign`], [`waiting`], [`pacing`]).

mod alignment;
pub(crate) mod floors;
mod freshness;
pub(crate) mod pacing;
pub(crate) mod reign;
pub(crate) mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nuthatch_cluster::replication::message::{Fence, FenceAnswer, Fenced, Hello, Suspect};
use nuthatch_cluster::replication::position::Log;
use nuthatch_cluster::replication::{HandoverBlocker, Outcome, Role};
use nuthatch_cluster::topology::GroupId;
use nuthatch_proto::ids::{Epoch, LogIndex, NodeId, ReplicationOffset, ShardId};
use nuthatch_proto::rpc::{MigrationAnswer, MigrationFrame, MigrationGreeting};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Streaming;

use self::reign::Reign;
use crate::clients::pause::Pause;
use crate::sys::clock;
use crate::sys::data_clock::DataClock;
use crate::telemetry::slot_usage::SlotUsage;
use crate::transport::direct::Line;

/// How many events wait for the thread; who brings another one waits.
const EVENTS_MAX: usize = 1024;

/// How long the thread may take to go by what was agreed on.
const AGREED_WITHIN: Duration = Duration::from_secs(2);

/// What the thread is told by others.
#[derive(Debug)]
pub(crate) enum Event {
    /// The commands and records that delayed a change of role have ended.
    EnginePrepared,
    /// A replica has begun a conversation.
    Greeted {
        /// The group and the shard that it means.
        group: GroupId,
        /// The shard.
        shard: ShardId,
        /// Its greeting.
        hello: Hello,
        /// The connection. Dropped, it ends the conversation.
        line: Line,
    },
    /// A proposal of the member is decided.
    Decided(u64, Outcome),
    /// The leader of the metadata group wants this node's life fenced; none is no answer.
    Fence(ShardId, Fence, oneshot::Sender<Option<FenceAnswer>>),
    /// To the leader: a member of that shard has answered a fence.
    Fenced(ShardId, Fenced),
    /// To the leader: a member of that shard suspects its primary.
    Suspected(ShardId, Suspect),
    /// To the leader: that node is there.
    Heard(NodeId),
    /// The leader has answered this node; or, to the leader, a majority has.
    Answered,
    /// To the leader: its proposal for that shard is decided.
    PromotionDecided(ShardId, u64, Outcome),
    /// To a primary: that replica wants to take over; whether this one has made way.
    HandOver(ShardId, NodeId, oneshot::Sender<Result<(), HandoverBlocker>>),
    /// To the leader: an operator wants that node to be the shard's primary, whether the present one agrees or not.
    Order(ShardId, NodeId),
    /// Slots of another shard are to come.
    Arriving {
        /// Which, and by what the source goes.
        greeting: MigrationGreeting,
        /// The stream.
        frames: Streaming<MigrationFrame>,
        /// Where the answers go. Dropped, it ends the conversation.
        out: mpsc::UnboundedSender<MigrationAnswer>,
    },
    /// Asks which shard this node has a copy of, and how far it goes. `None` while that is not known yet.
    Inspect(oneshot::Sender<Option<(ShardId, Log)>>),
    /// This node is about to end; whether it has to wait for others to take over.
    Leave(oneshot::Sender<bool>),
}

/// What is known of a replica, for those who ask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaReport {
    pub(crate) node: NodeId,
    /// Whether it takes appends; otherwise it is being copied to.
    pub(crate) online: bool,
    /// Whether it can be elected.
    pub(crate) in_sync: bool,
    /// What it holds.
    pub(crate) acked: ReplicationOffset,
    /// What its clients can read.
    pub(crate) applied: ReplicationOffset,
    /// What it has synced, if it has an append log.
    pub(crate) synced: Option<ReplicationOffset>,
    /// The lease clock when it was last heard.
    pub(crate) heard: u64,
}

/// How replication stands, for those who ask.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// This node's role, if it is in a shard.
    pub(crate) role: Option<Role>,
    /// Where the log ends that it holds.
    pub(crate) offset: ReplicationOffset,
    /// It holds a whole copy of the shard, however old.
    pub(crate) has_copy: bool,
    /// It is the primary, and neither about to begin nor handing over.
    pub(crate) is_serving: bool,
    /// To a replica: its copy is whole and it takes appends.
    pub(crate) linked: bool,
    /// To a replica: slots are being copied.
    pub(crate) copying: bool,
    /// To a replica: the lease clock when its primary was last heard, 0 if it never was.
    pub(crate) heard: u64,
    /// To a replica that takes no appends: the lease clock when it last did, 0 if it never has.
    pub(crate) lost: u64,
    /// To a primary: those who follow.
    pub(crate) replicas: Vec<ReplicaReport>,
}

/// For how long after its last read a replica has its records sent in small batches.
const READER_TIMEOUT_MS: u64 = 60_000;

/// See the module.
#[derive(Debug)]
pub(crate) struct Replication {
    events: mpsc::Sender<Event>,
    stop: Notify,
    /// Which commands are held back.
    pub(crate) pause: Arc<Pause>,
    /// The epoch, and one more, in which this node has taken its part in its shard; 0 before.
    ready: AtomicU64,
    /// This process has a role in its shard and, if it began as the primary, has opened its slots.
    has_started: AtomicBool,
    /// Until when a replica's reads are good, by the lease clock.
    pub(super) readable_until: AtomicU64,
    /// Whether its copy goes with its topology.
    pub(crate) alignment: alignment::Alignment,
    pub(crate) freshness: freshness::Freshness,
    /// How this node stands as a primary.
    pub(crate) reign: Reign,
    /// The node's data clock.
    pub(crate) clock: Arc<DataClock>,
    pub(super) report: Mutex<Report>,
    /// Wakes those who wait for a newer report.
    pub(crate) reported: Notify,
    /// Up to which change of the cluster writes go by what was agreed on for them.
    pub(super) agreed: watch::Sender<LogIndex>,
    /// Clients have sent commands a moment ago.
    serves_clients: AtomicBool,
    /// Until when this node counts as read from, by the lease clock.
    has_readers_until: AtomicU64,
    /// The most milliseconds that one of their threads was late, since that was last asked, if any has looked.
    pub(super) latency: Mutex<Option<u64>>,
    /// What commands have cost in each slot since it came to the shard.
    pub(crate) usage: SlotUsage,
}

impl Replication {
    /// With the queue of what the thread is told.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Event>) {
        let (events, queue) = mpsc::channel(EVENTS_MAX);
        let (stop, pause, ready, readable_until, clock, report, serves_clients) = Default::default();
        let (reign, agreed, latency, usage, alignment, has_started) = Default::default();
        let it = Self {
            events,
            stop,
            pause,
            reign,
            ready,
            has_started,
            readable_until,
            clock,
            report,
            reported: Notify::new(),
            agreed,
            serves_clients,
            has_readers_until: AtomicU64::new(0),
            latency,
            usage,
            alignment,
            freshness: freshness::Freshness::default(),
        };
        (it, queue)
    }

    /// Tells the thread something; waits while its queue is full.
    pub(crate) async fn tell(&self, event: Event) {
        // The thread ends with the node.
        let _ = self.events.send(event).await;
    }

    /// The metadata group has answered this node, which leads it.
    pub(crate) fn answered(&self) {
        // A full queue drops the news; the next answers bring it again.
        let _ = self.events.try_send(Event::Answered);
    }

    /// Has this node's life fenced; the answer, if the fence means anything to it.
    pub(crate) async fn fence(&self, shard: ShardId, fence: Fence) -> Option<FenceAnswer> {
        let (sender, answer) = oneshot::channel();
        self.tell(Event::Fence(shard, fence, sender)).await;
        answer.await.ok().flatten()
    }

    /// Has this node let that one take over, or, if `force`, have it made the primary.
    pub(crate) async fn hand_over(
        &self,
        shard: ShardId,
        to: NodeId,
        force: bool,
    ) -> Result<(), HandoverBlocker> {
        if force {
            self.tell(Event::Order(shard, to)).await;
            return Ok(());
        }
        let (sender, answer) = oneshot::channel();
        self.tell(Event::HandOver(shard, to, sender)).await;
        answer.await.unwrap_or(Err(HandoverBlocker::NotPrimary))
    }

    /// Waits until writes here go by what was agreed on for them in that change of the cluster.
    pub(crate) async fn await_agreed(&self, index: LogIndex) {
        // It takes a moment, unless the node has joined another group meanwhile: that counts its changes anew.
        let _ = timeout(AGREED_WITHIN, self.agreed.subscribe().wait_for(|agreed| *agreed >= index)).await;
    }

    /// Has the thread end.
    pub(crate) fn stop(&self) {
        self.stop.notify_one();
    }

    pub(super) async fn stopped(&self) {
        self.stop.notified().await;
    }

    /// Whether this node has taken its part in the shard in that epoch: as a primary it may serve, as a replica nobody of
    /// those who took it for the primary runs a command any more.
    pub(crate) fn is_ready(&self, epoch: Epoch) -> bool {
        self.ready.load(Ordering::Acquire) == epoch.0 + 1
    }

    /// This node has taken its part in that epoch, or in none; whether that is news.
    pub(crate) fn set_ready(&self, epoch: Option<Epoch>) -> bool {
        let ready = epoch.map_or(0, |epoch| epoch.0 + 1);
        self.ready.swap(ready, Ordering::AcqRel) != ready
    }

    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    pub(crate) fn set_started(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    /// Whether a replica may answer reads now.
    pub(crate) fn is_readable(&self) -> bool {
        clock::lease() < self.readable_until.load(Ordering::Relaxed)
    }

    /// Whether it has a whole copy, and could within so many milliseconds.
    pub(crate) fn was_readable_within(&self, ms: u64) -> bool {
        let until = self.readable_until.load(Ordering::Relaxed);
        until > 0 && clock::lease() < until.saturating_add(ms)
    }

    /// Whether a replica takes appends, or did within so many milliseconds.
    pub(crate) fn was_linked_within(&self, ms: u64) -> bool {
        let report = self.report.lock();
        report.linked || (report.lost > 0 && clock::lease().saturating_sub(report.lost) < ms)
    }

    /// Whether this node has clients that would notice if it did much else.
    pub(crate) fn serves_clients(&self) -> bool {
        self.serves_clients.load(Ordering::Relaxed)
    }

    /// Whether a client has lately depended on the age of this node's data.
    pub(crate) fn has_readers(&self) -> bool {
        clock::lease() < self.has_readers_until.load(Ordering::Relaxed)
    }

    /// Writes the shared value at most once a second, because commands call it.
    pub(crate) fn note_reader(&self) {
        let until = clock::lease() + READER_TIMEOUT_MS;
        if until >= self.has_readers_until.load(Ordering::Relaxed) + 1_000 {
            self.has_readers_until.store(until, Ordering::Relaxed);
        }
    }

    pub(crate) fn set_serves_clients(&self, serves: bool) {
        self.serves_clients.store(serves, Ordering::Relaxed);
    }

    /// A thread that serves clients came so late to what was due: a request would have waited as long.
    pub(crate) fn note_latency(&self, late: Duration) {
        let mut latency = self.latency.lock();
        *latency = (*latency).max(u64::try_from(late.as_millis()).ok());
    }

    /// How replication stands.
    pub(crate) fn report(&self) -> Report {
        self.report.lock().clone()
    }

    /// Where the log ends that this node holds.
    pub(crate) fn offset(&self) -> ReplicationOffset {
        self.report.lock().offset
    }

    /// How many replicas were heard of in so many seconds.
    /// None unless this node serves as the primary, because only then does it hear them.
    pub(crate) fn heard_within(&self, seconds: u64) -> Option<u32> {
        let (now, report) = (clock::lease(), self.report.lock());
        let is_near = |replica: &&ReplicaReport| now.saturating_sub(replica.heard) / 1000 <= seconds;
        let near = report.replicas.iter().filter(|replica| replica.online).filter(is_near).count();
        report.is_serving.then(|| u32::try_from(near).unwrap_or(u32::MAX))
    }

    /// How many in-sync replicas have synced the log up to there.
    pub(crate) fn replicas_synced(&self, offset: ReplicationOffset) -> usize {
        let report = self.report.lock();
        report.replicas.iter().filter(|replica| replica.in_sync && replica.synced >= Some(offset)).count()
    }

    /// Whether an in-sync replica has yet to apply the log up to there.
    pub(crate) fn is_applying(&self, offset: ReplicationOffset) -> bool {
        self.report.lock().replicas.iter().any(|replica| replica.in_sync && replica.applied < offset)
    }

    /// How many replicas that can be elected have applied the log up to there.
    pub(crate) fn replicas_at(&self, offset: ReplicationOffset) -> usize {
        let report = self.report.lock();
        report.replicas.iter().filter(|replica| replica.in_sync && replica.applied >= offset).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It was counted by WAIT, and nobody elected it.
    #[test]
    fn a_replica_counts_once_it_can_be_elected() {
        let (replication, _queue) = Replication::new();
        let replica = |number, in_sync, applied| ReplicaReport {
            node: NodeId([number; 20]),
            online: true,
            in_sync,
            acked: ReplicationOffset(10),
            applied: ReplicationOffset(applied),
            synced: None,
            heard: 0,
        };
        replication.report.lock().replicas =
            vec![replica(1, true, 9), replica(2, false, 9), replica(3, true, 8)];
        let at = |offset| replication.replicas_at(ReplicationOffset(offset));
        assert_eq!([8, 9, 10].map(at), [2, 1, 0]);
    }
}
