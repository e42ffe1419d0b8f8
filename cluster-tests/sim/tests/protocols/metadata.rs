//! The metadata group under faults: a few hundred seeds, those that once failed by name, and the proof that
//! the simulator notices what it is there to notice.

use nuthatch_sim::sim::seeds::variable;
use nuthatch_sim::sim::world::{Drill, Options, RUNS};
use nuthatch_sim::sim::{Mutation, scale};

/// How many seeds a test run tries.
const SEEDS: u64 = 300;
/// How many seeds a mutation has to be noticed in.
const MUTATION_SEEDS: u64 = 1_000;

#[test]
fn promises_hold_under_faults() {
    let total = RUNS.check_seeds(variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS), Options::default());
    let is_one = variable("NUTHATCH_SIM_SEED").is_some();
    assert!(is_one || total.promotions > 0, "the rules of succession were never put to the test");
}

#[test]
fn promises_hold_from_election_to_election() {
    let seeds = variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS) / 10;
    let _ = RUNS.check_seeds(seeds, Options { harsh: true, ..Options::default() });
}

fn check_drill(drill: Drill) {
    let seeds = variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS) / 10;
    let total = RUNS.check_seeds(seeds, Options { drill: Some(drill), ..Options::default() });
    assert!(variable("NUTHATCH_SIM_SEED").is_some() || total.drills > 0, "no run went through the drill");
}

#[test]
fn promises_hold_through_a_rolling_upgrade() {
    check_drill(Drill::Upgrade);
}

#[test]
fn promises_hold_through_a_voters_rollback() {
    check_drill(Drill::Rollback);
}

#[test]
fn promises_hold_through_a_forced_recovery() {
    check_drill(Drill::Disaster);
}

#[test]
fn the_vote_of_two_nodes_follows_the_primary() {
    let seeds = variable("NUTHATCH_SIM_SEEDS").unwrap_or(SEEDS) / 10;
    let total = RUNS.check_seeds(seeds, Options { drill: Some(Drill::Pair), ..Options::default() });
    assert!(variable("NUTHATCH_SIM_SEED").is_some() || total.member_changes > 0, "the vote never moved");
}

#[test]
fn the_primary_of_two_nodes_commits_without_its_replica() {
    check_drill(Drill::LoseReplica);
}

#[test]
fn the_leaders_load_grows_linearly_and_the_loss_of_a_third_heals() {
    let seed = variable("NUTHATCH_SIM_SEED").unwrap_or(1);
    let [small, large] = [128, 1024].map(|nodes| scale::run(seed, nodes));
    println!("128 nodes: {small:?}\n1,024 nodes: {large:?}");
    let phases = |run: scale::Costs| [run.forming, run.idle, run.change, run.failover, run.repair];
    // Eight times the nodes. Every node must learn every change, so bytes count per change.
    for (small, large) in phases(small).into_iter().zip(phases(large)) {
        let bytes = |cost: scale::Cost| cost.bytes / cost.changes.max(1);
        assert!(
            large.messages <= 12 * small.messages && bytes(large) <= 12 * bytes(small),
            "{small:?} {large:?}"
        );
    }
    assert!(large.change.bytes < 1024 * 200, "a change must not send whole topologies");
    assert!(large.failover.ms <= 5_000);
}

// Seeds that failed once. Each stands for its story only as long as the world stays as it is; the machine's own tests
// keep the stories themselves.

/// A node that did not know yet that it was a member was made the second of two voters, and nobody could be elected.
#[test]
fn seed_7_a_learner_that_has_confirmed_nothing() {
    RUNS.check(7, Options::default());
}

/// A copy of a request arrived when its outcome had been forgotten, and was made a second time.
#[test]
fn seed_4_a_request_that_outlives_its_outcome() {
    RUNS.check(4, Options::default());
}

/// A voter was elected while its removal was in the log; the library misses a leader that is no member.
#[test]
fn seed_331_a_leader_that_is_removed() {
    RUNS.check(331, Options::default());
}

/// Some seed must show that the rule is broken.
fn check_noticed(mutation: Mutation, harsh: bool) {
    let options = Options { mutation: Some(mutation), harsh, ..Options::default() };
    RUNS.check_noticed(MUTATION_SEEDS, &format!("{mutation:?}"), options);
}

#[test]
fn sending_before_persisting_is_noticed() {
    check_noticed(Mutation::SendBeforePersist, true);
}

#[test]
fn forgetting_a_vote_is_noticed() {
    check_noticed(Mutation::ForgetVote, true);
}

#[test]
fn keeping_a_replaced_suffix_is_noticed() {
    check_noticed(Mutation::KeepSuffix, true);
}

#[test]
fn a_new_id_for_the_same_request_is_noticed() {
    check_noticed(Mutation::FreshProposalIds, false);
}

#[test]
fn a_wiped_voter_under_its_old_number_is_noticed() {
    check_noticed(Mutation::KeepRaftId, false);
}

#[test]
fn losing_a_replica_that_still_votes_is_noticed() {
    let options = Options {
        mutation: Some(Mutation::IgnoreVote),
        drill: Some(Drill::LoseReplica),
        ..Options::default()
    };
    RUNS.check_noticed(MUTATION_SEEDS, "IgnoreVote", options);
}

#[test]
fn reads_without_a_majority_are_noticed() {
    check_noticed(Mutation::UnconfirmedReads, true);
}
