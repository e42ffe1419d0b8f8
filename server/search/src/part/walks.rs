//! The rows that scans have yet to visit. Writers renumber them, so a scan can unlock the part and still meets each document once.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use roaring::RoaringBitmap;

/// It is locked only under the lock of its part.
pub(crate) type Walk = Arc<Mutex<RoaringBitmap>>;

#[derive(Default)]
pub(crate) struct Walks(Mutex<Vec<Weak<Mutex<RoaringBitmap>>>>);

impl Walks {
    /// The rows follow their documents until the walk is dropped.
    pub(crate) fn add(&self, rows: RoaringBitmap) -> Walk {
        let walk = Arc::new(Mutex::new(rows));
        let mut all = self.0.lock();
        all.retain(|other| other.strong_count() > 0);
        all.push(Arc::downgrade(&walk));
        walk
    }

    /// The row `last` takes the place of `row`, whose document becomes the last if it `returns`.
    pub(super) fn swap_remove(&mut self, row: u32, last: u32, returns: bool) {
        for walk in self.0.get_mut().iter().filter_map(Weak::upgrade) {
            let mut rows = walk.lock();
            let was_unvisited = rows.remove(row);
            if rows.remove(last) {
                rows.insert(row);
            }
            if was_unvisited && returns {
                rows.insert(last);
            }
        }
    }
}
