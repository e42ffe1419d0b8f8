//! The present values of properties. A malformed setting counts as absent.

use std::num::NonZeroU16;

use super::*;

/// The settings whose names start with `prefix`, without it.
fn below(topology: &Topology, prefix: String) -> impl Iterator<Item = (&str, &str)> {
    let from = topology.settings.range(prefix.clone()..);
    from.map_while(move |(key, value)| Some((key.strip_prefix(&prefix)?, value.as_str())))
}

impl Topology {
    /// This cluster's role towards its peer.
    pub fn pair(&self) -> Pair {
        self.setting(PAIR).and_then(Pair::parse).unwrap_or_default()
    }

    /// Whether an operator has asked to remove this member.
    pub fn is_being_removed(&self, node: NodeId) -> bool {
        self.setting(&member_key(node, REMOVING)).is_some()
    }

    pub(crate) fn is_dissolving(&self, shard: ShardId) -> bool {
        self.setting(&shard_key(shard, DISSOLVING)).is_some()
    }

    /// The value that a member's configuration gives a cluster-wide option.
    pub fn configured(&self, node: NodeId, option: &str) -> Option<&str> {
        self.setting(&member_key(node, &configured_key(option)))
    }
}

/// Whether the peer is reached by TLS, and the addresses of its nodes.
pub fn standby_seeds(topology: &Topology) -> Option<(bool, Vec<&str>)> {
    topology.setting(SEEDS).map(seeds)
}

pub(crate) fn standby_history(topology: &Topology) -> Option<u64> {
    number(topology.setting(HISTORY))
}

/// The last [`IntentRevision`](crate::topology::Property::IntentRevision), or 0.
pub fn intent_revision(topology: &Topology) -> u64 {
    number(topology.setting(REVISION)).unwrap_or(0)
}

pub(crate) fn former_weight(topology: &Topology, shard: ShardId) -> Option<u32> {
    number(topology.setting(&shard_key(shard, FORMER_WEIGHT)))
}

/// Removed nodes, newest first.
pub fn recent_removals(topology: &Topology) -> Vec<String> {
    words(topology.setting(RECENT_REMOVALS))
}

pub(crate) fn rebalance_order(topology: &Topology) -> Option<Order> {
    topology.setting(ORDER).map(order)
}

/// The host and port that a shard imports from.
pub fn import_source(topology: &Topology, shard: ShardId) -> Option<(String, u16)> {
    source(topology.setting(&format!("{IMPORT} {shard}"))?)
}

pub(crate) fn has_imports(topology: &Topology) -> bool {
    below(topology, format!("{IMPORT} ")).next().is_some()
}

/// The indexes at which a shard's incomplete transfers began.
pub fn partial_imports(topology: &Topology, shard: ShardId) -> impl Iterator<Item = LogIndex> {
    below(topology, format!("{PARTIAL_IMPORT} {shard} ")).filter_map(|(index, _)| log_index(index))
}

/// The history that the shard's keys belong to, unless an operator has allowed replacing them.
pub fn imported_replid(topology: &Topology, shard: ShardId) -> Option<&str> {
    topology.setting(&shard_key(shard, IMPORTED))
}

/// The earliest epoch from which only planned failovers have led the shard to `epoch`.
pub fn lossless_since(topology: &Topology, shard: ShardId, epoch: Epoch) -> Epoch {
    let handovers = topology.setting(&shard_key(shard, HANDOVERS)).and_then(epochs);
    handovers.filter(|&(_, to)| to == epoch).map_or(epoch, |(from, _)| from)
}

/// The shard's last epoch that began from disk or by force, or 0.
pub(crate) fn recovered_in(topology: &Topology, shard: ShardId) -> Epoch {
    Epoch(number(topology.setting(&shard_key(shard, super::RECOVERED))).unwrap_or(0))
}

pub(crate) fn port(topology: &Topology, node: NodeId, kind: PortKind) -> Option<NonZeroU16> {
    number(topology.setting(&member_key(node, port_name(kind))))
}

/// The machine that a member has published.
pub fn machine(topology: &Topology, node: NodeId) -> Option<&str> {
    topology.setting(&member_key(node, MACHINE))
}

/// The number of databases that a member has published.
pub fn member_databases(topology: &Topology, node: NodeId) -> Option<usize> {
    number(topology.setting(&member_key(node, DATABASES)))
}

pub(crate) fn former_timeouts(
    topology: &Topology,
    node: NodeId,
) -> impl Iterator<Item = (LogIndex, Option<u64>)> {
    below(topology, member_key(node, &format!("{FORMER_TIMEOUT} ")))
        .filter_map(|(index, ms)| Some((log_index(index)?, ms.parse().ok())))
}

pub(crate) fn configured_options(topology: &Topology, node: NodeId) -> impl Iterator<Item = (&str, &str)> {
    below(topology, member_key(node, &configured_key("")))
}

pub(crate) fn unanimous<'a>(topology: &'a Topology, option: &str) -> Option<&'a str> {
    topology.setting(&configured_key(option))
}

/// The options that were set on proxy ports, each with its proposer's index and its value.
pub fn shared_options(topology: &Topology) -> impl Iterator<Item = (&str, (LogIndex, &str))> {
    below(topology, format!("{SHARED} ")).filter_map(|(option, text)| Some((option, indexed(text)?)))
}

/// The value of one such option.
pub fn shared_option<'a>(topology: &'a Topology, option: &str) -> Option<&'a str> {
    Some(indexed(topology.setting(&format!("{SHARED} {option}"))?)?.1)
}

/// The [`Property::ReplacedValues`] of the shared option that was set at `index`. Empty if they are unknown.
pub fn replaced_values(topology: &Topology, option: &str, index: LogIndex) -> Vec<u64> {
    let stored = topology.setting(&format!("{REPLACED} {option}")).and_then(indexed);
    stored.filter(|(own, _)| *own == index).map_or_else(Vec::new, |(_, digests)| numbers(digests))
}

/// `None` while the members use their first key, [`Topology::origin`].
pub fn member_keys(topology: &Topology) -> Option<MemberKeys> {
    MemberKeys::decode(topology.setting(MEMBER_KEYS)?)
}

/// The search indexes, each with its database and its encoded definition.
pub fn search_indexes(topology: &Topology) -> impl Iterator<Item = (usize, &str)> {
    let all = below(topology, format!("{SEARCH_INDEX} "));
    all.filter_map(|(key, definition)| Some((key.split_once(' ')?.0.parse().ok()?, definition)))
}

/// The index that a lost metadata log had reached, until an operator dismisses the warning.
pub fn rolled_back(topology: &Topology) -> Option<LogIndex> {
    log_index(topology.setting(ROLLED_BACK)?)
}

/// The register of DEBUG METADATA.
pub fn debug_register(topology: &Topology) -> Option<&str> {
    topology.setting(REGISTER)
}

/// Whether the property is stored with exactly this value.
pub fn is_stored(topology: &Topology, property: &Property) -> bool {
    let (key, value) = encode(property);
    topology.setting(&key) == value.as_deref()
}
