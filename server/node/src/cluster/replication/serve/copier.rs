//! Reads the slots that a replica lacks, on a thread that may wait for their locks.
//!
//! The slots are read in rounds by a [`Walker`], as in a migration. The log is passed on whole, but the replica applies its
//! records only to slots that it has. Those for the slots in progress come once more from the walker, cut to what was sent of them.
//!
//! Invariant: a slot is declared copied behind all its records, and exactly at the offset up to which they include the log.

use bytes::Bytes;
use nuthatch_cluster::topology::{AbortReason, SlotRange};
use nuthatch_engine::Engine;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Workers;

use crate::cluster::replication::walker::{Quota, Walker};
use crate::effects::log::EffectLog;

/// How much more than its budget a batch reads for what was written ahead of the walk.
const MAKE_UP_MAX: u64 = 2 * 1024 * 1024;

/// What is sent, in this order.
#[derive(Debug)]
pub(crate) enum Part {
    /// The next records of the log.
    Log(Bytes),
    /// Records that build slots.
    Records(Bytes),
    /// The slots from the first to the second are whole.
    Copied(Slot, Slot),
}

/// What one call has read.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) parts: Vec<Part>,
    /// How many bytes of keys count towards the rate.
    pub(crate) paced: u64,
}

impl Batch {
    fn push_records(&mut self, records: Bytes) {
        if !records.is_empty() {
            self.parts.push(Part::Records(records));
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Copier {
    walker: Walker,
    /// The copy does not end before this offset.
    pub(super) must_reach: Option<ReplicationOffset>,
}

impl Copier {
    /// For a replica that has the log up to `cursor`. Each worker may have one slot in progress.
    pub(crate) fn new(slots: Vec<Slot>, cursor: ReplicationOffset, workers: Workers) -> Self {
        Self { walker: Walker::new(slots, cursor, workers), must_reach: None }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.walker.is_done() && Some(self.cursor()) >= self.must_reach
    }

    /// Up to where the log has been passed on.
    pub(crate) fn cursor(&self) -> ReplicationOffset {
        self.walker.cursor
    }

    /// A slot of which a part has been read.
    pub(crate) fn in_progress(&self) -> Option<Slot> {
        self.walker.in_progress().next()
    }

    /// Reads the log to its end, and at most about `budget` bytes of slots. A value that grows ahead of the walk is read beyond
    /// the budget, or the walk might never reach its end.
    pub(crate) fn read(
        &mut self,
        engine: &Engine,
        log: &EffectLog,
        budget: u64,
    ) -> Result<Batch, AbortReason> {
        let mut batch = Batch::default();
        self.follow(log, log.end(), &mut batch)?;
        let round = self.walker.read(engine, log, Quota { paced: budget, owed: MAKE_UP_MAX })?;
        batch.paced = round.paced;
        for records in round.records {
            batch.push_records(records);
        }
        self.follow(log, log.end(), &mut batch)?;
        let copied = SlotRange::collapse(self.walker.take_copied());
        batch.parts.extend(copied.iter().map(|range| Part::Copied(range.first(), range.last())));
        Ok(batch)
    }

    fn follow(
        &mut self,
        log: &EffectLog,
        to: ReplicationOffset,
        batch: &mut Batch,
    ) -> Result<(), AbortReason> {
        let records = self.walker.follow(log, to, u64::MAX, |chunk| batch.parts.push(Part::Log(chunk)))?;
        batch.push_records(records);
        Ok(())
    }
}
