//! The stream of a Redis replica, to which every thread writes its own changes before it answers them.

use std::io::{self, ErrorKind, IoSlice};

use parking_lot::Mutex;

use super::Stream;
use crate::sys::memory::Exempt;

/// How many pieces one call sends. The connection's task sends the rest.
const PIECES_MAX: usize = 4;

/// An empty buffer frees a larger allocation.
const CAPACITY_KEPT: usize = 64 * 1024;

/// It takes one piece at a time and always takes it whole, so the writers never interleave.
#[derive(Debug)]
pub(crate) struct SharedStream(Mutex<Sender>);

#[derive(Debug)]
struct Sender {
    stream: Stream,
    piece: Vec<u8>,
    /// How much of it the stream has taken.
    sent: usize,
    exempt: Exempt,
}

impl Sender {
    fn has_unsent(&self) -> bool {
        !self.piece.is_empty() || self.stream.has_unsent()
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.has_unsent() {
            match self.stream.try_write(&self.piece[self.sent..]) {
                Ok(len) => self.sent += len,
                Err(error) => {
                    self.exempt.resize(self.piece.capacity());
                    return Err(error);
                }
            }
            if self.sent == self.piece.len() {
                self.sent = 0;
                self.piece.clear();
                self.piece.shrink_to(CAPACITY_KEPT);
                self.exempt.resize(0);
            }
        }
        Ok(())
    }
}

impl SharedStream {
    pub(super) fn new(stream: Stream) -> Self {
        Self(Mutex::new(Sender { stream, piece: Vec::new(), sent: 0, exempt: Exempt::default() }))
    }

    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Stream) -> T) -> T {
        act(&mut self.0.lock().stream)
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.0.lock().has_unsent()
    }

    /// Sends pieces until `next` leaves its buffer empty. `WouldBlock`: one waits for the socket.
    pub(crate) fn send(&self, mut next: impl FnMut(&mut Vec<u8>)) -> io::Result<()> {
        let sender = &mut *self.0.lock();
        sender.flush()?;
        for _ in 0..PIECES_MAX {
            next(&mut sender.piece);
            if sender.piece.is_empty() {
                break;
            }
            sender.flush()?;
        }
        Ok(())
    }

    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let sender = &mut *self.0.lock();
        sender.flush()?;
        for slice in slices {
            sender.piece.extend_from_slice(slice);
        }
        let len = sender.piece.len();
        match sender.flush() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            Ok(()) | Err(_) => Ok(len),
        }
    }
}
