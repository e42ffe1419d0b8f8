//! Steps that stop nodes, or disturb their clocks, disks and links.

use std::thread::sleep;
use std::time::Duration;

use nuthatch_harness::simulation::{self, Link};
use nuthatch_harness::{Server, eventually};

use super::{Async, Log, Pair, Run, Saves};
use crate::lifecycle::deployment::{CLOCK_ERRORS, Node};
use crate::lifecycle::load::Disruption;
use crate::lifecycle::model::{Key, TAGS, Type, Value};
use crate::lifecycle::pick;
use crate::lifecycle::plan::Feature::Limited;
use crate::versions::has_latest_version;

impl Run {
    fn allow_crash(&mut self, nodes: &[usize]) {
        self.allow(Disruption::Crash);
        let fails_over = matches!(nodes, [node] if self.deployment.primaries().contains(node));
        self.allowance.loses_writes |= fails_over && self.deployment.has(Async);
        self.failed_primary = fails_over.then(|| nodes[0]);
    }

    /// A delivery that is in flight can time out while its sender is paused.
    fn allow_missed_messages(&mut self, paused: usize, dropped_before: u64) {
        self.deployment.settle();
        self.allowance.disconnects_subscribers =
            self.server(paused).number("pubsub_cluster_dropped") > dropped_before;
    }

    /// Stops a process until its shard has gone on without it.
    fn pause_node(&mut self, index: usize) {
        self.note(format!("node {index}, primaries {:?}", self.deployment.primaries()));
        self.allow_crash(&[index]);
        self.server(index).signal("STOP");
        self.await_departure(index);
        self.server(index).signal("CONT");
    }

    /// Cuts a node's links to all other servers until its shard has gone on without it. Its clients stay.
    fn isolate_node(&mut self, index: usize) {
        self.note(format!("node {index}, primaries {:?}", self.deployment.primaries()));
        self.allow_crash(&[index]);
        let node = self.server(index);
        let mut links = Vec::new();
        for other in self.all_servers().chain(self.sidecar.iter().map(|sidecar| &sidecar.server)) {
            if other.port != node.port {
                links.extend([node.link_to(other), other.link_to(node)]);
            }
        }
        links.iter().for_each(Link::cut);
        self.await_departure(index);
    }

    fn await_departure(&self, index: usize) {
        let count = self.deployment.nodes.len();
        let observer = self.server((index + 1) % count);
        eventually("it leaves the in-sync set", || {
            observer.run("CLUSTER SHARDS").matches("online").count() < count
        });
    }

    /// Stops nodes, runs `meanwhile` on each, and starts them again.
    fn restart_nodes(&mut self, nodes: &[usize], signal: &str, meanwhile: impl FnMut(&mut Node)) {
        let is_clean = signal == "TERM";
        if is_clean {
            self.allow(Disruption::Shutdown)
        } else {
            self.allow_crash(nodes)
        }
        nodes.iter().for_each(|&index| self.server(index).signal(signal));
        self.start_after_exit(nodes, is_clean, meanwhile);
    }

    fn start_after_exit(&mut self, nodes: &[usize], is_clean: bool, mut meanwhile: impl FnMut(&mut Node)) {
        for &index in nodes {
            let status = self.deployment.nodes[index].server.process().wait();
            assert!(status.success() || !is_clean, "node {index} ended with {status}");
            meanwhile(&mut self.deployment.nodes[index]);
        }
        let has_saved = is_clean && self.deployment.has(Saves);
        if has_saved {
            self.note_saved(nodes.iter().copied());
        }
        nodes.iter().for_each(|&index| self.deployment.start_again(index));
        let uses_files = match self.deployment.is_cluster() {
            true => nodes.len() > 1,
            false => nodes.contains(&self.deployment.primaries()[0]),
        };
        self.allowance.loses_unstored |= uses_files && !is_clean;
        if uses_files && !has_saved && !self.deployment.has(Log) {
            (0..self.deployment.shards.len())
                .for_each(|shard| self.allow_rollback(shard, self.oldest_on_disk(shard)));
        }
    }
}

pub(super) fn restart(run: &mut Run) {
    let nodes = run.one_or_all_nodes();
    let signal = run.choose(&["TERM", "KILL"]);
    let stores_clock = signal == "TERM" && (run.deployment.has(Log) || run.deployment.has(Saves));
    // Not both: across a reboot, a clock correction cannot be told from downtime.
    let event = if stores_clock { run.choose(&["", "", "", "reboot", "reboot", "clock step"]) } else { "" };
    let clock_error = pick(&mut run.rng, &CLOCK_ERRORS);
    run.restart_nodes(&nodes, signal, |node| match event {
        "reboot" => node.machine.reboot(),
        "clock step" => node.machine.set_clock_error(clock_error),
        _ => {}
    });
}

/// Signals each node once the previous one has exited or is waiting, as may happen when a chart is uninstalled.
pub(super) fn stop_cluster(run: &mut Run) {
    let mut nodes = Vec::from_iter(0..run.deployment.nodes.len());
    nodes.sort_by_cached_key(|_| run.rng.next_u64());
    run.note(format!("nodes {nodes:?}, primaries {:?}", run.deployment.primaries()));
    run.allow(Disruption::Shutdown);
    let delays = |server: &Server| server.log().matches("Delaying the shutdown").count();
    for &index in &nodes {
        let server = &mut run.deployment.nodes[index].server;
        server.ok("CONFIG SET cluster-shutdown-wait 3600 cluster-node-timeout 2000");
        let before = delays(server);
        server.signal("TERM");
        eventually("it exits or waits", || server.has_ended() || delays(server) > before);
    }
    run.start_after_exit(&nodes, true, |_| {});
}

/// Pauses the primary of the proxy clients, or kills it and restarts it before or after a replica has taken over.
pub(super) fn lose_primary(run: &mut Run) {
    let tag = run.load.as_ref().expect("steps run under load").proxied_tag();
    let members = run.deployment.shards[run.deployment.shard_of(tag)].members.clone();
    let primary = members[0];
    let fault = run.choose(&["pause", "kill", "quick restart"]);
    run.note(format!("node {primary}"));
    let dropped = run.server(primary).number("pubsub_cluster_dropped");
    run.allow_crash(&[primary]);
    match fault {
        "pause" => run.server(primary).signal("STOP"),
        "kill" => run.deployment.nodes[primary].server.kill(),
        _ => return run.restart_nodes(&[primary], "KILL", |_| {}),
    }
    eventually("a replica takes over", || {
        members[1..].iter().any(|&index| run.server(index).info("role") == "master")
    });
    if fault == "pause" {
        run.server(primary).signal("CONT");
        run.allow_missed_messages(primary, dropped);
    } else {
        run.deployment.start_again(primary);
    }
}

/// A rolling restart with this release.
pub(super) fn upgrade(run: &mut Run) {
    for index in 0..run.deployment.nodes.len() {
        run.restart_nodes(&[index], "TERM", |node| node.is_old = false);
        run.deployment.settle();
    }
    if run.deployment.is_cluster() {
        eventually("the cluster has the latest version", || run.deployment.servers().all(has_latest_version));
    }
}

/// Another server with its own file names uses the directory of a stopped node.
pub(super) fn run_neighbour(run: &mut Run) {
    let index = run.choose(&Vec::from_iter(0..run.deployment.nodes.len()));
    let appendonly = run.choose(&["yes", "no"]);
    let [rdb, aof] = ["rdb", "aof"].map(|extension| format!("neighbour{}.{extension}", run.steps_taken()));
    let binary = run.deployment.binary.clone();
    run.restart_nodes(&[index], "TERM", |node| {
        let dir = node.server.dir().to_string_lossy();
        let options =
            ["--dir", &dir, "--dbfilename", &rdb, "--appendfilename", &aof, "--appendonly", appendonly];
        let neighbour = Server::standalone(&binary, &options);
        assert_eq!(neighbour.run("DBSIZE"), "0", "the neighbour has loaded keys");
        neighbour.ok(&format!("SET {} 0", Key { tag: TAGS[0], kind: Type::String }));
        neighbour.ok("SAVE");
    });
}

/// Pauses a node. A simulation may cut its links instead.
pub(super) fn pause(run: &mut Run) {
    let index = run.rng.below(run.deployment.nodes.len());
    let dropped = run.server(index).number("pubsub_cluster_dropped");
    if simulation::is_active() && run.choose(&["pause", "partition"]) == "partition" {
        run.isolate_node(index);
    } else {
        run.pause_node(index);
    }
    run.allow_missed_messages(index, dropped);
}

/// While a replica stands still, a worker gives up on a write and the pop behind it. It takes no job.
pub(super) fn time_out(run: &mut Run) {
    let tag = run.choose(&TAGS);
    let shard = &run.deployment.shards[run.deployment.shard_of(tag)];
    let Some(&index) = shard.members.get(1) else { return run.note("the shard has no replica") };
    let dropped = run.server(index).number("pubsub_cluster_dropped");
    run.allow_crash(&[index]);
    let primary = &run.deployment.owner(tag).server;
    let mut worker = primary.connect();
    worker.talk(&[("CLIENT DURABILITY insync", "+OK"), ("CLIENT SETNAME impatient", "+OK")]);
    run.server(index).signal("STOP");
    worker.send(format!("SET {{{tag}}}heartbeat 1\r\nBRPOP {{{tag}}}left 0\r\n"));
    sleep(Duration::from_millis(120));
    drop(worker);
    eventually("the worker has gone", || !primary.run("CLIENT LIST").contains("name=impatient"));
    assert_eq!(primary.run(&format!("LPUSH {{{tag}}}left job")), "1");
    assert_eq!(primary.run(&format!("DEL {{{tag}}}left {{{tag}}}heartbeat")), "2");
    run.await_departure(index);
    run.server(index).signal("CONT");
    run.allow_missed_messages(index, dropped);
}

/// A subscriber that misses a message meanwhile is disconnected. No other client notices more than the delay, which outlasts `search-timeout`.
pub(super) fn pause_sidecar(run: &mut Run) {
    let Some(sidecar) = &run.sidecar else { return run.note("the cluster is too old for one") };
    run.allowance.disconnects_subscribers = true;
    run.allowance.errors.push("ERR Timeout limit was reached");
    let dropped = || -> u64 {
        run.deployment.nodes.iter().map(|node| node.server.number("pubsub_cluster_dropped")).sum()
    };
    let before = dropped();
    sidecar.server.signal("STOP");
    eventually("a message for it is dropped", || dropped() > before);
    sidecar.server.signal("CONT");
}

pub(super) fn step_clock(run: &mut Run) {
    let seconds = run.choose(&CLOCK_ERRORS);
    for index in run.one_or_all_nodes() {
        run.deployment.nodes[index].machine.set_clock_error(seconds);
    }
}

/// A write to a full disk is acknowledged only without an append log, and the failed save leaves the old files whole.
pub(super) fn fill_disk(run: &mut Run) {
    let key = Key { tag: run.choose(&TAGS), kind: Type::String };
    let crashes = !run.deployment.is_cluster() && run.choose(&["crash", "recover"]) == "crash";
    let shard = run.deployment.shard_of(key.tag);
    let index = run.deployment.primaries()[shard];
    let oldest = run.oldest_on_disk(shard);
    let n = run.versions.len() as u64;
    let mut data = run.data();
    data.insert(key, Value { elements: vec![n], expiry: None });
    run.versions.push(data);
    run.allow(Disruption::Crash);
    run.allowance.errors.push("MISCONF");
    run.allowance.loses_unstored = crashes;

    let set = format!("SET {key} {n}");
    run.deployment.nodes[index].machine.fill_disk();
    match run.server(index).try_run(&set) {
        Ok(_) => assert!(!run.deployment.has(Log), "{set} was acknowledged"),
        Err(error) => {
            assert!(error.starts_with("UNCERTAIN") || error.starts_with("MISCONF"), "{set}: {error}")
        }
    }
    assert!(run.server(index).error("SAVE").starts_with("ERR"));
    if crashes {
        run.deployment.nodes[index].server.kill();
    }
    run.deployment.nodes[index].machine.free_disk();
    if crashes {
        run.deployment.start_again(index);
        run.allow_rollback(shard, oldest);
    } else {
        run.deployment.settle();
        run.deployment.primary(shard).server.ok(&set);
    }
}

pub(super) fn break_link(run: &mut Run) {
    assert_eq!(run.deployment.primary(0).server.run("CLIENT KILL TYPE replica"), "1");
    run.write_keys(10);
}

/// With so small a backlog, a short interruption needs a full resync. A cluster's replica is slow at it, so writers may wait.
pub(super) fn shrink_backlog(run: &mut Run) {
    run.deployment.configure(&[("repl-backlog-size", "16kb")]);
    if run.deployment.has(Pair) {
        break_link(run);
    } else {
        let shard = run.rng.below(run.deployment.shards.len());
        let index = run.deployment.shards[shard].members[1];
        run.pause_node(index);
        for _ in 0..8 {
            sleep(Duration::from_millis(10));
            run.server(index).signal("STOP");
            sleep(Duration::from_millis(50));
            run.server(index).signal("CONT");
        }
        run.write_keys(10);
    }
    // A size that is set is kept in full, and counts towards `memory-limit`.
    let size = if run.deployment.has(Limited) { "16mb" } else { "64mb" };
    run.deployment.configure(&[("repl-backlog-size", size)]);
}
