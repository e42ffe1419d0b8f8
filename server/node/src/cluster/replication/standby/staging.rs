//! Holds back the replacements of a standby's slots until they are complete, and measures batches against its memory.
//!
//! The rules are in [`nuthatch_cluster::standby::receiver::memory`]. Staged records are in no log, and end with their link.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;

use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::frame::Batch;
use nuthatch_cluster::standby::receiver::memory::{Admission, Capacity, Change};
use nuthatch_cluster::standby::receiver::{Receiver, Update};
use nuthatch_engine::effect::record::{self, Record};
use nuthatch_engine::{Effect, Engine, Walk};
use nuthatch_proto::slot::Slot;

use super::LocalPrimary;
use super::ingest::next_record;
use crate::clients::pubsub::Pubsub;
use crate::sys::memory::{self, Exempt};
use crate::sys::{clock, headroom};

/// A replacement becomes one group, which the replicas and the append log must take in one piece.
const STAGED_MAX: usize = 1 << 30;
/// The buffer doubles, and small keys take more memory than their records.
const HEADROOM_FACTOR: usize = 4;
const HEADROOM_MIN: usize = 16 * headroom::LARGE;
/// A cache that evicts stays at its `maxmemory`, so its standby may exceed the same limit by this part.
const MEMORY_MARGIN: u64 = 10;
/// About the most that a record has besides its key and its value.
const RECORD_OVERHEAD: usize = 16;

/// The memory that a standby's primary may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryLimit(u64);

impl MemoryLimit {
    pub(crate) fn new(maxmemory: u64) -> Self {
        Self(if maxmemory == 0 { u64::MAX } else { maxmemory.saturating_add(maxmemory / MEMORY_MARGIN) })
    }

    pub(crate) fn is_reached(self) -> bool {
        memory::counted() > self.0 || headroom::available() < HEADROOM_MIN
    }
}

/// What some records add to one slot.
#[derive(Debug, Default, Clone, Copy)]
struct Growth {
    encoded: u64,
    /// A low estimate of their values in memory.
    values: u64,
}

impl Growth {
    fn plus(self, other: Self) -> Self {
        Self { encoded: self.encoded + other.encoded, values: self.values + other.values }
    }
}

/// The unfinished replacements of one link.
#[derive(Debug)]
pub(crate) struct Staging {
    source: u64,
    records: BTreeMap<Slot, Vec<u8>>,
    growth: BTreeMap<Slot, Growth>,
    /// They measure the old copies, as far as a full node has needed that.
    walks: BTreeMap<Slot, Walk>,
    exempt: Exempt,
}

impl Staging {
    pub(crate) fn new(source: u64) -> Self {
        Self {
            source,
            records: BTreeMap::new(),
            growth: BTreeMap::new(),
            walks: BTreeMap::new(),
            exempt: Exempt::default(),
        }
    }

    /// Takes a batch, within [`LocalPrimary::exclusively`].
    pub(crate) fn receive(
        &mut self,
        receiver: &mut Receiver,
        primary: &LocalPrimary<'_>,
        batch: &Batch,
        records: Vec<u8>,
        limit: MemoryLimit,
        pubsub: &Pubsub,
    ) -> io::Result<()> {
        let total = records.len() + self.records.values().map(Vec::len).sum::<usize>();
        let capacity = Capacity {
            is_full: limit.is_reached(),
            can_stage: total <= STAGED_MAX.min(headroom::available() / HEADROOM_FACTOR),
        };
        let must_measure = capacity.is_full || !self.records.is_empty();
        let added = if must_measure { growth_by_slot(&records)? } else { BTreeMap::new() };
        let mut admit = |slot, change| {
            let Change::Copy { is_continued, .. } = change else {
                return capacity.admit(change, || added.contains_key(&slot));
            };
            if !is_continued {
                self.growth.remove(&slot);
                self.walks.remove(&slot);
            }
            let growth = self.growth.entry(slot).or_default();
            *growth = growth.plus(added.get(&slot).copied().unwrap_or_default());
            if growth.values > limit.0 {
                return Admission::Pause;
            }
            capacity.admit(change, || {
                let walk = self.walks.entry(slot).or_insert_with(|| primary.engine.walk([slot]));
                !has_at_least(primary.engine, walk, growth.encoded)
            })
        };
        receiver.receive_with(Time(clock::lease()), self.source, batch, primary, &mut admit, |update| {
            primary.ingest(update, batch, exchange(&mut self.records, update, records)?, pubsub)
        })?;
        self.growth.retain(|slot, _| self.records.contains_key(slot));
        self.walks.retain(|slot, _| self.records.contains_key(slot));
        self.exempt.resize(self.records.values().map(Vec::capacity).sum());
        Ok(())
    }
}

/// Stages the records that must wait, and puts those of finished replacements before the batch's.
fn exchange(staged: &mut BTreeMap<Slot, Vec<u8>>, update: &Update, records: Vec<u8>) -> io::Result<Vec<u8>> {
    staged.retain(|slot, _| update.continued.binary_search(slot).is_ok());
    let mut rest = &records[..];
    while !rest.is_empty() && !update.staged.is_empty() {
        let (slot, len) = next_record(rest)?;
        if update.staged.binary_search(&slot).is_ok() {
            staged.entry(slot).or_default().extend_from_slice(&rest[..len]);
        }
        rest = &rest[len..];
    }
    let finished = update.reset.iter().filter_map(|slot| staged.remove(slot));
    let join = |mut all: Vec<u8>, next: Vec<u8>| {
        all.extend_from_slice(&next);
        all
    };
    Ok(finished.chain([records]).reduce(join).unwrap_or_default())
}

/// Leaves out the slots that only lose keys or elements.
fn growth_by_slot(mut records: &[u8]) -> io::Result<BTreeMap<Slot, Growth>> {
    let mut slots = BTreeMap::<Slot, Growth>::new();
    while let Some((Record { slot, change, .. }, len)) = Record::read(records).map_err(io::Error::other)? {
        if !is_removal(&change) {
            let values = len.saturating_sub(change.key().map_or(0, <[u8]>::len) + RECORD_OVERHEAD);
            let growth = slots.entry(slot).or_default();
            *growth = growth.plus(Growth { encoded: len as u64, values: values as u64 });
        }
        records = &records[len..];
    }
    Ok(slots)
}

/// Other ways to shrink a slot arrive with its next copy.
fn is_removal(change: &record::Change<'_>) -> bool {
    matches!(
        change,
        record::Change::Effect(
            Effect::Delete { .. }
                | Effect::Expire { .. }
                | Effect::FlushSlot
                | Effect::HashDelete { .. }
                | Effect::HashExpire { .. }
                | Effect::ListPop { .. }
                | Effect::ListRemove { .. }
                | Effect::SetRemove { .. }
                | Effect::SortedSetRemove { .. }
                | Effect::SortedSetPop { .. }
        )
    )
}

/// Whether a copy of the walk's slot would have so many bytes; `false` while a slow command has the slot.
fn has_at_least(engine: &Engine, walk: &mut Walk, bytes: u64) -> bool {
    let mut piece = Vec::new();
    let mut had_lock = true;
    while std::mem::take(&mut had_lock) && walk.progress().bytes < bytes {
        piece.clear();
        let Ok(_) = engine.walk_on(
            walk,
            &mut piece,
            || (),
            |_, (), _| {
                had_lock = true;
                Ok::<_, Infallible>(())
            },
        );
    }
    walk.progress().bytes >= bytes
}
