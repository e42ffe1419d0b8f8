//! The longest waits on nodes of production size, where work that grows with the data shows.
//!
//! A run takes minutes, so each figure comes from one round.

use std::io::{self, Write};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, thread};

use nuthatch_engine::Rng;
use nuthatch_harness::Connection;
use nuthatch_proto::resp::encode_request;

use super::Bench;
use super::full_cache::{noise, normal};
use crate::cluster;
use crate::server::{Server, ServerSpec, connect};

const STEPS: [&str; 6] =
    ["large-fill", "large-steady", "large-save", "large-keys", "large-burst", "large-flush"];

/// The paced client stores 30,000 keys per second.
const PACED_BATCH: usize = 100;
const PACED_INTERVAL: Duration = Duration::from_micros(3_333);

/// The pipeline of a client that writes as fast as it can.
const BULK_BATCH: usize = 500;

/// The length of a step that has no end of its own.
const STEP_TIME: Duration = Duration::from_secs(5);

/// Stores numbered keys with TTLs of 3 to 24 hours.
struct Writer<'a> {
    server: &'a Server,
    connection: Connection,
    /// The number of the next key.
    next: usize,
    values: &'a [&'a [u8]],
    rng: Rng,
}

impl<'a> Writer<'a> {
    fn new(server: &'a Server, first: usize, values: &'a [&'a [u8]]) -> io::Result<Self> {
        Ok(Self { server, connection: connect(server.port)?, next: first, values, rng: Rng::new(1) })
    }

    fn encode(&mut self, count: usize) -> Vec<u8> {
        let mut requests = Vec::new();
        for number in self.next..self.next + count {
            let key = format!("session:{number:010}");
            let value = self.values[self.rng.below(self.values.len())];
            let ttl = (3 * 3600 + self.rng.below(21 * 3600)).to_string();
            encode_request(&mut requests, &[&b"SET"[..], key.as_bytes(), value, b"EX", ttl.as_bytes()]);
        }
        self.next += count;
        requests
    }

    fn read_replies(&mut self, count: usize) -> io::Result<()> {
        for _ in 0..count {
            // Redis answers OOM at times while it evicts.
            if let Some(error) = self.connection.frame()?.as_error()
                && !error.starts_with("OOM")
            {
                return Err(self.server.error(error));
            }
        }
        Ok(())
    }

    /// Sends one pipeline at a time, and encodes the next while the server works. `proceed` gets the number of stored keys.
    fn write_while(&mut self, mut proceed: impl FnMut(usize) -> io::Result<bool>) -> io::Result<()> {
        let mut requests = self.encode(BULK_BATCH);
        let mut stored = 0;
        while proceed(stored)? {
            self.connection.write_all(&requests)?;
            requests = self.encode(BULK_BATCH);
            self.read_replies(BULK_BATCH)?;
            stored += BULK_BATCH;
        }
        Ok(())
    }

    /// Writes at the fixed rate during a step. Returns the longest wait for a pipeline, in milliseconds.
    fn longest_wait(&mut self, step: impl FnOnce() -> io::Result<()> + Send) -> io::Result<f64> {
        thread::scope(|scope| {
            let step = scope.spawn(step);
            let mut longest = Duration::ZERO;
            let mut due = Instant::now();
            while longest.is_zero() || !step.is_finished() {
                let requests = self.encode(PACED_BATCH);
                thread::sleep(due.saturating_duration_since(Instant::now()));
                let began = Instant::now();
                self.connection.write_all(&requests)?;
                self.read_replies(PACED_BATCH)?;
                longest = longest.max(began.elapsed());
                due = began.max(due + PACED_INTERVAL);
            }
            step.join().unwrap_or_else(|panic| resume_unwind(panic))?;
            Ok(longest.as_secs_f64() * 1e3)
        })
    }
}

pub(super) fn node(bench: &Bench) -> io::Result<()> {
    if !bench.wants(&STEPS) {
        return Ok(());
    }
    let noise = noise();
    let rng = &mut Rng::new(1);
    let values = Vec::from_iter((0..10_000).map(|index| {
        let len = 8 + (5.0 + normal(rng)).exp() as usize;
        &noise[index * 256..][..len]
    }));
    let columns =
        bench.specs.iter().map(|spec| take_steps(bench, spec, &values)).collect::<io::Result<Vec<_>>>()?;
    for (row, name) in STEPS.into_iter().enumerate() {
        bench.row(name, "ms", columns.iter().map(|column| column[row]).collect());
    }
    Ok(())
}

fn take_steps(bench: &Bench, spec: &ServerSpec, values: &[&[u8]]) -> io::Result<[f64; STEPS.len()]> {
    let limit = if spec.is_nuthatch() { "memory-limit" } else { "maxmemory" };
    let megabytes = bench.options.cache_mib.unwrap_or(4096);
    let spec = spec.with(&format!("--{limit} {megabytes}mb --maxmemory-policy allkeys-lfu"));
    let nodes = cluster::start(&spec, &bench.both_cpus, 1, 1)?;
    let primary = &nodes[0];
    let mut bulk = Writer::new(primary, 0, values)?;
    let mut paced = Writer::new(primary, 1_000_000_000, values)?;
    let has_space = || Ok(primary.ask("INFO stats")?.contains("\nevicted_keys:0\r"));
    let fill = paced.longest_wait(|| {
        bulk.write_while(|stored| if stored % (100 * BULK_BATCH) == 0 { has_space() } else { Ok(true) })?;
        cluster::wait_for_sync(&nodes[1])
    })?;
    let rest = || {
        thread::sleep(STEP_TIME);
        Ok(())
    };
    let steady = paced.longest_wait(rest)?;
    let save = paced.longest_wait(|| save(primary))?;
    let keys = paced.longest_wait(|| primary.ask("KEYS *:nothing:*").map(drop))?;
    let began = Instant::now();
    let burst = paced.longest_wait(|| bulk.write_while(|_| Ok(began.elapsed() < STEP_TIME)))?;
    let flush = paced.longest_wait(|| primary.ask("FLUSHALL ASYNC").and_then(|_| rest()))?;
    Ok([fill, steady, save, keys, burst, flush])
}

fn save(server: &Server) -> io::Result<()> {
    server.ask("BGSAVE")?;
    while server.ask("INFO persistence")?.contains("rdb_bgsave_in_progress:1") {
        thread::sleep(Duration::from_millis(200));
    }
    server.wait_for("INFO persistence", |info| info.contains("rdb_last_bgsave_status:ok"))
}

pub(super) fn turnover(bench: &Bench) -> io::Result<()> {
    let names = ["turnover-fill", "turnover-first", "turnover-second"];
    if !bench.wants(&names) {
        return Ok(());
    }
    let few = turn_over(bench, bench.options.turnover_keys / 10)?;
    let all = turn_over(bench, bench.options.turnover_keys)?;
    for (row, name) in names.into_iter().enumerate() {
        bench.row(name, "ms", vec![few[row], all[row]]);
    }
    Ok(())
}

/// Writes all keys three times. Returns for each pass the most milliseconds that the IO thread ran during one pipeline.
fn turn_over(bench: &Bench, keys: usize) -> io::Result<[f64; 3]> {
    let server = Server::start(&bench.subject().with("--io-threads 1"), &bench.both_cpus)?;
    let thread = io_thread(&server)?;
    let mut writer = Writer::new(&server, 0, &[b"12345678"])?;
    let mut passes = [0.0_f64; 3];
    let mut before = cpu_milliseconds(&thread)?;
    for longest in &mut passes {
        writer.next = 0;
        writer.write_while(|stored| {
            let now = cpu_milliseconds(&thread)?;
            *longest = longest.max(now - before);
            before = now;
            Ok(stored < keys)
        })?;
    }
    Ok(passes)
}

/// The directory in /proc of the thread that runs commands. In Redis and Valkey, that is the main thread.
fn io_thread(server: &Server) -> io::Result<PathBuf> {
    let threads = PathBuf::from(format!("/proc/{}/task", server.id()));
    let is_io = |thread: &PathBuf| fs::read(thread.join("comm")).is_ok_and(|name| name == b"io-0\n");
    let found = fs::read_dir(&threads)?.flatten().map(|entry| entry.path()).find(is_io);
    Ok(found.unwrap_or_else(|| threads.join(server.id().to_string())))
}

fn cpu_milliseconds(thread: &Path) -> io::Result<f64> {
    let counters = fs::read_to_string(thread.join("schedstat"))?;
    let nanoseconds: f64 =
        counters.split(' ').next().unwrap_or_default().parse().map_err(io::Error::other)?;
    Ok(nanoseconds / 1e6)
}
