//! The events of a run, each with what the manual says that it may lose.
//!
//! The model keeps every version of the data. A shard that restarts from its files must return to one version as a whole:
//! the last one with an append log, and otherwise one no older than its last promised snapshot.

pub(super) mod application;
mod confinement;
mod database_memory;
mod reads;
mod retries;
pub(super) mod standby;
pub(super) mod subcommands;

use std::collections::BTreeMap;

use nuthatch_engine::Rng;
use nuthatch_harness::{Server, eventually, wait_until};
use tempfile::TempDir;

use super::deployment::{CLOCK_ERRORS, Deployment, Layout, Node, slot_of};
use super::model::{Data, Interval, Key, Observation, TAGS, Type, Value};
use super::{pick, workload};

/// A step notes what it does, or returns at once if it does not apply.
pub(super) type Step = fn(&mut Run<'_>);

/// The steps that a seed may add to [`write`] and [`restart`].
pub(super) const STEPS: [Step; 17] = [
    change_persistence,
    change_option,
    flush,
    save,
    reach_save_point,
    rewrite,
    step_clock,
    fill_disk,
    fail_over,
    break_link,
    migrate,
    back_up,
    restore,
    run_neighbour,
    database_memory::change_rules,
    reads::read_after_token,
    reads::share_cpu,
];

/// Options that must not affect the data.
const OPTIONS: [(&str, &[&str]); 8] = [
    ("appendfsync", &["always", "everysec", "no"]),
    ("auto-aof-rewrite-min-size", &["1kb", "64mb"]),
    ("hash-max-listpack-entries", &["0", "128"]),
    ("maxmemory", &["0", "1gb"]),
    ("maxmemory-policy", &["noeviction", "allkeys-lru", "allkeys-lfu", "volatile-ttl"]),
    ("repl-backlog-size", &["16kb", "16mb"]),
    ("repl-diskless-load", &["disabled", "swapdb"]),
    ("repl-diskless-sync", &["yes", "no"]),
];

struct Backup {
    directory: TempDir,
    data: Data,
    /// By tag, that of its primary.
    clock_errors: BTreeMap<char, i64>,
}

pub(super) struct Run<'a> {
    deployment: Deployment,
    rng: Rng,
    trace: &'a mut Vec<String>,
    versions: Vec<Data>,
    backup: Option<Backup>,
    /// How often a shard has restarted without an append log, and how often that has cost it writes.
    unlogged_restarts: usize,
    rollbacks: usize,
}

impl<'a> Run<'a> {
    pub(super) fn new(deployment: Deployment, rng: Rng, trace: &'a mut Vec<String>) -> Self {
        let nodes: Vec<_> =
            deployment.nodes.iter().map(|node| (node.server.port, node.machine.clock_error())).collect();
        trace.push(format!(
            "{:?} with {:?}; ports and clock errors: {nodes:?}",
            deployment.layout, deployment.options
        ));
        let mut run = Self {
            deployment,
            rng,
            trace,
            versions: vec![Data::new()],
            backup: None,
            unlogged_restarts: 0,
            rollbacks: 0,
        };
        run.deployment.settle();
        run.write_keys(40);
        run.check();
        run
    }

    pub(super) fn steps_taken(&self) -> usize {
        self.trace.len()
    }

    pub(super) fn take_one_of(&mut self, steps: &[Step]) {
        pick(&mut self.rng, steps)(self);
        self.check();
        database_memory::check(self);
    }

    fn note(&mut self, step: impl Into<String>) {
        self.trace.push(step.into());
    }

    fn latest(&self) -> usize {
        self.versions.len() - 1
    }

    fn data(&self) -> Data {
        self.versions[self.latest()].clone()
    }

    fn write_keys(&mut self, count: usize) {
        for _ in 0..count {
            let mut data = self.data();
            workload::write(&self.deployment, &mut data, &mut self.rng, self.versions.len() as u64);
            self.versions.push(data);
        }
    }

    /// Primaries must have the latest version now, and replicas soon.
    fn check(&mut self) {
        self.deployment.settle();
        self.deployment.check_sentinels();
        confinement::check(self);
        let data = self.data();
        for shard in &self.deployment.shards {
            for &index in &shard.members {
                let mut outcome = Ok(());
                wait_until(|| {
                    let observation = Observation::read(&self.deployment.nodes[index].server, &shard.tags);
                    let is_final = observation.is_ok() && index == shard.members[0];
                    outcome = observation.and_then(|observation| observation.compare(&data));
                    is_final || outcome.is_ok()
                });
                outcome.unwrap_or_else(|problem| panic!("node {index} of {:?}: {problem}", shard.members));
            }
        }
    }

    /// Continues with the version that a shard has, which must not be older than `oldest`.
    fn allow_rollback(&mut self, shard: usize, oldest: usize) {
        self.deployment.settle();
        let tags = &self.deployment.shards[shard].tags;
        let found =
            Observation::read(&self.deployment.primary(shard).server, tags).expect("the primary serves");
        let Some(version) = self.versions[oldest..].iter().rfind(|data| found.compare(data).is_ok()) else {
            let difference = found.compare(&self.versions[oldest]);
            panic!(
                "shard {shard} has none of the versions {oldest} to {}. The oldest: {difference:?}",
                self.latest()
            );
        };
        let mut data = self.data();
        self.unlogged_restarts += usize::from(!self.deployment.has_log());
        self.rollbacks += usize::from(found.compare(&data).is_err());
        data.retain(|key, _| !tags.contains(&key.tag));
        data.extend(version.clone().into_iter().filter(|(key, _)| tags.contains(&key.tag)));
        self.versions.push(data);
    }

    /// The oldest version that a shard's files may hold.
    fn oldest_on_disk(&self, shard: usize) -> usize {
        let Deployment { layout, nodes, shards, .. } = &self.deployment;
        match layout {
            _ if self.deployment.has_log() => self.latest(),
            // The furthest copy wins.
            Layout::Cluster | Layout::SingleShard => {
                shards[shard].members.iter().map(|&index| nodes[index].saved).max().unwrap_or(0)
            }
            Layout::Single | Layout::Replicated => self.deployment.primary(shard).saved,
        }
    }

    fn note_saved(&mut self, nodes: impl IntoIterator<Item = usize>) {
        let latest = self.latest();
        nodes.into_iter().for_each(|index| self.deployment.nodes[index].saved = latest);
    }

    fn primaries(&self) -> Vec<usize> {
        self.deployment.shards.iter().map(|shard| shard.members[0]).collect()
    }

    fn one_or_all_nodes(&mut self) -> Vec<usize> {
        let count = self.deployment.nodes.len();
        if self.rng.below(2) == 0 { vec![self.rng.below(count)] } else { (0..count).collect() }
    }

    /// Stops nodes, runs `meanwhile`, and starts them again.
    fn restart_nodes(&mut self, nodes: &[usize], signal: &str, meanwhile: impl FnOnce(&mut Deployment)) {
        nodes.iter().for_each(|&index| self.deployment.nodes[index].server.signal(signal));
        for &index in nodes {
            let status = self.deployment.nodes[index].server.process().wait();
            assert!(status.success() || signal == "KILL", "node {index} ended with {status}");
        }
        if signal == "TERM" && self.deployment.has_save_points() {
            self.note_saved(nodes.iter().copied());
        }
        meanwhile(&mut self.deployment);
        nodes.iter().for_each(|&index| self.deployment.start_again(index));
        let uses_files = match self.deployment.layout {
            Layout::Cluster | Layout::SingleShard => nodes.len() > 1,
            Layout::Single | Layout::Replicated => nodes.contains(&self.primaries()[0]),
        };
        for shard in (0..self.deployment.shards.len()).filter(|_| uses_files) {
            self.allow_rollback(shard, self.oldest_on_disk(shard));
        }
    }
}

pub(super) fn write(run: &mut Run<'_>) {
    retries::repeat_messages(run);
    run.note("write");
    run.write_keys(20);
}

pub(super) fn restart(run: &mut Run<'_>) {
    let (nodes, signal) = (run.one_or_all_nodes(), pick(&mut run.rng, &["TERM", "KILL"]));
    let is_stored = run.deployment.has_log() || run.deployment.has_save_points();
    // Across a reboot, a clock correction cannot be told from downtime.
    let reboots = run.rng.below(3) == 0 && signal == "TERM" && is_stored;
    let clock_error = Some(pick(&mut run.rng, &CLOCK_ERRORS))
        .filter(|_| run.rng.below(8) == 0 && signal == "TERM" && is_stored && !reboots);
    run.note(format!(
        "restart {nodes:?} after {signal}; reboot: {reboots}; new clock error: {clock_error:?}"
    ));
    run.restart_nodes(&nodes, signal, |deployment| {
        for &index in &nodes {
            let machine = &mut deployment.nodes[index].machine;
            match clock_error {
                Some(seconds) => machine.set_clock_error(seconds),
                None if reboots => machine.reboot(),
                None => {}
            }
        }
    });
}

fn change_persistence(run: &mut Run<'_>) {
    let options = run.deployment.layout.pick_persistence(&mut run.rng);
    run.note(format!("CONFIG SET {options:?}"));
    run.deployment.configure(&options);
}

fn change_option(run: &mut Run<'_>) {
    let (name, values) = pick(&mut run.rng, &OPTIONS);
    let value = pick(&mut run.rng, values);
    run.note(format!("CONFIG SET {name} {value}"));
    run.deployment.configure(&[(name, value)]);
}

fn flush(run: &mut Run<'_>) {
    let command = pick(&mut run.rng, &["FLUSHALL", "FLUSHALL ASYNC", "FLUSHDB"]);
    run.note(format!("{command}, and write"));
    run.primaries().into_iter().for_each(|index| run.deployment.nodes[index].server.ok(command));
    run.versions
        .push(run.data().into_iter().filter(|(key, _)| command == "FLUSHDB" && key.db() != 0).collect());
    if command != "FLUSHDB" && run.deployment.has_save_points() {
        run.note_saved(run.primaries());
    }
    run.write_keys(10);
}

fn save(run: &mut Run<'_>) {
    let (nodes, command) = (run.one_or_all_nodes(), pick(&mut run.rng, &["SAVE", "BGSAVE"]));
    run.note(format!("{command} at {nodes:?}, and write"));
    for &index in &nodes {
        eventually("the save starts", || {
            !run.deployment.nodes[index].server.command(command).starts_with("ERR")
        });
    }
    run.note_saved(nodes);
    run.write_keys(5);
}

fn reach_save_point(run: &mut Run<'_>) {
    run.note("write, CONFIG RESETSTAT, and reach a save point");
    run.write_keys(10);
    run.deployment.servers().for_each(|server| server.ok("CONFIG RESETSTAT"));
    let before = run.deployment.options["save"];
    run.deployment.configure(&[("save", "1 1")]);
    eventually("no change is unsaved", || {
        run.deployment.servers().all(|server| server.info("rdb_changes_since_last_save") == "0")
    });
    run.deployment.configure(&[("save", before)]);
    run.note_saved(run.primaries());
}

fn rewrite(run: &mut Run<'_>) {
    let nodes = run.one_or_all_nodes();
    run.note(format!("BGREWRITEAOF at {nodes:?}, and write"));
    for index in nodes {
        eventually("the rewrite starts", || {
            run.deployment.nodes[index].server.command("BGREWRITEAOF").starts_with("Background")
        });
    }
    run.write_keys(5);
}

fn step_clock(run: &mut Run<'_>) {
    let (nodes, seconds) = (run.one_or_all_nodes(), pick(&mut run.rng, &CLOCK_ERRORS));
    run.note(format!("set the clock error of {nodes:?} to {seconds} s"));
    nodes.into_iter().for_each(|index| run.deployment.nodes[index].machine.set_clock_error(seconds));
}

/// A write to a full disk is acknowledged only without an append log, and the failed save leaves the old files whole.
fn fill_disk(run: &mut Run<'_>) {
    let shard = run.rng.below(run.deployment.shards.len());
    let crashes = run.rng.below(2) == 0 && !run.deployment.layout.is_cluster();
    let (index, key) =
        (run.primaries()[shard], Key { tag: run.deployment.shards[shard].tags[0], kind: Type::String });
    run.note(format!("fill the disk of {index}, write and SAVE; crash: {crashes}"));
    let (oldest, n, mut data) = (run.oldest_on_disk(shard), run.versions.len() as u64, run.data());
    data.insert(key, Value { elements: vec![n], expiry: None });
    run.versions.push(data);
    let (has_log, set) = (run.deployment.has_log(), format!("SET {key} {n}"));
    let Node { server, machine, .. } = &mut run.deployment.nodes[index];
    machine.fill_disk();
    let reply = server.command(&set);
    let is_refused = reply.starts_with("UNCERTAIN") || reply.starts_with("MISCONF");
    assert!(is_refused || (reply == "OK" && !has_log), "{set}: {reply}");
    assert_ne!(server.command("SAVE"), "OK");
    if crashes {
        server.kill();
        machine.free_disk();
        run.deployment.start_again(index);
        run.allow_rollback(shard, oldest);
    } else {
        machine.free_disk();
        eventually("writes succeed again", || {
            run.deployment.settle();
            run.deployment.primary(shard).server.connect().try_say(&set).is_some_and(|reply| reply == "+OK")
        });
    }
}

fn fail_over(run: &mut Run<'_>) {
    let (shard, by_hand) = (run.rng.below(run.deployment.shards.len()), run.rng.below(2) == 0);
    let [old, .., new] = run.deployment.shards[shard].members[..] else { return };
    run.note(format!("fail over from {old} to {new}"));
    let [old, new] = [old, new].map(|index| &run.deployment.nodes[index].server);
    if run.deployment.layout.is_cluster() {
        eventually("the failover starts", || {
            new.command("CLUSTER FAILOVER") == "OK" || new.info("role") == "master"
        });
    } else if by_hand {
        new.ok("REPLICAOF NO ONE");
        old.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port));
    } else {
        eventually("the failover starts", || old.command("FAILOVER") == "OK");
    }
    eventually("the roles change", || new.info("role") == "master" && old.is_linked());
}

fn break_link(run: &mut Run<'_>) {
    if run.deployment.layout == Layout::Replicated {
        run.note("break the replication link, and write");
        run.deployment.primary(0).server.command("CLIENT KILL TYPE replica");
        run.write_keys(10);
    }
}

fn migrate(run: &mut Run<'_>) {
    let from = run.rng.below(2);
    if run.deployment.layout != Layout::Cluster || run.deployment.shards[from].tags.len() == 1 {
        return;
    }
    let (tag, to) = (run.deployment.shards[from].tags.remove(0), 1 - from);
    run.note(format!("migrate {{{tag}}} to shard {to}"));
    let ([source, target], slot) =
        ([from, to].map(|shard| &run.deployment.primary(shard).server), slot_of(tag));
    let command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id());
    eventually("the migration starts", || source.command(&command) == "OK");
    eventually("the slot arrives", || Observation::read(target, &[tag]).is_ok());
    run.deployment.shards[to].tags.push(tag);
    if !run.deployment.has_log() {
        run.note_saved([run.primaries()[to]]);
    }
}

fn back_up(run: &mut Run<'_>) {
    run.note("back up");
    let directory = TempDir::new().expect("the temporary directory is writable");
    run.deployment.subcommand("backup", &[&directory.path().to_string_lossy()]);
    let clock_errors = TAGS.map(|tag| (tag, run.deployment.owner(tag).machine.clock_error())).into();
    run.backup = Some(Backup { directory, data: run.data(), clock_errors });
}

fn restore(run: &mut Run<'_>) {
    let Some(Backup { directory, mut data, clock_errors }) = run.backup.take() else { return back_up(run) };
    run.note("restore, and SAVE");
    let (now, ()) = Interval::of(|| {
        run.deployment.subcommand("restore", &[&directory.path().to_string_lossy(), "--flush"])
    });
    data.retain(|key, value| {
        // A backup holds times on the wall clock.
        let step = run.deployment.owner(key.tag).machine.clock_error() - clock_errors[&key.tag];
        value.expiry = value.expiry.map(|expiry| expiry.plus(-step * 1000));
        key.kind != Type::Lock && !value.expiry.is_some_and(|expiry| expiry.is_before(now))
    });
    for tag in TAGS {
        // It may or may not have expired before the backup.
        run.deployment.owner(tag).server.command(&format!("DEL {}", Key { tag, kind: Type::Lock }));
    }
    run.versions.push(data);
    run.check();
    // A restore is not atomic, so a snapshot from its middle would be no version of the model.
    run.deployment
        .servers()
        .for_each(|server| eventually("the save succeeds", || server.command("SAVE") == "OK"));
    run.note_saved(0..run.deployment.nodes.len());
}

/// Another server with its own file names uses the directory of a stopped node.
fn run_neighbour(run: &mut Run<'_>) {
    let (index, appendonly) = (run.rng.below(run.deployment.nodes.len()), pick(&mut run.rng, &["yes", "no"]));
    run.note(format!("restart {index} around a neighbour with appendonly {appendonly}"));
    let name = format!("neighbour{}", run.steps_taken());
    run.restart_nodes(&[index], "TERM", |deployment| {
        let (dir, rdb, aof) = (
            deployment.nodes[index].server.dir().to_string_lossy(),
            format!("{name}.rdb"),
            format!("{name}.aof"),
        );
        let options =
            ["--dir", &dir, "--dbfilename", &rdb, "--appendfilename", &aof, "--appendonly", appendonly];
        let neighbour = Server::standalone(&deployment.binary, &options);
        assert_eq!(neighbour.command("DBSIZE"), "0", "the neighbour has loaded keys");
        neighbour.ok(&format!("SET {} 0", Key { tag: TAGS[0], kind: Type::String }));
        neighbour.ok("SAVE");
    });
}
