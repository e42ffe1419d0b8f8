//! CLUSTER commands about slots: whose they are, and what is in them.
//!
//! Owners change by proposal only. Counting and listing keys asks the engine directly, but for what lies here of another
//! shard's slots: a copy that is on its way, or is kept for a while, is nobody's to see.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::topology::{AbortReason, Migration, SlotRange, Topology, TopologyChange};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::slot::Slot;
use tokio::time::{sleep, timeout};

use super::words::{self, SlotAction, text};
use super::{Call, Refusal, make, shares};
use crate::cluster::metadata::View;
use crate::cluster::metadata::migration::moving::{self, owner};
use crate::cluster::metadata::propose::GiveError;
use crate::sys::mutation::is_broken;

/// How much later than another node this one may hear of a change.
const HEARSAY: Duration = Duration::from_secs(1);

/// How long an empty slot waits for replicas before it is given away. By default, a dead one has left the in-sync set by then.
const RECEIPTS_TIMEOUT: Duration = Duration::from_millis(500);

/// The most keys that GETKEYSINSLOT is asked for at once; more are as many.
const KEYS_MAX: usize = 1 << 20;

/// COUNTKEYSINSLOT.
pub(super) fn count_keys(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let slot = words::slot_of(words::integer(call.args.at(2))?).ok_or("ERR Invalid slot")?;
    let seen = is_seen(call, slot);
    reply.count(if seen { call.report.count_keys_in_slot(call.db, slot) } else { 0 });
    Ok(())
}

/// Whether keys that lie here are shown.
fn is_seen(call: &Call<'_>, slot: Slot) -> bool {
    call.handle.view().shows(slot) || is_broken(Mutation::ShowStaging)
}

/// GETKEYSINSLOT.
pub(super) fn get_keys(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let (slot, count) = (words::integer(call.args.at(2))?, words::integer(call.args.at(3))?);
    let (Some(slot), Ok(count)) = (words::slot_of(slot), usize::try_from(count)) else {
        return Err("ERR Invalid slot or number of keys".to_owned());
    };
    let count = if is_seen(call, slot) { count.min(KEYS_MAX) } else { 0 };
    let keys = call.report.keys_in_slot(call.db, slot, count);
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.key(key));
    Ok(())
}

/// Whether GETKEYSINSLOT has to wait: who asks for the keys of a slot that is moving wants to move them.
pub(super) fn is_leaving(call: &Call<'_>) -> bool {
    let slot = words::integer(call.args.at(2)).ok().and_then(words::slot_of);
    slot.is_some_and(|slot| call.handle.shared.moves.is_leaving(slot))
}

/// GETKEYSINSLOT of a slot that is moving, when it has.
pub(super) async fn get_keys_left(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    if let Some(slot) = words::slot_of(words::integer(call.args.at(2))?) {
        call.handle.await_move(slot).await.map_err(|error| error.to_string())?;
    }
    get_keys(call, reply)
}

/// ADDSLOTS, ADDSLOTSRANGE.
pub(super) async fn add(call: &Call<'_>, named: Result<Vec<SlotRange>, Refusal>) -> Result<(), Refusal> {
    let (view, ranges) = (call.handle.view(), named?);
    make(call, TopologyChange::AddSlots { node: view.me, ranges }).await
}

/// DELSLOTS, DELSLOTSRANGE: of this node's own slots. Their keys stay here until another node owns the slot.
pub(super) async fn remove(call: &Call<'_>, named: Result<Vec<SlotRange>, Refusal>) -> Result<(), Refusal> {
    let (view, ranges) = (call.handle.view(), named?);
    make(call, TopologyChange::DelSlots { node: view.me, ranges }).await
}

/// FLUSHSLOTS.
pub(super) async fn flush(call: &Call<'_>) -> Result<(), Refusal> {
    if holds_keys(call) {
        return Err("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.".to_owned());
    }
    let view = call.handle.view();
    make(call, TopologyChange::FlushSlots { node: view.me }).await
}

/// Whether this node has any key that is not another shard's.
pub(super) fn holds_keys(call: &Call<'_>) -> bool {
    Slot::all().any(|slot| call.count_keys(slot) > 0 && is_seen(call, slot))
}

/// SETSLOT. Tools move a slot in several steps, each of which they take for a part of the work. Here the source moves it by
/// itself as soon as it hears of it, and what comes later waits for that.
pub(super) async fn set_slot(call: &Call<'_>) -> Result<(), Refusal> {
    let (slot, action) = words::set_slot(call.args)?;
    let id = call.args.get(4).unwrap_or_default();
    let view = call.handle.view();
    if view.topology.shard_of(view.me).is_some_and(|shard| shard.primary.node != view.me) {
        return Err("ERR Please use SETSLOT only with masters.".to_owned());
    }
    match action {
        SlotAction::Stable => stay(call, slot).await,
        SlotAction::Node => give(call, slot, id).await,
        SlotAction::Migrating => {
            if owner(&view.topology, slot) != Some(view.me) {
                return Err(format!("ERR I'm not the owner of hash slot {slot}"));
            }
            let to = other_primary(call, id)?;
            promise(call, slot, to).await
        }
        // The target learns what comes from the topology.
        SlotAction::Importing => {
            if owner(&view.topology, slot) == Some(view.me) {
                return Err(format!("ERR I'm already the owner of hash slot {slot}"));
            }
            other_primary(call, id).map(|_| ())
        }
    }
}

/// Another node that serves a shard.
fn other_primary(call: &Call<'_>, id: &[u8]) -> Result<NodeId, Refusal> {
    let node = words::node_id(id, "I don't know about node")?;
    let topology = call.handle.topology();
    let shard = topology.shard_of(node).ok_or_else(|| format!("ERR I don't know about node {}", text(id)))?;
    if shard.primary.node == node { Ok(node) } else { Err("ERR Target node is not a master".to_owned()) }
}

/// Whether that node's shard may have an old copy of the slot, which only a migration replaces.
fn keeps_copy(topology: &Topology, slot: Slot, node: NodeId) -> bool {
    topology.shard_of(node).is_some_and(|shard| topology.may_have_copy(slot, shard.id))
}

/// Has a slot of this node begin to go to that one, and stands by that unless it is refused.
async fn promise(call: &Call<'_>, slot: Slot, to: NodeId) -> Result<(), Refusal> {
    call.handle.shared.moves.promise(slot, Some(to));
    begin(call, slot, to).await.inspect_err(|_| call.handle.shared.moves.promise(slot, None))
}

/// Has a slot of this node go to that one: at once if it has no keys, and the other none either.
async fn begin(call: &Call<'_>, slot: Slot, to: NodeId) -> Result<(), Refusal> {
    let is_empty = call.count_keys(slot) == 0;
    if is_empty && !keeps_copy(&call.handle.topology(), slot, to) {
        match give_empty(call, slot, to).await {
            Ok(()) => return Ok(()),
            // Some have come meanwhile.
            Err(GiveError::HasKeys(_)) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let (slots, from) = (vec![SlotRange::single(slot)], call.handle.view().me);
    shares::begin_by_hand(call, vec![TopologyChange::StartMigration { slots, from, to }]).await
}

/// Gives a slot of this node away that has no keys. Commands about it wait meanwhile.
async fn give_empty(call: &Call<'_>, slot: Slot, to: NodeId) -> Result<(), GiveError> {
    let _gift = call.handle.replication().pause.hold_gift(slot);
    // Whoever looked before has run when this is over.
    crate::state::outwait_scripts(|| call.node.engine.try_stand_still(|| {})).await;
    // A replica may still have keys. If it took over, the request that removed them would run again at the new owner.
    timeout(RECEIPTS_TIMEOUT, await_receipts(call, slot)).await.map_err(|_| GiveError::HasKeys(slot))?;
    shares::by_hand(call, |halt| call.handle.give_empty_slot(slot, to, halt)).await
}

/// Waits until the in-sync set has the slot's last write, if that may have a receipt.
async fn await_receipts(call: &Call<'_>, slot: Slot) {
    let log = &call.node.effects.log;
    let reign = &call.handle.replication().reign;
    let Some(condition) = reign.stake(true).filter(|_| log.has_receipts.load(Ordering::Relaxed)) else {
        return;
    };
    let written = log.end().min(log.written(slot));
    while reign.commit(condition.reign).is_none_or(|commit| commit < written) {
        reign.hurry();
        sleep(Duration::from_millis(1)).await;
    }
}

/// SETSLOT STABLE: the slot does not go after all. One that moves with others does.
async fn stay(call: &Call<'_>, slot: Slot) -> Result<(), Refusal> {
    call.handle.shared.moves.promise(slot, None);
    let topology = call.handle.topology();
    let alone = topology.pending().find(|migration| migration.slots == [SlotRange::single(slot)]);
    match alone {
        None => Ok(()),
        Some(&Migration { id, .. }) => {
            let change = TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled };
            make(call, change).await
        }
    }
}

async fn give(call: &Call<'_>, slot: Slot, id: &[u8]) -> Result<(), Refusal> {
    let node = words::node_id(id, "Unknown node")?;
    let view = call.handle.view();
    if view.topology.node(node).is_none() {
        return Err(format!("ERR Unknown node {}", text(id)));
    }
    let owned_by = view.topology.owner(slot);
    let change = TopologyChange::SetSlotNode { slot, node, expected: owned_by.map(|shard| shard.id) };
    match owned_by.map(|shard| shard.primary.node) {
        // redis-cli tells this to every node when one has made the change.
        _ if view.topology.satisfies(&change) => Ok(()),
        None => make(call, change).await,
        Some(owner) if owner == view.me && moves(call, slot, node).await? => {
            call.handle.await_move(slot).await.map_err(|error| error.to_string())?;
            let is_there = owner_of(call, slot) == Some(node);
            if is_there { Ok(()) } else { Err(format!("ERR Slot {slot} was not assigned to node {node}")) }
        }
        Some(owner) if owner == view.me => {
            give_empty(call, slot, node).await.map_err(|error| error.to_string())
        }
        Some(owner) if has_come(call, slot, node).await => {
            tracing::debug!(%slot, from = %owner, to = %node, "Slot reassigned");
            Ok(())
        }
        Some(owner) => Err(format!(
            "ERR Slot {slot} is served by node {owner} and may have keys. Send this command to that node"
        )),
    }
}

/// Whether a slot of this node is moving. One without keys begins to, if it goes back to where a copy is kept.
async fn moves(call: &Call<'_>, slot: Slot, to: NodeId) -> Result<bool, Refusal> {
    let is_empty = || call.count_keys(slot) == 0;
    if !call.handle.shared.moves.is_leaving(slot)
        && is_empty()
        && keeps_copy(&call.handle.topology(), slot, to)
    {
        promise(call, slot, to).await?;
    }
    Ok(call.handle.shared.moves.is_leaving(slot))
}

fn owner_of(call: &Call<'_>, slot: Slot) -> Option<NodeId> {
    owner(&call.handle.topology(), slot)
}

/// Whether a slot of other nodes goes to that one: this node may hear of it a little later than who was asked before.
async fn has_come(call: &Call<'_>, slot: Slot, to: NodeId) -> bool {
    let mut views = call.handle.subscribe();
    loop {
        let is_there = |view: &Arc<View>| owner(&view.topology, slot) == Some(to);
        if timeout(HEARSAY, views.wait_for(is_there)).await.is_ok() {
            return true;
        }
        if moving::of_slot(&call.handle.topology(), slot).is_none() {
            return false;
        }
    }
}
