//! The methods of public types that take current changes.

use nuthatch_proto::ids::LogIndex;

use super::{Proposal, TopologyChange};
use crate::metadata::{Machine, ProposeError};
use crate::topology::{Rejected, Topology};

#[doc(hidden)]
impl Topology {
    /// The topology after the change at that log index, or why it is refused.
    pub fn apply_change(&self, index: LogIndex, change: &TopologyChange) -> Result<Self, Rejected> {
        let mut draft = self.advanced(index);
        draft.perform(index, change)?;
        draft.note_changes(self, index);
        draft.debug_assert_follows(self, index, std::slice::from_ref(change));
        Ok(draft)
    }

    /// What each change would come to if those before it that can be applied were. Nothing is changed: this is how a
    /// transaction learns which of its commands fail, as Redis lets commands of EXEC fail one by one.
    pub fn rehearse_changes<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a TopologyChange>,
    ) -> Vec<Result<(), Rejected>> {
        // All of them would be one entry, the next: new lives and migrations are called by its index.
        let index = LogIndex(self.applied().0 + 1);
        let mut draft = self.clone();
        let mut outcome = |change| {
            draft = draft.apply_change(index, change)?;
            Ok(())
        };
        changes.into_iter().map(&mut outcome).collect()
    }

    /// Whether the change is already as good as made: applying it succeeds and alters nothing.
    pub fn satisfies_change(&self, change: &TopologyChange) -> bool {
        // redis-cli asks every node for every slot that it moves, and a copy of the topology is large then.
        if let TopologyChange::SetSlotNode { slot, node, .. } = *change {
            return self
                .shard_for_slots(node)
                .is_ok_and(|shard| self.owner(slot).is_some_and(|owner| owner.id == shard));
        }
        let mut draft = self.clone();
        draft.perform(self.applied(), change).is_ok() && draft.looks_like(self)
    }

    /// Rejects a change that belongs to a later version.
    pub fn check_min_version(&self, change: &TopologyChange) -> Result<(), Rejected> {
        let (needed, current) = (change.min_version(), self.version());
        if needed <= current { Ok(()) } else { Err(Rejected::VersionTooLow { needed, current }) }
    }
}

#[doc(hidden)]
impl Machine {
    /// Puts a proposal into the log, as [`Self::propose`] describes.
    pub fn submit(&mut self, proposal: &Proposal) -> Result<(), ProposeError> {
        self.append_proposal(proposal)
    }
}
