//! Compression where it meets commands, copies and memory limits.

use super::*;
use crate::base::rng::Rng;
use crate::testing::Bench;

const AMPLE: Pressure = Pressure { used: 0, limit: 1 << 30, evicts: true, is_short: false };
const FULL: Pressure = Pressure { used: 1 << 20, limit: 1 << 20, ..AMPLE };
const SHORT: Pressure = Pressure { is_short: true, ..FULL };

/// Values of one schema share their field names, which only a dictionary can exploit.
fn record(schema: u64, n: u64) -> String {
    let mut names = Rng::new(schema);
    (0..40).map(|field| format!("{:x}={};", names.next_u64(), n * field % 97)).collect()
}

struct Cache {
    bench: Bench,
    compressor: Compressor,
}

impl Cache {
    fn new() -> Self {
        let bench = Bench::new();
        bench.engine.set_compression(true);
        Self { bench, compressor: Compressor::default() }
    }

    fn fill(&mut self, schema: u64) -> CompressionStats {
        (0..3000).for_each(|n| self.bench.check(&format!("SET {n} {}", record(schema, n)), "+OK"));
        self.settle(AMPLE)
    }

    fn step(&mut self, pressure: Pressure) -> bool {
        let engine = &self.bench.engine;
        self.compressor.step(engine, Timestamp(self.bench.now), |_| pressure, |training| training.run(engine))
    }

    fn settle(&mut self, pressure: Pressure) -> CompressionStats {
        self.bench.now += 10_000;
        self.bench.engine.reclaim(usize::MAX);
        while self.step(pressure) {}
        self.bench.engine.compression_stats()
    }

    /// Steps until a client's write would evict or be refused.
    fn run_out(&mut self) {
        while self.bench.engine.can_compress(None, Demand::Write) {
            assert!(self.step(SHORT));
        }
    }

    fn read_often(&mut self) -> u64 {
        (0..5).for_each(|_| self.bench.check("GET 7", &record(1, 7)));
        self.bench.engine.compression_stats().values
    }
}

#[test]
fn commands_reply_and_replicate_as_without_compression() {
    let commands = "GET a,STRLEN a,GETRANGE a 5 70,APPEND a x,SETRANGE a 9 y,SETBIT a 77 1,GETBIT a 9,BITCOUNT a,BITPOS a 1,\
        BITOP XOR b a b,BITFIELD a INCRBY u8 8 1,BITFIELD_RO a GET u8 16,INCR a,INCRBYFLOAT a 1,EXPIRE a 99,PERSIST a,GETEX a EX 99,\
        RENAME a b,COPY b a REPLACE,MOVE a 1,SWAPDB 0 1,DUMP a,OBJECT ENCODING a,MGET a b,GETDEL b,DIGEST a,SET a 1 IFEQ 2,\
        PFADD h 1,PFDEBUG TODENSE h,PFCOUNT h,PFMERGE i h,SADD s a,SORT s BY nosort GET *";
    let commands: Vec<_> = commands.split(',').collect();
    let mut cache = Cache::new();
    let mut plain = Bench::new();
    let mut rng = Rng::new(1);
    let mut compressed = 0;
    for n in 0..1500 {
        let records = [1, 1, 8, 60][rng.below(4)];
        let command = match rng.below(5) {
            0 => format!("SET a {} GET", (0..records).map(|schema| record(schema, n)).collect::<String>()),
            _ => commands[rng.below(commands.len())].to_owned(),
        };
        assert_eq!(cache.bench.run(&command), plain.run(&command), "{command}");
        assert_eq!(cache.bench.effects(), plain.effects(), "{command}");
        if n % 5 == 0 {
            compressed += cache.settle(if n % 2 == 0 { AMPLE } else { FULL }).values;
            plain.now = cache.bench.now;
        }
    }
    assert!(compressed > 300, "{compressed}");
}

/// An `HSET` of 40 fields.
fn hash(key: &str, n: u64) -> String {
    format!("HSET {key} {}", record(1, n).replace(['=', ';'], " ").trim_end())
}

#[test]
fn hash_commands_reply_and_replicate_as_without_compression() {
    let commands = "HGET a f,HGETALL a,HLEN a,HSET a f 1,HSETNX a g 2,HDEL a f,HINCRBY a n 1,HKEYS a,HSCAN a 0,HSTRLEN a f,\
        HEXPIRE a 99 FIELDS 1 f,HPERSIST a FIELDS 1 f,HTTL a FIELDS 1 f,HGETDEL a FIELDS 1 g,HMGET a f g,TYPE a,OBJECT ENCODING a,\
        EXPIRE a 99,PERSIST a,RENAME a b,COPY b a REPLACE,MOVE a 1,SWAPDB 0 1,DUMP a,GET a,APPEND a x,LPUSH a x,SUNION a,\
        ZUNION 1 a,SORT a,SADD s a,SORT s BY nosort GET *->f,SET b 1,HSET b f 1,DEL a";
    let commands: Vec<_> = commands.split(',').collect();
    let mut cache = Cache::new();
    let mut plain = Bench::new();
    let mut rng = Rng::new(1);
    (0..1500)
        .for_each(|n| _ = [&mut cache.bench, &mut plain].map(|bench| bench.run(&hash(&n.to_string(), n))));
    let mut compressed = 0;
    for n in 0..3000 {
        let command =
            if rng.below(5) == 0 { hash("a", n) } else { commands[rng.below(commands.len())].to_owned() };
        assert_eq!(cache.bench.run(&command), plain.run(&command), "{command}");
        assert_eq!(cache.bench.effects(), plain.effects(), "{command}");
        if n % 10 == 0 {
            cache.settle(if n % 20 == 0 { AMPLE } else { FULL });
            plain.now = cache.bench.now;
            compressed += u64::from(cache.bench.run("MEMORY USAGE a") != plain.run("MEMORY USAGE a"));
        }
    }
    assert!(compressed > 30, "{compressed}");
    let now = Timestamp(plain.now);
    assert_eq!(cache.bench.engine.digest(now), plain.engine.digest(now));
}

#[test]
fn a_hash_is_plain_while_it_is_hot_or_has_a_field_that_expires() {
    let mut cache = Cache::new();
    (0..3000).for_each(|n| _ = cache.bench.run(&hash(&n.to_string(), n)));
    let stats = cache.settle(AMPLE);
    assert!(stats.values == 3000 && stats.stored_bytes * 4 < stats.plain_bytes, "{stats:?}");
    for (commands, plain) in [
        ("HLEN 1,HLEN 1,HLEN 1,HLEN 1", 0),
        ("HGET 1 a,HGET 1 a,HGET 1 a,HGET 1 a", 1),
        ("HSETEX 2 EX 99999 FIELDS 1 a 1", 2),
    ] {
        commands.split(',').for_each(|command| _ = cache.bench.run(command));
        assert_eq!(cache.bench.engine.compression_stats().values, 3000 - plain, "{commands}");
    }
    assert_eq!([(); 3].map(|()| cache.settle(AMPLE).values)[2], 2999);
    cache.run_out();
    (3..1000).for_each(|n| cache.bench.check(&format!("HSET {n} a 1"), ":1"));
    assert_eq!(
        cache.bench.engine.compression_stats().values,
        2999,
        "a full cache compresses an edited hash again"
    );
}

#[test]
fn the_dictionary_follows_the_workload_and_goes_with_a_flush() {
    let mut cache = Cache::new();
    for schema in 1..=3 {
        let stats = cache.fill(schema);
        assert_eq!((stats.values, stats.dictionaries), (3000, 1));
        assert!(stats.stored_bytes * 4 < stats.plain_bytes, "{stats:?}");
    }
    cache.bench.check_all(&[("MOVE 1 2", ":1"), ("COPY 2 2 DB 2", ":1"), ("SWAPDB 0 1", "+OK")]);
    cache.bench.db = 1;
    cache.bench.check("FLUSHDB", "+OK");
    cache.bench.engine.reclaim(usize::MAX);
    let stats = cache.settle(AMPLE);
    assert_eq!((stats.values, stats.dictionaries), (2, 0));
    cache.fill(1);
    cache.bench.check("FLUSHALL", "+OK");
    cache.bench.engine.reclaim(usize::MAX);
    assert_eq!(cache.bench.engine.compression_stats(), CompressionStats::default());
}

#[test]
fn databases_share_a_dictionary_unless_they_are_apart() {
    let mut cache = Cache::new();
    for db in 0..3 {
        cache.bench.db = db;
        assert_eq!(cache.fill(1).dictionaries, 1);
    }
    for (is_apart, dictionaries) in [(true, 2), (false, 1)] {
        cache.bench.engine.compress_apart(1, is_apart);
        let stats = cache.settle(AMPLE);
        assert_eq!((stats.values, stats.dictionaries), (9000, dictionaries));
    }
}

#[test]
fn steps_go_on_during_a_training_and_only_one_runs() {
    let mut cache = Cache::new();
    cache.bench.engine.compress_apart(1, true);
    for db in [0, 1] {
        cache.bench.db = db;
        (0..3000).for_each(|n| cache.bench.check(&format!("SET {n} {}", record(1, n)), "+OK"));
    }
    let mut trainings = Vec::new();
    for _ in 0..3 {
        let now = Timestamp(cache.bench.now);
        assert!(cache.compressor.step(
            &cache.bench.engine,
            now,
            |_| AMPLE,
            |training| trainings.push(training)
        ));
    }
    assert!(trainings.len() == 1 && cache.compressor.is_training());
    // Its thread could not be started.
    drop(trainings);
    assert_eq!(cache.settle(AMPLE).dictionaries, 2);
}

#[test]
fn a_deletion_without_memory_compresses_again_after_the_option_was_turned_off() {
    let mut cache = Cache::new();
    (0..3000).for_each(|n| _ = cache.bench.run(&format!("{} token 1", hash(&n.to_string(), n))));
    let before = cache.settle(AMPLE);
    cache.bench.engine.set_compression(false);
    cache.settle(FULL);
    (0..3000).for_each(|n| cache.bench.check(&format!("HDEL {n} token"), ":1"));
    let after = cache.bench.engine.compression_stats();
    assert!(after.values == 3000 && after.stored_bytes <= before.stored_bytes, "{after:?}");
}

#[test]
fn a_long_hash_that_stays_plain_becomes_a_table() {
    let mut cache = Cache::new();
    let mut tuning = crate::Tuning::default();
    tuning.limits.hash_value = 1024;
    cache.bench.engine.tune(tuning);
    cache.fill(1);
    let mut rng = Rng::new(1);
    for field in 0..100 {
        let noise: Vec<u8> = (0..20).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        cache.bench.run_words(&[&b"HSET"[..], b"random", field.to_string().as_bytes(), &noise]);
        cache.bench.run(&format!("HSET long {field} {}", record(1, field)));
        for key in ["expiring", "compressed"] {
            cache.bench.run(&format!("HSET {key} {field} {field:0200}"));
        }
    }
    cache.bench.run("HEXPIRE expiring 99999 FIELDS 1 0");
    (0..3).for_each(|_| _ = cache.settle(AMPLE));
    for key in ["random", "long", "expiring"] {
        cache.bench.check(&format!("OBJECT ENCODING {key}"), "hashtable");
    }
    cache.bench.check("OBJECT ENCODING compressed", "listpack");
}

/// The steps assert their own bounds.
#[test]
fn a_crowded_slot_is_sampled_and_swept_in_short_steps() {
    let mut cache = Cache::new();
    for n in 0..60_000 {
        let value = if n % 20 == 0 { record(1, n) } else { n.to_string() };
        cache.bench.check(&format!("SET {{crowded}}{n} {value}"), "+OK");
    }
    let stats = cache.settle(AMPLE);
    assert_eq!((stats.values, stats.dictionaries), (3000, 1));
}

#[test]
fn a_flush_slot_by_slot_drops_the_dictionary_too() {
    let mut cache = Cache::new();
    assert_eq!(cache.fill(1).dictionaries, 1);
    nuthatch_proto::slot::Slot::all().for_each(|slot| _ = cache.bench.flush_slot(slot));
    cache.bench.run(&format!("SET later {}", record(1, 1)));
    assert_eq!(cache.settle(AMPLE).dictionaries, 0);
}

#[test]
fn a_hot_value_is_plain_until_it_cools_and_causes_no_first_eviction() {
    let mut cache = Cache::new();
    cache.fill(1);
    for _ in 0..3 {
        assert_eq!((cache.read_often(), cache.settle(AMPLE).values), (2999, 2999));
    }
    assert_eq!(cache.settle(AMPLE).values, 3000);
    cache.settle(FULL);
    assert_eq!(cache.read_often(), 3000);
    cache.run_out();
    cache.settle(FULL);
    assert_eq!(cache.read_often(), 3000, "the policy may have nothing to evict");
    cache.bench.engine.shared().compression.note_eviction(None, true);
    cache.settle(FULL);
    assert_eq!(cache.read_often(), 3000, "a cache that is only read evicts nothing");
    cache.bench.check(&format!("SET 8 {}", record(1, 8)), "+OK");
    cache.step(FULL);
    assert_eq!(cache.read_often(), 2999);
}

#[test]
fn hot_long_values_without_memory_never_read_as_an_older_or_another_value() {
    let mut cache = Cache::new();
    cache.settle(FULL);
    let mut rng = Rng::new(1);
    let mut values = vec![String::new(); 12];
    for n in 1000..2000 {
        let key = rng.below(values.len());
        if values[key].is_empty() || rng.below(4) == 0 {
            values[key] = n.to_string();
            cache.bench.check(&format!("SET {key} {}", values[key].repeat(5000)), "+OK");
        }
        cache.bench.check(&format!("GETRANGE {key} -4 -1"), &values[key]);
    }
    assert_eq!(cache.bench.engine.compression_stats().values, 12);
}

#[test]
fn swaps_and_toggles_keep_the_dictionary_until_no_value_uses_it() {
    let mut cache = Cache::new();
    let before = cache.fill(1);
    for _ in 0..6 {
        cache.bench.check("SWAPDB 0 1", "+OK");
        [false, true].into_iter().for_each(|is_on| cache.bench.engine.set_compression(is_on));
        (0..2).for_each(|_| _ = cache.step(AMPLE));
        assert_eq!(cache.bench.engine.compression_stats(), before);
    }
    (0..3000).for_each(|n| cache.bench.check(&format!("DEL {n}"), ":1"));
    assert_eq!(cache.settle(AMPLE).dictionaries, 0);
}

#[test]
fn a_full_cache_decompresses_only_for_real_edits_and_evicts_nothing_for_them() {
    let mut cache = Cache::new();
    cache.fill(1);
    cache.run_out();
    for command in ["DELIFEQ 1 no", "SET 2 x IFEQ no", "INCR 3", "SETBIT 4 0 0", "PFADD 5 x"] {
        cache.bench.run(command);
        assert_eq!(cache.bench.engine.compression_stats().values, 3000, "{command}");
    }
    for n in 0..1000 {
        cache.bench.run(&format!("APPEND {n} x"));
        cache.bench.check(&format!("GET {n}"), &(record(1, n) + "x"));
    }
    assert_eq!(cache.bench.engine.compression_stats().values, 3000, "one edit leaves a value compressed");
    for n in 0..5000 {
        cache.bench.run(&format!("APPEND {} x", n / 5));
    }
    let plain = 3000 - cache.bench.engine.compression_stats().values;
    assert!((1..20).contains(&plain), "{plain} values that are edited often are plain");
}

#[test]
fn eviction_waits_for_existing_and_edited_values_and_loaded_data_for_a_squeeze() {
    let mut cache = Cache::new();
    cache.bench.engine.set_compression(false);
    assert_eq!(cache.fill(1).values, 0);
    let estimate = cache.bench.engine.estimate_compression();
    cache.bench.engine.set_compression(true);
    assert!(cache.bench.engine.can_compress(None, Demand::Write));
    let stats = cache.settle(FULL);
    assert!(estimate.abs_diff(stats.saved_bytes()) < estimate / 4, "{estimate} {stats:?}");
    cache.settle(AMPLE);
    (0..3000).for_each(|n| _ = cache.bench.run(&format!("APPEND {n} x")));
    assert_eq!(cache.bench.engine.compression_stats().values, 0);
    assert!(cache.bench.engine.can_compress(Some(0), Demand::Write));
    let stats = cache.settle(FULL);
    assert_eq!(stats.values, 3000);
    assert!(cache.bench.engine.can_compress(None, Demand::Load));
    assert!(cache.settle(SHORT).stored_bytes < stats.stored_bytes);
    assert!(!cache.bench.engine.can_compress(None, Demand::Load));
}

#[test]
fn random_values_get_no_dictionary_and_hide_no_later_ones() {
    let mut cache = Cache::new();
    let mut rng = Rng::new(1);
    for n in 0..2000 {
        let value: Vec<u8> = (0..100).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        cache.bench.run_words(&[&b"SET"[..], n.to_string().as_bytes(), &value]);
    }
    assert_eq!(cache.settle(AMPLE), CompressionStats::default());
    assert_eq!(cache.bench.engine.estimate_compression(), 0);
    assert_eq!(cache.fill(1).values, 3000);
}

#[test]
fn large_random_values_do_not_keep_small_ones_from_their_dictionary() {
    let mut cache = Cache::new();
    let mut rng = Rng::new(1);
    let image: Vec<u8> = (0..125_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    for n in 0..60 {
        cache.bench.run_words(&[&b"SET"[..], format!("image{n}").as_bytes(), &image]);
    }
    assert_eq!(cache.fill(1).dictionaries, 1);
}

#[test]
fn plain_strings_grow_only_within_the_granted_memory() {
    let overwrite = format!("SET # {}", "0".repeat(100_000));
    for grow in ["SETBIT # 800000 1", "BITFIELD # SET u8 800000 1 SET u8 0 1", &overwrite] {
        let mut cache = Cache::new();
        for n in 0..40 {
            cache.bench.check_all(&[(&format!("SET {n} x"), "+OK"), (&format!("SETBIT {n} 800 1"), ":0")]);
        }
        cache.settle(Pressure { used: 0, ..FULL });
        for n in 0..40 {
            cache.bench.run(&grow.replace('#', &n.to_string()));
        }
        let plain = 40 - cache.bench.engine.compression_stats().values;
        assert!((1..=5).contains(&plain), "{plain} values are plain after {grow:.20}");
    }
}

#[test]
fn a_new_sparse_bitmap_is_compressed_and_has_short_effects() {
    for command in ["SETBIT k 7864320 1", "SETRANGE k 983040 @", "BITFIELD k SET u8 7864320 1"] {
        let mut cache = Cache::new();
        cache.bench.run(command);
        assert!(cache.bench.effects().concat().len() < 100, "{command}");
        assert_eq!(cache.bench.engine.compression_stats().values, 1, "{command}");
        cache.bench.check_all(&[("STRLEN k", ":983041"), ("BITCOUNT k -1 -1", ":1"), ("BITCOUNT k", ":1")]);
    }
}
