//! The partition harness against real servers: `cargo test --workspace --test partition`.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use nuthatch_cluster_tests::conformance::Trouble;
use nuthatch_cluster_tests::partition::health::{self, Holders, Patience};
use nuthatch_cluster_tests::partition::history::{History, Means};
use nuthatch_cluster_tests::partition::judgement::Judgement;
use nuthatch_cluster_tests::partition::nemesis::Nemesis;
use nuthatch_cluster_tests::partition::report;
use nuthatch_cluster_tests::partition::run::{Length, Plan, run};
use nuthatch_harness::{TIMEOUT, eventually};
use rustix::process::{Pid, Signal, kill_process};

const HARNESS: &str = env!("CARGO_BIN_EXE_partition");

/// The verdicts that judge no outage, latency or memory. `.ci/partition` checks all of them.
const SAFETY_VERDICTS: [&str; 7] = [
    "something was broken while clients were at work",
    "no acknowledged write is lost",
    "every acknowledged record could be read back",
    "no read misses an acknowledged write",
    "no read returns what was not written",
    "no two nodes acknowledge for a shard at a time",
    "the cluster became whole after each fault, no process ended, the copies are equal",
];

/// Cargo names only a package's own binaries, but puts all of them in one directory.
fn server() -> PathBuf {
    let server = Path::new(HARNESS).with_file_name("nuthatch");
    assert!(server.exists(), "{} is not built: run this test with --workspace", server.display());
    server
}

/// Cuts the primary off from the other nodes, but not from its clients, until it has been replaced.
fn isolate_until_failover(nemesis: &mut Nemesis<'_>, shard: &Holders) -> Result<String, Trouble> {
    let primary = shard.primary;
    nemesis.links.split(|node| usize::from(node == primary));
    nemesis.begin(Means::Cut, &[primary]);
    Patience::new(TIMEOUT).wait("a replica takes over", || {
        health::owner(nemesis.cluster, shard.replicas[0], 0).is_some_and(|owner| owner != primary)
    })?;
    // Clients now meet both the former primary and the new one.
    nemesis.wait(2000..3000);
    nemesis.links.mend();
    nemesis.end(Means::Cut, &[primary]);
    Ok(format!("node {primary} cut off from all other nodes"))
}

/// Runs a test in a new network namespace, whose loopback interface has all of 127.0.0.0/8.
fn run_in_network_namespace(test: &str) {
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--net",
        "sh",
        "-c",
        r#"PATH=$PATH:/sbin ip link set lo up && exec "$0" "$@""#,
    ]);
    command.arg(env::current_exe().expect("the test has a path"));
    command.args(["--exact", test]);
    let output = command.output().expect("without 127.0.0.2, this test needs `unshare` and `ip`");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        printed.contains("ok. 1 passed"),
        "this machine lacks 127.0.0.2, and in a network namespace:\n{printed}"
    );
}

#[test]
fn an_isolated_primary_loses_no_write_and_serves_no_stale_read() -> Result<(), Trouble> {
    // The harness tells the nodes apart by their addresses.
    if TcpListener::bind("127.0.0.2:0").is_err() {
        run_in_network_namespace("an_isolated_primary_loses_no_write_and_serves_no_stale_read");
        return Ok(());
    }
    let mut plan = Plan::like("isolate")?;
    plan.own = Some(isolate_until_failover);
    plan.length = Length::Faults(1);
    plan.layout.binary = server();
    plan.layout.shards = 1;
    plan.layout.replicas = 2;
    // With this lease, a busy machine causes no second failover.
    plan.layout.options = &[("cluster-failover-timeout", "10000")];
    plan.pace.writes = 100;
    plan.pace.kinds.clear();
    plan.pace.publishes = false;

    let history = run(&plan, &|line| println!("{line}"))?;
    let judgement = Judgement::new(&history);
    println!("{}\nThe logs are in {}", report::text(&history, &judgement), plan.directory.display());
    for promise in SAFETY_VERDICTS {
        let verdict = judgement.verdicts.iter().find(|verdict| verdict.promise == promise).expect(promise);
        assert!(verdict.is_kept, "{verdict:?}");
    }
    assert!(judgement.reads.reads > 0, "no read was checked");
    fs::remove_dir_all(&plan.directory).expect("the run's directory exists");
    Ok(())
}

/// The processes that one has started, whichever of its threads did.
fn children(process: u32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).expect("Linux tells").flatten();
    let children = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    children.flat_map(|all| all.split_whitespace().map(str::to_owned).collect::<Vec<_>>()).collect()
}

/// Whether a process stands still; nothing if there is none of that number.
fn is_stopped(process: &str) -> Option<bool> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    Some(stat.rsplit(") ").next()?.starts_with('T'))
}

#[test]
#[ignore = "needs /proc/PID/task/TID/children"]
fn an_interrupted_run_is_stored_and_leaves_no_server() {
    let fault = ["--scenario", "stop", "--hold", "3600", "--count", "1", "--replicas", "0"];
    let mut command = Command::new(HARNESS);
    command.args(["run", "--binary"]).arg(server()).args(fault).stdout(Stdio::piped());
    let mut harness = command.spawn().expect("it runs");
    let mut output = BufReader::new(harness.stdout.take().expect("a pipe"));
    let mut said = String::new();
    output.read_line(&mut said).expect("text");
    let servers = children(harness.id());
    assert_eq!(servers.len(), 3, "{said}");
    eventually("a server stands still", || servers.iter().any(|server| is_stopped(server) == Some(true)));

    kill_process(Pid::from_child(&harness), Signal::INT).expect("it runs");
    output.read_to_string(&mut said).expect("text");
    assert!(!harness.wait().expect("it is ours").success(), "nobody takes it for a good run");
    assert!(servers.iter().all(|server| is_stopped(server).is_none()), "all have ended");
    let file = said.lines().find_map(|line| line.strip_prefix("the history: ")).expect("it is stored");
    let history = History::load(Path::new(file)).expect("it is whole");
    assert!(history.troubles[0].starts_with("a signal ended the run"), "{:?}", history.troubles);
    assert!(!history.operations.is_empty(), "clients were at work");
    fs::remove_dir_all(Path::new(file).parent().expect("the run's directory")).expect("there");
}
