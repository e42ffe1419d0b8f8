//! Migrations begin, are committed or given up, and are done.
//!
//! Who proposes a commit names the epochs that both shards had for it; that they still have them is what makes the commit
//! safe ([`super::super::migration`]). Whatever else changes the owner of a moving slot or the primary of either shard gives
//! the migration up in the same entry ([`Topology::review_migrations`]), so there is never one that cannot be committed.
//! Repeated by a proposer who heard nothing, each of these changes alters nothing.

use nuthatch_proto::ids::{Epoch, LogIndex, NodeId, ShardId};
use nuthatch_proto::slot::Slot;

use super::super::migration::{
    AbortReason, MAX_ENDED, MAX_MIGRATIONS, Migration, MigrationId, MigrationState,
};
use super::super::slots::SlotRange;
use super::super::{Rejected, Topology};
use crate::mutation::Mutation;
use crate::ring::MAX_WEIGHT;

impl Topology {
    pub(super) fn start_migration(
        &mut self,
        index: LogIndex,
        ranges: &[SlotRange],
        from: NodeId,
        to: NodeId,
    ) -> Result<(), Rejected> {
        let (from, to) = (self.shard_served_by(from)?, self.shard_for_slots(to)?);
        if from == to {
            return Err(Rejected::MigrateToItself);
        }
        let (source, target) = (self.active(from)?, self.active(to)?);
        self.check_named(ranges, |owner, slot| match owner {
            None => Err(Rejected::SlotUnassigned(slot)),
            Some(owner) if owner.id != from => Err(Rejected::SlotOfOther { slot, owner: owner.primary.node }),
            Some(_) => Ok(()),
        })?;
        let syncing = self.migrations.iter().filter(|migration| migration.is_syncing());
        let moving = syncing.filter_map(|migration| migration.overlaps(ranges)).min();
        if let Some(slot) = moving.filter(|_| !self.rules.broken(Mutation::MoveTwice)) {
            return Err(Rejected::SlotMigrating(slot));
        }
        let mut slots: Vec<Slot> = ranges.iter().flat_map(|range| range.slots()).collect();
        slots.sort_unstable();
        if slots.is_empty() {
            return Err(Rejected::NoSlots);
        }
        // What the target kept of them is of no use any more: it is about to be sent them anew.
        for migration in &mut self.migrations {
            let keeps = migration.state == MigrationState::Committed && migration.from == to;
            if keeps && migration.overlaps(ranges).is_some() {
                migration.state = MigrationState::Done;
            }
        }
        if self.migrations.iter().filter(|migration| !migration.has_ended()).count() >= MAX_MIGRATIONS {
            // Many that are quickly done must not wait for their copies: the oldest is given up for a new one.
            let oldest = self.migrations.iter_mut().find(|one| one.state == MigrationState::Committed);
            oldest.ok_or(Rejected::TooManyMigrations(MAX_MIGRATIONS))?.state = MigrationState::Done;
        }
        let last = self.migrations.last().map_or(0, |migration| migration.id.0);
        self.migrations.push(Migration {
            id: MigrationId(index.0.max(last + 1)),
            slots: SlotRange::collapse(slots),
            from,
            from_epoch: source,
            to,
            to_epoch: target,
            state: MigrationState::Syncing,
            is_dropped: false,
        });
        Ok(())
    }

    pub(super) fn commit_migration(
        &mut self,
        index: LogIndex,
        id: MigrationId,
        from_epoch: Epoch,
        to_epoch: Epoch,
    ) -> Result<(), Rejected> {
        let rules = self.rules;
        let migration = self.migration_mut(id)?;
        match migration.state {
            MigrationState::Committed | MigrationState::Done => return Ok(()),
            MigrationState::Aborted(_) if rules.broken(Mutation::CommitAborted) => {}
            MigrationState::Aborted(reason) => return Err(Rejected::MigrationAborted(reason)),
            MigrationState::Syncing => {}
        }
        if (migration.from_epoch, migration.to_epoch) != (from_epoch, to_epoch) {
            return Err(Rejected::OtherMigration);
        }
        migration.state = MigrationState::Committed;
        let (slots, to) = (migration.slots.clone(), migration.to);
        self.give(slots.iter().flat_map(|range| range.slots()), to);
        self.stamp(index, [to]);
        Ok(())
    }

    pub(super) fn abort_migration(&mut self, id: MigrationId, reason: AbortReason) -> Result<(), Rejected> {
        let rules = self.rules;
        let migration = self.migration_mut(id)?;
        match migration.state {
            MigrationState::Committed if rules.broken(Mutation::TakenBack) => {
                let (slots, from) = (migration.slots.clone(), migration.from);
                self.give(slots.iter().flat_map(|range| range.slots()), from);
                Ok(())
            }
            MigrationState::Committed | MigrationState::Done => Err(Rejected::MigrationCommitted),
            // The first reason stays, unless it would have the migration begin again and somebody does not want that.
            MigrationState::Aborted(first) if !first.is_fault() || reason != AbortReason::Cancelled => Ok(()),
            MigrationState::Syncing | MigrationState::Aborted(_) => {
                migration.state = MigrationState::Aborted(reason);
                Ok(())
            }
        }
    }

    pub(super) fn finish_migration(&mut self, id: MigrationId) -> Result<(), Rejected> {
        let migration = self.migration_mut(id)?;
        match migration.state {
            MigrationState::Syncing => Err(Rejected::MigrationSyncing),
            MigrationState::Aborted(_) => {
                migration.is_dropped = true;
                Ok(())
            }
            MigrationState::Committed | MigrationState::Done => {
                migration.state = MigrationState::Done;
                Ok(())
            }
        }
    }

    pub(super) fn set_weight(&mut self, node: NodeId, weight: u32) -> Result<(), Rejected> {
        if weight > 0 {
            self.undrain(node);
        }
        let shard = self.shard_of(node).ok_or(Rejected::UnknownNode(node))?.id;
        if weight > MAX_WEIGHT {
            return Err(Rejected::TooHeavy(MAX_WEIGHT));
        }
        self.shard_mut(shard)?.weight = weight;
        Ok(())
    }

    /// Gives up what cannot go on, and forgets what ended long ago: after every change.
    pub(super) fn review_migrations(&mut self) {
        if self.migrations.is_empty() {
            return;
        }
        let review = |migration: &Migration| match migration.state {
            MigrationState::Syncing => migration.obstacle(self).map(MigrationState::Aborted),
            MigrationState::Committed => {
                let both = [migration.from, migration.to].into_iter().all(|id| self.shard(id).is_some());
                (!both).then_some(MigrationState::Done)
            }
            MigrationState::Done | MigrationState::Aborted(_) => None,
        };
        let verdicts: Vec<_> = self.migrations.iter().map(review).collect();
        for (migration, verdict) in self.migrations.iter_mut().zip(verdicts) {
            migration.state = verdict.unwrap_or(migration.state);
        }
        let lapsed: Vec<_> = self.interrupted().filter_map(|one| Some((one.id, one.lapse(self)?))).collect();
        for (id, reason) in lapsed {
            if let Ok(migration) = self.migration_mut(id) {
                migration.state = MigrationState::Aborted(reason);
            }
        }
        let ended = self.migrations.iter().filter(|migration| migration.has_ended()).count();
        let mut surplus = ended.saturating_sub(MAX_ENDED);
        self.migrations.retain(|migration| {
            let goes = surplus > 0 && migration.has_ended();
            surplus -= usize::from(goes);
            !goes
        });
    }

    fn migration_mut(&mut self, id: MigrationId) -> Result<&mut Migration, Rejected> {
        let place = self.migrations.binary_search_by_key(&id, |migration| migration.id);
        place.map(|place| &mut self.migrations[place]).map_err(|_| Rejected::UnknownMigration(id.0))
    }

    /// The epoch of a shard that can be served.
    fn active(&self, id: ShardId) -> Result<Epoch, Rejected> {
        let shard = self.shard(id).ok_or(Rejected::UnknownShard(id))?;
        if shard.is_offline() {
            Err(Rejected::ShardOffline(id))
        } else if self.has_failed(shard.primary.node) {
            Err(Rejected::NodeFailed(shard.primary.node))
        } else {
            Ok(shard.epoch)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::arbitrary::{after, alone, joiner, life, node_id, restart, shard_id};
    use super::super::super::migration::Holding;
    use super::super::super::node::{NodeState, Role};
    use super::*;
    use crate::topology::TopologyChange;

    fn ranges(spans: &[(u16, u16)]) -> Vec<SlotRange> {
        let range = |&(first, last)| SlotRange::from_numbers(first, last).expect("a range");
        spans.iter().map(range).collect()
    }

    /// Node 1 with all slots, node 2 with none.
    fn two() -> Topology {
        let slots = TopologyChange::AddSlots { node: node_id(1), ranges: vec![SlotRange::ALL] };
        let join = TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher };
        [slots, join].iter().fold(alone(), |topology, change| after(&topology, change).expect("it is legal"))
    }

    fn start(topology: &Topology, spans: &[(u16, u16)], from: u8, to: u8) -> Result<Topology, Rejected> {
        let (from, to) = (node_id(from), node_id(to));
        after(topology, &TopologyChange::StartMigration { slots: ranges(spans), from, to })
    }

    fn last(topology: &Topology) -> &Migration {
        topology.migrations().last().expect("there is one")
    }

    fn commit(migration: &Migration) -> TopologyChange {
        let &Migration { id, from_epoch, to_epoch, .. } = migration;
        TopologyChange::CommitMigration { id, from_epoch, to_epoch }
    }

    #[track_caller]
    fn check(topology: &Topology, state: MigrationState, owner: u8) {
        let migration = last(topology);
        let owners = migration.slots.iter().flat_map(|range| range.slots());
        let expected = Some(shard_id(owner));
        assert_eq!(migration.state, state);
        assert!(owners.map(|slot| topology.owner(slot).map(|shard| shard.id)).all(|owner| owner == expected));
        assert_eq!(topology.broken_invariant(), None);
    }

    #[test]
    fn slots_change_hands_by_the_commit_and_are_kept_until_it_is_done() {
        let begun = start(&two(), &[(5, 9), (0, 4), (20, 20)], 1, 2).expect("they are its");
        check(&begun, MigrationState::Syncing, 1);
        assert_eq!(last(&begun).slots, ranges(&[(0, 9), (20, 20)]));
        let (one, two, slot) = (shard_id(1), shard_id(2), Slot::new(7).expect("a slot"));
        let held = |topology: &Topology| [one, two].map(|shard| topology.holdings(shard)[slot.index()]);
        assert_eq!(held(&begun), [Holding::Own, Holding::Arriving]);

        let committed = after(&begun, &commit(last(&begun))).expect("nothing has changed");
        check(&committed, MigrationState::Committed, 2);
        assert_eq!(held(&committed), [Holding::Kept, Holding::Own]);
        assert!(committed.satisfies(&commit(last(&committed))), "a repetition is harmless");
        let id = last(&committed).id;
        let abort = TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled };
        assert_eq!(after(&committed, &abort), Err(Rejected::MigrationCommitted));

        let done = after(&committed, &TopologyChange::FinishMigration { id }).expect("it is committed");
        check(&done, MigrationState::Done, 2);
        assert_eq!(held(&done), [Holding::Nothing, Holding::Own]);
    }

    #[test]
    fn a_slot_moves_once_at_a_time() {
        let begun = start(&two(), &[(0, 9)], 1, 2).expect("they are its");
        let seven = Slot::new(7).expect("a slot");
        assert_eq!(start(&begun, &[(7, 30)], 1, 2), Err(Rejected::SlotMigrating(seven)));
        assert_eq!(start(&begun, &[(10, 10)], 1, 1), Err(Rejected::MigrateToItself));
        assert_eq!(start(&begun, &[], 1, 2), Err(Rejected::NoSlots));
        let others = Rejected::SlotOfOther { slot: seven, owner: node_id(1) };
        assert_eq!(start(&begun, &[(7, 7)], 2, 1), Err(others));

        // Back again before the first migration is done: what the first owner kept is given up for a new copy.
        let committed = after(&begun, &commit(last(&begun))).expect("nothing has changed");
        let given =
            TopologyChange::SetSlotNode { slot: seven, node: node_id(1), expected: Some(shard_id(2)) };
        assert_eq!(after(&committed, &given), Err(Rejected::SlotKept(seven)), "it would come back as it was");
        let dropped = TopologyChange::DelSlots { node: node_id(2), ranges: ranges(&[(7, 7)]) };
        assert_eq!(after(&committed, &dropped), Err(Rejected::SlotKept(seven)));
        let back = start(&committed, &[(7, 7)], 2, 1).expect("they are its");
        assert_eq!(
            back.migrations().iter().map(|one| one.state).collect::<Vec<_>>(),
            [MigrationState::Done, MigrationState::Syncing]
        );
    }

    #[test]
    fn whatever_comes_between_gives_it_up_and_no_commit_comes_after() {
        let begun = start(&two(), &[(0, 9)], 1, 2).expect("they are its");
        let (slot, node) = (Slot::new(3).expect("a slot"), node_id(2));
        let reassigned = TopologyChange::SetSlotNode { slot, node, expected: Some(shard_id(1)) };
        let reassigned = after(&begun, &reassigned).expect("it is its");
        for (topology, reason) in [
            (restart(&begun, 1), AbortReason::SourceChanged),
            (restart(&begun, 2), AbortReason::TargetChanged),
            (reassigned, AbortReason::SlotsReassigned),
        ] {
            assert_eq!(last(&topology).state, MigrationState::Aborted(reason));
            assert_eq!(after(&topology, &commit(last(&begun))), Err(Rejected::MigrationAborted(reason)));
            assert_eq!(topology.broken_invariant(), None);
        }
        assert_ne!(life(&begun, node), life(&restart(&begun, 2), node));
    }

    #[test]
    fn many_that_are_quickly_committed_do_not_wait_for_their_copies() {
        let mut topology = two();
        let slot = |number: usize| u16::try_from(number).map(|number| (number, number)).expect("a slot");
        for number in 0..MAX_MIGRATIONS + 5 {
            topology = start(&topology, &[slot(number)], 1, 2).expect("the oldest copy is given up");
            topology = after(&topology, &commit(last(&topology))).expect("nothing has changed");
            assert_eq!(topology.broken_invariant(), None);
        }
        for number in 0..MAX_MIGRATIONS {
            topology = start(&topology, &[slot(MAX_MIGRATIONS + 5 + number)], 1, 2).expect("there is room");
        }
        let one_more = start(&topology, &[(16_383, 16_383)], 1, 2);
        assert_eq!(one_more, Err(Rejected::TooManyMigrations(MAX_MIGRATIONS)), "none of them is committed");
    }

    #[test]
    fn the_last_that_ended_are_remembered_and_numbers_are_not_used_twice() {
        let mut topology = two();
        let mut ids = Vec::new();
        for _ in 0..MAX_ENDED + 5 {
            topology = start(&topology, &[(0, 9)], 1, 2).expect("they are its");
            let id = last(&topology).id;
            ids.push(id);
            let abort = TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled };
            topology = after(&topology, &abort).expect("it is syncing");
        }
        assert!(ids.is_sorted_by(|a, b| a < b));
        assert_eq!(topology.migrations().len(), MAX_ENDED);
        assert_eq!(last(&topology).id, ids[MAX_ENDED + 4]);
    }

    /// Nobody removed the other copy, and keys that were deleted came back with it.
    #[test]
    fn a_slot_keeps_its_owner_while_another_shard_has_a_copy() {
        let seven = Slot::new(7).expect("a slot");
        let begun = start(&two(), &[(7, 7)], 1, 2).expect("it is its");
        let delete = TopologyChange::DelSlots { node: node_id(1), ranges: ranges(&[(7, 7)]) };
        assert_eq!(after(&begun, &delete), Err(Rejected::SlotMigrating(seven)));
        let committed = after(&begun, &commit(last(&begun))).expect("nothing has changed");
        let flush = TopologyChange::FlushSlots { node: node_id(2) };
        assert_eq!(after(&committed, &flush), Err(Rejected::SlotKept(seven)));
    }

    /// It was waited for for ever, in the place of others that could have moved.
    #[test]
    fn nothing_moves_from_or_to_a_node_that_is_declared_dead() {
        let begun = start(&two(), &[(0, 9)], 1, 2).expect("they are its");
        for node in [1, 2].map(node_id) {
            let (incarnation, state) = (life(&begun, node).incarnation, NodeState::Failed);
            let failed = after(&begun, &TopologyChange::SetState { node, incarnation, state })
                .expect("it is that life");
            check(&failed, MigrationState::Aborted(AbortReason::LinkLost), 1);
            assert_eq!(start(&failed, &[(0, 9)], 1, 2), Err(Rejected::NodeFailed(node)));
        }
    }

    /// What had come was served as it was, half of a list that had been deleted since.
    #[test]
    fn a_target_gets_a_slot_by_other_ways_only_when_it_has_dropped_what_came_in_vain() {
        let (seven, node) = (Slot::new(7).expect("a slot"), node_id(2));
        let begun = start(&two(), &[(7, 7)], 1, 2).expect("it is its");
        let id = last(&begun).id;
        let orphaned = after(&begun, &TopologyChange::Leave { node: node_id(1) }).expect("it may go");
        let held = |topology: &Topology| topology.holdings(shard_id(2))[seven.index()];
        let dropped = after(&orphaned, &TopologyChange::FinishMigration { id }).expect("it is aborted");
        assert_eq!([held(&orphaned), held(&dropped)], [Holding::Nothing, Holding::Unowned]);
        for gift in [
            TopologyChange::AddSlots { node, ranges: ranges(&[(7, 7)]) },
            TopologyChange::SetSlotNode { slot: seven, node, expected: None },
        ] {
            assert_eq!(after(&orphaned, &gift), Err(Rejected::SlotKept(seven)));
            assert!(after(&dropped, &gift).is_ok());
        }
    }
}
