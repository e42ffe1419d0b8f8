//! A shard under faults: a few hundred seeds, and the proof that each rule of the machines counts.

use nuthatch_cluster::mutation::Mutation;
use nuthatch_sim::shard_sim::Report;
use nuthatch_sim::shard_sim::disk::Fsync;
use nuthatch_sim::shard_sim::world::{Direction, Naive, Options, RUNS};
use nuthatch_sim::sim::seeds::{say, variable};

/// How many seeds a test run tries.
const SEEDS: u64 = 300;
/// How many it tries with each fsync policy.
const DISK_SEEDS: u64 = 100;
/// How many it tries with each way of changing the failover timeout.
const TIMEOUT_SEEDS: u64 = 30;
/// How many seeds it takes to see a stale read where clocks run wild: it needs a failover at the right moment.
const WILD_SEEDS: u64 = 600;
/// How many seeds a broken rule has to be noticed in.
const BROKEN_SEEDS: u64 = 5_000;

#[test]
fn promises_hold_under_faults() {
    let total = RUNS.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS), Options::default());
    let Report { copies, handovers, .. } = total;
    let met = [total.epochs, total.crashes, copies.0, copies.1, handovers.0, handovers.1, total.offline];
    let is_one = variable("NUTHATCH_SIM_SEED").is_some();
    assert!(is_one || met.iter().all(|count| *count > 0), "something never happened: {total:?}");
    assert_eq!(total.stale_reads, 0);
}

/// Clocks protect reads, and nothing else rests on them.
#[test]
fn clocks_that_run_wild_cost_stale_reads_and_nothing_else() {
    let options = Options { wild_clocks: true, ..Options::default() };
    let total = RUNS.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(WILD_SEEDS), options);
    let is_one = variable("NUTHATCH_SIM_SEED").is_some();
    assert!(is_one || total.stale_reads > 0, "the clocks were not wild enough: {total:?}");
}

#[test]
fn every_rule_is_missed_when_it_is_taken_away() {
    for (name, broken) in Mutation::OF_REPLICATION {
        let options = Options { broken: Some(broken), ..Options::default() };
        RUNS.check_noticed(BROKEN_SEEDS, name, options);
    }
}

#[test]
fn disks_bring_a_shard_back_after_blackouts() {
    for fsync in [Fsync::Always, Fsync::EverySecond, Fsync::OnRequest] {
        let options = Options { disks: Some(fsync), ..Options::default() };
        let total = RUNS.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(DISK_SEEDS), options);
        if variable("NUTHATCH_SIM_SEED").is_none() {
            assert!(total.recoveries > 0 && total.unsynced_lost > 0, "something never happened: {total:?}");
            assert_eq!((total.offline, total.rolled_back == 0), (0, fsync == Fsync::Always));
        }
    }
}

#[test]
fn a_replica_with_snapshots_must_store_migrated_slots_before_it_joins() {
    let (broken, disks) = (Some(Mutation::JoinUnsynced), Some(Fsync::OnRequest));
    RUNS.check_noticed(BROKEN_SEEDS, "joinunsynced", Options { broken, disks, ..Options::default() });
}

#[test]
fn every_rule_for_disks_is_needed() {
    for (name, broken) in Mutation::OF_RECOVERY {
        // Under `always` any in-sync copy will do.
        let fsync = if broken == Mutation::FirstCopy { Fsync::EverySecond } else { Fsync::Always };
        let options = Options { broken: Some(broken), disks: Some(fsync), ..Options::default() };
        RUNS.check_noticed(BROKEN_SEEDS, name, options);
    }
}

#[test]
fn changing_the_failover_timeout_never_allows_two_primaries() {
    for direction in [Direction::Up, Direction::Down, Direction::Both] {
        for disks in [None, Some(Fsync::Always)] {
            let options = Options { timeouts: Some(direction), disks, ..Options::default() };
            let seeds = variable("NUTHATCH_SIM_SEEDS").unwrap_or(TIMEOUT_SEEDS);
            let total = RUNS.check_seeds(seeds, options);
            assert!(variable("NUTHATCH_SIM_SEED").is_some() || total.timeout_changes > seeds, "{total:?}");
        }
    }
}

#[test]
fn naive_changes_of_the_failover_timeout_allow_two_primaries() {
    for (naive, direction, disks) in [
        (Naive::SameTimeout, Direction::Up, None),
        (Naive::SameTimeout, Direction::Down, None),
        (Naive::NoFormerTimeout, Direction::Down, Some(Fsync::Always)),
    ] {
        let sound = Options { timeouts: Some(direction), disks, ..Options::default() };
        let found = (0..BROKEN_SEEDS)
            .find_map(|seed| RUNS.try_seed(seed, Options { naive: Some(naive), ..sound }).err());
        let violation = found.unwrap_or_else(|| panic!("{naive:?} is not noticed going {direction:?}"));
        assert!(violation.what.starts_with("two primaries"), "{violation}");
        say(&format!("{naive:?}, {direction:?}: {violation}"));
        RUNS.check(violation.seed, sound);
    }
}
