//! What an administrator has last said about following the ring, beside [`AUTOMATIC`](super::AUTOMATIC).
//!
//! Who moves slots by hand, or cancels moves, does not want the planner to undo that: it rests until there is news for the ring, which is
//! a node that joins or another weight.

use crate::topology::{Topology, TopologyChange};

/// The cluster's setting for it.
const KEY: &str = "cluster-rebalance";

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The ring is followed until it is in order.
    Once,
    /// It is not followed.
    Halt,
}

impl Order {
    /// The one in force.
    pub fn agreed(topology: &Topology) -> Option<Self> {
        [Self::Once, Self::Halt].into_iter().find(|order| topology.setting(KEY) == Some(order.word()))
    }

    /// The change that gives an order, or ends it.
    pub fn change(order: Option<Self>) -> TopologyChange {
        TopologyChange::Config { key: KEY.to_owned(), value: order.map(|order| order.word().to_owned()) }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::Halt => "halt",
        }
    }

    /// The setting that one change of a topology has made obsolete, if any.
    pub(crate) fn ended_by(before: &Topology, change: &TopologyChange) -> Option<&'static str> {
        let is_news = || {
            matches!(change, TopologyChange::Join { joiner, .. } if before.node(joiner.id).is_none())
                || matches!(change, TopologyChange::SetWeight { node, weight }
                    if before.shard_of(*node).is_some_and(|shard| shard.weight != *weight))
        };
        let is_replaced = matches!(change, TopologyChange::Config { key, .. } if key == super::AUTOMATIC);
        (is_replaced || (Self::agreed(before) == Some(Self::Halt) && is_news())).then_some(KEY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rebalance::{AUTOMATIC, Scope};
    use crate::topology::Role;
    use crate::topology::arbitrary::{after, alone, joiner, node_id};

    #[test]
    fn the_last_word_counts_until_there_is_news_for_the_ring() {
        let automatic =
            |word: &str| TopologyChange::Config { key: AUTOMATIC.to_owned(), value: Some(word.to_owned()) };
        let join = || TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher };
        let weigh = |weight| TopologyChange::SetWeight { node: node_id(1), weight };
        let [once, halt] = [Order::Once, Order::Halt].map(|order| move || Order::change(Some(order)));
        let mut topology = alone();
        for (change, scope) in [
            (once(), Scope::All),
            (weigh(50), Scope::All),
            (automatic("no"), Scope::Drained),
            (automatic("yes"), Scope::All),
            (halt(), Scope::Drained),
            (join(), Scope::All),
            (halt(), Scope::Drained),
            (join(), Scope::Drained),
            (weigh(50), Scope::Drained),
            (weigh(60), Scope::All),
            (halt(), Scope::Drained),
            (once(), Scope::All),
            (Order::change(None), Scope::All),
        ] {
            topology = after(&topology, &change).expect("it is legal");
            assert_eq!(Scope::agreed(&topology), scope, "{change:?}");
        }
    }
}
