//! What `WAIT` must know of a client's writes on channels that have ended.
//!
//! A new primary counts the replicas of its own log. That covers such a write only if no failover since can have lost it.

use nuthatch_proto::ids::NodeId;

use super::Routes;
use crate::forwarding::receipts::ShardEpoch;

/// The least safe of a channel's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    None,
    /// A `WAIT` has confirmed them.
    Confirmed,
    /// The whole in-sync set had them, so only a shard that starts empty loses them.
    Replicated,
    Unreplicated,
}

#[derive(Default)]
pub(super) struct FormerWrites {
    /// One for each shard: the earliest epoch with unconfirmed writes, if there is one.
    shards: Vec<Written>,
    is_lost: bool,
}

struct Written {
    epoch: ShardEpoch,
    writes: Writes,
}

impl FormerWrites {
    /// `epoch` is None if the channel led to no primary.
    pub(super) fn add(&mut self, epoch: Option<ShardEpoch>, writes: Writes, routes: &Routes) {
        self.is_lost |= epoch.is_none() || self.has_loss(routes);
        self.shards.retain(|written| routes.topology.shard(written.epoch.shard).is_some());
        let Some(epoch) = epoch else { return };
        let new = Written { epoch, writes };
        match self.shards.iter_mut().find(|written| written.epoch.shard == epoch.shard) {
            Some(written) if written.writes == Writes::Unreplicated => {}
            Some(written) => *written = new,
            None => self.shards.push(new),
        }
    }

    /// The primaries that have them now.
    pub(super) fn primaries(&self, routes: &Routes) -> impl Iterator<Item = NodeId> {
        let shards = self.shards.iter().filter_map(|written| routes.topology.shard(written.epoch.shard));
        shards.map(|shard| shard.primary.node).filter(|node| routes.primaries.contains_key(node))
    }

    /// Whether one of them may be lost.
    pub(super) fn has_loss(&self, routes: &Routes) -> bool {
        let is_lost = |written: &Written| {
            if written.writes == Writes::Unreplicated {
                !routes.is_lossless_since(&written.epoch)
            } else {
                routes.continuation(&written.epoch).is_none()
            }
        };
        self.is_lost || self.shards.iter().any(is_lost)
    }
}
