//! Puts real servers through random everyday events while clients use them.
//!
//! A seed chooses the features, the steps (`plan`) and the schedule. `run` takes each step under `load`, and then
//! compares every copy with a `model`. `docs/internals/TESTING.md` lists the variables that select seeds and binaries.

mod application;
mod deployment;
mod filters;
mod load;
mod memory;
mod model;
mod one_server;
mod plan;
mod replicas;
mod requests;
mod run;
mod standby;
mod steps;
mod workload;

use std::env;

use nuthatch_engine::Rng;
use nuthatch_harness::simulation;

use self::plan::{Coverage, Plan};
use self::run::Run;

/// Together they must have every feature and every step.
const SEEDS: [u64; 6] = [28, 33, 53, 63, 68, 76];

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len())]
}

fn setting(name: &str) -> Option<String> {
    env::var(format!("NUTHATCH_LIFECYCLE_{name}")).ok()
}

fn run_seed(seed: u64) {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw(&mut rng);
    let mut run = Run::start(plan.features, rng);
    for step in plan.steps {
        run.take(step);
    }
}

#[test]
fn servers_keep_their_promises_under_load() {
    simulate!(SEEDS);
    run_seed(simulation::seed().expect("this test needs a simulation"));
}

#[test]
fn a_sharded_cluster_keeps_them_in_real_time() {
    // Real time: threads run in parallel, and TCP and the resident memory are the kernel's.
    run_seed(28);
}

#[test]
fn the_single_layout_keeps_them_in_real_time() {
    // Real time: as for the sharded cluster.
    run_seed(53);
}

#[test]
fn the_seeds_cover_every_feature_and_step() {
    // Real time: it starts no server.
    let mut coverage = Coverage::default();
    for seed in SEEDS {
        let plan = Plan::draw(&mut Rng::new(seed));
        println!("seed {seed}: {:?}", plan.features);
        coverage.add(&plan);
    }
    println!("{coverage}");
    assert_eq!(coverage.missing(), [""; 0], "choose seeds that cover these");
}
