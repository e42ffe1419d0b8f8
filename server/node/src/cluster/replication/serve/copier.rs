//! Reads the slots that a replica lacks, on a thread that may wait for their locks.
//!
//! Each slot is read in short pieces by a [`Walker`], as in a migration. The log is passed on whole, but the replica applies
//! its records only to slots that it has. Those for the slot in progress come once more from the walk, cut to what was sent of it.
//!
//! Invariant: a slot is declared copied behind all its records, and exactly where the log ended when the last of them was made.

use std::collections::VecDeque;

use bytes::Bytes;
use nuthatch_cluster::topology::AbortReason;
use nuthatch_engine::{Engine, Seat, Walk};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::internal::rpc::SlotPiece;
use nuthatch_proto::slot::Slot;

use crate::cluster::replication::walker::{Observer, Stop, Walker};
use crate::effects::log::EffectLog;
use crate::sys::allocator;
use crate::sys::memory::Exempt;

/// How much more than its budget a batch reads for what was written ahead of the walk.
const MAKE_UP_MAX: u64 = 2 * 1024 * 1024;

/// How many pieces a batch has at most, of which most may be empty slots.
const PIECES_MAX: usize = 1024;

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
    /// Slots that are whole and not yet in `parts`.
    whole: Option<(Slot, Slot)>,
}

impl Batch {
    fn flush(&mut self, records: &mut Vec<u8>) {
        if !records.is_empty() {
            self.parts
                .push(Part::Records(Exempt::new(records.capacity()).attach_to(std::mem::take(records))));
        }
        self.parts.extend(self.whole.take().map(|(first, last)| Part::Copied(first, last)));
    }

    fn note_whole(&mut self, slot: Slot, records: &mut Vec<u8>) {
        if self.whole.is_some_and(|(_, last)| last.number() + 1 != slot.number()) {
            self.flush(records);
        }
        self.whole = Some((self.whole.map_or(slot, |(first, _)| first), slot));
    }
}

impl Observer for Batch {
    fn before_chunk(&mut self, records: &Bytes, out: &mut Vec<u8>) -> Result<(), Stop> {
        if self.whole.is_some() {
            self.flush(out);
        }
        self.parts.push(Part::Log(records.clone()));
        Ok(())
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Copier {
    /// The first is in progress.
    slots: VecDeque<Slot>,
    walk: Option<Walk>,
    /// Up to where the log has been passed on.
    cursor: ReplicationOffset,
    /// The replica may be of a release that takes slots only whole.
    is_legacy: bool,
    /// The copy does not end before this offset.
    pub(super) must_reach: Option<ReplicationOffset>,
}

/// Reads a slot whole, under its lock.
fn export(walker: &mut Walker<'_, Batch>, engine: &Engine, seat: &Seat, slot: Slot) -> Result<(), Stop> {
    let (mut pieces, none) = (Vec::new(), &mut Vec::new());
    let take = |db, keys: Vec<u8>| {
        let database = u32::try_from(db).unwrap_or(u32::MAX);
        pieces.push(SlotPiece {
            slot: slot.number().into(),
            database,
            keys: Exempt::new(keys.capacity()).attach_to(keys),
        });
    };
    let at = {
        let (_apart, _turn) = (walker.log.staging.lock(), seat.turn());
        engine.export_slot(slot, usize::MAX, || walker.log.end(), take)
    };
    walker.catch_up(None, at.ok_or(Stop::Failed(AbortReason::FellBehind))?, none)?;
    let batch = &mut walker.observer;
    if pieces.is_empty() {
        batch.note_whole(slot, none);
        return Ok(());
    }
    batch.flush(none);
    batch.paced += pieces.iter().map(|piece| piece.keys.len() as u64).sum::<u64>();
    batch.parts.extend(pieces.into_iter().map(Part::Legacy).chain([Part::Copied(slot, slot)]));
    Ok(())
}

impl Copier {
    /// For a replica that has the log up to `cursor`.
    pub(crate) fn new(slots: Vec<Slot>, cursor: ReplicationOffset, is_legacy: bool) -> Self {
        Self { slots: slots.into(), walk: None, cursor, is_legacy, must_reach: None }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.slots.is_empty() && Some(self.cursor) >= self.must_reach
    }

    pub(crate) fn cursor(&self) -> ReplicationOffset {
        self.cursor
    }

    /// The slot of which a part has been read.
    pub(crate) fn in_progress(&self) -> Option<Slot> {
        self.walk.as_ref().and(self.slots.front().copied())
    }

    /// Reads the log to its end, and about `budget` bytes of slots. A value that grows ahead of the walk is read beyond the
    /// budget, or the walk might never reach its end.
    pub(crate) fn read(&mut self, engine: &Engine, log: &EffectLog, budget: u64) -> Result<Batch, Stop> {
        let _growth = allocator::exempt_growth();
        let mut walker = Walker { log, cursor: &mut self.cursor, observer: Batch::default() };
        let (seat, mut records, mut made_up) = (engine.seat(), Vec::new(), 0);
        for _ in 0..PIECES_MAX {
            walker.catch_up(self.walk.as_mut(), log.end(), &mut records)?;
            if self.walk.take_if(|walk| walk.is_whole()).is_some()
                && let Some(slot) = self.slots.pop_front()
            {
                walker.observer.note_whole(slot, &mut records);
            }
            let has_budget = walker.observer.paced < budget;
            let owes = made_up < MAKE_UP_MAX && self.walk.as_ref().is_some_and(|walk| walk.owed() > 0);
            let Some(&slot) = self.slots.front().filter(|_| has_budget || owes) else { break };
            if self.is_legacy {
                export(&mut walker, engine, &seat, slot)?;
                self.slots.pop_front();
                continue;
            }
            let walk = self.walk.get_or_insert_with(|| engine.walk([slot]));
            let piece = {
                let _staging = log.staging.lock();
                let _guard = seat.turn();
                walker.piece(engine, walk, &mut records)?
            };
            walk.end_piece(&mut records);
            let Some(bytes) = piece else { break };
            if owes {
                walk.make_up(bytes);
                made_up += bytes;
            } else {
                walker.observer.paced += bytes;
            }
        }
        walker.observer.flush(&mut records);
        Ok(walker.observer)
    }
}
