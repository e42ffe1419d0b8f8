//! The thread that frees what is gone.
//!
//! A value of a million elements is thousands of allocations, and the kernel takes back a string of hundreds of megabytes
//! in one call that lasts tens of milliseconds. The threads that serve clients do neither: between their commands they see
//! that something waits ([`Engine::lazyfree`]) and wake this one. It frees in pieces, because whoever deletes meanwhile
//! needs the same queue for a moment, and then has the allocator give the memory back to the kernel here, and not on the
//! thread that happens to ask for memory next.
//!
//! Between two slices it does the memory controller's [work](super::reclaim), for which writers may be waiting.
//!
//! The thread lives as long as its handle, and ends after the piece at hand.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Builder, Thread};
use std::time::Duration;

use nuthatch_config::Config;
use nuthatch_engine::Engine;

use super::full_memory::FullMemory;
use super::memory::BUDGET;
use super::reclaim::{Control, PERIOD, Reclaimer};
use super::workers::yield_to_requests;
use super::{allocator, clock, slabs};

/// How many allocations it frees at once.
const PIECE: usize = 512;

/// How long it frees before the controller takes a step.
const SLICE: Duration = Duration::from_millis(1);

/// From how many allocations on the kernel gets the memory at once; below, the allocator may keep it for the next.
const GIVE_BACK_FROM: usize = 256;

/// How long it rests after a piece while slots move: a primary and its replicas free the same at the same moment, on cores that may be shared.
const REST: Duration = Duration::from_micros(700);

/// After how many allocations in a row it rests no more: much is waiting, and more may be coming than it would keep up with.
const RESTING_MAX: usize = 128 * PIECE;

/// See the module.
pub(crate) struct Freeing {
    thread: Thread,
    ended: Arc<AtomicBool>,
    slots_move: Arc<AtomicBool>,
    pub(crate) control: Arc<Control>,
}

impl std::fmt::Debug for Freeing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Freeing").finish_non_exhaustive()
    }
}

impl Freeing {
    /// Starts the thread.
    pub(crate) fn start(engine: Arc<Engine>, config: &Config) -> io::Result<Self> {
        allocator::purge_on_request();
        let control = Arc::new(Control::new(config));
        let quota = Arc::clone(&control);
        nuthatch_storage::set_quota(move |file, bytes| quota.charge_file(file, bytes));
        let mut reclaimer = Reclaimer::new(Arc::clone(&control));
        let ended = Arc::new(AtomicBool::new(false));
        let slots_move = Arc::new(AtomicBool::new(false));
        let (seen, is_restless) = (Arc::clone(&ended), Arc::clone(&slots_move));
        let handle = Builder::new().name("nuthatch-free".to_owned()).spawn(move || {
            *BUDGET.process.reclaimer.lock() = Some(thread::current());
            slabs::disable_cache();
            let mut full = FullMemory::new();
            let mut garbage = Garbage::default();
            let mut looked = clock::monotonic();
            while !seen.load(Ordering::Acquire) {
                let slots_move = is_restless.load(Ordering::Relaxed);
                let is_freeing = garbage.free(&engine, slots_move);
                let is_releasing = garbage.release();
                // It is woken far more often where much is deleted.
                let is_period_over = looked.elapsed() >= PERIOD;
                // A snapshot frees flushed keys itself, at the pace of its disk.
                let awaits_snapshot = engine.snapshot_backlog().is_some_and(|backlog| backlog.has_detached);
                let mut pause = reclaimer.step(&engine, is_period_over, is_freeing || awaits_snapshot);
                if awaits_snapshot {
                    pause = SLICE;
                }
                if is_period_over {
                    looked = clock::monotonic();
                }
                if is_freeing || is_releasing {
                    continue;
                }
                if !slots_move {
                    pause = pause.min(full.work(is_period_over));
                }
                thread::park_timeout(pause);
            }
        })?;
        Ok(Self { thread: handle.thread().clone(), ended, slots_move, control })
    }

    /// While slots move no huge pages are made: all threads may wait for that, and clients of other nodes for this one's vote.
    pub(crate) fn note_moves(&self, slots_move: bool) {
        self.slots_move.store(slots_move, Ordering::Relaxed);
    }

    /// Has it defragment once and return all free memory to the system.
    pub(crate) fn purge(&self) {
        self.control.defrag.purge();
        self.wake();
    }

    /// Has it look what there is to free.
    pub(crate) fn wake(&self) {
        self.thread.unpark();
    }
}

/// The progress of freeing.
#[derive(Default)]
struct Garbage {
    /// The allocations that were freed since the queue was last empty.
    freed: usize,
    /// The most bytes that are yet to return to the kernel.
    unreleased: u64,
}

impl Garbage {
    /// Frees for one slice. Returns whether more is left.
    fn free(&mut self, engine: &Engine, slots_move: bool) -> bool {
        let began = clock::monotonic();
        loop {
            let piece = engine.reclaim(PIECE);
            self.freed += piece;
            // What they leave behind is in no hurry, and the kernel lets who wants this core wait for milliseconds.
            if slots_move && piece > 0 && self.freed < RESTING_MAX {
                thread::sleep(REST);
            } else if piece > 0 {
                yield_to_requests();
            }
            if piece < PIECE {
                break;
            }
            if began.elapsed() >= SLICE {
                return true;
            }
        }
        if std::mem::take(&mut self.freed) >= GIVE_BACK_FROM {
            self.unreleased = u64::MAX;
            allocator::give_back();
        }
        false
    }

    /// Returns some of the freed pages to the kernel. Returns whether more are left.
    fn release(&mut self) -> bool {
        self.unreleased = slabs::SLABS.release_some(self.unreleased);
        self.unreleased > 0
    }
}

impl Drop for Freeing {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Release);
        self.wake();
    }
}
