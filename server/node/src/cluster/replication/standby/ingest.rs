//! Applies a standby's batches, within [`LocalPrimary::exclusively`].
//!
//! A batch becomes one group with its note, so readers, replicas and the disk get all of it or nothing.

use std::io;
use std::sync::atomic::Ordering;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::{Checkpoint, Note, State};
use nuthatch_cluster::standby::frame::Batch;
use nuthatch_cluster::standby::receiver::Update;
use nuthatch_engine::record::{self, Group, Record, shift_times};
use nuthatch_engine::{Context, Effect, NoEffects, Rng, Stats, TimeShift, Unapplied};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::ClockReading;
use prost::Message;

use super::LocalPrimary;
use crate::clients::pubsub::Pubsub;
use crate::cluster::replication::migration::clocks::estimate;
use crate::sys::clock;

/// Removes the records of the slots that `keeps` denies.
pub(super) fn retain(records: &mut Vec<u8>, mut keeps: impl FnMut(Slot) -> bool) -> io::Result<()> {
    let (mut at, mut kept) = (0, 0);
    while at < records.len() {
        let (slot, len) = next_record(&records[at..])?;
        if keeps(slot) {
            records.copy_within(at..at + len, kept);
            kept += len;
        }
        at += len;
    }
    records.truncate(kept);
    Ok(())
}

pub(super) fn next_record(records: &[u8]) -> io::Result<(Slot, usize)> {
    Record::slot_of(records)
        .map_err(io::Error::other)?
        .ok_or_else(|| io::Error::other("a record is truncated"))
}

impl LocalPrimary<'_> {
    /// Applies a batch, and returns where it ends in the log if it was logged.
    pub(super) fn ingest(
        &self,
        update: &Update,
        batch: &Batch,
        mut records: Vec<u8>,
        pubsub: &Pubsub,
    ) -> io::Result<Option<u64>> {
        retain(&mut records, |slot| update.slots.binary_search(&slot).is_ok())?;
        if update.is_idle && records.is_empty() {
            self.effects.log.checkpoints.write().apply(&update.note, 0);
            return Ok(None);
        }
        let shift = self.time_shift(batch);
        if shift != TimeShift::ZERO {
            records = shift_times(&records, shift).map_err(io::Error::other)?;
        }
        records.splice(..0, self.flushes(&update.reset)?);
        let end = self.apply(&update.note, records, pubsub)?;
        self.effects.standby.recopies.fetch_add(update.recopies as u64, Ordering::Relaxed);
        Ok(Some(end))
    }

    /// From the source's data clock to this shard's, by the same rule as in a migration.
    fn time_shift(&self, batch: &Batch) -> TimeShift {
        let mut own = ClockReading::default();
        (own.data, own.wall_offset) = (self.effects.clock.now(), self.effects.clock.wall_offset());
        let latest = batch.clock.saturating_add(clock::now().0.saturating_sub(batch.echo));
        estimate(Timestamp(batch.clock)..=Timestamp(latest), TimeShift::from_millis(batch.wall_offset), &own)
    }

    /// Empties the slots whose copy was unfinished when the cluster stopped following, and returns how many they are.
    pub(crate) fn empty_incomplete(&self, pubsub: &Pubsub) -> io::Result<usize> {
        let mut slots = self.effects.log.checkpoints.read().slots_in(State::Incomplete);
        slots.retain(|slot| self.serves(*slot));
        if !slots.is_empty() {
            let note = self.effects.log.checkpoints.read().removal(&slots);
            self.apply(&note, self.flushes(&slots)?, pubsub)?;
        }
        Ok(slots.len())
    }

    fn flushes(&self, slots: &[Slot]) -> io::Result<Vec<u8>> {
        let mut records = Vec::new();
        for &slot in slots {
            for db in self.engine.used_databases().filter(|db| self.engine.count_keys_in_slot(*db, slot) > 0)
            {
                record::append(&mut records, db, slot, &Effect::FlushSlot).map_err(io::Error::other)?;
            }
        }
        Ok(records)
    }

    fn apply(&self, note: &Note, records: Vec<u8>, pubsub: &Pubsub) -> io::Result<u64> {
        let (len, group) = (records.len(), Group::with_note(&note.encode_to_vec(), records));
        let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
        let cx = Context::new(self.effects.clock.now(), &NoEffects, &mut stats, &mut rng);
        let Err(error) = self.engine.apply(&mut cx.with_notices(pubsub, pubsub.classes()), &group) else {
            return Ok(self.effects.log.append_group(group));
        };
        // An error at the header has changed nothing.
        let (Unapplied::Diverged { at, .. } | Unapplied::Malformed { at, .. }) = error;
        if let Some(applied) = group.get(group.len() - len..at) {
            self.log_partial(applied.to_vec(), &group[at..])?;
        }
        Err(io::Error::other(format!("cannot apply the active cluster's records: {error}")))
    }

    /// Keeps the replicas equal to this node after a record that did not fit, and has the changed slots copied again.
    fn log_partial(&self, mut applied: Vec<u8>, rest: &[u8]) -> io::Result<()> {
        let (start, mut slots) = (applied.len(), vec![next_record(rest)?.0]);
        if let Ok(Some((Record { db, slot, change, .. }, _))) = Record::read(rest)
            && let Some(key) = change.key()
        {
            // The key may be half changed, or missing.
            for effect in [Effect::Set { key, value: b"", deadline: None }, Effect::Delete { key }] {
                record::append(&mut applied, db, slot, &effect).map_err(io::Error::other)?;
            }
            let removal = &applied[start..];
            self.effects
                .clock
                .with_context(&NoEffects, |cx| self.engine.apply(cx, removal))
                .map_err(io::Error::other)?;
        }
        retain(&mut applied, |slot| {
            slots.push(slot);
            true
        })?;
        let incomplete = Checkpoint::new(&self.effects.standby.pair(), State::Incomplete);
        let note: Note = slots.into_iter().map(|slot| (slot, incomplete)).collect();
        self.effects.log.append_group(Group::with_note(&note.encode_to_vec(), applied));
        Ok(())
    }
}
