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
use nuthatch_proto::rpc::SlotPiece;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::Workers;

use crate::cluster::replication::walker::{Quota, SHARE_MAX, Walker};
use crate::effects::log::EffectLog;
use crate::sys::allocator;
use crate::sys::memory::Exempt;

/// How much more than its budget a batch reads for what was written ahead of the walk.
const MAKE_UP_MAX: u64 = 2 * 1024 * 1024;

/// How many slots a batch for an earlier release has at most, of which most may be empty.
const LEGACY_SLOTS_MAX: usize = 1024;

/// What is sent, in this order.
#[derive(Debug)]
pub(crate) enum Part {
    /// The next records of the log.
    Log(Bytes),
    /// Records that build slots.
    Records(Bytes),
    /// Keys for a replica of an earlier release.
    Legacy(SlotPiece),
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

    /// An earlier release takes a range only of empty slots.
    fn push_legacy(&mut self, slot: Slot, pieces: Vec<SlotPiece>) {
        self.paced += pieces.iter().map(|piece| piece.keys.len() as u64).sum::<u64>();
        self.parts.extend(pieces.into_iter().map(Part::Legacy));
        let follows_keys = matches!(self.parts[..], [.., Part::Legacy(_), _]);
        match self.parts.last_mut() {
            Some(Part::Copied(_, last)) if !follows_keys && last.number() + 1 == slot.number() => {
                *last = slot
            }
            Some(_) | None => self.parts.push(Part::Copied(slot, slot)),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Copier {
    walker: Walker,
    /// The replica may be of a release that takes slots only whole.
    is_legacy: bool,
    /// The copy does not end before this offset.
    pub(super) must_reach: Option<ReplicationOffset>,
}

impl Copier {
    /// For a replica that has the log up to `cursor`. Each worker may have one slot in progress.
    pub(crate) fn new(
        slots: Vec<Slot>,
        cursor: ReplicationOffset,
        is_legacy: bool,
        workers: Workers,
    ) -> Self {
        Self { walker: Walker::new(slots, cursor, workers), is_legacy, must_reach: None }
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
        if self.is_legacy {
            self.export(engine, log, budget.min(SHARE_MAX), &mut batch)?;
            return Ok(batch);
        }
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

    /// Reads slots whole, each under its lock.
    fn export(
        &mut self,
        engine: &Engine,
        log: &EffectLog,
        budget: u64,
        batch: &mut Batch,
    ) -> Result<(), AbortReason> {
        let _growth = allocator::exempt_growth();
        let seat = engine.seat();
        for _ in 0..LEGACY_SLOTS_MAX {
            if batch.paced >= budget {
                break;
            }
            let Some(slot) = self.walker.take_pending() else { break };
            let mut pieces = Vec::new();
            let take = |db, keys: Vec<u8>| {
                pieces.push(SlotPiece {
                    slot: slot.number().into(),
                    database: u32::try_from(db).unwrap_or(u32::MAX),
                    keys: Exempt::new(keys.capacity()).attach_to(keys),
                });
            };
            let at = {
                let _staging = log.staging.lock();
                let _guard = seat.turn();
                engine.export_slot(slot, usize::MAX, || log.end(), take)
            };
            self.follow(log, at.ok_or(AbortReason::FellBehind)?, batch)?;
            batch.push_legacy(slot, pieces);
        }
        Ok(())
    }
}
