//! Lets KEYS and DBSIZE describe one moment while commands go on.
//!
//! A [`Moment`] begins under the global lock, when no command is halfway. From then on, the first change to each matching key or to each
//! slot's length is noted in its journal, under the slot's lock. The walk takes the journal's word over the slot's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::glob::{self, Case};
use nuthatch_proto::ids::Timestamp;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::entry::Entry;
use super::shared::Shared;
use super::slot::{Gate, Place, SlotData};
use super::table::Table;

/// About what a noted key takes beside its name.
const KEY_OVERHEAD: usize = 80;

/// A place in the order of a walk: a slot's index, and a point in its table.
pub(crate) type Position = (usize, u64);

/// What is about to happen in an open slot.
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    Insert(&'a Entry),
    Remove(&'a Entry),
    /// All its keys are removed or replaced.
    Clear,
}

/// The journals of an engine.
#[derive(Default)]
pub(crate) struct Journals {
    is_any: AtomicBool,
    all: RwLock<Vec<Arc<Journal>>>,
    /// The memory of all noted keys.
    bytes: AtomicUsize,
}

struct Journal {
    db: usize,
    time: Timestamp,
    /// Without one, only the slots' lengths are noted.
    pattern: Option<Box<[u8]>>,
    bytes_max: usize,
    changes: Mutex<Changes>,
}

#[derive(Default)]
pub(crate) struct Changes {
    /// The length that each changed slot had at the moment.
    pub(crate) lengths: BTreeMap<usize, usize>,
    /// Whether each changed key existed then.
    pub(crate) keys: BTreeMap<(Position, Box<[u8]>), bool>,
    /// The walk has finished the slots below this.
    first_slot: usize,
    /// The keys of that moment are lost, after a flush or too many changes.
    is_void: bool,
    bytes: usize,
}

impl SlotData {
    /// Tells running KEYS and DBSIZE commands of a change. `len` is the number of keys before it.
    #[inline]
    pub(super) fn note(&self, shared: &Shared, at: Place, len: usize, event: Event<'_>) {
        if shared.journals.is_any.load(Relaxed) && self.gate() == Gate::Open {
            shared.journals.note_in_each(shared, at, len, event);
        }
    }
}

impl Journals {
    #[cold]
    fn note_in_each(&self, shared: &Shared, at: Place, len: usize, event: Event<'_>) {
        let slot = at.slot.index();
        for journal in self.all.read().iter().filter(|journal| journal.db == at.db) {
            let Some(pattern) = &journal.pattern else {
                journal.changes.lock().lengths.entry(slot).or_insert(len);
                continue;
            };
            let (entry, existed) = match event {
                Event::Insert(entry) => (entry, false),
                Event::Remove(entry) => (entry, entry.is_alive(journal.time)),
                Event::Clear => {
                    journal.changes.lock().is_void = true;
                    continue;
                }
            };
            if !glob::matches(pattern, entry.key(), Case::Sensitive) {
                continue;
            }
            let mut changes = journal.changes.lock();
            let key = ((slot, Table::point(shared.hash.of(entry.key()))), entry.key().into());
            if !changes.is_void && slot >= changes.first_slot && !changes.keys.contains_key(&key) {
                let bytes = KEY_OVERHEAD + entry.key().len();
                changes.keys.insert(key, existed);
                changes.bytes += bytes;
                changes.is_void = self.bytes.fetch_add(bytes, Relaxed) > journal.bytes_max;
            }
        }
    }
}

/// The moment that a walk describes. Dropping it ends its journal.
pub struct Moment {
    journal: Arc<Journal>,
    journals: Arc<Journals>,
}

impl std::fmt::Debug for Moment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Moment").finish_non_exhaustive()
    }
}

impl Moment {
    pub(crate) fn begin(
        shared: &Shared,
        db: usize,
        time: Timestamp,
        pattern: Option<&[u8]>,
        bytes_max: usize,
    ) -> Self {
        let pattern = pattern.map(Box::from);
        let journal = Arc::new(Journal { db, time, pattern, bytes_max, changes: Mutex::default() });
        let journals = Arc::clone(&shared.journals);
        let mut all = journals.all.write();
        all.push(Arc::clone(&journal));
        journals.is_any.store(true, Relaxed);
        drop(all);
        Self { journal, journals }
    }

    /// Whether the keys of the moment can no longer be listed.
    pub fn is_void(&self) -> bool {
        self.changes().is_void
    }

    pub(crate) fn time(&self) -> Timestamp {
        self.journal.time
    }

    /// No slot may be locked while this is held.
    pub(crate) fn changes(&self) -> MutexGuard<'_, Changes> {
        self.journal.changes.lock()
    }

    /// Stops noting keys in the slots below this index.
    pub(crate) fn finish_below(&self, slot: usize) {
        self.changes().first_slot = slot;
    }
}

impl Drop for Moment {
    fn drop(&mut self) {
        let mut all = self.journals.all.write();
        all.retain(|other| !Arc::ptr_eq(other, &self.journal));
        self.journals.is_any.store(!all.is_empty(), Relaxed);
        self.journals.bytes.fetch_sub(self.changes().bytes, Relaxed);
    }
}
