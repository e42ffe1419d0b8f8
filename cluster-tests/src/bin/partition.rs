//! Breaks a cluster of real servers while clients write and read, and says whether its promises were kept.
//!
//! ```text
//! cargo build --release
//! cargo run --release -p nuthatch-cluster-tests --bin partition -- list
//! ... -- run --scenario kill --count 50 --seed 7       fifty kills of a primary
//! ... -- run --scenario 8 --time 60 --mode insync      a minute of stopped primaries, writes acknowledged by all copies
//! ... -- run --scenario kill --target redis            the same with redis-server
//! ... -- run ... --option appendonly=yes               with that option for every node
//! ... -- check target/partition/.../history.jsonl      judges a stored history again
//! ... -- report target/partition                        a page for each run there, and one over all
//! ... -- edn target/partition/.../history.jsonl        its lists as Jepsen writes them, for Elle; with `--register k1`
//!                                                      what happened to that key, for Knossos
//! ... -- prove --histories 1000                        tries the judges themselves
//! ```
//!
//! The nodes' logs, the history and the report lie in `target/partition`. It fails if a promise was broken.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use nuthatch_cluster_tests::conformance::Trouble;
use nuthatch_cluster_tests::partition::checkers::trial;
use nuthatch_cluster_tests::partition::history::History;
use nuthatch_cluster_tests::partition::judgement::Judgement;
use nuthatch_cluster_tests::partition::page::summary::{self, Row};
use nuthatch_cluster_tests::partition::run::run;
use nuthatch_cluster_tests::partition::scenario::{self, Scenario};
use nuthatch_cluster_tests::partition::wish::Wish;
use nuthatch_cluster_tests::partition::{attached, edn, interruption, page, report};

/// Breaks a cluster of real servers while clients write and read.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    order: Order,
}

#[derive(Subcommand)]
enum Order {
    /// Shows the scenarios, and which of them can be run with another server (`--target`).
    List,
    /// Runs one.
    Run(Box<Wish>),
    /// Writes through the proxy ports that each line of standard input lists, then checks that nothing is lost or stale.
    Attach {
        /// A command that each connection sends first, such as AUTH. May be repeated.
        #[arg(long, value_name = "COMMAND")]
        handshake: Vec<String>,
    },
    /// Judges a stored history.
    Check {
        /// The file.
        history: PathBuf,
    },
    /// Writes a stored history as Jepsen does: its lists for Elle's `list-append`, unless something else is wanted.
    Edn {
        /// The file.
        history: PathBuf,
        /// All registers, for Elle's `rw-register`.
        #[arg(long)]
        registers: bool,
        /// One register, by the name that reports have for it, for Knossos' `cas-register`.
        #[arg(long, value_name = "NAME", conflicts_with = "registers")]
        register: Option<String>,
    },
    /// Makes a page for each run in a directory, and one over all of them.
    Report {
        /// The directory that holds the runs' directories.
        directory: PathBuf,
    },
    /// Tries the judges: with right histories, with as many wrong ones, and with long ones.
    Prove {
        /// How many histories of each kind.
        #[arg(long, default_value_t = 1000)]
        histories: usize,
    },
}

fn main() -> ExitCode {
    let done = match Arguments::parse().order {
        Order::List => {
            list();
            Ok(true)
        }
        Order::Run(wish) => try_run(&wish),
        Order::Attach { handshake } => attached::run(&handshake, &say),
        Order::Prove { histories } => Ok(prove(histories)),
        Order::Edn { history, registers, register } => export(&history, registers, register.as_deref()),
        Order::Report { directory } => summarise(&directory),
        Order::Check { history } => {
            History::load(&history).and_then(|history| Ok(judge(&history)?.is_good()))
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(trouble) => {
            say(&format!("partition: {trouble}"));
            ExitCode::FAILURE
        }
    }
}

fn say(text: &str) {
    // Whoever reads only the beginning has gone, and a run is to be finished and stored all the same.
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn list() {
    scenario::all().for_each(|scenario| say(&line(scenario)));
    for (number, about, place) in &scenario::ELSEWHERE {
        say(&format!("{number:3}  {:13} {about}: tried by {place}", "-"));
    }
}

fn line(scenario: &Scenario) -> String {
    let Scenario { number, name, about, .. } = scenario;
    let others = if scenario.is_for_all() { " [redis and valkey too]" } else { "" };
    format!("{number:3}  {name:13} {about}{others}")
}

/// How many operations the long histories have.
const LONG: u64 = 1_000_000;

fn prove(histories: usize) -> bool {
    let scores = trial::prove(histories);
    for trial::Score { judge, right: (right, alarms), wrong: (wrong, missed) } in &scores {
        say(&format!(
            "{judge:9} {right} right histories, {alarms} called wrong; {wrong} wrong ones, {missed} missed"
        ));
    }
    for (judge, time) in trial::time(LONG) {
        say(&format!("{judge:9} {LONG} operations judged in {:.2} s", time.as_secs_f64()));
    }
    scores.iter().all(|score| score.right.1 + score.wrong.1 == 0)
}

fn judge(history: &History) -> Result<Judgement, Trouble> {
    let judgement = Judgement::of_stored(history)?;
    say(&format!("\n{}", report::text(history, &judgement)));
    Ok(judgement)
}

fn export(history: &Path, registers: bool, register: Option<&str>) -> Result<bool, Trouble> {
    let history = History::load(history)?;
    let text = match register {
        Some(name) => edn::register(&history, name)
            .ok_or_else(|| Trouble(format!("--register {name}: the history has no register of that name")))?,
        None if registers => edn::registers(&history),
        None => edn::lists(&history),
    };
    say(text.trim_end());
    Ok(true)
}

fn write(path: &Path, text: &str) -> Result<(), Trouble> {
    std::fs::write(path, text).map_err(Trouble::when(format!("writing {}", path.display())))
}

fn summarise(directory: &Path) -> Result<bool, Trouble> {
    let entries =
        std::fs::read_dir(directory).map_err(Trouble::when(format!("reading {}", directory.display())))?;
    let mut runs: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    runs.retain(|run| run.join("history.jsonl").exists());
    if runs.is_empty() {
        return Err(Trouble(format!("there is no run in {}", directory.display())));
    }
    runs.sort();
    let (mut rows, mut troubles) = (Vec::new(), Vec::new());
    for run in runs {
        match row(&run) {
            Ok(row) => rows.push(row),
            Err(trouble) => troubles.push(trouble),
        }
    }
    summary::sort(&mut rows);
    say(&summary::markdown(&rows));
    let file = directory.join("summary.html");
    write(&file, &summary::html(&rows))?;
    say(&format!("the page: {}", file.display()));
    troubles.iter().for_each(|trouble| say(&format!("left out: {trouble}")));
    Ok(troubles.is_empty() && rows.iter().all(|row| row.is_good))
}

/// Makes the page of the run in that directory; what is said of it beside others.
fn row(run: &Path) -> Result<Row, Trouble> {
    let history = History::load(&run.join("history.jsonl"))?;
    let judgement = Judgement::of_stored(&history)?;
    write(&run.join("report.html"), &page::run(&history, &judgement))?;
    let name = run.file_name().unwrap_or_default().to_string_lossy();
    Ok(Row::new(format!("{name}/report.html"), &history, &judgement))
}

fn try_run(wish: &Wish) -> Result<bool, Trouble> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let plan = wish.plan(&words)?;
    interruption::listen()?;
    let history = run(&plan, &say)?;
    let file = plan.directory.join("history.jsonl");
    history.store(&file)?;
    let judgement = judge(&history)?;
    write(&plan.directory.join("report.txt"), &report::text(&history, &judgement))?;
    let page = plan.directory.join("report.html");
    write(&page, &page::run(&history, &judgement))?;
    say(&format!("the history: {}\nthe page: {}", file.display(), page.display()));
    Ok(judgement.is_good())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn the_list_says_what_can_be_done_to_other_servers() {
        let is_for_others = |name| line(scenario::find(name).expect("there is one")).contains("redis");
        assert_eq!(["kill", "stop", "lose-all"].map(is_for_others), [true, true, false]);
    }

    #[test]
    fn a_report_goes_on_after_a_file_that_cannot_be_read() {
        let temporary =
            TempDir::with_prefix("nuthatch-report-").expect("the temporary directory is writable");
        let directory = temporary.path();
        let setting = r#"{"scenario":"kill","target":"nuthatch","mode":"async","seed":1,"shards":1,"stall":0,"again":""}
{"lines":1}"#;
        for (name, text) in [("1-broken", "{"), ("2-sound", setting)] {
            std::fs::create_dir(directory.join(name)).expect("writable");
            write(&directory.join(name).join("history.jsonl"), text).expect("writable");
        }
        assert!(!summarise(directory).expect("it ends"), "one is missing");
        let has_page = |name| directory.join(name).join("report.html").exists();
        assert_eq!((has_page("1-broken"), has_page("2-sound")), (false, true));
    }

    #[test]
    fn there_is_no_report_of_nothing() {
        let temporary =
            TempDir::with_prefix("nuthatch-report-").expect("the temporary directory is writable");
        let Trouble(why) = summarise(temporary.path()).expect_err("nothing was run");
        assert!(why.starts_with("there is no run in "), "{why}");
        assert!(!temporary.path().join("summary.html").exists());
    }
}
