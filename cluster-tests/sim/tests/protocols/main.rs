//! Simulations, models and transcripts of the cluster's protocols, in one binary because each binary takes long to build.
//!
//! `NUTHATCH_SIM_SEED=1234 cargo test -p nuthatch-sim --test protocols replication::` replays a seed with its trace, and
//! `NUTHATCH_SIM_SEEDS=10000` runs more seeds.

mod handover;
mod handover_model;
mod metadata;
mod receipts;
mod replication;
mod scenarios;
mod shard_model;

use std::fmt::Debug;

use nuthatch_sim::sim::seeds::Runs;

// With glibc's allocator, the simulations spend a third of their time allocating and waiting for its locks.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[test]
fn a_seed_is_a_run() {
    fn check<O: Default, R: Debug + PartialEq>(runs: Runs<O, R>) {
        let run = |seed| (runs.run)(seed, O::default());
        assert_eq!(run(11), run(11), "{}", runs.test);
        assert_ne!(run(11), run(12), "{}", runs.test);
    }
    check(nuthatch_sim::sim::world::RUNS);
    check(nuthatch_sim::shard_sim::world::RUNS);
    check(nuthatch_sim::handover_sim::world::RUNS);
    check(nuthatch_sim::standby_sim::internal::RUNS);
}
