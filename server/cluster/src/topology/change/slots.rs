//! Who owns which slot: assigning, unassigning, reassigning.
//!
//! Slots are checked in the order in which the client named them, and the first fault is the one reported, as Redis
//! does. A shard that wins or gives up slots gets an epoch above all others, so who asks several nodes can tell the newest
//! owner, as in Redis; one that loses a slot to another keeps its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nuthatch_proto::ids::{LogIndex, NodeId, ShardId};
use nuthatch_proto::slot::Slot;

use super::super::migration::MigrationState;
use super::super::node::NodeState;
use super::super::shard::Shard;
use super::super::slots::{NOBODY, SlotRange};
use super::super::{Rejected, Topology};
use crate::ring;

impl Topology {
    pub(super) fn add_slots(
        &mut self,
        index: LogIndex,
        node: NodeId,
        ranges: &[SlotRange],
    ) -> Result<(), Rejected> {
        let shard = self.shard_for_slots(node)?;
        self.check_named(ranges, |owner, slot| match owner {
            Some(_) => Err(Rejected::SlotBusy(slot)),
            None if self.is_kept(slot, shard) => Err(Rejected::SlotKept(slot)),
            None => Ok(()),
        })?;
        self.give(ranges.iter().flat_map(|range| range.slots()), shard);
        self.stamp(index, [shard]);
        Ok(())
    }

    pub(super) fn del_slots(
        &mut self,
        index: LogIndex,
        node: NodeId,
        ranges: &[SlotRange],
    ) -> Result<(), Rejected> {
        let shard = self.shard_served_by(node)?;
        self.check_named(ranges, |owner, slot| match owner {
            None => Err(Rejected::SlotUnassigned(slot)),
            Some(owner) if owner.id != shard => {
                Err(Rejected::SlotOfOther { slot, owner: owner.primary.node })
            }
            // Without an owner, nobody would tell the former one to drop it.
            Some(_) if self.shards.iter().any(|former| self.is_kept(slot, former.id)) => {
                Err(Rejected::SlotKept(slot))
            }
            // Nor the next one to drop what has come.
            Some(_) if self.migrations.iter().any(|one| one.is_syncing() && one.has(slot)) => {
                Err(Rejected::SlotMigrating(slot))
            }
            Some(_) => Ok(()),
        })?;
        self.take(index, ranges.iter().flat_map(|range| range.slots()));
        Ok(())
    }

    pub(super) fn flush_slots(&mut self, index: LogIndex, node: NodeId) -> Result<(), Rejected> {
        let shard = self.shard_served_by(node)?;
        self.del_slots(index, node, &self.ranges_of(shard))
    }

    pub(super) fn set_slot_node(
        &mut self,
        index: LogIndex,
        slot: Slot,
        node: NodeId,
        expected: Option<ShardId>,
    ) -> Result<(), Rejected> {
        let shard = self.shard_for_slots(node)?;
        let owner = self.owner(slot).map(|shard| shard.id);
        if owner == Some(shard) {
            return Ok(());
        }
        if owner != expected {
            return Err(Rejected::SlotMoved(slot));
        }
        if self.is_kept(slot, shard) {
            return Err(Rejected::SlotKept(slot));
        }
        self.give([slot], shard);
        self.stamp(index, [shard]);
        Ok(())
    }

    pub(super) fn assign_by_ring(&mut self, index: LogIndex) -> Result<(), Rejected> {
        let takes = |shard: &&Shard| !shard.is_offline() && !self.is_witness(shard.primary.node);
        let served = self.shards.iter().filter(takes);
        let members: Vec<_> =
            served.map(|shard| ring::Member { shard: shard.id, weight: shard.weight }).collect();
        self.fill(index, &members, |_| true);
        Ok(())
    }

    /// Gives a shard's slots to the others that are served, without what was in them. None goes back to where a copy is kept: that has
    /// what was deleted since. If there is nobody else to take them, they stay, until those copies are gone: nobody needs them any more.
    pub(super) fn scatter(&mut self, index: LogIndex, id: ShardId) {
        let takes = |shard: &&Shard| {
            let node = shard.primary.node;
            let is_there = !shard.is_offline() && !self.is_witness(node) && !self.has_failed(node);
            shard.id != id && shard.weight > 0 && is_there
        };
        let served: Vec<_> = self.shards.iter().filter(takes).map(|one| (one.id, one.weight)).collect();
        let mut by_takers: BTreeMap<Vec<ShardId>, BTreeSet<Slot>> = BTreeMap::new();
        for slot in self.slots_of(id) {
            let takers = served.iter().map(|(shard, _)| *shard).filter(|shard| !self.is_kept(slot, *shard));
            by_takers.entry(takers.collect()).or_default().insert(slot);
        }
        by_takers.remove(&Vec::new());
        let table = Arc::make_mut(&mut self.slots);
        by_takers.values().flatten().for_each(|slot| table.set(*slot, NOBODY));
        for (takers, slots) in by_takers {
            let members = served.iter().filter(|(shard, _)| takers.contains(shard));
            let members: Vec<_> = members.map(|&(shard, weight)| ring::Member { shard, weight }).collect();
            self.fill(index, &members, |slot| slots.contains(&slot));
        }
        for migration in &mut self.migrations {
            if migration.to == id && migration.state == MigrationState::Committed {
                migration.state = MigrationState::Done;
            }
        }
    }

    /// Whether the others have declared that node dead.
    pub fn has_failed(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.state == NodeState::Failed)
    }

    /// Gives these of the slots without an owner to those members, as the ring has it.
    fn fill(&mut self, index: LogIndex, members: &[ring::Member], which: impl Fn(Slot) -> bool) {
        let plan = ring::fill(members, |slot| self.owner(slot).map(|shard| shard.id));
        let mut winners = BTreeSet::new();
        for step in plan.moves {
            let slots: Vec<Slot> = step.slots.slots().filter(|slot| which(*slot)).collect();
            if !slots.is_empty() {
                self.give(slots, step.to);
                winners.insert(step.to);
            }
        }
        self.stamp(index, winners);
    }

    /// The same, if it may get slots.
    pub(crate) fn shard_for_slots(&self, node: NodeId) -> Result<ShardId, Rejected> {
        let shard = self.shard_served_by(node)?;
        if self.is_witness(node) { Err(Rejected::Witness(node)) } else { Ok(shard) }
    }

    /// The shard whose primary that member is.
    pub(super) fn shard_served_by(&self, node: NodeId) -> Result<ShardId, Rejected> {
        let shard = self.shard_of(node).ok_or(Rejected::UnknownNode(node))?;
        if shard.primary.node == node { Ok(shard.id) } else { Err(Rejected::NotAPrimary(node)) }
    }

    /// Looks at each named slot in turn: `judge` hears its owner, and no slot may come twice.
    pub(super) fn check_named(
        &self,
        ranges: &[SlotRange],
        judge: impl Fn(Option<&Shard>, Slot) -> Result<(), Rejected>,
    ) -> Result<(), Rejected> {
        let mut named = BTreeSet::new();
        for slot in ranges.iter().flat_map(|range| range.slots()) {
            judge(self.owner(slot), slot)?;
            if !named.insert(slot) {
                return Err(Rejected::SlotRepeated(slot));
            }
        }
        Ok(())
    }

    fn take(&mut self, index: LogIndex, slots: impl Iterator<Item = Slot>) {
        let mut losers = BTreeSet::new();
        for slot in slots {
            losers.extend(self.owner(slot).map(|shard| shard.id));
            Arc::make_mut(&mut self.slots).set(slot, NOBODY);
        }
        self.stamp(index, losers);
    }

    pub(super) fn stamp(&mut self, index: LogIndex, shards: impl IntoIterator<Item = ShardId>) {
        for shard in shards {
            if let Some(place) = self.place(shard) {
                self.shards[usize::from(place)].slot_epoch = self.next_epoch(index);
            }
        }
    }

    /// An epoch that no shard has or had: the index, unless one entry gives several.
    pub(super) fn next_epoch(&self, index: LogIndex) -> LogIndex {
        LogIndex(index.0.max(self.current_epoch().0 + 1))
    }
}
