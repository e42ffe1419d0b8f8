//! Planned changes of a shard's primary: on an operator's word, and when a node ends in good order.
//!
//! The machine of the primary leads them (`nuthatch_cluster::replication`). Here is what surrounds it: who asks whom, how commands
//! are held back meanwhile ([`Pause`](crate::clients::pause::Pause)), and how a node that ends leaves nothing that others would have to
//! miss first: it hands over its shard, or says farewell to its primary, and gives the lead of the metadata group away.
//!
//! Invariants: between the moment in which the primary takes the end of its log for final and the decision, no command looks
//! at data or changes it; who waits for a switch, or to end, does so for a bounded time.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::KnownError;
use nuthatch_cluster::metadata::vote;
use nuthatch_cluster::replication::{HandoverBlocker, Input};
use nuthatch_cluster::topology::{Grant, Node, Property, Shard, Topology, TopologyChange, property};
use nuthatch_proto::ids::{Epoch, NodeId, ShardId};
use nuthatch_proto::rpc::HandOverRequest;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::driver::{Core, Shares, grown, now, step};
use crate::clients::pause::Switch;
use crate::cluster::metadata::Event as MetadataEvent;
use crate::cluster::metadata::{Members, Shared, View};
use crate::cluster::shard::Event;
use crate::sys::clock;

/// How long a switch may take that an operator asked for: a failover, and some more.
const SWITCH_WITHIN: Duration = Duration::from_secs(5);

/// How long a refused failover is retried. A healthy cluster refuses for a moment when a replica has just joined, after
/// another failover, and during an election of the metadata leader.
const RETRY_WINDOW: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// An attempt that fails after this long has paused the shard's clients, and is not repeated.
const SLOW_ATTEMPT: Duration = Duration::from_secs(1);

/// How long a call may take.
const CALL_WITHIN: Duration = Duration::from_millis(500);

/// How long a primary may take to answer that it has made way: longer than anybody waits for that.
const WAY_WITHIN: Duration = Duration::from_secs(9);

/// How long the thread of replication waits for commands to end before it sees to something else, and for how long it does.
const TURNS_WITHIN: Duration = Duration::from_millis(1);
const PAUSE: Duration = Duration::from_millis(2);

/// How long a node that ends waits for others to take over each of its parts.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);

/// How much longer it waits for replicas that are there: they may be busy with what they were sent last, and nobody else has it.
const BUSY_WITHIN: Duration = Duration::from_secs(8);

/// Why a replica did not become the primary. `Display` is the error for the client, its code first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SwitchError {
    /// It is the primary.
    #[error("{}", KnownError::AlreadyPrimary)]
    Primary,
    /// Without the primary's help it takes another word.
    #[error("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE")]
    PrimaryGone,
    /// It has not got all data.
    #[error(
        "ERR This replica is not in sync with its master, so a failover would lose writes. Retry when \
         it has caught up"
    )]
    NotInSync,
    /// The shard has lost its last copy.
    #[error("ERR No copy of this shard's data is left. CLUSTER FORCE-EMPTY <node-id> restarts it empty")]
    Offline,
    /// The primary refused, for that reason.
    #[error("ERR The master does not hand over at the moment: {0}")]
    Refused(String),
    /// Somebody else was faster.
    #[error("ERR Node {0} has become the master")]
    Other(NodeId),
    /// It took too long.
    #[error("ERR The failover timed out but may still complete. Check ROLE")]
    TooSlow,
}

/// What is asked when a switch begins.
struct Asked {
    me: Grant,
    shard: ShardId,
    epoch: Epoch,
    primary: Node,
}

impl Asked {
    /// What a replica may ask for; else why not.
    fn new(view: &View) -> Result<Self, SwitchError> {
        let shard = view.topology.shard_of(view.me).ok_or(SwitchError::NotInSync)?;
        let me = view.standing.grant().ok_or(SwitchError::NotInSync)?;
        if shard.is_offline() {
            return Err(SwitchError::Offline);
        }
        if shard.primary.node == me.node {
            return Err(SwitchError::Primary);
        }
        if !shard.is_in_sync(me) {
            return Err(SwitchError::NotInSync);
        }
        let primary = view.topology.node(shard.primary.node).ok_or(SwitchError::PrimaryGone)?;
        Ok(Self { me, shard: shard.id, epoch: shard.epoch, primary: primary.clone() })
    }
}

/// Makes this replica the primary of its shard; afterwards it serves as that. With `force` the metadata group replaces the
/// primary if that does not answer.
pub(crate) async fn take_over(shared: &Arc<Shared>, force: bool) -> Result<(), SwitchError> {
    let asked = retry(|| async { Asked::new(&shared.view()) }).await?;
    replace(shared, &asked, force).await?;
    timeout(SWITCH_WITHIN, installed(shared, &asked)).await.map_err(|_| SwitchError::TooSlow)
}

/// Waits until this node has taken the part that it was given, or others have been given out since. A moment passes between
/// the decision and that, in which it answers as a replica.
async fn installed(shared: &Shared, asked: &Asked) {
    let is_over = |view: &View| {
        let shard = view.topology.shard(asked.shard).filter(|shard| shard.primary == asked.me);
        shard.is_none_or(|shard| shared.replication.is_ready(shard.epoch))
    };
    while !is_over(&shared.view()) {
        sleep(PAUSE).await;
    }
}

/// Has this node put in its primary's place, with or without that one's help.
async fn replace(shared: &Arc<Shared>, asked: &Asked, force: bool) -> Result<(), SwitchError> {
    let request = async {
        if !force {
            return retry(|| ask(&shared.members, asked, (&asked.primary, false), WAY_WITHIN)).await;
        }
        // Who can do without its help does not wait for it.
        if ask(&shared.members, asked, (&asked.primary, false), CALL_WITHIN).await.is_err() {
            order(shared, asked).await;
        }
        Ok(())
    };
    switch(shared, asked, request).await
}

/// Repeats an attempt while it fails for a reason that may pass.
async fn retry<T, F>(attempt: impl Fn() -> F) -> Result<T, SwitchError>
where
    F: Future<Output = Result<T, SwitchError>>,
{
    let first = clock::monotonic();
    loop {
        let latest = clock::monotonic();
        match attempt().await {
            Err(SwitchError::NotInSync | SwitchError::Refused(_))
                if first.elapsed() < RETRY_WINDOW && latest.elapsed() < SLOW_ATTEMPT => {}
            result => return result,
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Makes the request, and waits for the decision and for the vote to follow it.
async fn switch(
    shared: &Shared,
    asked: &Asked,
    request: impl Future<Output = Result<(), SwitchError>>,
) -> Result<(), SwitchError> {
    tokio::select! {
        biased;
        // The primary has been replaced meanwhile, whether it heard this or not.
        switched = await_switch(shared, asked, RETRY_WINDOW + SWITCH_WITHIN) => switched?,
        requested = request => {
            requested?;
            await_switch(shared, asked, SWITCH_WITHIN).await?;
        }
    }
    timeout(SWITCH_WITHIN, await_vote(shared)).await.map_err(|_| SwitchError::TooSlow)
}

/// In a cluster of two nodes, waits until the primary no longer needs its replica's vote.
async fn await_vote(shared: &Shared) {
    shared.views.until(|view| (!vote::is_moving(&view.topology)).then_some(())).await;
}

/// Makes that replica the primary of its shard, on the word of whichever node; afterwards that is applied here.
pub(crate) async fn promote(shared: &Arc<Shared>, shard: &Shard, replica: Grant) -> Result<(), SwitchError> {
    let view = shared.view();
    let primary = view.topology.node(shard.primary.node).ok_or(SwitchError::PrimaryGone)?;
    let asked = Asked { me: replica, shard: shard.id, epoch: shard.epoch, primary: primary.clone() };
    let request = retry(|| async {
        if primary.id != view.me {
            return ask(&shared.members, &asked, (primary, false), WAY_WITHIN).await;
        }
        let handed_over = shared.replication.hand_over(shard.id, replica.node, false).await;
        handed_over.map_err(|blocker| SwitchError::Refused(blocker.to_string()))
    });
    switch(shared, &asked, request).await
}

/// Waits until it is decided who the primary is.
async fn await_switch(shared: &Shared, asked: &Asked, within: Duration) -> Result<(), SwitchError> {
    let decided = |view: &Arc<View>| view.topology.shard(asked.shard).is_none_or(|s| s.epoch > asked.epoch);
    // Without the primary's help, the replica's promise must end first.
    let extra_ms = shared.view().topology.longest_timings(asked.me.node).extra_wait_ms();
    let within = within + Duration::from_millis(extra_ms);
    let mut views = shared.views.subscribe();
    let view = timeout(within, views.wait_for(decided)).await.map_err(|_| SwitchError::TooSlow)?;
    // An error means that the node is ending.
    let view = view.map_err(|_| SwitchError::TooSlow)?;
    match view.topology.shard(asked.shard) {
        Some(shard) if shard.primary == asked.me => Ok(()),
        Some(shard) => Err(SwitchError::Other(shard.primary.node)),
        None => Err(SwitchError::NotInSync),
    }
}

/// Asks a node to let this one take over, and waits that long for its answer.
async fn ask(
    members: &Members,
    asked: &Asked,
    (node, force): (&Node, bool),
    within: Duration,
) -> Result<(), SwitchError> {
    let request = HandOverRequest {
        group_id: members.views.get().topology.group().0.to_vec().into(),
        shard: asked.shard.0.to_vec().into(),
        node: asked.me.node.0.to_vec().into(),
        force,
    };
    let address = members.address_of(node);
    let call =
        members.peers.call(&address, within, |mut client| async move { client.hand_over(request).await });
    match call.await {
        Ok(response) if response.begun => Ok(()),
        Ok(response) => Err(SwitchError::Refused(response.refusal)),
        Err(error) => {
            tracing::debug!(primary = %address, %error, "Cannot request a planned failover");
            Err(SwitchError::PrimaryGone)
        }
    }
}

/// Has the leader of the metadata group replace the primary.
async fn order(shared: &Shared, asked: &Asked) {
    let view = shared.view();
    if view.leads {
        shared.replication.tell(Event::Order(asked.shard, asked.me.node)).await;
    } else if let Some(leader) = view.other_leader().or_else(|| shared.raft.presumed_leader(&view)) {
        // The topology shows whether the order was followed.
        let _ = ask(&shared.members, asked, (leader, true), CALL_WITHIN).await;
    }
}

/// Lets others take over what this node does; returns when it can end without being missed, or has waited long enough.
pub(crate) async fn leave(shared: &Arc<Shared>) {
    let (answer, begun) = oneshot::channel();
    shared.replication.tell(Event::Leave(answer)).await;
    let mut views = shared.views.subscribe();
    if begun.await == Ok(true) {
        let is_free = |view: &Arc<View>| {
            let shard = view.topology.shard_of(view.me);
            !shard.zip(view.standing.grant()).is_some_and(|(shard, me)| shard.is_in_sync(me))
        };
        let has_left = tokio::select! {
            _ = views.wait_for(is_free) => true,
            () = patience(shared) => false,
        };
        if !has_left {
            tracing::warn!("Shutting down although no other node has taken over");
            // What clients wrote now nobody else might have.
            shared.replication.pause.hold(Switch::MakingWay, clock::now());
        }
    }
    // If the other node does not take the vote, the group waits for this node's return.
    let _ = timeout(LEAVE_WITHIN, await_vote(shared)).await;
    if shared.view().leads
        && shared.members.next_leader().is_some()
        && shared.raft.tell(MetadataEvent::GiveUpLead).is_ok()
    {
        let another = |view: &Arc<View>| !view.leads && view.leader.is_some();
        // Without it the others elect a leader, which takes them longer.
        let _ = timeout(LEAVE_WITHIN, views.wait_for(another)).await;
    }
}

/// Waits for as long as a node that ends waits for others to take over its shard.
async fn patience(shared: &Shared) {
    sleep(LEAVE_WITHIN).await;
    let view = shared.view();
    let may_take_over = |id| view.topology.node(id).is_some_and(|node| node.profile.priority != 0);
    let has_replicas =
        || shared.replication.report.lock().replicas.iter().any(|replica| may_take_over(replica.node));
    let busy = async {
        while has_replicas() {
            sleep(LEAVE_WITHIN / 20).await;
        }
    };
    // Either way it is over.
    let _ = timeout(BUSY_WITHIN, busy).await;
}

/// A replica wants to take over. It is answered when this node has handed over, or with what prevented that.
pub(super) fn hand_over(
    core: &Shares,
    shard: ShardId,
    to: NodeId,
    answer: oneshot::Sender<Result<(), HandoverBlocker>>,
) {
    let core = core.clone();
    tokio::task::spawn_local(async move {
        // Who asked and is gone learns it from the topology.
        let _ = answer.send(lead_handover(&core, shard, to).await);
    });
}

async fn lead_handover(core: &Shares, shard: ShardId, to: NodeId) -> Result<(), HandoverBlocker> {
    let blocker = || match &core.borrow().member {
        Some((place, member)) if place.shard == shard => member.handover_blocker(now(), to),
        Some(_) | None => Some(HandoverBlocker::NotPrimary),
    };
    // The commands that the last failover delayed run first. Otherwise a series of failovers would starve them.
    let end = clock::monotonic() + RETRY_WINDOW;
    while matches!(blocker(), None | Some(HandoverBlocker::NoMajority))
        && core.borrow().shared.replication.pause.has_delayed_commands(clock::now())
        && clock::monotonic() < end
    {
        sleep(PAUSE).await;
    }
    let asked = clock::monotonic();
    while blocker() == Some(HandoverBlocker::NoMajority) && asked.elapsed() < super::failover::BEAT_WITHIN {
        core.borrow().shared.raft.heartbeat_due.notify_one();
        sleep(PAUSE).await;
    }
    let mut last = blocker();
    if last == Some(HandoverBlocker::NotPrimary) {
        return Err(HandoverBlocker::NotPrimary);
    }
    step(core, Input::HandOver { to: Some(to) });
    while is_paused(core) {
        last = blocker();
        sleep(PAUSE).await;
    }
    match blocker() {
        Some(HandoverBlocker::NotPrimary) => Ok(()),
        Some(HandoverBlocker::NotInSync) => Err(HandoverBlocker::NotInSync),
        current => Err(last.or(current).unwrap_or(HandoverBlocker::NotCommitted)),
    }
}

/// Holds commands back, and tells the machine when the last one has ended that had begun before. This thread goes on meanwhile:
/// replicas that did not hear it would take the primary for gone. What takes too long the machine gives up.
pub(super) fn make_way(core: &Shares) {
    core.borrow().shared.replication.pause.hold(Switch::MakingWay, clock::now());
    let core = core.clone();
    tokio::task::spawn_local(async move {
        while is_paused(&core) {
            let engine = Arc::clone(&core.borrow().engine);
            if engine.turns_have_ended(TURNS_WITHIN) {
                // What was appended until now counts, before anybody is heard.
                grown(&core);
                return step(&core, Input::Paused);
            }
            sleep(PAUSE).await;
        }
    });
}

/// This node is about to end: whether anybody has to do something about it.
pub(super) fn begin_to_leave(core: &Shares) -> bool {
    step(core, Input::Leave);
    let core = core.borrow();
    let Some((place, member)) = &core.member else { return false };
    if let Some(standing) = member.standing() {
        // A replica that is not in sync yet, or has just been started, may be soon, and takes over then.
        return standing.paused || !member.shard().replicas.is_empty();
    }
    let follows = core.link.as_ref().is_some_and(super::link::Link::is_whole);
    follows && member.shard().is_in_sync(place.me) && member.shard().isr.len() > 1
}

/// The change that marks a primary's own proposal as a planned failover, if it is one.
pub(super) fn record(topology: &Topology, change: &TopologyChange) -> Option<TopologyChange> {
    let &TopologyChange::Promote { shard, epoch, .. } = change else { return None };
    let handovers =
        Property::Handovers(shard, property::lossless_since(topology, shard, epoch), Epoch(epoch.0 + 1));
    Some(handovers.into())
}

fn is_paused(core: &Shares) -> bool {
    let core = core.borrow();
    let standing = core.member.as_ref().and_then(|(_, member)| member.standing());
    standing.is_some_and(|standing| standing.paused)
}

impl Core {
    /// Lets commands go on, here or where they are sent.
    pub(super) fn go_on(&self) {
        self.shared.replication.pause.let_go(Switch::MakingWay);
    }
}
