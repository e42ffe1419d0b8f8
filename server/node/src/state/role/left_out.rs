//! The keys that an importing primary leaves to other shards, and whether those shards take them.
//!
//! A shard takes them if it imports from the same address, or the same history. It may begin later and stop earlier.

use std::collections::BTreeMap;

use nuthatch_cluster::topology::{Topology, property};
use nuthatch_proto::ids::ShardId;
use nuthatch_proto::slot::{Slot, SlotSet};

/// The source has keys that no shard takes.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the source has keys in slot {0}, whose shard does not import from it; give each shard the slots of its source, or use \
     nuthatch backup and restore"
)]
pub(crate) struct Untaken(Slot);

/// Whether a shard that imports nothing may still begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Idle {
    MayBegin,
    TakesNothing,
}

#[derive(Debug, Default)]
pub(crate) struct LeftOut {
    /// The slots of those keys, since the last full resync.
    pub(crate) slots: SlotSet,
    /// The shards that were seen to have this source, with their address of it. A failover there changes the replication ID
    /// in one shard after the other.
    partners: BTreeMap<ShardId, (String, u16)>,
}

impl LeftOut {
    pub(crate) fn new(slots: SlotSet) -> Self {
        Self { slots, partners: BTreeMap::new() }
    }
    /// Checks the import of the shard `own`.
    pub(crate) fn check(&mut self, topology: &Topology, own: ShardId, idle: Idle) -> Result<(), Untaken> {
        let source = |shard| property::import_source(topology, shard);
        let replid = |shard| property::imported_replid(topology, shard);
        for shard in topology.shards().iter().map(|shard| shard.id) {
            let Some(address) = source(shard) else { continue };
            let has_same_history = replid(own).is_some() && replid(shard) == replid(own);
            if has_same_history || source(own).as_ref() == Some(&address) {
                self.partners.insert(shard, address);
            } else if self.partners.get(&shard) != Some(&address) {
                self.partners.remove(&shard);
            }
        }
        let may_take = |shard| {
            let may_begin = idle == Idle::MayBegin && (replid(own).is_none() || replid(shard).is_none());
            self.partners.contains_key(&shard) || may_begin
        };
        let takers =
            Vec::from_iter(topology.shards().iter().map(|shard| shard.id).filter(|&shard| may_take(shard)));
        for slot in Slot::all().filter(|&slot| self.slots.contains(slot)) {
            let is_taken =
                topology.owner(slot).map_or(idle == Idle::MayBegin, |shard| takers.contains(&shard.id));
            if !is_taken {
                return Err(Untaken(slot));
            }
        }
        Ok(())
    }
}
