//! Replays one log segment, partitioned by slot.
//!
//! Records apply as strictly as on a replica: one that does not fit the data is reported as damage.

use std::io::{Read, Seek};
use std::ops::Range;

use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::record::{Group, LIBRARY_SLOT, Record};
use nuthatch_engine::{Divergence, Unapplied};

use super::rounds::{self, TASK_LEN, Task};
use super::{Loader, set_definitions};
use crate::Position;
use crate::error::Problem;
use crate::frame::FrameReader;

/// A longer record is applied where it was read, so that no copies of it queue up.
const QUEUED_RECORD_MAX: usize = 512 * 1024;

/// How many records are applied between two pauses. Their length does not count, because a short one can make a long string.
const RECORDS_PER_STEP: usize = 32;

/// Neighbouring slots share cache lines and an expiry wheel, so they go to the same worker.
const SLOTS_PER_RUN: usize = 256;

/// The records for one worker.
#[derive(Default)]
struct Partition {
    records: Vec<u8>,
    /// For error messages: where in `records` each frame starts, and its offset in the file.
    frames: Vec<(usize, u64)>,
    count: usize,
    /// Where in `records` each full step ends.
    steps: Vec<usize>,
}

impl Task for Partition {
    fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl Partition {
    fn clear(&mut self) {
        self.records.clear();
        self.frames.clear();
        self.count = 0;
        self.steps.clear();
    }

    fn push(&mut self, record: &[u8], frame_at: u64) {
        if self.frames.last().is_none_or(|(_, at)| *at != frame_at) {
            self.frames.push((self.records.len(), frame_at));
        }
        self.records.reserve_exact(TASK_LEN - self.records.len());
        self.records.extend_from_slice(record);
        self.count += 1;
        if self.count.is_multiple_of(RECORDS_PER_STEP) {
            self.steps.push(self.records.len());
        }
    }

    fn apply(&self, loader: &Loader<'_>) -> Result<(), Problem> {
        let mut start = 0;
        for end in self.steps.iter().copied().chain([self.records.len()]) {
            loader.apply(&self.records[start..end], |at| self.frame_at(start + at))?;
            start = end;
        }
        Ok(())
    }

    fn frame_at(&self, at: usize) -> u64 {
        self.frames.iter().rfind(|(start, _)| *start <= at).map_or(0, |(_, offset)| *offset)
    }
}

/// Adds records to a round, and returns how many bytes of them must wait for a later one. `is_idle` says that no round is running.
fn partition(
    mut records: &[u8],
    frame_at: u64,
    partitions: &mut [Partition],
    libraries: &mut Libraries,
    loader: &Loader<'_>,
    is_idle: bool,
) -> Result<usize, Problem> {
    while !records.is_empty() {
        let record = Record::slot_of(records).map_err(|error| Problem::damaged(frame_at, error))?;
        let (slot, len) = record.ok_or_else(|| Problem::damaged(frame_at, "incomplete record"))?;
        // A frame holds whole groups, and no client reads during the load.
        if Group::read(records).map_err(|error| Problem::damaged(frame_at, error))?.is_some() {
            records = &records[len..];
            continue;
        }
        if slot == LIBRARY_SLOT
            && let Some((name, code)) =
                Record::library(records).map_err(|error| Problem::damaged(frame_at, error))?
        {
            libraries.set(name, code.map(Into::into));
            records = &records[len..];
            continue;
        }
        if slot == LIBRARY_SLOT
            && let Some(bytes) =
                Record::indexes(records).map_err(|error| Problem::damaged(frame_at, error))?
        {
            set_definitions(loader.engine, bytes, frame_at)?;
            records = &records[len..];
            continue;
        }
        let worker = slot.index() / SLOTS_PER_RUN % partitions.len();
        if len > QUEUED_RECORD_MAX || Record::destination(records).is_some() {
            // Earlier records of other slots come first too: they may free the memory that this one needs, or change its destination.
            if !is_idle || !partitions.iter().all(Partition::is_empty) {
                break;
            }
            loader.apply(&records[..len], |_| frame_at)?;
        } else if partitions[worker].records.len() + len > TASK_LEN {
            break;
        } else {
            partitions[worker].push(&records[..len], frame_at);
        }
        records = &records[len..];
    }
    Ok(records.len())
}

impl Loader<'_> {
    /// Applies the records behind `position` and advances it. All frames before a torn tail are applied.
    pub(super) fn replay(
        &self,
        mut reader: FrameReader<impl Read + Seek>,
        base_offset: u64,
        position: &mut Position,
        libraries: &mut Libraries,
        replayed: &mut impl FnMut(u64, &[u8]),
    ) -> Result<(), Problem> {
        // The last frame, and the part of its records that no round has yet.
        let mut frame_at = 0;
        let mut rest = 0..0;
        // `replayed` sees a frame only after all its records have been parsed.
        let mut unreported: Option<(u64, Range<usize>)> = None;
        let read = |partitions: &mut [Partition], is_idle| {
            loop {
                let records = &reader.payload()[rest.clone()];
                rest.start = rest.end - partition(records, frame_at, partitions, libraries, self, is_idle)?;
                if !rest.is_empty() {
                    return Ok(true);
                }
                if let Some((offset, records)) = unreported.take() {
                    replayed(offset, &reader.payload()[records]);
                }
                rest = 0..0;
                let Some(frame) = reader.next_frame()? else { return Ok(false) };
                // A segment starts a moment before its base is taken, so the base includes the first few records.
                let overlap = position.offset.checked_sub(frame.start);
                let overlap = overlap.filter(|&overlap| overlap == 0 || position.offset == base_offset);
                let overlap =
                    overlap.ok_or_else(|| Problem::damaged(frame.at, "earlier records are missing"))?;
                let records = usize::try_from(overlap).ok().and_then(|overlap| frame.records.get(overlap..));
                let Some(records) = records else { continue };
                frame_at = frame.at;
                rest = frame.records.len() - records.len()..frame.records.len();
                unreported = Some((position.offset, rest.clone()));
                position.offset += records.len() as u64;
                position.complete = frame.complete;
                if !frame.label.is_empty() {
                    position.label = frame.label.to_vec();
                }
            }
        };
        rounds::run(self.workers, self.threads, read, |partition| partition.apply(self), Partition::clear)
    }

    /// `frame_at` gives the offset of the frame that has a byte of `records`.
    fn apply(&self, records: &[u8], frame_at: impl Fn(usize) -> u64) -> Result<(), Problem> {
        self.engine.pause_loading();
        let applied = self.with_context(|cx| self.engine.apply(cx, records));
        // Otherwise everything that the log ever deleted would stay in memory until the load ends.
        self.engine.reclaim(usize::MAX);
        match applied {
            Ok(_) => Ok(()),
            Err(Unapplied::Diverged { why: Divergence::NoDatabase(db), .. }) => Err(Problem::Database(db)),
            Err(Unapplied::Diverged { at, why }) => {
                Err(Problem::damaged(frame_at(at), format!("a record does not apply: {why}")))
            }
            Err(Unapplied::Malformed { at, why }) => Err(Problem::damaged(frame_at(at), why)),
        }
    }
}
