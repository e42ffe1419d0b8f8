//! The error of `nuthatch insight`: one server predicts, and real servers with other limits get the same requests at the same times.
//!
//! An application reads each key and stores it after a miss. A key's size, type and TTL follow from its number.
//!
//! ```sh
//! xz -dc orm-busy.trace.xz | target/release/compare insight target/release/nuthatch --format int32 --mixed
//! ```

use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read, Write};
use std::process::Command;
use std::time::{Duration, Instant};

use nuthatch_engine::insight::CAUSES;
use nuthatch_harness::{Connection, wait_for};
use nuthatch_proto::resp::encode_request;
use nuthatch_proto::splitmix;
use serde_json::Value;

use crate::hit_ratio::{Format, keys};
use crate::server::{Server, ServerSpec, connect, output};
use crate::{cluster, instructions, suites};

/// A pipeline has so many requests of the trace, and reads each of their keys once.
const DEPTH: usize = 64;
const VALUE_MAX: usize = 1 << 16;
/// Without a trace, the requests follow Zipf's law over so many keys.
const ZIPF_KEYS: f64 = 1e6;
const ZIPF_EXPONENT: f64 = 0.9;

/// Compares the hit ratios that `nuthatch insight` predicts with those of real servers
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The server
    binary: String,
    /// The format of a trace on the standard input [default: a Zipf distribution]
    #[arg(long)]
    format: Option<Format>,
    /// How many requests are replayed at most
    #[arg(long, default_value_t = 2_000_000)]
    requests: usize,
    /// The `maxmemory` of the server that predicts
    #[arg(long, default_value_t = 64)]
    mib: u32,
    /// The median size of the values, which are log-normal
    #[arg(long, default_value_t = 1000)]
    value_bytes: u32,
    /// The policies, without `allkeys-`
    #[arg(long, value_delimiter = ',', default_value = "adaptive,lru,lfu,s3fifo")]
    policies: Vec<String>,
    /// Give a third of the keys a TTL of 2 to 9 s, make a fifth hashes, and delete a key in every pipeline
    #[arg(long)]
    mixed: bool,
    /// What happens meanwhile
    #[arg(long, value_enum, default_value_t = Change::Nothing)]
    change: Change,
    /// More options for the servers
    #[arg(long, default_value = "", allow_hyphen_values = true)]
    server_options: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Change {
    /// Standalone servers.
    Nothing,
    /// Each server has a replica, which takes over after a third of the requests.
    Failover,
    /// One cluster goes from three shards to two, and gets the requests twice before and twice after.
    Shrink,
}

/// A server or a cluster, and the application in front of it.
struct Cache {
    nodes: Vec<Server>,
    connection: Connection,
    /// The hits, and the misses by cause, before each pipeline and after the last.
    totals: Vec<[u64; 5]>,
    written: HashMap<String, Written>,
}

/// What the application last did with a key.
enum Written {
    /// With its expiry time.
    Stored(Option<Instant>),
    Deleted,
}

/// One line of the output. The figures are percentages.
struct Row {
    figure: String,
    predicted: f64,
    real: f64,
}

/// Prints the predicted and the real hit ratios.
pub fn run(options: &Options) -> io::Result<()> {
    let trace = trace(options)?;
    println!("| Policy | Figure | Predicted | Real | Error |\n|---|---|--:|--:|--:|");
    for policy in &options.policies {
        let rows = match options.change {
            Change::Nothing | Change::Failover => resize(options, policy, &trace)?,
            Change::Shrink => shrink(options, policy, &trace)?,
        };
        for Row { figure, predicted, real } in rows {
            println!("| {policy} | {figure} | {predicted:.1} % | {real:.1} % | {:+.1} |", predicted - real);
        }
    }
    Ok(())
}

fn trace(options: &Options) -> io::Result<Vec<u64>> {
    let Some(format) = options.format else {
        let power = 1.0 - ZIPF_EXPONENT;
        let mut seed = 1;
        let rank = |_| (1.0 + uniform(&mut seed) * (ZIPF_KEYS.powf(power) - 1.0)).powf(power.recip()) as u64;
        return Ok((0..options.requests).map(rank).collect());
    };
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes)?;
    let mut trace = keys(format, &bytes);
    trace.truncate(options.requests);
    Ok(trace)
}

fn uniform(seed: &mut u64) -> f64 {
    splitmix::next(seed) as f64 / u64::MAX as f64
}

fn resize(options: &Options, policy: &str, trace: &[u64]) -> io::Result<Vec<Row>> {
    let start = |factor: f64| Cache::start(options, policy, (f64::from(options.mib) * factor) as u32);
    let mut caches = [start(0.5)?, start(1.0)?, start(2.0)?];
    for (number, keys) in trace.chunks(DEPTH).enumerate() {
        for cache in &mut caches {
            if options.change == Change::Failover && number == trace.len() / DEPTH / 3 {
                cache.control(options, "failover", 1, &["--promote"])?;
            }
            cache.request(options, keys)?;
        }
    }
    let report = caches[1].report()?;
    let reads = report["reads"].as_u64().unwrap_or(0);
    let mut rows = Vec::new();
    for (figure, size, cache) in [("hits at half", 1, &caches[0]), ("hits at double", 3, &caches[2])] {
        rows.push(Row {
            figure: figure.to_owned(),
            predicted: predicted(&report, size)?,
            real: cache.hit_ratio(reads),
        });
    }
    let misses = &caches[1].recent(reads)[1..];
    for (cause, &count) in CAUSES.into_iter().zip(misses) {
        rows.push(Row {
            figure: format!("misses: {cause}"),
            predicted: 100.0 * report["groups"][0]["miss_causes"][cause].as_f64().unwrap_or(f64::NAN),
            real: 100.0 * count as f64 / misses.iter().sum::<u64>() as f64,
        });
    }
    Ok(rows)
}

fn shrink(options: &Options, policy: &str, trace: &[u64]) -> io::Result<Vec<Row>> {
    let mut cache = Cache::start(options, policy, options.mib)?;
    // The first pass warms the cache, so that the prediction and the result are for the same requests in the same state.
    let replay_twice = |cache: &mut Cache| {
        trace.chunks(DEPTH).chain(trace.chunks(DEPTH)).try_for_each(|keys| cache.request(options, keys))
    };
    replay_twice(&mut cache)?;
    let report = cache.report()?;
    let (half, now) = (predicted(&report, 1)?, predicted(&report, 2)?);
    let factor = 2.0_f64 / 3.0;
    let third = format!("127.0.0.1:{}", cache.nodes[2].port);
    cache.control(options, "remove", 0, &[&third, "--shards", "2"])?;
    replay_twice(&mut cache)?;
    let real = cache.hit_ratio(report["reads"].as_u64().unwrap_or(0));
    Ok(vec![Row {
        figure: "hits on 2 shards".to_owned(),
        predicted: now + (now - half) * factor.log2(),
        real,
    }])
}

fn predicted(report: &Value, size: usize) -> io::Result<f64> {
    let ratio = report["sizes"][size]["hit_ratio"].as_f64();
    ratio
        .map(|ratio| ratio * 100.0)
        .ok_or_else(|| io::Error::other(format!("no prediction: {}", report["unknown"])))
}

/// What the application stores at a key.
struct Item {
    name: String,
    is_hash: bool,
    ttl: Option<u64>,
    bytes: usize,
}

impl Item {
    fn of(options: &Options, key: u64) -> Self {
        let mut seed = key;
        // The sum of three uniform numbers is nearly normal, with a deviation of a half.
        let normal = 2.0 * (uniform(&mut seed) + uniform(&mut seed) + uniform(&mut seed) - 1.5);
        let kind = splitmix::next(&mut seed);
        Self {
            name: format!("item:{key}"),
            is_hash: options.mixed && kind.is_multiple_of(5),
            ttl: (options.mixed && kind.is_multiple_of(3)).then_some(2 + kind / 15 % 8),
            bytes: VALUE_MAX.min((f64::from(options.value_bytes) * (0.8 * normal).exp()) as usize),
        }
    }

    /// Returns the number of commands.
    fn encode_write(&self, out: &mut Vec<u8>) -> usize {
        static VALUE: [u8; VALUE_MAX] = [b'v'; VALUE_MAX];
        let (name, value) = (self.name.as_bytes(), &VALUE[..self.bytes]);
        match (self.is_hash, self.ttl.map(|ttl| ttl.to_string())) {
            (false, None) => encode_request(out, &[b"SET", name, value]),
            (false, Some(ttl)) => encode_request(out, &[b"SET", name, value, b"EX", ttl.as_bytes()]),
            (true, None) => encode_request(out, &[b"HSET", name, b"field", value]),
            (true, Some(ttl)) => {
                encode_request(out, &[b"HSET", name, b"field", value]);
                encode_request(out, &[b"EXPIRE", name, ttl.as_bytes()]);
                return 2;
            }
        }
        1
    }
}

impl Cache {
    fn start(options: &Options, policy: &str, mib: u32) -> io::Result<Self> {
        let spec = ServerSpec::new("Nuthatch", &options.binary)
            .with(&format!("server --maxmemory {mib}mb --maxmemory-policy allkeys-{policy}"))
            .with(suites::SERVER_OPTIONS)
            .with(&options.server_options);
        let cpus = instructions::all_cpus()?;
        let clustered = spec.with("--proxy-port {port1} --cluster-migration-evicts yes");
        let nodes = match options.change {
            Change::Nothing => vec![Server::start(&spec, &cpus)?],
            Change::Failover => cluster::start(&clustered, &cpus, 1, 1)?,
            Change::Shrink => cluster::start(&clustered, &cpus, 3, 0)?,
        };
        let connection = connect(nodes[0].port + u16::from(nodes.len() > 1))?;
        Ok(Self { nodes, connection, totals: vec![[0; 5]], written: HashMap::new() })
    }

    fn control(&self, options: &Options, subcommand: &str, node: usize, more: &[&str]) -> io::Result<()> {
        let address = format!("127.0.0.1:{}", self.nodes[node].port);
        output(Command::new(&options.binary).args([subcommand, &address]).args(more)).map(drop)
    }

    fn request(&mut self, options: &Options, keys: &[u64]) -> io::Result<()> {
        let distinct: BTreeSet<_> = keys.iter().copied().collect();
        let items: Vec<_> = distinct.into_iter().map(|key| Item::of(options, key)).collect();
        let mut requests = Vec::new();
        // These count as reads, and their replies are short.
        for item in &items {
            let name = item.name.as_str();
            let words: &[&str] = if item.is_hash { &["HLEN", name] } else { &["STRLEN", name] };
            encode_request(&mut requests, words);
        }
        self.connection.write_all(&requests)?;
        requests.clear();
        let mut totals = self.totals[self.totals.len() - 1];
        let mut writes = 0;
        let now = Instant::now();
        for item in items {
            if self.reply()? != Some(0) {
                totals[0] += 1;
                continue;
            }
            writes += item.encode_write(&mut requests);
            let expiry = item.ttl.map(|ttl| now + Duration::from_secs(ttl));
            let cause = match self.written.insert(item.name, Written::Stored(expiry)) {
                None => 0,
                Some(Written::Deleted) => 1,
                Some(Written::Stored(Some(expiry))) if expiry <= now => 2,
                Some(Written::Stored(_)) => 3,
            };
            totals[1 + cause] += 1;
        }
        self.totals.push(totals);
        if options.mixed {
            let name = Item::of(options, keys[0]).name;
            encode_request(&mut requests, &["DEL", &name]);
            self.written.insert(name, Written::Deleted);
            writes += 1;
        }
        self.connection.write_all(&requests)?;
        (0..writes).try_for_each(|_| self.reply().map(drop))
    }

    fn reply(&mut self) -> io::Result<Option<i64>> {
        let reply = self.connection.frame()?;
        reply.as_error().map_or(Ok(reply.as_integer()), |error| Err(self.nodes[0].error(error)))
    }

    fn report(&self) -> io::Result<Value> {
        wait_for(|| {
            let report: Value = serde_json::from_str(&self.nodes[0].ask("MEMORY INSIGHT")?)?;
            if report["scanning"] == true {
                Err(self.nodes[0].error("the scan does not end"))
            } else {
                Ok(report)
            }
        })
    }

    /// The totals of about the last `reads` reads.
    fn recent(&self, reads: u64) -> [u64; 5] {
        let last = self.totals[self.totals.len() - 1];
        let skipped = last.iter().sum::<u64>().saturating_sub(reads);
        let first = self.totals[self.totals.partition_point(|totals| totals.iter().sum::<u64>() < skipped)];
        std::array::from_fn(|index| last[index] - first[index])
    }

    fn hit_ratio(&self, reads: u64) -> f64 {
        let recent = self.recent(reads);
        100.0 * recent[0] as f64 / recent.iter().sum::<u64>() as f64
    }
}
