//! What a write's reply promises: the cluster's settings for it, which every node reads from the topology.
//!
//! A setting that the metadata group was never told is what the node was started with, and the node tells it what was configured
//! ([`TopologyChange::share_policy`]): so a failover never changes what replies promise. A default is never stored, because it would
//! overrule the configuration of a node that starts later.

use crate::topology::{Topology, TopologyChange};

/// The setting of [`Policy::durability`].
pub const DURABILITY: &str = "cluster-durability";

/// The setting of [`Policy::min_insync`].
pub(crate) const MIN_INSYNC: &str = "cluster-min-insync";

/// When a write is answered.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// When the primary has it.
    Async,
    /// When every member of the in-sync set has it. Reads see nothing that is not there yet.
    #[default]
    Insync,
}

impl Durability {
    /// The level of that name, in any case.
    pub fn parse(word: &[u8]) -> Option<Self> {
        if word.eq_ignore_ascii_case(b"async") {
            Some(Self::Async)
        } else {
            word.eq_ignore_ascii_case(b"insync").then_some(Self::Insync)
        }
    }

    /// Its name in options and replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Async => "async",
            Self::Insync => "insync",
        }
    }
}

/// What holds for connections that do not ask for something else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// When their writes are answered.
    pub durability: Durability,
    /// How many members must have an `insync` write, the primary included.
    pub min_insync: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self { durability: Durability::default(), min_insync: 1 }
    }
}

impl Policy {
    /// What the cluster has agreed on, and otherwise this.
    #[must_use]
    pub fn agreed(self, topology: &Topology) -> Self {
        let durability = topology.setting(DURABILITY).and_then(|word| Durability::parse(word.as_bytes()));
        let min_insync = topology.setting(MIN_INSYNC).and_then(|word| word.parse().ok());
        Self {
            durability: durability.unwrap_or(self.durability),
            min_insync: min_insync.unwrap_or(self.min_insync),
        }
    }
}

impl TopologyChange {
    /// The changes that store a node's policy where the cluster has agreed on nothing.
    pub fn share_policy(topology: &Topology, policy: Policy, is_durability_configured: bool) -> Vec<Self> {
        let own = [
            (DURABILITY, is_durability_configured.then(|| policy.durability.name().to_owned())),
            (
                MIN_INSYNC,
                (policy.min_insync != Policy::default().min_insync).then(|| policy.min_insync.to_string()),
            ),
        ];
        let news = own.into_iter().filter(|(key, value)| value.is_some() && topology.setting(key).is_none());
        news.map(|(key, value)| Self::Config { key: key.to_owned(), value }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::arbitrary::{after, alone};

    #[test]
    fn what_the_cluster_agreed_on_goes_before_what_a_node_was_started_with() {
        let own = Policy { durability: Durability::Insync, min_insync: 2 };
        assert_eq!(own.agreed(&alone()), own);
        let change = TopologyChange::Config { key: DURABILITY.to_owned(), value: Some("async".to_owned()) };
        let topology = after(&alone(), &change).expect("a setting");
        assert_eq!(own.agreed(&topology), Policy { durability: Durability::Async, min_insync: 2 });
    }

    #[test]
    fn a_configured_level_is_stored_and_the_default_is_not() {
        assert_eq!(TopologyChange::share_policy(&alone(), Policy::default(), false), []);
        for durability in [Durability::Async, Durability::Insync] {
            let value = Some(durability.name().to_owned());
            assert_eq!(
                TopologyChange::share_policy(&alone(), Policy { durability, min_insync: 1 }, true),
                [TopologyChange::Config { key: DURABILITY.to_owned(), value }]
            );
        }
    }
}
