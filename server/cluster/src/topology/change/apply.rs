//! Makes one change to a draft of the topology.

use nuthatch_proto::ids::LogIndex;

use super::replication::Seen;
use crate::rebalance::Order;
use crate::topology::{Property, Rejected, Topology, TopologyChange};

impl Topology {
    /// The topology after the change at that log index, or why it is refused.
    pub fn apply(&self, index: LogIndex, change: &TopologyChange) -> Result<Self, Rejected> {
        let mut draft = self.advanced(index);
        draft.perform(index, change)?;
        draft.note_changes(self, index);
        draft.debug_assert_follows(self, index, std::slice::from_ref(change));
        Ok(draft)
    }

    /// What each change would come to if those before it that can be applied were. Nothing is changed: this is how a
    /// transaction learns which of its commands fail, as Redis lets commands of EXEC fail one by one.
    pub fn rehearse<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a TopologyChange>,
    ) -> Vec<Result<(), Rejected>> {
        // All of them would be one entry, the next: new lives and migrations are called by its index.
        let index = LogIndex(self.applied().0 + 1);
        let mut draft = self.clone();
        let mut outcome = |change| {
            draft = draft.apply(index, change)?;
            Ok(())
        };
        changes.into_iter().map(&mut outcome).collect()
    }

    /// Whether the change is already as good as made: applying it succeeds and alters nothing.
    pub fn satisfies(&self, change: &TopologyChange) -> bool {
        // redis-cli asks every node for every slot that it moves, and a copy of the topology is large then.
        if let TopologyChange::SetSlotNode { slot, node, .. } = *change {
            return self
                .shard_for_slots(node)
                .is_ok_and(|shard| self.owner(slot).is_some_and(|owner| owner.id == shard));
        }
        let mut draft = self.clone();
        draft.perform(self.applied(), change).is_ok() && draft.looks_like(self)
    }

    /// Makes the change to a draft, which is thrown away if this fails half-way.
    pub(crate) fn perform(&mut self, index: LogIndex, change: &TopologyChange) -> Result<(), Rejected> {
        let ends_order = Order::is_ended_by(self, change);
        self.make(index, change)?;
        if ends_order {
            self.set_property(&Property::RebalanceOrder(None))?;
        }
        self.review_recoveries(index);
        self.review_migrations();
        self.raise_databases();
        Ok(())
    }

    fn make(&mut self, index: LogIndex, change: &TopologyChange) -> Result<(), Rejected> {
        match change {
            TopologyChange::Register { node, storage, process, address } => {
                self.register(index, *node, *storage, *process, address, None)
            }
            TopologyChange::RegisterWithCopy { node, storage, process, address, copy } => {
                self.register(index, *node, *storage, *process, address, Some(*copy))
            }
            TopologyChange::Join { joiner, role } => self.join(index, joiner, *role),
            TopologyChange::JoinProxy { joiner } => self.join_proxy(index, joiner),
            TopologyChange::Forget { node, by } => self.forget(index, *node, *by),
            TopologyChange::Leave { node } => self.leave(index, *node),
            TopologyChange::AddSlots { node, ranges } => self.add_slots(index, *node, ranges),
            TopologyChange::DelSlots { node, ranges } => self.del_slots(index, *node, ranges),
            TopologyChange::FlushSlots { node } => self.flush_slots(index, *node),
            TopologyChange::SetSlotNode { slot, node, expected } => {
                self.set_slot_node(index, *slot, *node, *expected)
            }
            TopologyChange::AssignByRing => self.assign_by_ring(index),
            TopologyChange::SetRole { node, role } => self.set_role(*node, *role),
            TopologyChange::SetState { node, incarnation, state } => {
                self.set_state(*node, *incarnation, *state)
            }
            TopologyChange::RaiseVersion { to, supporters } => self.raise_version(*to, supporters),
            TopologyChange::SetProfile { node, profile } => self.set_profile(*node, profile),
            TopologyChange::SetUsers { updates } => self.set_users(index, updates),
            TopologyChange::SetLibraries { expected, updates } => {
                self.set_libraries(index, *expected, updates)
            }
            TopologyChange::SetScripts { flush, texts } => {
                self.set_scripts(*flush, texts);
                Ok(())
            }
            TopologyChange::Set(property) => self.set_property(property),
            TopologyChange::Config { key, value } => self.set_config(key, value.as_deref()),
            TopologyChange::Replicate { node, primary } => self.replicate(index, *node, *primary),
            &TopologyChange::ShrinkIsr { shard, epoch, isr_version, by, out } => {
                self.shrink_isr(&Seen { shard, epoch, isr_version, by }, out)
            }
            &TopologyChange::GrowIsr { shard, epoch, isr_version, by, member } => {
                self.grow_isr(&Seen { shard, epoch, isr_version, by }, member)
            }
            TopologyChange::Promote { shard, epoch, primary, fenced } => {
                self.promote(index, *shard, *epoch, *primary, fenced)
            }
            TopologyChange::ForceEmpty { shard, node } => self.force_empty(index, *shard, *node),
            &TopologyChange::AcceptCopy { shard, epoch, member } => {
                self.accept_copy(index, shard, epoch, member)
            }
            TopologyChange::SetWitness { node, witness } => self.set_witness(*node, *witness),
            TopologyChange::StartMigration { slots, from, to } => {
                self.start_migration(index, slots, *from, *to)
            }
            &TopologyChange::CommitMigration { id, from_epoch, to_epoch } => {
                self.commit_migration(index, id, from_epoch, to_epoch)
            }
            &TopologyChange::AbortMigration { id, reason } => self.abort_migration(id, reason),
            &TopologyChange::FinishMigration { id } => self.finish_migration(id),
            &TopologyChange::SetWeight { node, weight } => self.set_weight(node, weight),
            &TopologyChange::Drain { node } => self.drain(node),
        }
    }

    /// Notes the index as one that changed something, if it did.
    pub(crate) fn note_changes(&mut self, before: &Self, index: LogIndex) {
        if !self.looks_like(before) {
            self.changed = index.max(self.changed);
        }
    }

    pub(crate) fn looks_like(&self, other: &Self) -> bool {
        self.nodes == other.nodes
            && self.proxy_nodes == other.proxy_nodes
            && self.version == other.version
            && self.shards == other.shards
            && self.slots == other.slots
            && self.settings == other.settings
            && self.users == other.users
            && self.libraries.revision == other.libraries.revision
            && self.scripts == other.scripts
            && self.tombstones == other.tombstones
            && self.migrations == other.migrations
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nuthatch_proto::ids::Incarnation;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::topology::arbitrary::{alone, any_change, any_step, any_topology, joiner, node_id};
    use crate::topology::proposal::{OUTCOMES_PER_NODE, Outcome};
    use crate::topology::{Grant, NodeState, Role, Shard};

    /// What may never fall, node by node, while they stay.
    fn risen(before: &Topology, after: &Topology) -> bool {
        let lives = before.nodes().all(|old| {
            after
                .node(old.id)
                .is_none_or(|new| new.incarnation >= old.incarnation || new.raft_id != old.raft_id)
        });
        lives && before.applied() <= after.applied() && before.changed() <= after.changed()
    }

    /// How a shard may come out of one change: the first rule that is broken, in words.
    fn broken_rule(
        before: &Topology,
        old: &Shard,
        new: &Shard,
        change: &TopologyChange,
    ) -> Option<&'static str> {
        let is_forced = matches!(change, TopologyChange::ForceEmpty { .. });
        let nothing_to_lose =
            !before.has_slots(old.id) || (before.restarts_empty() && old.primary.node == new.primary.node);
        let grown = |member: &Grant| matches!(change, TopologyChange::GrowIsr { member: grown, .. } if grown == member);
        let was_in_sync = |member: &Grant| old.is_in_sync(*member) || grown(member);
        let begins_anew = new.history != old.history;
        let same_copies = new.isr == old.isr && new.replicas == old.replicas;
        [
            (new.epoch >= old.epoch, "epochs rise"),
            (new.isr_version >= old.isr_version, "versions of in-sync sets rise"),
            (new.history >= old.history, "histories follow each other"),
            (same_copies || new.isr_version > old.isr_version, "what changes copies changes the version"),
            (new.primary == old.primary || new.epoch > old.epoch, "an epoch has one primary"),
            (begins_anew || new.isr.iter().all(was_in_sync), "nobody is in sync who has not caught up"),
            (
                !begins_anew || is_forced || nothing_to_lose,
                "what holds data begins from nothing by force only",
            ),
            (!begins_anew || new.isr == [new.primary], "nobody else is in sync with nothing"),
            (
                old.state == new.state || !new.is_offline() || !nothing_to_lose,
                "what has nothing to lose goes on",
            ),
        ]
        .into_iter()
        .find_map(|(holds, rule)| (!holds).then_some(rule))
    }

    #[test]
    fn a_rehearsal_is_of_the_next_entry() {
        let topology = alone().advanced(LogIndex(3));
        let join = TopologyChange::Join { joiner: joiner(4, Vec::new()), role: Role::Voter };
        let seen_at = |index| {
            let (node, incarnation) = (node_id(4), Incarnation(index));
            let state = TopologyChange::SetState { node, incarnation, state: NodeState::Active };
            topology
                .rehearse(&[join.clone(), state])
                .into_iter()
                .map(|verdict| verdict.is_ok())
                .collect::<Vec<_>>()
        };
        assert_eq!((seen_at(3), seen_at(4)), (vec![true, false], vec![true, true]));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn any_list_of_changes_keeps_the_rules_of_shards(steps in vec(any_step(), 0..80)) {
            let mut topology = alone();
            for step in &steps {
                for change in step.proposal(&topology).changes {
                    let index = LogIndex(topology.applied().0 + 1);
                    let Ok(next) = topology.apply(index, &change) else { continue };
                    prop_assert_eq!(next.broken_invariant(), None, "{:?}", change);
                    for old in topology.shards() {
                        let rule = next.shard(old.id).and_then(|new| broken_rule(&topology, old, new, &change));
                        prop_assert_eq!(rule, None, "{:?} did that to {:?}", change, old);
                    }
                    topology = next;
                }
            }
        }

        #[test]
        fn any_list_of_proposals_keeps_the_invariants(steps in vec(any_step(), 0..60)) {
            let mut topology = alone();
            for (index, step) in (2..).map(LogIndex).zip(&steps) {
                let proposal = &step.proposal(&topology);
                let (next, outcome) = topology.apply_proposal(index, proposal);
                prop_assert_eq!(next.broken_invariant(), None);
                prop_assert!(risen(&topology, &next), "{:?}", proposal);
                prop_assert_eq!(next.applied(), index);
                let epochs: BTreeSet<_> = next.shards().iter().map(Shard::shown_epoch).collect();
                prop_assert_eq!(epochs.len(), next.shards().len(), "two shards show one epoch");
                prop_assert!(next.outcomes.0.values().all(|remembered| remembered.len() <= OUTCOMES_PER_NODE));
                if let Outcome::Rejected { error, .. } = &outcome {
                    prop_assert!(next.looks_like(&topology), "a refusal changes nothing");
                    prop_assert!(matches!(error.split_once(' '), Some(("ERR" | "TRYAGAIN", _))), "{}", error);
                }
                // The same entry gives the same value on every node, and once more in the log it changes nothing.
                prop_assert_eq!((&next, &outcome), {
                    let (again, outcome) = topology.apply_proposal(index, proposal);
                    (&again.clone(), &outcome.clone())
                });
                if next.outcome(proposal.id).is_some() {
                    let (repeated, second) = next.apply_proposal(LogIndex(index.0 + 1), proposal);
                    prop_assert_eq!(&second, &outcome);
                    prop_assert!(repeated.looks_like(&next));
                }
                topology = next;
            }
        }

        #[test]
        fn what_satisfies_a_change_is_what_it_does_not_alter(topology in any_topology(), change in any_change()) {
            let index = LogIndex(topology.applied().0 + 1);
            let applied = topology.apply(index, &change);
            if topology.satisfies(&change) {
                prop_assert_eq!(applied.map(|next| next.changed()), Ok(topology.changed()));
            } else if let Ok(next) = applied {
                prop_assert_eq!(next.changed(), index);
            }
        }

        #[test]
        fn a_rehearsal_tells_each_command_apart(topology in any_topology(), changes in vec(any_change(), 0..5)) {
            let verdicts = topology.rehearse(&changes);
            let legal: Vec<_> =
                changes.iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_ok()).map(|(c, _)| c.clone()).collect();
            let index = LogIndex(topology.applied().0 + 1);
            prop_assert!(topology.apply_all(index, &legal).is_ok());
        }
    }
}
