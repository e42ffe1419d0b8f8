//! Nuthatch beside Valkey and Redis on one machine: CPU per request alone and in a replicated cluster, and memory.
//!
//! Servers are pinned to one CPU, redis-benchmark to another. Within a scenario the servers take turns, round after
//! round, so that drift of the machine meets all alike. The figure is the server's CPU per request, because the request
//! rate also follows the load generator. A run of all scenarios on the usual servers rewrites its part of RESULTS.md.
#![expect(clippy::print_stdout, reason = "a report is what this program is for")]

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use clap::Parser;
use nuthatch_benches::cluster::{self, PRIMARIES};
use nuthatch_benches::footprint::{self, SHAPES};
use nuthatch_benches::load::{CLUSTER_SCENARIOS, Load, SCENARIOS, Scenario, median};
use nuthatch_benches::report::{self, Row, Table};
use nuthatch_benches::server::{Server, ServerSpec, cpu_nanoseconds};
use nuthatch_harness::Peer;

const IDLE: &str = "cluster-idle";
const REGROWN: &str = "regrown";

/// How long a server gets to free its buffers, and to defragment.
const SETTLE: Duration = Duration::from_millis(1500);
const DEFRAGMENT: Duration = Duration::from_secs(10);

/// Compares servers by CPU per request and memory per key.
#[derive(Parser)]
struct Options {
    /// Requests per run without pipelining; the other scenarios take a multiple or a part.
    #[arg(long, default_value_t = 30_000)]
    reqs: usize,
    /// Distinct keys.
    #[arg(long, default_value_t = 200_000)]
    keys: usize,
    /// Keys in the memory scenarios.
    #[arg(long, default_value_t = 1_000_000)]
    memkeys: usize,
    /// Connections.
    #[arg(long, default_value_t = 50)]
    conns: usize,
    /// Rounds per scenario.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Bytes in a value.
    #[arg(long, default_value_t = 64)]
    size: usize,
    /// The servers' CPU.
    #[arg(long, default_value_t = 0)]
    server_cpu: usize,
    /// The load generator's CPU.
    #[arg(long, default_value_t = 1)]
    load_cpu: usize,
    /// Run only these scenarios, and leave RESULTS.md alone.
    #[arg(long, value_delimiter = ',')]
    scenarios: Vec<String>,
    /// NAME=COMMAND with {port} and {dir}; may be repeated, replaces the usual three, and leaves RESULTS.md alone.
    #[arg(long = "server", value_parser = ServerSpec::parse)]
    servers: Vec<ServerSpec>,
}

struct Comparison {
    options: Options,
    specs: Vec<ServerSpec>,
}

fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    let speeds = SCENARIOS.iter().chain(&CLUSTER_SCENARIOS).map(|scenario| scenario.name);
    let known: Vec<_> = speeds.chain(SHAPES.map(|shape| shape.name)).chain([IDLE, REGROWN]).collect();
    if let Some(name) = options.scenarios.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("no scenario {name}; there are {}", known.join(", ")).into());
    }
    let is_whole = options.scenarios.is_empty() && options.servers.is_empty();
    let specs = if options.servers.is_empty() { usual_servers()? } else { options.servers.clone() };
    let names: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();

    println!("{}", report::head(&names));
    let (began, comparison) = (Instant::now(), Comparison { options, specs });
    let tables = [comparison.standalone()?, comparison.cluster()?, comparison.memory()?];
    println!("\nTook {} s.", began.elapsed().as_secs());
    if is_whole {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR"));
        let chart = "![The ratios of the tables below](comparison.svg)";
        let text = format!("Measured on {}.\n\n{chart}\n{}", machine(), report::markdown(&names, &tables));
        let results = directory.join("RESULTS.md");
        let document = report::insert(&fs::read_to_string(&results)?, &text);
        fs::write(&results, document.ok_or("RESULTS.md has no generated part")?)?;
        fs::write(directory.join("comparison.svg"), report::chart(&tables))?;
        println!("Wrote {} and its chart.", results.display());
    }
    Ok(())
}

fn usual_servers() -> io::Result<Vec<ServerSpec>> {
    let spec = |name, program: &[&str]| {
        let command =
            [program, &["--port", "{port}", "--bind", "127.0.0.1", "--dir", "{dir}", "--save", ""]].concat();
        ServerSpec { name, command: command.into_iter().map(str::to_owned).collect() }
    };
    let peer = |name: &str, peer: Peer| {
        let binary = peer.binary();
        let about = std::process::Command::new(&binary).arg("--version").output()?.stdout;
        let about = String::from_utf8_lossy(&about);
        let version = about.split(' ').find_map(|word| word.strip_prefix("v=")).unwrap_or_default();
        io::Result::Ok(spec(format!("{name} {version}"), &[&binary]))
    };
    let ours = std::env::current_exe()?.with_file_name("nuthatch").display().to_string();
    let ours = spec("Nuthatch".to_owned(), &[&ours, "server"]);
    Ok(vec![peer("Valkey", Peer::Valkey)?, peer("Redis", Peer::Redis8)?, ours])
}

fn machine() -> String {
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = thread::available_parallelism().map_or(1, usize::from);
    format!("{cores} cores of {}", model.map_or(std::env::consts::ARCH, |(_, model)| model))
}

fn row(name: &str, unit: &'static str, figures: Vec<f64>) -> Row {
    let row = Row { name: name.to_owned(), unit, figures };
    println!("{}", row.markdown());
    row
}

impl Comparison {
    fn wants(&self, name: &str) -> bool {
        self.options.scenarios.is_empty() || self.options.scenarios.iter().any(|wanted| wanted == name)
    }

    fn start(&self, more: &[&str]) -> io::Result<Vec<Server>> {
        self.specs.iter().map(|spec| Server::start(&spec.with(more), self.options.server_cpu)).collect()
    }

    /// Runs a scenario on each group of nodes in turn.
    fn speed(&self, groups: &[&[Server]], scenario: &Scenario) -> io::Result<Row> {
        let Options { conns, keys, size, load_cpu, reqs, rounds, .. } = self.options;
        let load = Load { connections: conns, keys, size, cpu: load_cpu, requests: reqs };
        groups.iter().try_for_each(|nodes| load.prepare(nodes, scenario))?;
        let mut runs = vec![Vec::new(); groups.len()];
        for _ in 0..rounds {
            for (nodes, runs) in groups.iter().zip(&mut runs) {
                runs.push(load.run(nodes, scenario)?);
            }
        }
        Ok(row(scenario.name, "µs", runs.into_iter().map(median).collect()))
    }

    fn standalone(&self) -> io::Result<Table> {
        let mut rows = Vec::new();
        for scenario in SCENARIOS.iter().filter(|scenario| self.wants(scenario.name)) {
            rows.push(self.speed(&self.start(&[])?.chunks(1).collect::<Vec<_>>(), scenario)?);
        }
        let Options { conns, keys, size, reqs, rounds, .. } = self.options;
        let method = format!(
            "CPU per request. {conns} connections, {keys} keys, {size}-byte values; medians of {rounds} rounds, each of\n\
             {reqs} requests at depth 1."
        );
        Ok(Table { title: "Standalone", method, rows })
    }

    fn cluster(&self) -> io::Result<Table> {
        let mut rows = Vec::new();
        let scenarios: Vec<_> =
            CLUSTER_SCENARIOS.iter().filter(|scenario| self.wants(scenario.name)).collect();
        if self.wants(IDLE) || !scenarios.is_empty() {
            let start = |spec| cluster::start(spec, self.options.server_cpu);
            let clusters = self.specs.iter().map(start).collect::<io::Result<Vec<_>>>()?;
            let groups: Vec<_> = clusters.iter().map(Vec::as_slice).collect();
            for scenario in scenarios {
                rows.push(self.speed(&groups, scenario)?);
            }
            rows.extend(self.wants(IDLE).then(|| idle(&groups)));
        }
        let method = format!(
            "{PRIMARIES} primaries with a replica each, all on one core, with asynchronous replication. CPU of all nodes together\n\
             per request; `{IDLE}` is the share of a core that one node uses without clients."
        );
        Ok(Table { title: "Replicated cluster", method, rows })
    }

    fn memory(&self) -> io::Result<Table> {
        let (mut rows, keys) = (Vec::new(), self.options.memkeys);
        for shape in SHAPES.iter().filter(|shape| self.wants(shape.name)) {
            let servers = self.start(&[])?;
            let before: Vec<_> = servers.iter().map(Server::resident_bytes).collect();
            on_each(&servers, |server| shape.fill(server, keys))?;
            thread::sleep(SETTLE);
            let growth =
                |(server, before): (&Server, u64)| server.resident_bytes().saturating_sub(before) as f64;
            let per_key = servers.iter().zip(before).map(growth).map(|bytes| bytes / keys as f64);
            rows.push(row(shape.name, "B", per_key.collect()));
        }
        if self.wants(REGROWN) {
            let servers = self.start(&footprint::DEFRAGMENTING.split_whitespace().collect::<Vec<_>>())?;
            on_each(&servers, footprint::grow_values)?;
            thread::sleep(DEFRAGMENT);
            let resident = servers.iter().map(|server| server.resident_bytes() as f64 / f64::from(1 << 20));
            rows.push(row(REGROWN, "MiB", resident.collect()));
        }
        let method = format!(
            "Growth of resident memory per key, over {keys} keys of 16 bytes. Strings have 64 bytes and collections 5 elements.\n\
             `{REGROWN}` is the whole process at `maxmemory 100mb` with `activedefrag`, {} s after values have grown from 600 to 4000 bytes.",
            DEFRAGMENT.as_secs()
        );
        Ok(Table { title: "Memory", method, rows })
    }
}

fn idle(groups: &[&[Server]]) -> Row {
    thread::sleep(SETTLE);
    let (before, began) =
        (groups.iter().map(|nodes| cpu_nanoseconds(nodes)).collect::<Vec<_>>(), Instant::now());
    thread::sleep(Duration::from_secs(4));
    let percent = |(nodes, before): (&&[Server], u64)| {
        let per_node = cpu_nanoseconds(nodes).saturating_sub(before) as f64 / nodes.len() as f64;
        100.0 * per_node / began.elapsed().as_nanos() as f64
    };
    row(IDLE, "%", groups.iter().zip(before).map(percent).collect())
}

/// Loads all servers at once: memory does not depend on how fast that goes.
fn on_each(servers: &[Server], work: impl Fn(&Server) -> io::Result<()> + Sync) -> io::Result<()> {
    thread::scope(|scope| {
        let threads: Vec<_> = servers.iter().map(|server| scope.spawn(|| work(server))).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| io::Error::other("a loader panicked"))?)
    })
}
