//! Takes snapshots into temporary files: for dump.rdb, for the base of the append log, and for replicas of Redis. Those can
//! also get one through a [`Pipe`].
//!
//! Workers copy slot after slot while commands run ([`Copier`]); a command that is about to change a key that is not in the
//! file yet encodes it first ([`Engine::begin_snapshot`]). Only the calling thread writes the file, and what waits for it is in
//! the [`Sink`]. One snapshot is taken at a time.

mod copier;
mod sink;

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nuthatch_budget::{ProcessState, Share};
use nuthatch_config::Settings;
use nuthatch_engine::RdbVersion;
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{Engine, INDEXES_FIELD, Outline};
use nuthatch_proto::REDIS_VERSION;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{ClockReading, HISTORY_FIELD, Position, SnapshotWriter, TempFile};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use self::copier::Copier;
use self::sink::Sink;
use super::pipe::Pipe;
use super::stream_position;
use crate::effects::feed::backlog;
use crate::effects::log::checkpoints::CHECKPOINTS_FIELD;
use crate::sys::memory::BUDGET;
use crate::sys::workers::yield_to_requests;
use crate::sys::{clock, headroom};

/// About what a snapshot's thread, buffers and pipe take in a large node.
const WORKING_MEMORY: usize = 8 << 20;

/// How often, and for how long, a cache asks for that memory.
const MEMORY_ATTEMPTS: usize = 10;
const MEMORY_TIMEOUT: Duration = Duration::from_secs(2);

/// Files are synced in steps of about this size: one huge sync at the end would stall those of the append log.
const SYNC_STEP: u64 = 32 << 20;
const STEPS_PER_SIZE_CHECK: usize = 16;

/// What a snapshot holds, as decided at its moment.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// Set for a file that this node will load again.
    pub(crate) position: Option<Position>,
    /// By slot, empty if there are none: it is another shard's, so its keys may be partial or stale.
    pub(crate) hidden: Vec<bool>,
    /// The slots that a cluster node serves, in ascending order.
    pub(crate) served: Option<Vec<Slot>>,
    pub(crate) libraries: Libraries,
    /// The encoded definitions of the search indexes.
    pub(crate) indexes: String,
    pub(crate) clock: ClockReading,
    /// Set if keys carry their eviction history.
    pub(crate) history_time: Option<Timestamp>,
    /// Where the data stands in the command stream.
    pub(crate) stream: Option<backlog::Position>,
    pub(crate) version: RdbVersion,
    /// The standby checkpoints, for a file with a position.
    pub(crate) checkpoints: Option<String>,
}

impl Contents {
    fn hides(&self, slot: Slot) -> bool {
        self.hidden.get(slot.index()) == Some(&true)
    }
}

/// A complete snapshot. The file is removed unless it is persisted.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(crate) file: TempFile,
    pub(crate) len: u64,
    /// The most memory that it held while it was taken.
    pub(crate) memory: usize,
}

/// How far the running snapshot is.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) keys: usize,
    /// An estimate: the keys that slots had just after they were saved.
    pub(crate) saved: usize,
    pub(crate) peak_memory: usize,
}

/// Takes the snapshots of one engine, one at a time.
pub(crate) struct Snapshots {
    engine: Arc<Engine>,
    /// Aborts a snapshot when the node stops.
    stopping: watch::Receiver<bool>,
    has_stopped: AtomicBool,
    running: Mutex<()>,
    /// A client waits for the next snapshot.
    is_hurried: AtomicBool,
    /// The memory of the running snapshot's spool.
    spooled: Arc<AtomicUsize>,
    pub(crate) progress: Mutex<Progress>,
}

impl Snapshots {
    pub(crate) fn new(engine: Arc<Engine>, stopping: watch::Receiver<bool>) -> Self {
        Self {
            engine,
            stopping,
            has_stopped: AtomicBool::new(false),
            running: Mutex::new(()),
            is_hurried: AtomicBool::new(false),
            spooled: Arc::default(),
            progress: Mutex::default(),
        }
    }

    /// Waits for the running snapshot, and prevents new ones while the guard lives.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ()> {
        self.running.lock()
    }

    /// Has the running snapshot buffer what its replica has not read, because a client waits for the next one.
    /// The caller still holds its execution guard.
    pub(crate) fn hurry(&self) {
        self.is_hurried.store(true, Ordering::Relaxed);
    }

    /// Whether the running snapshot is about to free keys that were flushed or removed.
    pub(crate) fn is_freeing(&self) -> bool {
        self.engine.snapshot_backlog().is_some_and(|backlog| backlog.has_detached)
    }

    /// Whether keys change faster than even the scratch file takes their copies.
    pub(crate) fn is_congested(&self) -> bool {
        self.engine.snapshot_backlog().is_some_and(|backlog| backlog.bytes > sink::backlog_max())
    }

    /// Whether a write must wait for memory that the running snapshot holds.
    #[cold]
    pub(crate) fn defers_writes(&self, settings: &Settings, adds_data: bool) -> bool {
        let Some(backlog) = self.engine.snapshot_backlog() else { return false };
        if backlog.bytes > sink::backlog_max() {
            // Far from the limits, the backlog may grow.
            let spare = BUDGET.data_limit(settings.maxmemory).saturating_sub(BUDGET.data());
            if backlog.bytes as u64 > Share::SmallRequests.of(spare) {
                return true;
            }
        }
        if !adds_data || !backlog.has_detached {
            return false;
        }
        let limit = BUDGET.data_limit(settings.maxmemory);
        let overshoot = if settings.evicts { Share::Overshoot.of(limit) } else { 0 };
        // Compaction cannot move those keys, so writers leave what is above the target to the snapshot and to reads.
        BUDGET.data() > limit.saturating_add(overshoot) || BUDGET.above_target(0) > 0
    }

    /// Whether the excess over the limit is memory that the running snapshot will give back. Evicting an unsaved key for the
    /// snapshot's queues would only lengthen them, so they borrow the distance to the controller's target.
    #[cold]
    pub(crate) fn defers_eviction(&self, settings: &Settings) -> bool {
        let Some(backlog) = self.engine.snapshot_backlog() else { return false };
        if backlog.has_detached || backlog.bytes > sink::backlog_max() {
            return true;
        }
        let queued = backlog.bytes + self.spooled.load(Ordering::Relaxed).min(sink::spooled_max());
        let limit = BUDGET.data_limit(settings.maxmemory);
        limit != settings.maxmemory
            && BUDGET.data() < limit.saturating_add(queued as u64)
            && !BUDGET.has_unmet_demand()
            && BUDGET.process_state() != ProcessState::Evicting
    }

    /// Allows the last snapshots, after the node's other threads have stopped.
    pub(crate) fn allow_final(&self) {
        self.has_stopped.store(true, Ordering::Relaxed);
    }

    /// Takes a snapshot into that file. `at_the_moment` runs at its moment, while no thread has a turn. It takes
    /// long: the caller is a thread that may wait, and has no turn. An error from `check` ends it.
    pub(crate) fn take(
        &self,
        file: TempFile,
        check: impl Fn() -> io::Result<()>,
        at_the_moment: impl FnOnce() -> io::Result<Contents>,
    ) -> io::Result<Taken> {
        let (handle, mut synced, mut memory) = (file.file().try_clone()?, 0, 0);
        let directory = file.directory().to_owned();
        let mut steps = 0_usize;
        let sync = |sink: &Sink| {
            steps += 1;
            if sink.contents.position.is_some() && steps.is_multiple_of(STEPS_PER_SIZE_CHECK) {
                let len = handle.metadata()?.len();
                if len >= synced + SYNC_STEP {
                    handle.sync_data()?;
                    synced = len;
                }
            }
            memory = memory.max(sink.memory());
            check()
        };
        finish(self.write(file, &directory, at_the_moment, sync)?).map(|taken| Taken { memory, ..taken })
    }

    /// The same into a pipe, as fast as that is read, and for as long as `check` succeeds. `directory` is for a scratch file.
    pub(crate) fn stream(
        &self,
        pipe: Pipe,
        directory: &Path,
        at_the_moment: impl FnOnce() -> io::Result<Contents>,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let gauge = Arc::clone(&pipe.gauge);
        let pace = |_: &Sink| gauge.wait(&self.is_hurried, || self.still_wanted().and_then(|()| check()));
        self.write(pipe, directory, at_the_moment, pace)?.finish().map(drop)
    }

    /// Writes all keys. `pace` runs after each slice, and delays no command.
    fn write<W: Write>(
        &self,
        file: W,
        directory: &Path,
        at_the_moment: impl FnOnce() -> io::Result<Contents>,
        mut pace: impl FnMut(&Sink) -> io::Result<()>,
    ) -> io::Result<SnapshotWriter<W>> {
        let _one = self.running.lock();
        let workers = copier::workers();
        // After the other threads have stopped, none would evict.
        if !self.has_stopped.load(Ordering::Relaxed) {
            wait_for_memory(BUDGET.limits().buffer(WORKING_MEMORY).max(copier::working_memory(workers)));
        }
        let mut begun = None;
        let mut databases = Vec::new();
        self.engine.stand_still(|| {
            self.is_hurried.store(false, Ordering::Relaxed);
            let contents =
                Arc::new(Contents { history_time: self.engine.history_time(), ..at_the_moment()? });
            let includes = |slot| contents.position.is_some() || !contents.hides(slot);
            self.engine.begin_snapshot(includes, |outline| {
                self.progress.lock().keys = outline.keys();
                databases.extend(outline.databases.iter().map(|size| size.db));
                let sink = Arc::new(Sink::new(Arc::clone(&contents), directory, Arc::clone(&self.spooled)));
                begun = Some((Arc::clone(&sink), begin(file, outline, &contents)));
                sink
            });
            if contents.history_time.is_some() {
                self.engine.include_history(contents.clock.data);
            }
            io::Result::Ok(())
        })?;
        let (sink, writer) = begun.ok_or_else(|| io::Error::other("another snapshot is being taken"))?;
        let step = || {
            let held = sink.memory();
            let mut progress = self.progress.lock();
            progress.peak_memory = progress.peak_memory.max(held);
            drop(progress);
            yield_to_requests();
            self.still_wanted().and_then(|()| pace(&sink))
        };
        let count_saved = |slot| {
            let keys: usize = databases.iter().map(|&db| self.engine.count_keys_in_slot(db, slot)).sum();
            let mut progress = self.progress.lock();
            progress.saved = progress.keys.min(progress.saved + keys);
        };
        let written = sink.with_drainer(&self.engine, || {
            let mut writer = writer?;
            Copier::new(&self.engine, &sink, &count_saved).run(workers, &mut writer, step)?;
            Ok(writer)
        });
        self.engine.end_snapshot();
        *self.progress.lock() = Progress::default();
        written
    }

    /// Takes a snapshot without keys.
    pub(crate) fn take_without_keys(
        &self,
        file: TempFile,
        at_the_moment: impl FnOnce() -> Libraries,
    ) -> io::Result<Taken> {
        let libraries = self.engine.stand_still(at_the_moment);
        finish(begin(file, &Outline::default(), &Contents { libraries, ..Contents::default() })?)
    }

    /// Durably replaces `path`, which is in the snapshot's directory.
    pub(crate) fn keep_as(&self, taken: Taken, path: &Path) -> io::Result<()> {
        taken.file.file().sync_all()?;
        self.still_wanted()?;
        taken.file.persist(path)
    }

    fn still_wanted(&self) -> io::Result<()> {
        if *self.stopping.borrow() && !self.has_stopped.load(Ordering::Relaxed) {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the server is shutting down"));
        }
        Ok(())
    }
}

/// One attempt fails if a busy machine keeps the IO threads from evicting for a moment. Once the snapshot has begun, eviction
/// needs its disk, and reads would wait for that.
fn wait_for_memory(bytes: usize) {
    let _promised = headroom::scope();
    let began = clock::monotonic();
    for _ in 0..MEMORY_ATTEMPTS {
        if headroom::reserve(bytes, headroom::LONG_WAIT).is_ok()
            || !BUDGET.limits().evicts
            || began.elapsed() > MEMORY_TIMEOUT
        {
            return;
        }
    }
}

fn finish(writer: SnapshotWriter<TempFile>) -> io::Result<Taken> {
    writer.finish().map(|(file, len)| Taken { file, len, memory: 0 })
}

fn begin<W: Write>(file: W, outline: &Outline, contents: &Contents) -> io::Result<SnapshotWriter<W>> {
    let created = clock::wall().as_secs().to_string();
    let served = contents.served.as_deref().map(ranges);
    let mut fields = vec![("redis-ver", REDIS_VERSION), ("redis-bits", "64"), ("ctime", &created)];
    fields.extend(served.as_deref().map(|ranges| ("nuthatch-slots", ranges)));
    let stream = contents.stream.as_ref().map(stream_position::fields);
    fields.extend(stream.iter().flatten().map(|(name, value)| (*name, value.as_str())));
    fields.extend(contents.checkpoints.as_deref().map(|text| (CHECKPOINTS_FIELD, text)));
    fields.extend((!contents.indexes.is_empty()).then_some((INDEXES_FIELD, contents.indexes.as_str())));
    fields.extend(contents.history_time.map(|_| HISTORY_FIELD));
    let clock = contents.position.as_ref().map(|_| contents.clock.to_string());
    fields.extend(clock.as_deref().map(|reading| (ClockReading::FIELD, reading)));
    let outline =
        Outline { libraries: contents.libraries.clone(), version: contents.version, ..outline.clone() };
    SnapshotWriter::new(file, &outline, &fields, contents.position.as_ref())
}

/// For example `0-5460,6000-6000`.
fn ranges(slots: &[Slot]) -> String {
    let runs = slots.chunk_by(|slot, next| slot.index() + 1 == next.index());
    runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect::<Vec<_>>().join(",")
}
