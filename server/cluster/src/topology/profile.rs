//! The options of a member that other nodes act on: its zone, and how it may be promoted or moved.
//!
//! Each node publishes its own profile through the log, so a new metadata leader knows all of them at once.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::num::NonZeroU16;

use nuthatch_proto::ids::NodeId;

use super::{Node, Rejected, Shard, Topology};

/// A member's published options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// Its availability zone, or empty.
    pub zone: String,
    /// Among equally current replicas the lowest is promoted. 0 is promoted only by an operator.
    pub priority: u32,
    /// It is never moved to another shard automatically.
    pub pinned: bool,
    /// Its client port for TLS. A node with no plaintext port has the same number in its address.
    pub tls_port: Option<NonZeroU16>,
}

impl Profile {
    /// The longest zone name, in bytes.
    pub const MAX_ZONE: usize = 255;
    const DEFAULT_PRIORITY: u32 = 100;

    /// Whether the name fits in a line of INFO or a log.
    pub fn is_valid_zone(zone: &str) -> bool {
        zone.len() <= Self::MAX_ZONE && !zone.chars().any(char::is_control)
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self { zone: String::new(), priority: Self::DEFAULT_PRIORITY, pinned: false, tls_port: None }
    }
}

/// The failover priorities of one shard's members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Priorities(BTreeMap<NodeId, u32>);

impl Priorities {
    /// Whether the node may be promoted without an operator.
    pub fn allows(&self, node: NodeId) -> bool {
        self.rank(node).is_some()
    }

    /// A key that is greatest for the preferred member, and `None` for one that only an operator may promote.
    pub(crate) fn rank(&self, node: NodeId) -> Option<Reverse<u32>> {
        let priority = self.0.get(&node).copied().unwrap_or(Profile::DEFAULT_PRIORITY);
        (priority != 0).then_some(Reverse(priority))
    }
}

impl FromIterator<(NodeId, u32)> for Priorities {
    fn from_iter<I: IntoIterator<Item = (NodeId, u32)>>(priorities: I) -> Self {
        Self(priorities.into_iter().collect())
    }
}

impl Node {
    /// The port to name to a client, which depends on whether it came in over TLS.
    pub fn client_port(&self, tls: bool) -> u16 {
        self.profile.tls_port.filter(|_| tls).map_or(self.address.port, NonZeroU16::get)
    }
}

impl Topology {
    /// The topology to show to a client: each address has the node's [`Node::client_port`].
    pub fn with_client_ports(&self, tls: bool) -> Cow<'_, Self> {
        let mut shown = Cow::Borrowed(self);
        if self.nodes().any(|node| node.client_port(tls) != node.address.port) {
            shown.to_mut().nodes.values_mut().for_each(|node| node.address.port = node.client_port(tls));
        }
        shown
    }

    /// The failover priorities of the shard's members.
    pub fn priorities(&self, shard: &Shard) -> Priorities {
        shard.members().filter_map(|id| Some((id, self.node(id)?.profile.priority))).collect()
    }

    pub(super) fn set_profile(&mut self, id: NodeId, profile: &Profile) -> Result<(), Rejected> {
        if !Profile::is_valid_zone(&profile.zone) {
            return Err(Rejected::InvalidSetting);
        }
        self.nodes.get_mut(&id).ok_or(Rejected::UnknownNode(id))?.profile.clone_from(profile);
        Ok(())
    }
}
