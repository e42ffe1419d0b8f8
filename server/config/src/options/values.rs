//! The options of the data types: up to which size a collection stays compact, and the limits and defaults of the others.
//!
//! `tuning.rs` hands them to the engine.

use super::{COUNT, Kind, works};

settings! {
    /// The limits and defaults of the data types.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ValueSettings {
        /// Maximum number of fields in a compact hash.
        pub hash_entries: usize = works("hash-max-listpack-entries", COUNT, "512").alias("hash-max-ziplist-entries");
        /// Maximum size of a field or value in a compact hash. With `value-compression`, the default is 1024.
        pub hash_value: usize = works("hash-max-listpack-value", Kind::Memory(0), "64").alias("hash-max-ziplist-value");
        /// Maximum number of items per list node. -1 to -5: a size limit of 4 kB to 64 kB instead.
        pub list_size: i64 = works("list-max-listpack-size", Kind::Integer(i32::MIN as i64, i32::MAX as u64), "-2")
            .alias("list-max-ziplist-size");
        /// Maximum number of members in a compact set of integers.
        pub set_integers: usize = works("set-max-intset-entries", COUNT, "512");
        /// Maximum number of members in a compact set.
        pub set_entries: usize = works("set-max-listpack-entries", COUNT, "128");
        /// Maximum size of a member in a compact set.
        pub set_value: usize = works("set-max-listpack-value", COUNT, "64");
        /// Maximum number of members in a compact sorted set.
        pub sorted_set_entries: usize =
            works("zset-max-listpack-entries", COUNT, "128").alias("zset-max-ziplist-entries");
        /// Maximum size of a member in a compact sorted set.
        pub sorted_set_value: usize =
            works("zset-max-listpack-value", Kind::Memory(0), "64").alias("zset-max-ziplist-value");
        /// For how many seconds XADD recognizes a repeated `IDMP` message, in streams without XCFGSET.
        pub idempotency_seconds: u32 = works("stream-idmp-duration", Kind::Integer(1, 86_400), "100");
        /// How many messages of each producer such a stream remembers.
        pub idempotency_messages: u32 = works("stream-idmp-maxsize", Kind::Integer(1, 10_000), "100");
        /// Maximum number of entries per stream node. 0: no limit.
        pub stream_node_entries: usize = works("stream-node-max-entries", COUNT, "100");
        /// Maximum size of a stream node. 0: 1 GiB.
        pub stream_node_bytes: usize = works("stream-node-max-bytes", Kind::Memory(0), "4096");
        /// Maximum size of a sparse HyperLogLog.
        pub hll_sparse_max: usize = works("hll-sparse-max-bytes", Kind::Memory(0), "3000");
        /// Maximum size of a JSON document.
        pub json_max_bytes: usize = works("json-max-document-size", Kind::MemoryWithin(1 << 10, 128 << 20), "67108864");
        /// Maximum size of a Bloom filter.
        pub bloom_max_bytes: usize = works("bf-max-filter-size", Kind::MemoryWithin(1 << 10, 2 << 30), "268435456");
        /// Default false-positive rate of a new Bloom filter.
        pub bloom_error_rate: f64 = works("bf-error-rate", Kind::Probability, "0.01");
        /// Default capacity of a new Bloom filter.
        pub bloom_capacity: u64 = works("bf-initial-size", Kind::Integer(1, 1 << 30), "100");
        /// Default factor by which each sub-filter exceeds the one before. 0: filters do not scale.
        pub bloom_expansion: u32 = works("bf-expansion-factor", Kind::Integer(0, 32_768), "2");
    }
}
