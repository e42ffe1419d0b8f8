//! State that all slots of an engine share.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

use crate::store::account::{Account, SlotBytes};
use crate::store::compression::Compression;
use crate::store::entry::Entry;
use crate::store::indexes::Indexes;
use crate::store::journal::Journals;
use crate::store::key_hash::KeyHash;
use crate::store::meter::Hooks;
use crate::store::occupied::Occupancy;
use crate::store::reclaim::Reclaim;
use crate::store::slot::{Hashed, Place};
use crate::store::stamp::{Kind, PolicyChange, Stamp, Used};
use crate::store::standing::Queues;
use crate::store::trace::Trace;
use crate::store::tuning::{Tuned, Uses};

/// A snapshot copies about so many bytes under a lock, and a larger value in several slices.
pub(crate) const SLICE: usize = if cfg!(test) { 64 } else { 256 * 1024 };

/// What all slots of an engine have in common.
pub(crate) struct Shared {
    pub(crate) hash: KeyHash,
    pub(crate) tuned: Tuned,
    /// Shared with engines that load data for this one.
    pub(crate) compression: Arc<Compression>,
    pub(crate) reclaim: Reclaim,
    pub(crate) adopter: Mutex<Option<Arc<dyn Adopter>>>,
    pub(crate) occupancy: Occupancy,
    pub(crate) slot_bytes: SlotBytes,
    pub(crate) indexes: Indexes,
    pub(crate) journals: Arc<Journals>,
    /// Whether a command for Memcached items has run. Until then, no read pays for noting that an item was read.
    serves_items: AtomicBool,
    pub(crate) trace: Trace,
    /// For all databases, unless they are counted separately.
    queues: Queues,
    databases: Box<[PerDatabase]>,
    pub(crate) counts_databases: AtomicBool,
    /// Whether a key has ever held a stream.
    pub(crate) had_streams: AtomicBool,
    pub(crate) passive: AtomicBool,
    pub(crate) frozen: AtomicBool,
}

#[derive(Default)]
struct PerDatabase {
    /// Its [`Uses`], as one of the constants below.
    uses: AtomicU8,
    /// Set by the first conversion of usage bits, because the engine has no clock when the policy is changed.
    policy_change: Mutex<Option<PolicyChange>>,
    account: OnceLock<Box<Account>>,
    has_indexes: AtomicBool,
    index_bytes: Arc<AtomicUsize>,
}

const TIME: u8 = 0;
const COUNT: u8 = 1;
const QUEUE: u8 = 2;
const DENSITY: u8 = 3;

impl Shared {
    #[inline]
    pub(crate) fn serves_items(&self) -> bool {
        self.serves_items.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn note_item_command(&self) {
        // A store each time would move the cache line between threads.
        if !self.serves_items() {
            self.serves_items.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn new(seed: u64, databases: usize) -> Self {
        Self {
            hash: KeyHash::new(seed),
            tuned: Tuned::new(seed),
            compression: Arc::new(Compression::new(databases, seed)),
            reclaim: Reclaim::default(),
            adopter: Mutex::new(None),
            occupancy: Occupancy::new(databases),
            slot_bytes: SlotBytes::default(),
            journals: Arc::default(),
            serves_items: AtomicBool::new(false),
            indexes: Indexes::default(),
            trace: Trace::default(),
            queues: Queues::default(),
            databases: (0..databases).map(|_| PerDatabase::default()).collect(),
            counts_databases: AtomicBool::new(false),
            had_streams: AtomicBool::new(false),
            passive: AtomicBool::new(false),
            frozen: AtomicBool::new(false),
        }
    }

    /// Whether what is past its deadline stays, hidden, until somebody says that it is gone.
    #[inline]
    pub(crate) fn is_passive(&self) -> bool {
        self.passive.load(Ordering::Relaxed) || self.frozen.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn hashed<'k>(&'k self, key: &'k [u8]) -> Hashed<'k> {
        Hashed { bytes: key, hash: self.hash.of(key), shared: self }
    }

    /// What the stamps of a database's keys mean.
    #[inline]
    pub(crate) fn uses(&self, db: usize) -> Uses {
        match self.databases[db].uses.load(Ordering::Relaxed) {
            TIME => Uses::Time,
            COUNT => Uses::Count(self.tuned.counting()),
            QUEUE => Uses::Queue,
            _ => Uses::Density,
        }
    }

    /// An entry's usage bits, in the form that `uses` gives them.
    #[inline]
    pub(crate) fn usage(&self, db: usize, entry: &Entry, uses: Uses, now: Timestamp) -> Stamp {
        let stamp = entry.stamp();
        if stamp.kind() == Kind::of(uses) { stamp } else { self.convert(db, stamp, Kind::of(uses), now) }
    }

    #[cold]
    fn convert(&self, db: usize, stamp: Stamp, to: Kind, now: Timestamp) -> Stamp {
        let queues = self.queues(db);
        let mut last = self.databases[db].policy_change.lock();
        let change = match *last {
            Some(change) if change.to == to => change,
            Some(_) | None => *last.insert(PolicyChange { to, time: now, tick: queues.now() }),
        };
        stamp.convert(change, self.tuned.counting(), queues)
    }

    pub(crate) fn set_uses(&self, db: usize, uses: Uses) {
        let code = match uses {
            Uses::Time => TIME,
            Uses::Count(counting) => {
                self.tuned.set_counting(counting);
                COUNT
            }
            Uses::Queue => QUEUE,
            Uses::Density => DENSITY,
        };
        let former = self.uses(db);
        self.databases[db].uses.store(code, Ordering::Relaxed);
        if Kind::of(former) != Kind::of(uses) {
            *self.databases[db].policy_change.lock() = None;
        }
    }

    #[inline]
    pub(crate) fn account(&self, db: usize) -> &Account {
        self.databases[db].account.get_or_init(|| Box::new(Account::new(&self.queues)))
    }

    #[inline]
    pub(crate) fn existing_account(&self, db: usize) -> Option<&Account> {
        self.databases.get(db)?.account.get().map(Box::as_ref)
    }

    /// The hooks of a database in a slot that it enters. Whoever changes them then visits all slots.
    pub(crate) fn hooks(&self, db: usize) -> Hooks {
        let mut hooks = Hooks::empty();
        hooks.set(Hooks::ACCOUNT, self.counts_databases.load(Ordering::Relaxed));
        hooks.set(Hooks::INDEXES, self.databases[db].has_indexes.load(Ordering::Relaxed));
        hooks
    }

    pub(crate) fn set_has_indexes(&self, db: usize, has_indexes: bool) {
        self.databases[db].has_indexes.store(has_indexes, Ordering::Relaxed);
    }

    /// The memory of a database's search indexes.
    #[inline]
    pub(crate) fn index_bytes(&self, db: usize) -> &Arc<AtomicUsize> {
        &self.databases[db].index_bytes
    }

    #[inline]
    pub(crate) fn queues(&self, db: usize) -> &Queues {
        if self.counts_databases.load(Ordering::Relaxed) { &self.account(db).queues } else { &self.queues }
    }

    /// Makes the stamps that are given here valid in `other`.
    pub(crate) fn align_queues_with(&self, other: &Self) {
        self.queues.align_with(&other.queues);
        for db in (0..self.databases.len()).filter(|&db| other.existing_account(db).is_some()) {
            self.account(db).queues.align_with(other.queues(db));
        }
    }

    /// The history of an entry at `now`; empty without a time.
    pub(crate) fn history(&self, db: usize, entry: &Entry, now: Option<Timestamp>) -> Used {
        let Some(now) = now else { return Used::default() };
        let uses = self.uses(db);
        Used::of(self.usage(db, entry, uses, now), now, uses, self.queues(db))
    }

    /// Disposes of an entry that was removed whole from a slot, which is still locked.
    #[inline]
    pub(crate) fn discard(&self, place: Place, entry: Entry) {
        let unneeded = if is_adoptable(&entry) { self.offer_to_snapshot(place, entry) } else { Some(entry) };
        unneeded.into_iter().for_each(|entry| self.reclaim.entry(entry));
    }

    #[cold]
    fn offer_to_snapshot(&self, place: Place, entry: Entry) -> Option<Entry> {
        let Some(adopter) = self.adopter.lock().clone() else { return Some(entry) };
        adopter.adopt(place, entry)
    }
}

/// Takes over large values that leave the store, so that a running snapshot need not copy them first.
pub(crate) trait Adopter: Send + Sync {
    /// Returns the entry unless it is still needed. Its slot is locked.
    fn adopt(&self, place: Place, entry: Entry) -> Option<Entry>;
}

/// Whether a value is worth handing to a snapshot. Smaller ones are saved before their removal.
#[inline]
pub(crate) fn is_adoptable(entry: &Entry) -> bool {
    entry.memory_bytes() > SLICE
}
