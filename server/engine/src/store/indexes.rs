//! The search indexes of all databases, as writers see them.

use std::cell::Cell;
use std::sync::Arc;

use nuthatch_search::{Change, Index, KeyType};
use parking_lot::RwLock;

use super::entry::{Entry, ValueRef};
use super::slot::Place;
use crate::value::json::Document;
use crate::value::module::Variant;
use crate::value::{Collection, Hash};

/// Each index with its database, ascending by database and name.
pub(crate) type List = Arc<[(usize, Arc<Index>)]>;

thread_local! {
    /// How many marks this thread has made since its last refresh.
    static OWN_MARKS: Cell<usize> = const { Cell::new(0) };
}

/// Its lock is taken under those of slots.
#[derive(Default)]
pub(crate) struct Indexes(RwLock<List>);

impl Indexes {
    pub(crate) fn list(&self) -> List {
        Arc::clone(&self.0.read())
    }

    pub(crate) fn set(&self, list: List) {
        *self.0.write() = list;
    }

    pub(super) fn mark(&self, at: Place, key_type: KeyType, key: &[u8], change: Change) {
        for (db, index) in self.0.read().iter() {
            if *db == at.db && index.schema().key_type() == key_type && index.schema().covers(key) {
                index.mark(at.slot, key, change);
                OWN_MARKS.set(OWN_MARKS.get().saturating_add(1));
            }
        }
    }

    pub(super) fn mark_slot(&self, at: Place) {
        for (_, index) in self.0.read().iter().filter(|(db, _)| *db == at.db) {
            index.mark_slot(at.slot);
        }
    }
}

#[inline]
pub(crate) fn has_own_marks() -> bool {
    OWN_MARKS.get() > 0
}

pub(crate) fn take_own_marks() -> usize {
    OWN_MARKS.take()
}

/// `None` for a value that no index covers.
pub(crate) fn key_type(entry: &Entry) -> Option<KeyType> {
    match entry.value() {
        ValueRef::String(_) => None,
        ValueRef::Object(object) => Hash::of(object).map(|_| KeyType::Hash),
        ValueRef::CompressedHash(_) => Some(KeyType::Hash),
        ValueRef::Module(module) => Document::of(module).map(|_| KeyType::Json),
    }
}
