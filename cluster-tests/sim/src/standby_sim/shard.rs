//! A shard's primary: its log, its keys and its view of the topology. Each log entry takes one offset.

use std::rc::Rc;

use nuthatch_cluster::replication::position::{History, Log};
use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::ancestry::Ancestry;
use nuthatch_cluster::standby::checkpoint::{Checkpoint, Note, State, Table};
use nuthatch_cluster::standby::position::Lineage;
use nuthatch_cluster::topology::MigrationId;
use nuthatch_proto::ids::{Epoch, ReplicationOffset, ShardId};
use nuthatch_proto::slot::Slot;

use super::cluster::View;
use super::options::Mistake;
use super::{SLOTS, slots};

/// Appends a number to a slot, or empties it.
pub(super) type Record = (Slot, Option<u64>);

#[derive(Default)]
pub(super) struct Entry {
    pub(super) note: Note,
    pub(super) records: Vec<Record>,
    /// For a client's write: the pair's generation.
    pub(super) generation: Option<u64>,
}

/// The result of a prefix of the log.
#[derive(Default, Clone)]
pub(super) struct Data {
    pub(super) keys: [Vec<u64>; SLOTS],
    pub(super) table: Table,
    pub(super) end: u64,
    written: [u64; SLOTS],
}

impl Data {
    pub(super) fn apply(&mut self, entry: &Entry) {
        self.end += 1;
        self.table.apply(&entry.note, self.end);
        for &(slot, number) in &entry.records {
            self.written[slot.index()] = self.end;
            match number {
                Some(number) => self.keys[slot.index()].push(number),
                None => self.keys[slot.index()].clear(),
            }
        }
    }
}

pub(super) struct Shard {
    pub(super) id: ShardId,
    pub(super) view: Rc<View>,
    pub(super) log: Vec<Entry>,
    /// Where the backlog begins.
    pub(super) start: u64,
    /// What a migration has forced to disk.
    pub(super) stored: u64,
    pub(super) live: Data,
    pub(super) committed: Data,
    /// The last migration that shut a gate here.
    pub(super) shut: Option<MigrationId>,
    epochs: Log,
    lineage: Lineage,
    mistake: Option<Mistake>,
}

impl Shard {
    pub(super) fn new(id: ShardId, view: Rc<View>, mistake: Option<Mistake>) -> Self {
        let (log, start, live, committed, shut, epochs, lineage) = Default::default();
        let mut shard =
            Self { id, view, log, start, stored: 0, live, committed, shut, epochs, lineage, mistake };
        shard.begin_epoch(0);
        shard
    }

    /// Continues from the first `kept` entries, in the epoch of its view.
    pub(super) fn begin_epoch(&mut self, kept: u64) {
        self.continue_from(kept, None);
        self.store_epoch();
    }

    fn store_epoch(&mut self) {
        self.append(Note::for_epoch(self).unwrap_or_default(), Vec::new());
    }

    fn continue_from(&mut self, kept: u64, reused: Option<Epoch>) {
        self.log.truncate(kept as usize);
        (self.live, self.start) = (Data::default(), self.start.min(kept));
        self.log.iter().for_each(|entry| self.live.apply(entry));
        if kept < self.committed.end {
            self.committed = self.live.clone();
        }
        let shard = self.view.topology.shard(self.id).expect("no shard leaves");
        let history = self.epochs.history().unwrap_or(History(shard.history));
        self.epochs.grow(ReplicationOffset(kept));
        self.epochs = self.epochs.up_to(ReplicationOffset(kept));
        self.epochs.open(reused.unwrap_or(shard.epoch), history);
        self.lineage = Lineage::new(self.id, history, self.epochs.epochs());
        let run_id = if self.mistake == Some(Mistake::SameRunId) { 1 } else { shard.epoch.0 };
        self.live.table.ancestry().complete(&mut self.lineage, run_id);
    }

    /// Restarts from a snapshot that lacks up to `lost` of the last entries. The metadata of a disk image is as old, and
    /// hands out the last epoch again.
    pub(super) fn load_snapshot(&mut self, lost: usize, is_image: bool) {
        let epoch = *self.epochs.epochs().last().expect("a primary has an epoch");
        let floor = self.stored.max(self.end().saturating_sub(lost as u64)).min(self.end());
        let reused = (is_image && floor <= epoch.start.0).then_some(epoch.epoch);
        let kept = if reused.is_some() { epoch.start.0 } else { floor };
        self.continue_from(kept, reused);
        let saved = std::mem::take(&mut self.live.table).to_note();
        self.live.table.apply(&saved, 0);
        (self.start, self.live.written) = (kept, [kept; SLOTS]);
        self.store_epoch();
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.live.apply(&entry);
        self.log.push(entry);
    }

    pub(super) fn append(&mut self, note: Note, records: Vec<Record>) {
        if !note.is_empty() || !records.is_empty() {
            self.push(Entry { note, records, generation: None });
        }
    }

    /// Calls a machine that may log one note.
    pub(super) fn with_log<R>(&mut self, call: impl FnOnce(&Self, &mut dyn FnMut(&Note) -> u64) -> R) -> R {
        let mut logged = Note::default();
        let result = call(self, &mut |note| {
            logged = note.clone();
            self.end() + 1
        });
        self.append(logged, Vec::new());
        result
    }

    pub(super) fn flushes(&self, slots: &[Slot]) -> Vec<Record> {
        slots.iter().filter(|slot| self.has_keys(**slot)).map(|&slot| (slot, None)).collect()
    }

    pub(super) fn keys(&self, slot: Slot) -> &[u64] {
        &self.live.keys[slot.index()]
    }

    /// Identifies a slot's state.
    pub(super) fn last(&self, slot: Slot) -> Option<u64> {
        self.keys(slot).last().copied()
    }

    pub(super) fn memory(&self) -> usize {
        self.live.keys.iter().map(Vec::len).sum()
    }

    pub(super) fn owns(&self, slot: Slot) -> bool {
        self.view.topology.owner(slot).is_some_and(|owner| owner.id == self.id)
    }

    pub(super) fn is_writable(&self, slot: Slot) -> bool {
        let is_incomplete = |slot| self.owns(slot) && self.checkpoint(slot).state() == State::Incomplete;
        self.view.pair.role.is_writable() && self.serves(slot) && !slots().any(is_incomplete)
    }
}

impl Primary for Shard {
    fn serves(&self, slot: Slot) -> bool {
        self.owns(slot) && self.view.moving.is_none_or(|(id, moving)| moving != slot || self.shut != Some(id))
    }

    fn has_keys(&self, slot: Slot) -> bool {
        !self.keys(slot).is_empty()
    }

    fn written(&self, slot: Slot) -> u64 {
        self.live.written[slot.index()]
    }

    fn checkpoint(&self, slot: Slot) -> Checkpoint {
        self.live.table.get(slot)
    }

    fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    fn end(&self) -> u64 {
        self.live.end
    }

    fn ancestry(&self) -> Option<Ancestry> {
        (self.mistake != Some(Mistake::NoAncestry)).then(|| self.live.table.ancestry().clone())
    }
}
