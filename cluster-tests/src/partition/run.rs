//! A run from start to end: a cluster, clients, faults one after the other, and what remained.
//!
//! Each fault waits until the cluster is whole again, so that no two of them add up; unless they are to overlap: then two strike at a time, each
//! another shard. If the cluster does not become whole in time, the run ends there and says so: what came after would show nothing.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs, process, thread};

use nuthatch_proto::resp::Frame;
use tokio::runtime::{Builder, Handle, Runtime};

use super::agreed::read_everywhere;
use super::checkers::delivery;
use super::cluster::{Cluster, Layout};
use super::health::{self, Holders, Patience};
use super::history::{Fault, History, Setting};
use super::interruption;
use super::journal::Journal;
use super::keys::Pools;
use super::nemesis::{Nemesis, Struck};
use super::scenario::{self, Act, Deployment, Scenario};
use super::sweep::{sweep, sweep_transactions};
use super::tally::{Tally, term};
use super::target::{Target, check_binary};
use super::tool;
use super::workload::{Pace, Workload};
use crate::conformance::Trouble;

mod standby;

/// How long the cluster may take to become whole after a fault.
const HEALTH_LIMIT: Duration = Duration::from_secs(30);

/// How long replicas may take to be equal to their primary when nobody writes any more.
const EQUAL_LIMIT: Duration = Duration::from_secs(10);

/// How long former owners of slots may take to drop what they had: they keep it for ten seconds.
const TIDY_LIMIT: Duration = Duration::from_secs(30);

/// How long it may take in the end until each slot takes a write.
const SLOTS_LIMIT: Duration = Duration::from_secs(10);

/// How long a node may take to look at all that it holds.
const DIGEST_LIMIT: Duration = Duration::from_secs(10);

/// How long the clients work before the first fault.
const CALM: Duration = Duration::from_secs(2);

/// How much later the second of two faults comes that overlap, in milliseconds: less than it takes anybody to notice the first.
const LATER: std::ops::Range<u64> = 0..300;

/// How long nothing happens so that messages can be judged, in milliseconds.
const MESSAGES_CALM: u64 = delivery::CALM / 1000;

/// What a history says of a run that a signal has ended. It is a trouble, so that nobody takes the run for one that kept its promises.
const INTERRUPTED: &str = "a signal ended the run before its time, and what was written was not read back";

/// When a run has had enough.
#[derive(Debug, Clone, Copy)]
pub enum Length {
    /// After so many faults.
    Faults(usize),
    /// When so much time has passed; the last fault is mended.
    Time(Duration),
}

impl Length {
    fn is_over(self, begun: Instant, faults: usize) -> bool {
        match self {
            Self::Faults(count) => faults >= count,
            Self::Time(time) => begun.elapsed() >= time,
        }
    }
}

/// A fault: breaks something, mends it, and says what was done. It is told who holds the shard that it is to hit.
pub type Own = fn(&mut Nemesis<'_>, &Holders) -> Result<String, Trouble>;

/// What is to be run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// What is broken, and with it what is promised: one that [`scenario::find`] knows, for judges know a history's by its name.
    pub scenario: &'static Scenario,
    /// What is done in place of its faults, if whoever makes the plan has a way of their own.
    pub own: Option<Own>,
    /// What else, in turns by the seed.
    pub also: Vec<&'static Scenario>,
    /// Whether these do not take turns with it, but strike another shard while it does.
    pub overlaps: bool,
    /// For how long, if not as the scenario says.
    pub hold: Option<Duration>,
    /// For how long it goes on.
    pub length: Length,
    /// What chooses victims and times.
    pub seed: u64,
    /// What the cluster is made of.
    pub layout: Layout,
    /// What clients do.
    pub pace: Pace,
    /// Where the nodes' files and the history go.
    pub directory: PathBuf,
    /// The command that does the same again.
    pub again: String,
}

impl Plan {
    /// A minute of a scenario, as `partition run` has it unless it is told otherwise.
    pub fn of(scenario: &'static Scenario) -> Self {
        Self {
            scenario,
            own: None,
            also: Vec::new(),
            overlaps: false,
            hold: None,
            length: Length::Time(Duration::from_secs(60)),
            seed: 1,
            layout: Layout::of(scenario),
            pace: Pace::of(scenario),
            directory: directory(scenario.name),
            again: env::args().collect::<Vec<_>>().join(" "),
        }
    }

    /// The same of the scenario of that name or number.
    ///
    /// # Errors
    /// If there is none.
    pub fn like(name: &str) -> Result<Self, Trouble> {
        scenario::wanted(name).map(Self::of)
    }

    /// Whether judges will know what was promised.
    fn check(&self) -> Result<(), Trouble> {
        let mut names = [self.scenario].into_iter().chain(self.also.iter().copied()).map(|one| one.name);
        match names.find(|name| !scenario::is_known(name)) {
            Some(name) => Err(Trouble(format!(
                "nobody knows what is promised of {name}: name the scenario that it is like, and give the plan a fault of your own"
            ))),
            None => Ok(()),
        }
    }

    /// How long a fault of that scenario lasts.
    fn hold(&self, scenario: &Scenario) -> Duration {
        self.hold.unwrap_or(scenario.hold)
    }
}

/// Where a run of that name has its files.
pub fn directory(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/partition");
    let first = root.join(format!("{name}-{}", process::id()));
    // Process ids come again, and nodes would begin with the files of others.
    let others = (2..).map(|number| first.with_file_name(format!("{name}-{}-{number}", process::id())));
    std::iter::once(first.clone()).chain(others).find(|path| !path.exists()).unwrap_or(first)
}

/// Runs it; `say` hears how it goes on.
///
/// # Errors
/// If the cluster cannot be started. What goes wrong later is in the history.
pub fn run(plan: &Plan, say: &dyn Fn(&str)) -> Result<History, Trouble> {
    plan.check()?;
    check_binary(&plan.layout.binary)?;
    if plan.layout.target != Target::Nuthatch && (plan.pace.moves || plan.pace.scatters) {
        tool::check(&plan.layout)?;
    }
    fs::create_dir_all(&plan.directory).map_err(Trouble::when("making the run's directory"))?;
    let directory = std::path::absolute(&plan.directory).map_err(Trouble::when("finding the directory"))?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(Trouble::when("starting the clients' threads"))?;
    let has_peer = plan.scenario.deployment() == Deployment::Standby;
    let cluster =
        Cluster::start_side(plan.scenario.deployment(), plan.layout.clone(), &directory, runtime.handle())?;
    say(&format!("{} nodes form a cluster", cluster.len()));
    let version = plan.layout.target.version(&health::text(cluster.ask(0, "INFO server")));
    let journal = Journal::with_keys(plan.layout.shards, Pools::new(plan.layout.is_single()));
    let term_before = term(&cluster);
    let mut faults = Vec::new();
    let exercise = if has_peer { standby::exercise } else { exercise };
    let mut troubles = exercise(plan, &cluster, &journal, runtime.handle(), &mut faults, say);
    troubles.extend(cluster.links.troubles());
    troubles.extend(cluster.complaints());
    let setting = Setting {
        scenario: plan.scenario.name.to_owned(),
        also: plan.also.iter().map(|scenario| scenario.name.to_owned()).collect(),
        workload: plan.pace.names(),
        target: plan.layout.target,
        version,
        options: plan.layout.wanted.clone(),
        mode: plan.layout.mode,
        seed: plan.seed,
        shards: plan.layout.shards,
        stall: journal.stall(),
        again: again(plan),
        moves: plan.pace.moves,
        memory: cluster.memory(),
        tally: Tally { terms: term(&cluster).saturating_sub(term_before), ..journal.tally() },
    };
    drop(cluster);
    Runtime::shutdown_background(runtime);
    let mut history = History { faults, troubles, ..History::new(setting) };
    journal.empty_into(&mut history);
    Ok(history)
}

/// Runs the clients and the faults, and reads everything back. Returns the troubles.
fn exercise(
    plan: &Plan,
    cluster: &Cluster,
    journal: &Arc<Journal>,
    runtime: &Handle,
    faults: &mut Vec<Fault>,
    say: &dyn Fn(&str),
) -> Vec<String> {
    let workload = Workload::start_through(
        cluster.entries(),
        journal,
        &cluster.addresses(),
        &plan.pace,
        plan.seed ^ 1,
        runtime,
    );
    interruption::sleep(CALM);
    let end = strikes(plan, cluster, journal, faults, say);
    workload.stop(runtime);
    if interruption::has_come() {
        // What `strikes` says then is only that nobody waited any more.
        vec![INTERRUPTED.to_owned()]
    } else {
        let serves = || {
            Patience::new(SLOTS_LIMIT)
                .wait_for("each slot takes a write", || health::takes_all_writes(cluster))
        };
        let agrees = || if plan.pace.agrees { read_everywhere(cluster, journal) } else { Ok(()) };
        let done = [end, look_back(cluster, journal), serves(), agrees()];
        done.into_iter().filter_map(|done| Some(done.err()?.0)).collect()
    }
}

/// The command that does the same again. Servers see the environment that this process has.
fn again(plan: &Plan) -> String {
    let rule = env::var(Setting::WITHOUT.trim_end_matches('=')).ok();
    let rule = rule.map(|rule| format!("{}{rule} ", Setting::WITHOUT));
    rule.unwrap_or_default() + &plan.again
}

/// One fault after the other.
fn strikes(
    plan: &Plan,
    cluster: &Cluster,
    journal: &Journal,
    faults: &mut Vec<Fault>,
    say: &dyn Fn(&str),
) -> Result<(), Trouble> {
    let begun = Instant::now();
    let mut holders = whole(cluster)?;
    let (mut seen, mut strikes) = (0, 0);
    let mut nemesis = Nemesis::new(cluster, journal, plan.seed);
    nemesis.own = plan.own;
    let mut other = Nemesis::new(cluster, journal, !plan.seed);
    let scenarios =
        if plan.overlaps { vec![plan.scenario] } else { [&[plan.scenario], &plan.also[..]].concat() };
    while !plan.length.is_over(begun, faults.len()) {
        // Now and then, for what is promised while nothing is broken.
        let is_calm = plan.pace.publishes && strikes % 8 == 7;
        strikes += 1;
        nemesis.wait(if is_calm { MESSAGES_CALM..MESSAGES_CALM + 500 } else { 300..1000 });
        let scenario = nemesis.choose(&scenarios).unwrap_or(plan.scenario);
        let shard = nemesis.aim(scenario.act, &holders, None);
        let mut strike = || nemesis.strike(scenario.act, plan.hold(scenario), &holders, shard);
        let struck = match other.choose(&plan.also).filter(|_| plan.overlaps) {
            Some(partner) => strike_both(strike, plan, &mut other, partner, &holders, shard),
            None => vec![strike()],
        };
        let (new, ends): (Vec<_>, Vec<_>) = struck.into_iter().unzip();
        let became_whole = ends.into_iter().collect::<Result<(), _>>().and_then(|()| whole(cluster));
        let healthy = became_whole.is_ok().then(|| journal.now());
        let mut new: Vec<Fault> = new.into_iter().flatten().collect();
        new.sort_by_key(|fault| fault.from);
        for fault in new {
            let fault = Fault { healthy, ..fault };
            say(&line(faults.len(), &fault));
            faults.push(fault);
        }
        holders = became_whole?;
        if let Act::Move(mishap) = scenario.act {
            nemesis.await_arrival(mishap, shard)?;
            let_caches_show(plan);
            nemesis.bring_home(&holders)?;
        }
        let_caches_show(plan);
        let new = journal.since(seen);
        seen += new.len();
        sweep(cluster, journal, &new);
    }
    if plan.pace.publishes {
        nemesis.wait(MESSAGES_CALM..MESSAGES_CALM + 1);
    }
    Ok(())
}

/// Leaves the cluster as it is for long enough that a missed invalidation shows, before the next change can hide it.
fn let_caches_show(plan: &Plan) {
    if plan.pace.caches {
        interruption::sleep(CALM);
    }
}

/// Has another nemesis strike another shard while the first one is at work.
fn strike_both(
    strike: impl FnOnce() -> Struck,
    plan: &Plan,
    other: &mut Nemesis<'_>,
    scenario: &Scenario,
    holders: &[Holders],
    spared: usize,
) -> Vec<Struck> {
    let shard = other.aim(scenario.act, holders, Some(spared));
    thread::scope(|scope| {
        let second = scope.spawn(|| {
            other.wait(LATER);
            other.strike(scenario.act, plan.hold(scenario), holders, shard)
        });
        let first = strike();
        let panicked = |_| (None, Err(Trouble("a nemesis panicked".to_owned())));
        vec![first, second.join().unwrap_or_else(panicked)]
    })
}

fn line(number: usize, fault: &Fault) -> String {
    let seconds = |micros: u64| micros as f64 / 1e6;
    let mended = seconds(fault.to - fault.from);
    let whole = fault.healthy.map_or("not whole again".to_owned(), |healthy| {
        format!("whole again after {:.2} s", seconds(healthy - fault.from))
    });
    format!(
        "{:7.2} s  fault {number}: {}, mended after {mended:.2} s, {whole}",
        seconds(fault.from),
        fault.what
    )
}

/// Waits until the cluster is whole; who holds the shards then.
fn whole(cluster: &Cluster) -> Result<Vec<Holders>, Trouble> {
    Patience::new(HEALTH_LIMIT).wait_for("the cluster is whole again", || health::is_whole(cluster))
}

fn digest(cluster: &Cluster, node: usize) -> String {
    health::text(cluster.ask_within(DIGEST_LIMIT, node, "DEBUG DIGEST"))
}

/// When nobody writes any more: reads everything, compares the copies, and looks for what migrations left behind.
fn look_back(cluster: &Cluster, journal: &Journal) -> Result<(), Trouble> {
    let holders = whole(cluster)?;
    sweep(cluster, journal, &journal.since(0));
    sweep_transactions(cluster, journal)?;
    for (shard, Holders { primary, replicas }) in holders.iter().enumerate() {
        Patience::new(EQUAL_LIMIT).wait(&format!("the copies of shard {shard} are equal"), || {
            let wanted = digest(cluster, *primary);
            !wanted.is_empty() && replicas.iter().all(|&replica| digest(cluster, replica) == wanted)
        })?;
    }
    if cluster.layout.target == Target::Nuthatch {
        let hidden = |node: usize| cluster.ask(node, "DEBUG HIDDEN-KEYS").ok();
        Patience::new(TIDY_LIMIT).wait("no node keeps keys of slots that it does not serve", || {
            (0..cluster.len()).all(|node| hidden(node) == Some(Frame::Integer(0)))
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn what_nobody_could_judge_is_not_run() {
        static STRANGE: Scenario = Scenario { name: "mine", ..scenario::ALL[0] };
        let refused = run(&Plan::of(&STRANGE), &|_| ()).expect_err("judges would promise nothing");
        assert!(refused.0.contains("what is promised of mine"), "{refused}");
        assert!(Plan::like("mine").is_err());
    }

    #[test]
    fn a_server_that_is_not_there_leaves_nothing_behind() {
        let mut plan = Plan::like("kill").expect("there is one");
        let temporary = TempDir::with_prefix("nuthatch-run-").expect("the temporary directory is writable");
        plan.directory = temporary.path().join("run");
        plan.layout.binary = "/nonexistent/nuthatch".into();
        let refused = run(&plan, &|_| ()).expect_err("there is nothing to start");
        assert!(refused.0.contains("/nonexistent/nuthatch"), "{refused}");
        assert!(!plan.directory.exists());
    }
}
