//! Takes the keys of a running snapshot from any thread, and keeps them within the memory limit until they are written.

use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use nuthatch_budget::Share;
use nuthatch_engine::internal::PartSink;
use nuthatch_engine::{SnapshotSink, TimeShift};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{SnapshotWriter, Spool};
use parking_lot::Mutex;

use super::Contents;
use crate::sys::headroom;
use crate::sys::memory::{BUDGET, Exempt};

/// The most that the engine's queue and the spool each hold.
fn queued_max() -> usize {
    BUDGET.share(Share::Margin).min(32 << 20)
}

pub(super) struct Sink {
    pub(super) contents: Arc<Contents>,
    pub(super) spool: Spool,
    /// For the spool's memory.
    exempt: Mutex<Exempt>,
    /// The spool has overflowed into memory, for which keys have yet to be evicted.
    lacks_memory: AtomicBool,
    /// Why keys were left out.
    failure: OnceLock<String>,
}

impl Sink {
    /// What does not fit in memory waits in `directory`.
    pub(super) fn new(contents: Arc<Contents>, directory: &Path) -> Self {
        Self {
            contents,
            spool: Spool::new(directory.to_owned(), queued_max()),
            exempt: Mutex::new(Exempt::new(0)),
            lacks_memory: AtomicBool::new(false),
            failure: OnceLock::new(),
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
        self.exempt.lock().resize(self.spool.memory());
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
    fn is_for_valkey(&self) -> bool {
        self.contents.for_valkey
    }

    fn admit(&self, bytes: usize) -> bool {
        // Any thread may get here, and not all of them end their reservations.
        let _scope = headroom::scope();
        if headroom::wait_for(bytes) || headroom::can_overdraw(bytes) {
            return true;
        }
        self.failure.get_or_init(|| format!("a large value needs {bytes} bytes of free memory to be saved"));
        false
    }

    fn backlog_max(&self) -> usize {
        queued_max()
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
