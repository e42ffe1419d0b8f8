//! How the members' configuration becomes a cluster-wide option.
//!
//! Each member publishes the values that it was given. When all members that can hold data give the same one, the cluster
//! stores it if it has none, or if they gave another one before. So a rolling restart applies an edit, one odd node
//! changes nothing, and a CONFIG SET outlasts restarts with unchanged files.

use nuthatch_proto::ids::NodeId;
use nuthatch_proto::slot::SLOT_COUNT;

use super::Topology;
use super::change::MAX_VALUE;
use crate::rebalance::AUTOMATIC;
use crate::topology::{Property, TopologyChange, property};

impl TopologyChange {
    /// Publishes the value that a member's configuration gives a cluster-wide option. One that is too long counts as none.
    pub fn configured(node: NodeId, option: &str, value: Option<&str>) -> Self {
        let value = value.filter(|value| value.len() <= MAX_VALUE).map(str::to_owned);
        Self::Set(Property::Configured(node, option.to_owned(), value))
    }

    /// Marks a value as copied from the cluster to the members' files, so that it never undoes a later CONFIG SET.
    pub fn rewritten(option: &str, value: &str) -> Self {
        Self::Set(Property::Unanimous(option.to_owned(), value.to_owned()))
    }
}

impl Topology {
    /// Runs after every proposal.
    pub(super) fn adopt_configured_options(&mut self) {
        for (option, value) in self.newly_unanimous() {
            let is_edit = property::unanimous(self, &option).is_some();
            // A new cluster starts to rebalance only after a delay, in which tools attach replicas.
            let is_first = self.setting(&option).is_none() && option != AUTOMATIC;
            let unanimous = Property::Unanimous(option.clone(), value.clone());
            if self.set_property(&unanimous).is_ok() && (is_edit || is_first) {
                let mut draft = self.clone();
                if draft.set_config(&option, Some(&value)).is_ok() && draft.check_layout().is_ok() {
                    *self = draft;
                }
            }
        }
    }

    fn newly_unanimous(&self) -> Vec<(String, String)> {
        let members = || self.nodes().filter(|node| !node.witness).map(|node| node.id);
        let Some(first) = members().next() else { return Vec::new() };
        property::configured_options(self, first)
            .filter(|&(option, value)| {
                property::unanimous(self, option) != Some(value)
                    && self.assigned() == usize::from(SLOT_COUNT)
                    && members().all(|member| self.configured(member, option) == Some(value))
            })
            .map(|(option, value)| (option.to_owned(), value.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::LogIndex;
    use nuthatch_proto::slot::Slot;

    use super::super::arbitrary::{copied, joiner, node_id};
    use super::super::{LAYOUT, Layout, Role};
    use super::*;
    use crate::replication::durability::MIN_INSYNC;

    fn commit(topology: &mut Topology, changes: &[TopologyChange]) {
        *topology = topology.apply_all(LogIndex(topology.applied().0 + 1), changes).expect("valid changes");
    }

    fn configure(node: u8, value: &str) -> TopologyChange {
        TopologyChange::configured(node_id(node), MIN_INSYNC, Some(value).filter(|value| !value.is_empty()))
    }

    fn set(value: &str) -> TopologyChange {
        TopologyChange::Config { key: MIN_INSYNC.to_owned(), value: Some(value.to_owned()) }
    }

    #[test]
    fn a_value_applies_when_all_members_have_changed_to_it() {
        let mut topology = copied();
        let all = |value| [1, 2, 3].map(|node| configure(node, value)).to_vec();
        for (changes, stored) in [
            (vec![configure(1, "2"), configure(2, "2")], None),
            (vec![configure(3, "2")], Some("2")),
            (vec![set("5")], Some("5")),
            (vec![configure(1, "3")], Some("5")),
            (all("2"), Some("5")),
            (all("3"), Some("3")),
            (all(""), Some("3")),
            (vec![configure(1, "4"), configure(2, "4")], Some("3")),
            (vec![TopologyChange::Leave { node: node_id(3) }], Some("4")),
            (vec![set("6"), configure(1, "6"), TopologyChange::rewritten(MIN_INSYNC, "6")], Some("6")),
            (vec![set("7"), configure(2, "6")], Some("7")),
        ] {
            commit(&mut topology, &changes);
            assert_eq!(topology.setting(MIN_INSYNC), stored, "{changes:?}");
        }
    }

    #[test]
    fn the_first_configured_values_keep_the_stored_one() {
        let mut topology = copied();
        commit(&mut topology, &[set("3")]);
        commit(&mut topology, &[1, 2, 3].map(|node| configure(node, "2")));
        assert_eq!(topology.setting(MIN_INSYNC), Some("3"));
    }

    #[test]
    fn the_layout_changes_only_if_the_slots_allow_it() {
        for expected in [Layout::Single, Layout::Sharded] {
            let mut topology = copied();
            commit(
                &mut topology,
                &[TopologyChange::Join { joiner: joiner(4, Vec::new()), role: Role::Watcher }],
            );
            if expected == Layout::Sharded {
                let slot = Slot::of_key(b"key");
                let expected = topology.owner(slot).map(|shard| shard.id);
                commit(&mut topology, &[TopologyChange::SetSlotNode { slot, node: node_id(4), expected }]);
            }
            commit(
                &mut topology,
                &[1, 2, 3, 4].map(|node| TopologyChange::configured(node_id(node), LAYOUT, Some("single"))),
            );
            assert_eq!(topology.layout(), expected);
        }
    }
}
