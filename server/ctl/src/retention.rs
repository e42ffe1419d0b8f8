//! Compares the settings that decide which keys survive, between the nodes that take writes and those that may take over.
//!
//! It compares effects, not spellings: limits are in bytes and summed over the primaries, and a database without a policy has
//! `maxmemory-policy`. A setting that a node does not tell is not compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use indicatif::HumanBytes;

use crate::survey::{Cluster, Node};

const LIMIT: &str = "database-maxmemory";
const RESERVED: &str = "database-reserved-memory";
const POLICY: &str = "database-maxmemory-policy";
const DURABILITY: [&str; 7] = [
    "appendonly",
    "appendfsync",
    "save",
    "cluster-durability",
    "cluster-min-insync",
    "cluster-restart-empty",
    "cluster-writes-when-cut-off",
];
const UNLIMITED: u64 = u64::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Topic {
    Databases,
    Maxmemory,
    /// Policies, and the rules of databases.
    Eviction,
    Durability,
}

/// A setting that the successor has otherwise.
#[derive(Debug)]
pub(crate) struct Difference {
    pub(crate) topic: Topic,
    /// Whether a takeover can lose keys, or the standby, without any failure.
    pub(crate) is_lossy: bool,
    name: String,
    /// The present one, then the successor's.
    values: [String; 2],
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is {} instead of {}", self.name, self.values[1], self.values[0])
    }
}

/// The memory rules of one node.
struct Rules<'a> {
    /// Or `memory-limit`, if that is lower.
    maxmemory: u64,
    policy: &'a str,
    /// By option and database.
    databases: BTreeMap<(&'static str, usize), &'a str>,
}

impl<'a> Rules<'a> {
    fn of(node: &'a Node, has_config: bool) -> Option<Self> {
        let mut databases = BTreeMap::new();
        for option in [LIMIT, RESERVED, POLICY].into_iter().filter(|_| has_config) {
            let mut words = node.config.get(option).unwrap_or_default().split(' ');
            while let Some((db, value)) = words.next().zip(words.next()) {
                databases.insert((option, db.parse().ok()?), value);
            }
        }
        Some(Self {
            maxmemory: node.memory_limit().unwrap_or(0),
            policy: node.info.get("maxmemory_policy")?,
            databases,
        })
    }

    fn bytes(&self, option: &'static str, db: Option<usize>) -> u64 {
        let value = self.get(option, db).unwrap_or("0");
        match value.strip_suffix('%') {
            Some(percent) => self.maxmemory.saturating_mul(percent.parse().unwrap_or(0)) / 100,
            None => value.parse().unwrap_or(0),
        }
    }

    /// A database of `None` stands for those that no option names.
    fn get(&self, option: &'static str, db: Option<usize>) -> Option<&'a str> {
        self.databases.get(&(option, db?)).copied()
    }

    fn policy(&self, db: Option<usize>) -> &'a str {
        self.get(POLICY, db).unwrap_or(self.policy)
    }

    fn evictable(&self, db: Option<usize>) -> Evictable {
        match self.policy(db) {
            _ if self.maxmemory == 0 && self.bytes(LIMIT, db) == 0 => Evictable::None,
            "noeviction" => Evictable::None,
            policy if policy.starts_with("volatile") => Evictable::Expiring,
            _ => Evictable::All,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evictable {
    None,
    Expiring,
    All,
}

fn limit(bytes: u64) -> u64 {
    if bytes == 0 { UNLIMITED } else { bytes }
}

/// Rounds, so that shares of one total are equal whatever the number of shards.
fn size(bytes: u64) -> String {
    if bytes == UNLIMITED { "unlimited".to_owned() } else { HumanBytes(bytes).to_string() }
}

fn distinct<'a>(values: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(BTreeSet::from_iter(values).iter().map(|value| format!("'{value}'"))).join(" or ")
}

#[derive(Default)]
struct Comparison(Vec<Difference>);

impl Comparison {
    fn add(&mut self, topic: Topic, name: &str, values: [String; 2], is_lossy: bool) {
        if values[0] != values[1] {
            self.0.push(Difference { topic, is_lossy, name: name.to_owned(), values });
        }
    }

    fn memory(&mut self, sides: [&[Rules<'_>]; 2], overflows: bool) {
        let total = |bytes: &dyn Fn(&Rules<'_>) -> u64| {
            sides.map(|side| side.iter().map(bytes).fold(0, u64::saturating_add))
        };
        let named =
            sides.into_iter().flatten().flat_map(|rules| rules.databases.keys()).map(|(_, db)| Some(*db));
        let mut any_evicts = false;
        for db in BTreeSet::from_iter(named.chain([None])) {
            let name = |option| {
                db.map_or("`maxmemory-policy`".to_owned(), |db| format!("`{option}` of database {db}"))
            };
            let [before, after] = sides.map(|side| side.iter().map(|rules| rules.evictable(db)).max());
            let policies = sides.map(|side| distinct(side.iter().map(|rules| rules.policy(db))));
            self.add(Topic::Eviction, &name(POLICY), policies, after > before);
            let evicts = after > Some(Evictable::None);
            any_evicts |= evicts;
            let limits = total(&|rules| limit(rules.bytes(LIMIT, db)));
            let reserved = total(&|rules| rules.bytes(RESERVED, db));
            for (option, bytes) in [(LIMIT, limits), (RESERVED, reserved)] {
                self.add(Topic::Eviction, &name(option), bytes.map(size), evicts && bytes[1] < bytes[0]);
            }
        }
        let bytes = total(&|rules| limit(rules.maxmemory));
        self.add(
            Topic::Maxmemory,
            "the memory limit",
            bytes.map(size),
            any_evicts && bytes[1] < bytes[0] && overflows,
        );
    }

    fn durability(&mut self, sides: [&[&Node]; 2]) {
        let all_log = sides.into_iter().flatten().all(|node| node.config.is("appendonly", "yes"));
        let irrelevant = if all_log { "save" } else { "appendfsync" };
        for option in DURABILITY.into_iter().filter(|option| *option != irrelevant) {
            let values = sides.map(|side| distinct(side.iter().filter_map(|node| node.config.get(option))));
            if !values.iter().any(String::is_empty) {
                self.add(Topic::Durability, &format!("`{option}`"), values, false);
            }
        }
    }
}

/// The sum of the node's `database-reserved-memory`.
pub(crate) fn reserved(node: &Node) -> u64 {
    let Some(rules) = Rules::of(node, true) else { return 0 };
    let reserving = rules.databases.keys().filter(|(option, _)| *option == RESERVED);
    reserving.map(|&(option, db)| rules.bytes(option, Some(db))).fold(0, u64::saturating_add)
}

/// Whether the node has answered CONFIG GET.
pub(crate) fn is_known(node: &Node) -> bool {
    node.config.get("appendonly").is_some()
}

/// What changes if the `successors` take over from the `present` nodes.
pub(crate) fn of_nodes(present: &[&Node], successors: &[&Node]) -> Vec<Difference> {
    let mut comparison = Comparison::default();
    let sides = [present, successors];
    let has_config = sides.into_iter().flatten().all(|node| is_known(node));
    let rules =
        sides.map(|side| side.iter().map(|node| Rules::of(node, has_config)).collect::<Option<Vec<_>>>());
    if let [Some(before), Some(after)] = &rules {
        let overflows = successors
            .iter()
            .any(|node| node.data_limit().is_some_and(|limit| node.data_bytes() > Some(limit)));
        comparison.memory([before, after], overflows);
    }
    comparison.durability(sides);
    comparison.0
}

/// What changes if the standby becomes the active cluster.
pub(crate) fn of_clusters(active: &Cluster, standby: &Cluster) -> Vec<Difference> {
    let [present, successors] =
        [active, standby].map(|side| Vec::from_iter(side.owners().map(|shard| &shard.primary)));
    let mut comparison = Comparison(of_nodes(&present, &successors));
    if let [Some(before), Some(after)] = [active, standby].map(Cluster::databases) {
        // A write to a database that one side lacks stops the link to it.
        comparison.add(
            Topic::Databases,
            "the number of databases",
            [before, after].map(|count| count.to_string()),
            true,
        );
    }
    comparison.0
}

/// As part of a sentence; `None` if there are none.
pub(crate) fn list<'a>(differences: impl Iterator<Item = &'a Difference>) -> Option<String> {
    differences.map(Difference::to_string).reduce(|list, next| list + "; " + &next)
}

#[cfg(test)]
mod tests {
    use nuthatch_client::Frame;

    use super::*;

    fn node(fields: &str) -> Node {
        let common =
            "maxmemory:1000,used_memory:600,maxmemory_policy:allkeys-lru,appendonly:no,appendfsync:no";
        let mut node = Node::default();
        node.info.add(&Frame::bulk(format!("{common},{fields}").replace(',', "\n")));
        node.config = node.info.clone();
        node
    }

    #[test]
    fn a_difference_is_lossy_if_the_successor_evicts_keys_that_are_kept_now() {
        for (present, successor, expected) in [
            ("database-maxmemory:1 50%", "database-maxmemory:1 500", &[][..]),
            ("database-maxmemory-policy:1 allkeys-lru", "", &[]),
            ("appendfsync:always", "", &[]),
            ("appendonly:yes", "", &[false]),
            ("appendonly:yes,appendfsync:always", "appendonly:yes", &[false]),
            ("", "maxmemory:700", &[false]),
            ("", "maxmemory:500", &[true]),
            ("", "memory_limit:700,mem_data:550,mem_data_limit:500", &[true]),
            ("", "memory_limit:700,mem_data:450,mem_data_limit:500", &[false]),
            ("", "maxmemory_policy:allkeys-lfu", &[false]),
            ("maxmemory_policy:volatile-lru", "", &[true]),
            ("maxmemory_policy:noeviction", "maxmemory:0", &[false, false]),
            ("database-maxmemory-policy:0 noeviction", "", &[true]),
            ("", "database-maxmemory-policy:0 noeviction", &[false]),
            ("", "database-maxmemory:2 100", &[true]),
            ("database-maxmemory:2 100", "", &[false]),
            ("database-reserved-memory:2 100", "", &[true]),
        ] {
            let found = of_nodes(&[&node(present)], &[&node(successor)]);
            assert_eq!(
                Vec::from_iter(found.iter().map(|found| found.is_lossy)),
                expected,
                "{present} | {successor}"
            );
        }
    }

    #[test]
    fn limits_are_summed_and_unknown_rules_are_skipped() {
        let whole = node("database-maxmemory:1 200");
        let half = node("maxmemory:500,database-maxmemory:1 20%");
        assert!(of_nodes(&[&whole], &[&half, &half]).is_empty());
        let without_config = Node { info: node("").info, ..Node::default() };
        assert!(of_nodes(&[&whole], &[&without_config]).is_empty());
    }
}
