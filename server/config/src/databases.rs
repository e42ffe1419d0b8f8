//! The memory limits, reservations and eviction policies of databases.

use std::collections::BTreeMap;

use nuthatch_engine::{Engine, Eviction, Uses};

use crate::error::{ConfigError, SetError};
use crate::kind::Kind;
use crate::memory::{ProcessMemory, SystemMemory};
use crate::values::Values;
use crate::{Config, options};

const LIMIT: &str = "database-maxmemory";
const RESERVED: &str = "database-reserved-memory";
const POLICY: &str = "database-maxmemory-policy";

/// How many keys are counted at once when accounting is turned on. The node counts the rest in the background.
const FIRST_COUNT: usize = 100_000;

/// Each key group is a label of several metrics.
const KEY_GROUPS_MAX: usize = 64;

/// The rules of one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseRules {
    /// `database-maxmemory` in bytes; 0 for none.
    pub limit: u64,
    /// `database-reserved-memory` in bytes.
    pub reserved: u64,
    /// The name of its policy.
    pub policy: String,
    /// How its keys are chosen for eviction; none if they are not.
    pub eviction: Option<Eviction>,
    /// Whether an option names it.
    pub is_named: bool,
    uses: Uses,
}

/// The rules of all databases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryRules {
    /// Every database, or none if no option names any.
    pub databases: Vec<DatabaseRules>,
    /// The sum of the reservations.
    pub reserved: u64,
    pub(crate) default: DatabaseRules,
    compresses: bool,
    pub(crate) process: ProcessMemory,
    key_groups: Vec<String>,
}

impl MemoryRules {
    /// The patterns of `key-groups`.
    pub fn key_groups(&self) -> &[String] {
        &self.key_groups
    }

    /// The eviction policies in use.
    pub fn evictions(&self) -> impl Iterator<Item = Eviction> {
        self.in_use().filter_map(|rules| rules.eviction)
    }

    pub(crate) fn in_use(&self) -> impl Iterator<Item = &DatabaseRules> {
        let default = self.databases.is_empty().then_some(&self.default);
        self.databases.iter().chain(default)
    }

    /// Has an engine keep the counters and the history that these rules need.
    pub fn apply_to(&self, engine: &Engine) {
        for db in 0..engine.databases() {
            let rules = self.databases.get(db).unwrap_or(&self.default);
            engine.track_uses(db, rules.uses);
        }
        engine.set_compression(self.compresses);
        engine.set_accounting(!self.databases.is_empty());
        engine.count_memory(FIRST_COUNT);
    }

    /// The eviction policy of a database, or with `None` that of `maxmemory-policy`.
    #[inline]
    pub fn policy(&self, db: Option<usize>) -> Option<Eviction> {
        db.and_then(|db| self.databases.get(db)).unwrap_or(&self.default).eviction
    }

    /// The options that concern the whole process.
    pub fn process(&self) -> ProcessMemory {
        self.process
    }

    /// Says so if the reservations exceed `memory-limit`. Release 0.1.4 accepted that, so it does not prevent a start.
    pub fn reservation_warning(&self) -> Option<String> {
        let excess = self.excess_reserved();
        (excess > 0).then(|| {
            format!("the sum of 'database-reserved-memory' exceeds 'memory-limit' by {excess} bytes")
        })
    }

    fn excess_reserved(&self) -> u64 {
        self.process.limit.bytes(SystemMemory::read()).map_or(0, |limit| self.reserved.saturating_sub(limit))
    }
}

/// A later pair replaces an earlier one for the same database.
fn pairs(text: &str) -> Result<BTreeMap<usize, &str>, String> {
    let (mut words, mut pairs) = (text.split_ascii_whitespace(), BTreeMap::new());
    while let Some(db) = words.next() {
        let (db, value) = db
            .parse()
            .ok()
            .zip(words.next())
            .ok_or("argument must be pairs of a database number and a value")?;
        pairs.insert(db, value);
    }
    Ok(pairs)
}

pub(crate) fn normalize(text: &str, kind: Kind) -> Result<String, String> {
    let pair = |(db, value)| kind.normalize(value, "").map(|value| format!("{db} {value}"));
    Ok(pairs(text)?.into_iter().map(pair).collect::<Result<Vec<_>, _>>()?.join(" "))
}

impl Values {
    pub(crate) fn memory_rules(&self) -> Result<MemoryRules, ConfigError> {
        let conflict = |name, reason| Err(ConfigError::Conflict { name, reason });
        let count_option = if self.is_sharded() { "cluster-databases" } else { "databases" };
        let (count, maxmemory): (usize, _) = (self.number(count_option), self.maxmemory()?);
        let (default, mut databases) = (self.with_policy(self.text("maxmemory-policy")), Vec::new());
        for name in [POLICY, LIMIT, RESERVED] {
            for (db, value) in pairs(self.text(name)).unwrap_or_default() {
                databases.resize(count, default.clone());
                let Some(rules) = databases.get_mut(db) else {
                    return conflict(
                        name,
                        format!("there is no database {db}, because '{count_option}' is {count}"),
                    );
                };
                let bytes = match value.strip_suffix('%') {
                    Some(percent) => {
                        let process = || self.process_memory().limit.bytes(SystemMemory::read());
                        let Some(whole) = Some(maxmemory).filter(|&bytes| bytes > 0).or_else(process) else {
                            return conflict(
                                name,
                                format!(
                                    "database {db} has a percentage, but neither 'maxmemory' nor 'memory-limit' is set"
                                ),
                            );
                        };
                        whole.saturating_mul(percent.parse().unwrap_or(0)) / 100
                    }
                    None => value.parse().unwrap_or(0),
                };
                for (other, bound) in [(LIMIT, rules.limit), ("maxmemory", maxmemory)] {
                    if bound > 0 && bytes > bound {
                        return conflict(
                            name,
                            format!("{bytes} bytes for database {db} exceed '{other}', which is {bound}"),
                        );
                    }
                }
                match name {
                    LIMIT => rules.limit = bytes,
                    RESERVED => rules.reserved = bytes,
                    _ => *rules = self.with_policy(value),
                }
                rules.is_named = true;
            }
        }
        let reserved = databases.iter().map(|rules| rules.reserved).fold(0, u64::saturating_add);
        if maxmemory > 0 && reserved > maxmemory {
            return conflict(
                RESERVED,
                format!("{reserved} bytes in all exceed 'maxmemory', which is {maxmemory}"),
            );
        }
        let key_groups: Vec<_> = self.text("key-groups").split_whitespace().map(str::to_owned).collect();
        if key_groups.len() > KEY_GROUPS_MAX {
            let count = key_groups.len();
            return conflict(
                "key-groups",
                format!("{count} patterns are more than the {KEY_GROUPS_MAX} allowed"),
            );
        }
        Ok(MemoryRules {
            key_groups,
            databases,
            reserved,
            default,
            compresses: self.yes("value-compression"),
            process: self.process_memory(),
        })
    }

    fn with_policy(&self, policy: &str) -> DatabaseRules {
        DatabaseRules {
            limit: 0,
            reserved: 0,
            policy: policy.to_owned(),
            eviction: self.eviction(policy),
            is_named: false,
            uses: self.uses(policy),
        }
    }
}

impl Config {
    /// Refuses a client's change that takes the reservations further beyond `memory-limit`.
    ///
    /// [`Self::set`] reports all other errors. It omits this check, because it also applies what a cluster has stored.
    pub fn check_reservations(&self, pairs: &[(String, String)]) -> Result<(), SetError> {
        let mut changed = self.values.lock().clone();
        for (name, value) in pairs {
            if options::find(name).is_none_or(|id| changed.set(id, value).is_err()) {
                return Ok(());
            }
        }
        if let Ok(rules) = changed.memory_rules()
            && let Some(reason) = rules.reservation_warning()
            && rules.excess_reserved() > self.memory_rules().excess_reserved()
            && let Some((name, _)) = pairs.first()
        {
            return Err(SetError::Refused { name: name.clone(), reason });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_last_pair_of_a_database_counts() {
        assert_eq!(normalize("2 1kb  0 5% 2 2kb", Kind::MemoryOrPercent).unwrap(), "0 5% 2 2048");
        for text in ["1", "-1 5", "x 5", "1 much", "1 101%"] {
            assert!(normalize(text, Kind::MemoryOrPercent).is_err(), "{text}");
        }
    }

    #[test]
    fn the_adaptive_policy_ranks_by_density() {
        let rules = Values::default().with_policy("allkeys-adaptive");
        assert_eq!(rules.uses, Uses::Density);
        assert_eq!(rules.eviction.unwrap().first, nuthatch_engine::First::LeastDense);
    }

    proptest! {
        #[test]
        fn accepted_reservations_are_stable_and_fit(text in "(1?[0-9] [0-9]{1,20}(%|kb|x)? ){0,4}") {
            let (mut values, find) = (Values::default(), |name| crate::options::find(name).unwrap());
            values.set(find("maxmemory"), "1gb").unwrap();
            if values.set(find(RESERVED), &text).is_ok() {
                let kept = values.text(RESERVED);
                prop_assert_eq!(normalize(kept, Kind::MemoryOrPercent).unwrap(), kept);
                prop_assert!(values.memory_rules().ok().is_none_or(|rules| rules.reserved <= 1 << 30));
            }
        }
    }
}
