//! A proposal: changes that are applied together or not at all, once.
//!
//! A proposer that hears nothing proposes again under the same id; the entry may then stand in the log twice. The
//! topology therefore remembers the outcome of each member's last [`OUTCOMES_PER_NODE`] proposals, as long as they are
//! among the last [`OUTCOME_ENTRIES`] entries of the log, and answers a repetition with the first outcome. A process
//! draws its first number at random and counts from there, so that no two of its lives use the same; and it keeps fewer
//! than that many in flight, counted from the oldest. So a number that lies that far behind a remembered one was decided
//! long ago: an entry that comes so late (it waited in a stopped process, or in a network) is refused, not applied again.
//!
//! Invariants: outcomes are kept for members and remembered former members only; there are never more than
//! [`OUTCOME_ENTRIES`], so neither the memory nor what followers are sent grows with the cluster's age or size.

mod apply;

use std::collections::{BTreeMap, VecDeque};

use nuthatch_proto::ids::{LogIndex, NodeId};

pub use self::apply::Proposal;

/// How many outcomes are remembered for each node.
pub const OUTCOMES_PER_NODE: usize = 64;
/// For how many entries of the log an outcome is remembered.
pub(crate) const OUTCOME_ENTRIES: u64 = 4096;
/// Numbers closer than this belong to the same life of a process: nobody counts so far, and two random first numbers are
/// farther apart.
const NUMBERS_PER_LIFE: u64 = 1 << 32;
/// How many changes one proposal may hold.
pub(crate) const MAX_CHANGES: usize = 1024;

/// What tells a proposal from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId {
    /// Who proposes.
    pub node: NodeId,
    /// Never used twice by that node.
    pub seq: u64,
}

/// What became of a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// All changes were applied, at that index.
    Applied(LogIndex),
    /// None was.
    Rejected {
        /// The index at which that was decided.
        index: LogIndex,
        /// The error's text for the client, its code first.
        error: String,
    },
}

impl Outcome {
    /// The log index at which it was decided.
    pub fn index(&self) -> LogIndex {
        match self {
            Self::Applied(index) | Self::Rejected { index, .. } => *index,
        }
    }
}

/// The last outcomes of each node, oldest first.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Outcomes(pub(crate) BTreeMap<NodeId, VecDeque<(u64, Outcome)>>);

impl Outcomes {
    fn get(&self, id: ProposalId) -> Option<&Outcome> {
        self.0.get(&id.node)?.iter().find_map(|(seq, outcome)| (*seq == id.seq).then_some(outcome))
    }

    /// Whether the node has gone on so far that this number cannot be in flight any more.
    fn is_over(&self, id: ProposalId) -> bool {
        let behind = |(seq, _): &(u64, Outcome)| {
            (OUTCOMES_PER_NODE as u64..NUMBERS_PER_LIFE).contains(&seq.wrapping_sub(id.seq))
        };
        self.0.get(&id.node).is_some_and(|outcomes| outcomes.iter().any(behind))
    }

    fn remember(&mut self, id: ProposalId, outcome: Outcome) {
        let outcomes = self.0.entry(id.node).or_default();
        if outcomes.len() >= OUTCOMES_PER_NODE {
            // Those of an earlier life first, then the lowest number: proposals are not applied in the order of their
            // numbers, and what is forgotten must be what `is_over` refuses.
            let behind = |seq: u64| id.seq.wrapping_sub(seq);
            let earlier_life = |seq: u64| behind(seq).min(seq.wrapping_sub(id.seq)) >= NUMBERS_PER_LIFE;
            let lowest = outcomes.iter().enumerate().max_by_key(|(_, (seq, _))| {
                (earlier_life(*seq), behind(*seq).wrapping_add(NUMBERS_PER_LIFE))
            });
            let place = lowest.map_or(0, |(place, _)| place);
            outcomes.remove(place);
        }
        let horizon = outcome.index().0.saturating_sub(OUTCOME_ENTRIES);
        outcomes.push_back((id.seq, outcome));
        self.0.retain(|_, outcomes| {
            let old = outcomes.partition_point(|(_, outcome)| outcome.index().0 <= horizon);
            outcomes.drain(..old);
            !outcomes.is_empty()
        });
    }
}
