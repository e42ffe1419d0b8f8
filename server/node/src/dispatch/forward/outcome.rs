//! Tells an entry node what this primary's log says of a stamped attempt.

use nuthatch_cluster::forwarding::receipts::{Findings, ShardEpoch, Stamp};
use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::dispatch::ledger::{Deed, Held};
use crate::effects::log::search;
use crate::state::Node;

/// Writes the reply, and returns its commit condition: recovered replies are released as the original ones would have been.
pub(crate) async fn answer(node: &Node, stamp: &[u8], replies: &mut Vec<u8>) -> Option<Held> {
    let mut reply = ReplyWriter::new(replies, Protocol::Resp2);
    let Some((findings, condition)) = find(node, stamp).await else {
        reply.error(&Redirect::TryAgain.to_string());
        return None;
    };
    reply.bulk(&findings.encode());
    Held::alone(
        &node.effects,
        condition,
        if findings.has_receipt() { Deed::Wrote } else { Deed::Read },
        replies,
    )
}

/// `None` unless this node serves the stamp's shard.
async fn find(node: &Node, stamp: &[u8]) -> Option<(Findings, Option<Stake>)> {
    let stamp = Stamp::decode(stamp)?;
    let view = node.cluster.as_ref()?.view();
    let shard = view.topology.shard(stamp.floor.primary.shard)?;
    let replication = &view.replication;
    if shard.primary.node != view.me
        || shard.epoch < stamp.floor.primary.epoch
        || !replication.is_ready(shard.epoch)
        // The topology names a primary that has restarted until a replica takes over.
        || node.engine.is_passive()
    {
        return None;
    }
    let Some(condition) = replication.reign.stake(true) else { return Some((Findings::default(), None)) };
    let label = replication.freshness.label().clone()?;
    if replication.reign.floors.epoch_number(&ShardEpoch::of(shard)) != condition.reign {
        return None;
    }
    let findings = match stamp.search(&view.topology, label.parts().2) {
        Some(start) => search::find(&node.engine, &node.effects, stamp.attempt, start).await,
        None => None,
    };
    Some((findings.unwrap_or_default(), Some(condition)))
}
