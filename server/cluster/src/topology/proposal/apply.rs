//! Applies a proposal as one entry of the log, and checks the rules that concern it as a whole.

use nuthatch_proto::ids::LogIndex;

use super::{MAX_CHANGES, Outcome, ProposalId};
use crate::topology::{Rejected, Topology, TopologyChange};

/// Changes to be applied together or not at all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// Its identity: proposed again, it is applied once.
    pub id: ProposalId,
    /// The changes, each seeing those before it.
    pub changes: Vec<TopologyChange>,
}

impl Topology {
    /// Applies the log entry at `index`: all of the proposal's changes or none, and what came of it. The entry counts as
    /// applied either way.
    pub fn apply_proposal(&self, index: LogIndex, proposal: &Proposal) -> (Self, Outcome) {
        if let Some(outcome) = self.outcomes.get(proposal.id) {
            return (self.advanced(index), outcome.clone());
        }
        if self.outcomes.is_over(proposal.id) {
            let error = Rejected::Outdated.to_string();
            return (self.advanced(index), Outcome::Rejected { index, error });
        }
        let (mut next, outcome) = match self.apply_checked(index, &proposal.changes) {
            Ok(next) => (next, Outcome::Applied(index)),
            Err(error) => (self.advanced(index), Outcome::Rejected { index, error: error.to_string() }),
        };
        if next.node(proposal.id.node).is_some() || next.is_forgotten(proposal.id.node) {
            next.outcomes.remember(proposal.id, outcome.clone());
        }
        (next, outcome)
    }

    /// The same topology after a log entry that holds no proposal.
    pub fn advanced(&self, index: LogIndex) -> Self {
        Self { applied: index.max(self.applied), ..self.clone() }
    }

    /// What became of a proposal, if it was applied and is still remembered.
    pub fn outcome(&self, id: ProposalId) -> Option<&Outcome> {
        self.outcomes.get(id)
    }

    fn apply_checked(&self, index: LogIndex, changes: &[TopologyChange]) -> Result<Self, Rejected> {
        self.check_revision(changes)?;
        changes.iter().try_for_each(|change| self.check_pair(change))?;
        self.check_search_indexes(changes)?;
        let next = self.apply_all(index, changes)?;
        next.check_layout()?;
        Ok(next)
    }

    pub(in crate::topology) fn apply_all(
        &self,
        index: LogIndex,
        changes: &[TopologyChange],
    ) -> Result<Self, Rejected> {
        if changes.len() > MAX_CHANGES {
            return Err(Rejected::TooManyChanges(MAX_CHANGES));
        }
        let mut draft = self.advanced(index);
        changes.iter().try_for_each(|change| draft.perform(index, change))?;
        draft.adopt_configured_options();
        draft.note_changes(self, index);
        draft.debug_assert_follows(self, index, changes);
        Ok(draft)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{OUTCOME_ENTRIES, OUTCOMES_PER_NODE};
    use super::*;
    use crate::topology::arbitrary::{alone, node_id};

    fn nothing(seq: u64) -> Proposal {
        Proposal { id: ProposalId { node: node_id(1), seq }, changes: Vec::new() }
    }

    #[test]
    fn a_late_copy_of_a_forgotten_proposal_is_refused_in_whatever_order_the_others_came() {
        let mut topology = alone();
        let last = OUTCOMES_PER_NODE as u64 + 20;
        // Two by two in the wrong order, and across the end of the numbers.
        let first = u64::MAX - 10;
        let numbers: Vec<_> = (0..=last).map(|number| first.wrapping_add(number ^ 1)).collect();
        for (seq, index) in numbers.iter().zip(2..) {
            topology = topology.apply_proposal(LogIndex(index), &nothing(*seq)).0;
        }
        for (seq, index) in numbers.iter().zip(2..) {
            let first_outcome = Outcome::Applied(LogIndex(index));
            let refused = Outcome::Rejected { index: LogIndex(500), error: Rejected::Outdated.to_string() };
            let (_, again) = topology.apply_proposal(LogIndex(500), &nothing(*seq));
            assert!(again == first_outcome || again == refused, "{seq} was applied again: {again:?}");
        }
        let (_, other_life) = topology.apply_proposal(LogIndex(500), &nothing(1 << 60));
        assert_eq!(other_life, Outcome::Applied(LogIndex(500)));
    }

    #[test]
    fn the_oldest_outcome_goes_first() {
        let count = OUTCOMES_PER_NODE as u64;
        let topology = (0..=count)
            .fold(alone(), |topology, seq| topology.apply_proposal(LogIndex(2 + seq), &nothing(seq)).0);
        assert_eq!(topology.outcome(nothing(0).id), None);
        assert_eq!(topology.outcome(nothing(1).id), Some(&Outcome::Applied(LogIndex(3))));
        assert_eq!(topology.outcome(nothing(count).id), Some(&Outcome::Applied(LogIndex(2 + count))));
    }

    #[test]
    fn old_outcomes_of_all_nodes_go() {
        let mut topology = alone().apply_proposal(LogIndex(2), &nothing(1)).0;
        topology = topology.apply_proposal(LogIndex(1 + OUTCOME_ENTRIES), &nothing(2)).0;
        assert!(topology.outcome(nothing(1).id).is_some());
        topology = topology.apply_proposal(LogIndex(2 + OUTCOME_ENTRIES), &nothing(3)).0;
        assert!(topology.outcome(nothing(1).id).is_none() && topology.outcome(nothing(2).id).is_some());
    }

    #[test]
    fn a_strangers_outcome_is_not_kept() {
        let proposal = Proposal { id: ProposalId { node: node_id(6), seq: 1 }, changes: Vec::new() };
        let (topology, outcome) = alone().apply_proposal(LogIndex(2), &proposal);
        assert_eq!((outcome, topology.outcome(proposal.id)), (Outcome::Applied(LogIndex(2)), None));
    }

    #[test]
    fn a_proposal_holds_only_so_many_changes() {
        let changes = vec![TopologyChange::AssignByRing; MAX_CHANGES + 1];
        let (topology, outcome) = alone().apply_proposal(LogIndex(2), &Proposal { changes, ..nothing(1) });
        let error = Rejected::TooManyChanges(MAX_CHANGES).to_string();
        assert_eq!(outcome, Outcome::Rejected { index: LogIndex(2), error });
        assert_eq!((topology.applied(), topology.changed()), (LogIndex(2), LogIndex(1)));
    }
}
