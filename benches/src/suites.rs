//! The list of suites, and what runs them. A suite is one table of RESULTS.md, which describes its method.
//!
//! The servers take turns, round after round, so that drift of the machine meets all alike.

mod capacity;
mod counts;
mod full_cache;
mod items;
mod large;
mod latency;
pub(crate) mod look_aside;
mod memcached;
mod memory;
mod migration;
mod mixed_cache;
mod plain;
mod requests;
mod reshard;
mod standby;
mod threads;
mod types;

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io, slice, thread};

use clap::builder::PossibleValuesParser;
use nuthatch_harness::Peer;

use crate::load::{Load, Scenario, Target, median};
use crate::report::{self, Row, Table};
use crate::server::{Server, ServerSpec, output};

#[derive(Clone, Copy)]
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    columns: &'static [&'static str],
    /// Asks [`Bench::wants`] before each measurement.
    run: fn(&Bench) -> io::Result<()>,
}

impl Suite {
    pub(crate) fn is_published(&self) -> bool {
        !UNPUBLISHED.contains(&self.name)
    }
}

/// Stands for one column per server.
const SERVERS: &str = "";

pub(crate) const SUITES: &[Suite] = &[
    Suite { name: "standalone", columns: &[SERVERS], run: requests::standalone },
    Suite { name: "cluster", columns: &[SERVERS], run: requests::cluster },
    Suite { name: "memory", columns: &[SERVERS], run: memory::keys },
    Suite { name: "full-cache", columns: &["memcached", SERVERS], run: full_cache::run },
    Suite { name: "items", columns: &[SERVERS], run: items::run },
    Suite { name: "floor", columns: &["Floor", SERVERS], run: requests::floor },
    Suite { name: "size", columns: &[SERVERS], run: requests::size },
    Suite { name: "counts", columns: &[SERVERS], run: counts::run },
    Suite { name: "latency", columns: &[SERVERS], run: latency::run },
    Suite { name: "large-node", columns: &[SERVERS], run: large::node },
    Suite { name: "turnover", columns: &["A tenth of the keys", "All keys"], run: large::turnover },
    Suite { name: "capacity", columns: &["memcached", SERVERS, "With compression"], run: capacity::run },
    Suite { name: "memcached", columns: &["memcached", "RESP port", "Memcached port"], run: memcached::run },
    Suite { name: "collections", columns: &[SERVERS], run: memory::collections },
    Suite { name: "freeing", columns: &[SERVERS], run: memory::freeing },
    Suite { name: "features", columns: &[SERVERS], run: requests::features },
    Suite { name: "overhead", columns: &["Without", "With"], run: requests::overhead },
    Suite { name: "types", columns: &["Baseline", "JSON or filter"], run: types::run },
    Suite { name: "bullmq", columns: &[SERVERS], run: requests::bullmq },
    Suite { name: "migration", columns: &[SERVERS], run: migration::run },
    Suite { name: "reshard", columns: &[SERVERS], run: reshard::run },
    Suite { name: "failover", columns: &["Valkey with Sentinel", "Nuthatch"], run: plain::failover },
    Suite { name: "proxy", columns: &["Baseline", "Proxy port"], run: plain::proxy },
    Suite { name: "standby", columns: &["Without", "With"], run: standby::run },
    Suite { name: "threads", columns: &["1 thread", "2 threads"], run: threads::run },
];

/// The suites that serve for tuning, and have no table in RESULTS.md.
const UNPUBLISHED: [&str; 3] = ["counts", "turnover", "threads"];

/// How many of the first suites run by default and appear in the chart.
const CHARTED: usize = 3;

pub(crate) const SERVER_OPTIONS: &str = "--port {port} --bind 127.0.0.1 --dir {dir} --save \"\"";

/// Measures Nuthatch beside Valkey and Redis. Updates RESULTS.md, except with --scenarios, --baseline or --server.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// What to measure; by default the first three
    #[arg(value_parser = PossibleValuesParser::new(SUITES.iter().map(|suite| suite.name)))]
    suites: Vec<String>,
    /// Run only these rows
    #[arg(long, value_delimiter = ',', conflicts_with = "suites")]
    scenarios: Vec<String>,
    /// The Nuthatch to measure; by default the one beside this program
    #[arg(long)]
    binary: Option<String>,
    /// Compare with this Nuthatch binary instead of Valkey and Redis
    #[arg(long, value_name = "BINARY")]
    baseline: Option<String>,
    /// NAME=COMMAND with {port} and {dir}; may be repeated, and replaces the usual three
    #[arg(long = "server", value_parser = ServerSpec::parse, conflicts_with_all = ["binary", "baseline"])]
    servers: Vec<ServerSpec>,
    /// Keys or elements in the scenarios about memory, migration and restart
    #[arg(long, default_value_t = 1_000_000)]
    memkeys: usize,
    /// The memory limit in the rows `mixed-*` [default: 256], `items-*` [default: 1024] and `large-*` [default: 4096]
    #[arg(long)]
    cache_mib: Option<usize>,
    /// Keys in the rows `turnover-*`
    #[arg(long, default_value_t = 40_000_000)]
    turnover_keys: usize,
    /// Rounds per scenario
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The servers' CPU
    #[arg(long, default_value_t = 0)]
    server_cpu: usize,
    #[command(flatten)]
    load: Load,
}

struct Bench {
    options: Options,
    /// The last one is the subject.
    specs: Vec<ServerSpec>,
    /// The servers' CPU, and that with the load generator's, as taskset takes them.
    one_cpu: String,
    both_cpus: String,
    /// While set, nothing is measured, and the scenarios' names collect here.
    listing: RefCell<Option<Vec<&'static str>>>,
    rows: RefCell<Vec<Row>>,
}

/// Runs the chosen suites and prints their tables.
pub fn run(options: Options) -> io::Result<()> {
    let updates_results =
        options.scenarios.is_empty() && options.servers.is_empty() && options.baseline.is_none();
    let bench = Bench {
        specs: servers(&options)?,
        one_cpu: options.server_cpu.to_string(),
        both_cpus: format!("{},{}", options.server_cpu, options.load.cpu),
        options,
        listing: RefCell::default(),
        rows: RefCell::default(),
    };
    let names: Vec<_> = bench.specs.iter().map(|spec| spec.name.as_str()).collect();
    let results = Path::new(env!("CARGO_MANIFEST_DIR")).join("RESULTS.md");
    let mut tables = Vec::new();
    for suite in bench.chosen()? {
        let columns = suite
            .columns
            .iter()
            .flat_map(|column| if *column == SERVERS { &names[..] } else { slice::from_ref(column) });
        let head = report::head(&columns.copied().collect::<Vec<_>>());
        println!("\n{}\n\n{head}", suite.name);
        (suite.run)(&bench)?;
        let rows = bench.rows.take();
        if updates_results && suite.is_published() {
            let lines: String = rows.iter().map(|row| row.markdown() + "\n").collect();
            let text = format!("{}\n\n{head}\n{lines}", bench.caption(suite.name)?);
            let document = report::insert(&fs::read_to_string(&results)?, suite.name, &text);
            fs::write(
                &results,
                document.ok_or_else(|| io::Error::other("RESULTS.md has no part for this suite"))?,
            )?;
        }
        tables.push(Table { title: suite.name, rows });
    }
    if updates_results && tables.get(CHARTED - 1).is_some_and(|table| table.title == SUITES[CHARTED - 1].name)
    {
        fs::write(results.with_file_name("comparison.svg"), report::chart(&tables[..CHARTED]))?;
    }
    Ok(())
}

fn servers(options: &Options) -> io::Result<Vec<ServerSpec>> {
    if !options.servers.is_empty() {
        return Ok(options.servers.clone());
    }
    let nuthatch = |name, binary| ServerSpec::new(name, binary).with("server").with(SERVER_OPTIONS);
    let binary = own_binary(options)?;
    let ours = nuthatch("Nuthatch", &binary);
    Ok(match &options.baseline {
        Some(binary) => vec![nuthatch("Baseline", binary), ours],
        None => vec![peer("Valkey", Peer::Valkey)?, peer("Redis", Peer::Redis8)?, ours],
    })
}

fn own_binary(options: &Options) -> io::Result<String> {
    let beside = env::current_exe()?.with_file_name("nuthatch").display().to_string();
    Ok(options.binary.clone().unwrap_or(beside))
}

fn peer(name: &str, peer: Peer) -> io::Result<ServerSpec> {
    let binary = peer.binary();
    let about = output(Command::new(&binary).arg("--version"))?;
    let version = about.split(' ').find_map(|word| word.strip_prefix("v=")).unwrap_or_default();
    Ok(ServerSpec::new(&format!("{name} {version}"), &binary).with(SERVER_OPTIONS))
}

impl Bench {
    fn chosen(&self) -> io::Result<Vec<Suite>> {
        let Options { suites, scenarios, .. } = &self.options;
        let (mut chosen, mut known) = (Vec::new(), Vec::new());
        for suite in SUITES {
            self.listing.replace(Some(Vec::new()));
            (suite.run)(self)?;
            let names = self.listing.take().unwrap_or_default();
            if suites.iter().any(|name| name == suite.name)
                || scenarios.iter().any(|name| names.contains(&name.as_str()))
            {
                chosen.push(*suite);
            }
            known.extend(names);
        }
        if let Some(name) = scenarios.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(io::Error::other(format!("no scenario {name}; there are {}", known.join(", "))));
        }
        Ok(if chosen.is_empty() { SUITES[..CHARTED].to_vec() } else { chosen })
    }

    /// The command, the build and the machine of a table.
    fn caption(&self, suite: &str) -> io::Result<String> {
        let about = output(Command::new(own_binary(&self.options)?).arg("--version"))?;
        let build = if about.contains("+pgo") { "profile-guided" } else { "plain" };
        let flags: String = env::args()
            .skip(1)
            .filter(|word| !self.options.suites.contains(word))
            .filter(|word| !word.starts_with("--binary") && Some(word) != self.options.binary.as_ref())
            .map(|word| format!(" {word}"))
            .collect();
        let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        Ok(format!(
            "`just compare {suite}{flags}`, {build} release build, on {cores} cores of {}:",
            model.map_or(env::consts::ARCH, |(_, model)| model)
        ))
    }

    /// Whether to take the measurement that gives these rows.
    fn wants(&self, names: &[&'static str]) -> bool {
        if let Some(listed) = &mut *self.listing.borrow_mut() {
            listed.extend(names);
            return false;
        }
        let wanted = &self.options.scenarios;
        wanted.is_empty() || wanted.iter().any(|name| names.contains(&name.as_str()))
    }

    fn row(&self, name: &str, unit: &'static str, figures: Vec<f64>) {
        let row = Row { name: name.to_owned(), unit, figures };
        println!("{}", row.markdown());
        self.rows.borrow_mut().push(row);
    }

    fn subject(&self) -> &ServerSpec {
        &self.specs[self.specs.len() - 1]
    }

    /// Starts one server of each kind.
    fn start(&self, options: &str) -> io::Result<Vec<Server>> {
        self.specs.iter().map(|spec| Server::start(&spec.with(options), &self.one_cpu)).collect()
    }

    /// Measures the columns in turns, and adds a row of medians for each of the figures.
    fn measure<T, const N: usize>(
        &self,
        names: [&'static str; N],
        unit: &'static str,
        columns: &[T],
        figures: impl Fn(&T) -> io::Result<[f64; N]>,
    ) -> io::Result<()> {
        if !self.wants(&names) {
            return Ok(());
        }
        let mut runs = vec![Vec::new(); columns.len()];
        for _ in 0..self.options.rounds {
            for (column, runs) in columns.iter().zip(&mut runs) {
                runs.push(figures(column)?);
            }
        }
        for (index, name) in names.iter().enumerate() {
            self.row(
                name,
                unit,
                runs.iter().map(|runs| median(runs.iter().map(|run| run[index]).collect())).collect(),
            );
        }
        Ok(())
    }

    /// Adds a row with the cost of a request at each target.
    fn load(&self, targets: &[Target<'_>], scenario: &Scenario) -> io::Result<()> {
        let load = &self.options.load;
        targets.iter().try_for_each(|target| load.prepare(target, scenario))?;
        self.measure([scenario.name], "µs", targets, |target| Ok([load.run(target, scenario)?]))
    }
}
