//! A connection's query buffer: requests that were read and could not run yet.
//!
//! It is empty and owns no memory unless a request is incomplete or the connection is waiting. A long backlog is offered
//! to the dispatcher in slices, so that the other connections of the thread run in between.

use std::future::Future;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::BufMut;
use tokio::io::AsyncReadExt;

use crate::dispatch::thread::READ_LEN;
use crate::sys::headroom;
use crate::sys::memory::Exempt;
use crate::transport::stream::Stream;

/// The most that one read adds, and that one batch is offered beyond an incomplete request.
const SLICE: usize = 256 * 1024;

#[derive(Debug, Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    /// Where the first request begins.
    start: usize,
    /// How many bytes from `start` the decoder has seen. It must not be offered fewer.
    offered: usize,
    /// Whether those bytes may hold a complete request, because the last batch was interrupted.
    interrupted: bool,
}

impl Input {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    /// Allocated bytes that hold no request.
    pub(super) fn spare(&self) -> usize {
        self.bytes.capacity() - self.len()
    }

    /// Whether a request may be complete without another read.
    pub(super) fn is_ready(&self) -> bool {
        self.interrupted || self.offered < self.len()
    }

    /// The length so far of the request that the last batch found incomplete.
    pub(super) fn incomplete(&self) -> usize {
        if self.interrupted { 0 } else { self.offered }
    }

    /// Keeps what a batch left in the thread's buffer.
    pub(super) fn keep(&mut self, rest: &[u8], interrupted: bool) {
        *self = Self { bytes: rest.to_vec(), start: 0, offered: rest.len(), interrupted };
    }

    /// The bytes for the next batch. [`Self::consume`] must follow.
    pub(super) fn offer(&mut self) -> &mut [u8] {
        self.offered = self.offered.max(self.incomplete() + SLICE).min(self.len());
        &mut self.bytes[self.start..][..self.offered]
    }

    /// Drops the `count` bytes that the batch ran.
    pub(super) fn consume(&mut self, count: usize, interrupted: bool) {
        self.start += count;
        self.offered -= count;
        self.interrupted = interrupted;
        if self.len() == 0 {
            *self = Self::default();
        } else if self.start > self.bytes.len() / 2 {
            self.bytes.drain(..self.start);
            self.start = 0;
            if self.len() < SLICE {
                self.bytes.shrink_to(8 * SLICE);
            }
        }
    }

    /// Makes room for a read. The buffer grows with what has arrived, never with what a request announces.
    ///
    /// The result exempts the growth from `maxmemory` until the caller has charged it. `None`: memory is exhausted.
    pub(super) fn reserve(&mut self) -> Option<Exempt> {
        let len = self.bytes.len();
        if self.bytes.capacity() - len >= READ_LEN / 4 {
            return Some(Exempt::default());
        }
        let fits = |more: &usize| headroom::can_allocate(len + more);
        let more = [len, len / 8].into_iter().map(|more| more.max(READ_LEN / 4)).find(fits)?;
        let growth = Exempt::new(more);
        self.bytes.try_reserve_exact(more).ok().map(|()| growth)
    }

    /// Reads into the reserved space.
    pub(super) fn poll_read(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = pin!(stream.read_buf(&mut (&mut self.bytes).limit(SLICE))).poll(cx);
        if self.len() == 0 {
            *self = Self::default();
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_is_offered_in_slices_that_grow_for_a_long_request() {
        let mut input = Input { bytes: vec![0; 3 * SLICE + 1], ..Input::default() };
        for (offered, consumed, interrupted) in [
            (SLICE, 0, false),
            (2 * SLICE, 10, true),
            (2 * SLICE - 10, 2 * SLICE - 10, true),
            (SLICE, SLICE, false),
            (1, 0, false),
        ] {
            assert!(input.is_ready());
            assert_eq!(input.offer().len(), offered);
            input.consume(consumed, interrupted);
        }
        assert_eq!((input.is_ready(), input.incomplete()), (false, 1));
        input.consume(1, true);
        assert_eq!((input.is_ready(), input.spare()), (false, 0));
    }
}
