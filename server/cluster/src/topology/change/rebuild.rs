//! Forced recovery: the first topology of a new metadata group, made from what the survivors of the old one know.
//!
//! This is the one change that bypasses the log, because the old group has no majority left to commit it. Its base
//! must be the newest topology among the survivors, so that none of them sees an epoch fall. Shard ids, histories and
//! incarnations are kept, so the survivors' data stays valid. The group id is new, which shuts out former members.

use std::collections::BTreeMap;

use nuthatch_proto::ids::{Epoch, Incarnation, LogIndex, NodeId, ShardId};

use super::super::{
    ClusterVersion, Grant, GroupId, NodeState, ProcessId, Rejected, Role, Shard, ShardState, StorageId,
    Topology,
};
use crate::replication::position::{History, Log};

/// Indexes left out, because the old group may have used some that no survivor has applied.
const INDEX_GAP: u64 = 1024;

/// What a running member reports of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    /// Its process, which is not the registered one if it restarted after the majority was lost.
    pub process: ProcessId,
    /// The shard of its copy.
    pub shard: ShardId,
    /// How far its copy goes, whether it was replicated or loaded from disk.
    pub log: Log,
}

/// What a recovery does with a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardOutcome {
    /// It keeps its primary.
    Kept,
    /// This in-sync replica becomes the primary.
    Promoted(NodeId),
    /// This replica becomes the primary although it had fallen behind.
    PromotedStale(NodeId),
    /// Its in-sync survivors have restarted, and it returns from their disks as after any restart.
    FromDisk,
    /// Only this node's outdated disk copy is left. The shard is offline until an operator decides.
    Offline(NodeId),
    /// No survivor has a copy. It starts empty on this node.
    Emptied(NodeId),
    /// No member survived. The other shards take its slots, empty.
    Dissolved,
}

/// The result of planning a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rebuilt {
    /// The first topology of the new group.
    pub topology: Topology,
    /// What happens to each shard of the old one.
    pub shards: BTreeMap<ShardId, ShardOutcome>,
}

/// What a topology of another group means for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Succession {
    /// Nothing: it is another cluster's, or from before this node's own recovery.
    Unrelated,
    /// The cluster was recovered with this node, which must move to the new group.
    Included,
    /// The cluster was recovered without this node, which must never serve again.
    Excluded,
}

type Survivors = BTreeMap<NodeId, Survivor>;

impl Topology {
    /// Plans a new `group` of the `survivors`, with `voter` as its only voter to begin with.
    pub fn rebuild(&self, group: GroupId, voter: NodeId, survivors: &Survivors) -> Result<Rebuilt, Rejected> {
        if self.node(voter).is_none() || !survivors.contains_key(&voter) {
            return Err(Rejected::UnknownNode(voter));
        }
        let index = LogIndex(self.applied.0.saturating_add(INDEX_GAP));
        let mut next = Self {
            group,
            generation: self.generation.saturating_add(1),
            version: self.version.max(ClusterVersion::OLDEST),
            changed: index,
            ..self.advanced(index)
        };
        next.departing.clear();
        for node in next.nodes.values_mut() {
            node.role = if node.id == voter { Role::Voter } else { Role::Watcher };
            node.state = if survivors.contains_key(&node.id) { NodeState::Active } else { NodeState::Failed };
        }
        let shards: BTreeMap<_, _> =
            self.shards.iter().map(|shard| (shard.id, self.outcome_for(shard, survivors))).collect();
        for (shard, outcome) in &shards {
            next.carry_out(index, *shard, *outcome, survivors)?;
        }
        // Whichever way such a shard gets its next primary, the old group may have removed that from the in-sync set.
        for shard in self.shards.iter().filter(|shard| !self.primary_survives(shard, survivors)) {
            next.set_recovered(shard.id, Epoch(shard.epoch.0 + 1));
        }
        // Only now is it known which shards can take slots.
        next.review_migrations();
        for (shard, _) in shards.iter().filter(|(_, outcome)| **outcome == ShardOutcome::Dissolved) {
            next.scatter(index, *shard);
        }
        for lost in self.nodes.keys().filter(|id| !survivors.contains_key(id)) {
            next.remove(index, *lost);
        }
        next.review_recoveries(index);
        next.review_migrations();
        Ok(Rebuilt { topology: next, shards })
    }

    /// What `other`, the topology of one of this topology's members, means for node `me`.
    pub fn succession(&self, other: &Self, me: NodeId, storage: StorageId) -> Succession {
        if other.origin != self.origin || other.group == self.group || other.generation < self.generation {
            return Succession::Unrelated;
        }
        match other.node(me).filter(|node| node.storage == storage) {
            Some(_) if other.generation > self.generation => Succession::Included,
            Some(_) => Succession::Unrelated,
            // At the same generation this node began a recovery and died, and the others repeated it.
            None => Succession::Excluded,
        }
    }

    fn primary_survives(&self, shard: &Shard, survivors: &Survivors) -> bool {
        let id = shard.primary.node;
        self.registered(id) == Some(shard.primary)
            && self
                .node(id)
                .zip(survivors.get(&id))
                .is_some_and(|(node, survivor)| node.process == survivor.process)
    }

    fn outcome_for(&self, shard: &Shard, survivors: &Survivors) -> ShardOutcome {
        let present = || shard.members().filter_map(|id| Some((self.node(id)?, survivors.get(&id)?)));
        let Some((first, _)) = present().next() else { return ShardOutcome::Dissolved };
        if self.primary_survives(shard, survivors) || present().count() == shard.members().count() {
            return ShardOutcome::Kept;
        }
        let copies = present().filter(|(_, survivor)| {
            survivor.shard == shard.id && survivor.log.history() == Some(History(shard.history))
        });
        let priorities = self.priorities(shard);
        let ranked = copies.map(|(node, survivor)| {
            let in_sync = shard.isr.iter().find(|member| member.node == node.id && !shard.is_offline());
            let is_live = node.process == survivor.process
                && in_sync.is_none_or(|member| member.incarnation == node.incarnation);
            (in_sync.is_some(), is_live, survivor.log.position(), priorities.rank(node.id), node.id)
        });
        match ranked.max() {
            Some((true, true, .., node)) => ShardOutcome::Promoted(node),
            Some((true, false, ..)) => ShardOutcome::FromDisk,
            Some((false, true, .., node)) => ShardOutcome::PromotedStale(node),
            Some((false, false, .., node)) => ShardOutcome::Offline(node),
            None => ShardOutcome::Emptied(first.id),
        }
    }

    /// Leaves the shard with a primary and an in-sync member among the survivors, if it has any.
    fn carry_out(
        &mut self,
        index: LogIndex,
        id: ShardId,
        outcome: ShardOutcome,
        survivors: &Survivors,
    ) -> Result<(), Rejected> {
        let slot_epoch = self.next_epoch(index);
        match outcome {
            // Ends the primary's wait for a change of the in-sync set that was lost with the old group.
            ShardOutcome::Kept => self.shard_mut(id)?.isr_version += 1,
            ShardOutcome::Promoted(node) | ShardOutcome::PromotedStale(node) => {
                let primary = self.registered(node).ok_or(Rejected::UnknownNode(node))?;
                self.shard_mut(id)?.grant(primary, &[], slot_epoch);
            }
            ShardOutcome::FromDisk => {
                let shard = self.shard_mut(id)?;
                let holder = shard.isr.iter().copied().find(|member| survivors.contains_key(&member.node));
                if let Some(holder) = holder.filter(|_| !survivors.contains_key(&shard.primary.node)) {
                    // No new epoch: that incarnation has ended, and only stands in until a disk copy is elected.
                    let former = std::mem::replace(&mut shard.primary, holder);
                    shard.replicas.retain(|node| *node != holder.node);
                    shard.take_in(former.node);
                }
            }
            ShardOutcome::Offline(node) => {
                let shard = self.shard_mut(id)?;
                shard.grant(Grant { node, incarnation: Incarnation(0) }, &[], slot_epoch);
                shard.state = ShardState::Offline;
            }
            ShardOutcome::Emptied(node) => {
                // Registered here, because a later registration would count as the loss of the only copy.
                let member = self.node(node).cloned().ok_or(Rejected::UnknownNode(node))?;
                self.register(index, node, member.storage, survivors[&node].process, &member.address, None)?;
                let primary = self.registered(node).ok_or(Rejected::UnknownNode(node))?;
                self.shard_mut(id)?.begin_anew(index, primary, slot_epoch);
            }
            ShardOutcome::Dissolved => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::ReplicationOffset;
    use proptest::prelude::*;

    use super::super::super::CopyReport;
    use super::super::super::arbitrary::{after, any_topology, copied, grow, joiner, node_id, shard_id};
    use super::*;
    use crate::topology::TopologyChange;
    use crate::topology::property::codec::read::recovered_in;

    const NEW: GroupId = GroupId([7; 16]);

    /// An offset of 0 stands for no copy.
    fn survivor(topology: &Topology, id: NodeId, restarted: bool, offset: u64) -> (NodeId, Survivor) {
        let (shard, mut log) = (topology.shard_of(id).unwrap(), Log::blank());
        if offset > 0 {
            log.open(shard.epoch, History(shard.history));
            log.grow(ReplicationOffset(offset));
        }
        let process = if restarted { ProcessId([0xaa; 16]) } else { topology.node(id).unwrap().process };
        (id, Survivor { process, shard: shard.id, log })
    }

    fn rebuild(topology: &Topology, left: &[(u8, bool, u64)]) -> Rebuilt {
        let survivors = left
            .iter()
            .map(|&(number, restarted, offset)| survivor(topology, node_id(number), restarted, offset));
        let rebuilt = topology.rebuild(NEW, node_id(left[0].0), &survivors.collect()).unwrap();
        assert_eq!(rebuilt.topology.broken_invariant(), None);
        rebuilt
    }

    #[test]
    fn the_best_surviving_copy_is_chosen() {
        // Node 1 is the primary, node 2 is in sync and node 3 is not.
        let outcome = |left: &[_]| rebuild(&copied(), left).shards[&shard_id(1)];
        assert_eq!(outcome(&[(1, false, 9)]), ShardOutcome::Kept);
        assert_eq!(outcome(&[(2, false, 5), (3, false, 9)]), ShardOutcome::Promoted(node_id(2)));
        assert_eq!(outcome(&[(1, true, 9), (2, false, 5)]), ShardOutcome::Promoted(node_id(2)));
        assert_eq!(outcome(&[(2, true, 9), (3, false, 5)]), ShardOutcome::FromDisk);
        assert_eq!(outcome(&[(2, true, 0), (3, false, 5)]), ShardOutcome::PromotedStale(node_id(3)));
        assert_eq!(outcome(&[(3, true, 5)]), ShardOutcome::Offline(node_id(3)));
        assert_eq!(outcome(&[(2, true, 0)]), ShardOutcome::Emptied(node_id(2)));

        let all_in_sync = after(&copied(), &grow(&copied(), 3)).unwrap();
        let furthest = rebuild(&all_in_sync, &[(2, false, 9), (3, false, 5)]);
        assert_eq!(furthest.shards[&shard_id(1)], ShardOutcome::Promoted(node_id(2)));
    }

    #[test]
    fn the_next_epoch_is_a_barrier_unless_the_primary_still_runs() {
        let old = copied();
        let barrier = |left: &[_]| recovered_in(&rebuild(&old, left).topology, shard_id(1));
        assert_eq!(barrier(&[(1, false, 9)]), Epoch(0));
        assert_eq!(barrier(&[(1, true, 0), (2, false, 5), (3, false, 5)]), Epoch(2));
        for survivor in [(2, false, 5), (2, true, 5), (3, false, 5), (3, true, 5)] {
            assert_eq!(barrier(&[survivor]), Epoch(2), "{survivor:?}");
        }
    }

    #[test]
    fn an_outdated_disk_copy_does_not_bring_the_shard_back() {
        let old = copied();
        let shard = old.shard(shard_id(1)).unwrap();
        let copy = CopyReport {
            shard: shard.id,
            history: shard.history,
            epoch: shard.epoch,
            offset: ReplicationOffset(5),
            incarnation: Incarnation(1),
            complete: true,
        };
        assert!(rebuild(&old, &[(2, true, 5)]).topology.note_copy(node_id(2), copy));
        assert!(!rebuild(&old, &[(3, true, 5)]).topology.note_copy(node_id(3), copy));
    }

    #[test]
    fn the_slots_of_a_lost_shard_go_to_the_others() {
        let join = TopologyChange::Join { joiner: joiner(4, Vec::new()), role: Role::Watcher };
        let rebuilt = rebuild(&after(&copied(), &join).unwrap(), &[(4, false, 1)]);
        assert_eq!(rebuilt.shards[&shard_id(1)], ShardOutcome::Dissolved);
        assert_eq!(rebuilt.topology.ranges_of(shard_id(4)), copied().ranges_of(shard_id(1)));
    }

    #[test]
    fn survivors_follow_and_former_members_are_excluded() {
        let (old, new) = (copied(), rebuild(&copied(), &[(2, false, 1), (3, false, 1)]).topology);
        let meaning =
            |mine: &Topology, other, number| mine.succession(other, node_id(number), StorageId([number; 16]));
        assert_eq!(meaning(&old, &new, 3), Succession::Included);
        assert_eq!(meaning(&old, &new, 1), Succession::Excluded);
        assert_eq!(meaning(&new, &old, 3), Succession::Unrelated);

        let repeated = Topology { group: GroupId([8; 16]), ..rebuild(&old, &[(3, false, 1)]).topology };
        assert_eq!(meaning(&new, &repeated, 2), Succession::Excluded);
        assert_eq!(meaning(&repeated, &new, 3), Succession::Unrelated);
    }

    proptest! {
        #[test]
        fn any_survivors_get_a_sound_topology_and_keep_their_data(
            old in any_topology(),
            fates in prop::collection::vec((any::<bool>(), any::<bool>(), 0..4u64), 7),
        ) {
            let left = old.nodes().zip(fates).filter(|(_, (survives, ..))| *survives);
            let survivors: Survivors =
                left.map(|(node, (_, restarted, offset))| survivor(&old, node.id, restarted, offset)).collect();
            let Some(voter) = survivors.keys().next() else { return Ok(()) };
            let Rebuilt { topology: new, shards } = old.rebuild(NEW, *voter, &survivors).unwrap();
            prop_assert_eq!(Topology::decode(&new.encode()), Ok(new.clone()));
            prop_assert!(new.nodes.keys().eq(survivors.keys()));
            for survivor in survivors.values() {
                let (before, now) = (old.shard(survivor.shard).unwrap(), new.shard(survivor.shard).unwrap());
                prop_assert!(survivor.log.is_blank() || now.history == before.history, "{:?}", shards);
                prop_assert!((now.epoch, now.isr_version) > (before.epoch, before.isr_version));
                prop_assert!(old.slots_of(now.id).all(|slot| new.owner(slot).is_some_and(|owner| owner.id == now.id)));
            }
        }
    }
}
