//! Slots that move between shards under faults: a few hundred seeds, and the proof that each rule counts.
//!
//! `NUTHATCH_SIM_SEED=1234 cargo test -p nuthatch-cluster-tests --test handover` replays a seed with its trace;
//! `NUTHATCH_SIM_SEEDS=10000` runs more of them.

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster_tests::handover_sim::Report;
use nuthatch_cluster_tests::handover_sim::world::{Options, RUNS};
use nuthatch_cluster_tests::sim::seeds::variable;

/// How many seeds a test run tries.
const SEEDS: u64 = 300;
/// How many seeds a broken rule has to be noticed in.
const BROKEN_SEEDS: u64 = 5_000;

#[test]
fn no_write_is_lost_and_every_migration_ends() {
    let total = RUNS.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS), Options::default());
    let Report { commits, aborts, failovers, .. } = total;
    let is_one = variable("NUTHATCH_SIM_SEED").is_some();
    let met = [commits, aborts, failovers[0], failovers[1], total.flushes, total.overflows];
    assert!(is_one || met.iter().all(|count| *count > 0), "something never happened: {total:?}");
}

#[test]
fn a_seed_is_a_run() {
    let run = |seed| RUNS.try_seed(seed, Options::default());
    assert_eq!(run(11), run(11));
    assert_ne!(run(11), run(12));
}

#[test]
fn every_rule_is_missed_when_it_is_taken_away() {
    for (name, broken) in Mutation::OF_MIGRATION {
        let options = Options { broken: Some(broken), ..Options::default() };
        RUNS.check_noticed(BROKEN_SEEDS, name, options);
    }
}
