//! Queues what happens to a sample of the keys, for the [simulation](crate::upkeep::insight) of other cache sizes.
//!
//! A key is sampled if it stands at the start of its table's order. That order comes from the seeded hash, so the sample is
//! random, and a walk finds the sampled keys without reading the others. A command on any other key costs one comparison.
//!
//! Source: Waldspurger et al., "Efficient MRC construction with SHARDS", FAST 2015.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::splitmix;
use parking_lot::Mutex;

use super::account::cost;
use super::entry::Entry;
use super::table::Table;
use crate::base::padded::Padded;
use crate::value::Kind;

/// The queue asks to be emptied at this number of events, or when a quarter of its space for names is used.
const BATCH: usize = 32;
/// After this many writes in a row, a key's size is measured once per millisecond.
const HOT_REPEATS: u8 = 16;
/// At most one read in this many is drawn.
const READ_STRIDE: u64 = 64;
/// The space for names, per event. Most events have no name.
const NAME_BYTES_PER_EVENT: usize = 16;
/// How many bytes are kept from the start of a long name.
pub const NAME_HEAD: usize = 96;
/// How many are kept from its end, so that a pattern for that still matches.
const NAME_TAIL: usize = 32;

/// Identifies a key in a database. Keys with the lowest numbers are sampled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyId(pub(crate) u64);

impl KeyId {
    const DB_MASK: u64 = u16::MAX as u64;

    #[inline]
    pub(crate) fn new(hash: u64, db: usize) -> Self {
        Self(Table::leading(hash, u64::BITS) & !Self::DB_MASK | db as u64 & Self::DB_MASK)
    }

    pub(crate) fn has_database_of(self, other: Self) -> bool {
        self.0 & Self::DB_MASK == other.0 & Self::DB_MASK
    }
}

/// What the simulation knows of a stored key.
#[derive(Debug, Clone, Copy, Default)]
#[repr(Rust, packed)]
pub(crate) struct Item {
    /// 0 if the key does not expire.
    expiry: u64,
    pub(crate) cost: u32,
    pub(crate) is_string: bool,
}

impl Item {
    pub(crate) fn of(entry: &Entry) -> Self {
        Self {
            expiry: Self::expiry_of(entry),
            cost: cost(entry).try_into().unwrap_or(u32::MAX),
            is_string: entry.kind() == Some(Kind::String),
        }
    }

    fn expiry_of(entry: &Entry) -> u64 {
        entry.deadline().map_or(0, |time| time.0.max(1))
    }

    pub(crate) fn permanent_string(cost: u32) -> Self {
        Self { expiry: 0, cost, is_string: true }
    }

    #[inline]
    pub(crate) fn expiry(&self) -> Option<Timestamp> {
        (self.expiry != 0).then_some(Timestamp(self.expiry))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Hit,
    /// A hit that is no use of the key, such as EXISTS.
    Peek,
    /// Has the key's name.
    Miss,
    Write,
    /// A new expiry time, or none.
    Expire,
    /// Compression has changed the key's cost. The event has no time.
    Resize,
    /// Also of an absent key, which a larger cache may hold.
    Delete,
    Evict,
    /// Of the database in the event's key.
    Flush,
    FlushAll,
    /// A read that was drawn at random, whether or not its key is sampled. Both have the key's name.
    RandomHit,
    RandomMiss,
}

impl Action {
    fn changed_keys(self) -> u64 {
        match self {
            Self::Write | Self::Expire | Self::Delete | Self::Evict => 1,
            Self::Flush | Self::FlushAll => u32::MAX.into(),
            Self::Hit | Self::Peek | Self::Miss | Self::Resize | Self::RandomHit | Self::RandomMiss => 0,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) key: KeyId,
    pub(crate) time: Timestamp,
    pub(crate) item: Item,
    pub(crate) action: Action,
    /// How many times it happened.
    pub(crate) count: u8,
    pub(crate) name_len: u8,
}

/// Events in a fixed amount of memory.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    pub(crate) events: Vec<Event>,
    /// The names of the events, one after the other.
    pub(crate) names: Vec<u8>,
    /// How many events did not fit.
    pub(crate) lost: u64,
    /// How many keys those events changed.
    pub(crate) lost_changes: u64,
}

impl Queue {
    pub(crate) fn with_bytes(bytes: usize) -> Self {
        let events = bytes / (size_of::<Event>() + NAME_BYTES_PER_EVENT);
        Self {
            events: Vec::with_capacity(events),
            names: Vec::with_capacity(events * NAME_BYTES_PER_EVENT),
            lost: 0,
            lost_changes: 0,
        }
    }

    /// Finds the same event among the last two, and makes it the last. A hot key then neither fills the queue nor costs a
    /// simulation per request.
    #[inline]
    fn repeated(&mut self, key: KeyId, action: Action) -> Option<&mut Event> {
        // Only the events with a name need an exact count. The others stop at the maximum.
        let is_repeat = |old: &Event| {
            old.key == key && old.action == action && (old.count < u8::MAX || old.name_len == 0)
        };
        // The cause of a miss depends on its place among the key's events, and names are stored in order.
        let commutes = |old: &Event| old.key == key && old.name_len == 0;
        match self.events.as_mut_slice() {
            [.., last] if is_repeat(last) => {}
            [.., before, last] if is_repeat(before) && commutes(last) && commutes(before) => {
                std::mem::swap(before, last);
            }
            _ => return None,
        }
        self.events.last_mut()
    }
}

/// The parts of a name that are kept.
pub(crate) fn shortened(name: &[u8]) -> [&[u8]; 2] {
    let (head, rest) = name.split_at(name.len().min(NAME_HEAD));
    [head, &rest[rest.len().saturating_sub(NAME_TAIL)..]]
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    /// Keys below this are sampled. Both bounds are 0 while nothing is simulated.
    key_bound: AtomicU64,
    /// Of one read in `READ_STRIDE`, those are drawn for which a random number is below this.
    read_bound: AtomicU64,
    /// Counts the times that all keys of a slot came or went without events.
    bulk_changes: AtomicU64,
    is_due: Padded<AtomicBool>,
    queue: Padded<Mutex<Queue>>,
}

impl Trace {
    #[inline(always)]
    pub(crate) fn samples(&self, hash: u64) -> bool {
        Table::leading(hash, u64::BITS) < self.key_bound.load(Relaxed)
    }

    /// Whether a read is drawn. `sequence` differs from one read to the next.
    #[inline(always)]
    pub(crate) fn draws(&self, hash: u64, sequence: u64) -> bool {
        let number = hash.wrapping_add(sequence);
        number.is_multiple_of(READ_STRIDE) && splitmix::next(&mut { number }) < self.read_bound.load(Relaxed)
    }

    pub(crate) fn set_bounds(&self, keys: u64, reads: u64) {
        self.key_bound.store(keys, Relaxed);
        self.read_bound.store(reads, Relaxed);
    }

    /// Queues an event. `name` is empty unless the action has one.
    #[cold]
    pub(crate) fn push(
        &self,
        key: KeyId,
        time: Timestamp,
        action: Action,
        entry: Option<&Entry>,
        name: &[u8],
    ) {
        let mut queue = self.queue.lock();
        if let Some(event) = queue.repeated(key, action) {
            if let Some(entry) = entry {
                let is_hot = event.count >= HOT_REPEATS && event.time == time;
                if is_hot {
                    event.item.expiry = Item::expiry_of(entry);
                } else {
                    event.item = Item::of(entry);
                }
            }
            event.time = time;
            event.count = event.count.saturating_add(1);
            return;
        }
        // Background compression can outrun the simulation of an idle node, and must not displace commands.
        if action == Action::Resize && queue.events.len() > queue.events.capacity() / 2 {
            return;
        }
        let name_len = name.len().min(NAME_HEAD + NAME_TAIL);
        let is_full = queue.events.len() == queue.events.capacity()
            || queue.names.len() + name_len > queue.names.capacity();
        if is_full {
            queue.lost += 1;
            queue.lost_changes += action.changed_keys();
            return;
        }
        let item = entry.map(Item::of).unwrap_or_default();
        queue.events.push(Event { key, time, item, action, count: 1, name_len: name_len as u8 });
        if name_len > 0 {
            for part in shortened(name) {
                queue.names.extend_from_slice(part);
            }
        }
        if queue.events.len() >= BATCH || queue.names.len() > queue.names.capacity() / 4 {
            self.is_due.store(true, Relaxed);
        }
    }

    #[inline]
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }

    /// Exchanges the queue for an empty one.
    pub(crate) fn swap(&self, empty: &mut Queue) {
        let mut queue = self.queue.lock();
        std::mem::swap(&mut *queue, empty);
        self.is_due.store(false, Relaxed);
    }

    pub(crate) fn note_bulk_change(&self) {
        self.bulk_changes.fetch_add(1, Relaxed);
    }

    pub(crate) fn bulk_changes(&self) -> u64 {
        self.bulk_changes.load(Relaxed)
    }
}
