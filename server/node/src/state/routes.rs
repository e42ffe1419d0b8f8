//! What forwarding derives from a topology. Each IO thread computes it when it first needs it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_cluster::internal::property::lossless_since;
pub(crate) use nuthatch_cluster::internal::receipts::ShardEpoch;
use nuthatch_cluster::topology::{GroupId, RaftId, Shard, Topology};
use nuthatch_engine::Engine;
use nuthatch_proto::ids::{Epoch, NodeId};
use nuthatch_proto::slot::Slot;

use crate::cluster::metadata::reattach::sole_shard;
use crate::cluster::metadata::shared::View;

/// Its owner counts the subscribers of all proxy ports. In the single layout it stands for every slot.
pub(crate) const FIRST_SLOT: Slot = Slot::new(0).expect("0 is a slot");

/// It changes when the node is removed from its cluster, and when it joins again.
pub(crate) type Membership = (GroupId, Option<RaftId>);

pub(crate) struct Routes {
    pub(crate) membership: Membership,
    pub(crate) me: NodeId,
    pub(crate) topology: Arc<Topology>,
    /// The primaries that own slots, each with a fingerprint of its slots.
    pub(crate) primaries: BTreeMap<NodeId, u64>,
    /// A slot of this node's shard, if that has any. Its owner answers commands without keys.
    pub(crate) home: Slot,
    /// The primary of the single layout from cluster version 5 on. It orders all messages.
    pub(crate) sole_primary: Option<(NodeId, Epoch)>,
    are_gates_open: Cell<bool>,
}

impl Routes {
    pub(crate) fn new(view: &View) -> Self {
        let (me, topology, mut primaries) = (view.me, Arc::clone(&view.topology), BTreeMap::new());
        for (range, shard) in topology.ranges() {
            // FNV-1a, because all releases must compute the same value.
            let hash: &mut u64 = primaries.entry(shard.primary.node).or_insert(0xcbf2_9ce4_8422_2325);
            for slot in [range.first(), range.last()] {
                *hash = (*hash ^ u64::from(slot.number())).wrapping_mul(0x0100_0000_01b3);
            }
        }
        let home = topology.shard_of(me).and_then(|shard| topology.slots_of(shard.id).next());
        let sole_primary = sole_shard(&topology).map(|shard| (shard.primary.node, shard.epoch));
        Self {
            membership: (topology.origin(), view.raft_id()),
            me,
            topology,
            primaries,
            home: home.unwrap_or(FIRST_SLOT),
            sole_primary,
            are_gates_open: Cell::new(false),
        }
    }

    /// None unless the node is a primary with slots.
    pub(crate) fn epoch_of(&self, node: NodeId) -> Option<ShardEpoch> {
        let shard = self.topology.shard_of(node).filter(|_| self.primaries.contains_key(&node))?;
        Some(ShardEpoch::of(shard))
    }

    /// The shard, unless it was dissolved or has started empty since then.
    pub(crate) fn continuation(&self, old: &ShardEpoch) -> Option<&Shard> {
        self.topology.shard(old.shard).filter(|shard| shard.history == old.history)
    }

    pub(crate) fn has_handed_over(&self, old: &ShardEpoch) -> bool {
        self.is_lossless_since(old) && self.continuation(old).is_some_and(|shard| shard.epoch > old.epoch)
    }

    /// Whether the shard's present primary has every write of that one.
    pub(crate) fn is_lossless_since(&self, old: &ShardEpoch) -> bool {
        self.continuation(old)
            .is_some_and(|shard| lossless_since(&self.topology, shard.id, shard.epoch) <= old.epoch)
    }

    pub(crate) fn owner(&self, slot: Slot) -> Option<NodeId> {
        self.topology.owner(slot).map(|shard| shard.primary.node)
    }

    /// The in-sync replica that a client reads a slot from. This node is preferred in either role, because that saves a hop.
    pub(crate) fn replica(&self, slot: Slot, client: u64) -> Option<NodeId> {
        let shard = self.topology.owner(slot).filter(|shard| shard.primary.node != self.me)?;
        let mut replicas = shard.unreported().filter(|&node| node != shard.primary.node);
        if shard.unreported().any(|node| node == self.me) {
            return Some(self.me);
        }
        replicas.nth((client as usize).checked_rem(shard.isr.len().saturating_sub(1))?)
    }

    /// The fingerprint of this node's slots, if it is a primary and has opened all their gates.
    pub(crate) fn served(&self, engine: &Engine) -> Option<u64> {
        let fingerprint = *self.primaries.get(&self.me).filter(|_| !engine.is_passive())?;
        if !self.are_gates_open.get() {
            let mut slots = self.topology.slots_of(self.topology.shard_of(self.me)?.id);
            self.are_gates_open.set(slots.all(|slot| engine.serves(slot)));
        }
        self.are_gates_open.get().then_some(fingerprint)
    }
}
