//! The options that the engine follows: until which size a collection stays compact, how uses of keys are counted.
//!
//! Names, defaults and meanings are Redis's; [`nuthatch_engine::Tuning`] takes them over at the start and with
//! every change.

use super::{INT, Kind, OptionSpec, works};

const COUNT: Kind = Kind::Integer(0, i64::MAX as u64);
const SIZE: Kind = Kind::Memory(0);

/// The rows.
pub(super) static OPTIONS: [OptionSpec; 23] = [
    works("hash-max-listpack-entries", COUNT, "512", "Maximum number of fields in a compact hash.")
        .alias("hash-max-ziplist-entries"),
    works(
        "hash-max-listpack-value",
        SIZE,
        "64",
        "Maximum size of a field or value in a compact hash. With `value-compression`, the default is 1024.",
    )
    .alias("hash-max-ziplist-value"),
    works(
        "list-max-listpack-size",
        Kind::Integer(i32::MIN as i64, i32::MAX as u64),
        "-2",
        "Maximum number of items per list node. -1 to -5: a size limit of 4 kB to 64 kB instead.",
    )
    .alias("list-max-ziplist-size"),
    works("set-max-intset-entries", COUNT, "512", "Maximum number of members in a compact set of integers."),
    works("set-max-listpack-entries", COUNT, "128", "Maximum number of members in a compact set."),
    works("set-max-listpack-value", COUNT, "64", "Maximum size of a member in a compact set."),
    works("zset-max-listpack-entries", COUNT, "128", "Maximum number of members in a compact sorted set.")
        .alias("zset-max-ziplist-entries"),
    works("zset-max-listpack-value", SIZE, "64", "Maximum size of a member in a compact sorted set.")
        .alias("zset-max-ziplist-value"),
    works(
        "stream-idmp-duration",
        Kind::Integer(1, 86_400),
        "100",
        "For how many seconds XADD recognizes a repeated `IDMP` message, in streams without XCFGSET.",
    ),
    works(
        "stream-idmp-maxsize",
        Kind::Integer(1, 10_000),
        "100",
        "How many messages of each producer such a stream remembers.",
    ),
    works("stream-node-max-entries", COUNT, "100", "Maximum number of entries per stream node. 0: no limit."),
    works("stream-node-max-bytes", SIZE, "4096", "Maximum size of a stream node. 0: 1 GiB."),
    works("hll-sparse-max-bytes", SIZE, "3000", "Maximum size of a sparse HyperLogLog."),
    works(
        "json-max-document-size",
        Kind::MemoryWithin(1 << 10, 128 << 20),
        "67108864",
        "Maximum size of a JSON document.",
    ),
    works(
        "bf-max-filter-size",
        Kind::MemoryWithin(1 << 10, 2 << 30),
        "268435456",
        "Maximum size of a Bloom filter.",
    ),
    works("bf-error-rate", Kind::Probability, "0.01", "Default false-positive rate of a new Bloom filter."),
    works("bf-initial-size", Kind::Integer(1, 1 << 30), "100", "Default capacity of a new Bloom filter."),
    works(
        "bf-expansion-factor",
        Kind::Integer(0, 32_768),
        "2",
        "Default factor by which each sub-filter exceeds the one before. 0: filters do not scale.",
    ),
    works(
        "search-timeout",
        Kind::Integer(1, 3_600_000),
        "2000",
        "Milliseconds after which a search fails. Its `TIMEOUT` can only shorten that.",
    ),
    works(
        "search-max-result-size",
        Kind::MemoryWithin(1024, 1 << 29),
        "134217728",
        "The most memory of one search's result, and of all cursors of a node together.",
    ),
    works(
        "compatibility-version",
        Kind::Word(&["7.2", "7.0", "7.4"]),
        "7.4",
        "The version that HELLO and INFO report. The caches of redis-py and Jedis require `7.4`. `7.0` reports 7.2, \
         gives OBJECT ENCODING and ACL the wording of 7.0, and makes DUMP payloads readable by older servers.",
    ),
    works(
        "lfu-log-factor",
        INT,
        "10",
        "Logarithmic factor of the LFU counter. Higher values make it grow more slowly.",
    ),
    works("lfu-decay-time", INT, "1", "Idle minutes after which a key's LFU counter drops by 1."),
];
