//! Runs the [Memcached codec](nuthatch_memcached) between a client's stream and its connection, as TLS runs a cipher.
//!
//! Four rules differ from a plain stream:
//!
//! - The end of the input and errors of the output are hidden while a silent write is unanswered, so that it runs to its end.
//! - A client that has sent a silent write is disconnected by a reset. After an orderly close, its next write would seem to succeed.
//! - While the codec is paused, the client is not read. That pushes back on a bulk loader.
//! - While the client takes no replies, it is read but not translated, because it may be sending the rest of a long `get` line.
//!
//! The thread's buffer holds what is translated. The connection has buffers of its own only for the rest, and is charged for them.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use nuthatch_budget::{RESERVED_FROM, Share};
use nuthatch_memcached::{Codec, Counter, Host, Progress, StatsGroup};
use nuthatch_proto::item::Header;
use tokio::io::{AsyncRead, ReadBuf};

use super::socket::is_worth_running;
use crate::admin::info::memcached::stats;
use crate::clients::{Client, Limit};
use crate::dispatch::thread::{REPLIES_MAX, Thread};
use crate::sys::allocator::exempt_growth;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};
use crate::transport::stream::Stream;

/// One write translates at most so many bytes, which bounds the copy of a large reply.
const WRITE_MAX: usize = REPLIES_MAX;

impl Host for Thread {
    fn count(&self, counter: Counter) {
        self.counters.memcached[counter as usize].add(1);
    }

    fn stats(&self, group: StatsGroup) -> Vec<(&'static str, String)> {
        stats(&self.node, group)
    }

    fn has_logins(&self) -> bool {
        self.node.users.count() > 1 || !self.node.users.is_open()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Open,
    Ended,
}

/// What the untranslated input holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backlog {
    /// At most the start of a request.
    Incomplete,
    /// Perhaps requests.
    Ready,
    /// The same after a pause of the codec. Other connections run first.
    Paused,
}

pub(super) struct Translator {
    client: Arc<Client>,
    pub(super) stream: Stream,
    codec: Codec,
    input: Direction,
    output: Direction,
    /// The client's bytes that the codec has not taken.
    untranslated: Queue,
    backlog: Backlog,
    /// RESP that the connection has not read.
    unread: Queue,
    /// Replies that the stream has not taken.
    unsent: Queue,
    /// The bytes of requests that were translated since all replies were last sent.
    requests: usize,
    charged: usize,
    has_written_silently: bool,
}

impl Drop for Translator {
    fn drop(&mut self) {
        // A client that has ended the connection itself may still be reading.
        if self.has_written_silently
            && (self.input == Direction::Ended || self.codec.progress() == Progress::Closed)
        {
            self.stream.set_reset_on_close(false);
        }
    }
}

/// A queue of bytes that owns no memory while it is empty. Unlike `BytesMut`, it knows the size of its allocation.
#[derive(Default)]
struct Queue {
    bytes: Vec<u8>,
    start: usize,
}

impl Deref for Queue {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl Queue {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Drops the first bytes.
    fn consume(&mut self, count: usize) {
        self.start += count;
        if self.start > self.bytes.len() / 2 {
            *self = Self { bytes: self.to_vec(), start: 0 };
        }
    }
}

impl Translator {
    pub(super) fn new(thread: &Thread, client: Arc<Client>, stream: Stream) -> Self {
        let seed = thread.scratch.borrow_mut().engine.rng.next_u64();
        Self {
            client,
            stream,
            codec: Codec::new(seed),
            input: Direction::Open,
            output: Direction::Open,
            untranslated: Queue::default(),
            backlog: Backlog::Incomplete,
            unread: Queue::default(),
            unsent: Queue::default(),
            requests: 0,
            charged: 0,
            has_written_silently: false,
        }
    }

    pub(super) fn require_login(&mut self) {
        self.codec.require_login();
    }

    /// Whether every request that has begun to arrive is answered.
    pub(super) fn is_idle(&self) -> bool {
        self.codec.is_idle() && self.untranslated.is_empty() && !self.has_unsent()
    }

    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty() || (self.output == Direction::Open && self.stream.has_unsent())
    }

    /// Whether requests wait for the unsent replies.
    fn is_backed_up(&self) -> bool {
        let replies = self.unsent.len();
        let may_run = replies < BUDGET.share(Share::Clients).min(self.client.output_limit() / 2)
            && is_worth_running(replies, self.requests, self.untranslated.len());
        self.has_unsent() && !may_run
    }

    fn takes_requests(&self) -> bool {
        self.codec.progress() == Progress::Ready && !self.is_backed_up()
    }

    pub(super) fn poll_write_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_unsent() { self.stream.poll_write_ready(cx) } else { Poll::Ready(Ok(())) }
    }

    pub(super) fn poll_read_ready(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_writable = self.has_unsent() && self.stream.poll_write_ready(cx).is_ready();
        let is_ready = match self.codec.progress() {
            _ if !self.unread.is_empty() => true,
            _ if is_writable => true,
            _ if self.has_unsent() && !self.takes_requests() => false,
            Progress::Paused => return Poll::Pending,
            Progress::Closed => true,
            Progress::Ready => self.backlog != Backlog::Incomplete || self.has_ended() || self.must_reset(),
        };
        match self.input {
            _ if is_ready => Poll::Ready(Ok(())),
            Direction::Open => self.stream.poll_read_ready(cx),
            Direction::Ended => Poll::Pending,
        }
    }

    /// Whether the connection ends once all that has arrived has run.
    fn must_reset(&self) -> bool {
        self.codec.has_lost_invalidation() && self.is_idle()
    }

    /// Whether the connection may see the end of the input.
    fn has_ended(&self) -> bool {
        self.input == Direction::Ended && !self.codec.has_silent_write()
    }

    /// Adds RESP to the buffer, or nothing at the end of the input.
    pub(super) fn poll_read(
        &mut self,
        thread: &Thread,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<()> {
        // Until they are charged, the buffers must not count as data and evict keys.
        let _growth = exempt_growth();
        let polled = self.poll_requests(thread, cx, buffer);
        self.charge(thread);
        polled
    }

    fn poll_requests(&mut self, thread: &Thread, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<()> {
        let start = buffer.filled().len();
        while buffer.filled().len() == start {
            if !self.unread.is_empty() {
                let len = self.unread.len().min(buffer.remaining());
                buffer.put_slice(&self.unread[..len]);
                self.unread.consume(len);
                break;
            }
            let has_unsent = self.has_unsent() && self.poll_flush(cx).is_pending();
            let is_blocked = has_unsent && !self.takes_requests();
            match (self.codec.progress(), self.backlog) {
                _ if is_blocked => {}
                (Progress::Closed, _) => break,
                // The next write lets it go on, and the connection reads again after each.
                (Progress::Paused, _) => return Poll::Pending,
                (Progress::Ready, Backlog::Incomplete) => {}
                (Progress::Ready, Backlog::Ready) => {
                    self.translate(thread, buffer, start);
                    continue;
                }
                (Progress::Ready, Backlog::Paused) => {
                    self.backlog = Backlog::Ready;
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            }
            if self.input == Direction::Ended {
                return if self.has_ended() && !has_unsent { Poll::Ready(()) } else { Poll::Pending };
            }
            let kept = self.untranslated.len();
            if kept >= RESERVED_FROM
                && !ready!(self.client.poll_reserve(cx.waker(), kept, kept))
                && kept > headroom::LARGE
            {
                self.client.disconnect(Limit::ProcessMemory);
                break;
            }
            let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
            if read.is_pending() && self.must_reset() {
                break;
            }
            let read = ready!(read);
            if read.is_err() || buffer.filled().len() == start {
                buffer.set_filled(start);
                self.input = Direction::Ended;
            } else if is_blocked || !self.untranslated.is_empty() {
                let is_kept = self.keep(thread, &buffer.filled()[start..]);
                buffer.set_filled(start);
                if !is_kept {
                    break;
                }
                self.backlog = Backlog::Ready;
            } else {
                self.translate(thread, buffer, start);
            }
        }
        Poll::Ready(())
    }

    /// Adds to the untranslated input. `false` if that would exceed a limit, for which the client is disconnected.
    fn keep(&mut self, thread: &Thread, bytes: &[u8]) -> bool {
        let len = self.untranslated.len() + bytes.len();
        if len as u64 > thread.node.config.settings().query_buffer_limit {
            self.client.disconnect(Limit::QueryBuffer);
        } else if !headroom::can_buffer(2 * len) {
            self.client.disconnect(Limit::ProcessMemory);
        } else {
            self.untranslated.push(bytes);
            self.client.set_active(clock::now());
            self.charge(thread);
        }
        !self.client.is_killed()
    }

    /// Replaces the client's bytes behind `start` with RESP. Without such bytes, it takes the untranslated input.
    fn translate(&mut self, thread: &Thread, buffer: &mut ReadBuf<'_>, start: usize) {
        let max_item_size = {
            let settings = thread.node.config.settings();
            // A longer argument would close the connection.
            let longest = (settings.max_bulk_len as usize).saturating_sub(Header::LEN);
            admissible(settings.memcached.max_item_size.min(longest))
        };
        let resp = &mut *thread.translated.borrow_mut();
        resp.clear();
        let fresh = &buffer.filled()[start..];
        let buffered = self.untranslated.len() + fresh.len();
        if fresh.is_empty() {
            let taken = self.codec.read_requests(&self.untranslated, max_item_size, thread, resp);
            self.untranslated.consume(taken);
        } else {
            let taken = self.codec.read_requests(fresh, max_item_size, thread, resp);
            if taken < fresh.len() {
                self.untranslated.push(&fresh[taken..]);
            }
        }
        self.requests =
            if self.unsent.is_empty() { 0 } else { self.requests + buffered - self.untranslated.len() };
        if !self.has_written_silently && self.codec.has_silent_write() {
            self.has_written_silently = true;
            self.stream.set_reset_on_close(true);
        }
        let is_paused = self.codec.progress() == Progress::Paused;
        self.backlog = if is_paused { Backlog::Paused } else { Backlog::Incomplete };
        buffer.set_filled(start);
        let (first, rest) = resp.split_at(resp.len().min(buffer.remaining()));
        buffer.put_slice(first);
        if !rest.is_empty() {
            self.unread.push(rest);
        }
        if resp.is_empty() {
            self.client.set_active(clock::now());
        }
        resp.clear();
        self.codec.write_replies(b"", thread, resp);
        self.send(resp);
    }

    /// Translates replies, and sends them as far as the stream takes them. Returns how many bytes it has translated.
    pub(super) fn try_write(&mut self, thread: &Thread, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let is_only_flush = || slices.iter().all(|slice| slice.is_empty());
        if self.has_unsent() && !self.try_flush() && (is_only_flush() || self.is_backed_up()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let _growth = exempt_growth();
        let out = &mut *thread.translated.borrow_mut();
        out.clear();
        let mut taken = 0;
        for slice in slices {
            let resp = &slice[..slice.len().min(WRITE_MAX - taken)];
            self.codec.write_replies(resp, thread, out);
            taken += resp.len();
        }
        self.send(out);
        self.charge(thread);
        Ok(taken)
    }

    /// Sends what the thread's buffer holds.
    #[inline]
    fn send(&mut self, out: &mut Vec<u8>) {
        if !out.is_empty() && self.output == Direction::Open {
            let written = if self.unsent.is_empty() { self.stream.try_write(out) } else { Ok(0) };
            if let Some(len) = self.note_write(written)
                && len < out.len()
            {
                self.unsent.push(&out[len..]);
            }
        }
        out.clear();
        if out.capacity() > 2 * WRITE_MAX {
            out.shrink_to(2 * WRITE_MAX);
        }
    }

    /// How many bytes a write has sent. `None` if the client is gone: its replies are then dropped, and its writes still run.
    #[inline]
    fn note_write(&mut self, written: io::Result<usize>) -> Option<usize> {
        match written {
            Ok(len) => Some(len),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Some(0),
            Err(_) => {
                self.output = Direction::Ended;
                self.unsent = Queue::default();
                self.codec.abandon();
                None
            }
        }
    }

    /// Writes once. Returns whether nothing is left.
    #[cold]
    fn try_flush(&mut self) -> bool {
        let written = self.stream.try_write(&self.unsent);
        if let Some(len @ 1..) = self.note_write(written) {
            self.unsent.consume(len);
            self.client.set_active(clock::now());
        }
        !self.has_unsent()
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while !self.try_flush() {
            if let Err(error) = ready!(self.stream.poll_write_ready(cx)) {
                self.note_write(Err(error));
            }
        }
        Poll::Ready(())
    }

    #[inline]
    fn charge(&mut self, thread: &Thread) {
        let queues = [&self.untranslated, &self.unread, &self.unsent];
        let held = queues.iter().map(|queue| queue.bytes.capacity()).sum::<usize>() + self.codec.allocated();
        if held != self.charged {
            self.charged = held;
            self.client.set_translation(held);
            thread.node.clients.enforce_memory_limit();
        }
    }
}

/// Lowers the size of an item to what memory allows, so that a larger one gets an error at its header.
fn admissible(size: usize) -> usize {
    // Untranslated, translated and stored.
    const COPIES: usize = 3;
    if size <= headroom::LARGE {
        return size;
    }
    let evictable = BUDGET.share(Share::Estimate).min(headroom::available_in_system());
    size.min(headroom::available().max(evictable) / COPIES).max(headroom::LARGE)
}
