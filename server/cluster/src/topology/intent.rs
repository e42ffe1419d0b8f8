//! The order of drains and removals. `crate::intent` plans them.
//!
//! A proposal that depends on them also raises their revision by one, and is refused if another has done so first.

use super::{Rejected, Topology};
use crate::topology::{Property, TopologyChange, property};

impl Topology {
    pub(crate) fn next_revision(&self) -> TopologyChange {
        Property::IntentRevision(property::intent_revision(self).wrapping_add(1)).into()
    }

    pub(super) fn check_revision(&self, changes: &[TopologyChange]) -> Result<(), Rejected> {
        let is_stale =
            |change: &TopologyChange| change.sets_intent_revision() && *change != self.next_revision();
        if changes.iter().any(is_stale) { Err(Rejected::IntentChanged) } else { Ok(()) }
    }
}
