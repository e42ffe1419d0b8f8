//! Tells whether two topologies of one group come from the same log.
//!
//! They always do, unless a voter with a restored disk has helped to elect a leader that lacks committed entries. Terms
//! cannot show that reliably: the voter has forgotten them too, and most nodes keep no log. But a topology remembers which
//! entry decided each recent proposal and last changed each user and library, and the two must agree on those.

use std::collections::VecDeque;
use std::sync::Arc;

use nuthatch_proto::ids::{LogIndex, NodeId};

use super::proposal::{OUTCOME_ENTRIES, OUTCOMES_PER_NODE};
use super::{Outcome, Topology};

type Decisions = VecDeque<(u64, Outcome)>;

/// Ignores the text of a rejection, which may differ between releases.
fn has(decisions: &Decisions, (seq, outcome): &(u64, Outcome)) -> bool {
    decisions.iter().any(|other| other.0 == *seq && other.1.index() == outcome.index())
}

impl Topology {
    /// Whether no single log leads to both topologies. `true` is certain; evidence about anything but users and libraries
    /// expires with the remembered outcomes.
    pub fn contradicts(&self, other: &Self) -> bool {
        let (older, newer) = if self.applied <= other.applied { (self, other) } else { (other, self) };
        let differs = |old: LogIndex, new: LogIndex| new <= older.applied && new != old;
        let users_differ = || {
            newer.users.iter().any(|(name, new)| {
                differs(older.users.get(name).map_or(LogIndex(0), |old| old.revision), new.revision)
            })
        };
        self.group == other.group
            && (differs(older.libraries.revision, newer.libraries.revision)
                || (!Arc::ptr_eq(&older.users, &newer.users) && users_differ())
                || older.nodes.keys().any(|node| older.outcomes_contradict(newer, *node)))
    }

    fn outcomes_contradict(&self, newer: &Self, node: NodeId) -> bool {
        let none = Decisions::new();
        let [old, new] = [self, newer].map(|topology| topology.outcomes.0.get(&node).unwrap_or(&none));
        if old == new {
            return false;
        }
        if new.iter().any(|decision| decision.1.index() <= self.applied && !has(old, decision)) {
            return true;
        }
        // Outcomes may be dropped with their node, by age, or for lack of space.
        let [before, now] = [self, newer].map(|topology| topology.node(node).map(|node| node.raft_id));
        let horizon = LogIndex(newer.applied.0.saturating_sub(OUTCOME_ENTRIES));
        let expired = old.partition_point(|(_, outcome)| outcome.index() <= horizon);
        let had_space = new.len() + expired < OUTCOMES_PER_NODE;
        // Space is made by dropping a process's lowest number.
        let keeps_previous =
            |seq: u64| old.iter().any(|kept| kept.0 == seq.wrapping_sub(1) && has(new, kept));
        before == now
            && old.range(expired..).any(|lost| !has(new, lost) && (had_space || keeps_previous(lost.0)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::arbitrary::{any_step, copied, node_id};
    use super::super::{ClusterVersion, ProposalId, UserUpdate};
    use super::*;
    use crate::topology::{Proposal, TopologyChange};

    fn skip(topology: &Topology, entries: u64) -> Topology {
        topology.advanced(LogIndex(topology.applied.0 + entries))
    }

    fn decide(topology: &Topology, node: u8, seq: u64, changes: Vec<TopologyChange>) -> Topology {
        let proposal = Proposal { id: ProposalId { node: node_id(node), seq }, changes };
        topology.apply_proposal(LogIndex(topology.applied.0 + 1), &proposal).0
    }

    #[test]
    fn a_lost_proposal_shows_whichever_branch_is_longer() {
        for earlier in [0, 3, 200] {
            let base = (0..earlier).fold(copied(), |so_far, seq| decide(&so_far, 1, seq, Vec::new()));
            let lost = skip(&decide(&base, 1, earlier, Vec::new()), 5);
            for length in [1, 6, 50] {
                let kept = decide(&skip(&base, length), 1, u64::MAX / 3, Vec::new());
                assert!(lost.contradicts(&kept) && kept.contradicts(&lost), "{earlier} {length}");
                assert!(!base.contradicts(&kept) && !base.contradicts(&lost));
            }
        }
    }

    #[test]
    fn a_user_that_is_back_shows_at_any_age() {
        let set = |rules: Option<&str>, expected| {
            let rules = rules.map(str::to_owned);
            vec![TopologyChange::SetUsers {
                updates: vec![UserUpdate {
                    name: "a".into(),
                    rules,
                    configured: false,
                    expected,
                    replaced: Vec::new(),
                }],
            }]
        };
        let base = decide(&copied(), 1, 1, set(Some("on"), LogIndex(0)));
        let deleted = decide(&base, 1, 2, set(None, base.applied));
        assert!(deleted.contradicts(&decide(&skip(&base, 2 * OUTCOME_ENTRIES), 1, 3, Vec::new())));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// With restarts, proposals that overtake each other, full histories and long gaps.
        #[test]
        fn topologies_of_one_log_never_contradict(steps in vec((any_step(), any::<u64>()), 1..300)) {
            let (mut history, mut seq) = (vec![copied().at_version(ClusterVersion::LATEST)], 0_u64);
            for (step, random) in steps {
                let last = history.last().unwrap();
                seq = if random % 61 == 0 { random } else { seq.wrapping_add(1) };
                let last = skip(last, if random % 47 == 0 { random % OUTCOME_ENTRIES } else { 0 });
                let node = 1 + u8::from(random % 11 == 0);
                let next = decide(&last, node, seq ^ 2, step.proposal(&last).changes);
                prop_assert!(!history.iter().rev().step_by(3).any(|earlier| earlier.contradicts(&next)));
                history.push(next);
            }
        }
    }
}
