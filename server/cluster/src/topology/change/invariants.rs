//! What no log entry may do to a shard, asserted in debug builds.
//!
//! These rules hold from any topology and for any log index, so no stored or received input can break them. The complete check,
//! [`Topology::broken_invariant`], walks all slots: decoding and the simulators run that one.

use nuthatch_proto::ids::LogIndex;

use crate::topology::{Grant, Shard, Topology, TopologyChange};

impl Topology {
    /// Asserts that those changes, applied to `before` at that index, may lead to this topology.
    pub(crate) fn debug_assert_follows(&self, before: &Self, index: LogIndex, changes: &[TopologyChange]) {
        if !cfg!(debug_assertions) {
            return;
        }
        for new in &self.shards {
            // One entry can remove a shard and found another with the same ID.
            if new.founded != index
                && let Some(old) = before.shard(new.id)
                && old != new
            {
                before.assert_transition(old, new, index, changes);
            }
        }
    }

    fn assert_transition(&self, old: &Shard, new: &Shard, index: LogIndex, changes: &[TopologyChange]) {
        assert!(new.epoch >= old.epoch, "a shard's epoch never falls");
        assert!(new.epoch > old.epoch || new.primary == old.primary, "an epoch has one primary");
        assert!(
            new.isr_version > old.isr_version || (new.isr_version == old.isr_version && new.isr == old.isr),
            "the version of an in-sync set rises with each change"
        );

        let may_be_in_sync = |member: &Grant| {
            old.isr.iter().any(|known| known.node == member.node)
                || changes.iter().any(|change| admits(change, *member))
        };
        assert!(
            new.history == index || new.isr.iter().all(may_be_in_sync),
            "a node enters the in-sync set only by catching up or on an operator's command"
        );

        // Of several changes, one may take a shard's slots or restart its new primary.
        let [change] = changes else { return };
        assert!(new.epoch == old.epoch || new.is_in_sync(new.primary), "a new primary is in sync");
        assert!(
            new.history == old.history
                || matches!(change, TopologyChange::ForceEmpty { .. })
                || self.restarts_empty()
                || !self.has_slots(old.id),
            "a shard with slots restarts empty only if an operator has allowed that"
        );
    }
}

/// Whether the change can add that node to an in-sync set.
fn admits(change: &TopologyChange, new: Grant) -> bool {
    matches!(
        change,
        TopologyChange::GrowIsr { member, .. } | TopologyChange::AcceptCopy { member, .. }
            if member.node == new.node
    )
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;
    use crate::topology::arbitrary::{copied, life, node_id, shard_id};

    /// Edits a shard whose replica 3 is not in sync, as a change that should leave it alone.
    fn check(edit: impl FnOnce(&mut Shard, Grant, LogIndex)) {
        let before = copied();
        let index = LogIndex(before.applied().0 + 1);
        let mut next = before.advanced(index);
        edit(next.shard_mut(shard_id(1)).unwrap(), life(&before, node_id(3)), index);
        next.debug_assert_follows(&before, index, &[TopologyChange::AssignByRing]);
    }

    #[test]
    #[should_panic(expected = "an epoch has one primary")]
    fn a_new_primary_in_the_same_epoch_is_caught() {
        check(|shard, replica, _| shard.primary = replica);
    }

    #[test]
    #[should_panic(expected = "enters the in-sync set only")]
    fn a_promotion_from_outside_the_in_sync_set_is_caught() {
        check(|shard, replica, index| shard.grant(replica, &[], index));
    }

    #[test]
    #[should_panic(expected = "restarts empty only")]
    fn an_empty_restart_without_a_command_is_caught() {
        check(|shard, replica, index| shard.begin_anew(index, replica, index));
    }
}
