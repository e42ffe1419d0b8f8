//! What an administrator has last said about following the ring, beside [`AUTOMATIC`](super::AUTOMATIC).
//!
//! Who moves slots by hand, or cancels moves, does not want the planner to undo that: it rests until there is news for the ring, which is
//! a new shard or another weight.

use nuthatch_proto::ids::LogIndex;

use crate::topology::{Topology, TopologyChange, property};

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The ring is followed until it is in order.
    Once,
    /// It is not followed until a shard that was founded after that entry could take slots. A node that comes to copy another has
    /// a shard of its own for a moment only.
    Halt(LogIndex),
}

impl Order {
    /// The one in force.
    pub fn agreed(topology: &Topology) -> Option<Self> {
        let Self::Halt(index) = property::rebalance_order(topology)? else { return Some(Self::Once) };
        super::takers(topology).all(|shard| shard.founded <= index).then_some(Self::Halt(index))
    }

    /// Whether a change ends the order in force.
    pub(crate) fn is_ended_by(before: &Topology, change: &TopologyChange) -> bool {
        let is_weighed = matches!(change, TopologyChange::SetWeight { node, weight }
            if before.shard_of(*node).is_some_and(|shard| shard.weight != *weight));
        let is_replaced = matches!(change, TopologyChange::Config { key, .. } if key == super::AUTOMATIC);
        is_replaced || (is_weighed && Self::agreed(before) != Some(Self::Once))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rebalance::{AUTOMATIC, Scope};
    use crate::topology::arbitrary::{after, alone, joiner, node_id, restart};
    use crate::topology::{Property, Role};

    #[test]
    fn the_last_word_counts_until_there_is_news_for_the_ring() {
        let automatic =
            |word: &str| TopologyChange::Config { key: AUTOMATIC.to_owned(), value: Some(word.to_owned()) };
        let join = |number| TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        let weigh = |weight| TopologyChange::SetWeight { node: node_id(1), weight };
        let once = || TopologyChange::Set(Property::RebalanceOrder(Some(Order::Once)));
        let mut topology = alone();
        // None is a halt.
        for (change, scope) in [
            (Some(once()), Scope::All),
            (Some(weigh(50)), Scope::All),
            (Some(automatic("no")), Scope::Drained),
            (Some(automatic("yes")), Scope::All),
            (None, Scope::Drained),
            (Some(join(2)), Scope::All),
            (None, Scope::Drained),
            (Some(join(3)), Scope::All),
            (Some(TopologyChange::Replicate { node: node_id(3), primary: node_id(1) }), Scope::Drained),
            (Some(weigh(50)), Scope::Drained),
            (Some(weigh(60)), Scope::All),
            (None, Scope::Drained),
            (Some(once()), Scope::All),
            (Some(TopologyChange::Set(Property::RebalanceOrder(None))), Scope::All),
        ] {
            let change = change.unwrap_or_else(|| {
                TopologyChange::Set(Property::RebalanceOrder(Some(Order::Halt(topology.applied()))))
            });
            topology = after(&topology, &change).expect("it is legal");
            assert_eq!(Scope::agreed(&topology), scope, "{change:?}");
        }
    }

    #[test]
    fn neither_a_restart_nor_a_witness_is_news() {
        let automatic = TopologyChange::Config { key: AUTOMATIC.to_owned(), value: Some("yes".to_owned()) };
        let join = |number| TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        let all = |topology: &Topology, changes: &[TopologyChange]| {
            changes
                .iter()
                .try_fold(topology.clone(), |so, change| after(&so, change))
                .expect("they are legal")
        };
        let two = all(&alone(), &[automatic, join(2)]);
        let halted =
            all(&two, &[TopologyChange::Set(Property::RebalanceOrder(Some(Order::Halt(two.applied()))))]);
        assert_eq!(Scope::agreed(&restart(&halted, 2)), Scope::Drained);
        let witness = TopologyChange::SetWitness { node: node_id(3), witness: true };
        assert_eq!(Scope::agreed(&all(&halted, &[join(3), witness])), Scope::Drained);
    }
}
