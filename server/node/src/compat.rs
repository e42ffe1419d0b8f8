//! Released functions that take released types. They convert, and call the current code.

use nuthatch_cluster::topology::TopologyChange;
use nuthatch_proto::ids::{LogIndex, NodeId};
use nuthatch_proto::slot::Slot;

use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::propose::{GiveError, ProposeError};

impl MetadataHandle {
    /// Makes these changes, all or none; afterwards they are applied on this node.
    ///
    /// # Errors
    /// If the topology's rules refuse them, or nothing was heard in time. The text is the client's error.
    pub async fn propose(&self, changes: Vec<TopologyChange>) -> Result<LogIndex, ProposeError> {
        self.commit(changes.into_iter().map(Into::into).collect()).await
    }

    /// Moves a slot without keys to another node's shard; afterwards that is applied on this node, its present owner.
    /// `also` is made in the same entry.
    ///
    /// # Errors
    /// If the slot has keys, or as [`MetadataHandle::propose`].
    pub async fn give_slot(
        &self,
        slot: Slot,
        to: NodeId,
        also: Option<TopologyChange>,
    ) -> Result<(), GiveError> {
        self.give_empty_slot(slot, to, also.map(Into::into)).await
    }
}
