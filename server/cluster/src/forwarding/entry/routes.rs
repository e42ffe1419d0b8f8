//! What forwarding derives from a topology. Each IO thread computes it when it first needs it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_proto::ids::{Epoch, NodeId};
use nuthatch_proto::slot::Slot;

use crate::forwarding::receipts::ShardEpoch;
use crate::topology::property::codec::read::lossless_since;
use crate::topology::{GroupId, Layout, RaftId, Shard, Topology};

/// Its owner counts the subscribers of all proxy ports. In the single layout it stands for every slot.
pub const FIRST_SLOT: Slot = Slot::new(0).expect("0 is a slot");

/// It changes when the node is removed from its cluster, and when it joins again.
pub type Membership = (GroupId, Option<RaftId>);

/// The only shard, if the state of proxy clients follows its primary.
pub fn sole_shard(topology: &Topology) -> Option<&Shard> {
    topology.owner(FIRST_SLOT).filter(|_| topology.layout() == Layout::Single)
}

pub struct Routes {
    pub membership: Membership,
    pub me: NodeId,
    pub topology: Arc<Topology>,
    /// The primaries that own slots, each with a fingerprint of its slots.
    pub primaries: BTreeMap<NodeId, u64>,
    /// The first slot, last slot and primary of each range.
    pub(super) ranges: Vec<(Slot, Slot, NodeId)>,
    /// A slot of this node's shard, if that has any. Its owner answers commands without keys.
    pub home: Slot,
    /// The primary of the single layout. It orders all messages.
    pub sole_primary: Option<(NodeId, Epoch)>,
    are_gates_open: Cell<bool>,
}

impl Routes {
    pub fn new(topology: Arc<Topology>, me: NodeId, raft_id: Option<RaftId>) -> Self {
        let mut primaries = BTreeMap::new();
        let mut ranges = Vec::new();
        for (range, shard) in topology.ranges() {
            ranges.push((range.first(), range.last(), shard.primary.node));
            // FNV-1a, because all releases must compute the same value.
            let hash: &mut u64 = primaries.entry(shard.primary.node).or_insert(0xcbf2_9ce4_8422_2325);
            for slot in [range.first(), range.last()] {
                *hash = (*hash ^ u64::from(slot.number())).wrapping_mul(0x0100_0000_01b3);
            }
        }
        let home = topology.shard_of(me).and_then(|shard| topology.slots_of(shard.id).next());
        let sole_primary = sole_shard(&topology).map(|shard| (shard.primary.node, shard.epoch));
        Self {
            membership: (topology.origin(), raft_id),
            me,
            topology,
            primaries,
            ranges,
            home: home.unwrap_or(FIRST_SLOT),
            sole_primary,
            are_gates_open: Cell::new(false),
        }
    }

    /// None unless the node is a primary with slots.
    pub fn epoch_of(&self, node: NodeId) -> Option<ShardEpoch> {
        let shard = self.topology.shard_of(node).filter(|_| self.primaries.contains_key(&node))?;
        Some(ShardEpoch::of(shard))
    }

    /// The shard, unless it was dissolved or has started empty since then.
    pub(crate) fn continuation(&self, old: &ShardEpoch) -> Option<&Shard> {
        self.topology.shard(old.shard).filter(|shard| shard.history == old.history)
    }

    pub fn has_handed_over(&self, old: &ShardEpoch) -> bool {
        self.is_lossless_since(old) && self.continuation(old).is_some_and(|shard| shard.epoch > old.epoch)
    }

    /// Whether the shard's present primary has every write of that one.
    pub(crate) fn is_lossless_since(&self, old: &ShardEpoch) -> bool {
        self.continuation(old)
            .is_some_and(|shard| lossless_since(&self.topology, shard.id, shard.epoch) <= old.epoch)
    }

    pub fn owner(&self, slot: Slot) -> Option<NodeId> {
        self.topology.owner(slot).map(|shard| shard.primary.node)
    }

    /// None if the slot is not assigned.
    pub(super) fn epoch_of_slot(&self, slot: Slot) -> Option<ShardEpoch> {
        self.topology.owner(slot).map(ShardEpoch::of)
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

    /// The fingerprint of this node's slots, if it is their primary and `is_open` has held for all of them.
    pub fn served(&self, is_open: impl Fn(Slot) -> bool) -> Option<u64> {
        let fingerprint = *self.primaries.get(&self.me)?;
        if !self.are_gates_open.get() {
            let mut slots = self.topology.slots_of(self.topology.shard_of(self.me)?.id);
            self.are_gates_open.set(slots.all(is_open));
        }
        self.are_gates_open.get().then_some(fingerprint)
    }
}
