//! The options for memory per database.

use super::{Kind, OptionSpec, works};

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

/// The rows.
#[rustfmt::skip]
pub(super) static OPTIONS: &[OptionSpec] = &[
    works("database-maxmemory", MEMORY, "", "A database's memory limit on this node, in bytes or as a percentage of `maxmemory`, or without that of `memory-limit`. Above it, the database evicts its own keys or refuses writes. 0: no limit."),
    works("database-reserved-memory", MEMORY, "", "The memory on this node within which a database loses no key and no write to `maxmemory`."),
    works("database-maxmemory-policy", Kind::PerDatabase(&POLICY), "", "A database's eviction policy. The others follow `maxmemory-policy`."),
];
