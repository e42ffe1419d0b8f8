//! CLUSTER commands about nodes: meeting, forgetting, resetting, and their epochs.
//!
//! Changes become proposals, which the metadata group accepts or refuses; what Redis would refuse from local knowledge alone is
//! refused before. Epochs are the group's to give, so the commands about them are answered for the sake of the tools that
//! send them, and change nothing.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{NodeState, Rejected, TopologyChange};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::{Args, ReplyWriter};
use tokio::time::sleep;

use super::words::{self, is, text};
use super::{Call, Refusal, make, slots};
use crate::admin::SYNTAX_ERROR;
use crate::cluster::metadata::View;

/// How often it is looked whether a node that was forgotten has begun anew,
const LOOKS: u32 = 100;

/// and how long it is waited between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// MEET.
pub(super) async fn meet(call: &Call<'_>) -> Result<(), Refusal> {
    let (ip, cluster_port) = words::node_address(call.args)?;
    call.handle.meet(ip.to_string(), cluster_port).await.map_err(|error| error.to_string())
}

/// FORGET: OK when the node may be ended. Telling every node in turn is usual, so whom the cluster has forgotten may be forgotten again.
pub(super) async fn forget(call: &Call<'_>) -> Result<(), Refusal> {
    let node = words::node_id(call.args.at(2), "Unknown node")?;
    let view = call.handle.view();
    if node == view.me {
        return Err("ERR I tried hard but I can't forget myself...".to_owned());
    }
    make(call, TopologyChange::Forget { node, by: view.me }).await?;
    call.handle.await_departures(Arc::clone(&view.topology)).await.map_err(|error| error.to_string())
}

/// RESET.
pub(super) async fn reset(call: &Call<'_>) -> Result<(), Refusal> {
    let hard = words::reset(call.args)?;
    if holds_own_keys(call).await {
        return Err("ERR CLUSTER RESET can't be called with master nodes containing keys".to_owned());
    }
    call.handle.reset(hard).await.map_err(|error| error.to_string())
}

/// Whether this node is a primary that has keys. A replica that the cluster has just forgotten, as tools have it do before they
/// reset the node, has its copy until it has begun anew: that is waited for.
async fn holds_own_keys(call: &Call<'_>) -> bool {
    let mut looks = 0;
    loop {
        let view = call.handle.view();
        let shard = view.topology.shard_of(view.me);
        if shard.is_some_and(|shard| shard.primary.node != view.me) || !slots::holds_keys(call) {
            return false;
        }
        if looks == LOOKS || shard.is_some_and(|shard| view.replication.is_ready(shard.epoch)) {
            return true;
        }
        looks += 1;
        sleep(LOOK_EVERY).await;
    }
}

/// REPLICATE. What the topology would refuse is refused from what this node knows, and so is a primary that has keys.
pub(super) async fn replicate(call: &Call<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    let primary = match call.args.len() {
        3 => known(call.args.at(2), &view)?,
        4 if is(call.args.at(2), "no") && is(call.args.at(3), "one") => return detach(call, &view).await,
        _ => return Err(SYNTAX_ERROR.to_owned()),
    };
    if primary == view.me {
        return Err(Rejected::ReplicateMyself.to_string());
    }
    let change = TopologyChange::Replicate { node: view.me, primary };
    let verdict = view.topology.rehearse([&change]).into_iter().collect::<Result<(), Rejected>>();
    verdict.map_err(|rejected| rejected.to_string())?;
    let is_primary = view.topology.shard_of(view.me).is_some_and(|shard| shard.primary.node == view.me);
    if is_primary && slots::holds_keys(call) {
        return Err(Rejected::ReplicateNotEmpty.to_string());
    }
    make(call, change).await
}

/// REPLICATE NO ONE.
async fn detach(call: &Call<'_>, view: &View) -> Result<(), Refusal> {
    if view.topology.shard_of(view.me).is_some_and(|shard| shard.primary.node == view.me) {
        return Ok(());
    }
    if call.node.is_single() {
        return Err("ERR With cluster-layout single there is one primary; use `nuthatch remove`".to_owned());
    }
    make(call, TopologyChange::Replicate { node: view.me, primary: view.me }).await
}

/// FAILOVER. There is no taking over without the others' consent, so TAKEOVER is FORCE.
pub(super) async fn failover(call: &Call<'_>) -> Result<(), Refusal> {
    let force = words::failover(call.args)?;
    call.handle.take_over(force).await.map_err(|error| match call.handle.shared.members.missing_majority() {
        Some(missing) => format!("{error}. {missing}"),
        None => error.to_string(),
    })
}

/// ACCEPT-COPY: the shard continues from what this node holds, whatever that lacks.
pub(super) async fn accept_copy(call: &Call<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    let report = view.replication.report();
    let own = view.standing.grant().zip(view.topology.shard_of(view.me)).filter(|_| report.role.is_some());
    let (member, shard) = own.ok_or(
        "TRYAGAIN This node has not registered since it started, which needs a majority of the voters",
    )?;
    if !report.has_copy {
        return Err(
            "ERR This node has no copy of its shard. Try another node of the shard, or CLUSTER FORCE-EMPTY"
                .into(),
        );
    }
    let change = TopologyChange::AcceptCopy { shard: shard.id, epoch: shard.epoch, member };
    make(call, change).await?;
    tracing::warn!(shard = %shard.id, offset = report.offset.0, "CLUSTER ACCEPT-COPY: writes that this copy lacks are lost");
    Ok(())
}

/// FORCE-EMPTY: the operator's word that the data of a shard is lost. What the node holds of it is deleted.
pub(super) async fn force_empty(call: &Call<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    let node = known(call.args.at(2), &view)?;
    let lost = view.topology.shard_of(node).ok_or_else(|| Rejected::UnknownNode(node).to_string())?;
    let shard = lost.id;
    make(call, TopologyChange::ForceEmpty { shard, node }).await?;
    let topology = call.handle.topology();
    let is_kept = |slot| topology.shards().iter().any(|other| view.topology.is_kept(slot, other.id));
    let is_dead = |member| topology.node(member).is_some_and(|node| node.state == NodeState::Failed);
    if topology.slots_of(shard).any(is_kept) && lost.members().all(is_dead) {
        return Err("ERR Other shards are deleting their old copies of these slots. Retry in a moment".into());
    }
    match topology.has_slots(shard) {
        true => {
            tracing::warn!(%shard, primary = %node, "CLUSTER FORCE-EMPTY restarted the shard without data")
        }
        false => {
            tracing::warn!(%shard, "CLUSTER FORCE-EMPTY gave the shard's slots to other shards, without data")
        }
    }
    if !lost.is_offline() {
        let holder = lost.primary.node;
        tracing::warn!(node = %holder, "An unreachable node may still serve the old data; make sure it is stopped");
    }
    Ok(())
}

/// COUNT-FAILURE-REPORTS: the only reports that a node has are its own.
pub(super) fn failure_reports(
    call: &Call<'_>,
    view: &View,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Refusal> {
    let node = known(call.args.at(2), view)?;
    let suspected = call.handle.observed(view).peers.get(&node).is_some_and(|peer| peer.suspected);
    reply.integer(suspected.into());
    Ok(())
}

/// BUMPEPOCH. An epoch is the index of the shard's last change in the metadata log: there is never a reason to bump one.
pub(super) fn bump_epoch(view: &View, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let epoch = view.topology.shard_of(view.me).map(|shard| shard.shown_epoch()).unwrap_or_default();
    reply.simple(&format!("STILL {epoch}"));
    Ok(())
}

/// SET-CONFIG-EPOCH: checked as Redis does, and of no effect, because epochs cannot collide.
pub(super) fn set_config_epoch(
    args: Args<'_>,
    view: &View,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Refusal> {
    let epoch = words::integer(args.at(2))?;
    if epoch < 0 {
        return Err(format!("ERR Invalid config epoch specified: {epoch}"));
    }
    if !view.is_alone() {
        let refusal =
            "ERR The user can assign a config epoch only when the node does not know any other node.";
        return Err(refusal.to_owned());
    }
    reply.ok();
    Ok(())
}

/// A member, by the word for it.
pub(super) fn known(word: &[u8], view: &View) -> Result<NodeId, Refusal> {
    let node = words::node_id(word, "Unknown node")?;
    view.topology.node(node).map(|node| node.id).ok_or_else(|| format!("ERR Unknown node {}", text(word)))
}
