//! How a sink takes a large key in parts, and the joining of them for a sink that cannot.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;

use super::SnapshotSink;
use crate::base::charge::Charge;

/// Receives large keys. It may be called under the lock of a slot, so it must not call the engine.
pub trait PartSink {
    /// Takes a part of the key with that ID. Parts come in any order, and between those of other keys.
    fn take_part(&self, id: u64, rank: u64, bytes: Vec<u8>);

    /// All parts have come. By ascending rank, they are the key as a file has it.
    fn end_key(&self, id: u64, db: usize, slot: Slot);
}

/// Joins parts in memory.
pub(super) struct Joiner {
    sink: Arc<dyn SnapshotSink>,
    keys: Mutex<BTreeMap<u64, Key>>,
}

#[derive(Default)]
struct Key {
    parts: BTreeMap<u64, Vec<u8>>,
    charge: Charge,
}

impl Joiner {
    pub(super) fn new(sink: Arc<dyn SnapshotSink>) -> Self {
        Self { sink, keys: Mutex::default() }
    }
}

impl PartSink for Joiner {
    fn take_part(&self, id: u64, rank: u64, mut bytes: Vec<u8>) {
        bytes.shrink_to_fit();
        let mut keys = self.keys.lock();
        let key = keys.entry(id).or_default();
        key.charge.add(bytes.len());
        key.parts.insert(rank, bytes);
    }

    fn end_key(&self, id: u64, db: usize, slot: Slot) {
        let Key { parts, mut charge } = self.keys.lock().remove(&id).unwrap_or_default();
        charge.add(parts.values().map(Vec::len).sum());
        let key = Vec::from_iter(parts.into_values()).concat();
        self.sink.take_from_slot(db, slot, &key);
    }
}
