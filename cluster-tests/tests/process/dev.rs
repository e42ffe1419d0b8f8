//! `nuthatch dev`, the local cluster.

use std::fs;
use std::path::Path;
use std::process::Command;

use nuthatch_harness::{Connection, Process, TIMEOUT, eventually, free_dev_ports};
use nuthatch_proto::resp::Frame;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::SERVER;
use crate::http::Http;
use crate::subcommands::nuthatch;

/// How many nodes a local cluster has at most.
const MOST_NODES: u16 = 6;

/// With the longest lease, a busy machine causes no failover.
const LONG_LEASE: &str = "--cluster-failover-timeout 30000";

/// A replicated shard waits for one lease after a restart.
const RESTART_LEASE: &str = "--cluster-failover-timeout 5000";

/// `nuthatch dev`, until it is dropped.
struct LocalCluster {
    dev: Process,
    port: u16,
    dir: TempDir,
    /// What it says first. It says nothing before the cluster is ready, and ends if it does not become so.
    first_line: String,
}

impl LocalCluster {
    /// The arguments end with `--` and options for the nodes.
    #[track_caller]
    fn start(arguments: &str) -> Self {
        let port = free_dev_ports(MOST_NODES);
        let dir = TempDir::with_prefix(format!("nuthatch-dev-{port}-"));
        let dir = dir.expect("the temporary directory is writable");
        let (dev, first_line) = Self::run(port, dir.path(), arguments);
        Self { dev, port, dir, first_line }
    }

    fn run(port: u16, dir: &Path, arguments: &str) -> (Process, String) {
        let mut command = Command::new(SERVER);
        command.args(["dev", "--port", &port.to_string(), "--dir"]).arg(dir.join("nodes"));
        command.args(arguments.split(' '));
        // The defaults follow the machine's cores and its cgroup.
        command.args(["--io-threads", "2", "--memory-limit", "0"]);
        let log = dir.join("log");
        fs::write(&log, "").expect("the directory is writable");
        let dev = Process::spawn(command, &log).expect("started");
        eventually("it prints a line", || dev.log().contains('\n'));
        let first = dev.log().lines().next().expect("a line").to_owned();
        (dev, first)
    }

    /// Ends it as Ctrl-C does, and starts it with the same files.
    fn restart(&mut self, arguments: &str) {
        self.dev.signal(Signal::INT).expect("told");
        self.dev.wait();
        (self.dev, self.first_line) = Self::run(self.port, self.dir.path(), arguments);
    }

    /// What a node answers, if it does: the first is number 0.
    fn ask(&self, node: u16, line: &str) -> Option<Frame> {
        Connection::connect(([127, 0, 0, 1], self.port + node).into(), TIMEOUT).ok()?.ask(line).ok()
    }

    /// The first port that it has printed after the label.
    fn printed_port(&self, label: &str) -> u16 {
        eventually("it has printed everything", || self.dev.log().contains("Ctrl-C"));
        let log = self.dev.log();
        let (_, rest) = log.split_once(&format!("{label}127.0.0.1:")).expect(label);
        rest.split([' ', '/', '\n']).next().and_then(|port| port.parse().ok()).expect("a port")
    }

    /// The number of each node's primary.
    fn primaries(&self) -> Vec<Option<i64>> {
        let port = |role: Frame| role.as_elements()?.get(2)?.as_integer();
        (0..MOST_NODES)
            .map_while(|node| self.ask(node, "ROLE"))
            .map(|role| Some(port(role)? - i64::from(self.port)))
            .collect()
    }

    /// The id of a node's process, if it answers.
    fn process(&self, node: u16) -> Option<i32> {
        let info = self.ask(node, "INFO server")?;
        info.as_text()?.lines().find_map(|line| line.strip_prefix("process_id:")?.trim().parse().ok())
    }
}

const PLAIN: &str = "Clients without cluster support: ";

fn connect(port: u16) -> Connection {
    Connection::connect(([127, 0, 0, 1], port).into(), TIMEOUT).expect("it listens")
}

#[test]
fn the_single_layout_serves_the_printed_addresses_and_the_tools_show_them() {
    let arguments = format!("--layout single -- {RESTART_LEASE}");
    let mut cluster = LocalCluster::start(&arguments);
    assert!(cluster.first_line.starts_with("A cluster of 3 nodes is ready"), "{}", cluster.first_line);
    let [proxy, sentinel, http] =
        [PLAIN, "Sentinel clients: ", "Console: http://"].map(|label| cluster.printed_port(label));
    let mut client = connect(proxy);
    assert_eq!(["SELECT 9", "MSETNX a 1 b 2"].map(|line| client.say(line)), ["+OK", ":1"]);
    let named = connect(sentinel).ask("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").unwrap();
    let mut primary = connect(named.as_elements().unwrap()[1].as_text().unwrap().parse().unwrap());
    assert_eq!(["SELECT 9", "INCR a"].map(|line| primary.say(line)), ["+OK", ":2"]);

    let status = |port: u16| nuthatch(&format!("status 127.0.0.1:{port}")).1;
    let shown = status(cluster.port);
    for expected in
        ["single layout, 3 nodes", "name: mymaster", &format!(" {proxy} "), &format!(" {sentinel} ")]
    {
        assert!(shown.contains(expected), "{expected} is not in {shown}");
    }
    for refusal in [proxy, sentinel].map(status) {
        assert!(refusal.contains("use a data port"), "{refusal}");
    }
    eventually("the API has the layout and the ports", || {
        let described = Http(http).api("cluster");
        let mut nodes = described["shards"][0]["nodes"].as_array().unwrap().iter();
        described["layout"] == "single"
            && nodes.any(|node| node["proxy_port"] == proxy && node["sentinel_port"] == sentinel)
    });
    for line in ["add-node", "--layout single --primaries 2"] {
        let (_, refusal) = nuthatch(&format!("dev {line} --port {}", cluster.port));
        assert!(refusal.contains("has one shard"), "{line}: {refusal}");
    }

    cluster.restart(&arguments);
    let mut client = connect(cluster.printed_port(PLAIN));
    assert_eq!(["SELECT 9", "INCR b"].map(|line| client.say(line)), ["+OK", ":3"]);
}

/// To kill a primary is what many try first.
#[test]
fn a_node_of_a_local_cluster_that_ended_is_started_again() {
    let cluster = LocalCluster::start("--primaries 1 --replicas 1 -- --appendonly no");
    let kill = |node| {
        let killed = cluster.process(node).expect("it answers");
        kill_process(Pid::from_raw(killed).expect("an id"), Signal::KILL).expect("killed");
        killed
    };
    let killed = kill(0);
    eventually("it answers again", || cluster.process(0).is_some_and(|process| process != killed));
    // Both copies: what was in them is lost, and the cluster is for trying.
    let killed = [kill(0), kill(1)];
    let is_back = |node: u16| cluster.process(node).is_some_and(|process| !killed.contains(&process));
    eventually("both answer again", || is_back(0) && is_back(1));
    let takes_a_write =
        |node| cluster.ask(node, "SET a 1").is_some_and(|reply| reply.as_text() == Some("OK"));
    eventually("one of them takes writes", || takes_a_write(0) || takes_a_write(1));
}

#[test]
fn a_local_cluster_starts_again_after_a_failover() {
    let arguments = format!("--primaries 2 --replicas 1 -- {RESTART_LEASE}");
    let mut cluster = LocalCluster::start(&arguments);
    let ordered = cluster.ask(2, "CLUSTER FAILOVER").expect("it answers");
    assert_eq!(ordered, Frame::Simple("OK".into()));
    cluster.restart(&arguments);
    assert!(cluster.first_line.starts_with("A cluster of 4 nodes is ready"), "{}", cluster.first_line);
    assert_eq!(connect(cluster.printed_port(PLAIN)).say("DEL a b c d"), ":0");
    let roles = cluster.primaries();
    cluster.restart(&format!("--primaries 2 --replicas 2 -- {RESTART_LEASE}"));
    let shard = |roles: &[Option<i64>], node: usize| roles[node].unwrap_or(node as i64) % 2;
    let grown = cluster.primaries();
    assert!((0..4).all(|node| shard(&grown, node) == shard(&roles, node)), "{roles:?} {grown:?}");
    assert_eq!(grown.iter().flatten().count(), 4, "the new nodes are replicas");
}

#[test]
fn a_local_cluster_keeps_its_data_in_its_directory() {
    for replicas in [0, 1] {
        let arguments = format!("--primaries 1 --replicas {replicas} -- {RESTART_LEASE}");
        let mut cluster = LocalCluster::start(&arguments);
        // Large enough to be loaded in the background.
        assert_eq!(
            cluster.ask(0, &format!("APPEND a {}", "x".repeat(5_000_000))),
            Some(Frame::Integer(5_000_000))
        );
        cluster.restart(&arguments);
        let length = (0..=replicas).find_map(|node| cluster.ask(node, "STRLEN a")?.as_integer());
        assert_eq!(length, Some(5_000_000), "{}", cluster.first_line);
    }
}

#[test]
fn a_local_cluster_with_a_password_becomes_ready() {
    let first = &LocalCluster::start("--primaries 1 --replicas 0 -- --requirepass foo").first_line;
    assert!(first.starts_with("A cluster of 1 nodes is ready"), "{first}");
}

#[test]
fn a_local_cluster_with_tls_prints_flags_that_work() {
    let cluster = LocalCluster::start(&format!("--tls --primaries 1 --replicas 1 -- {LONG_LEASE}"));
    assert!(cluster.first_line.starts_with("A cluster of 2 nodes is ready"), "{}", cluster.first_line);
    assert_eq!(cluster.ask(0, "PING"), None);
    eventually("it has printed everything", || cluster.dev.log().contains("Ctrl-C"));
    let log = cluster.dev.log();
    let flags = log.lines().find_map(|line| line.find("--tls").map(|at| &line[at..])).expect("a command");
    let mut recover = Command::new(SERVER);
    recover.args(["recover", &format!("127.0.0.1:{}", cluster.port)]).args(flags.split(' '));
    let answer = String::from_utf8(recover.output().expect("it runs").stderr).expect("text");
    assert!(answer.contains("Nothing to recover"), "{answer}");
}

/// Each was joined by others before it had said that it looked for a cluster itself: one start in five became two clusters.
#[test]
fn nodes_that_start_at_once_become_one_cluster() {
    for _ in 0..8 {
        let cluster = LocalCluster::start(&format!("--primaries 3 --replicas 1 -- {LONG_LEASE}"));
        assert!(cluster.first_line.starts_with("A cluster of 6 nodes is ready"), "{}", cluster.first_line);
        assert_eq!(cluster.primaries(), [None, None, None, Some(0), Some(1), Some(2)]);
    }
}
