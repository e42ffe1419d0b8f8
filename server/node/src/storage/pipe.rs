//! Carries a snapshot from the thread that writes it to a replica's connection, without a file.
//!
//! Writing never blocks, because the header is written under the global lock. Instead the copier waits between its steps
//! ([`Gauge::wait`]). Once it no longer waits, the transfer fails before the queue exhausts the memory.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::sys::headroom;
use crate::sys::memory::{BUDGET, Exempt};

const PIECE_MAX: usize = 256 * 1024;

/// The copier waits while more bytes than this are queued, or fewer in a small node.
const QUEUED_MAX: usize = 2 << 20;

/// How often a waiting copier checks whether to abort.
const ABORT_CHECK: Duration = Duration::from_millis(50);

/// How many bytes are queued.
#[derive(Default)]
pub(crate) struct Gauge {
    queued: Mutex<usize>,
    fell: Condvar,
}

/// Counts as queued until it is dropped.
pub(crate) struct Piece {
    pub(crate) bytes: Vec<u8>,
    len: usize,
    gauge: Arc<Gauge>,
    _exempt: Exempt,
}

pub(crate) struct Pipe {
    pieces: UnboundedSender<Piece>,
    pub(super) gauge: Arc<Gauge>,
}

impl Pipe {
    /// Dropping the receiver fails the snapshot.
    pub(crate) fn new() -> (Self, UnboundedReceiver<Piece>) {
        let (pieces, receiver) = unbounded_channel();
        (Self { pieces, gauge: Arc::default() }, receiver)
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len().min(PIECE_MAX);
        if *self.gauge.queued.lock() > 2 * QUEUED_MAX && headroom::available() < headroom::LARGE + len {
            let reason = "no memory is left for what the replica has yet to read; set repl-diskless-sync no";
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, reason));
        }
        *self.gauge.queued.lock() += len;
        let piece = Piece {
            _exempt: Exempt::new(len),
            bytes: bytes[..len].to_vec(),
            len,
            gauge: Arc::clone(&self.gauge),
        };
        self.pieces.send(piece).map(|()| len).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        *self.gauge.queued.lock() -= self.len;
        self.gauge.fell.notify_one();
    }
}

impl Gauge {
    /// Waits until little is queued, the snapshot is hurried, or `check` fails.
    pub(super) fn wait(&self, is_hurried: &AtomicBool, check: impl Fn() -> io::Result<()>) -> io::Result<()> {
        loop {
            check()?;
            let mut queued = self.queued.lock();
            if *queued <= BUDGET.limits().buffer(QUEUED_MAX) || is_hurried.load(Ordering::Relaxed) {
                return Ok(());
            }
            self.fell.wait_for(&mut queued, ABORT_CHECK);
        }
    }
}
