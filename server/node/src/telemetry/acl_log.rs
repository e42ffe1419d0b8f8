//! The recent denials and failed logins of ACL LOG, and their counters.

use std::sync::atomic::{AtomicU64, Ordering};

use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

use super::recent::Recent;

/// An event joins an equal one among this many recent entries, if that was updated within this many milliseconds.
const GROUP_ENTRIES: usize = 10;
const GROUP_MS: u64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    Auth,
    Command,
    Key,
    Channel,
    Database,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
            Self::Database => "database",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) reason: Reason,
    /// `toplevel`, `multi` or `lua`.
    pub(crate) context: &'static str,
    pub(crate) object: String,
    pub(crate) user: String,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) id: usize,
    pub(crate) event: Event,
    pub(crate) count: usize,
    /// The latest client, as CLIENT LIST describes it.
    pub(crate) client: String,
    pub(crate) created: Timestamp,
    pub(crate) updated: Timestamp,
}

#[derive(Debug, Default)]
pub(crate) struct AclLog {
    /// With the next id.
    entries: Mutex<(Recent<Entry>, usize)>,
    counts: [AtomicU64; 5],
}

impl AclLog {
    pub(crate) fn add(&self, event: Event, client: String, now: Timestamp, max_len: usize) {
        self.counts[event.reason as usize].fetch_add(1, Ordering::Relaxed);
        let (entries, next_id) = &mut *self.entries.lock();
        let is_same = |entry: &Entry| entry.event == event && now.0.abs_diff(entry.updated.0) <= GROUP_MS;
        let same = entries.iter().take(GROUP_ENTRIES).position(is_same);
        let entry = match same.and_then(|index| entries.remove(index)) {
            Some(entry) => Entry { count: entry.count + 1, client, updated: now, ..entry },
            None => {
                *next_id += 1;
                Entry { id: *next_id - 1, event, count: 1, client, created: now, updated: now }
            }
        };
        let texts = entry.client.capacity() + entry.event.object.capacity() + entry.event.user.capacity();
        entries.push(entry, texts, max_len);
    }

    pub(crate) fn newest(&self, count: usize) -> Vec<Entry> {
        self.entries.lock().0.iter().take(count).cloned().collect()
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().0 = Recent::default();
    }

    pub(crate) fn count(&self, reason: Reason) -> u64 {
        self.counts[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn reset_stats(&self) {
        self.counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
    }
}
