//! The metadata leader's part in failovers: it hears who is there and who is suspected, and has primaries replaced.
//!
//! The node that leads the metadata group has a machine for each shard with replicas; every other node has none. What it knows
//! is worth nothing to the next leader, which hears the suspicions again. Fences go to the members that they name, also to
//! this node itself, and the answers come back as events; promotions are proposals like all others.
//!
//! A primary that misses a replica or hands over tells the leader that it is there ([`beat`]), and learns from the answers
//! that it is not cut off itself; a replica tells the leader whom it suspects ([`suspect`]).
//!
//! Invariants: one fence at a time is on its way to a member for each time the machine asks; calls end within
//! [`DEADLINE`]; a proposal is carried to an outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::replication::message::{Fence, Fenced, Proposed, Suspect};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::replication::{Failover, FailoverInput, FailoverOutput, Outcome};
use nuthatch_cluster::topology::{Node, Role as NodeRole, TopologyChange};
use nuthatch_proto::ids::{NodeId, ShardId};
use nuthatch_proto::rpc::{BeatRequest, FenceRequest, SuspectRequest};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::driver::{Shares, now, outcome_of};
use super::wire;
use crate::cluster::metadata::Event as MetadataEvent;
use crate::cluster::metadata::{Shared, View};
use crate::cluster::shard::Event;
use crate::sys::clock;
use crate::transport::peers::PeerAddress;

/// How often a member says that it is there.
const BEAT: Duration = Duration::from_millis(100);

/// How long it may take to say that this node is there: an older answer says nothing of now.
pub(super) const BEAT_WITHIN: Duration = Duration::from_millis(300);

/// How long a suspicion or a fence may take. They are repeated meanwhile, and the first that is answered counts: where all calls are
/// slow, because the machines have too much to do, a shorter time would have each of them fail, and nobody take over.
const DEADLINE: Duration = Duration::from_secs(1);

/// The machines of a leader.
#[derive(Debug, Default)]
pub(super) struct Failovers {
    machines: BTreeMap<ShardId, Failover>,
    /// The last suspicion of each shard that came while this node did not lead. It may be about to win an election.
    early: BTreeMap<ShardId, (Time, Suspect)>,
}

/// Takes the newest topology in.
pub(super) fn see(core: &Shares, view: &View) {
    core.borrow_mut().failovers.early.retain(|id, _| view.topology.shard(*id).is_some());
    if !view.leads {
        core.borrow_mut().failovers.machines.clear();
        return;
    }
    let copied = |id: &ShardId| view.topology.shard(*id).is_some_and(|shard| !shard.replicas.is_empty());
    core.borrow_mut().failovers.machines.retain(|id, _| copied(id));
    let timings = view.topology.timings();
    core.borrow_mut().failovers.machines.values_mut().for_each(|failover| failover.set_timings(timings));
    let silent = view.silent_leader.and_then(|id| view.topology.node_by_raft_id(id)).map(|node| node.id);
    let mut early = std::mem::take(&mut core.borrow_mut().failovers.early);
    for shard in view.topology.shards().iter().filter(|shard| copied(&shard.id)) {
        let registered = view.topology.node(shard.primary.node).map(|node| node.incarnation);
        let primary_lives = registered == Some(shard.primary.incarnation);
        let (id, shard) = (shard.id, shard.clone());
        core.borrow_mut()
            .failovers
            .machines
            .entry(id)
            .or_insert_with(|| {
                let mut machine = Failover::new(now(), timings, shard.clone(), primary_lives);
                if silent == Some(shard.primary.node) {
                    machine.note_silent_primary(early.remove(&id));
                }
                machine
            })
            .set_priorities(view.topology.priorities(&shard));
        step(core, id, FailoverInput::View { shard, primary_lives });
    }
}

/// Tells every machine of the time; this node itself is there.
pub(super) fn tick(core: &Shares) {
    if core.borrow().member.as_ref().is_some_and(|(_, member)| member.needs_leader(now())) {
        core.borrow().shared.raft.heartbeat_due.notify_one();
    }
    let view = core.borrow().shared.view();
    heard(core, view.me);
    let ids: Vec<ShardId> = core.borrow().failovers.machines.keys().copied().collect();
    ids.into_iter().for_each(|id| step(core, id, FailoverInput::Tick));
}

/// A node was heard.
pub(super) fn heard(core: &Shares, node: NodeId) {
    let view = core.borrow().shared.view();
    let Some(shard) = view.topology.shard_of(node).filter(|shard| shard.primary.node == node) else { return };
    step(core, shard.id, FailoverInput::Heard);
}

/// A replica suspects its primary.
pub(super) fn suspected(core: &Shares, shard: ShardId, suspect: Suspect) {
    if core.borrow().failovers.machines.contains_key(&shard) {
        step(core, shard, FailoverInput::Suspect(suspect));
    } else if core.borrow().shared.view().topology.shard(shard).is_some() {
        core.borrow_mut().failovers.early.insert(shard, (now(), suspect));
    }
}

/// One step of a shard's machine, if there is one.
pub(super) fn step(core: &Shares, shard: ShardId, input: FailoverInput) {
    let mut out = Vec::new();
    if let Some(machine) = core.borrow_mut().failovers.machines.get_mut(&shard) {
        machine.step(now(), input, &mut out);
    }
    for output in out {
        let shared = Arc::clone(&core.borrow().shared);
        match output {
            FailoverOutput::Fence(fence) => {
                shared.runtime.clone().spawn(deliver(shared, shard, fence));
            }
            FailoverOutput::Propose(Proposed { number, change }) => {
                tracing::warn!(%shard, "Failover: proposing a new primary");
                shared.runtime.clone().spawn(async move {
                    let outcome: Outcome = outcome_of(
                        shared.proposer.decide_change(TopologyChange::of_shard(shard, change)).await,
                    );
                    shared.replication.tell(Event::PromotionDecided(shard, number, outcome)).await;
                });
            }
        }
    }
}

/// Takes a fence to the member that it names, and its answer back.
async fn deliver(shared: Arc<Shared>, shard: ShardId, fence: Fence) {
    let view = shared.view();
    let answer = if fence.member.node == view.me {
        shared.replication.fence(shard, fence).await
    } else {
        let Some(node) = view.topology.node(fence.member.node) else { return };
        let request = FenceRequest {
            group_id: view.topology.group().0.to_vec().into(),
            shard: shard.0.to_vec().into(),
            member: wire::grant_out(fence.member),
            epoch: fence.epoch.0,
            isr_version: fence.isr_version,
            forced: fence.forced,
        };
        let address = shared.members.address_of(node);
        let call =
            shared.peers.call(&address, DEADLINE, |mut client| async move { client.fence(request).await });
        match call.await {
            Ok(response) => wire::fence_answer(response.answer),
            Err(error) => {
                tracing::debug!(node = %fence.member.node, %error, "Cannot fence a shard member");
                None
            }
        }
    };
    if let Some(answer) = answer {
        let fenced = Fenced { member: fence.member, epoch: fence.epoch, answer };
        shared.replication.tell(Event::Fenced(shard, fenced)).await;
    }
}

/// Whom to tell what is for the leader. Who does not apply the log knows of none, and tells all who may lead: whoever
/// does not, has no use for it.
fn who_may_lead(view: &View) -> Vec<&Node> {
    let voters = || view.topology.nodes_in_role(NodeRole::Voter).filter(|node| node.id != view.me);
    view.other_leader().map_or_else(|| voters().collect(), |leader| vec![leader])
}

/// In a large cluster, a node has one call at a time open to each voter. Repeats would only slow an overloaded one further.
struct Turn(Arc<Shared>, NodeId);

impl Turn {
    fn take(shared: &Arc<Shared>, voter: NodeId) -> Option<Self> {
        let is_free = shared.raft.awaited_voters.lock().insert(voter);
        (is_free || !shared.view().is_large()).then(|| Self(Arc::clone(shared), voter))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.raft.awaited_voters.lock().remove(&self.1);
    }
}

/// Tells the leader whom this node suspects. If that is the leader itself, it tells every voter, because any may be the next.
pub(super) async fn suspect(shared: Arc<Shared>, shard: ShardId, suspect: Suspect) {
    let view = shared.view();
    shared.replication.tell(Event::Suspected(shard, suspect)).await;
    if view.leads {
        return;
    }
    let request = SuspectRequest {
        group_id: view.topology.group().0.to_vec().into(),
        shard: shard.0.to_vec().into(),
        member: wire::grant_out(suspect.member),
        epoch: suspect.epoch.0,
        silence_ms: suspect.silence_ms,
        after: view.topology.applied().0,
    };
    // Most suspicions in an overloaded cluster pass quickly, and must not add to the load of all voters.
    let is_recent = suspect.silence_ms < view.topology.timings().promise_ms();
    let presumed = shared.raft.presumed_leader(&view).filter(|_| is_recent && view.is_large());
    let primary = view.topology.shard(shard).map(|shard| shard.primary.node);
    let leader = presumed.or(view.other_leader()).filter(|leader| Some(leader.id) != primary);
    for node in leader.map_or_else(|| view.other_voters().collect(), |leader| vec![leader]) {
        let Some(turn) = Turn::take(&shared, node.id) else { continue };
        let (shared, request, address) =
            (Arc::clone(&shared), request.clone(), shared.members.address_of(node));
        shared.runtime.clone().spawn(async move {
            let call = shared
                .peers
                .call(&address, DEADLINE, |mut client| async move { client.suspect(request).await });
            match call.await {
                Ok(response) => shared.raft.learn(&response.topology),
                Err(error) => tracing::debug!(%error, "Cannot report the unresponsive primary"),
            }
            drop(turn);
        });
    }
}

/// Tells the leader that this node is there, whenever its shard asks for that.
///
/// A node outside the Raft group tells the one that is said to lead, as long as each beat is answered before the next; otherwise all who may.
pub(crate) async fn beat(shared: Arc<Shared>) {
    let mut calls = JoinSet::new();
    let mut is_first = true;
    loop {
        if timeout(BEAT, shared.raft.heartbeat_due.notified()).await.is_err() {
            shared.raft.heartbeat_due.notified().await;
            is_first = true;
        }
        let view = shared.view();
        if view.leads {
            // If the queue is full, the shard asks again.
            let _ = shared.raft.tell(MetadataEvent::ConfirmMajority);
            sleep(BEAT).await;
            continue;
        }
        // In a small cluster it costs little to ask all voters, and saves a round if the leader is gone too.
        let trusts_hint = std::mem::take(&mut is_first) && view.is_large();
        let request = BeatRequest {
            group_id: view.topology.group().0.to_vec().into(),
            node: view.me.0.to_vec().into(),
        };
        let heard_by: Vec<NodeId> =
            std::iter::from_fn(|| calls.try_join_next()).flatten().flatten().collect();
        let presumed =
            shared.raft.presumed_leader(&view).filter(|node| trusts_hint || heard_by.contains(&node.id));
        for node in presumed.map_or_else(|| who_may_lead(&view), |leader| vec![leader]) {
            let address = shared.members.address_of(node);
            calls.spawn(beat_once(Arc::clone(&shared), node.id, address, request.clone()));
        }
        sleep(BEAT).await;
    }
}

/// That node again, if it has answered and knows a leader.
async fn beat_once(
    shared: Arc<Shared>,
    node: NodeId,
    at: PeerAddress,
    request: BeatRequest,
) -> Option<NodeId> {
    let (_turn, sent) = (Turn::take(&shared, node)?, clock::monotonic());
    let call = shared.peers.call(&at, DEADLINE, |mut client| async move { client.beat(request).await });
    let response = call.await.inspect_err(|error| tracing::debug!(%error, "Cannot send a heartbeat")).ok()?;
    if response.leaderless || sent.elapsed() > BEAT_WITHIN {
        return None;
    }
    shared.replication.tell(Event::Answered).await;
    Some(node)
}
