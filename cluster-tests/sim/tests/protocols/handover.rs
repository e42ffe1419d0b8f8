//! Slots that move between shards under faults: a few hundred seeds, and the proof that each rule counts.

use nuthatch_cluster::mutation::Mutation;
use nuthatch_sim::handover_sim::Report;
use nuthatch_sim::handover_sim::world::{Options, RUNS};
use nuthatch_sim::sim::seeds::variable;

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
fn every_rule_is_missed_when_it_is_taken_away() {
    for (name, broken) in Mutation::OF_MIGRATION {
        let options = Options { broken: Some(broken), ..Options::default() };
        RUNS.check_noticed(BROKEN_SEEDS, name, options);
    }
}

/// Slots that are replicated to another cluster.
mod standby {
    use nuthatch_sim::sim::seeds::variable;
    use nuthatch_sim::standby_sim::{Mistake, Options, RUNS, Report, Scenario};

    const SEEDS: u64 = 60;

    /// Runs seeds, in which the counted events must happen.
    fn check<const N: usize>(scenario: Scenario, counts: fn(Report) -> [usize; N]) {
        let seeds = variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS);
        let total = RUNS.check_seeds(seeds, Options { scenario, ..Options::default() });
        let is_one = variable("NUTHATCH_SIM_SEED").is_some();
        assert!(is_one || !counts(total).contains(&0), "something never happened: {total:?}");
    }

    #[test]
    fn copies_stay_correct_under_every_fault() {
        check(Scenario::Everything, |total| {
            [total.migrations, total.switchovers, total.promotions, total.recopies, total.replacements]
        });
    }

    #[test]
    fn a_source_that_goes_back_in_time_erases_nothing() {
        check(Scenario::Rollbacks, |total| [total.migrations, total.switchovers, total.replacements]);
    }

    #[test]
    fn a_full_standby_catches_up_without_an_operator() {
        check(Scenario::FullStandby, |total| {
            [total.migrations, total.recopies, total.pauses, total.discards]
        });
    }

    #[test]
    fn failovers_and_migrations_copy_nothing() {
        check(Scenario::Resumption, |total| [total.writes, total.migrations]);
    }

    #[test]
    fn switchovers_copy_nothing() {
        check(Scenario::Switchovers, |total| [total.writes, total.switchovers]);
    }

    #[test]
    fn a_migration_that_aborts_and_restarts_copies_nothing() {
        RUNS.check(140, Options { scenario: Scenario::Resumption, ..Options::default() });
    }

    #[test]
    fn writes_that_a_failback_discarded_do_not_return() {
        RUNS.check(1015, Options::default());
    }

    #[test]
    fn every_mistake_is_noticed() {
        for (mistake, scenario) in [
            (Mistake::SendsUncommitted, Scenario::Everything),
            (Mistake::NoRemovalNote, Scenario::Everything),
            (Mistake::IgnoresDemotion, Scenario::Everything),
            (Mistake::SeparateNote, Scenario::Everything),
            (Mistake::KeepsCheckpoints, Scenario::Everything),
            (Mistake::EarlyMark, Scenario::Everything),
            (Mistake::NoStaging, Scenario::Everything),
            (Mistake::PausesDeletions, Scenario::FullStandby),
            (Mistake::NoAncestry, Scenario::FullStandby),
            (Mistake::SameRunId, Scenario::Rollbacks),
        ] {
            let options = Options { scenario, mistake: Some(mistake), trace: false };
            RUNS.check_noticed(10 * SEEDS, &format!("{mistake:?}"), options);
        }
    }
}
