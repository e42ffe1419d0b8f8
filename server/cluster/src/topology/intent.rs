//! The order of drains and removals, from cluster version 4 on. `crate::intent` plans them.
//!
//! A proposal that depends on them also raises their revision by one, and is refused if another has done so first.

use super::Topology;
use super::rejected::Refusal;
use crate::topology::{Property, TopologyChange, property};

/// The error for a proposal that another drain or removal has overtaken.
pub const CONFLICT: &str = "TRYAGAIN Another drain or removal changed the cluster at the same time";

impl Topology {
    pub(crate) fn next_revision(&self) -> TopologyChange {
        Property::IntentRevision(property::intent_revision(self).wrapping_add(1)).into()
    }

    pub(super) fn check_revision(&self, changes: &[TopologyChange]) -> Result<(), Refusal> {
        let is_stale =
            |change: &TopologyChange| change.sets_intent_revision() && *change != self.next_revision();
        if changes.iter().any(is_stale) { Err(Refusal::IntentChanged) } else { Ok(()) }
    }
}
