//! The memory limits, reservations and eviction policies of databases.

use std::collections::BTreeMap;

use nuthatch_engine::{Engine, Eviction};

use super::{FromValue, Kind, OptionSpec, works};
use crate::memory::SystemMemory;
use crate::{ConfigError, Settings};

pub(super) const POLICY: Kind = Kind::Word(&[
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "allkeys-s3fifo",
    "allkeys-adaptive",
    "noeviction",
]);
const MEMORY: Kind = Kind::PerDatabase(&Kind::MemoryOrPercent);

/// How many keys are counted at once when accounting is turned on. The node counts the rest in the background.
const FIRST_COUNT: usize = 100_000;

/// What a node takes before its first key. A database takes twice as much once any has rules.
const FIXED_BYTES: u64 = 10 << 20;
const BYTES_PER_DATABASE: u64 = 120;

settings! {
    /// The rules of all databases.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct MemoryRules {
        /// A database's memory limit on this node, in bytes or as a percentage of `maxmemory`, or without that of
        /// `memory-limit`. Above it, the database evicts its own keys or refuses writes. 0: no limit.
        limits: BTreeMap<usize, Amount> = works("database-maxmemory", MEMORY, "");
        /// The memory on this node within which a database loses no key and no write to `maxmemory`.
        reservations: BTreeMap<usize, Amount> = works("database-reserved-memory", MEMORY, "");
        /// A database's eviction policy. The others follow `maxmemory-policy`.
        policies: BTreeMap<usize, String> = works("database-maxmemory-policy", Kind::PerDatabase(&POLICY), "");
    }
    derived {
        /// Every database, or none if no option names any.
        pub databases: Vec<DatabaseRules>;
        /// The sum of the reservations.
        pub reserved: u64;
        default: DatabaseRules;
    }
}

/// The rules of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
}

/// An amount of memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Amount {
    Bytes(u64),
    Percent(u64),
}

impl Amount {
    /// In bytes; none for a percentage of an unknown whole.
    fn of(self, whole: impl FnOnce() -> Option<u64>) -> Option<u64> {
        match self {
            Self::Bytes(bytes) => Some(bytes),
            Self::Percent(percent) => Some(whole()?.saturating_mul(percent) / 100),
        }
    }
}

impl FromValue for Amount {
    fn from_value(text: &str) -> Self {
        match text.strip_suffix('%') {
            Some(percent) => Self::Percent(u64::from_value(percent)),
            None => Self::Bytes(u64::from_value(text)),
        }
    }
}

impl MemoryRules {
    /// The eviction policies in use.
    pub fn evictions(&self) -> impl Iterator<Item = Eviction> {
        let default = self.databases.is_empty().then_some(&self.default);
        self.databases.iter().chain(default).filter_map(|rules| rules.eviction)
    }

    /// The eviction policy of a database, or with `None` that of `maxmemory-policy`.
    #[inline]
    pub fn policy(&self, db: Option<usize>) -> Option<Eviction> {
        db.and_then(|db| self.databases.get(db)).unwrap_or(&self.default).eviction
    }
}

impl Settings {
    /// Has an engine keep the counters and the history that the databases' rules need.
    pub fn apply_memory_rules(&self, engine: &Engine) {
        for db in 0..engine.databases() {
            let rules = self.memory.databases.get(db).unwrap_or(&self.memory.default);
            engine.track_uses(db, self.uses(&rules.policy));
            engine.compress_apart(db, rules.is_named);
        }
        engine.set_compression(self.value_compression);
        engine.set_accounting(!self.memory.databases.is_empty());
        engine.count_memory(FIRST_COUNT);
    }

    /// By how many bytes the options exceed `memory-limit`, and the figures. `None` if they fit.
    pub fn memory_shortfall(&self) -> Option<(u64, String)> {
        let limit = self.process_limit()?;
        let reserved = self.memory.reserved;
        if reserved > limit {
            let reason = format!(
                "the sum of 'database-reserved-memory' exceeds 'memory-limit' by {} bytes",
                reserved - limit
            );
            return Some((reserved - limit, reason));
        }
        let per_database =
            if self.memory.databases.is_empty() { BYTES_PER_DATABASE } else { 2 * BYTES_PER_DATABASE };
        let databases = self.databases as u64 * per_database;
        let backlog = if self.replication.has_default_backlog { 0 } else { self.replication.backlog };
        let excess = (FIXED_BYTES + databases).saturating_add(backlog).checked_sub(limit)?;
        let reason = format!(
            "'memory-limit' is {limit} bytes, which leaves nothing for data: {} databases take {databases}, \
             'repl-backlog-size' takes {backlog}, and fixed tables and margins take {FIXED_BYTES}",
            self.databases
        );
        Some((excess + 1, reason))
    }

    /// `memory-limit` in bytes, as it is now.
    pub(crate) fn process_limit(&self) -> Option<u64> {
        self.memory_limit.bytes(SystemMemory::read())
    }

    /// Turns percentages into bytes, and checks that the limits fit each other.
    pub(crate) fn resolve_memory(&mut self) -> Result<(), ConfigError> {
        let Some(maxmemory) = self.maxmemory_amount.of(|| SystemMemory::read().limit()) else {
            return option!("maxmemory")
                .conflict("the size of this machine's memory cannot be read; give the limit in bytes");
        };
        self.maxmemory = maxmemory;
        self.maxmemory_clients = match self.maxmemory_clients_amount.of(|| Some(maxmemory)) {
            None | Some(0) => 0,
            // A tiny limit would disconnect the operator who comes to correct it.
            Some(bytes) => bytes.max(128 * 1024),
        };
        self.memory.default = self.with_policy(&self.maxmemory_policy);
        self.memory.databases = self.database_rules()?;
        let reserved = self.memory.databases.iter().map(|rules| rules.reserved).fold(0, u64::saturating_add);
        if maxmemory > 0 && reserved > maxmemory {
            return option!("database-reserved-memory")
                .conflict(format!("{reserved} bytes in all exceed 'maxmemory', which is {maxmemory}"));
        }
        self.memory.reserved = reserved;
        self.evicts = self.memory.evictions().next().is_some();
        self.is_guarded = self.min_replicas > 0 || maxmemory > 0 || !self.memory.databases.is_empty();
        Ok(())
    }

    fn database_rules(&self) -> Result<Vec<DatabaseRules>, ConfigError> {
        let mut databases = Vec::new();
        for (&db, policy) in &self.memory.policies {
            let rules = self.named(&mut databases, option!("database-maxmemory-policy"), db)?;
            *rules = DatabaseRules { is_named: true, ..self.with_policy(policy) };
        }
        for (&db, &amount) in &self.memory.limits {
            let option = option!("database-maxmemory");
            let rules = self.named(&mut databases, option, db)?;
            rules.limit = self.database_bytes(option, db, amount, 0)?;
        }
        for (&db, &amount) in &self.memory.reservations {
            let option = option!("database-reserved-memory");
            let rules = self.named(&mut databases, option, db)?;
            rules.reserved = self.database_bytes(option, db, amount, rules.limit)?;
        }
        Ok(databases)
    }

    /// The rules of a database that `option` names.
    fn named<'a>(
        &self,
        databases: &'a mut Vec<DatabaseRules>,
        option: &OptionSpec,
        db: usize,
    ) -> Result<&'a mut DatabaseRules, ConfigError> {
        let count = self.databases;
        databases.resize(count, self.memory.default.clone());
        let Some(rules) = databases.get_mut(db) else {
            let count_option = if self.cluster.is_sharded() { "cluster-databases" } else { "databases" };
            return option
                .conflict(format!("there is no database {db}, because '{count_option}' is {count}"));
        };
        rules.is_named = true;
        Ok(rules)
    }

    /// An amount in bytes, which must fit `maxmemory` and the database's own `limit`.
    fn database_bytes(
        &self,
        option: &OptionSpec,
        db: usize,
        amount: Amount,
        limit: u64,
    ) -> Result<u64, ConfigError> {
        let whole = || if self.maxmemory > 0 { Some(self.maxmemory) } else { self.process_limit() };
        let Some(bytes) = amount.of(whole) else {
            return option.conflict(format!(
                "database {db} has a percentage, but neither 'maxmemory' nor 'memory-limit' is set"
            ));
        };
        for (other, bound) in [("database-maxmemory", limit), ("maxmemory", self.maxmemory)] {
            if bound > 0 && bytes > bound {
                return option
                    .conflict(format!("{bytes} bytes for database {db} exceed '{other}', which is {bound}"));
            }
        }
        Ok(bytes)
    }

    fn with_policy(&self, policy: &str) -> DatabaseRules {
        DatabaseRules {
            policy: policy.to_owned(),
            eviction: self.eviction(policy),
            ..DatabaseRules::default()
        }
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

impl<T: FromValue> FromValue for BTreeMap<usize, T> {
    fn from_value(text: &str) -> Self {
        pairs(text).unwrap_or_default().into_iter().map(|(db, value)| (db, T::from_value(value))).collect()
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_engine::{First, Uses};
    use proptest::prelude::*;

    use super::*;
    use crate::values::Values;

    #[test]
    fn the_last_pair_of_a_database_counts() {
        assert_eq!(normalize("2 1kb  0 5% 2 2kb", Kind::MemoryOrPercent).unwrap(), "0 5% 2 2048");
        for text in ["1", "-1 5", "x 5", "1 much", "1 101%"] {
            assert!(normalize(text, Kind::MemoryOrPercent).is_err(), "{text}");
        }
    }

    #[test]
    fn the_adaptive_policy_ranks_by_density() {
        let settings = Settings::new(&Values::default()).unwrap();
        assert_eq!(settings.uses("allkeys-adaptive"), Uses::Density);
        assert_eq!(settings.with_policy("allkeys-adaptive").eviction.unwrap().first, First::LeastDense);
    }

    proptest! {
        #[test]
        fn accepted_reservations_are_stable_and_fit(text in "(1?[0-9] [0-9]{1,20}(%|kb|x)? ){0,4}") {
            let reserved = option!("database-reserved-memory");
            let mut values = Values::default();
            values.set(option!("maxmemory"), "1gb").unwrap();
            if values.set(reserved, &text).is_ok() {
                let kept = values.get(reserved);
                prop_assert_eq!(normalize(kept, Kind::MemoryOrPercent).unwrap(), kept);
                prop_assert!(Settings::new(&values).ok().is_none_or(|settings| settings.memory.reserved <= 1 << 30));
            }
        }
    }
}
