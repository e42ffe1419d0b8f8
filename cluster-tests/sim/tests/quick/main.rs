//! The quick tier's simulations: the first seeds of each, and the transcripts. `protocols` has all seeds and variants.

mod scenarios;

use std::fmt::Debug;

use nuthatch_sim::sim::seeds::Runs;
use nuthatch_sim::{entry_sim, handover_sim, shard_sim, sim, standby_sim};

const SEEDS: u64 = 16;

#[test]
fn the_metadata_group_keeps_committed_entries() {
    let total = sim::world::RUNS.check_seeds(SEEDS, Default::default());
    assert!(total.committed > 0 && total.crashes > 0, "{total:?}");
}

#[test]
fn a_shard_keeps_committed_writes() {
    let total = shard_sim::world::RUNS.check_seeds(SEEDS, Default::default());
    assert!(total.crashes > 0, "{total:?}");
    assert_eq!(total.stale_reads, 0);
}

#[test]
fn a_migration_loses_no_write() {
    let total = handover_sim::world::RUNS.check_seeds(SEEDS, Default::default());
    assert!(total.commits > 0 && total.aborts > 0, "{total:?}");
}

#[test]
fn a_standby_holds_correct_copies() {
    let total = standby_sim::RUNS.check_seeds(SEEDS, Default::default());
    assert!(total.writes > 0 && total.switchovers > 0, "{total:?}");
}

#[test]
fn forwarded_requests_run_once() {
    let total = entry_sim::FAILOVERS.check_seeds(SEEDS, Default::default());
    assert!(total.recovered > 0 && total.resent > 0, "{total:?}");
}

#[test]
fn a_seed_is_a_run() {
    fn check<O: Default, R: Debug + PartialEq>(runs: Runs<O, R>) {
        let run = |seed| (runs.run)(seed, O::default());
        assert_eq!(run(11), run(11), "{}", runs.test);
        assert_ne!(run(11), run(12), "{}", runs.test);
    }
    check(sim::world::RUNS);
    check(shard_sim::world::RUNS);
    check(handover_sim::world::RUNS);
    check(standby_sim::RUNS);
}
