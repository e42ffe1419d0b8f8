//! Runs the Tcl suites of Valkey and Redis unit by unit, in their external mode wherever a unit allows that.
//!
//! Each unit runs against a fresh server, alone. The suite prints a line per case; a unit that ends early, hangs or takes
//! the server with it counts its missing cases as failed, because they are looked up among those the other side ran.

mod suites;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use self::suites::{Mode, SELF_LAUNCHING};
pub use self::suites::{SUITES, Suite};
use super::programs::{Printed, run_within};
use super::report::Reason;
use super::servers::{self, Cluster, Reference};
use super::{Case, Outcome, Setup, Side, Trouble};

/// How long a unit may take.
const UNIT_LIMIT: Duration = Duration::from_secs(300);

/// How a unit ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ending {
    Whole,
    Early,
    Hung,
    Crashed,
}

/// How many ports the suite uses on each side of its base port: below for its own processes, and from there on for servers.
const OWN_PORTS: u16 = 32;

/// Units run one at a time, and share these ports. Ports for each unit would lock every block of the harness.
static BASE_PORT: LazyLock<u16> = LazyLock::new(|| nuthatch_harness::free_ports(2 * OWN_PORTS) + OWN_PORTS);

/// Whether the cases in `conformance/timing.txt` run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timed {
    /// They do.
    Included,
    /// They are skipped, because a busy machine can fail them.
    Skipped,
}

/// Runs one unit against one side.
pub fn run(
    setup: &Setup,
    suite: &Suite,
    unit: &str,
    side: Side,
    reasons: &[Reason],
    timed: Timed,
) -> Result<Vec<Case>, Trouble> {
    let peer = suite.source.peer.find().map_err(Trouble)?;
    let setup = &Setup { peer: peer.into(), ..setup.clone() };
    let copy = suite.source.copy(&setup.work, &setup.peer)?;
    let log = log_path(setup, suite.name, unit, side)?;
    let mut flags = match suite.mode {
        Mode::Standalone => Vec::new(),
        Mode::Cluster => vec!["--cluster-mode"],
        // The proxy port refuses SYNC.
        Mode::Proxy => vec!["--tags", "-needs:repl"],
    };
    if timed == Timed::Skipped {
        flags.extend(["--skipfile", concat!(env!("CARGO_MANIFEST_DIR"), "/conformance/timing.txt")]);
    }
    let skipped =
        Vec::from_iter(reasons.iter().filter_map(|reason| reason.skipped_cases(suite.name, unit, side)));
    for cases in &skipped {
        flags.extend(["--skiptest", cases]);
    }
    if SELF_LAUNCHING.contains(&unit) {
        if side == Side::Nuthatch {
            write_launcher(setup, &copy.path().join(format!("src/{}-server", suite.source.archive.package)))?;
        }
        return cases(run_suite(copy.path(), unit, &flags, None)?, false, &log, suite.name, unit, side);
    }
    let port = servers::free_ports()?;
    let (mut servers, port) = if suite.mode == Mode::Proxy && side == Side::Nuthatch {
        Cluster::single(setup, port, &log).map(|(shard, port)| (shard.nodes, port))?
    } else {
        let is_cluster = suite.mode == Mode::Cluster;
        (vec![Reference::start(setup, side, is_cluster, port, &log.with_extension("server"))?], port)
    };
    let printed = run_suite(copy.path(), unit, &flags, Some(port))?;
    cases(printed, servers.iter_mut().any(Reference::has_crashed), &log, suite.name, unit, side)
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

/// Replaces the link to the peer's server with a script that starts Nuthatch.
fn write_launcher(setup: &Setup, path: &Path) -> Result<(), Trouble> {
    let server = format!("'{}' server \"$@\" {}", setup.nuthatch.display(), setup.options.join(" "));
    // The suite waits for these words of the peer's log, and names a system-wide pidfile.
    let script = format!("#!/bin/sh\necho \" PID: $$ Server initialized\"\nexec {server} --pidfile ''\n");
    fs::remove_file(path)
        .and_then(|()| fs::write(path, script))
        .and_then(|()| fs::set_permissions(path, PermissionsExt::from_mode(0o755)))
        .map_err(Trouble::when("writing the launcher"))
}

/// What the suite printed, and whether it ended in time. Without a port, it starts its own servers.
fn run_suite(source: &Path, unit: &str, flags: &[&str], port: Option<u16>) -> Result<Printed, Trouble> {
    let mut command = Command::new("./runtest");
    if let Some(port) = port {
        command.args(["--host", "127.0.0.1", "--port", &port.to_string()]);
    }
    command.args(["--tags", "-slow", "--verbose", "--no-latency"]);
    // A case that raises an error ends alone, instead of ending its unit.
    command.args(["--single", unit, "--clients", "1", "--durable"]);
    command.args(["--baseport", &BASE_PORT.to_string(), "--portcount", &OWN_PORTS.to_string()]);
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
