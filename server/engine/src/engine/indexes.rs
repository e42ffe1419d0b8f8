//! Creates and drops search indexes, and refreshes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_search::{Definitions, Error, Extent, Growth, Halt, Index, KeyType, Schema};
use parking_lot::{Mutex, MutexGuard};

use super::Engine;
use super::documents::Documents;
use crate::base::json_dialect::JsonDialect;
use crate::format::foreign_search::ForeignSearch;
use crate::format::rdb::file::LoadError;
use crate::store::indexes::{List, OwnMarks, has_own_marks, take_own_marks};
use crate::value::json::Path;

/// The most keys that a writer refreshes at once. Upkeep does the rest.
const OWN_MARKS_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct Catalog {
    /// Held while indexes are created or dropped. It is locked before any slot.
    definitions: Mutex<Definitions>,
    /// A cluster keeps the definitions, so files and resyncs do not change them.
    is_external: AtomicBool,
    /// Indexes whose memory is still to be freed.
    dropped: Mutex<Vec<Arc<Index>>>,
    /// How many there are, with any that a thread is freeing. Each eviction reads it.
    dropped_count: AtomicUsize,
    skipped: Mutex<SkippedIndexes>,
}

/// The definitions that came with the last file or snapshot, and were not created.
#[derive(Debug, Default)]
pub struct SkippedIndexes {
    /// On a cluster node, those of a Nuthatch.
    pub definitions: Definitions,
    /// Those of Redis or Valkey.
    pub foreign: ForeignSearch,
}

/// Checks the JSON paths that a definition or a request names.
pub fn check_paths<'a>(schema: &Schema, paths: impl Iterator<Item = &'a [u8]>) -> Result<(), Error> {
    for path in paths.filter(|_| schema.key_type() == KeyType::Json) {
        if let Err(error) = Path::parse(path, JsonDialect::Current) {
            return Err(Error::Invalid(error.to_string().trim_start_matches("ERR ").to_owned()));
        }
    }
    Ok(())
}

fn find<'a>(list: &'a List, db: usize, name: &[u8]) -> Option<&'a Arc<Index>> {
    let at = list.binary_search_by(|(own, index)| (*own, index.schema().name()).cmp(&(db, name))).ok()?;
    Some(&list[at].1)
}

impl Engine {
    /// From now on, only [`Self::change_definitions`] creates and drops indexes.
    pub fn ignore_stored_definitions(&self) {
        self.catalog.is_external.store(true, Relaxed);
    }

    /// The indexes and aliases of all databases.
    pub fn definitions(&self) -> Definitions {
        self.catalog.definitions.lock().clone()
    }

    /// The index that has this name or alias.
    pub fn index(&self, db: usize, name: &[u8]) -> Option<Arc<Index>> {
        find(&self.shared.indexes.list(), db, name).cloned().or_else(|| {
            let definitions = self.catalog.definitions.lock();
            find(&self.shared.indexes.list(), db, definitions.resolve(db, name)?.name()).cloned()
        })
    }

    /// Runs one change at a time. An index whose definition stays is kept. The caller holds no slot's lock.
    pub fn change_definitions<R>(&self, change: impl FnOnce(&mut Definitions) -> R) -> R {
        self.change_indexes(Growth::FirstBuild, change)
    }

    fn change_indexes<R>(&self, growth: Growth, change: impl FnOnce(&mut Definitions) -> R) -> R {
        let mut definitions = self.catalog.definitions.lock();
        let result = change(&mut definitions);
        let old = self.shared.indexes.list();
        let mut new = Vec::new();
        let mut has_keys = BTreeMap::new();
        for (db, schema) in definitions.iter().filter(|(db, _)| *db < self.databases()) {
            let index = match find(&old, db, schema.name()).filter(|index| index.schema() == schema) {
                Some(index) => Arc::clone(index),
                None => {
                    let account = Arc::clone(self.shared.index_bytes(db));
                    let has_keys =
                        *has_keys.entry(db).or_insert_with(|| self.slots(db).any(|(_, slot)| slot.len() > 0));
                    let growth = if has_keys { growth } else { Growth::Following };
                    Arc::new(Index::new(
                        Arc::clone(schema),
                        self.shared.tuned.limits().hash_seed,
                        growth,
                        account,
                    ))
                }
            };
            new.push((db, index));
        }
        let [had, has] = [&old[..], &new].map(|list| BTreeSet::from_iter(list.iter().map(|(db, _)| *db)));
        // Before a refresh can see a new index, so that no write falls between a slot's scan and its first mark.
        for &db in has.difference(&had) {
            self.set_index_hooks(db, true);
        }
        for (db, index) in old.iter() {
            if definitions.get(*db, index.schema().name()) != Some(index.schema()) {
                index.close();
                self.catalog.dropped_count.fetch_add(1, Relaxed);
                self.catalog.dropped.lock().push(Arc::clone(index));
            }
        }
        self.shared.indexes.set(new.into());
        for &db in had.difference(&has) {
            self.set_index_hooks(db, false);
        }
        result
    }

    /// The same for a change that comes with the keys: from a file, a log or a primary's snapshot.
    pub fn change_stored_definitions(&self, change: impl FnOnce(&mut Definitions)) {
        if !self.catalog.is_external.load(Relaxed) {
            self.change_indexes(Growth::Following, change);
        }
    }

    /// Adds the definitions of an RDB file, and keeps the rest for [`Self::take_skipped_indexes`].
    pub(crate) fn load_definitions(&self, mut definitions: Definitions, foreign: ForeignSearch) {
        self.change_stored_definitions(|all| all.merge(std::mem::take(&mut definitions)));
        *self.skipped_indexes() = SkippedIndexes { definitions, foreign };
    }

    pub(crate) fn skipped_indexes(&self) -> MutexGuard<'_, SkippedIndexes> {
        self.catalog.skipped.lock()
    }

    /// The definitions that loading has skipped since the last call.
    pub fn take_skipped_indexes(&self) -> SkippedIndexes {
        std::mem::take(&mut self.skipped_indexes())
    }

    /// Reads the definitions in a file or a log.
    pub fn decode_definitions(&self, bytes: &[u8]) -> Result<Definitions, LoadError> {
        let unknown = |error: Error| LoadError::Unknown { what: "a search index", place: error.to_string() };
        let definitions = Definitions::decode(bytes).map_err(unknown)?;
        let last = definitions.iter().map(|(db, _)| db).max();
        match last.filter(|&db| db >= self.databases() && !self.catalog.is_external.load(Relaxed)) {
            Some(db) => Err(LoadError::NoDatabase(db as u64)),
            None => Ok(definitions),
        }
    }

    fn set_index_hooks(&self, db: usize, is_on: bool) {
        self.shared.set_has_indexes(db, is_on);
        for slot in Slot::all() {
            self.cell(slot).force_lock().set_indexed(db, is_on);
        }
    }

    /// Refreshes about as many keys as this thread has marked. It follows a batch of writes, and holds no slot's lock.
    #[inline]
    pub fn refresh_own_marks(&self) {
        if has_own_marks() {
            self.refresh_keys(take_own_marks());
        }
    }

    #[cold]
    fn refresh_keys(&self, marks: OwnMarks) {
        // More than its own, in case another writer has found a part locked.
        let mut left = 2 * marks.count.min(OWN_MARKS_MAX);
        let list = self.shared.indexes.list();
        // If the list has changed since, upkeep or a query applies the marks.
        let marked = list.get(marks.first..=marks.last).unwrap_or_default();
        // Large documents are left to upkeep, which knows the limits.
        self.refresh(marked, Extent::Keys, &|_, _| false, &mut || {
            left -= 1;
            left > 0
        });
    }

    /// Whether [`Self::refresh_indexes`] has work.
    pub fn has_index_work(&self) -> bool {
        self.has_dropped_index() || self.shared.indexes.list().iter().any(|(_, index)| index.is_dirty())
    }

    /// Whether an index has whole slots to read, and its database's indexes `may_grow`.
    pub fn is_building_indexes(&self, may_grow: &dyn Fn(usize, Growth) -> bool) -> bool {
        self.shared
            .indexes
            .list()
            .iter()
            .any(|(db, index)| index.build().is_some_and(|growth| may_grow(*db, growth)))
    }

    /// Whether a dropped index still holds memory.
    #[inline]
    pub fn has_dropped_index(&self) -> bool {
        self.catalog.dropped_count.load(Relaxed) > 0
    }

    /// Frees a little of a dropped index. Returns `false` if there is none.
    pub fn free_dropped_index(&self) -> bool {
        if !self.has_dropped_index() {
            return false;
        }
        let Some(index) = self.catalog.dropped.lock().pop() else { return true };
        if index.free_part() {
            self.catalog.dropped.lock().push(index);
        } else {
            self.catalog.dropped_count.fetch_sub(1, Relaxed);
        }
        true
    }

    /// Frees dropped indexes, and applies marks for as long as `proceed` allows. Returns whether it was stopped.
    /// `has_capacity` says whether a database's indexes may take more memory.
    pub fn refresh_indexes(
        &self,
        has_capacity: &dyn Fn(usize, Growth) -> bool,
        proceed: &mut dyn FnMut() -> bool,
    ) -> bool {
        while self.free_dropped_index() {
            if !proceed() {
                return true;
            }
        }
        let list = self.shared.indexes.list();
        for of_database in list.chunk_by(|(one, _), (other, _)| one == other) {
            let dirty = Vec::from_iter(
                of_database.iter().map(|(_, index)| &**index).filter(|index| index.is_dirty()),
            );
            let documents = Documents::new(self, of_database[0].0, Timestamp(0), has_capacity);
            let mut proceed = || if proceed() { Ok(()) } else { Err(Halt::Yield) };
            if dirty.len() > 1 && Index::read_slots_together(&dirty, &documents, &mut proceed).is_err() {
                return true;
            }
        }
        self.refresh(&list, Extent::All, has_capacity, proceed)
    }

    fn refresh(
        &self,
        indexes: &[(usize, Arc<Index>)],
        extent: Extent,
        has_capacity: &dyn Fn(usize, Growth) -> bool,
        proceed: &mut dyn FnMut() -> bool,
    ) -> bool {
        let mut proceed = || if proceed() { Ok(()) } else { Err(Halt::Yield) };
        indexes.iter().filter(|(_, index)| index.is_dirty()).any(|(db, index)| {
            let documents = Documents::new(self, *db, Timestamp(0), has_capacity);
            index.refresh(extent, &documents, &mut proceed).is_err()
        })
    }

    /// A number that changes whenever a slot's gate does.
    pub fn gate_changes(&self) -> u64 {
        self.cells.gate_changes()
    }
}
