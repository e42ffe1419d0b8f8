//! The gates of slots that move to another shard with their keys: shut until the metadata group has decided, and then marked, so that
//! the copy which stays behind is never served again.
//!
//! Whether a migration is committed is not decided here, nor when the copy may go: both are read from the topology.

use std::sync::Arc;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::routing::Standing;
use nuthatch_cluster::topology::{Holding, Migration, MigrationId, MigrationState, Shard, Topology};
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::slot::Slot;

use super::{Gates, State};
use crate::sys::mutation::is_broken;

impl Gates {
    /// Whether the slot is that of the shard in which this node has opened gates as the primary, and of the same epoch.
    pub(super) fn has_reigned(&self, topology: &Topology, slot: Slot) -> bool {
        let is_the_same = |shard: &Shard| self.opened == Some((shard.id, shard.epoch));
        topology.owner(slot).is_some_and(is_the_same) && !self.engine.is_passive()
    }

    /// Marks the slots that were given up here, if that topology says that they have arrived. `mine`: this node's shard.
    pub(super) fn note_ceded(&mut self, topology: &Topology, mine: Option<ShardId>) {
        for (id, slots) in &self.leaving {
            let has_arrived = |slot: &Slot| match topology.migration(*id) {
                Some(one) => matches!(one.state, MigrationState::Committed | MigrationState::Done),
                // It ended so long ago that it is forgotten. An abort would have left the slot here.
                None => topology.owner(*slot).map(|shard| shard.id) != mine,
            };
            for slot in slots.iter().flat_map(|range| range.slots()).filter(has_arrived) {
                self.states[slot.index()].ceded = true;
            }
        }
    }

    /// Marks the slots that the primary before this one gave up, and of which the shard keeps a copy.
    pub(super) fn note_inherited(&mut self, topology: &Topology, standing: &Standing) {
        let Some(shard) = topology.shard_of(standing.me()) else { return };
        for (state, holding) in self.states.iter_mut().zip(topology.holdings(shard.id)) {
            state.ceded = holding == Holding::Kept || (holding == Holding::Unowned && state.ceded);
        }
    }

    /// Shuts the gates of a migration's slots until the topology says what became of it; whether it was undecided. None while a
    /// thread has all others stand still, or a slow command has one of the slots: then not all are shut yet.
    pub(crate) fn part_with(&mut self, topology: &Topology, migration: MigrationId) -> Option<bool> {
        let Some(migration) = topology.migration(migration).filter(|known| known.is_syncing()) else {
            return Some(false);
        };
        let _turn = self.seat.try_turn()?;
        if self.leaving.iter().all(|(id, _)| *id != migration.id) {
            self.leaving.push((migration.id, migration.slots.clone()));
        }
        for slot in migration.slots.iter().flat_map(|range| range.slots()) {
            let state = &mut self.states[slot.index()];
            if !is_broken(Mutation::OpenGates) {
                self.engine.try_shut(slot).then_some(())?;
                *state = State { open: false, leaving: true, ..*state };
            }
        }
        Some(true)
    }

    /// The slots of that migration are served again although it is not decided: what a source must never do.
    pub(crate) fn take_back(
        &mut self,
        migration: MigrationId,
        topology: &Arc<Topology>,
        standing: &Standing,
    ) {
        self.forget(|id| id != migration);
        self.open_gained(topology, standing);
    }

    pub(super) fn forget_decided(&mut self, topology: &Topology) {
        self.forget(|id| topology.migration(id).is_some_and(Migration::is_syncing));
    }

    fn forget(&mut self, is_undecided: impl Fn(MigrationId) -> bool) {
        for (_, slots) in self.leaving.extract_if(.., |(id, _)| !is_undecided(*id)) {
            for slot in slots.iter().flat_map(|range| range.slots()) {
                self.states[slot.index()].leaving = false;
                self.due.push(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::migration::MAX_ENDED;
    use nuthatch_cluster::topology::{AbortReason, ProcessId, SlotRange, TopologyChange};
    use nuthatch_engine::{Engine, EngineOptions};
    use nuthatch_proto::ids::NodeId;

    use super::*;
    use crate::cluster::metadata::gates::tests::{KEYS, after, fill, publish, two_nodes};
    use crate::cluster::shard::Replication;

    #[test]
    fn a_slot_that_moves_is_shut_until_it_is_decided_and_kept_until_it_is_safe() {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        let start = |topology: &Topology, from, to| {
            let slots = vec![SlotRange::single(Slot::of_key(b"{t}"))];
            after(topology, TopologyChange::StartMigration { slots, from, to })
        };
        let (one, two) = (NodeId([1; 20]), NodeId([2; 20]));
        let last = |topology: &Topology| topology.migrations().last().expect("there is one").clone();
        publish(&mut gates, &two_nodes());
        fill(&engine);
        let (slot, count) = (Slot::of_key(b"{t}"), || engine.count_keys_in_slot(0, Slot::of_key(b"{t}")));

        let begun = start(&two_nodes(), one, two);
        let id = last(&begun).id;
        assert_eq!(gates.part_with(&begun, id), Some(true));
        publish(&mut gates, &begun);
        assert!(!engine.serves(slot), "it is not decided");
        let aborted = after(&begun, TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled });
        publish(&mut gates, &aborted);
        assert!(engine.serves(slot) && gates.part_with(&aborted, id) == Some(false) && count() == KEYS);

        let begun = start(&aborted, one, two);
        let Migration { id, from_epoch, to_epoch, .. } = last(&begun);
        assert_eq!(gates.part_with(&begun, id), Some(true));
        let committed = after(&begun, TopologyChange::CommitMigration { id, from_epoch, to_epoch });
        publish(&mut gates, &committed);
        assert_eq!((engine.serves(slot), count()), (false, KEYS));
        publish(&mut gates, &after(&committed, TopologyChange::FinishMigration { id }));
        assert_eq!((engine.serves(slot), count()), (false, 0));
    }

    /// Gates that have served keys of the slot of `{t}`, and the topology in which it is about to move to node 2.
    fn about_to_move() -> (Arc<Engine>, Gates, Topology) {
        let engine = Arc::new(Engine::new(EngineOptions { databases: 1, in_cluster: true, hash_seed: 1 }));
        let mut gates = Gates::new(Arc::clone(&engine), Arc::default(), Arc::new(Replication::new().0))
            .expect("a thread");
        publish(&mut gates, &two_nodes());
        fill(&engine);
        let begun = start(&two_nodes(), 1, 2);
        publish(&mut gates, &begun);
        (engine, gates, begun)
    }

    fn start(topology: &Topology, from: u8, to: u8) -> Topology {
        let (slots, from, to) =
            (vec![SlotRange::single(Slot::of_key(b"{t}"))], NodeId([from; 20]), NodeId([to; 20]));
        after(topology, TopologyChange::StartMigration { slots, from, to })
    }

    fn last(topology: &Topology) -> &Migration {
        topology.migrations().last().expect("one has begun")
    }

    fn commit(begun: &Topology) -> Topology {
        let &Migration { id, from_epoch, to_epoch, .. } = last(begun);
        after(begun, TopologyChange::CommitMigration { id, from_epoch, to_epoch })
    }

    #[test]
    fn a_kept_copy_is_dropped_by_who_next_sees_its_slot_without_an_owner_or_as_its_own() {
        // Who has not parted with it is the successor of the one who has.
        let sights = [(true, true), (true, false), (false, true)];
        for ((parts, sees_commit), comes_back) in
            sights.into_iter().flat_map(|one| [(one, false), (one, true)])
        {
            let (engine, mut gates, begun) = about_to_move();
            let (slot, id, committed) = (Slot::of_key(b"{t}"), last(&begun).id, commit(&begun));
            if parts {
                assert_eq!(gates.part_with(&begun, id), Some(true));
            }
            if sees_commit {
                engine.set_passive(!parts);
                publish(&mut gates, &committed);
                // Who takes over sees no new topology for it.
                engine.set_passive(false);
                let standing = Standing::new(&committed, NodeId([1; 20]), ProcessId([1; 16]), false);
                gates.open_gained(&Arc::new(committed.clone()), &standing);
            }
            assert_eq!(engine.count_keys_in_slot(0, slot), KEYS);
            let ranges = vec![SlotRange::single(slot)];
            let finished = after(&committed, TopologyChange::FinishMigration { id });
            let mut next =
                after(&finished, TopologyChange::DelSlots { node: NodeId([2; 20]), ranges: ranges.clone() });
            if comes_back {
                next = after(&next, TopologyChange::AddSlots { node: NodeId([1; 20]), ranges });
            }
            publish(&mut gates, &next);
            let found = (engine.count_keys_in_slot(0, slot), engine.serves(slot));
            assert_eq!(found, (0, comes_back), "{parts} {sees_commit} {comes_back}");
        }
    }

    #[test]
    fn what_moves_back_is_not_taken_for_the_kept_copy() {
        let (engine, mut gates, begun) = about_to_move();
        assert_eq!(gates.part_with(&begun, last(&begun).id), Some(true));
        let committed = commit(&begun);
        let back = start(&committed, 2, 1);
        // What lies in the slot stands for what the migration has brought.
        for topology in [&committed, &back, &commit(&back)] {
            publish(&mut gates, topology);
        }
        let slot = Slot::of_key(b"{t}");
        assert_eq!((engine.count_keys_in_slot(0, slot), engine.serves(slot)), (KEYS, true));
    }

    /// The topology in which the slot that has moved has no owner any more.
    fn abandon(committed: &Topology) -> Topology {
        let finished = after(committed, TopologyChange::FinishMigration { id: last(committed).id });
        let ranges = vec![SlotRange::single(Slot::of_key(b"{t}"))];
        after(&finished, TopologyChange::DelSlots { node: NodeId([2; 20]), ranges })
    }

    #[test]
    fn so_it_is_by_who_takes_over_when_the_slot_has_no_owner_any_more() {
        let (engine, mut gates, begun) = about_to_move();
        let committed = commit(&begun);
        engine.set_passive(true);
        publish(&mut gates, &committed);
        publish(&mut gates, &abandon(&committed));
        assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(b"{t}")), KEYS, "a copy changes as it is told");
        engine.set_passive(false);
        publish(&mut gates, &abandon(&committed));
        assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(b"{t}")), 0);
    }

    #[test]
    fn the_owner_tells_what_became_of_a_migration_that_is_forgotten() {
        let abort = |begun: &Topology| {
            after(
                begun,
                TopologyChange::AbortMigration { id: last(begun).id, reason: AbortReason::Cancelled },
            )
        };
        for (has_moved, keys) in [(true, 0), (false, KEYS)] {
            let (engine, mut gates, begun) = about_to_move();
            let id = last(&begun).id;
            assert_eq!(gates.part_with(&begun, id), Some(true));
            let mut topology = if has_moved { abandon(&commit(&begun)) } else { abort(&begun) };
            let finish = |topology: &Topology| {
                after(topology, TopologyChange::FinishMigration { id: last(topology).id })
            };
            for number in 0..=MAX_ENDED as u16 {
                let slots = vec![SlotRange::from_numbers(number, number).expect("a slot")];
                let (from, to) = (NodeId([1; 20]), NodeId([2; 20]));
                topology =
                    finish(&commit(&after(&topology, TopologyChange::StartMigration { slots, from, to })));
            }
            assert_eq!(topology.migration(id), None);
            publish(&mut gates, &topology);
            assert_eq!(engine.count_keys_in_slot(0, Slot::of_key(b"{t}")), keys);
        }
    }
}
