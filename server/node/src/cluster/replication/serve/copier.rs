//! Reads the slots that a replica lacks, on a thread that may wait for their locks.
//!
//! Each slot is read in short pieces by the engine's walk, as in a migration. The log is passed on whole, but the replica applies
//! its records only to slots that it has. Those for the slot in progress come once more from the walk, cut to what was sent of it.
//!
//! Invariant: a slot is declared copied behind all its records, and exactly where the log ended when the last of them was made.

use std::collections::VecDeque;

use bytes::Bytes;
use nuthatch_engine::{Engine, Seat, Walk};
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::internal::rpc::SlotPiece;
use nuthatch_proto::slot::Slot;

use crate::effects::log::{EffectLog, Found};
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

/// The log no longer has what the replica needs.
#[derive(Debug)]
pub(crate) struct FellBehind;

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

/// A batch in the making.
struct Reading<'a> {
    log: &'a EffectLog,
    cursor: &'a mut ReplicationOffset,
    batch: Batch,
}

impl Reading<'_> {
    /// Passes the log on up to `to`.
    fn follow(
        &mut self,
        mut walk: Option<&mut Walk>,
        to: ReplicationOffset,
        out: &mut Vec<u8>,
    ) -> Result<(), FellBehind> {
        while *self.cursor < to {
            let Found::Records(mut records) = self.log.read(*self.cursor) else { return Err(FellBehind) };
            records.truncate(usize::try_from(to.0 - self.cursor.0).unwrap_or(usize::MAX));
            if self.batch.whole.is_some() {
                self.batch.flush(out);
            }
            if walk.as_mut().is_some_and(|walk| walk.pass(&records, out) != Ok(records.len())) {
                return Err(FellBehind);
            }
            self.cursor.0 += records.len() as u64;
            self.batch.parts.push(Part::Log(records));
        }
        Ok(())
    }

    /// Reads a slot whole, under its lock.
    fn export(&mut self, engine: &Engine, seat: &Seat, slot: Slot) -> Result<(), FellBehind> {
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
            let (_apart, _turn) = (self.log.staging.lock(), seat.turn());
            engine.export_slot(slot, usize::MAX, || self.log.end(), take)
        };
        self.follow(None, at.ok_or(FellBehind)?, none)?;
        if pieces.is_empty() {
            self.batch.note_whole(slot, none);
            return Ok(());
        }
        self.batch.flush(none);
        self.batch.paced += pieces.iter().map(|piece| piece.keys.len() as u64).sum::<u64>();
        self.batch.parts.extend(pieces.into_iter().map(Part::Legacy).chain([Part::Copied(slot, slot)]));
        Ok(())
    }

    /// Reads the next piece; how many bytes it has. `None` while a slow command has the slot.
    fn piece(
        &mut self,
        engine: &Engine,
        seat: &Seat,
        walk: &mut Walk,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, FellBehind> {
        let (log, mut had_lock) = (self.log, false);
        let bytes = {
            let (_apart, _turn) = (log.staging.lock(), seat.turn());
            engine.walk_on(
                walk,
                out,
                || log.end(),
                |walk, at, out| {
                    had_lock = true;
                    self.follow(Some(walk), at, out)
                },
            )?
        };
        walk.end_piece(out);
        Ok(had_lock.then_some(bytes))
    }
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
    pub(crate) fn read(
        &mut self,
        engine: &Engine,
        log: &EffectLog,
        budget: u64,
    ) -> Result<Batch, FellBehind> {
        let _growth = allocator::exempt_growth();
        let mut reading = Reading { log, cursor: &mut self.cursor, batch: Batch::default() };
        let (seat, mut records, mut made_up) = (engine.seat(), Vec::new(), 0);
        for _ in 0..PIECES_MAX {
            // Little is to be left for when the slot is locked.
            reading.follow(self.walk.as_mut(), log.end(), &mut records)?;
            if self.walk.take_if(|walk| walk.is_whole()).is_some()
                && let Some(slot) = self.slots.pop_front()
            {
                reading.batch.note_whole(slot, &mut records);
            }
            let has_budget = reading.batch.paced < budget;
            let owes = made_up < MAKE_UP_MAX && self.walk.as_ref().is_some_and(|walk| walk.owed() > 0);
            let Some(&slot) = self.slots.front().filter(|_| has_budget || owes) else { break };
            if self.is_legacy {
                reading.export(engine, &seat, slot)?;
                self.slots.pop_front();
                continue;
            }
            let walk = self.walk.get_or_insert_with(|| engine.walk([slot]));
            let Some(bytes) = reading.piece(engine, &seat, walk, &mut records)? else { break };
            if owes {
                walk.make_up(bytes);
                made_up += bytes;
            } else {
                reading.batch.paced += bytes;
            }
        }
        reading.batch.flush(&mut records);
        Ok(reading.batch)
    }
}
