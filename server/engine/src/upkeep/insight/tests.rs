//! Runs the simulation beside a real engine that evicts.

use nuthatch_proto::slot::Slot;

use super::*;
use crate::store::tuning::Uses;
use crate::testing::Bench;
use crate::upkeep::eviction::{Chart, Evicted, First};

const BYTES: usize = 300 << 10;
const LRU: Eviction = Eviction { among: Among::All, first: First::LeastRecent, samples: 5 };

/// A real cache with its simulation.
struct Cache {
    bench: Bench,
    simulation: Simulation,
    eviction: Eviction,
    limit: u64,
    /// Memory that no key accounts for, and of which the simulation is not told.
    overhead: u64,
    chart: Chart,
}

impl Cache {
    fn new(eviction: Eviction, uses: Uses, limit: u64) -> Self {
        let bench = Bench::new();
        bench.engine.track_uses(0, uses);
        let simulation = Simulation::start(&bench.engine, BYTES, Some(eviction), Memory::default());
        let mut cache = Self { bench, simulation, eviction, limit, overhead: 0, chart: Chart::default() };
        cache.tick();
        cache
    }

    fn memory(&self) -> Memory {
        let used = self.overhead + self.bench.engine.database_usage(0).bytes;
        Memory { used, limit: self.limit, fixed: 0 }
    }

    fn tick(&mut self) {
        loop {
            let (memory, stats) = (self.memory(), self.bench.stats);
            let now = Timestamp(self.bench.now);
            self.simulation.tick(&self.bench.engine, now, memory, stats.keyspace_hits, stats.keyspace_misses);
            if !self.simulation.is_seeding() {
                return;
            }
        }
    }

    fn run(&mut self, line: &str) -> String {
        let reply = self.bench.run(line);
        while self.memory().used > self.limit {
            let (engine, mut cx) = self.bench.parts();
            assert_eq!(engine.evict(&mut cx, self.eviction, &mut self.chart), Evicted::Key);
        }
        if Simulation::is_due(&self.bench.engine) {
            let used = self.memory().used;
            self.simulation.replay(&self.bench.engine, used);
        }
        reply
    }

    /// Names that stay in the sample at any stride of these tests.
    fn sampled_keys(&self) -> impl Iterator<Item = String> + use<> {
        let function = self.bench.engine.hash().clone();
        (0..)
            .map(|n| format!("key{n}"))
            .filter(move |key| KeyId::new(function.of(key.as_bytes()), 0).0 < u64::MAX / 256)
    }

    fn key_id(&self, key: &str) -> KeyId {
        KeyId::new(self.bench.engine.hash().of(key.as_bytes()), 0)
    }

    /// Reads a key that is absent. Returns the cause, and the sizes that miss it too.
    fn miss(&mut self, key: &str) -> (&'static str, Vec<f64>) {
        self.tick();
        let before = self.simulation.totals();
        assert_eq!(self.run(&format!("EXISTS {key}")), ":0");
        self.tick();
        let after = self.simulation.totals();
        let cause = (0..CAUSES.len()).find(|&cause| after.causes[cause] > before.causes[cause]);
        let sizes = (0..FACTORS.len()).filter(|&size| after.simulated[size] > before.simulated[size]);
        (cause.map_or("none", |cause| CAUSES[cause]), sizes.map(|size| FACTORS[size]).collect())
    }

    /// Reads keys with a skewed popularity and stores the misses, a millisecond apart.
    fn look_aside(&mut self, requests: usize) {
        let mut rng = Rng::new(self.bench.now);
        for _ in 0..requests {
            self.bench.now += 1;
            let bound = rng.below(200) + 1;
            let key = rng.below(bound * bound) + 1_000_000;
            if self.run(&format!("GET {key}")) == "nil" {
                assert_eq!(self.run(&format!("SET {key} value EX 1000")), "+OK");
            }
        }
        self.tick();
    }
}

#[test]
fn every_way_to_lose_a_key_has_its_cause() {
    let mut cache = Cache::new(LRU, Uses::Time, 1 << 20);
    let mut keys = cache.sampled_keys();
    for (cause, lines) in [
        ("new", &[][..]),
        ("new", &["DEL @"]),
        ("deleted", &["SET @ 1", "DEL @"]),
        ("deleted", &["SET @ 1", "GETDEL @"]),
        ("deleted", &["SET @ 1", "RENAME @ {@}other"]),
        ("deleted", &["RPUSH @ 1", "LPOP @"]),
        ("deleted", &["HSET @ a 1", "FLUSHDB"]),
        ("deleted", &["SADD @ 1", "FLUSHALL"]),
        ("expired", &["SET @ 1 PX 10"]),
        ("expired", &["INCR @", "PEXPIRE @ 10"]),
        ("expired", &["HSET @ a 1", "HPEXPIRE @ 10 FIELDS 1 a"]),
    ] {
        let key = keys.next().unwrap();
        for line in lines {
            cache.run(&line.replace('@', &key));
        }
        cache.bench.now += 10;
        assert_eq!(cache.miss(&key), (cause, FACTORS.into()), "{lines:?}");
    }
}

#[test]
fn a_larger_cache_keeps_an_evicted_key_until_it_is_deleted_or_expires() {
    let mut cache = Cache::new(LRU, Uses::Time, 100_000);
    let keys = Vec::from_iter(cache.sampled_keys().take(3));
    for key in &keys {
        cache.run(&format!("SET {key} 1 EX 100"));
    }
    let mut fillers = 0..;
    // A lookup would store the keys again in the caches that have evicted them.
    while cache.run("KEYS key*").contains("key") {
        cache.bench.now += 1024;
        for n in fillers.by_ref().take(200) {
            cache.run(&format!("SET {n} 1"));
        }
    }
    let (cause, sizes) = cache.miss(&keys[0]);
    assert!(cause == "evicted" && sizes.contains(&0.25) && !sizes.contains(&4.0), "{cause} {sizes:?}");
    cache.run(&format!("DEL {}", keys[1]));
    assert_eq!(cache.miss(&keys[1]), ("deleted", FACTORS.into()));
    cache.bench.now += 100_000;
    assert_eq!(cache.miss(&keys[2]), ("expired", FACTORS.into()));
}

#[test]
fn an_eviction_is_remembered_after_the_largest_cache_has_evicted_the_key() {
    let mut cache = Cache::new(LRU, Uses::Time, 2_000);
    cache.simulation.records = Records::new(1000, None);
    let keys = Vec::from_iter(cache.sampled_keys().take(1300));
    for (number, key) in keys.iter().enumerate() {
        cache.run(&format!("SET {key} 1 EX {}", [2000, 9000, 9_000_000][number % 3]));
        cache.bench.now += 1024;
    }
    cache.run(&format!("DEL {}", keys[..50].join(" ")));
    cache.bench.now += 2_000_000;
    for (number, key) in keys[..100].iter().enumerate() {
        assert_eq!(cache.simulation.records.find(cache.key_id(key)), None);
        let cause = if number < 50 { "deleted" } else { ["expired", "evicted", "evicted"][number % 3] };
        assert_eq!(cache.miss(key).0, cause, "{number}");
    }
}

#[test]
fn the_simulated_real_size_misses_as_often_as_the_real_cache() {
    for (first, uses) in [
        (First::LeastRecent, Uses::Time),
        (First::Unpromising, Uses::Queue),
        (First::LeastDense, Uses::Density),
    ] {
        let mut cache = Cache::new(Eviction { first, ..LRU }, uses, 250_000);
        cache.look_aside(40_000);
        let Counts { causes, simulated, lost_events, .. } = cache.simulation.totals();
        let real: u64 = causes.iter().sum();
        assert!(simulated[REAL_SIZE].abs_diff(real) < real / 25, "{first:?}: {simulated:?} and {real}");
        assert!(simulated[..4].is_sorted_by(|smaller, larger| smaller > larger), "{first:?}: {simulated:?}");
        assert_eq!(lost_events, 0);
    }
}

#[test]
fn the_simulated_real_size_fills_with_the_real_cache_despite_an_overhead() {
    let mut cache = Cache::new(LRU, Uses::Time, 1_000_000);
    cache.overhead = 400_000;
    for round in 0..2 {
        let mut n = 0;
        while cache.memory().used < 900_000 {
            cache.run(&format!("SET {n} value"));
            n += 1;
        }
        cache.tick();
        let held = cache.simulation.records.caches[REAL_SIZE].keys;
        assert!(held > cache.simulation.sampled_keys() * 9 / 10, "{held} in round {round}");
        cache.run("FLUSHALL");
    }
}

#[test]
fn only_the_flush_of_an_open_slot_needs_a_restart() {
    let mut cache = Cache::new(LRU, Uses::Time, 1 << 20);
    let [closed, open] = ["a", "b"].map(|key| {
        cache.run(&format!("SET {key} 1"));
        Slot::of_key(key.as_bytes())
    });
    cache.bench.engine.set_gate(closed, Gate::Shut);
    let before = Simulation::bulk_changes(&cache.bench.engine);
    for (slot, changes) in [(closed, 0), (open, 1)] {
        assert_eq!(cache.bench.flush_slot(slot), 1);
        assert_eq!(Simulation::bulk_changes(&cache.bench.engine) - before, changes);
    }
}

#[test]
fn permanent_keys_can_exceed_a_size_under_a_volatile_policy() {
    let mut cache = Cache::new(Eviction { among: Among::Expiring, ..LRU }, Uses::Time, 250_000);
    let mut n = 0;
    while cache.memory().used < 95_000 {
        cache.run(&format!("SET {n} value"));
        n += 1;
    }
    cache.look_aside(5_000);
    assert_eq!(cache.simulation.totals().refused.map(|keys| keys > 0), [true, false, false, false, false]);
}

#[test]
fn seeding_finds_the_sampled_keys_within_the_records() {
    let mut cache = Cache::new(LRU, Uses::Time, 1 << 30);
    cache.simulation.stop(&cache.bench.engine);
    let keys =
        Vec::from_iter((0..30_000).map(|n| if n % 2 == 0 { format!("{n}") } else { format!("{{tag}}{n}") }));
    for keys in keys.chunks(100) {
        cache.bench.run(&format!("MSET {} 1", keys.join(" 1 ")));
    }
    cache.simulation = Simulation::start(&cache.bench.engine, BYTES, Some(LRU), Memory::default());
    cache.tick();
    let sampled =
        Vec::from_iter(keys.iter().filter(|key| cache.key_id(key).0 < cache.simulation.key_bound()));
    assert!(cache.simulation.stride > STRIDE_MIN && sampled.len() > 200, "{}", sampled.len());
    assert_eq!(cache.simulation.sampled_keys(), sampled.len());
    assert_eq!(cache.simulation.records.caches[0].keys, sampled.len());

    let (key, id) = (sampled[0], cache.key_id(sampled[0]));
    for (line, was_read) in
        [("TTL @", None), ("GET @", Some(true)), ("APPEND @ 1", Some(false)), ("EXISTS @", Some(false))]
    {
        cache.run(&line.replace('@', key));
        cache.tick();
        assert_eq!(cache.simulation.was_read(id), was_read, "{line}");
    }
    cache.bench.now += LENGTH_MAX_MS;
    cache.tick();
    assert_eq!(cache.simulation.was_read(cache.key_id(sampled[1])), Some(false));
}

#[test]
fn a_hot_key_takes_few_events_and_a_flood_is_counted_as_lost() {
    let mut cache = Cache::new(LRU, Uses::Time, 1 << 20);
    let key = cache.sampled_keys().next().unwrap();
    cache.bench.engine.shared().trace.set_bounds(cache.simulation.key_bound(), 0);
    for _ in 0..1000 {
        cache.bench.run(&format!("INCR {key}"));
        cache.bench.run(&format!("GET {key}"));
    }
    cache.tick();
    assert!(cache.simulation.totals().events <= 10, "{:?}", cache.simulation.totals());
    cache.bench.run(&format!("MGET {}", Vec::from_iter(cache.sampled_keys().take(1000)).join(" ")));
    cache.tick();
    assert!(cache.simulation.totals().lost_events > 700 && !cache.simulation.has_diverged());
    cache.bench.run(&format!("DEL {}", Vec::from_iter(cache.sampled_keys().take(1000)).join(" ")));
    cache.tick();
    assert!(cache.simulation.has_diverged());
}

#[test]
fn the_period_is_the_later_half_of_the_reads_and_at_most_an_hour() {
    let mut window = Window::new(Mark::default());
    let mut now = Mark::default();
    let mut pass = |seconds: u64, reads_per_second: u64| {
        for _ in 0..seconds {
            now.time.0 += 1000;
            now.counts.reads += reads_per_second;
            now.counts.samples += reads_per_second / 100;
            window.advance(now, drop);
        }
        window.period(&now).milliseconds / 1000
    };
    assert_eq!(pass(10, 10_000), 10, "too few misses to leave any out");
    assert!((300..400).contains(&pass(590, 10_000)));
    assert!((3400..=3600).contains(&pass(20_000, 10_000)));
    assert!((3400..=3600).contains(&pass(20_000, 0)));
}

#[test]
fn a_log_of_names_keeps_its_size_and_the_shares_of_its_names() {
    let mut rng = Rng::new(1);
    let mut log = NameLog::new(20_000);
    let long = [b'x'; 1000];
    for n in 0..200_000 {
        if rng.next_u64() <= log.bound() {
            log.push(if n < 50_000 { &long } else { b"short" }, 0, u8::from(n >= 50_000), &mut rng);
        }
    }
    let weight = |log: &NameLog, len| {
        log.iter().filter(|name| name.name.len() == len).map(|name| name.weight).sum::<u64>()
    };
    assert!((35_000..65_000).contains(&weight(&log, 128)) && (125_000..175_000).contains(&weight(&log, 5)));
    assert!(log.iter().map(|name| name.name.len()).sum::<usize>() <= 20_000);
    log.forget(0);
    assert_eq!(weight(&log, 128), 0);
}
