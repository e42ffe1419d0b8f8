//! The rows of `full-cache` for data of many types and sizes: one replicated shard, beside peers of the same resident memory.

use std::collections::BTreeSet;
use std::io;

use nuthatch_harness::Connection;
use nuthatch_harness::data::{DataType, Generator, Item, Mix};
use nuthatch_proto::resp::Frame;

use super::Bench;
use super::items::store;
use crate::cluster;
use crate::load::median;
use crate::server::{Server, ServerSpec, connect, cpu_nanoseconds};

const MEGABYTES: usize = 256;
/// About ten times as many as fit.
const KEYS_PER_MIB: usize = 1200;
/// The lookups in flight.
const WINDOW: usize = 32;
const MIB: f64 = (1 << 20) as f64;

/// The types that every peer has. Sparse bitmaps are left out, because their payload need not be resident.
const TYPES: [DataType; 9] = [
    DataType::String,
    DataType::JsonText,
    DataType::Hash,
    DataType::ExpiringHash,
    DataType::List,
    DataType::Set,
    DataType::SortedSet,
    DataType::Stream,
    DataType::HyperLogLog,
];

const ROWS: [(&str, &str); 5] = [
    ("mixed-resident", "MiB"),
    ("mixed-overhead", "%"),
    ("mixed-misses", "%"),
    ("mixed-lookup", "µs"),
    ("mixed-refused", "writes"),
];

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    if !bench.wants(&ROWS.map(|(name, _)| name)) {
        return Ok(());
    }
    let megabytes = bench.options.cache_mib.unwrap_or(MEGABYTES);
    let first_megabytes = megabytes * 3 / 4;
    let keys = megabytes * KEYS_PER_MIB;
    let mut caches = Vec::new();
    for spec in &bench.specs {
        let limit = if spec.is_nuthatch() {
            format!("--memory-limit {megabytes}mb --maxmemory-policy allkeys-adaptive")
        } else {
            format!("--maxmemory {first_megabytes}mb --maxmemory-policy allkeys-lfu")
        };
        let mut cache = Cache::start(bench, &spec.with(&limit), keys)?;
        cache.load(keys / 2)?;
        caches.push(cache);
    }
    let goal = caches.last().map_or(0.0, Cache::resident);
    for (cache, spec) in caches.iter_mut().zip(&bench.specs) {
        if !spec.is_nuthatch() {
            let limit = first_megabytes as f64 * goal / cache.resident();
            cache.nodes[0].ask(&format!("CONFIG SET maxmemory {limit:.0}mb"))?;
        }
        cache.load(keys / 2)?;
    }
    let mut rounds = vec![Vec::new(); caches.len()];
    for _ in 0..bench.options.rounds {
        for (cache, rounds) in caches.iter_mut().zip(&mut rounds) {
            rounds.push(cache.load(keys / 6)?);
        }
    }
    // memcached has none of the collections.
    let mut columns = vec![[f64::NAN; ROWS.len()]];
    for (cache, rounds) in caches.iter_mut().zip(&rounds) {
        let [misses, cpu] = [0, 1].map(|row| median(rounds.iter().map(|round| round[row]).collect()));
        let resident = cache.resident();
        columns.push([
            resident,
            100.0 * (1.0 - cache.payload()? / resident),
            misses,
            cpu,
            cache.refused as f64,
        ]);
    }
    for (row, (name, unit)) in ROWS.into_iter().enumerate() {
        bench.row(name, unit, columns.iter().map(|column| column[row]).collect());
    }
    Ok(())
}

fn item(number: u64) -> Item {
    let mix = Mix { types: TYPES.into(), median: 2000, sigma: 1.5, max: 2 << 20 };
    Generator::new(number).item(&mix, format!("item:{number:09}"))
}

struct Cache {
    /// The primary and its replica.
    nodes: Vec<Server>,
    connection: Connection,
    keys: usize,
    /// Every cache gets the same lookups.
    generator: Generator,
    refused: usize,
}

impl Cache {
    fn start(bench: &Bench, spec: &ServerSpec, keys: usize) -> io::Result<Self> {
        let nodes = cluster::start(spec, &bench.one_cpu, 1, 1)?;
        let connection = connect(nodes[0].port)?;
        Ok(Self { nodes, connection, keys, generator: Generator::new(0), refused: 0 })
    }

    /// Reads keys of Zipf(0.9) popularity and stores each miss. Returns the percentage of misses and the CPU time per lookup.
    fn load(&mut self, lookups: usize) -> io::Result<[f64; 2]> {
        let span = (self.keys as f64).powf(0.1) - 1.0;
        let cpu_before = cpu_nanoseconds(&self.nodes);
        let mut done = 0;
        let mut misses = 0;
        while done < lookups {
            let fractions = (0..WINDOW).map(|_| self.generator.below(1 << 30) as f64 / f64::from(1 << 30));
            // A collection that missed twice in a window would get its elements twice.
            let numbers =
                BTreeSet::from_iter(fractions.map(|fraction| (1.0 + fraction * span).powi(10) as u64));
            let items = Vec::from_iter(numbers.into_iter().map(item));
            let replies = self.connection.ask_all(&Vec::from_iter(items.iter().map(Item::read)))?;
            done += items.len();
            let mut missing = Vec::new();
            for (item, reply) in items.into_iter().zip(replies) {
                if let Some(error) = reply.as_error() {
                    return Err(self.nodes[0].error(error));
                }
                if matches!(reply, Frame::Null | Frame::Integer(0)) || matches!(reply.as_elements(), Some([]))
                {
                    missing.push(item);
                }
            }
            misses += missing.len();
            self.refused += store(&mut self.connection, &missing)?;
        }
        let cpu = cpu_nanoseconds(&self.nodes) - cpu_before;
        Ok([100.0 * misses as f64 / done as f64, cpu as f64 / 1e3 / done as f64])
    }

    /// The primary's resident MiB.
    fn resident(&self) -> f64 {
        self.nodes[0].resident_bytes() as f64 / MIB
    }

    /// The MiB of its keys and elements.
    fn payload(&mut self) -> io::Result<f64> {
        let reply = self.connection.ask("KEYS *")?;
        let keys =
            reply.as_elements().ok_or_else(|| self.nodes[0].error(&format!("KEYS gives {reply:?}")))?;
        let numbers = keys.iter().filter_map(|key| key.as_text()?.strip_prefix("item:")?.parse().ok());
        Ok(numbers.map(|number| item(number).payload()).sum::<usize>() as f64 / MIB)
    }
}
