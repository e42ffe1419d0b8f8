//! Redis' own Tcl suite, unit by unit, in its external mode wherever a unit allows that.
//!
//! Each unit runs against a fresh server, alone. The suite prints a line per case; a unit that ends early, hangs or takes
//! the server with it counts its missing cases as failed, because they are looked up among those the other side ran.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::programs::{self, Printed, run_within};
use super::servers::{self, Cluster, Reference};
use super::{Case, Outcome, Setup, Side, Trouble};

/// The units that can run against another server.
pub const UNITS: [&str; 50] = [
    "unit/dump",
    "unit/auth",
    "unit/acl",
    "unit/acl-v2",
    "unit/protocol",
    "unit/keyspace",
    "unit/scan",
    "unit/info",
    "unit/info-command",
    "unit/type/string",
    "unit/type/incr",
    "unit/type/list",
    "unit/type/list-2",
    "unit/type/list-3",
    "unit/type/set",
    "unit/type/zset",
    "unit/type/hash",
    "unit/type/stream",
    "unit/type/stream-cgroups",
    "unit/bitops",
    "unit/bitfield",
    "unit/geo",
    "unit/sort",
    "unit/expire",
    "unit/other",
    "unit/multi",
    "unit/quit",
    "unit/latency-monitor",
    "unit/slowlog",
    "unit/introspection",
    "unit/introspection-2",
    "unit/limits",
    "unit/memefficiency",
    "unit/lazyfree",
    "unit/pubsub",
    "unit/pubsubshard",
    "unit/pause",
    "unit/querybuf",
    "unit/networking",
    "unit/obuf-limits",
    "unit/violations",
    "unit/replybufsize",
    "unit/scripting",
    "unit/functions",
    "unit/tracking",
    "unit/hyperloglog",
    "unit/maxmemory",
    "unit/client-eviction",
    "unit/cluster",
    "unit/cluster-scripting",
];

/// What this server is started with: the suite is that of Redis 7.0, and expects its names of encodings.
pub const OPTIONS: [&str; 2] = ["--compatibility-version", "7.0"];

/// Units that the suite skips against an external server. It starts standalone servers for them itself.
pub const SELF_LAUNCHING: [&str; 2] = ["unit/acl", "unit/acl-v2"];

/// The suite's name when it runs through a proxy port.
pub const PROXY_SUITE: &str = "tcl-proxy";

/// The units for types, the keyspace, transactions, scripts and pub/sub. The others are about one server process.
pub fn proxy_units() -> Vec<&'static str> {
    let topics = "type bitops bitfield geo hyperloglog keyspace scan expire sort dump multi scripting functions pubsub";
    let is_chosen = |unit: &&str| topics.split(' ').any(|topic| unit.split('/').nth(1) == Some(topic));
    UNITS.into_iter().filter(is_chosen).collect()
}

/// How long a unit may take.
const UNIT_LIMIT: Duration = Duration::from_secs(300);

/// The suite's name, with one node that owns all slots or without a cluster.
pub fn suite(cluster: bool) -> &'static str {
    if cluster { "tcl-cluster" } else { "tcl" }
}

/// How a unit ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Whole,
    Early,
    Hung,
    Crashed,
}

/// How many ports below its own first one the suite tries.
const OWN_PORTS: u16 = 32;

const CLUSTER_MODE: &str = "--cluster-mode";

/// Runs one unit against one side.
pub fn run(
    setup: &Setup,
    source: &Path,
    unit: &str,
    side: Side,
    cluster: bool,
    port: u16,
) -> Result<Vec<Case>, Trouble> {
    run_direct(setup, source, unit, side, port, if cluster { &[CLUSTER_MODE] } else { &[] })
}

/// Runs one unit against Nuthatch, without the cases that depend on timing.
#[doc(hidden)]
pub fn run_untimed(setup: &Setup, source: &Path, suite: &str, unit: &str) -> Result<Vec<Case>, Trouble> {
    let flags = ["--skipfile", concat!(env!("CARGO_MANIFEST_DIR"), "/conformance/timing.txt")];
    match suite {
        PROXY_SUITE => run_through_proxy(setup, source, unit, Side::Nuthatch, &flags),
        _ => run_direct(setup, source, unit, Side::Nuthatch, servers::free_ports()?, &flags),
    }
}

fn run_direct(
    setup: &Setup,
    source: &Path,
    unit: &str,
    side: Side,
    port: u16,
    flags: &[&str],
) -> Result<Vec<Case>, Trouble> {
    let cluster = flags.contains(&CLUSTER_MODE);
    let log = log_path(setup, suite(cluster), unit, side)?;
    let (printed, crashed) = if SELF_LAUNCHING.contains(&unit) {
        (run_suite(launching_copy(setup, source, side)?.path(), unit, flags, None)?, false)
    } else {
        let mut server = Reference::start(setup, side, cluster, port, &log.with_extension("server"))?;
        (run_suite(source, unit, flags, Some(port))?, server.has_crashed())
    };
    cases(printed, crashed, &log, suite(cluster), unit, side)
}

/// Runs one unit through the proxy port of a replica in the single layout. The reference is a standalone redis-server.
pub fn run_proxied(setup: &Setup, source: &Path, unit: &str, side: Side) -> Result<Vec<Case>, Trouble> {
    run_through_proxy(setup, source, unit, side, &[])
}

fn run_through_proxy(
    setup: &Setup,
    source: &Path,
    unit: &str,
    side: Side,
    flags: &[&str],
) -> Result<Vec<Case>, Trouble> {
    let (log, port) = (log_path(setup, PROXY_SUITE, unit, side)?, servers::free_ports()?);
    let (mut servers, port) = match side {
        Side::Redis => {
            (vec![Reference::start(setup, side, false, port, &log.with_extension("server"))?], port)
        }
        Side::Nuthatch => Cluster::single(setup, port, &log).map(|(shard, port)| (shard.nodes, port))?,
    };
    // The proxy port refuses SYNC. The first skipped case replaces a library 10,000 times, each time through Raft.
    // The second expects OOM while queueing, and would leave `maxmemory` at 1 for the rest of its unit.
    let [slow, oom] = ["EVAL does not leak in the Lua stack", "DISCARD should not fail during OOM"];
    let flags = [flags, &["--tags", "-needs:repl", "--skiptest", slow, "--skiptest", oom]].concat();
    let printed = run_suite(source, unit, &flags, Some(port))?;
    cases(printed, servers.iter_mut().any(Reference::has_crashed), &log, PROXY_SUITE, unit, side)
}

fn log_path(setup: &Setup, suite: &str, unit: &str, side: Side) -> Result<PathBuf, Trouble> {
    let logs = setup.work.join("logs");
    fs::create_dir_all(&logs).map_err(Trouble::when("making the folder of logs"))?;
    Ok(logs.join(format!("{suite}-{}-{}", unit.replace('/', "_"), side.name())))
}

/// Logs a unit's output and returns its cases, with one more failure if it did not run to its end.
fn cases(
    Printed { text: output, finished }: Printed,
    crashed: bool,
    log: &Path,
    suite: &str,
    unit: &str,
    side: Side,
) -> Result<Vec<Case>, Trouble> {
    let ending = match (crashed, finished) {
        (true, _) => Ending::Crashed,
        (false, false) => Ending::Hung,
        (false, true) if output.contains("The End") => Ending::Whole,
        (false, true) => Ending::Early,
    };
    let _ = fs::write(log, &output);
    let mut cases = parse(&output, suite, unit, side);
    if cases.is_empty() {
        return Err(Trouble(format!("{unit} ran no case at all: see {}", log.display())));
    }
    let detail = match ending {
        Ending::Whole => return Ok(cases),
        Ending::Early => "the unit ended early",
        Ending::Hung => "the unit did not end in time",
        Ending::Crashed => "the server ended",
    };
    cases.push(Case {
        suite: suite.to_owned(),
        unit: unit.to_owned(),
        name: "(the unit runs to its end)".to_owned(),
        side,
        outcome: Outcome::Failed,
        detail: detail.to_owned(),
    });
    Ok(cases)
}

/// A copy of the suite in which `src/redis-server` starts that side's server.
fn launching_copy(setup: &Setup, source: &Path, side: Side) -> Result<TempDir, Trouble> {
    let copy = TempDir::with_prefix_in("suite-", &setup.work).map_err(Trouble::when("copying the suite"))?;
    programs::run(
        Command::new("cp").arg("-R").args([source.join("runtest"), source.join("tests")]).arg(copy.path()),
    )?;
    let server = match side {
        Side::Redis => "redis-server \"$@\"".to_owned(),
        Side::Nuthatch => format!("'{}' server \"$@\" {}", setup.nuthatch.display(), setup.options.join(" ")),
    };
    // The suite waits for the process id in Redis's logo, and names a system-wide pidfile.
    let script = format!("#!/bin/sh\necho \" PID: $$\"\nexec {server} --pidfile ''\n");
    let path = copy.path().join("src/redis-server");
    fs::create_dir(copy.path().join("src"))
        .and_then(|()| fs::write(&path, script))
        .and_then(|()| fs::set_permissions(&path, PermissionsExt::from_mode(0o755)))
        .map_err(Trouble::when("writing the launcher"))?;
    Ok(copy)
}

/// What the suite printed, and whether it ended in time. Without a port, it starts its own servers.
fn run_suite(source: &Path, unit: &str, flags: &[&str], port: Option<u16>) -> Result<Printed, Trouble> {
    let mut command = Command::new("./runtest");
    if let Some(port) = port {
        command.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
    }
    command.args(["--tags", "-slow", "--verbose"]);
    // A case that raises an error ends alone, instead of ending its unit.
    command.args(["--single", unit, "--clients", "1", "--durable"]);
    // The suite's own processes meet on a port below this one.
    command.args(["--baseport", &servers::free_range(OWN_PORTS)?.to_string()]);
    command.args(flags);
    let printed = run_within(command.current_dir(source), UNIT_LIMIT)?;
    Ok(Printed { text: without_colours(&printed.text), ..printed })
}

fn without_colours(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut parts = text.split('\u{1b}');
    clean.push_str(parts.next().unwrap_or_default());
    for part in parts {
        clean.push_str(part.split_once('m').map_or(part, |(_, rest)| rest));
    }
    clean
}

/// The cases among the lines: `[ok]: name (3 ms)`, `[err]: name in file`, `[ignore]: name: reason`. What the suite says
/// while it waits may stand before one on its line. A name that comes again gets its number, so that two runs can be
/// compared name by name.
fn parse(output: &str, suite: &str, unit: &str, side: Side) -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    let mut lines = output.lines().peekable();
    while let Some(line) = lines.next() {
        let line = match line.split_once("... ") {
            Some((waiting, rest)) if waiting.starts_with("Waiting for ") => rest,
            _ => line,
        };
        let Some((kind, rest)) = line.strip_prefix('[').and_then(|line| line.split_once("]: ")) else {
            continue;
        };
        let (outcome, name, detail) = match kind {
            "ok" => (Outcome::Passed, rest.rsplit_once(" (").map_or(rest, |(name, _)| name), ""),
            "err" | "exception" | "timeout" => {
                let name = rest.rsplit_once(" in tests/").map_or(rest, |(name, _)| name);
                (Outcome::Failed, name, lines.peek().copied().unwrap_or_default())
            }
            "ignore" => (Outcome::Skipped, rest, ""),
            _ => continue,
        };
        let before =
            cases.iter().filter(|case| case.name == name || case.name.starts_with(&format!("{name} #")));
        let name = match before.count() {
            0 => name.to_owned(),
            count => format!("{name} #{}", count + 1),
        };
        cases.push(Case {
            suite: suite.to_owned(),
            unit: unit.to_owned(),
            name,
            side,
            outcome,
            detail: detail.chars().take(200).collect(),
        });
    }
    cases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_read_from_what_the_suite_prints() {
        let output = "Testing unit/x\n\u{1b}[0;32m[ok]\u{1b}[0m: SET (1) works (3 ms)\n[ok]: twice (0 ms)\n[ok]: twice (0 ms)\n\
                      Waiting for background save to finish... [ok]: SAVE (4 ms)\n\
                      [err]: GET fails in tests/unit/x.tcl\nExpected 1 to be 2\n[ignore]: big: large-memory flag not provided\n";
        let cases = parse(&without_colours(output), "tcl", "unit/x", Side::Redis);
        let short: Vec<_> = cases.iter().map(|c| (c.name.as_str(), c.outcome, c.detail.as_str())).collect();
        assert_eq!(
            short,
            [
                ("SET (1) works", Outcome::Passed, ""),
                ("twice", Outcome::Passed, ""),
                ("twice #2", Outcome::Passed, ""),
                ("SAVE", Outcome::Passed, ""),
                ("GET fails", Outcome::Failed, "Expected 1 to be 2"),
                ("big: large-memory flag not provided", Outcome::Skipped, ""),
            ]
        );
    }
}
