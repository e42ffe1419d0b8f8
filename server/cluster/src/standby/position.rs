//! Positions in the log of any shard of either cluster.

use nuthatch_proto::ids::ShardId;

use super::messages::EpochEntry;
pub use super::messages::{Lineage, Position};
use crate::replication::position::{EpochStart, History, Log};

/// A shard's random ID in 64 bits (FNV-1a). Stored checkpoints depend on this function.
pub fn shard_key(shard: ShardId) -> u64 {
    shard
        .0
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

impl Position {
    /// Whether both are in one epoch, and this one is no later.
    pub(super) fn precedes(self, other: Self) -> bool {
        (self.shard, self.history, self.epoch) == (other.shard, other.history, other.epoch)
            && is_same_run(self.run_id, other.run_id)
            && self.offset <= other.offset
    }
}

fn is_same_run(one: u64, other: u64) -> bool {
    one == other || one == 0 || other == 0
}

fn entry(start: &EpochStart) -> EpochEntry {
    EpochEntry { epoch: start.epoch.0, start: start.start.0, run_id: 0 }
}

impl Lineage {
    /// That of a log with these epochs.
    pub fn new(shard: ShardId, history: History, epochs: &[EpochStart]) -> Self {
        Self { shard: shard_key(shard), history: history.0.0, epochs: epochs.iter().map(entry).collect() }
    }

    /// Adds the epochs of the disk copy that this log continues. A primary without replicas forgets them, because it may
    /// not have logged its writes; one with a standby has.
    pub fn continue_from(&mut self, loaded: &Log) {
        let continues = self
            .epochs
            .first()
            .zip(loaded.position())
            .is_some_and(|(first, last)| first.epoch > last.epoch.0 && first.start == last.offset.0);
        if continues && loaded.history().is_some_and(|history| history.0.0 == self.history) {
            self.epochs.splice(..0, loaded.epochs().iter().map(entry));
        }
    }

    /// The position of an offset. Later epochs do not change it.
    pub fn position(&self, offset: u64) -> Position {
        let entry = self.epochs.iter().rfind(|entry| entry.start < offset).or(self.epochs.first());
        Position {
            shard: self.shard,
            history: self.history,
            epoch: entry.map_or(0, |entry| entry.epoch),
            offset,
            run_id: entry.map_or(0, |entry| entry.run_id),
        }
    }

    pub(super) fn last_epoch(&self) -> u64 {
        self.epochs.last().map_or(0, |entry| entry.epoch)
    }

    /// Whether the position is a prefix of this log, which ends at `end`.
    pub fn contains(&self, position: Position, end: u64) -> bool {
        let mut epochs = self.epochs.iter();
        (position.shard, position.history) == (self.shard, self.history)
            && epochs.any(|entry| entry.epoch == position.epoch && is_same_run(entry.run_id, position.run_id))
            && position.offset <= epochs.next().map_or(end, |next| next.start.min(end))
    }

    /// Where the epoch ends that continues from `offset`, if it has ended.
    pub fn epoch_end(&self, offset: u64) -> Option<u64> {
        self.epochs.iter().map(|entry| entry.start).find(|start| *start > offset)
    }
}
