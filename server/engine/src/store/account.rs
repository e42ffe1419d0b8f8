//! The memory, hits and evictions of one database.
//!
//! Each slot has a total, so that a flush or a swap need not look at its keys. Threads batch their changes to the database's
//! total in stripes, so that writers rarely share a cache line.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::slot::Slot;

use super::entry::Entry;
use super::standing::Queues;

const STRIPES: usize = 16;

/// The totals of so many slots are allocated together.
const CHUNK: usize = 128;
/// A stripe passes on its changes when they reach this many bytes.
const BATCH: i64 = 8 * 1024;
/// A key's average share of its slot's table, in bytes.
const TABLE_SHARE: i64 = 12;

/// What happened to a key.
#[derive(Clone, Copy)]
pub(crate) enum Event {
    Hit,
    Miss,
    Eviction,
}

#[derive(Default)]
#[repr(align(64))]
struct Stripe {
    pending: AtomicI64,
    events: [AtomicU64; 3],
}

pub(crate) struct Account {
    /// Each is written under its slot's lock.
    slots: Box<[OnceLock<Box<[AtomicI64; CHUNK]>>]>,
    total: AtomicI64,
    stripes: [Stripe; STRIPES],
    pub(crate) queues: Queues,
}

impl Account {
    pub(crate) fn new(shared: &Queues) -> Self {
        let (total, stripes, queues) = Default::default();
        let account = Self {
            slots: Slot::all().step_by(CHUNK).map(|_| OnceLock::new()).collect(),
            total,
            stripes,
            queues,
        };
        account.queues.align_with(shared);
        account
    }

    #[inline]
    fn stripe(&self) -> &Stripe {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = THREADS.fetch_add(1, Relaxed));
        &self.stripes[OWN.with(|own| *own) % STRIPES]
    }

    pub(super) fn add(&self, slot: Slot, bytes: i64) {
        let chunk =
            self.slots[slot.index() / CHUNK].get_or_init(|| Box::new([const { AtomicI64::new(0) }; CHUNK]));
        let slot = &chunk[slot.index() % CHUNK];
        let pending = &self.stripe().pending;
        slot.store(slot.load(Relaxed) + bytes, Relaxed);
        if (pending.fetch_add(bytes, Relaxed) + bytes).abs() >= BATCH {
            self.total.fetch_add(pending.swap(0, Relaxed), Relaxed);
        }
    }

    /// Takes a slot's total out.
    pub(super) fn take(&self, slot: Slot) -> i64 {
        let Some(chunk) = self.slots[slot.index() / CHUNK].get() else { return 0 };
        let bytes = chunk[slot.index() % CHUNK].load(Relaxed);
        self.add(slot, -bytes);
        bytes
    }

    #[inline]
    pub(super) fn count(&self, event: Event) {
        self.stripe().events[event as usize].fetch_add(1, Relaxed);
    }

    /// The bytes in use, without the last batch of each other thread.
    #[inline]
    pub(crate) fn estimate(&self) -> u64 {
        (self.total.load(Relaxed) + self.stripe().pending.load(Relaxed)).max(0) as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        let pending: i64 = self.stripes.iter().map(|stripe| stripe.pending.load(Relaxed)).sum();
        (self.total.load(Relaxed) + pending).max(0) as u64
    }

    /// Exact, but reads the other threads' stripes only near the bound.
    pub(crate) fn exceeds(&self, bound: u64) -> bool {
        let estimate = self.estimate();
        let is_near = estimate.abs_diff(bound) <= BATCH as u64 * STRIPES as u64;
        bound < if is_near { self.bytes() } else { estimate }
    }

    pub(crate) fn events(&self, event: Event) -> u64 {
        self.stripes.iter().map(|stripe| stripe.events[event as usize].load(Relaxed)).sum()
    }

    pub(crate) fn reset_events(&self) {
        self.stripes.iter().flat_map(|stripe| &stripe.events).for_each(|count| count.store(0, Relaxed));
    }
}

/// The bytes that an entry counts for.
pub(crate) fn cost(entry: &Entry) -> i64 {
    entry.memory_bytes() as i64 + TABLE_SHARE
}
