//! Takes the keys of a running snapshot from any thread, and keeps them within the memory limit until they are written.
//!
//! The thread that writes the snapshot may wait long for a disk or a replica. So a second one moves the engine's backlog to the
//! spool, and commands touch no file. If that falls behind too, [writes are deferred](super::Snapshots::defers_writes).

use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};

use nuthatch_budget::Share;
use nuthatch_engine::RdbVersion;
use nuthatch_engine::{Engine, PartSink, SnapshotBacklog, SnapshotSink, TimeShift, snapshot_bytes};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{SnapshotWriter, Spool};
use parking_lot::Mutex;

use super::Contents;
use crate::sys::headroom::OnShortage;
use crate::sys::memory::{BUDGET, Exempt};
use crate::sys::workers::yield_to_requests;
use crate::sys::{headroom, slabs};

/// The most that the spool holds in memory.
pub(super) fn spooled_max() -> usize {
    BUDGET.share(Share::Margin).min(32 << 20)
}

/// Writes wait while the engine's backlog is larger.
pub(super) fn backlog_max() -> usize {
    BUDGET.share(Share::Margin).clamp(1 << 20, 16 << 20)
}

/// The backlog for which the second thread is woken.
const DRAIN_FROM: usize = 512 * 1024;

pub(super) struct Sink {
    pub(super) contents: Arc<Contents>,
    spool: Spool,
    /// The memory of the workers' batches.
    pub(super) batched: AtomicUsize,
    /// For the spool's memory.
    exempt: Mutex<Exempt>,
    /// The same number, for threads that must not wait for the spool's lock.
    spooled: Arc<AtomicUsize>,
    /// The thread that moves the engine's backlog to the spool, until it is to end.
    drainer: Mutex<Option<Thread>>,
    /// The spool has overflowed into memory, for which keys have yet to be evicted.
    lacks_memory: AtomicBool,
    /// Why keys were left out.
    failure: OnceLock<String>,
}

impl Sink {
    /// What does not fit in memory waits in `directory`.
    pub(super) fn new(contents: Arc<Contents>, directory: &Path, spooled: Arc<AtomicUsize>) -> Self {
        Self {
            contents,
            spool: Spool::new(directory.to_owned(), spooled_max()),
            batched: AtomicUsize::new(0),
            spooled,
            drainer: Mutex::new(None),
            exempt: Mutex::new(Exempt::new(0)),
            lacks_memory: AtomicBool::new(false),
            failure: OnceLock::new(),
        }
    }

    /// About how much memory the whole snapshot holds.
    pub(super) fn memory(&self) -> usize {
        snapshot_bytes() + self.spool.memory() + self.batched.load(Ordering::Relaxed)
    }

    /// Runs `write` while a second thread drains the engine's backlog.
    pub(super) fn with_drainer<R>(
        &self,
        engine: &Engine,
        write: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<R> {
        /// Ends the thread also after a panic, because the scope waits for it.
        struct Stop<'a>(&'a Sink);

        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                if let Some(thread) = self.0.drainer.lock().take() {
                    thread.unpark();
                }
            }
        }

        thread::scope(|scope| {
            let _stop = Stop(self);
            let mut drainer = self.drainer.lock();
            let builder = thread::Builder::new().name("nuthatch-spool".to_owned());
            *drainer = Some(builder.spawn_scoped(scope, || self.drain(engine))?.thread().clone());
            drop(drainer);
            write()
        })
    }

    fn drain(&self, engine: &Engine) {
        while self.drainer.lock().is_some() {
            if engine.drain_snapshot() {
                yield_to_requests();
            } else {
                slabs::flush_cache();
                thread::park();
            }
        }
    }

    /// Writes the keys that are complete, and calls `pace` between the steps and at the end. The caller holds no slot's lock.
    pub(super) fn write_to(
        &self,
        writer: &mut SnapshotWriter<impl Write>,
        mut pace: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut step = || {
            if let Some(reason) = self.failure.get() {
                return Err(io::Error::new(io::ErrorKind::OutOfMemory, reason.clone()));
            }
            self.count_memory();
            if self.lacks_memory.swap(false, Ordering::Relaxed) {
                headroom::pause_applying();
            }
            pace()
        };
        self.spool.write_to(writer, &mut step)?;
        step()
    }

    fn count_memory(&self) {
        let mut exempt = self.exempt.lock();
        let bytes = self.spool.memory();
        exempt.resize(bytes);
        self.spooled.store(bytes, Ordering::Relaxed);
    }

    fn add(&self, add: impl FnOnce(&Spool)) {
        if self.failure.get().is_some() {
            return;
        }
        add(&self.spool);
        self.count_memory();
        if let Some(reason) = self.spool.overflow() {
            self.lacks_memory.store(true, Ordering::Relaxed);
            if headroom::available() < headroom::LARGE {
                self.failure.get_or_init(|| format!("{reason}, and no free memory is left instead"));
            }
        }
    }
}

impl SnapshotSink for Sink {
    fn version(&self) -> RdbVersion {
        self.contents.version
    }

    fn admit(&self, bytes: usize) -> bool {
        // Any thread may get here, and not all of them end their reservations.
        let _scope = headroom::scope();
        if headroom::reserve(bytes, OnShortage::Overdraw).is_ok() {
            return true;
        }
        self.failure.get_or_init(|| format!("a large value needs {bytes} bytes of free memory to be saved"));
        false
    }

    fn lacks(&self, bytes: usize) -> bool {
        bytes >= headroom::LARGE && bytes > headroom::available()
    }

    fn with_memory(&self, bytes: usize, work: &mut dyn FnMut()) {
        let _scope = headroom::scope();
        headroom::reserve(bytes, headroom::LONG_WAIT).unwrap_or_else(headroom::log_overrun);
        work();
    }

    /// Work that cannot be deferred takes free memory before it blocks its thread.
    fn may_queue(&self, queued: usize) -> bool {
        queued <= 2 * backlog_max()
            || (queued < headroom::available() / 2
                && (queued as u64) < Share::Clients.of(BUDGET.limits().lowest()))
    }

    fn note_backlog(&self, backlog: SnapshotBacklog) {
        if (backlog.has_detached || backlog.bytes > DRAIN_FROM)
            && let Some(thread) = &*self.drainer.lock()
        {
            thread.unpark();
        }
    }

    fn time_shift(&self) -> TimeShift {
        self.contents.clock.wall_offset
    }

    fn take(&self, db: usize, keys: &[u8]) {
        self.add(|spool| spool.put(db, keys, false));
    }

    fn take_from_slot(&self, db: usize, slot: Slot, keys: &[u8]) {
        self.add(|spool| spool.put(db, keys, self.contents.hides(slot)));
    }

    fn parts(&self) -> Option<&dyn PartSink> {
        Some(self)
    }
}

impl PartSink for Sink {
    fn take_part(&self, id: u64, rank: u64, bytes: Vec<u8>) {
        self.add(|spool| spool.put_part(id, rank, &bytes));
    }

    fn end_key(&self, id: u64, db: usize, slot: Slot) {
        self.add(|spool| spool.end_key(id, db, self.contents.hides(slot)));
    }
}
