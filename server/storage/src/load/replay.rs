//! Replays one log segment, partitioned by slot.
//!
//! Records apply as strictly as on a replica: one that does not fit the data is reported as damage.

use std::path::Path;

use nuthatch_engine::Engine;
use nuthatch_engine::internal::record::{Group, LIBRARY_SLOT, Record};
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{Divergence, Unapplied};

use super::{Loader, set_definitions, workers};
use crate::Position;
use crate::error::Problem;
use crate::frame::FrameReader;

/// How many bytes of records are partitioned before the workers get them.
const ROUND_LEN: usize = 1 << 20;

/// Neighbouring slots share cache lines and an expiry wheel, so they go to the same worker.
const SLOTS_PER_RUN: usize = 256;

/// The records for one worker.
#[derive(Default, Clone)]
struct Partition {
    records: Vec<u8>,
    /// For error messages: where in `records` each frame starts, and its offset in the file.
    frames: Vec<(usize, u64)>,
}

impl Partition {
    fn damaged(&self, at: usize, reason: impl ToString) -> Problem {
        let frame = self.frames.iter().rfind(|(start, _)| *start <= at);
        Problem::damaged(frame.map_or(0, |(_, offset)| *offset), reason)
    }
}

fn partition(
    mut records: &[u8],
    frame_at: u64,
    partitions: &mut [Partition],
    libraries: &mut Libraries,
    engine: &Engine,
) -> Result<(), Problem> {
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
            set_definitions(engine, bytes, frame_at)?;
            records = &records[len..];
            continue;
        }
        let partition = &mut partitions[slot.index() / SLOTS_PER_RUN % partitions.len()];
        if partition.frames.last().is_none_or(|(_, at)| *at != frame_at) {
            partition.frames.push((partition.records.len(), frame_at));
        }
        partition.records.extend_from_slice(&records[..len]);
        records = &records[len..];
    }
    Ok(())
}

impl Loader<'_> {
    /// Applies the records behind `position` and advances it. All frames before a torn tail are applied.
    pub(super) fn replay(
        &self,
        path: &Path,
        number: u32,
        base_offset: u64,
        position: &mut Position,
        libraries: &mut Libraries,
        replayed: &mut impl FnMut(u64, &[u8]),
    ) -> Result<(), Problem> {
        let mut reader = FrameReader::new(self.progress.open(path)?, number)?;
        // Returns whether more frames may follow.
        let mut read_round = |partitions: &mut [Partition]| {
            let mut len = 0;
            while len < ROUND_LEN {
                let Some(frame) = reader.next_frame()? else { return Ok(false) };
                // A segment starts a moment before its base is taken, so the base includes the first few records.
                let overlap = position.offset.checked_sub(frame.start);
                let overlap = overlap.filter(|&overlap| overlap == 0 || position.offset == base_offset);
                let overlap =
                    overlap.ok_or_else(|| Problem::damaged(frame.at, "earlier records are missing"))?;
                let records = usize::try_from(overlap).ok().and_then(|overlap| frame.records.get(overlap..));
                let Some(records) = records else { continue };
                partition(records, frame.at, partitions, libraries, self.engine)?;
                replayed(position.offset, records);
                len += records.len();
                position.offset += records.len() as u64;
                position.complete = frame.complete;
                if !frame.label.is_empty() {
                    position.label = frame.label.to_vec();
                }
            }
            Ok::<_, Problem>(true)
        };
        let apply = |partition| self.apply(&partition);
        workers::run(self.threads, apply, |workers| {
            loop {
                let mut partitions = vec![Partition::default(); self.threads.max(1)];
                let more = read_round(&mut partitions);
                partitions.into_iter().try_for_each(|partition| workers.send_to_next(partition))?;
                if !more? {
                    return Ok(());
                }
            }
        })
    }

    fn apply(&self, partition: &Partition) -> Result<(), Problem> {
        let applied = self.with_context(|cx| self.engine.apply(cx, &partition.records));
        // Otherwise everything that the log ever deleted would stay in memory until the load ends.
        self.engine.reclaim(usize::MAX);
        match applied {
            Ok(_) => Ok(()),
            Err(Unapplied::Diverged { why: Divergence::NoDatabase(db), .. }) => Err(Problem::Database(db)),
            Err(Unapplied::Diverged { at, why }) => {
                Err(partition.damaged(at, format!("a record does not apply: {why}")))
            }
            Err(Unapplied::Malformed { at, why }) => Err(partition.damaged(at, why)),
        }
    }
}
