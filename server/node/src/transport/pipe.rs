//! A pair of byte streams in memory: the socket of a forwarded client.
//!
//! The other end belongs to a link ([`super::mux`]), or to the client's own connection if this node owns the slot.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use nuthatch_cluster::forwarding::entry;
pub(crate) use nuthatch_cluster::forwarding::entry::End;
use nuthatch_cluster::forwarding::frame::WINDOW;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use parking_lot::Mutex;

use crate::sys::memory::Exempt;

/// An empty buffer frees a larger allocation.
const CAPACITY_KEPT: usize = 16 * 1024;

/// Bytes in transit, for which no key is evicted.
#[derive(Debug, Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    start: usize,
    exempt: Exempt,
}

impl Buffer {
    #[inline]
    fn reserve(&mut self, more: usize) {
        if more > self.bytes.capacity() - self.bytes.len() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            let capacity = (2 * self.bytes.len() + more + 128).max(self.bytes.capacity());
            self.exempt.resize(capacity);
            self.bytes.reserve_exact(capacity - self.bytes.len());
        }
    }

    #[inline]
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    /// Appends about so many bytes of RESP.
    pub(crate) fn writer(&mut self, size: usize) -> ReplyWriter<'_> {
        self.reserve(size);
        ReplyWriter::new(&mut self.bytes, Protocol::Resp2)
    }

    /// Drops the first bytes.
    pub(crate) fn consume(&mut self, count: usize) {
        self.start += count;
        if self.is_empty() {
            self.clear();
        }
    }

    pub(crate) fn clear(&mut self) {
        if self.bytes.capacity() > CAPACITY_KEPT {
            *self = Self::default();
        }
        self.bytes.clear();
        self.start = 0;
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl entry::Buffer for Buffer {
    #[inline]
    fn append(&mut self, bytes: &[u8]) {
        self.extend(bytes);
    }

    #[inline]
    fn consume(&mut self, count: usize) {
        self.consume(count);
    }

    fn clear(&mut self) {
        self.clear();
    }
}

#[derive(Debug, Default)]
struct Direction {
    bytes: Buffer,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Debug, Default)]
struct Shared {
    directions: [Direction; 2],
    end: Option<End>,
}

/// One end. Dropping it closes the pipe.
#[derive(Debug)]
pub(crate) struct Pipe {
    shared: Arc<Mutex<Shared>>,
    /// The direction that it reads.
    side: usize,
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Pipe {
    pub(crate) fn pair() -> [Self; 2] {
        let shared = Arc::default();
        [0, 1].map(|side| Self { shared: Arc::clone(&shared), side })
    }

    /// Appends all of the bytes, and returns how many are unread. The caller limits that.
    pub(crate) fn write(&self, bytes: &[u8]) -> usize {
        let Shared { directions, end: None } = &mut *self.shared.lock() else { return 0 };
        let out = &mut directions[1 - self.side];
        out.bytes.extend(bytes);
        wake(&mut out.reader);
        out.bytes.len()
    }

    /// Appends as much as fits in [`WINDOW`], like a non-blocking socket.
    pub(crate) fn try_write<'a>(&self, slices: impl IntoIterator<Item = &'a [u8]>) -> io::Result<usize> {
        let Shared { directions, end: None } = &mut *self.shared.lock() else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let out = &mut directions[1 - self.side];
        let before = out.bytes.len();
        for slice in slices {
            out.bytes.extend(&slice[..slice.len().min(WINDOW.saturating_sub(out.bytes.len()))]);
        }
        wake(&mut out.reader);
        if before < WINDOW { Ok(out.bytes.len() - before) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    /// Ready, with their number, when fewer than `limit` written bytes are unread or the pipe has ended.
    pub(crate) fn poll_drained(&self, cx: &Context<'_>, limit: usize) -> Poll<usize> {
        let Shared { directions, end } = &mut *self.shared.lock();
        let out = &mut directions[1 - self.side];
        if out.bytes.len() < limit || end.is_some() {
            return Poll::Ready(out.bytes.len());
        }
        out.writer = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Passes at most `most` bytes to `take`, once there are any. The end follows the last byte.
    pub(crate) fn poll_read(
        &self,
        cx: &Context<'_>,
        most: usize,
        take: impl FnOnce(&[u8]),
    ) -> Poll<Result<(), End>> {
        self.poll_bytes(cx, |bytes| {
            let count = bytes.len().min(most);
            take(&bytes[..count]);
            bytes.consume(count);
        })
    }

    /// The same for all bytes, without a copy if `into` is empty.
    pub(crate) fn poll_take(&self, cx: &Context<'_>, into: &mut Buffer) -> Poll<Result<(), End>> {
        self.poll_bytes(cx, |bytes| {
            if into.is_empty() {
                std::mem::swap(into, bytes);
            } else {
                into.extend(bytes);
            }
            bytes.clear();
        })
    }

    fn poll_bytes(&self, cx: &Context<'_>, take: impl FnOnce(&mut Buffer)) -> Poll<Result<(), End>> {
        let Shared { directions, end } = &mut *self.shared.lock();
        let incoming = &mut directions[self.side];
        if incoming.bytes.is_empty() {
            if !incoming.reader.as_ref().is_some_and(|reader| reader.will_wake(cx.waker())) {
                incoming.reader = Some(cx.waker().clone());
            }
            return end.map_or(Poll::Pending, |end| Poll::Ready(Err(end)));
        }
        take(&mut incoming.bytes);
        wake(&mut incoming.writer);
        Poll::Ready(Ok(()))
    }

    /// Closes the pipe, and drops what this end has written and the other has not read.
    pub(crate) fn abort(&self) {
        self.shared.lock().directions[1 - self.side].bytes.clear();
        self.end(End::Closed);
    }

    /// The first cause counts.
    pub(crate) fn end(&self, cause: End) {
        let Shared { directions, end } = &mut *self.shared.lock();
        end.get_or_insert(cause);
        wake(&mut directions[1 - self.side].reader);
        wake(&mut directions[self.side].writer);
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.end(End::Closed);
    }
}
