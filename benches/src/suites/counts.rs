//! Instructions, system calls, wakeups and page faults on the workloads of the other suites.
//!
//! Each workload runs twice: at full speed for the kernel's counts, and with less work under callgrind.

use std::time::{Duration, Instant};
use std::{io, thread};

use super::full_cache::{self, Cache};
use super::requests::{CLUSTER_SCENARIOS, run_jobs};
use super::{Bench, migration, reshard};
use crate::cluster;
use crate::counters::{self, Threads};
use crate::load::{Load, SET, Scenario, Target, scenario, without_errors};
use crate::server::{Server, ServerSpec};

/// The counts of one run, per unit of work: instructions, or the kernel's three.
type Counts = Vec<f64>;

/// Gives the counts for each of its names.
type Workload = fn(&Run<'_>) -> io::Result<Vec<Counts>>;

const WORKLOADS: [(&[&str], Workload); 6] = [
    (&["count-flood", "count-paced"], full_cache),
    (&["count-idle", "count-set1", "count-set16", "count-get1", "count-get16"], requests),
    (&["count-set16-48-nodes"], large_cluster),
    (&["count-migrate-key", "count-migrate-field"], migrations),
    (&["count-reshard-slot"], reshard_slots),
    (&["count-bullmq-job"], bullmq),
];

const COUNTS: [&str; 4] = ["instructions", "syscalls", "wakeups", "faults"];

/// The gap between two paced lookups: 8,000 per second.
const PACE: Duration = Duration::from_micros(125);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Meter {
    Callgrind,
    Kernel,
}

struct Run<'a> {
    bench: &'a Bench,
    spec: &'a ServerSpec,
    meter: Meter,
}

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    for (names, workload) in WORKLOADS {
        if !bench.wants(names) {
            continue;
        }
        let mut columns = Vec::new();
        for spec in &bench.specs {
            let instructions = workload(&Run { bench, spec, meter: Meter::Callgrind })?;
            let events = workload(&Run { bench, spec, meter: Meter::Kernel })?;
            columns.push(Vec::from_iter(
                instructions.into_iter().zip(events).map(|(one, other)| [one, other].concat()),
            ));
        }
        for (row, name) in names.iter().enumerate() {
            for (index, count) in COUNTS.iter().enumerate() {
                let figures = columns.iter().map(|column| column[row][index]).collect();
                bench.row(&format!("{} {count}", name.trim_start_matches("count-")), "", figures);
            }
        }
    }
    Ok(())
}

impl Run<'_> {
    /// How much to do of work that takes so many units at full speed.
    fn scaled(&self, units: usize) -> usize {
        if self.meter == Meter::Callgrind { units / 8 } else { units }
    }

    fn counted_spec(&self, options: &str) -> ServerSpec {
        let spec = self.spec.with(options);
        if self.meter == Meter::Callgrind { counters::under_callgrind(&spec) } else { spec }
    }

    /// Callgrind gets both CPUs to save time. The kernel's counts are taken on the CPUs of the timed suites.
    fn cpus<'c>(&'c self, timed: &'c str) -> &'c str {
        if self.meter == Meter::Callgrind { &self.bench.both_cpus } else { timed }
    }

    /// `work` returns how many units it has done.
    fn count<'s>(
        &self,
        nodes: impl IntoIterator<Item = &'s Server>,
        threads: Threads,
        work: impl FnOnce() -> io::Result<f64>,
    ) -> io::Result<Counts> {
        let nodes = Vec::from_iter(nodes);
        if self.meter == Meter::Callgrind {
            let threads = if self.spec.is_nuthatch() { threads } else { Threads::All };
            let (instructions, units) = counters::instructions(&nodes, threads, work)?;
            return Ok(vec![instructions / units]);
        }
        let (events, units) = counters::kernel_events(&nodes, work)?;
        Ok(events.iter().map(|count| count / units).collect())
    }

    /// The counts per request of the first so many shards of a cluster in which each shard has one replica.
    fn count_requests(&self, nodes: &[Server], counted: usize, scenario: &Scenario) -> io::Result<Counts> {
        let usual = self.bench.options.load;
        let load = Load { keys: self.scaled(usual.keys / 4), requests: self.scaled(usual.requests), ..usual };
        let target = Target::direct(nodes);
        load.prepare(&target, scenario)?;
        let (primaries, replicas) = nodes.split_at(nodes.len() / 2);
        let (primaries, replicas) = (&primaries[..counted], &replicas[..counted]);
        let before = commands(primaries)?;
        let mut counts = without_errors(nodes, || {
            self.count(primaries.iter().chain(replicas), Threads::IoAndReplication, || {
                load.send_unchecked(&target, scenario, load.count(scenario)).map(|()| 1.0)
            })
        })?;
        let requests = commands(primaries)? - before;
        for count in &mut counts {
            *count /= requests;
        }
        Ok(counts)
    }
}

/// How many GETs and SETs the nodes have run.
fn commands(nodes: &[Server]) -> io::Result<f64> {
    let mut sum = 0.0;
    for node in nodes {
        for line in node.ask("INFO commandstats")?.lines() {
            let calls = line.strip_prefix("cmdstat_get:calls=").or(line.strip_prefix("cmdstat_set:calls="));
            sum += calls.and_then(|rest| rest.split(',').next()?.parse().ok()).unwrap_or(0.0);
        }
    }
    Ok(sum)
}

fn full_cache(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let policy = if run.spec.is_nuthatch() { "allkeys-adaptive" } else { "allkeys-lfu" };
    let megabytes = if run.meter == Meter::Callgrind { 12 } else { 50 };
    let spec = run.counted_spec(&format!("--maxmemory {megabytes}mb --maxmemory-policy {policy}"));
    let noise = full_cache::noise();
    let nodes = cluster::start(&spec, run.cpus(&run.bench.one_cpu), full_cache::SHARDS, 1)?;
    let mut cache = Cache::new(nodes, &noise)?;
    let nodes = cache.nodes.clone();
    cache.load(megabytes * 9_000)?;
    if nodes[0].ask("INFO stats")?.contains("evicted_keys:0\r") {
        return Err(nodes[0].error("the cache is not full"));
    }
    let flood = run.count(nodes.iter(), Threads::IoAndReplication, || {
        let lookups = run.scaled(100_000);
        Ok((lookups + cache.load(lookups)?) as f64)
    })?;
    let paced = run.count(nodes.iter(), Threads::IoAndReplication, || {
        let mut requests = 0;
        let mut due = Instant::now();
        for _ in 0..run.scaled(16_000) {
            requests += 1 + cache.load(1)?;
            due += PACE;
            thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        Ok(requests as f64)
    })?;
    Ok(vec![flood, paced])
}

fn requests(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let nodes = cluster::start(&run.counted_spec(""), run.cpus(&run.bench.one_cpu), 3, 1)?;
    // Timers slow down a few seconds after the last change.
    thread::sleep(Duration::from_secs(5));
    let mut counts = vec![run.count(&nodes, Threads::All, || {
        let began = Instant::now();
        thread::sleep(Duration::from_secs(6));
        Ok(began.elapsed().as_secs_f64() * nodes.len() as f64)
    })?];
    for scenario in &CLUSTER_SCENARIOS {
        counts.push(run.count_requests(&nodes, 3, scenario)?);
    }
    Ok(counts)
}

/// Only the first shard runs under callgrind.
fn large_cluster(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    const SHARDS: usize = 24;
    let counted = if run.meter == Meter::Callgrind { 1 } else { SHARDS };
    let counted_spec = run.counted_spec("");
    let specs = Vec::from_iter(
        (0..2 * SHARDS).map(|node| if node % SHARDS < counted { &counted_spec } else { run.spec }),
    );
    let nodes = cluster::start_each(&specs, &run.bench.both_cpus, SHARDS)?;
    thread::sleep(Duration::from_secs(3));
    Ok(vec![run.count_requests(&nodes, counted, &scenario("set16", SET, 16, 12.0))?])
}

fn migrations(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let mut counts = Vec::new();
    // Half of the source's keys move, and all of the hash.
    for (data, share) in [(migration::STRINGS, 0.5), (migration::HASH, 1.0)] {
        let nodes = cluster::start(&run.counted_spec(""), &run.bench.both_cpus, 2, 0)?;
        let items = migration::fill(&nodes[0], data, run.scaled(run.bench.options.memkeys / 4))?.len();
        counts.push(run.count(&nodes, Threads::All, || {
            migration::migrate(&nodes[0], &nodes[1]).map(|_| items as f64 * share)
        })?);
    }
    Ok(counts)
}

fn reshard_slots(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let nodes = cluster::start(&run.counted_spec(""), &run.bench.both_cpus, 3, 1)?;
    let slots = run.scaled(96) as u16;
    reshard::fill(&nodes[0], slots)?;
    Ok(vec![run.count(&nodes, Threads::All, || reshard::reshard(&nodes, slots).map(|_| f64::from(slots)))?])
}

fn bullmq(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let server = Server::start(&run.counted_spec(""), &run.bench.one_cpu)?;
    let jobs = run.scaled(4_000);
    Ok(vec![run.count([&server], Threads::Io, || run_jobs(run.bench, &server, jobs).map(|_| jobs as f64))?])
}
