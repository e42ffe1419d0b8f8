//! What the cluster agrees on besides members, slots and options: standby roles, drains, imports and more.
//!
//! A [`Property`] is a new value, and this module's functions read the present ones. Only `codec` knows how they are stored.

pub(crate) mod codec;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::NonZeroU16;

use nuthatch_proto::ids::{Epoch, LogIndex, NodeId, ShardId};

pub use self::codec::read::*;
use super::MemberKeys;
use super::ports::PortKind;
use crate::rebalance::Order;
use crate::standby::pair::Pair;
use crate::topology::TopologyChange;

/// A property with its new value. `None` and `false` remove it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Property {
    /// The cluster's role towards its peer. Refused unless its revision is the next one.
    Pair(Pair),
    /// How the peer is reached.
    StandbySeeds(Option<Seeds>),
    /// The ID of the history that read tokens must name.
    StandbyHistory(u64),
    /// Orders drains, removals and changes to a part of a shared option. Refused unless it is the next number.
    IntentRevision(u64),
    /// Whether a member is to be forgotten once its shard can do without it.
    Removing(NodeId, bool),
    /// Whether a drained shard's members are removed, or become replicas elsewhere, once it is empty.
    Dissolving(ShardId, bool),
    /// The weight that a shard had before it was drained.
    FormerWeight(ShardId, Option<u32>),
    /// Removed nodes as clients are told them (`id,host:port,hostname`), newest first.
    RecentRemovals(Vec<String>),
    /// What an operator has last said about rebalancing.
    RebalanceOrder(Option<Order>),
    /// The host and port of the Redis that a shard imports from.
    ImportSource(ShardId, Option<(String, u16)>),
    /// Whether the transfer that a shard began at that index is incomplete.
    PartialImport(ShardId, LogIndex, bool),
    /// The replication ID of the history that a shard has imported.
    ImportedReplid(ShardId, Option<String>),
    /// The shard got from the first of these epochs to the second by planned failovers alone, which lose no write.
    Handovers(ShardId, Epoch, Epoch),
    /// The shard's last epoch that began from disk or by force, and so may lack committed writes.
    Recovered(ShardId, Epoch),
    /// One of a member's Sentinel and proxy ports.
    Port(NodeId, PortKind, Option<NonZeroU16>),
    /// The machine that a member runs on.
    Machine(NodeId, Option<String>),
    /// How many databases a member has, if that is more than the cluster uses.
    MemberDatabases(NodeId, Option<usize>),
    /// The failover timeout in milliseconds that a member may owe from before the change at that index.
    FormerTimeout(NodeId, LogIndex, Option<u64>),
    /// A cluster-wide option, and the value that a member's configuration gives it.
    Configured(NodeId, String, Option<String>),
    /// A cluster-wide option, and the last value that all members' configurations gave it.
    Unanimous(String, String),
    /// An option that was set on a proxy port: the proposer's log index, and the value. The index shows a member that skips
    /// topologies that a value was changed and changed back.
    SharedOption(String, Option<(LogIndex, String)>),
    /// Digests of the values in the members' files that the [`Self::SharedOption`] of that index has replaced (cluster version 9).
    ReplacedValues(String, LogIndex, Vec<u64>),
    /// What members prove their membership with, once the first key has been replaced (cluster version 9).
    MemberKeys(MemberKeys),
    /// A search index: its database, its encoded name, and its encoded definition. It may also be an alias. Refused if it would
    /// replace another, unless it follows a [`Self::SearchCondition`] on that name.
    SearchIndex(usize, String, Option<String>),
    /// Is not stored. Its proposal is refused unless that [`Self::SearchIndex`] has this definition.
    SearchCondition(usize, String, String),
    /// The index that a lost metadata log had reached.
    RolledBack(Option<LogIndex>),
    /// The register of DEBUG METADATA.
    DebugRegister(String),
    /// Has no value. A node commits it to catch up with the log.
    Barrier,
}

impl From<Property> for TopologyChange {
    fn from(property: Property) -> Self {
        Self::Set(property)
    }
}

/// Some nodes of the peer. `Display` gives the form of CLUSTER STANDBY, which is also stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seeds {
    is_tls: bool,
    addresses: Vec<String>,
}

impl Seeds {
    /// Each address is `host:port`.
    pub fn new(is_tls: bool, addresses: &[&str]) -> Self {
        Self { is_tls, addresses: addresses.iter().map(|&address| address.to_owned()).collect() }
    }
}

impl fmt::Display for Seeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_tls { "tls" } else { "tcp" })?;
        self.addresses.iter().try_for_each(|address| write!(f, " {address}"))
    }
}
