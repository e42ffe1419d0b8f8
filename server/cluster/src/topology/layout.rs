//! Whether the slots may be spread over shards, and how many databases clients may use.
//!
//! Both are settings. In the single layout one shard owns all slots or none has any, and no
//! slot migrates, so a request may name any keys. The number of databases rises to what every member has.

use nuthatch_proto::slot::SLOT_COUNT;

use super::{Migration, Rejected, Topology};
use crate::topology::property;

/// The setting that holds the layout.
pub const LAYOUT: &str = "cluster-layout";
/// The setting that holds the number of databases, for the cluster and for each member that has more.
pub const DATABASES: &str = "cluster-databases";

/// How a cluster holds its keys.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// In any number of shards, as Redis Cluster does.
    #[default]
    Sharded,
    /// In one replicated shard that behaves as a standalone server.
    Single,
}

impl Layout {
    /// The value of `cluster-layout`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sharded => "sharded",
            Self::Single => "single",
        }
    }

    /// The layout of that name.
    pub fn parse(name: &str) -> Option<Self> {
        [Self::Sharded, Self::Single].into_iter().find(|layout| layout.name() == name)
    }
}

impl Topology {
    /// How the cluster holds its keys.
    pub fn layout(&self) -> Layout {
        self.setting(LAYOUT).and_then(Layout::parse).unwrap_or_default()
    }

    /// How many databases clients may use.
    pub fn databases(&self) -> usize {
        self.setting(DATABASES).and_then(|count| count.parse().ok()).unwrap_or(1).max(1)
    }

    pub(super) fn raise_databases(&mut self) {
        let least = self
            .nodes()
            .try_fold(usize::MAX, |least, node| Some(least.min(property::member_databases(self, node.id)?)));
        if let Some(count) = least.filter(|&count| count > self.databases()) {
            // While the settings are full, the next change tries again.
            let _ = self.set_config(DATABASES, Some(&count.to_string()));
        }
    }

    /// The error for a proposal that would lead to this topology, if the layout forbids it.
    pub(super) fn check_layout(&self) -> Result<(), Rejected> {
        let is_split = || {
            let is_whole = self.assigned() == usize::from(SLOT_COUNT) && self.ranges().len() == 1;
            (self.assigned() > 0 && !is_whole) || self.migrations.iter().any(Migration::is_syncing)
        };
        if self.layout() == Layout::Single && is_split() {
            return Err(Rejected::SplitSingleLayout);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::LogIndex;
    use nuthatch_proto::slot::Slot;

    use super::super::arbitrary::{after, copied, joiner, node_id};
    use super::super::{Outcome, ProposalId, Role, SlotRange};
    use super::*;
    use crate::topology::{Property, Proposal, TopologyChange};

    fn is_accepted(topology: &Topology, change: &TopologyChange) -> bool {
        let proposal =
            Proposal { id: ProposalId { node: node_id(1), seq: 1 }, changes: vec![change.clone()] };
        matches!(topology.apply_proposal(LogIndex(100), &proposal).1, Outcome::Applied(_))
    }

    #[test]
    fn the_single_layout_and_split_slots_exclude_each_other() {
        let join = TopologyChange::Join { joiner: joiner(4, Vec::new()), role: Role::Watcher };
        let sharded = after(&copied(), &join).unwrap();
        let make_single = TopologyChange::Config { key: LAYOUT.to_owned(), value: Some("single".to_owned()) };
        assert!(is_accepted(&sharded, &make_single));
        let single = after(&sharded, &make_single).unwrap();
        let slot = Slot::of_key(b"key");
        let slots = vec![SlotRange::new(slot, slot).unwrap()];
        for split in [
            TopologyChange::DelSlots { node: node_id(1), ranges: slots.clone() },
            TopologyChange::SetSlotNode {
                slot,
                node: node_id(4),
                expected: single.owner(slot).map(|shard| shard.id),
            },
            TopologyChange::StartMigration { slots, from: node_id(1), to: node_id(4) },
        ] {
            assert!(!is_accepted(&single, &split), "{split:?}");
            assert!(!is_accepted(&after(&sharded, &split).unwrap(), &make_single), "{split:?}");
        }
    }

    #[test]
    fn the_databases_rise_to_what_every_member_has() {
        let mut topology = copied();
        for (node, count, agreed) in [(1, 16, 1), (2, 8, 1), (3, 4, 4), (3, 2, 4)] {
            let change = Property::MemberDatabases(node_id(node), Some(count)).into();
            topology = after(&topology, &change).unwrap();
            assert_eq!(topology.databases(), agreed);
        }
        let topology = after(&topology, &TopologyChange::Leave { node: node_id(3) }).unwrap();
        assert_eq!((topology.databases(), property::member_databases(&topology, node_id(3))), (8, None));
    }
}
