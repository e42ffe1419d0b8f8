//! Properties as settings: the names and texts under which they are stored and sent.
//!
//! A setting decodes to a property only if that encodes to the same text. Any other stays a `Config` change, so every
//! release stores the same bytes. The rules for a property's name hold for such a change too.

pub(crate) mod read;

use nuthatch_proto::ids::{Epoch, LogIndex, NodeId, ShardId};

use super::{Property, Seeds};
use crate::intent::RECENT_REMOVALS;
use crate::placement::MACHINE;
use crate::rebalance::Order;
use crate::standby::frame::SEEDS_MAX;
use crate::standby::pair::{PAIR, Pair, SEEDS};
use crate::topology::change::MAX_VALUE;
use crate::topology::ports::PortKind;
use crate::topology::{ClusterVersion, DATABASES, MemberKeys, Rejected, Topology, TopologyChange};

const HISTORY: &str = "standby-history";
const REVISION: &str = "intent-revision";
const ORDER: &str = "cluster-rebalance";
const IMPORT: &str = "import";
const PARTIAL_IMPORT: &str = "import-part";
const CONFIGURED: &str = "configured";
const SHARED: &str = "shared";
const REPLACED: &str = "replaced-values";
const MEMBER_KEYS: &str = "member-keys";
const SEARCH_INDEX: &str = "search-index";
const SEARCH_CONDITION: &str = "search-condition";
const ROLLED_BACK: &str = "metadata-rolled-back";
const REGISTER: &str = "debug-metadata";
const BARRIER: &str = "barrier";

const MEMBER: &str = "member";
const REMOVING: &str = "removing";
const FORMER_TIMEOUT: &str = "failover-timeout before";

const SHARD: &str = "shard";
const DISSOLVING: &str = "dissolving";
const FORMER_WEIGHT: &str = "former-weight";
const HANDOVERS: &str = "handovers";
const RECOVERED: &str = "recovered";
const IMPORTED: &str = "imported-replid";

pub(crate) fn member_key(node: NodeId, name: &str) -> String {
    format!("{MEMBER} {node} {name}")
}

fn shard_key(shard: ShardId, name: &str) -> String {
    format!("{SHARD} {shard} {name}")
}

fn configured_key(option: &str) -> String {
    format!("{CONFIGURED} {option}")
}

fn port_name(kind: PortKind) -> &'static str {
    match kind {
        PortKind::Sentinel => "sentinel-port",
        PortKind::TlsSentinel => "tls-sentinel-port",
        PortKind::Proxy => "proxy-port",
        PortKind::TlsProxy => "tls-proxy-port",
    }
}

fn after<'a>(prefix: &str, key: &'a str) -> Option<&'a str> {
    key.strip_prefix(prefix)?.strip_prefix(' ')
}

/// Whether it describes one member, shard or shared option. These settings have a limit of their own.
pub(crate) fn is_scoped(key: &str) -> bool {
    after(MEMBER, key).or(after(SHARD, key)).or(after(SHARED, key)).or(after(REPLACED, key)).is_some()
}

/// Whether it defines a search index. These settings have limits of their own too.
pub(crate) fn is_search_index(key: &str) -> bool {
    after(SEARCH_INDEX, key).is_some()
}

pub(crate) fn is_search_condition(key: &str) -> bool {
    after(SEARCH_CONDITION, key).is_some()
}

/// The setting's name, and its value unless it is removed.
pub(crate) fn encode(property: &Property) -> (String, Option<String>) {
    fn text(value: &Option<impl ToString>) -> Option<String> {
        value.as_ref().map(ToString::to_string)
    }
    let flag = |is_set: &bool| is_set.then(|| "yes".to_owned());
    match property {
        Property::Pair(pair) => (PAIR.to_owned(), Some(pair.to_string())),
        Property::StandbySeeds(seeds) => (SEEDS.to_owned(), text(seeds)),
        Property::StandbyHistory(id) => (HISTORY.to_owned(), Some(id.to_string())),
        Property::IntentRevision(revision) => (REVISION.to_owned(), Some(revision.to_string())),
        Property::Removing(node, is_set) => (member_key(*node, REMOVING), flag(is_set)),
        Property::Dissolving(shard, is_set) => (shard_key(*shard, DISSOLVING), flag(is_set)),
        Property::FormerWeight(shard, weight) => (shard_key(*shard, FORMER_WEIGHT), text(weight)),
        Property::RecentRemovals(nodes) => {
            (RECENT_REMOVALS.to_owned(), (!nodes.is_empty()).then(|| nodes.join(" ")))
        }
        Property::RebalanceOrder(order) => (ORDER.to_owned(), order.map(order_text)),
        Property::ImportSource(shard, source) => {
            (format!("{IMPORT} {shard}"), source.as_ref().map(|(host, port)| format!("{host} {port}")))
        }
        Property::PartialImport(shard, index, is_set) => {
            (format!("{PARTIAL_IMPORT} {shard} {index}"), flag(is_set))
        }
        Property::ImportedReplid(shard, replid) => (shard_key(*shard, IMPORTED), replid.clone()),
        Property::Handovers(shard, from, to) => {
            (shard_key(*shard, HANDOVERS), Some(format!("{} {}", from.0, to.0)))
        }
        Property::Recovered(shard, epoch) => (shard_key(*shard, RECOVERED), Some(epoch.0.to_string())),
        Property::Port(node, kind, port) => (member_key(*node, port_name(*kind)), text(port)),
        Property::Machine(node, machine) => (member_key(*node, MACHINE), machine.clone()),
        Property::MemberDatabases(node, count) => (member_key(*node, DATABASES), text(count)),
        Property::FormerTimeout(node, index, ms) => {
            (member_key(*node, &format!("{FORMER_TIMEOUT} {index}")), text(ms))
        }
        Property::Configured(node, option, value) => {
            (member_key(*node, &configured_key(option)), value.clone())
        }
        Property::Unanimous(option, value) => (configured_key(option), Some(value.clone())),
        Property::SharedOption(option, value) => {
            (format!("{SHARED} {option}"), value.as_ref().map(|(index, value)| format!("{index} {value}")))
        }
        Property::ReplacedValues(option, index, digests) => {
            let digests: String = digests.iter().map(|digest| format!(" {digest}")).collect();
            (format!("{REPLACED} {option}"), Some(format!("{index}{digests}")))
        }
        Property::MemberKeys(keys) => (MEMBER_KEYS.to_owned(), Some(keys.encode())),
        Property::SearchIndex(db, name, definition) => {
            (format!("{SEARCH_INDEX} {db} {name}"), definition.clone())
        }
        Property::SearchCondition(db, name, definition) => {
            (format!("{SEARCH_CONDITION} {db} {name}"), Some(definition.clone()))
        }
        Property::RolledBack(index) => (ROLLED_BACK.to_owned(), text(index)),
        Property::DebugRegister(value) => (REGISTER.to_owned(), Some(value.clone())),
        Property::Barrier => (BARRIER.to_owned(), None),
    }
}

/// The change that a setting stands for.
pub(crate) fn decode(key: String, value: Option<String>) -> TopologyChange {
    let setting = (key, value);
    match parse(&setting.0, setting.1.as_deref()).filter(|property| encode(property) == setting) {
        Some(property) => TopologyChange::Set(property),
        None => TopologyChange::Config { key: setting.0, value: setting.1 },
    }
}

fn parse(key: &str, value: Option<&str>) -> Option<Property> {
    let (first, rest) = key.split_once(' ').unwrap_or((key, ""));
    let (id, name) = rest.split_once(' ').unwrap_or((rest, ""));
    Some(match (first, name) {
        (PAIR, _) => Property::Pair(Pair::parse(value?)?),
        (SEEDS, _) => Property::StandbySeeds(value.map(seeds).map(|(is_tls, all)| Seeds::new(is_tls, &all))),
        (HISTORY, _) => Property::StandbyHistory(number(value)?),
        (REVISION, _) => Property::IntentRevision(number(value)?),
        (RECENT_REMOVALS, _) => Property::RecentRemovals(words(value)),
        (ORDER, _) => Property::RebalanceOrder(value.map(order)),
        (IMPORT, _) => Property::ImportSource(id.parse().ok()?, value.and_then(source)),
        (PARTIAL_IMPORT, _) => Property::PartialImport(id.parse().ok()?, log_index(name)?, value.is_some()),
        (CONFIGURED, _) => Property::Unanimous(rest.to_owned(), value?.to_owned()),
        (SHARED, _) => Property::SharedOption(
            rest.to_owned(),
            value.and_then(indexed).map(|(index, value)| (index, value.to_owned())),
        ),
        (REPLACED, _) => {
            let (index, digests) = indexed(value?)?;
            Property::ReplacedValues(rest.to_owned(), index, numbers(digests))
        }
        (MEMBER_KEYS, _) => Property::MemberKeys(MemberKeys::decode(value?)?),
        (SEARCH_INDEX, _) => {
            Property::SearchIndex(id.parse().ok()?, name.to_owned(), value.map(str::to_owned))
        }
        (SEARCH_CONDITION, _) => {
            Property::SearchCondition(id.parse().ok()?, name.to_owned(), value?.to_owned())
        }
        (ROLLED_BACK, _) => Property::RolledBack(value.and_then(log_index)),
        (REGISTER, _) => Property::DebugRegister(value?.to_owned()),
        (BARRIER, _) => Property::Barrier,
        (SHARD, DISSOLVING) => Property::Dissolving(id.parse().ok()?, value.is_some()),
        (SHARD, FORMER_WEIGHT) => Property::FormerWeight(id.parse().ok()?, number(value)),
        (SHARD, IMPORTED) => Property::ImportedReplid(id.parse().ok()?, value.map(str::to_owned)),
        (SHARD, HANDOVERS) => {
            let (from, to) = epochs(value?)?;
            Property::Handovers(id.parse().ok()?, from, to)
        }
        (SHARD, RECOVERED) => Property::Recovered(id.parse().ok()?, Epoch(number(value)?)),
        (MEMBER, _) => parse_of_member(id.parse().ok()?, name, value)?,
        _ => return None,
    })
}

fn numbers(text: &str) -> Vec<u64> {
    text.split(' ').filter_map(|word| word.parse().ok()).collect()
}

fn parse_of_member(node: NodeId, name: &str, value: Option<&str>) -> Option<Property> {
    if let Some(option) = after(CONFIGURED, name) {
        return Some(Property::Configured(node, option.to_owned(), value.map(str::to_owned)));
    }
    if let Some(index) = after(FORMER_TIMEOUT, name) {
        return Some(Property::FormerTimeout(node, log_index(index)?, number(value)));
    }
    Some(match name {
        REMOVING => Property::Removing(node, value.is_some()),
        MACHINE => Property::Machine(node, value.map(str::to_owned)),
        DATABASES => Property::MemberDatabases(node, number(value)),
        _ => {
            let kind = PortKind::ALL.into_iter().find(|kind| port_name(*kind) == name)?;
            Property::Port(node, kind, number(value))
        }
    })
}

fn number<T: std::str::FromStr>(value: Option<&str>) -> Option<T> {
    value?.parse().ok()
}

fn epochs(text: &str) -> Option<(Epoch, Epoch)> {
    let (from, to) = text.split_once(' ')?;
    Some((Epoch(from.parse().ok()?), Epoch(to.parse().ok()?)))
}

fn log_index(text: &str) -> Option<LogIndex> {
    text.parse().ok().map(LogIndex)
}

fn indexed(text: &str) -> Option<(LogIndex, &str)> {
    let (index, value) = text.split_once(' ')?;
    Some((log_index(index)?, value))
}

// The splits are bounded, because a peer's value is parsed before its length is checked.
fn words(value: Option<&str>) -> Vec<String> {
    value.unwrap_or_default().split_whitespace().take(MAX_VALUE).map(str::to_owned).collect()
}

fn seeds(text: &str) -> (bool, Vec<&str>) {
    let mut words = text.split(' ');
    (words.next() == Some("tls"), words.take(SEEDS_MAX + 1).collect())
}

fn source(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(' ')?;
    Some((host.to_owned(), port.parse().ok()?))
}

fn order(text: &str) -> Order {
    log_index(text).map_or(Order::Once, Order::Halt)
}

fn order_text(order: Order) -> String {
    match order {
        Order::Once => "once".to_owned(),
        Order::Halt(index) => index.to_string(),
    }
}

impl TopologyChange {
    /// The pair that it sets; `Some(None)` for a malformed one.
    pub(crate) fn new_pair(&self) -> Option<Option<Pair>> {
        if let Self::Set(Property::Pair(pair)) = self {
            return Some(Some(*pair).filter(Pair::is_valid));
        }
        let Self::Config { key, value } = self else { return None };
        (key == PAIR).then(|| value.as_deref().and_then(Pair::parse))
    }

    pub(crate) fn sets_intent_revision(&self) -> bool {
        matches!(self, Self::Set(Property::IntentRevision(_)))
            || matches!(self, Self::Config { key, .. } if key == REVISION)
    }

    pub(crate) fn sets_search_index(&self) -> bool {
        matches!(self, Self::Set(Property::SearchIndex(..)))
            || matches!(self, Self::Config { key, .. } if is_search_index(key))
    }

    pub(crate) fn starts_import(&self) -> bool {
        matches!(self, Self::Set(Property::ImportSource(_, Some(_))))
            || matches!(self, Self::Config { key, value: Some(_) } if after(IMPORT, key).is_some())
    }
}

impl Topology {
    pub(in crate::topology) fn set_property(&mut self, property: &Property) -> Result<(), Rejected> {
        let (key, value) = encode(property);
        self.set_config(&key, value.as_deref())
    }

    /// Refuses changes of search indexes that were computed from other definitions than the present ones.
    pub(in crate::topology) fn check_search_indexes(
        &self,
        changes: &[TopologyChange],
    ) -> Result<(), Rejected> {
        let stored = |db: &usize, name: &str| self.setting(&format!("{SEARCH_INDEX} {db} {name}"));
        let mut checked = None;
        for change in changes {
            if let TopologyChange::Set(Property::SearchCondition(db, name, expected)) = change {
                if stored(db, name) != Some(expected.as_str()) {
                    return Err(Rejected::IndexChanged);
                }
                checked = Some((db, name));
            } else if let TopologyChange::Set(Property::SearchIndex(db, name, Some(_))) = change
                && checked != Some((db, name))
                && stored(db, name).is_some()
            {
                return Err(Rejected::IndexExists);
            }
        }
        Ok(())
    }

    /// Stores [`Property::Recovered`]. It cannot be refused, because it does not count against the limit of settings.
    pub(in crate::topology) fn set_recovered(&mut self, shard: ShardId, epoch: Epoch) {
        // Old entries are replayed, and all voters must reach the same state.
        if self.version() >= ClusterVersion::V5
            && let (key, Some(value)) = encode(&Property::Recovered(shard, epoch))
        {
            self.settings.insert(key, value);
        }
    }

    pub(in crate::topology) fn remove_member_settings(&mut self, node: NodeId) {
        let prefix = member_key(node, "");
        self.settings.retain(|key, _| !key.starts_with(&prefix));
    }

    pub(in crate::topology) fn remove_shard_settings(&mut self, shard: ShardId) {
        let prefix = shard_key(shard, "");
        self.settings.retain(|key, _| !key.starts_with(&prefix));
    }
}
