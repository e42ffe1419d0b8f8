//! Runs other people's suites against this server and a peer, and updates docs/internals/CONFORMANCE.md.
//!
//! ```text
//! cargo build --release
//! cargo run --release -p nuthatch-cluster-tests --bin conformance -- all      everything, and the report
//! ... -- tcl-valkey [unit ...]     Valkey's Tcl suite, standalone
//! ... -- tcl-redis [unit ...]      Redis's
//! ... -- tcl-redis-cluster [unit ...]   the same against one node that owns all slots
//! ... -- tcl-redis-proxy [unit ...]     the same through the proxy port of a replica in the single layout
//! ... -- tcl-share K|all [unit ...]     share K of these, without the cluster, timed cases, a peer or a report
//! ... -- redis-py [file ...]      redis-py's tests, standalone
//! ... -- redis-py-cluster [file ...]   the same against three nodes
//! ... -- redis-py-modules         its tests of JSON and Bloom filters, without redis-server or a report
//! ... -- redis-rs [file ...]      redis-rs' tests, which start servers and clusters themselves
//! ... -- memcached K|all [unit ...]   share K of the suites of memcached and its clients, without a peer or a report
//! ... -- report                    the report again, from kept results
//! ```
//!
//! The Tcl suites need `.ci/peers`. What it fetches, logs and keeps lies in `target/conformance`, with the results by unit in `report.md`. It fails if a
//! suite's share is below its target or a missing case has no reason.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use nuthatch_cluster_tests::conformance::report::{self, Reason};
use nuthatch_cluster_tests::conformance::{
    Case, Outcome, Setup, Side, Trouble, memcached, redis_py, redis_rs, results, servers, tcl,
};

/// The share of what the peer passes that must pass here, in percent, by the beginning of the suite's name.
const TARGETS: [(&str, f64); 2] = [("tcl", 92.0), ("redis-", 95.0)];

/// Into how many shares CI divides the Tcl units.
const TCL_SHARES: usize = 16;
const MEMCACHED_SHARES: usize = 6;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match run(&words) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(trouble) => {
            say(&format!("conformance: {trouble}"));
            ExitCode::FAILURE
        }
    }
}

#[expect(clippy::print_stdout, reason = "a command's output")]
fn say(text: &str) {
    println!("{text}");
}

fn run(words: &[String]) -> Result<bool, Trouble> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    let target = std::path::absolute(target).map_err(Trouble::when("finding the target folder"))?;
    let binary = std::env::var_os("NUTHATCH_BINARY").map(PathBuf::from);
    let setup = Setup {
        nuthatch: binary.unwrap_or_else(|| target.join("release/nuthatch")),
        peer: "redis-server".into(),
        work: target.join("conformance"),
        options: &[],
    };
    std::fs::create_dir_all(&setup.work).map_err(Trouble::when("making the work folder"))?;
    let (what, rest) = words.split_first().map_or(("help", words), |(what, rest)| (what.as_str(), rest));
    match what {
        "all" => {
            for suite in &tcl::SUITES {
                run_tcl(&setup, &root, suite, rest)?;
            }
            run_redis_py(&setup, false, rest)?;
            run_redis_py(&setup, true, rest)?;
            run_redis_rs(&setup, &root, rest)?;
            return Ok(write_report(&setup, &root)? & run_modules(&setup, &root)?);
        }
        "tcl-share" => return run_tcl_share(&setup, &root, rest),
        "memcached" => return run_memcached_share(&setup, &root, rest),
        "redis-py" => run_redis_py(&setup, false, rest)?,
        "redis-py-cluster" => run_redis_py(&setup, true, rest)?,
        "redis-py-modules" => return run_modules(&setup, &root),
        "redis-rs" => run_redis_rs(&setup, &root, rest)?,
        "report" => {}
        other => {
            let Some(suite) = tcl::SUITES.iter().find(|suite| suite.name == other) else {
                let suites = tcl::SUITES.map(|suite| suite.name).join(", ");
                let rest =
                    "tcl-share, memcached, redis-py, redis-py-cluster, redis-py-modules, redis-rs, report";
                return Err(Trouble(format!("what is '{other}'? One of: all, {suites}, {rest}")));
            };
            run_tcl(&setup, &root, suite, rest)?;
        }
    }
    write_report(&setup, &root)
}

fn run_tcl(setup: &Setup, root: &Path, suite: &tcl::Suite, chosen: &[String]) -> Result<(), Trouble> {
    let reasons = reasons(root)?;
    let units = suite.units();
    run_units(setup, suite.name, &Vec::from_iter(units.iter().map(String::as_str)), chosen, |unit, side| {
        tcl::run(setup, suite, unit, side, &reasons, tcl::Timed::Included)
    })
}

/// Whether every case that fails has a reason.
fn run_tcl_share(setup: &Setup, root: &Path, words: &[String]) -> Result<bool, Trouble> {
    // A pause of the machine must not cause a failover.
    const OPTIONS: [&str; 2] = ["--cluster-failover-timeout", "5000"];
    let suites = tcl::SUITES.iter().filter(|suite| suite.is_in_ci());
    let units = suites.flat_map(|suite| suite.units().into_iter().map(move |unit| (suite, unit)));
    let units = share_of(units, TCL_SHARES, words, |(_, unit)| unit)?;
    let setup = &Setup { options: &OPTIONS, ..setup.clone() };
    let reasons = reasons(root)?;
    let mut good = true;
    for (suite, unit) in units {
        let mut cases = tcl::run(setup, suite, &unit, Side::Nuthatch, &reasons, tcl::Timed::Skipped)?;
        cases.retain(|case| case.outcome != Outcome::Skipped);
        good &= check_cases(&format!("{} {unit}", suite.name), &cases, &reasons);
    }
    Ok(good)
}

/// Whether every case that fails has a reason.
fn run_memcached_share(setup: &Setup, root: &Path, words: &[String]) -> Result<bool, Trouble> {
    let reasons = reasons(root)?;
    let mut good = true;
    for unit in share_of(memcached::units(), MEMCACHED_SHARES, words, |unit| unit.name)? {
        good &= check_cases(&format!("{} {}", unit.suite, unit.name), &unit.run(setup)?, &reasons);
    }
    Ok(good)
}

/// The units that the words `K|all [unit ...]` select.
fn share_of<U>(
    units: impl Iterator<Item = U>,
    shares: usize,
    words: &[String],
    name: fn(&U) -> &str,
) -> Result<Vec<U>, Trouble> {
    let usage = "a share is a number or 'all'";
    let (share, chosen) = words.split_first().ok_or_else(|| Trouble(usage.to_owned()))?;
    let (first, step) = match share.as_str() {
        "all" => (0, 1),
        number => (number.parse::<usize>().map_err(Trouble::when(usage))? % shares, shares),
    };
    let mut units: Vec<_> = units.skip(first).step_by(step).collect();
    units.retain(|unit| chosen.is_empty() || chosen.iter().any(|chosen| chosen == name(unit)));
    if units.is_empty() {
        return Err(Trouble(format!("share {share} has none of {chosen:?}")));
    }
    Ok(units)
}

/// Whether every case passes or has a reason. Prints the others.
fn check_cases(title: &str, cases: &[Case], reasons: &[Reason]) -> bool {
    let mut others: Vec<_> = cases.iter().filter(|case| case.outcome != Outcome::Passed).collect();
    say(&format!("{title}: {} of {} pass", cases.len() - others.len(), cases.len()));
    others.retain(|case| !reasons.iter().any(|reason| reason.covers(case)));
    for case in &others {
        say(&format!("unexplained: {} {}: {}", case.unit, case.name, case.detail));
    }
    others.is_empty()
}

fn run_redis_py(setup: &Setup, cluster: bool, chosen: &[String]) -> Result<(), Trouble> {
    let source = redis_py::source(setup)?;
    run_units(setup, redis_py::suite(cluster), &redis_py::FILES, chosen, |file, side| {
        redis_py::run_file(setup, &source, file, side, cluster, servers::free_ports()?)
    })
}

/// Whether every case passes or has a reason.
fn run_modules(setup: &Setup, root: &Path) -> Result<bool, Trouble> {
    let (reasons, mut good) = (reasons(root)?, true);
    for protocol in [2, 3] {
        let cases = redis_py::run_modules(setup, protocol, servers::free_ports()?)?;
        good &= check_cases(&format!("redis-py-modules, RESP{protocol}"), &cases, &reasons);
    }
    Ok(good)
}

fn run_redis_rs(setup: &Setup, root: &Path, chosen: &[String]) -> Result<(), Trouble> {
    let source = redis_rs::source(setup, &root.join("cluster-tests"))?;
    run_units(setup, redis_rs::SUITE, &redis_rs::FILES, chosen, |file, side| {
        redis_rs::run_file(setup, &source, file, side)
    })
}

/// Runs a suite's units, all or those chosen, against both sides, and keeps what the cases came to.
fn run_units(
    setup: &Setup,
    suite: &str,
    units: &[&str],
    chosen: &[String],
    run: impl Fn(&str, Side) -> Result<Vec<Case>, Trouble>,
) -> Result<(), Trouble> {
    if !setup.nuthatch.is_file() {
        return Err(Trouble(format!("{} is absent: cargo build --release", setup.nuthatch.display())));
    }
    for unit in units {
        if !chosen.is_empty() && !chosen.iter().any(|name| name == unit) {
            continue;
        }
        for side in Side::ALL {
            let cases = run(unit, side)?;
            let count = |outcome| cases.iter().filter(|case| case.outcome == outcome).count();
            let [passed, failed, skipped] = Outcome::ALL.map(count);
            let side = side.name();
            say(&format!(
                "{suite} {unit:26} {side:13} passed {passed:4} failed {failed:3} skipped {skipped:3}"
            ));
            results::store(&setup.work.join("results.tsv"), cases)?;
        }
    }
    Ok(())
}

fn reasons(root: &Path) -> Result<Vec<Reason>, Trouble> {
    let reasons = root.join("cluster-tests/conformance/reasons.txt");
    let reasons = std::fs::read_to_string(reasons).map_err(Trouble::when("reading the reasons"))?;
    Ok(Reason::parse(&reasons))
}

fn write_report(setup: &Setup, root: &Path) -> Result<bool, Trouble> {
    let cases = results::load(&setup.work.join("results.tsv"));
    let reasons = reasons(root)?;
    let details = setup.work.join("report.md");
    let before = std::fs::read_to_string(&details).unwrap_or_default();
    let (text, shares) = report::write(&cases, &reasons, "# Results by unit\n", &before);
    std::fs::write(&details, text).map_err(Trouble::when("writing report.md"))?;
    say(&format!("Results by unit: {}", details.display()));
    let page = root.join("docs/internals/CONFORMANCE.md");
    std::fs::read_to_string(&page)
        .and_then(|before| std::fs::write(&page, report::manual_page(&before, &shares)))
        .map_err(Trouble::when("updating docs/internals/CONFORMANCE.md"))?;
    let mut good = true;
    for (suite, share) in shares {
        let target =
            TARGETS.iter().find(|(start, _)| suite.starts_with(start)).map_or(100.0, |(_, target)| *target);
        let met = share.percent() >= target && share.unexplained == 0;
        good &= met;
        say(&format!(
            "{suite}: {} of {} ({:.1} %, target {target} %), {} unexplained{}",
            share.ours,
            share.reference,
            share.percent(),
            share.unexplained,
            if met { "" } else { ": NOT MET" }
        ));
    }
    Ok(good)
}
