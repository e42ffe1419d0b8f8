//! Holds back the replacements of a standby's slots until they are complete, and measures batches against its memory.
//!
//! The rules are in [`nuthatch_cluster::standby::receiver::memory`]. Staged records are in no log, and end with their link.

use std::cell::{LazyCell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;

use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::standby::frame::Batch;
use nuthatch_cluster::standby::receiver::memory::{Admission, Capacity, Change, LimitedReceiver};
use nuthatch_cluster::standby::receiver::{Receiver, Update};
use nuthatch_config::Settings;
use nuthatch_engine::record::{self, Record};
use nuthatch_engine::{Effect, Engine, Gate, NoEffects};
use nuthatch_proto::slot::Slot;

use super::LocalPrimary;
use super::ingest::next_record;
use crate::clients::pubsub::Pubsub;
use crate::sys::memory::{BUDGET, Exempt};
use crate::sys::{clock, headroom};

/// A replacement becomes one group, which the replicas and the append log must take in one piece.
const STAGED_MAX: usize = 1 << 30;
/// The buffer doubles, and small keys take more memory than their records.
const HEADROOM_FACTOR: usize = 4;
const HEADROOM_MIN: usize = 16 * headroom::LARGE;
/// A cache that evicts stays at its `maxmemory`, so its standby may exceed the same limit by this part.
const MEMORY_MARGIN: u64 = 10;
/// The margin must also hold what only a standby keeps for each slot, which is the same in a small cache.
const MEMORY_MARGIN_MIN: u64 = 4 << 20;
/// About the most that a record has besides its key and its value.
const RECORD_OVERHEAD: usize = 16;
/// Records also have the values that were overwritten during a copy, so their size ends only the copies that are far too large.
const ESTIMATE_SLACK: u64 = 2;

/// The memory that a standby's primary may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryLimit(u64);

impl MemoryLimit {
    pub(crate) fn new(maxmemory: u64) -> Self {
        let margin = (maxmemory / MEMORY_MARGIN).max(MEMORY_MARGIN_MIN);
        Self(if maxmemory == 0 { u64::MAX } else { maxmemory.saturating_add(margin) })
    }

    pub(crate) fn is_reached(self) -> bool {
        BUDGET.data() > self.0 || headroom::available_in_system() < HEADROOM_MIN || BUDGET.refuses_writes()
    }
}

/// A batch's records for one slot.
#[derive(Debug, Default)]
struct Part {
    records: Vec<u8>,
    /// Not all of them are removals.
    adds: bool,
    /// About the size of their values.
    values: u64,
}

/// The memory of a slot that is being replaced.
#[derive(Debug, Default)]
struct Sizes {
    /// Measured only when memory is short.
    old: Option<u64>,
    /// The sum of [`Part::values`].
    new: u64,
}

/// The unfinished replacements of one link.
#[derive(Debug)]
pub(crate) struct Staging {
    source: u64,
    records: BTreeMap<Slot, Vec<u8>>,
    sizes: BTreeMap<Slot, Sizes>,
    exempt: Exempt,
}

impl Staging {
    pub(crate) fn new(source: u64) -> Self {
        Self { source, records: BTreeMap::new(), sizes: BTreeMap::new(), exempt: Exempt::default() }
    }

    /// Takes a batch, within [`LocalPrimary::exclusively`].
    pub(crate) fn receive(
        &mut self,
        receiver: &mut Receiver,
        primary: &LocalPrimary<'_>,
        batch: &Batch,
        records: Vec<u8>,
        settings: &Settings,
        pubsub: &Pubsub,
    ) -> io::Result<()> {
        let limit = MemoryLimit::new(settings.maxmemory);
        let total = records.len() + self.records.values().map(Vec::len).sum::<usize>();
        let capacity = Capacity {
            is_full: limit.is_reached(),
            can_stage: total <= STAGED_MAX.min(headroom::available() / HEADROOM_FACTOR),
        };
        let must_measure = capacity.is_full || !self.records.is_empty();
        let parts = if must_measure { split_by_slot(&records)? } else { BTreeMap::new() };
        let staged = RefCell::new(&mut self.records);
        let scratch = LazyCell::new(|| {
            let Ok((engine, ())) = primary.engine.load_aside(|_| Ok::<_, Infallible>(()));
            engine.tune(settings.tuning);
            engine
        });
        let mut admit = |slot, change| {
            let part = parts.get(&slot);
            let Change::Copy { is_continued, needs_staging } = change else {
                return capacity.admit(change, || part.is_some_and(|part| part.adds));
            };
            if !is_continued {
                self.sizes.remove(&slot);
                staged.borrow_mut().remove(&slot);
            }
            let sizes = self.sizes.entry(slot).or_default();
            sizes.new += part.map_or(0, |part| part.values);
            // Records say nothing about the size of compressed values.
            let least = if primary.engine.compresses() { 0 } else { sizes.new / ESTIMATE_SLACK };
            let mut old = || *sizes.old.get_or_insert_with(|| primary.engine.slot_memory(slot));
            if least > limit.0 && least > old() {
                return Admission::Pause;
            }
            capacity.admit(change, || {
                let staged = staged.borrow();
                let copy = staged.get(&slot).into_iter().chain(part.map(|part| &part.records));
                least > old() || (!needs_staging && primary.measure(&scratch, slot, copy) > old())
            })
        };
        receiver.receive_with(Time(clock::lease()), self.source, batch, primary, &mut admit, |update| {
            primary.ingest(update, batch, exchange(&mut staged.borrow_mut(), update, records)?, pubsub)
        })?;
        self.sizes.retain(|slot, _| self.records.contains_key(slot));
        self.exempt.resize(self.records.values().map(Vec::capacity).sum());
        Ok(())
    }
}

impl LocalPrimary<'_> {
    /// Builds a slot in `scratch` and returns its memory, which for collections can be many times the size of its records.
    fn measure<'r>(&self, scratch: &Engine, slot: Slot, mut copy: impl Iterator<Item = &'r Vec<u8>>) -> u64 {
        // Flushing an open slot would retire the dictionaries, which the two engines share.
        scratch.set_gate(slot, Gate::Shut);
        self.effects.clock.with_context(&NoEffects, |cx| {
            let is_built = copy.all(|records| scratch.apply(cx, records).is_ok());
            let memory = if is_built { scratch.slot_memory(slot) } else { u64::MAX };
            scratch.used_databases().for_each(|db| drop(scratch.flush_slot(cx, db, slot)));
            memory
        })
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

fn split_by_slot(mut records: &[u8]) -> io::Result<BTreeMap<Slot, Part>> {
    let mut parts = BTreeMap::<Slot, Part>::new();
    while let Some((Record { slot, change, .. }, len)) = Record::read(records).map_err(io::Error::other)? {
        let part = parts.entry(slot).or_default();
        part.records.extend_from_slice(&records[..len]);
        if !is_removal(&change) {
            part.adds = true;
            part.values += len.saturating_sub(change.key().map_or(0, <[u8]>::len) + RECORD_OVERHEAD) as u64;
        }
        records = &records[len..];
    }
    Ok(parts)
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
