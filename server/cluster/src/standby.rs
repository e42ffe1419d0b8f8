//! Replication to a standby cluster, slot by slot.
//!
//! Each cluster agrees on its own role in the [`pair`]. Each standby primary runs a [`receiver`], which asks the active
//! primaries for its slots. They run one [`sender`] per link.
//!
//! Everything rests on the [`checkpoint`]: *at this offset of this log, the slot had the same keys as at that position of
//! another log*. A standby logs one with each batch, and a migration's target gets one from its source. Positions are only
//! ever matched exactly, so a stale topology on either side can cost a copy of a slot, but cannot corrupt it.
//!
//! A complete copy is replaced only by a slot that descends from it (`ancestry`), or on an operator's command.

pub mod ancestry;
pub mod checkpoint;
pub mod frame;
pub mod history;
#[expect(missing_docs, reason = "generated code: the schema documents the fields that need it")]
mod messages;
pub mod pair;
pub mod position;
pub mod receiver;
pub mod refusal;
pub mod sender;
pub mod slots;
#[cfg(test)]
mod tests;

use nuthatch_proto::slot::Slot;

use self::ancestry::Ancestry;
use self::checkpoint::Checkpoint;
use self::position::Lineage;

/// What the machines need to know about the primary that runs them.
pub trait Primary {
    /// Whether it owns the slot and the slot's gate is open.
    fn serves(&self, slot: Slot) -> bool;
    /// Whether the slot has keys here.
    fn has_keys(&self, slot: Slot) -> bool;
    /// An offset behind which the log has no record of the slot.
    fn written(&self, slot: Slot) -> u64;
    /// The slot's last checkpoint.
    fn checkpoint(&self, slot: Slot) -> Checkpoint;
    /// The identity of its log.
    fn lineage(&self) -> &Lineage;
    /// Where that log ends.
    fn end(&self) -> u64;
    /// The logs that its data came from, if the shard stores them.
    fn ancestry(&self) -> Option<Ancestry> {
        None
    }
}
