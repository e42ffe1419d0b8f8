//! How long a voter waits for its leader before it stands for election: each in its turn.
//!
//! The Raft library draws from the thread's generator, each time a term or a role changes. That would make a simulated run
//! impossible to repeat; and two that draw alike split the vote, which costs an election, again and again where few are left
//! of many. So the machine writes its own timeout over the library's after each input. All voters know one another, and
//! each computes the same order of them, another one for each term. Neighbours in it stand as far apart as there is room: with
//! five voters 100 ms, in which the first has asked everybody and is elected. If it is gone, or lacks entries that others
//! have, it is the next one's turn, and all had theirs within twice [`ELECTION_TICKS`].
//!
//! Voters that do not know the same members yet may stand at the same time, and have another order in the next term.
//!
//! Neighbours: `machine` is the only caller.

use nuthatch_proto::splitmix::mix;

use super::{ELECTION_TICKS, RaftId};

/// The ticks that the node waits in that term: more than [`ELECTION_TICKS`], before which nobody votes against a leader that
/// it has heard, and below twice as many, as the library demands.
pub(super) fn timeout_ticks(node: RaftId, voters: &[u64], term: u64) -> usize {
    let place = |id: u64| (mix(mix(term) ^ id), id);
    let before = voters.iter().filter(|id| place(**id) < place(node.0)).count();
    let turn = before * ELECTION_TICKS / voters.len().max(1);
    (ELECTION_TICKS + 1 + turn).min(2 * ELECTION_TICKS - 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn in_turn(voters: &[u64], term: u64) -> BTreeSet<usize> {
        voters.iter().map(|id| timeout_ticks(RaftId(*id), voters, term)).collect()
    }

    #[test]
    fn voters_stand_one_after_the_other() {
        for term in 0..100 {
            assert_eq!(in_turn(&[1, 4, 9], term), [11, 14, 17].into());
            assert_eq!(in_turn(&[1, 4, 5, 9, 70], term), [11, 13, 15, 17, 19].into());
        }
    }

    #[test]
    fn everybody_is_the_first_in_some_term() {
        let voters = [1, 4, 5, 9, 70];
        let is_first = |id: u64| (0..100).any(|term| timeout_ticks(RaftId(id), &voters, term) == 11);
        assert!(voters.into_iter().all(is_first));
    }

    #[test]
    fn timeouts_are_what_the_library_takes_whoever_votes() {
        let many: Vec<u64> = (1..40).collect();
        for voters in [&[][..], &[1], &many] {
            let ticks = timeout_ticks(RaftId(50), voters, 3);
            assert!((ELECTION_TICKS..2 * ELECTION_TICKS).contains(&ticks), "{ticks} with {}", voters.len());
        }
    }
}
