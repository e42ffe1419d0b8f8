//! Runs a test and its servers one thread at a time, in virtual time, so that a seed repeats the whole run.
//!
//! [`simulate!`](crate::simulate) starts the test binary again, for that test alone, with the library in `machine/`
//! preloaded. Nothing of the outer process reaches the inner one that differs between machines or clones.

mod faults;
mod library;
mod noise;
mod runner;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{env, thread};

pub use faults::{Link, Stall};
pub(crate) use library::{peak_resident, reset_peak_resident, send_signal};
pub(crate) use noise::Host;
pub use noise::stop_noise;
pub use runner::{Outcome, run};

/// Replaces the seeds of every test, as in `3,10-19`.
const SEEDS: &str = "NUTHATCH_SEEDS";

/// Set in every process of a simulation.
const INNER_SEED: &str = "SIMULATION_TEST_SEED";

/// Runs the rest of the calling test in a simulation, once for each seed. Without seeds, the seed is 1.
///
/// It must be the test's first statement.
#[macro_export]
macro_rules! simulate {
    () => {
        $crate::simulate!([1])
    };
    ($seeds:expr) => {
        let target = $crate::simulation::Target {
            name: env!("CARGO_CRATE_NAME"),
            server: option_env!("NUTHATCH_TEST_SERVER"),
        };
        if !$crate::simulation::enter(&$seeds, target) {
            return $crate::simulation::Passed::passed();
        }
    };
}

/// What the replay command needs to build the same programs.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The name of the test target.
    pub name: &'static str,
    /// The server's binary, if the build has named one.
    pub server: Option<&'static str>,
}

/// The return value of a test that has passed.
pub trait Passed {
    /// The result of a test that passed.
    fn passed() -> Self;
}

impl Passed for () {
    fn passed() {}
}

impl<E> Passed for Result<(), E> {
    fn passed() -> Self {
        Ok(())
    }
}

/// The seed of this process's simulation, or `None` in real time.
pub fn seed() -> Option<u64> {
    env::var(INNER_SEED).ok()?.parse().ok()
}

/// Whether this process is in a simulation.
pub fn is_active() -> bool {
    seed().is_some()
}

/// Returns true if the caller is to run the test's body. Otherwise the body has passed with every seed.
#[track_caller]
pub fn enter(default_seeds: &[u64], target: Target) -> bool {
    if is_active() {
        noise::start();
        return true;
    }
    let test = thread::current().name().expect("the test runner names its threads").to_owned();
    if !cfg!(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64")) {
        notice(&format!("{test} runs in real time and cannot be replayed: a simulation needs 64-bit glibc"));
        return true;
    }
    let seeds = env::var(SEEDS).map_or_else(|_| default_seeds.to_vec(), |seeds| parse_seeds(&seeds));
    let mut failures = String::new();
    for seed in failing_seeds(&test, &seeds) {
        failures += &format!("\nSeed {seed} failed. To replay it: {}", replay_command(&test, seed, target));
    }
    assert!(failures.is_empty(), "{failures}");
    false
}

/// Runs as many seeds at a time as there are cores.
fn failing_seeds(test: &str, seeds: &[u64]) -> BTreeSet<u64> {
    let next = AtomicUsize::new(0);
    let work = || {
        let mut failed = Vec::new();
        while let Some(&seed) = seeds.get(next.fetch_add(1, Relaxed)) {
            let outcome = run(test, seed);
            #[expect(clippy::print_stdout, reason = "the test runner shows it if the test fails")]
            let () = println!("--- {test}, seed {seed}\n{}", outcome.output);
            if !outcome.has_passed {
                failed.push(seed);
            }
        }
        failed
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers = Vec::from_iter((0..cores.min(seeds.len())).map(|_| scope.spawn(work)));
        workers.into_iter().flat_map(|worker| worker.join().expect("the simulations start")).collect()
    })
}

/// Writes past the test runner's capture, so that a test that passes shows it too.
fn notice(text: &str) {
    writeln!(io::stderr(), "note: {text}").expect("standard error is open");
}

fn parse_seeds(text: &str) -> Vec<u64> {
    let mut seeds = Vec::new();
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse::<u64>(), last.parse()) {
            (Ok(first), Ok(last)) if first <= last => seeds.extend(first..=last),
            _ => panic!("{SEEDS} must be like 3,10-19, but has {range:?}"),
        }
    }
    seeds
}

fn replay_command(test: &str, seed: u64, target: Target) -> String {
    let mut command = format!("{SEEDS}={seed}");
    let server = target.server.map(|path| ("NUTHATCH_TEST_SERVER".to_owned(), path.to_owned()));
    for (name, value) in runner::test_settings().chain(server) {
        command += &format!(" {name}='{value}'");
    }
    format!("{command} cargo test --workspace --test {} -- --exact {test}", target.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_numbers_and_ranges() {
        assert_eq!(parse_seeds("3,10-12"), [3, 10, 11, 12]);
    }

    #[test]
    #[should_panic = "but has \"5-4\""]
    fn an_empty_range_does_not_let_a_test_pass_without_a_run() {
        parse_seeds("5-4");
    }
}
