//! The search indexes of all databases, as writers see them.

use std::cell::Cell;
use std::sync::Arc;

use nuthatch_search::{Change, Index, KeyType, Prefixes};
use parking_lot::RwLock;

use super::entry::{Entry, ValueRef};
use super::slot::Place;
use crate::value::json::Document;
use crate::value::module::Variant;
use crate::value::{Collection, Hash};

/// Each index with its database, ascending by database and name.
pub(crate) type List = Arc<[(usize, Arc<Index>)]>;

thread_local! {
    static OWN_MARKS: Cell<OwnMarks> = const { Cell::new(OwnMarks::NONE) };
}

/// The marks that a thread has made since its last refresh.
#[derive(Clone, Copy)]
pub(crate) struct OwnMarks {
    pub(crate) count: usize,
    /// The first and the last position in the [`List`] that has one.
    pub(crate) first: usize,
    pub(crate) last: usize,
}

impl OwnMarks {
    const NONE: Self = Self { count: 0, first: usize::MAX, last: 0 };
}

/// Its lock is taken under those of slots.
#[derive(Default)]
pub(crate) struct Indexes(RwLock<(List, Prefixes)>);

impl Indexes {
    pub(crate) fn list(&self) -> List {
        Arc::clone(&self.0.read().0)
    }

    pub(crate) fn set(&self, list: List) {
        let prefixes = Prefixes::new(list.iter().map(|(db, index)| (*db, &**index.schema())));
        *self.0.write() = (list, prefixes);
    }

    pub(super) fn mark(&self, at: Place, key_type: KeyType, key: &[u8], change: Change) {
        let (list, prefixes) = &*self.0.read();
        for position in prefixes.covering(at.db, key) {
            let (_, index) = &list[position];
            if index.schema().key_type() == key_type {
                index.mark(at.slot, key, change);
                let OwnMarks { count, first, last } = OWN_MARKS.get();
                OWN_MARKS.set(OwnMarks {
                    count: count.saturating_add(1),
                    first: first.min(position),
                    last: last.max(position),
                });
            }
        }
    }

    pub(super) fn mark_slot(&self, at: Place) {
        for (_, index) in self.0.read().0.iter().filter(|(db, _)| *db == at.db) {
            index.mark_slot(at.slot);
        }
    }
}

#[inline]
pub(crate) fn has_own_marks() -> bool {
    OWN_MARKS.get().count > 0
}

pub(crate) fn take_own_marks() -> OwnMarks {
    OWN_MARKS.replace(OwnMarks::NONE)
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
