//! The status of loading, saving and rewriting.
//!
//! SAVE, BGSAVE and the save points write the same file, one at a time. The new file replaces the old one only when it is
//! complete and synced, so a failed save harms nothing.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nuthatch_engine::Loaded;
use nuthatch_storage::LoadProgress;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::redis_log::RedisLog;
use super::rewrites::Rewrites;
use crate::sys::clock;

/// How often a save that has to wait for another one looks whether that has ended.
pub(crate) const CLAIM_EVERY: Duration = Duration::from_millis(20);

/// After a save has failed, the save points wait so long.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How many keys were loaded, and how many were left out because they had expired.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct LoadedKeys {
    pub(crate) keys: u64,
    pub(crate) expired: u64,
}

/// How the saves went.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Record {
    /// When the data was last saved, in seconds since the epoch; at the start, when the node started.
    pub(crate) last_save: u64,
    /// How many changes had been made then.
    pub(crate) changes: u64,
    /// How long it took.
    pub(crate) took: Option<Duration>,
    /// When the one that is on began.
    pub(crate) began: Option<Instant>,
    /// How many succeeded.
    pub(crate) saves: u64,
    pub(crate) consecutive_failures: u64,
    /// Whether the running save is one that BGSAVE CANCEL may end, and whether it has.
    is_cancellable: bool,
    pub(crate) is_cancelled: bool,
    /// The most memory that the last snapshot, and the last base of the append log, held.
    pub(crate) save_memory: usize,
    pub(crate) rewrite_memory: usize,
    /// What was loaded at the start.
    pub(crate) loaded: LoadedKeys,
    /// When the last one ended.
    ended: Option<Instant>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Persistence {
    pub(crate) record: Mutex<Record>,
    /// The file is being written, or is about to be.
    busy: AtomicBool,
    /// A save in the background is to begin.
    pub(crate) wanted: Notify,
    failed: AtomicBool,
    /// A cluster node is to save after it has handed over and stopped.
    pub(crate) save_at_exit: AtomicBool,
    /// A snapshot that was not loaded. It is moved aside instead of being overwritten.
    pub(crate) unloaded_dump: Mutex<Option<PathBuf>>,
    /// The log of the Redis that this node replaces, as it was at startup.
    pub(crate) redis_log: Mutex<Option<RedisLog>>,
    pub(crate) loading: LoadProgress,
    pub(crate) rewrites: Mutex<Rewrites>,
    /// `dir` when the options were last applied; `None` until the files are loaded. Locked while they are applied.
    pub(crate) applied_dir: Mutex<Option<PathBuf>>,
}

impl Persistence {
    pub(crate) fn new() -> Self {
        let record = Record { last_save: clock::since_epoch().as_secs(), ..Record::default() };
        Self { record: Mutex::new(record), ..Self::default() }
    }

    /// Notes what was loaded at the start. The `changes` counted so far are on disk.
    pub(crate) fn set_loaded(&self, &Loaded { keys, expired, .. }: &Loaded, changes: u64) {
        let mut record = self.record.lock();
        (record.loaded, record.changes) = (LoadedKeys { keys, expired }, changes);
    }

    /// Whether a background save has failed, and no save has succeeded since.
    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// How the saves went.
    pub(crate) fn record(&self) -> Record {
        *self.record.lock()
    }

    /// Takes the right to write the file, for `ops/save`; `false` if somebody has it.
    pub(crate) fn claim(&self) -> bool {
        let ours = !self.busy.swap(true, Ordering::AcqRel);
        if ours {
            self.record.lock().began = Some(clock::monotonic());
        }
        ours
    }

    /// The same as soon as no other save is on.
    pub(crate) async fn claim_in_turn(&self) {
        while !self.claim() {
            sleep(CLAIM_EVERY).await;
        }
    }

    /// Begins a save in the background; `false` if one is on.
    pub(crate) fn begin(&self) -> bool {
        let ours = self.claim();
        if ours {
            self.record.lock().is_cancellable = true;
            self.wanted.notify_one();
        }
        ours
    }

    /// Cancels the save that [`Self::begin`] has started; `false` if there is none.
    pub(crate) fn cancel(&self) -> bool {
        let mut record = self.record.lock();
        record.is_cancelled = record.is_cancellable;
        record.is_cancelled
    }

    /// Records the outcome of a save that covered `changes`, and lets the next one begin.
    pub(crate) fn finish(&self, is_saved: bool, in_background: bool, changes: u64) {
        let mut record = self.record.lock();
        let began = record.began.take();
        (record.is_cancellable, record.is_cancelled) = (false, false);
        record.ended = Some(clock::monotonic());
        if is_saved {
            (record.last_save, record.changes) = (clock::since_epoch().as_secs(), changes);
            record.saves += 1;
        }
        if in_background || is_saved {
            self.failed.store(!is_saved, Ordering::Relaxed);
            record.consecutive_failures = if is_saved { 0 } else { record.consecutive_failures + 1 };
        }
        if in_background {
            record.took = began.map(|began| began.elapsed());
        }
        drop(record);
        self.busy.store(false, Ordering::Release);
    }

    /// Whether a save point asks for a save. `is_needed`: one is due whether a point is reached or not.
    pub(crate) fn is_due(&self, save_points: &[(u64, u64)], effects: u64, is_needed: bool) -> bool {
        let record = self.record();
        let waits = self.has_failed() && record.ended.is_some_and(|ended| ended.elapsed() < RETRY_AFTER);
        let changes = effects.saturating_sub(record.changes);
        let age = clock::since_epoch().as_secs().saturating_sub(record.last_save);
        let reached = |&(seconds, number): &(u64, u64)| age >= seconds && changes >= number && changes > 0;
        // Writes may be refused after a failure, so the retry cannot wait for more changes.
        !waits && save_points.iter().any(|point| is_needed || self.has_failed() || reached(point))
    }
}
