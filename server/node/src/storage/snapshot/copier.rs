//! Copies all slots into a snapshot, in rounds: workers fill a batch each and compute its checksums, while the snapshot's thread
//! writes those of the last round.
//!
//! A worker never waits for a disk, a replica or memory. So it leaves large values to the snapshot's thread, which passes them
//! through the [`Sink`] one after another.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU16, Ordering};

use nuthatch_engine::{Engine, Unsaved};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{Batch, SnapshotWriter};

use super::sink::Sink;
use crate::sys::memory::{BUDGET, Exempt};
use crate::sys::workers::{WORKERS, yield_to_requests};

/// One thread writes the file, and cannot keep more than about this many busy.
const WORKERS_MAX: usize = 16;

/// What a batch usually allocates at most.
const BATCH_MEMORY: usize = 512 * 1024;

/// Each worker has two batches, so it needs so much of the memory limit.
const LIMIT_PER_WORKER: u64 = 64 << 20;

/// How many threads encode keys. Half of the cores stay with the requests, and half of the pool with the other jobs.
pub(super) fn workers() -> usize {
    let affordable = (BUDGET.limits().lowest() / LIMIT_PER_WORKER) as usize;
    (WORKERS.size() / 2).min(affordable).clamp(1, WORKERS_MAX)
}

/// The batches of so many workers, and as much again for their other buffers.
pub(super) fn working_memory(workers: usize) -> usize {
    4 * BATCH_MEMORY * workers
}

/// One worker's part of the snapshot.
struct Task {
    /// The slot that it is copying; `None` when no slot is left.
    slot: Option<Slot>,
    unsaved: Unsaved,
    batch: Batch,
}

pub(super) struct Copier<'a> {
    engine: &'a Engine,
    sink: &'a Sink,
    on_saved: &'a (dyn Fn(Slot) + Sync),
    next_slot: AtomicU16,
}

impl<'a> Copier<'a> {
    pub(super) fn new(engine: &'a Engine, sink: &'a Sink, on_saved: &'a (dyn Fn(Slot) + Sync)) -> Self {
        Self { engine, sink, on_saved, next_slot: AtomicU16::new(0) }
    }

    /// Writes all keys, and calls `pace` after each write. With one worker, the caller does everything.
    pub(super) fn run(
        &self,
        workers: usize,
        writer: &mut SnapshotWriter<impl Write>,
        mut pace: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let new_task = |_| Task { slot: self.claim_slot(), unsaved: Unsaved::Keys, batch: Batch::default() };
        let mut tasks = Vec::from_iter((0..workers).map(new_task));
        let mut filled = Vec::from_iter((0..workers).map(|_| Batch::default()));
        // The engine counts two batches.
        let expected = 2 * (workers - 1) * BATCH_MEMORY;
        let mut exempt = Exempt::new(expected);
        while !tasks.is_empty() {
            let mut write = || write_batches(&mut filled, writer, &mut pace);
            if workers == 1 {
                write()?;
                self.fill(&mut tasks[0]);
            } else {
                WORKERS.for_each_while(&mut tasks, |task| self.fill(task), write)?;
            }
            let memory: usize = tasks.iter().map(|task| &task.batch).chain(&filled).map(Batch::memory).sum();
            let uncounted = expected.max(memory.saturating_sub(2 * BATCH_MEMORY));
            exempt.resize(uncounted);
            self.sink.batched.store(uncounted, Ordering::Relaxed);
            for (task, written) in tasks.iter_mut().zip(&mut filled) {
                while let (Some(slot), Unsaved::LargeValue(db)) = (task.slot, task.unsaved) {
                    self.engine.copy_slice_to_sink(db, slot);
                    self.write_sink(writer, &mut pace)?;
                    self.fill(task);
                }
                std::mem::swap(&mut task.batch, written);
            }
            tasks.retain(|task| task.slot.is_some());
            self.write_sink(writer, &mut pace)?;
        }
        write_batches(&mut filled, writer, pace)
    }

    fn claim_slot(&self) -> Option<Slot> {
        Slot::new(self.next_slot.fetch_add(1, Ordering::Relaxed))
    }

    /// Copies keys until the batch is full, a large value is next, or no slot is left.
    fn fill(&self, task: &mut Task) {
        while let (Some(slot), bytes @ 1..) = (task.slot, task.batch.remaining()) {
            yield_to_requests();
            task.unsaved =
                self.engine.copy_small_keys(slot, bytes, task.batch.keys(self.sink.contents.hides(slot)));
            match task.unsaved {
                Unsaved::Nothing => {
                    (self.on_saved)(slot);
                    task.slot = self.claim_slot();
                }
                Unsaved::Keys => {}
                Unsaved::LargeValue(_) if task.batch.remaining() > 0 => return,
                // The next round meets the value again.
                Unsaved::LargeValue(_) => task.unsaved = Unsaved::Keys,
            }
        }
        task.batch.seal();
        yield_to_requests();
    }

    /// Writes the large values, and the keys that commands have copied or removed.
    fn write_sink(
        &self,
        writer: &mut SnapshotWriter<impl Write>,
        mut pace: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        while self.engine.drain_snapshot() {
            self.sink.write_to(writer, &mut pace)?;
        }
        self.sink.write_to(writer, pace)
    }
}

fn write_batches(
    batches: &mut [Batch],
    writer: &mut SnapshotWriter<impl Write>,
    mut pace: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    for batch in batches {
        batch.write_to(writer)?;
        pace()?;
    }
    Ok(())
}
