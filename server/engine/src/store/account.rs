//! The memory, hits and evictions of one database.
//!
//! A database has a total in each slot, so that a flush or a swap need not look at its keys. Threads batch their changes to the database's
//! total in stripes, so that writers rarely share a cache line.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::slot::Slot;

use super::entry::Entry;
use super::standing::Queues;

const STRIPES: usize = 16;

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

/// For each slot, the total of its selected database. Each is read and written under its slot's lock.
#[derive(Default)]
pub(crate) struct SlotBytes(OnceLock<Box<[AtomicI64]>>);

impl SlotBytes {
    fn of(&self, slot: Slot) -> &AtomicI64 {
        &self.0.get_or_init(|| Slot::all().map(|_| AtomicI64::new(0)).collect())[slot.index()]
    }

    pub(super) fn add(&self, slot: Slot, bytes: i64) {
        let total = self.of(slot);
        total.store(total.load(Relaxed) + bytes, Relaxed);
    }

    pub(super) fn replace(&self, slot: Slot, bytes: i64) -> i64 {
        self.of(slot).swap(bytes, Relaxed)
    }
}

#[derive(Default)]
pub(crate) struct Account {
    total: AtomicI64,
    stripes: [Stripe; STRIPES],
    pub(crate) queues: Queues,
}

impl Account {
    pub(crate) fn new(shared: &Queues) -> Self {
        let account = Self::default();
        account.queues.align_with(shared);
        account
    }

    #[inline]
    fn stripe(&self) -> &Stripe {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static OWN: usize = THREADS.fetch_add(1, Relaxed));
        &self.stripes[OWN.with(|own| *own) % STRIPES]
    }

    pub(super) fn add(&self, bytes: i64) {
        let pending = &self.stripe().pending;
        if (pending.fetch_add(bytes, Relaxed) + bytes).abs() >= BATCH {
            self.total.fetch_add(pending.swap(0, Relaxed), Relaxed);
        }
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
