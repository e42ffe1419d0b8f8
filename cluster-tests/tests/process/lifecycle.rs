//! Puts real servers through random everyday events while clients use them.
//!
//! A seed chooses the features and the steps (`plan`), but not the timing. `run` takes each step under `load`, and then
//! compares every copy with a `model`. `docs/internals/TESTING.md` lists the variables that select seeds and binaries.

mod application;
mod deployment;
mod filters;
mod load;
mod memory;
mod model;
mod one_server;
mod plan;
mod run;
mod standby;
mod steps;
mod workload;

use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{env, thread};

use nuthatch_engine::Rng;
use parking_lot::Mutex;

use self::plan::{Coverage, Plan};
use self::run::Run;

/// Together they must have every feature and every step.
const DEFAULT_SEEDS: &str = "28,33,53,63,68,76";

/// A seed mostly waits, so several run at a time.
const DEFAULT_JOBS: usize = 2;

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len())]
}

fn setting(name: &str) -> Option<String> {
    env::var(format!("NUTHATCH_LIFECYCLE_{name}")).ok()
}

/// Writes past the test runner's capture, so that a run that passes shows it too.
fn report(text: &str) {
    writeln!(io::stderr(), "{text}").expect("standard error is open");
}

/// Returns whether it passed. A failure reports the seed, its steps and the problem.
fn run_seed(seed: u64, coverage: &Mutex<Coverage>) -> bool {
    let mut trace = Vec::new();
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng);
        let mut run = Run::start(plan.features, rng, &mut trace);
        for step in plan.steps {
            let features = run.deployment.features.clone();
            run.take(step);
            coverage.lock().add(&features, step);
        }
    }));
    let Err(panic) = outcome else { return true };
    let problem = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    report(&format!(
        "NUTHATCH_LIFECYCLE_SEEDS={seed}\n  {}\n  FAILED: {}",
        trace.join("\n  "),
        problem.unwrap_or("?")
    ));
    false
}

#[test]
fn servers_keep_their_promises_under_load() {
    let selection = setting("SEEDS").unwrap_or_else(|| DEFAULT_SEEDS.to_owned());
    let seeds = Mutex::new(selection.split(',').flat_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let [first, last]: [u64; 2] = [first, last].map(|seed| seed.parse().expect("seeds are like 3,10-19"));
        assert!(first <= last, "there are no seeds in {range}");
        first..=last
    }));
    let coverage = Mutex::default();
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in
            0..setting("JOBS").map_or(DEFAULT_JOBS, |jobs| jobs.parse().expect("a number of jobs")).max(1)
        {
            scope.spawn(|| {
                let seeds = std::iter::from_fn(|| seeds.lock().next());
                seeds.filter(|&seed| !run_seed(seed, &coverage)).for_each(|seed| failed.lock().push(seed));
            });
        }
    });
    let coverage = coverage.into_inner();
    report(&coverage.to_string());
    assert_eq!(failed.into_inner(), [0; 0], "these seeds failed");
    if selection == DEFAULT_SEEDS {
        assert_eq!(coverage.missing(), [""; 0], "choose default seeds that cover these");
    }
}
