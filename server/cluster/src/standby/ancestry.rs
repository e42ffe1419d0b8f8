//! Whether a source's slot descends from a standby's copy, so that replacing the copy loses nothing.
//!
//! A standby gets only committed records, which no failover takes back. If the source's log lacks the position of a copy,
//! the source has therefore gone back in time, and the copy may be the last one of some writes.
//!
//! The position may be in the log of a former owner, or in an epoch that the shard's label has dropped. So a shard keeps
//! an [`Ancestry`] with its checkpoints: each primary adds its own log, and a migration passes all logs on. Being part of
//! the data, it goes back in time with the keys.

use super::Primary;
use super::checkpoint::Checkpoint;
use super::frame::Origin;
use super::messages::Ancestor;
pub use super::messages::Ancestry;
use super::position::{Lineage, Position};
use crate::replication::position::EPOCHS_MAX;

/// Bounds the size of a note. Beyond so many epochs in all, the logs that changed least recently are dropped.
pub(super) const TOTAL_EPOCHS_MAX: usize = 2048;

impl Ancestry {
    pub(super) fn is_empty(&self) -> bool {
        self.logs.is_empty()
    }

    fn find(&self, shard: u64, history: u64) -> Option<&Ancestor> {
        self.logs.iter().find(|log| (log.lineage.shard, log.lineage.history) == (shard, history))
    }

    pub(crate) fn has(&self, lineage: &Lineage) -> bool {
        self.logs.iter().any(|log| log.lineage == *lineage)
    }

    /// Adds a log, unless a later state of it is known.
    pub(crate) fn insert(&mut self, lineage: &Lineage, end: u64) {
        let known = self.find(lineage.shard, lineage.history);
        if known.is_some_and(|known| (known.lineage.last_epoch(), known.end) > (lineage.last_epoch(), end)) {
            return;
        }
        self.logs.retain(|log| (log.lineage.shard, log.lineage.history) != (lineage.shard, lineage.history));
        self.logs.push(Ancestor { lineage: lineage.clone(), end });
        while self.logs.iter().map(|log| log.lineage.epochs.len().max(1)).sum::<usize>() > TOTAL_EPOCHS_MAX {
            self.logs.remove(0);
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        other.logs.iter().take(TOTAL_EPOCHS_MAX).for_each(|log| self.insert(&log.lineage, log.end));
    }

    /// Adds the stored epochs and run IDs to a primary's own lineage, whose last epoch gets `run_id`.
    pub fn complete(&self, lineage: &mut Lineage, run_id: u64) {
        let stored = self.find(lineage.shard, lineage.history).map_or(&[][..], |log| &log.lineage.epochs);
        let index_of = |epoch| stored.iter().position(|entry| entry.epoch == epoch);
        for entry in &mut lineage.epochs {
            entry.run_id = index_of(entry.epoch).map_or(0, |index| stored[index].run_id);
        }
        // Without a common epoch, nothing says where the last stored one ended.
        let earlier = lineage.epochs.first().and_then(|first| index_of(first.epoch)).unwrap_or(0);
        lineage.epochs.splice(..0, stored[..earlier].iter().copied());
        lineage.epochs.drain(..lineage.epochs.len().saturating_sub(2 * EPOCHS_MAX));
        if let Some(last) = lineage.epochs.last_mut() {
            last.run_id = run_id;
        }
    }

    /// Whether a slot whose checkpoint is `own` descends from a copy of that origin; `None` without evidence.
    pub(super) fn descends(&self, own: Checkpoint, origin: Origin, primary: &dyn Primary) -> Option<bool> {
        match origin.position {
            Some(position) => self.includes(position, own, primary),
            // The copy was the original until a switchover, which this slot must have caught up with.
            None => (own.generation != 0)
                .then_some(own.generation == origin.generation && own.demotion >= origin.demotion.max(1)),
        }
    }

    fn includes(&self, position: Position, own: Checkpoint, primary: &dyn Primary) -> Option<bool> {
        let lineage = primary.lineage();
        if (position.shard, position.history) == (lineage.shard, lineage.history) {
            return Some(lineage.contains(position, primary.end()));
        }
        let log = self.find(position.shard, position.history);
        if own.source.is_some_and(|source| position.precedes(source))
            || log.is_some_and(|log| log.lineage.contains(position, log.end))
        {
            return Some(true);
        }
        let is_dropped = log.is_some_and(|log| log.lineage.last_epoch() > position.epoch);
        (is_dropped || position.shard == lineage.shard).then_some(false)
    }
}
