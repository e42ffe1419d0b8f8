//! Counts the writes to the keys that are being loaded, as a server's invalidations and this client's own calls show them.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

use crate::lock;

#[derive(Debug, Default)]
struct Counts {
    watchers: usize,
    writes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    keys: Mutex<HashMap<Bytes, Counts>>,
    len: AtomicUsize,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.len.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn watch(&self, key: &Bytes) -> Watcher<'_> {
        let mut keys = lock(&self.keys);
        keys.entry(key.clone()).or_default().watchers += 1;
        self.len.store(keys.len(), Ordering::Relaxed);
        Watcher { changes: self, key: key.clone() }
    }

    pub(crate) fn note<'a>(&self, written: impl IntoIterator<Item = &'a [u8]>) {
        let mut keys = lock(&self.keys);
        for key in written {
            if let Some(counts) = keys.get_mut(key) {
                counts.writes += 1;
            }
        }
    }

    /// Takes the keys of an invalidation. Null stands for all.
    pub(crate) fn invalidate(&self, written: &Frame) {
        match written.as_elements() {
            Some(written) => self.note(written.iter().filter_map(Frame::as_bytes)),
            None => lock(&self.keys).values_mut().for_each(|counts| counts.writes += 1),
        }
    }
}

pub(crate) struct Watcher<'a> {
    changes: &'a Changes,
    key: Bytes,
}

impl Watcher<'_> {
    pub(crate) fn writes(&self) -> u64 {
        lock(&self.changes.keys).get(&self.key).map_or(0, |counts| counts.writes)
    }
}

impl Drop for Watcher<'_> {
    fn drop(&mut self) {
        let mut keys = lock(&self.changes.keys);
        let Some(counts) = keys.get_mut(&self.key) else { return };
        counts.watchers -= 1;
        if counts.watchers == 0 {
            keys.remove(&self.key);
            self.changes.len.store(keys.len(), Ordering::Relaxed);
        }
    }
}
