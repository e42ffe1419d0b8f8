//! Forwarded requests under failovers and migrations, and the proof that each rule of receipts is needed.

use nuthatch_sim::entry_sim::{FAILOVERS, MIGRATIONS, Mistake, Options, Report};
use nuthatch_sim::shard_sim::disk::Fsync;
use nuthatch_sim::sim::seeds::{Runs, say, variable};

const SEEDS: u64 = 60;
/// How many seeds a mistake has to be noticed in.
const BROKEN_SEEDS: u64 = 2_000;
/// Notices the missing barrier, which few seeds do. Trying it first only saves time.
const RARE_SEED: u64 = 345;

fn options(disks: Option<Fsync>, mistake: Option<Mistake>) -> Options {
    let mut options = Options::default();
    options.disks = disks;
    options.mistake = mistake;
    options
}

fn check(runs: Runs<Options, Report>, disks: Option<Fsync>) {
    let total = runs.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS), options(disks, None));
    let counts = [total.recovered, total.resent, total.uncertain, total.renewed];
    assert!(
        variable("NUTHATCH_SIM_SEED").is_some() || !counts.contains(&0),
        "something never happened: {total:?}"
    );
}

#[test]
fn requests_run_once_through_failovers() {
    check(FAILOVERS, None);
}

#[test]
fn requests_run_once_through_restarts_from_disk() {
    check(FAILOVERS, Some(Fsync::EverySecond));
    check(FAILOVERS, Some(Fsync::OnRequest));
}

#[test]
fn requests_run_once_through_migrations() {
    check(MIGRATIONS, None);
}

#[test]
fn every_rule_is_needed() {
    for (mistake, runs, disks, symptom) in [
        (Mistake::NoEpochCheck, FAILOVERS, None, "ran twice"),
        (Mistake::EarlyHandover, MIGRATIONS, None, "ran twice"),
        (Mistake::UnloggedFloor, FAILOVERS, None, "ran twice"),
        (Mistake::FloorFromLink, FAILOVERS, None, "ran twice"),
        (Mistake::EndlessResends, FAILOVERS, None, "crashed three primaries"),
        (Mistake::NoBarrier, FAILOVERS, Some(Fsync::OnRequest), "ran twice"),
        (Mistake::IgnoresGap, FAILOVERS, None, "ran twice"),
    ] {
        let violation = [RARE_SEED]
            .into_iter()
            .chain(0..BROKEN_SEEDS)
            .filter_map(|seed| runs.try_seed(seed, options(disks, Some(mistake))).err())
            .find(|violation| violation.what.starts_with(symptom))
            .unwrap_or_else(|| panic!("{mistake:?} is not noticed"));
        say(&format!("{mistake:?}: {violation}"));
        runs.check(violation.seed, options(disks, None));
    }
}
