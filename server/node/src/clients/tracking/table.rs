//! The keys that tracking clients have read, by slot. It is bounded in keys and in bytes, and does not count towards `maxmemory`.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use nuthatch_budget::{Admission, Share};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;

use crate::sys::memory::{BUDGET, Exempt};

/// The most memory that it takes, however many keys are allowed.
const BYTES_MAX: usize = 256 << 20;

/// What a key takes beside its name: its place in a table that may be half empty, and two allocations.
const KEY_OVERHEAD: usize = 128;

/// The exemption from `maxmemory` moves in steps of so many bytes.
const EXEMPT_STEP: usize = 64 << 10;

/// The clients are in ascending order.
type Keys = HashMap<Box<[u8]>, Vec<u64>>;

#[derive(Debug, Default)]
pub(super) struct Table {
    /// Allocated when the first key is read.
    slots: OnceLock<Box<[Mutex<Keys>]>>,
    /// 0: no limit.
    max_keys: AtomicUsize,
    keys: AtomicUsize,
    items: AtomicUsize,
    bytes: AtomicUsize,
    /// The slot that a key was last evicted from.
    cursor: AtomicUsize,
    exempt: Mutex<Exempt>,
}

/// A key that is no longer in the table, and its readers.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) key: Box<[u8]>,
    pub(super) clients: Vec<u64>,
}

impl Table {
    /// How many keys there are, and how many pairs of a key and a client.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.keys.load(Relaxed), self.items.load(Relaxed))
    }

    pub(super) fn set_max_keys(&self, keys: usize) {
        self.max_keys.store(keys, Relaxed);
    }

    /// Clients for which `is_tracking` is false are dropped before a key's list grows.
    pub(super) fn insert(&self, slot: Slot, key: &[u8], client: u64, is_tracking: impl Fn(u64) -> bool) {
        let slots = self.slots.get_or_init(|| (0..SLOT_COUNT).map(|_| Mutex::default()).collect());
        let mut keys = slots[slot.index()].lock();
        let Some(clients) = keys.get_mut(key) else {
            keys.insert(key.into(), vec![client]);
            return self.count(1, 1, (key.len() + KEY_OVERHEAD).cast_signed());
        };
        if clients.binary_search(&client).is_err() {
            let before = clients.len();
            if before == clients.capacity() {
                clients.retain(|&client| is_tracking(client));
            }
            clients.insert(clients.partition_point(|&other| other < client), client);
            self.count(0, clients.len().cast_signed() - before.cast_signed(), 0);
        }
    }

    /// Removes all readers of a key but `kept`.
    pub(super) fn remove(&self, slot: Slot, key: &[u8], kept: Option<u64>) -> Option<Entry> {
        let mut keys = self.slots.get()?[slot.index()].lock();
        if keys.is_empty() {
            return None;
        }
        let mut entry = self.removed(keys.remove_entry(key)?);
        if let Some(at) = kept.and_then(|kept| entry.clients.binary_search(&kept).ok()) {
            keys.insert(key.into(), vec![entry.clients.remove(at)]);
            self.count(1, 1, (key.len() + KEY_OVERHEAD).cast_signed());
        }
        shrink(&mut keys);
        Some(entry)
    }

    pub(super) fn remove_slot(&self, slot: Slot) -> Vec<Entry> {
        let Some(slots) = self.slots.get() else { return Vec::new() };
        let mut keys = slots[slot.index()].lock();
        std::mem::take(&mut *keys).into_iter().map(|entry| self.removed(entry)).collect()
    }

    pub(super) fn clear(&self) {
        if self.keys.load(Relaxed) > 0 {
            Slot::all().for_each(|slot| drop(self.remove_slot(slot)));
        }
    }

    /// How large it may be after the next read. Reads do not wait for memory, so it does not grow while that is short.
    pub(super) fn bytes_max(&self) -> usize {
        let most = BYTES_MAX.min(BUDGET.share(Share::Tracking));
        let is_short = BUDGET.admit(true) != Admission::Run;
        if is_short { most.min(self.bytes.load(Relaxed).max(EXEMPT_STEP)) } else { most }
    }

    /// Removes some key if the table is too large. The newest goes last.
    pub(super) fn evict(&self, bytes_max: usize, newest: Option<(Slot, &[u8])>) -> Option<Entry> {
        let max_keys = self.max_keys.load(Relaxed);
        if (max_keys == 0 || self.keys.load(Relaxed) <= max_keys) && self.bytes.load(Relaxed) <= bytes_max {
            return None;
        }
        let (slots, start) = (self.slots.get()?, self.cursor.load(Relaxed) + 1);
        let take = |index: usize, spared: Option<&[u8]>| {
            let mut keys = slots[index].lock();
            let entry = keys.extract_if(|key, _| Some(&**key) != spared).next()?;
            shrink(&mut keys);
            Some(self.removed(entry))
        };
        let spared = newest.map(|(_, key)| key);
        let mut others = (start..start + slots.len()).map(|index| index % slots.len());
        // The slot that grows pays for it. With one hash tag no other has any key.
        let own = newest.and_then(|(slot, _)| take(slot.index(), spared));
        own.or_else(|| {
            others.find_map(|index| take(index, spared).inspect(|_| self.cursor.store(index, Relaxed)))
        })
        .or_else(|| take(newest?.0.index(), None))
    }

    fn removed(&self, (key, clients): (Box<[u8]>, Vec<u64>)) -> Entry {
        self.count(-1, -clients.len().cast_signed(), -(key.len() + KEY_OVERHEAD).cast_signed());
        Entry { key, clients }
    }

    /// Called under the lock of the slot, so that no count falls before it has risen.
    fn count(&self, keys: isize, items: isize, bytes: isize) {
        self.keys.fetch_add(keys.cast_unsigned(), Relaxed);
        self.items.fetch_add(items.cast_unsigned(), Relaxed);
        let bytes = (bytes + items * size_of::<u64>().cast_signed()).cast_unsigned();
        let before = self.bytes.fetch_add(bytes, Relaxed);
        if before / EXEMPT_STEP != before.wrapping_add(bytes) / EXEMPT_STEP {
            let mut exempt = self.exempt.lock();
            exempt.resize(
                usize::from(SLOT_COUNT) * size_of::<Mutex<Keys>>()
                    + self.bytes.load(Relaxed) / EXEMPT_STEP * EXEMPT_STEP,
            );
        }
    }
}

fn shrink(keys: &mut Keys) {
    if keys.capacity() > 8 * keys.len().max(4) {
        keys.shrink_to(2 * keys.len());
    }
}
