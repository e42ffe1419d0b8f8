//! A replicated cluster that is full, evicts and expires, beside peers that have the same resident memory.

use std::f64::consts::TAU;
use std::io;
use std::rc::Rc;

use nuthatch_engine::Rng;
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::Bench;
use super::look_aside::{Client, Item, MEMCACHED, look_up, memcached};
use crate::cluster;
use crate::load::median;
use crate::server::{Server, ServerSpec, connect, cpu_nanoseconds};

const SHARDS: usize = 3;
/// Nuthatch's `memory-limit`.
const MEGABYTES: usize = 256;
/// The limit with which a peer first fills. It is then raised until the peer is as large as Nuthatch.
const FIRST_MEGABYTES: usize = MEGABYTES * 3 / 4;
/// About ten times as many as fit.
const KEYS: usize = 9_000_000;
/// Each of the two phases of the warm-up, and each round.
const WARMING_LOOKUPS: usize = 2_500_000;
const ROUND_LOOKUPS: usize = 400_000;
/// The lookups in flight, over all shards.
const WINDOW: usize = 384;
/// Every so many keys, one is read to estimate the payload.
const PROBE_STEP: usize = 13;
const VALUE_MAX: usize = 32 * 1024;
const NOISE: usize = 4 << 20;
const MIB: f64 = (1 << 20) as f64;

const ROWS: [(&str, &str); 5] = [
    ("cache-resident", "MiB"),
    ("cache-overhead", "%"),
    ("cache-misses", "%"),
    ("cache-request", "µs"),
    ("cache-page-faults", "per 1,000"),
];

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    strings(bench)?;
    super::mixed_cache::run(bench)
}

fn strings(bench: &Bench) -> io::Result<()> {
    if !bench.wants(&ROWS.map(|(name, _)| name)) {
        return Ok(());
    }
    let noise = noise();
    let mut specs = vec![memcached(FIRST_MEGABYTES)];
    for spec in &bench.specs {
        specs.push(if spec.is_nuthatch() {
            spec.with(&format!("--memory-limit {MEGABYTES}mb --maxmemory-policy allkeys-adaptive"))
        } else {
            spec.with(&format!("--maxmemory {FIRST_MEGABYTES}mb --maxmemory-policy allkeys-lfu"))
        });
    }
    let mut caches = Vec::new();
    for spec in &specs {
        let mut cache = Cache::start(bench, spec, &noise)?;
        cache.load(WARMING_LOOKUPS)?;
        caches.push(cache);
    }
    let goal = caches.last().map_or(0.0, Cache::resident);
    for (cache, spec) in caches.iter_mut().zip(&specs) {
        if !spec.command.iter().any(|word| word == "--memory-limit") {
            cache.grow_to(goal)?;
        }
        cache.load(WARMING_LOOKUPS)?;
    }
    let mut rounds = vec![Vec::new(); caches.len()];
    for _ in 0..bench.options.rounds {
        for (cache, rounds) in caches.iter_mut().zip(&mut rounds) {
            rounds.push(cache.measure()?);
        }
    }
    let mut columns = Vec::new();
    for (cache, rounds) in caches.iter_mut().zip(&rounds) {
        let [misses, cpu, faults] =
            [0, 1, 2].map(|row| median(rounds.iter().map(|round| round[row]).collect()));
        let resident = cache.resident();
        columns.push([resident, 100.0 * (1.0 - cache.payload()? / resident), misses, cpu, faults]);
    }
    for (row, (name, unit)) in ROWS.into_iter().enumerate() {
        bench.row(name, unit, columns.iter().map(|column| column[row]).collect());
    }
    Ok(())
}

/// The bytes that values are cut from.
pub(super) fn noise() -> Vec<u8> {
    let mut rng = Rng::new(1);
    Vec::from_iter((0..NOISE + VALUE_MAX).map(|_| rng.next_u64() as u8))
}

/// A number between 0 and 1, without either.
fn fraction(rng: &mut Rng) -> f64 {
    ((rng.next_u64() >> 11) as f64 + 0.5) / (1_u64 << 53) as f64
}

/// A number of the standard normal distribution.
pub(super) fn normal(rng: &mut Rng) -> f64 {
    (-2.0 * fraction(rng).ln()).sqrt() * (TAU * fraction(rng)).cos()
}

/// A key's value has a log-normal size with a median of 300 bytes. One key in 32 lives for 10 s.
fn item(number: usize, noise: &[u8]) -> Item<'_> {
    let rng = &mut Rng::new(number as u64);
    let len = ((8.0 + 292.0 * (1.2 * normal(rng)).exp()) as usize).min(VALUE_MAX);
    let ttl = if rng.below(32) == 0 { 10 } else { [900, 3600, 86_400][number % 3] };
    Item { key: format!("shop:product:{number:09}:v2"), value: &noise[rng.below(NOISE)..][..len], ttl }
}

pub(super) struct Cache<'a> {
    /// The primaries first.
    nodes: Rc<[Server]>,
    clients: Vec<Client>,
    shard_of_slot: Vec<usize>,
    noise: &'a [u8],
    /// Every cache gets the same lookups.
    rng: Rng,
}

impl<'a> Cache<'a> {
    fn start(bench: &Bench, spec: &ServerSpec, noise: &'a [u8]) -> io::Result<Self> {
        let nodes = if spec.name == MEMCACHED {
            (0..SHARDS).map(|_| Server::spawn(spec, &bench.one_cpu)).collect::<io::Result<Vec<_>>>()?
        } else {
            cluster::start(spec, &bench.one_cpu, SHARDS, 1)?
        };
        Self::new(nodes.into(), SHARDS, noise)
    }

    pub(super) fn new(nodes: Rc<[Server]>, shards: usize, noise: &'a [u8]) -> io::Result<Self> {
        let mut shard_of_slot = Vec::from_iter((0..usize::from(SLOT_COUNT)).map(|slot| slot % shards));
        if nodes[0].name != MEMCACHED {
            read_slots(&nodes[..shards], &mut shard_of_slot)?;
        }
        let clients = nodes[..shards].iter().map(Client::connect).collect::<io::Result<_>>()?;
        Ok(Self { nodes, clients, shard_of_slot, noise, rng: Rng::new(2) })
    }

    fn by_shard(&self, numbers: impl Iterator<Item = usize>) -> Vec<Vec<Item<'a>>> {
        let mut items = Vec::from_iter(self.clients.iter().map(|_| Vec::new()));
        for number in numbers {
            let item = item(number, self.noise);
            items[self.shard_of_slot[usize::from(Slot::of_key(item.key.as_bytes()).number())]].push(item);
        }
        items
    }

    /// Looks up keys whose popularity is Zipf(0.9). Returns the number of misses.
    pub(super) fn load(&mut self, lookups: usize) -> io::Result<usize> {
        let span = (KEYS as f64).powf(0.1) - 1.0;
        let mut misses = 0;
        for done in (0..lookups).step_by(WINDOW) {
            let ranks =
                (0..WINDOW.min(lookups - done)).map(|_| (1.0 + fraction(&mut self.rng) * span).powi(10));
            let numbers = Vec::from_iter(ranks.map(|rank| rank as usize));
            let items = self.by_shard(numbers.into_iter());
            misses += look_up(&mut self.clients, &items)?;
        }
        Ok(misses)
    }

    /// The percentage of misses, the CPU time per request, and the page faults per 1,000 requests.
    fn measure(&mut self) -> io::Result<[f64; 3]> {
        let faults = |nodes: &[Server]| nodes.iter().map(Server::page_faults).sum::<u64>();
        let cpu_before = cpu_nanoseconds(&self.nodes);
        let faults_before = faults(&self.nodes);
        let misses = self.load(ROUND_LOOKUPS)?;
        let requests = (ROUND_LOOKUPS + misses) as f64;
        Ok([
            100.0 * misses as f64 / ROUND_LOOKUPS as f64,
            (cpu_nanoseconds(&self.nodes) - cpu_before) as f64 / 1e3 / requests,
            (faults(&self.nodes) - faults_before) as f64 * 1e3 / requests,
        ])
    }

    /// The mean resident MiB of the primaries.
    fn resident(&self) -> f64 {
        self.nodes[..SHARDS].iter().map(Server::resident_bytes).sum::<u64>() as f64 / MIB / SHARDS as f64
    }

    /// Raises the limit of a full cache in proportion, so that its primaries come to take so many resident MiB.
    fn grow_to(&mut self, resident: f64) -> io::Result<()> {
        let megabytes = (FIRST_MEGABYTES as f64 * resident / self.resident()).round() as usize;
        for node in self.nodes.iter() {
            Client::connect(node)?.set_limit(megabytes)?;
        }
        Ok(())
    }

    /// The mean MiB of keys and values in a primary, from a sample of all keys.
    fn payload(&mut self) -> io::Result<f64> {
        let mut bytes = 0;
        for window in Vec::from_iter((1..KEYS).step_by(PROBE_STEP)).chunks(WINDOW) {
            let items = self.by_shard(window.iter().copied());
            for (client, items) in self.clients.iter_mut().zip(&items) {
                bytes += client.held_bytes(items)?;
            }
        }
        Ok((bytes * PROBE_STEP) as f64 / MIB / SHARDS as f64)
    }
}

fn read_slots(nodes: &[Server], shard_of_slot: &mut [usize]) -> io::Result<()> {
    let reply = connect(nodes[0].port)?.ask("CLUSTER SLOTS")?;
    for range in reply.as_elements().unwrap_or_default() {
        let parse = || {
            let [first, last, primary, ..] = range.as_elements()? else { return None };
            let port = primary.as_elements()?.get(1)?.as_integer()?;
            let shard = nodes.iter().position(|node| i64::from(node.port) == port)?;
            Some((first.as_integer()? as usize..=last.as_integer()? as usize, shard))
        };
        let (slots, shard) =
            parse().ok_or_else(|| nodes[0].error("CLUSTER SLOTS names an unexpected primary"))?;
        shard_of_slot[slots].fill(shard);
    }
    Ok(())
}
