//! CLUSTER REBALANCE, and keeping the planner from undoing manual moves.
//!
//! Nothing moves here: the leader of the metadata group moves the slots (`migration/planner`).

use nuthatch_cluster::rebalance::{self, Order, Scope, Unit};
use nuthatch_cluster::topology::{Property, Topology, TopologyChange};
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::resp::ReplyWriter;

use super::words::is;
use super::{Call, Refusal, make};
use crate::admin::SYNTAX_ERROR;

/// REBALANCE: has the ring followed once, or says what that would move.
pub(super) async fn rebalance(call: &Call<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), Refusal> {
    let view = call.handle.view();
    match (call.args.len(), call.args.get(2)) {
        (2, _) => {
            make(call, TopologyChange::Set(Property::RebalanceOrder(Some(Order::Once)))).await?;
            reply.ok();
        }
        (3, Some(word)) if is(word, "dryrun") => {
            let units = rebalance::goal(&view.topology, Scope::All);
            reply.array(units.len());
            units.iter().for_each(|unit| reply.bulk(line(&view.topology, unit).as_bytes()));
        }
        _ => return Err(SYNTAX_ERROR.to_owned()),
    }
    Ok(())
}

/// Does what an administrator asks for, together with the change that keeps the planner from undoing it, if one is needed. In an
/// entry of its own that would either come too late, or halt for what is then refused.
pub(super) async fn by_hand<E, F: Future<Output = Result<(), E>>>(
    call: &Call<'_>,
    propose: impl FnOnce(Option<TopologyChange>) -> F,
) -> Result<(), E> {
    let topology = call.handle.topology();
    if Scope::agreed(&topology) == Scope::Drained {
        return propose(None).await;
    }
    propose(Some(Property::RebalanceOrder(Some(Order::Halt(topology.applied()))).into())).await?;
    tracing::info!(
        "Manual slot move: rebalancing is suspended until a shard joins, a weight changes or CLUSTER \
         REBALANCE runs"
    );
    Ok(())
}

/// Begins migrations [by hand](by_hand), all or none.
pub(super) async fn begin_by_hand(call: &Call<'_>, mut changes: Vec<TopologyChange>) -> Result<(), Refusal> {
    let begun = by_hand(call, |halt| {
        changes.extend(halt);
        call.handle.begin_moves(changes)
    });
    begun.await.map_err(|error| error.to_string())
}

/// Keeps the planner from beginning anything more.
pub(super) async fn halt(call: &Call<'_>) -> Result<(), Refusal> {
    by_hand(call, |halt| async move {
        let Some(halt) = halt else { return Ok(()) };
        make(call, halt).await
    })
    .await
}

/// `1366 slots from <id> to <id>: 4095-5460`
fn line(topology: &Topology, unit: &Unit) -> String {
    let primary = |shard: ShardId| topology.shard(shard).map(|shard| shard.primary.node);
    let name = |shard| primary(shard).map(|node| node.to_string()).unwrap_or_default();
    let ranges: Vec<_> = unit.slots.iter().map(ToString::to_string).collect();
    format!("{} slots from {} to {}: {}", unit.len(), name(unit.from), name(unit.to), ranges.join(" "))
}
