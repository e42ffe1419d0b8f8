//! A connection's query buffer: requests that were read and could not run yet.
//!
//! It is empty and owns no memory unless a request is incomplete or the connection is waiting. A long backlog is offered
//! to the dispatcher in slices, so that the other connections of the thread run in between.
//!
//! A request that is nearly all one large argument gets a buffer of its own size, which the store can keep as the value. One that is
//! too large is replaced by a short one that gets an error, and its bytes are dropped as they arrive.

use std::future::Future;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll};

use bytes::BufMut;
use nuthatch_budget::RESERVED_FROM;
use nuthatch_engine::SharedRequest;
use nuthatch_proto::resp::{ProtocolError, Skipper, encode_request};
use tokio::io::AsyncReadExt;

use super::socket::is_short_of_memory;
use super::wire::Wire;
use crate::dispatch::TOO_LARGE;
use crate::dispatch::thread::{READ_LEN, SHORT_READ};
use crate::sys::headroom::{self, OnShortage};
use crate::sys::memory::{BUDGET, Exempt};

/// The most that one read adds, and that one batch is offered beyond an incomplete request.
const SLICE: usize = 256 * 1024;

/// Room behind a large argument for its line end and the options of SET.
const TAIL: usize = 128;

/// A large request gets its whole buffer once this part of it has arrived, so that announcing one reserves nothing.
const ARRIVED_PART: usize = 16;

/// A buffer of this size needs a reservation.
pub(super) const RESERVES_FROM: usize = 2 * RESERVED_FROM;

/// An empty array, which gets no reply. Its first part keeps the buffer from running empty until a dropped request has ended.
const FILLER: [&[u8]; 2] = [b"*", b"0\r\n"];

#[derive(Debug, Default)]
pub(super) struct Input {
    bytes: Vec<u8>,
    /// Where the first request begins.
    start: usize,
    /// How many bytes from `start` the decoder has seen. It must not be offered fewer.
    offered: usize,
    /// Whether those bytes may hold a complete request, because the last batch was interrupted.
    interrupted: bool,
    /// The size of the buffer that the first request wants, if it is a large one.
    large: Option<usize>,
    /// The last batch found the first request incomplete.
    pub(super) is_arriving: bool,
    /// How often that request will be copied when it runs.
    pub(super) copies: usize,
    /// The rest of a request that is being dropped.
    skipper: Option<Box<Skipper>>,
    /// What the decoder remembers is of a request that was dropped.
    pub(super) is_replaced: bool,
}

impl Input {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() - self.start
    }

    pub(super) fn starts_with(&self, request: &[u8]) -> bool {
        self.bytes[self.start..].starts_with(request)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Whether the first request gets a buffer of its own.
    pub(super) fn is_large(&self) -> bool {
        self.large.is_some()
    }

    /// Replaces the last request by [`TOO_LARGE`], if it is incomplete and the size that it announces `is_too_large`.
    pub(super) fn drop_request(&mut self, is_too_large: impl FnOnce(usize) -> bool) -> bool {
        if self.skipper.is_some() {
            return false;
        }
        let Some((kept, skipper)) = Skipper::of_last(self.bytes()) else { return false };
        let announced = usize::try_from(skipper.announced()).unwrap_or(usize::MAX);
        if !is_too_large(announced.saturating_add(self.len() - kept)) {
            return false;
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.truncate(self.start + kept);
        encode_request(&mut bytes, &[TOO_LARGE]);
        bytes.extend_from_slice(FILLER[0]);
        bytes.shrink_to_fit();
        *self = Self {
            bytes,
            start: self.start,
            offered: self.offered.min(kept),
            interrupted: self.interrupted,
            skipper: Some(Box::new(skipper)),
            is_replaced: true,
            ..Self::default()
        };
        true
    }

    /// Takes what belongs to a dropped request out of the last `len` bytes, which were just read.
    #[inline]
    pub(super) fn skip(&mut self, len: usize) -> Result<(), ProtocolError> {
        let Some(skipper) = &mut self.skipper else { return Ok(()) };
        let from = self.bytes.len() - len;
        match skipper.skip(&self.bytes[from..])? {
            None => self.bytes.truncate(from),
            Some(skipped) => {
                self.skipper = None;
                self.bytes.splice(from..from + skipped, FILLER[1].iter().copied());
            }
        }
        Ok(())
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

    /// Keeps what a batch left in the thread's buffer. `pending` is as in [`Self::expect`].
    pub(super) fn keep(&mut self, rest: &[u8], interrupted: bool, pending: Option<Range<usize>>) {
        *self = Self { offered: rest.len(), interrupted, ..Self::default() };
        self.expect(pending);
        let is_free = |size| size < RESERVES_FROM || BUDGET.process_limit().is_none();
        self.bytes.reserve_exact(
            self.large
                .filter(|&size| size <= ARRIVED_PART * rest.len() && is_free(size))
                .unwrap_or(rest.len()),
        );
        self.bytes.extend_from_slice(rest);
    }

    /// Notes where the argument will lie that the first request is waiting for.
    pub(super) fn expect(&mut self, pending: Option<Range<usize>>) {
        if let Some(argument) = pending
            && let size = argument.end.saturating_add(TAIL)
            && SharedRequest::is_worth_keeping(argument.len(), size)
        {
            self.large = Some(size);
        }
    }

    /// The whole buffer, in place of [`Self::offer`], if it is a large request's own.
    pub(super) fn offer_large(&mut self) -> Option<&mut Vec<u8>> {
        let is_own = self.start == 0 && self.large == Some(self.bytes.capacity());
        is_own.then(|| {
            self.offered = self.bytes.len();
            &mut self.bytes
        })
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
        self.is_arriving = count == 0;
        self.large = self.large.filter(|_| count == 0);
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

    /// How many bytes the next read allocates.
    pub(super) fn growth(&self) -> usize {
        let len = self.bytes.len();
        match self.large.filter(|&size| self.len() < size && size <= ARRIVED_PART * self.len()) {
            Some(size) if self.start > 0 || self.bytes.capacity() != size => size,
            // The rest of a short request does not wait for memory, so it gets little.
            None if self.len() < SHORT_READ && is_short_of_memory() => {
                if self.bytes.capacity() > len {
                    0
                } else {
                    SHORT_READ
                }
            }
            None if self.bytes.capacity() - len < READ_LEN / 4 => {
                len.clamp(READ_LEN / 4, 4 * SLICE).max(len / 4)
            }
            Some(_) | None => 0,
        }
    }

    /// Makes room for a read. The buffer stays in proportion to what has arrived, whatever a request announces.
    ///
    /// The result exempts the growth from `maxmemory` until the caller has charged it. `None`: memory is exhausted.
    pub(super) fn reserve(&mut self) -> Option<Exempt> {
        let _reserved = headroom::scope();
        if let Some(size) = self.large.filter(|&size| self.len() < size && size <= ARRIVED_PART * self.len())
        {
            return self.reserve_large(size);
        }
        let more = self.growth();
        if more == 0 {
            return Some(Exempt::default());
        }
        if headroom::reserve(more, OnShortage::Exceed).is_err() {
            return None;
        }
        let growth = Exempt::new(more);
        self.bytes.try_reserve_exact(more).ok().map(|()| growth)
    }

    fn reserve_large(&mut self, size: usize) -> Option<Exempt> {
        if self.start == 0 && self.bytes.capacity() == size {
            return Some(Exempt::default());
        }
        let (growth, mut bytes) = (Exempt::new(size), Vec::new());
        if headroom::reserve(size, OnShortage::Exceed).is_err() || bytes.try_reserve_exact(size).is_err() {
            return None;
        }
        bytes.extend_from_slice(&self.bytes[self.start..]);
        (self.bytes, self.start) = (bytes, 0);
        Some(growth)
    }

    /// Reads into the reserved space.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut Wire<'_>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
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

    #[test]
    fn a_dropped_request_leaves_a_short_one_and_those_behind_it() {
        let mut input = Input::default();
        input.keep(b"*3\r\n$3\r\nSET\r\n$5\r\nab", false, None);
        assert!(input.drop_request(|size| size == 24) && input.is_ready());
        for read in ["cde\r\n$", "1\r\nv\r", "\nPING\r\n"] {
            input.bytes.extend(read.bytes());
            assert_eq!(input.skip(read.len()), Ok(()));
        }
        assert_eq!(input.bytes(), b"*1\r\n$10\r\n\0too large\r\n*0\r\nPING\r\n");
        assert!(!input.drop_request(|_| true), "a complete request stays");
    }

    #[test]
    fn a_large_request_gets_its_own_buffer_once_a_part_has_arrived() {
        let (argument, mut input) = (40..40 + (1 << 20), Input::default());
        input.keep(&[1; 1000], false, Some(argument.clone()));
        input.reserve();
        assert!(input.offer_large().is_none() && input.spare() < READ_LEN);

        input.bytes.resize(100_000, 2);
        input.reserve();
        let buffer = input.offer_large().expect("it has its size");
        assert_eq!((buffer.capacity(), buffer[999], buffer[99_999]), (argument.end + TAIL, 1, 2));

        // One of many arguments: growing by each would copy all the others again and again.
        input.keep(&vec![1; 200_000], false, Some(190_000..220_000));
        assert!(input.offer_large().is_none());
    }
}
