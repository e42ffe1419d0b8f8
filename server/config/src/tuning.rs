//! What the options say to the engine: until when collections stay compact, how long strings grow, how uses count.
//!
//! The engine goes by new figures from the next command on ([`nuthatch_engine::Engine::tune`]); it is told at the start and
//! after every CONFIG SET.

use nuthatch_engine::value::Limits;
use nuthatch_engine::{Among, Counting, EncodingNames, Eviction, First, ModuleTuning, Tuning, Uses};

use crate::Settings;
use crate::options::databases::Amount;
use crate::options::own::Compatibility;

impl Settings {
    /// The engine's figures.
    pub(crate) fn engine_tuning(&self) -> Tuning {
        let policy = &self.maxmemory_policy;
        let has_limit = self.maxmemory_amount != Amount::Bytes(0);
        // A shared object has one stamp, so that policies that need each key's own do without sharing.
        let stamps_matter = has_limit && (self.uses(policy) != Uses::Time || policy.ends_with("-lru"));
        let values = &self.values;
        Tuning {
            limits: Limits {
                hash_entries: values.hash_entries,
                hash_value: values.hash_value,
                list_size: values.list_size,
                set_integers: values.set_integers,
                set_entries: values.set_entries,
                set_value: values.set_value,
                sorted_set_entries: values.sorted_set_entries,
                sorted_set_value: values.sorted_set_value,
                stream_node_entries: values.stream_node_entries,
                stream_node_bytes: values.stream_node_bytes,
                ..Limits::default()
            },
            string_max: usize::try_from(self.max_bulk_len).unwrap_or(usize::MAX),
            hll_sparse_max: values.hll_sparse_max,
            shared_integers: !stamps_matter && self.compatibility != Compatibility::Redis74,
            encoding_names: match self.compatibility {
                Compatibility::Redis70 => EncodingNames::Redis70,
                Compatibility::Redis72 | Compatibility::Redis74 => EncodingNames::Redis72,
            },
            named_databases: self.databases,
        }
    }

    /// The engine's figures for JSON documents and Bloom filters.
    pub fn modules(&self) -> ModuleTuning {
        let values = &self.values;
        ModuleTuning {
            json_max_bytes: values.json_max_bytes,
            bloom_max_bytes: values.bloom_max_bytes,
            bloom_error_rate: values.bloom_error_rate,
            bloom_capacity: values.bloom_capacity,
            bloom_expansion: values.bloom_expansion,
        }
    }

    /// For how many seconds, and for how many messages of a producer, a stream recognizes repeats.
    pub fn idempotency_window(&self) -> (u32, u32) {
        (self.values.idempotency_seconds, self.values.idempotency_messages)
    }

    pub(crate) fn uses(&self, policy: &str) -> Uses {
        match policy {
            "allkeys-lfu" | "volatile-lfu" => Uses::Count(Counting {
                log_factor: self.lfu_log_factor,
                decay_minutes: self.lfu_decay_minutes,
            }),
            "allkeys-s3fifo" => Uses::Queue,
            "allkeys-adaptive" => Uses::Density,
            _ => Uses::Time,
        }
    }

    /// How keys are chosen that make room.
    pub(crate) fn eviction(&self, policy: &str) -> Option<Eviction> {
        let (among, first) = match policy {
            "allkeys-lru" => (Among::All, First::LeastRecent),
            "allkeys-lfu" => (Among::All, First::LeastFrequent),
            "allkeys-s3fifo" => (Among::All, First::Unpromising),
            "allkeys-adaptive" => (Among::All, First::LeastDense),
            "allkeys-random" => (Among::All, First::Any),
            "volatile-lru" => (Among::Expiring, First::LeastRecent),
            "volatile-lfu" => (Among::Expiring, First::LeastFrequent),
            "volatile-random" => (Among::Expiring, First::Any),
            "volatile-ttl" => (Among::Expiring, First::Soonest),
            _ => return None,
        };
        Some(Eviction { among, first, samples: self.maxmemory_samples })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OptionSpec;
    use crate::values::Values;

    #[test]
    fn the_options_reach_their_figures() {
        let mut values = Values::default();
        assert_eq!(
            Settings::unchecked(&values).tuning,
            Tuning { shared_integers: false, ..Tuning::default() }
        );
        let mut set = |name: &str, value: &str| {
            let option = OptionSpec::find(name).expect("an option");
            values.set(option, value).expect("a value");
        };
        for (name, value) in [
            ("hash-max-ziplist-entries", "3"),
            ("list-max-listpack-size", "-1"),
            ("zset-max-listpack-value", "5"),
            ("proto-max-bulk-len", "2mb"),
            ("hll-sparse-max-bytes", "1kb"),
            ("maxmemory-policy", "allkeys-lfu"),
            ("lfu-log-factor", "0"),
            ("maxmemory", "1mb"),
            ("compatibility-version", "7.0"),
        ] {
            set(name, value);
        }
        let limits = Limits { hash_entries: 3, list_size: -1, sorted_set_value: 5, ..Limits::default() };
        let uses = Uses::Count(Counting { log_factor: 0, decay_minutes: 1 });
        assert_eq!(Settings::unchecked(&values).uses("allkeys-lfu"), uses);
        let encoding_names = EncodingNames::Redis70;
        let named_databases = Tuning::default().named_databases;
        let expected = Tuning {
            limits,
            string_max: 2 << 20,
            hll_sparse_max: 1024,
            shared_integers: false,
            encoding_names,
            named_databases,
        };
        assert_eq!(Settings::unchecked(&values).tuning, expected);
    }
}
