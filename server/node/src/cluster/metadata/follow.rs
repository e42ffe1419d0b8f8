//! The stream of topologies: from a member that applies the log to one that does not.
//!
//! Few members are voters; the others learn of a change here, from any of them. The first topology is sent whole and names its
//! index, so a stream can be resumed anywhere. Later ones are sent as the proposals that lead to them ([`Trail`]); a slow reader gets the
//! newest instead of all. In a large cluster, a run of changes is sent in batches ([`Pacer`]).
//!
//! A member that follows a node which is itself cut off would not notice. So a stream ends when its source has had no
//! leader for [`LEADERLESS_MAX`], and the follower turns to the next voter. A voter that hears no leader follows as
//! well: it may have been removed from the group while it was away, and learns that here.
//!
//! Between topologies a source says now and then that it is there. Of one that stops without a word, its process or its machine, the
//! follower would otherwise hear nothing new until the connection is given up, and it may have just been given slots.
//!
//! A source also says who leads. While slots of a follower's shard change hands it follows the leader besides ([`follow_leader`]): their
//! clients wait for the group's word, which any other voter has later, and only when its own disk is done.

use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use nuthatch_cluster::metadata::pacing::{Pacer, STREAM_HEARTBEAT_MS};
use nuthatch_cluster::metadata::{Halt, Trail};
use nuthatch_cluster::topology::{DecodeError, GroupId, RaftId, Role, Topology};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::{WatchRequest, WatchResponse};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};

use super::{Event, Members, Raft, Retry, Shared, View};
use crate::transport::peers::{PeerAddress, StreamBuffer};

/// How long a node without a leader goes on to be a source, and a voter waits before it follows.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// How long a source may take to answer the request; the topologies come when they come.
const BEGIN_DEADLINE: Duration = Duration::from_secs(2);

/// All streams share this clock, so that one wakeup serves all their heartbeats.
fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

/// How long a source may be silent; twice that in a large cluster, where all its watchers would turn to the next.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A stream that ends sooner counts as a failed attempt.
const STABLE: Duration = Duration::from_secs(10);

/// The topologies applied here that are newer than `after`, until this node has had no leader for a while.
pub(crate) fn lead(
    shared: &Arc<Shared>,
    after: u64,
    takes_proposals: bool,
) -> ReceiverStream<Result<WatchResponse, Status>> {
    let (sender, stream) = mpsc::channel(1);
    let (mut views, current) = (shared.views.subscribe(), Arc::clone(shared));
    let group = shared.view().topology.group();
    shared.runtime.spawn(async move {
        let (mut sent, mut buffer) = (after, StreamBuffer::default());
        let (mut pacer, mut delay_ms) = (Pacer::default(), 0);
        loop {
            let views = &mut views;
            let mut next = pin!(async move {
                if delay_ms > 0 {
                    sleep(Duration::from_millis(delay_ms)).await;
                }
                next_view(views, sent).await
            });
            let view = loop {
                tokio::select! {
                    view = &mut next => break view,
                    () = sender.closed() => return,
                    () = sleep(Duration::from_millis(STREAM_HEARTBEAT_MS - now_ms() % STREAM_HEARTBEAT_MS)) => {
                        // A node that was removed leads a group of its own, and has no more news of this one.
                        // A former voter no longer knows who leads.
                        let view = current.view();
                        if view.topology.group() != group || view.part == Role::Watcher {
                            return;
                        }
                        // Where there is no room, what is under way says as much.
                        let leader = leader_out(&view);
                        let _ = sender.try_send(Ok(WatchResponse { index: sent, leader, ..Default::default() }));
                    }
                }
            };
            let Some(view) = view else {
                let _ = sender.send(Err(Status::unavailable("this node has no contact with a leader"))).await;
                return;
            };
            let response = news(&view, (takes_proposals && sent != after).then_some(LogIndex(sent)));
            sent = response.index;
            // Only `follow_leader` names an index, and clients wait for its updates.
            if after == 0 {
                delay_ms = pacer.sent(now_ms(), view.topology.nodes().len());
            }
            buffer.note(&response);
            if sender.send(Ok(response)).await.is_err() {
                return;
            }
        }
    });
    ReceiverStream::new(stream)
}

/// What tells of that view's topology, to who may have an earlier one to go on from.
fn news(view: &View, has: Option<LogIndex>) -> WatchResponse {
    let index = view.topology.applied();
    let (topology, proposals) = match has.and_then(|has| view.trail.between(has, index)) {
        Some(proposals) => (Bytes::new(), proposals.map(Bytes::copy_from_slice).collect()),
        None => (view.topology.encode().into(), Vec::new()),
    };
    WatchResponse { index: index.0, topology, proposals, leader: leader_out(view) }
}

fn leader_out(view: &View) -> u64 {
    view.leader.map_or(0, |leader| leader.0)
}

/// The topology that is told of so, after the `last` one.
fn read_news(raft: &Raft, response: &WatchResponse, last: Option<Topology>) -> Result<Topology, Status> {
    if response.proposals.is_empty() {
        return Topology::decode(&response.topology).map_err(|cause| {
            let status = Status::data_loss(cause.to_string());
            if matches!(cause, DecodeError::TooNew(_)) {
                let _ = raft.tell(Event::TooNew(Halt { index: LogIndex(response.index), cause }));
            }
            status
        });
    }
    let follow = |last| response.proposals.iter().try_fold(last, |so_far, next| Trail::follow(&so_far, next));
    let topology = last.and_then(follow).filter(|topology| topology.applied().0 == response.index);
    topology.ok_or_else(|| Status::data_loss("gap in the stream of proposals"))
}

/// The first view whose topology is newer than that index; `None` if there is no leader for a while.
async fn next_view(views: &mut watch::Receiver<Arc<View>>, after: u64) -> Option<Arc<View>> {
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        if view.topology.applied().0 > after {
            return Some(view);
        }
        if view.leader.is_some() {
            views.changed().await.ok()?;
        } else {
            let changed = |view: &Arc<View>| view.leader.is_some() || view.topology.applied().0 > after;
            timeout(LEADERLESS_MAX, views.wait_for(changed)).await.ok()?.ok()?;
        }
    }
}

/// Follows the group for as long as the process lives, whenever this node does not apply the log itself.
///
/// With `parity`, it asks only the voters at even or at odd places. Two such streams never share a source.
pub(crate) async fn follow(members: Arc<Members>, parity: Option<usize>) {
    let mut views = members.views.subscribe();
    let note_leader = |response: Result<WatchResponse, Status>| {
        response.inspect(|said| {
            *members.raft.said_to_lead.lock() = (said.leader != 0).then_some(RaftId(said.leader));
            if said.leader != 0 {
                members.raft.note_leader_alive();
            }
        })
    };
    let mut retry = Retry::new(&members.views);
    for turn in 0_usize.. {
        if !must_follow(&mut views).await {
            return;
        }
        let view = Arc::clone(&views.borrow());
        let Some(source) = source(&members, &view, turn, parity) else {
            let _ = timeout(LEADERLESS_MAX, views.changed()).await;
            continue;
        };
        // Older topologies too: they show whether the group has lost what this node has applied.
        let began = Instant::now();
        let begun = begin(&members, &view, &source, LogIndex(0)).await;
        let ended = match begun {
            Ok(stream) => take_all(&members, view.topology.group(), stream.map(note_leader)).await,
            Err(status) => Err(status),
        };
        // Of two streams, the other may still hear that leader.
        let had_leader = parity.is_some() || members.raft.said_to_lead.lock().take().is_some();
        if had_leader && began.elapsed() > STABLE {
            retry.reset();
        }
        members.probes.hurry();
        if let Err(status) = ended {
            tracing::debug!(%source, error = status.message(), "Topology stream ended");
        }
        retry.wait().await;
    }
}

/// Follows the leader too, whenever this node is outside the Raft group and slots come to it or leave it. What [`follow`] does is
/// enough without it, so whatever fails here is merely tried again.
pub(crate) async fn follow_leader(members: Arc<Members>) {
    let mut views = members.views.subscribe();
    let mut retry = Retry::new(&members.views);
    while let Ok(view) = views.wait_for(|view| awaits_handover(view)).await.map(|view| Arc::clone(&view)) {
        if let Some(leader) = members.raft.presumed_leader(&view) {
            let following = async {
                let stream =
                    begin(&members, &view, &members.address_of(leader), view.topology.applied()).await?;
                take_all(&members, view.topology.group(), stream).await
            };
            let is_of_use = |view: &View| {
                awaits_handover(view)
                    && members.raft.presumed_leader(view).is_some_and(|now| now.id == leader.id)
            };
            tokio::select! {
                _ = following => {}
                _ = views.wait_for(|view| !is_of_use(view)) => retry.reset(),
            }
        }
        retry.wait().await;
    }
}

/// Whether this node is outside the Raft group, and the primary of a shard that slots come to or leave.
fn awaits_handover(view: &View) -> bool {
    let shard = view.topology.shard_of(view.me).filter(|shard| shard.primary.node == view.me);
    let mut under_way = view.topology.migrations().iter().filter(|one| !one.has_ended());
    view.is_watcher()
        && shard.is_some_and(|shard| under_way.any(|one| [one.from, one.to].contains(&shard.id)))
}

/// Waits until this node must follow another; `false` when the node stops.
async fn must_follow(views: &mut watch::Receiver<Arc<View>>) -> bool {
    loop {
        if views.wait_for(|view| !view.is_alone() && !view.applies_log()).await.is_err() {
            return false;
        }
        let view = Arc::clone(&views.borrow());
        if view.is_watcher() {
            return true;
        }
        // A voter: a leader may well be elected soon.
        match timeout(LEADERLESS_MAX, views.wait_for(|view| view.is_alone() || view.applies_log())).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return false,
            Err(_elapsed) => return true,
        }
    }
}

/// Whom to follow at this turn: the voters, one after the other; each follower begins with another.
fn source(members: &Members, view: &View, turn: usize, parity: Option<usize>) -> Option<PeerAddress> {
    let voters = view.other_voters().skip(parity.unwrap_or(0)).step_by(if parity.is_some() { 2 } else { 1 });
    let count = voters.clone().count();
    let offset = usize::from(view.me.0[0]);
    let chosen = voters.clone().nth((turn + offset).checked_rem(count)?)?;
    Some(members.address_of(chosen))
}

async fn begin(
    members: &Members,
    view: &View,
    source: &PeerAddress,
    after: LogIndex,
) -> Result<Streaming<WatchResponse>, Status> {
    let group_id = view.topology.group().0.to_vec().into();
    let request = WatchRequest { group_id, after: after.0, takes_proposals: true };
    let mut client = members.peers.client(source).map_err(|error| Status::unavailable(error.to_string()))?;
    let begun = timeout(BEGIN_DEADLINE, client.watch(request)).await;
    Ok(begun.map_err(|_| Status::deadline_exceeded("timed out"))??.into_inner())
}

/// Hands the topologies to the metadata thread until the stream ends or this node need not follow any more.
async fn take_all(
    members: &Members,
    group: GroupId,
    mut stream: impl Stream<Item = Result<WatchResponse, Status>> + Unpin,
) -> Result<(), Status> {
    let (mut views, mut last, mut buffer) = (members.views.subscribe(), None, StreamBuffer::default());
    loop {
        let silence_max = if members.views.get().is_large() { 2 * SILENCE_MAX } else { SILENCE_MAX };
        let response = tokio::select! {
            response = timeout(silence_max, stream.next()) => {
                response.map_err(|_| Status::deadline_exceeded("the peer stopped sending"))?
            }
            ended = views.wait_for(|view| view.applies_log() || view.topology.group() != group) => {
                return ended.map(|_| ()).map_err(|_| Status::cancelled("the node is stopping"));
            }
        };
        let Some(response) = response.transpose()? else { return Ok(()) };
        if response.topology.is_empty() && response.proposals.is_empty() {
            continue;
        }
        buffer.note(&response);
        // One topology at a time waits for the metadata thread: each may hold its own users and libraries.
        if let Some(queued) = last.as_ref().map(Topology::applied) {
            let _ = timeout(SILENCE_MAX, members.views.await_applied(queued)).await;
        }
        let topology = read_news(&members.raft, &response, last.take())?;
        last = Some(topology.clone());
        if members.raft.tell(Event::Followed(Box::new(topology))).is_err() {
            return Err(Status::resource_exhausted("the metadata thread is busy"));
        }
    }
}
