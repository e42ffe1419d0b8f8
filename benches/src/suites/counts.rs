//! Instructions, system calls, wakeups and page faults on the workloads of the other suites.
//!
//! Each workload runs twice: at full speed for the kernel's counts, and with less work and fewer nodes under callgrind.

use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{io, thread};

use super::full_cache::{self, Cache};
use super::requests::{CLUSTER_SCENARIOS, get16, run_jobs};
use super::{Bench, migration, reshard};
use crate::cluster;
use crate::counters;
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
    spec: &'a ServerSpec,
    meter: Meter,
    load: Load,
    /// The servers' CPUs where the timed suite gives them one. Callgrind gets both, to save time.
    cpus: &'a str,
    both_cpus: &'a str,
}

pub(super) fn run(bench: &Bench) -> io::Result<()> {
    let (load, both_cpus) = (bench.options.load, &bench.both_cpus);
    for (names, workload) in WORKLOADS {
        if !bench.wants(names) {
            continue;
        }
        // The servers need not take turns for instructions.
        let mut columns = counters::in_parallel(&bench.specs, |spec| {
            workload(&Run { spec, meter: Meter::Callgrind, load, cpus: both_cpus, both_cpus })
        })?;
        for (spec, column) in bench.specs.iter().zip(&mut columns) {
            let events =
                workload(&Run { spec, meter: Meter::Kernel, load, cpus: &bench.one_cpu, both_cpus })?;
            for (counts, events) in column.iter_mut().zip(events) {
                counts.extend(events);
            }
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
    /// One of two values, by the meter.
    fn choose<T>(&self, under_callgrind: T, at_full_speed: T) -> T {
        if self.meter == Meter::Callgrind { under_callgrind } else { at_full_speed }
    }

    /// How much to do of work that has `units` at full speed.
    fn scaled(&self, units: usize) -> usize {
        self.choose(units / 8, units)
    }

    fn counted_spec(&self, options: &str) -> ServerSpec {
        let spec = self.spec.with(options);
        self.choose(counters::under_callgrind(&spec), spec)
    }

    fn request_load(&self) -> Load {
        Load { keys: self.scaled(self.load.keys / 4), requests: self.scaled(self.load.requests), ..self.load }
    }

    /// Prepares to count the work of nodes that are idle now.
    fn watch<'s>(&self, nodes: &'s [Server]) -> io::Result<Watched<'s>> {
        let mut watched = Watched { nodes: Vec::from_iter(nodes), meter: self.meter, idle_rate: 0.0 };
        if self.meter == Meter::Callgrind {
            // In the first pass, callgrind translates the code and delays the timers.
            watched.count_idle(2)?;
            watched.idle_rate = watched.count_idle(4)?[0] * nodes.len() as f64;
        }
        Ok(watched)
    }
}

struct Watched<'s> {
    nodes: Vec<&'s Server>,
    meter: Meter,
    /// The instructions per second of all nodes without work. Callgrind makes work last fifty times as long, so these are subtracted.
    idle_rate: f64,
}

impl Watched<'_> {
    /// `work` returns how many units it has done.
    fn count(&self, work: impl FnOnce() -> io::Result<f64>) -> io::Result<Counts> {
        if self.meter == Meter::Kernel {
            let (events, units) = counters::kernel_events(&self.nodes, work)?;
            return Ok(events.iter().map(|count| count / units).collect());
        }
        let timed = || {
            let began = Instant::now();
            work().map(|units| (units, began.elapsed().as_secs_f64()))
        };
        let (profiles, (units, seconds)) = counters::profile(&self.nodes, timed)?;
        Ok(vec![(profiles.total() as f64 - self.idle_rate * seconds) / units])
    }

    /// The counts per second of one node.
    fn count_idle(&self, seconds: u32) -> io::Result<Counts> {
        self.count(|| {
            thread::sleep(Duration::from_secs(seconds.into()));
            Ok(f64::from(seconds) * self.nodes.len() as f64)
        })
    }

    /// The counts per request of a cluster in which each shard has one replica.
    fn count_requests(&self, nodes: &[Server], load: Load, scenario: &Scenario) -> io::Result<Counts> {
        let target = Target::direct(&nodes[..nodes.len() / 2]);
        let requests = load.count(scenario);
        without_errors(nodes, || {
            self.count(|| load.send_unchecked(&target, scenario, requests).map(|()| requests as f64))
        })
    }
}

fn full_cache(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let policy = if run.spec.is_nuthatch() { "allkeys-adaptive" } else { "allkeys-lfu" };
    let (shards, megabytes) = run.choose((1, 20), (3, 40));
    let options = format!("--maxmemory {megabytes}mb --maxmemory-policy {policy} --repl-backlog-size 1mb");
    let nodes: Rc<[Server]> = cluster::start(&run.counted_spec(&options), run.cpus, shards, 1)?.into();
    let noise = full_cache::noise();
    let mut cache = Cache::new(Rc::clone(&nodes), shards, &noise)?;
    cache.load(shards * megabytes * 3_000)?;
    if nodes[0].ask("INFO stats")?.contains("evicted_keys:0\r") {
        return Err(nodes[0].error("the cache is not full"));
    }
    let watched = run.watch(&nodes)?;
    let flood = watched.count(|| {
        let lookups = run.scaled(100_000);
        Ok((lookups + cache.load(lookups)?) as f64)
    })?;
    let paced = watched.count(|| {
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
    let shards = run.choose(1, 3);
    let nodes = cluster::start(&run.counted_spec(""), run.cpus, shards, 1)?;
    let load = run.request_load();
    load.prepare(&Target::direct(&nodes[..shards]), &get16(""))?;
    // Timers slow down a few seconds after the last change.
    thread::sleep(Duration::from_secs(run.choose(2, 5)));
    let watched = run.watch(&nodes)?;
    let mut counts = vec![match run.meter {
        Meter::Callgrind => vec![watched.idle_rate / nodes.len() as f64],
        Meter::Kernel => watched.count_idle(5)?,
    }];
    for scenario in &CLUSTER_SCENARIOS {
        counts.push(watched.count_requests(&nodes, load, scenario)?);
    }
    Ok(counts)
}

/// Under callgrind, 48 nodes do not form a cluster in time.
fn large_cluster(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    if run.meter == Meter::Callgrind {
        return Ok(vec![vec![f64::NAN]]);
    }
    let nodes = cluster::start(run.spec, run.both_cpus, 24, 1)?;
    thread::sleep(Duration::from_secs(3));
    Ok(vec![run.watch(&nodes)?.count_requests(
        &nodes,
        run.request_load(),
        &scenario("set16", SET, 16, 12.0),
    )?])
}

fn migrations(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let mut counts = Vec::new();
    // Half of the source's keys move, and all of the hash.
    for (data, share) in [(migration::STRINGS, 0.5), (migration::HASH, 1.0)] {
        let nodes = cluster::start(&run.counted_spec(""), run.both_cpus, 2, 0)?;
        let items = migration::fill(&nodes[0], data, run.scaled(250_000))?.len();
        // Each look at the result counts too.
        let pause = Duration::from_millis(run.choose(1000, 100));
        let migrate = || migration::migrate(&nodes[0], &nodes[1], pause).map(|_| items as f64 * share);
        counts.push(run.watch(&nodes)?.count(migrate)?);
    }
    Ok(counts)
}

fn reshard_slots(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let nodes = cluster::start(&run.counted_spec(""), run.both_cpus, 2, 1)?;
    let slots = run.scaled(96) as u16;
    reshard::fill(&nodes[0], slots)?;
    Ok(vec![run.watch(&nodes)?.count(|| reshard::reshard(&nodes, slots).map(|_| f64::from(slots)))?])
}

fn bullmq(run: &Run<'_>) -> io::Result<Vec<Counts>> {
    let nodes = [Server::start(&run.counted_spec(""), run.cpus)?];
    let jobs = run.scaled(4_000);
    Ok(vec![run.watch(&nodes)?.count(|| run_jobs(&run.load, &nodes[0], jobs).map(|_| jobs as f64))?])
}
