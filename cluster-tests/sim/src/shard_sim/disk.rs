//! A node's data files: a base snapshot and an append log. A power failure keeps any prefix of the unsynced bytes.

use nuthatch_cluster::replication::disk::{DiskCopy, DiskState, Label, Synced};
use nuthatch_proto::ids::ReplicationOffset;

use super::node::{Data, Effect};
use crate::sim::random::Random;

/// The longest time between two syncs.
pub const SYNC_EVERY_MS: u64 = 1_000;

/// `appendfsync`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fsync {
    /// Before a write is acknowledged.
    Always,
    /// Once a second.
    EverySecond,
    /// `save` alone: only when the member asks, or at a rare save point.
    OnRequest,
}

/// A checksummed unit of the files: one that is torn counts as not written.
#[derive(Debug, Clone)]
enum Record {
    Base(Label, Box<Data>),
    Label(Label),
    Effect(Effect),
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Disk {
    fsync: Fsync,
    label: Option<Label>,
    /// What would be loaded if all unsynced records were lost.
    pub data: Data,
    unsynced: Vec<Record>,
    /// Memory no longer continues the files: the next label starts a new base.
    needs_base: bool,
    synced: Synced,
    synced_at_ms: u64,
    closed: bool,
    /// The label is this process's. An orderly stop does not make up for what an earlier one lost.
    labelled: bool,
}

impl Disk {
    /// An empty directory.
    pub fn new(fsync: Fsync) -> Self {
        let (label, data, unsynced) = Default::default();
        Self {
            fsync,
            label,
            data,
            unsynced,
            needs_base: true,
            synced: Synced::NoBase,
            synced_at_ms: 0,
            closed: false,
            labelled: false,
        }
    }

    /// What a process that starts now finds.
    pub fn copy(&self) -> Option<DiskCopy> {
        let (label, end) = (self.label.as_ref()?.encode(), ReplicationOffset(self.data.end()));
        let complete = self.closed || self.fsync == Fsync::Always;
        Some(DiskCopy::decode(&label, end, complete).expect("a label that a member wrote"))
    }

    /// What the member is told.
    pub fn state(&self) -> DiskState {
        let synced = match self.fsync {
            Fsync::OnRequest => Synced::Saved(self.synced.offset().unwrap_or_default()),
            Fsync::Always | Fsync::EverySecond => self.synced,
        };
        DiskState { synced, strict: self.fsync == Fsync::Always }
    }

    /// Appends an effect.
    pub fn append(&mut self, effect: Effect) {
        self.unsynced.push(Record::Effect(effect));
    }

    /// The data in memory is being replaced. The old files stay until there is a new base.
    pub fn begin_resync(&mut self) {
        (self.needs_base, self.synced) = (true, Synced::NoBase);
    }

    /// Stores a label, with a new base if one is needed.
    pub fn set_label(&mut self, label: Label, data: &Data) {
        self.labelled = true;
        self.unsynced.push(match std::mem::take(&mut self.needs_base) {
            true => Record::Base(label, Box::new(data.clone())),
            false => Record::Label(label),
        });
    }

    /// Whether a sync ends at this tick. Writing a base takes longer than syncing records.
    pub fn is_due(&self, now_ms: u64, requested: bool, random: &mut Random) -> bool {
        match self.synced {
            // The base of a new shard is empty.
            Synced::NoBase => now_ms == 0 || random.chance(100),
            _ if self.fsync == Fsync::OnRequest => random.chance(if requested { 100 } else { 1 }),
            Synced::UpTo(_) | Synced::Saved(_) | Synced::Unlogged => {
                let is_urgent = requested || self.fsync == Fsync::Always;
                now_ms >= self.synced_at_ms + SYNC_EVERY_MS || (is_urgent && random.chance(600))
            }
        }
    }

    /// Syncs a log that ends at `end`. With `skip_fsync` the records only count as synced.
    pub fn sync(&mut self, now_ms: u64, end: u64, skip_fsync: bool) {
        if !skip_fsync || self.synced == Synced::NoBase {
            self.keep(self.unsynced.len());
        }
        if !self.needs_base {
            (self.synced, self.synced_at_ms) = (Synced::UpTo(ReplicationOffset(end)), now_ms);
        }
    }

    /// An orderly stop.
    pub fn close(&mut self) {
        self.keep(self.unsynced.len());
        self.closed |= self.labelled && !self.needs_base;
    }

    /// The process has ended, and the machine loses power. Returns the number of records that were dropped or torn.
    pub fn lose_power(&mut self, random: &mut Random) -> u64 {
        let whole = if random.chance(500) { 0 } else { random.below(self.unsynced.len() + 1) };
        let lost = self.unsynced.len() - whole;
        self.keep(whole);
        (self.needs_base, self.labelled) = (self.label.is_none(), false);
        let end = ReplicationOffset(self.data.end());
        self.synced = if self.needs_base { Synced::NoBase } else { Synced::UpTo(end) };
        lost as u64
    }

    fn keep(&mut self, records: usize) {
        for record in self.unsynced.drain(..).take(records) {
            self.closed = false;
            match record {
                Record::Base(label, data) => (self.label, self.data) = (Some(label), *data),
                Record::Label(label) => self.label = Some(label),
                Record::Effect(effect) => self.data.apply(effect),
            }
        }
    }
}
