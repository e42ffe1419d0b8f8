//! A run of `partition` that a signal ends while a server stands still: what it stores, and that it leaves nobody behind.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Stdio};

use nuthatch_cluster_tests::partition::history::History;
use nuthatch_harness::eventually;
use rustix::process::{Pid, Signal, kill_process};

const HARNESS: &str = env!("CARGO_BIN_EXE_partition");
const SERVER: &str = env!("CARGO_BIN_EXE_nuthatch_under_test");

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
fn an_interrupted_run_is_stored_and_leaves_no_server() {
    let fault = ["--scenario", "stop", "--hold", "3600", "--count", "1", "--replicas", "0"];
    let mut command = Command::new(HARNESS);
    command.args(["run", "--binary", SERVER]).args(fault).stdout(Stdio::piped());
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
