//! What somebody wants to see run, in the words of a command line, and the plan that comes of it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::RangedU64ValueParser;
use nuthatch_tls::authority::{Authority, server_options};

use super::cluster::Layout;
use super::least;
use super::links::Network;
use super::run::{Length, Plan, directory};
use super::scenario::{self, Act, Deployment, Scenario};
use super::target::{Mode, Target};
use super::transaction::Kind;
use super::workload::{CACHE, FRESHNESS, MESSAGES, METADATA, Pace, proxy_options};
use crate::conformance::Trouble;

/// The longest time that a fault may last.
const HOLD_MAX: Duration = Duration::from_secs(24 * 3600);

/// More nodes than anybody has room for, and few enough to count.
const NODES_MAX: u64 = 250;

/// More than any client manages in a second.
const RATE_MAX: u64 = 1_000_000;

/// See the module.
#[derive(Debug, Args)]
pub struct Wish {
    /// Its name or number: see `list`.
    #[arg(long)]
    scenario: String,
    /// For how many seconds there are faults, if not for a number of them.
    #[arg(long, default_value_t = 60, value_parser = RangedU64ValueParser::<u64>::new().range(1..))]
    time: u64,
    /// How many faults there are.
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    count: Option<usize>,
    /// Chooses victims and times.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// When writes are acknowledged, `async` or `insync`, if not as the scenario says.
    #[arg(long)]
    mode: Option<String>,
    /// Whom to test: `nuthatch`, `redis` or `valkey`.
    #[arg(long, default_value = "nuthatch")]
    target: String,
    /// Its binary.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// An option for every node, whosever server it is, as on its command line or in its configuration file; may be repeated.
    #[arg(long = "option", value_name = "NAME=VALUE", value_parser = option)]
    options: Vec<(String, String)>,
    /// For how many seconds each fault lasts, where it is not over by itself.
    #[arg(long, value_name = "SECONDS", value_parser = hold)]
    hold: Option<Duration>,
    /// How many writes there are in a second, if not as the scenario says.
    #[arg(long, value_parser = RangedU64ValueParser::<u64>::new().range(..=RATE_MAX))]
    writes: Option<u64>,
    /// How many transactions there are in a second, if not as the scenario says.
    #[arg(long, value_parser = RangedU64ValueParser::<u64>::new().range(..=RATE_MAX))]
    transactions: Option<u64>,
    /// What clients do beside reading and writing, with commas between: append, set, counter, queue, swap, expiry, messages; all unless
    /// named, nothing if empty. And metadata, a register in the metadata group, which is asked for unless named where that is broken.
    /// And cache, counters behind client-side caches, which the cache scenarios have.
    /// And freshness, replica reads with bounds and tokens, which the reads scenarios have.
    #[arg(long)]
    workload: Option<String>,
    /// How many shards there are, if not as the scenario says: mostly 3.
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::new().range(1..=NODES_MAX))]
    shards: Option<usize>,
    /// Names of other scenarios, with commas between, whose faults take turns with its own.
    #[arg(long)]
    also: Option<String>,
    /// Those do not take turns with its own, but strike another shard at the same time.
    #[arg(long, requires = "also")]
    overlap: bool,
    /// How many replicas each has, if not as the scenario says.
    #[arg(long, value_parser = RangedU64ValueParser::<usize>::new().range(..=NODES_MAX))]
    replicas: Option<usize>,
    /// What connects the nodes: `proxies`, or `namespaces`, which takes root.
    #[arg(long, default_value = "proxies")]
    network: String,
    /// Use mutual TLS between the nodes. Clients stay on the plaintext port.
    #[arg(long)]
    tls: bool,
    /// Send the workloads through the proxy ports of random nodes, and add clients with long pipelines.
    #[arg(long)]
    proxy: bool,
}

/// An option and its value.
fn option(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        Some(_) | None => Err("an option has a name and a value, as in appendonly=yes".to_owned()),
    }
}

/// Generates certificates in that directory, and returns the options that use them.
fn tls_options(directory: &Path) -> Result<Vec<(String, String)>, Trouble> {
    let written = Authority::generate().and_then(|authority| authority.issue("node")?.write(directory));
    written.map_err(Trouble::when("generating certificates"))?;
    let words = server_options(directory);
    let files = words.chunks(2).map(|pair| (pair[0].trim_start_matches('-').to_owned(), pair[1].clone()));
    Ok(files.chain([("tls-cluster".to_owned(), "yes".to_owned())]).collect())
}

/// A time in seconds.
fn hold(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let limit = HOLD_MAX.as_secs();
    seconds.filter(|time| *time <= HOLD_MAX).ok_or(format!("it takes seconds, from 0 to {limit}"))
}

fn unknown(what: &str) -> Trouble {
    Trouble(format!("there is no {what}: see --help and `list`"))
}

/// A word that a shell hands on as it is.
fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_=+./,:@%".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

impl Wish {
    /// What clients do. `moves`: whether slots move, in whichever of the scenarios.
    fn pace(&self, scenario: &Scenario, moves: bool) -> Result<Pace, Trouble> {
        let usual = Pace::of(scenario);
        let writes = self.writes.unwrap_or(usual.writes);
        let transactions = self.transactions.unwrap_or(usual.transactions);
        let usual = Pace { writes, transactions, moves, ..usual };
        let Some(names) = &self.workload else { return Ok(usual) };
        let names: Vec<&str> = names.split(',').filter(|name| !name.is_empty()).collect();
        let kinds = names.iter().filter(|name| ![MESSAGES, METADATA, CACHE, FRESHNESS].contains(*name));
        let kinds =
            kinds.map(|name| Kind::named(name).ok_or_else(|| unknown(name))).collect::<Result<_, _>>()?;
        let (publishes, agrees) = (names.contains(&MESSAGES), names.contains(&METADATA));
        Ok(Pace {
            kinds,
            publishes,
            agrees,
            caches: names.contains(&CACHE),
            reads_replicas: names.contains(&FRESHNESS),
            ..usual
        })
    }

    /// The scenarios that take turns with it: only those that need no other cluster.
    fn also(&self, scenario: &Scenario) -> Result<Vec<&'static Scenario>, Trouble> {
        let names = self.also.iter().flat_map(|names| names.split(','));
        let found = names.map(|name| {
            let other = scenario::wanted(name)?;
            // Where slots go anywhere, a shard's are not to be found.
            let is_one_cluster = (other.act == Act::Grow) == (scenario.act == Act::Grow);
            let fits = is_one_cluster
                && [Deployment::Sharded, scenario.deployment()].contains(&other.deployment())
                && other.preload() == scenario.preload()
                && (other.replicas, other.options) == (scenario.replicas, scenario.options);
            if fits { Ok(other) } else { Err(unknown(&format!("{name} together with {}", scenario.name))) }
        });
        found.collect()
    }

    /// When writes are to be acknowledged.
    fn mode(&self, scenario: &Scenario, target: Target) -> Result<Mode, Trouble> {
        let wanted = self.mode.as_ref().map(|mode| Mode::named(mode).ok_or_else(|| unknown(mode)));
        match (target, wanted.transpose()?) {
            (Target::Nuthatch, wanted) => Ok(wanted.unwrap_or(scenario.mode)),
            (Target::Redis | Target::Valkey, None | Some(Mode::Async)) => Ok(Mode::Async),
            (Target::Redis | Target::Valkey, Some(Mode::InSync)) => Err(Trouble(format!(
                "--mode insync: {} has no such mode. What it has can be set: --option min-replicas-to-write=1",
                target.name()
            ))),
        }
    }

    /// What is to be run. `words` are those of the command line.
    ///
    /// # Errors
    /// If there is nothing of a name, or if what is wanted does not go together.
    pub fn plan(&self, words: &[String]) -> Result<Plan, Trouble> {
        let scenario = scenario::wanted(&self.scenario)?;
        let target = Target::named(&self.target).ok_or_else(|| unknown(&self.target))?;
        let mode = self.mode(scenario, target)?;
        let also = self.also(scenario)?;
        let all = [&[scenario], &also[..]].concat();
        if let Some(other) = all.iter().find(|one| target != Target::Nuthatch && !one.is_for_all()) {
            return Err(unknown(&format!("{} with another server than this one", other.name)));
        }
        if self.overlap {
            let is_wide = |one: &&&Scenario| !one.keeps_to_a_shard();
            if let Some(wide) = all.iter().find(is_wide) {
                let name = wide.name;
                return Err(unknown(&format!("--overlap with {name}, which does not keep to one shard")));
            }
            if self.shards(scenario) < 2 {
                return Err(Trouble("--overlap takes two shards: give it --shards 2 or more".to_owned()));
            }
        }
        let moves = all.iter().any(|one| matches!(one.act, Act::Move(_)));
        let network = Network::named(&self.network).ok_or_else(|| unknown(&self.network))?;
        let needs_proxies = |one: &&&Scenario| matches!(one.act, Act::Cut(shape) if shape.needs_proxies());
        if let Some(other) = all.iter().find(needs_proxies).filter(|_| network == Network::Namespaces) {
            return Err(unknown(&format!("{} without proxies", other.name)));
        }
        let mut layout = self.layout(scenario, target, mode, network);
        self.check_deployment(scenario, &layout)?;
        all.iter().try_for_each(|one| least::check(one, layout.shards, layout.replicas))?;
        let name = format!("{}-{}-{}-{}", target.name(), scenario.name, mode.name(), self.seed);
        let directory = directory(&name);
        if self.tls {
            if target != Target::Nuthatch {
                return Err(unknown("--tls with another server than this one"));
            }
            layout.wanted.extend(tls_options(&directory.join("tls"))?);
        }
        if self.proxy || scenario.deployment().is_proxied() {
            if target != Target::Nuthatch {
                return Err(unknown("--proxy with another server than this one"));
            }
            layout.wanted.splice(..0, proxy_options());
        }
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        Ok(Plan {
            also,
            overlaps: self.overlap,
            hold: self.hold,
            length: self.count.map_or(Length::Time(Duration::from_secs(self.time)), Length::Faults),
            seed: self.seed,
            layout,
            pace: self.pace(scenario, moves)?,
            directory,
            again: format!(
                "cargo run --release -p nuthatch-cluster-tests --bin partition -- {}",
                words.join(" ")
            ),
            ..Plan::of(scenario)
        })
    }

    fn shards(&self, scenario: &Scenario) -> usize {
        self.shards.unwrap_or(scenario.deployment().shards())
    }

    /// Refuses the options that a scenario would have to ignore.
    fn check_deployment(&self, scenario: &Scenario, layout: &Layout) -> Result<(), Trouble> {
        let conflicts: &[_] = match scenario.deployment() {
            Deployment::Sharded | Deployment::Proxied | Deployment::Sidecars { is_single: false } => &[],
            Deployment::Single | Deployment::Sidecars { is_single: true } => {
                &[(layout.shards > 1, "--shards")]
            }
            Deployment::Standby => &[
                (self.also.is_some(), "--also"),
                (self.proxy, "--proxy"),
                (self.workload.is_some(), "--workload"),
                (layout.mode == Mode::Async, "--mode async"),
                (layout.network == Network::Namespaces, "--network namespaces"),
            ],
        };
        let conflict = conflicts.iter().find(|(is_given, _)| *is_given);
        conflict.map_or(Ok(()), |(_, option)| Err(unknown(&format!("{} with {option}", scenario.name))))
    }

    fn layout(&self, scenario: &Scenario, target: Target, mode: Mode, network: Network) -> Layout {
        Layout {
            target,
            binary: self.binary.clone().unwrap_or_else(|| target.binary()),
            mode,
            shards: self.shards(scenario),
            replicas: self.replicas.unwrap_or(scenario.replicas),
            wanted: self.options.clone(),
            later: if scenario.act == Act::Grow { self.shards(scenario) } else { 0 },
            network,
            ..Layout::of(scenario)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        wish: Wish,
    }

    /// The plan for these words after `run`, or why there is none.
    fn plan(line: &str) -> Result<Plan, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let line = Line::try_parse_from(&words).map_err(|error| error.to_string())?;
        line.wish.plan(&words).map_err(|trouble| trouble.0)
    }

    #[track_caller]
    fn check_refused(line: &str, names: &str) {
        let why = plan(line).expect_err(line);
        assert!(why.contains(names), "{line}: {why}");
    }

    #[test]
    fn an_option_goes_to_every_server() {
        let plan = plan("run --scenario restart --target redis --option appendonly=yes --option save=");
        let options = [("appendonly", "yes"), ("save", "")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(plan.expect("a plan").layout.wanted, options);
        check_refused("run --scenario restart --option appendonly", "--option");
    }

    #[test]
    fn who_has_no_such_mode_is_not_tried_in_it() {
        check_refused("run --scenario kill --target redis --mode insync", "redis has no such mode");
        check_refused("run --scenario kill --target valkey --mode insync", "valkey has no such mode");
        let mode = |line| plan(line).map(|plan| plan.layout.mode);
        assert_eq!(mode("run --scenario kill --target redis"), Ok(Mode::Async));
        assert_eq!(mode("run --scenario kill --mode async"), Ok(Mode::Async));
    }

    #[test]
    fn slots_of_others_move_too() {
        for target in ["redis", "valkey"] {
            let pace = |name| plan(&format!("run --scenario {name} --target {target}")).map(|plan| plan.pace);
            assert!(pace("move-stop").expect("a plan").moves);
            assert!(pace("move-any").expect("a plan").scatters);
            // Only this server has named places.
            check_refused(
                &format!("run --scenario move-source --target {target}"),
                "move-source with another server",
            );
        }
    }

    #[test]
    fn numbers_that_are_none_are_refused() {
        for seconds in ["nan", "-1", "inf", "1e300", "1e9"] {
            check_refused(&format!("run --scenario kill --hold={seconds}"), "--hold");
        }
        for number in ["0", "50000000"] {
            check_refused(&format!("run --scenario kill --shards {number}"), "--shards");
        }
        let hold = plan("run --scenario kill --hold 0.5").expect("a plan").hold;
        assert_eq!(hold, Some(Duration::from_millis(500)));
    }

    #[test]
    fn a_fault_that_would_do_nothing_is_refused() {
        check_refused("run --scenario quorum --shards 1", "give it --shards 2 or more");
        check_refused("run --scenario cut-others --shards 1", "give it --shards 2 or more");
        check_refused("run --scenario kill-leader --shards 1", "give it --shards 2 or more");
        check_refused("run --scenario ring --shards 3 --replicas 0", "give it --replicas 1 or more");
        check_refused("run --scenario cut-replicas --replicas 0", "give it --replicas 1 or more");
        check_refused("run --scenario kill --also quorum --shards 1", "the faults of quorum");
        check_refused("run --scenario regroup --shards 2", "give it --replicas 2 or more");
        check_refused("run --scenario single-kill --shards 2", "single-kill with --shards");
        check_refused("run --scenario standby-cut --also kill", "standby-cut with --also");
        for scenario in scenario::all() {
            assert!(plan(&format!("run --scenario {}", scenario.name)).is_ok(), "{}", scenario.name);
        }
        assert!(plan("run --scenario stop --replicas 0").is_ok(), "a primary can stop alone");
    }

    #[test]
    fn only_faults_of_one_shard_overlap() {
        let plan = |line| plan(line).map(|plan| plan.overlaps);
        assert_eq!(plan("run --scenario kill --also isolate,stop --overlap"), Ok(true));
        assert_eq!(plan("run --scenario kill --also isolate,stop"), Ok(false));
        check_refused("run --scenario kill --overlap", "--also");
        check_refused("run --scenario kill --also ring --overlap", "ring, which does not keep to one shard");
        check_refused("run --scenario rolling --also kill --overlap", "rolling, which does not");
        check_refused("run --scenario kill --also stop --overlap --shards 1", "--shards 2 or more");
    }

    #[test]
    fn the_same_again_is_the_same_in_a_shell() {
        let again = plan("run --scenario kill --workload ").expect("a plan").again;
        assert!(again.ends_with("-- run --scenario kill --workload ''"), "{again}");
        assert_eq!(["a b", "it's", "save=3600 1"].map(quoted), ["'a b'", r"'it'\''s'", "'save=3600 1'"]);
    }
}
