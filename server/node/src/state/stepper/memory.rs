//! The memory of a result that is built in steps. It is part of the client's reservation, which lasts until the reply is sent.

use std::cell::Cell;
use std::task::{Poll, Waker, ready};

use nuthatch_budget::RESERVED_FROM;

use crate::clients::Client;
use crate::sys::memory::Exempt;

#[derive(Default)]
pub(crate) struct ResultMemory {
    /// What the parsed query takes. The callers' amounts come on top of it.
    parsed: usize,
    /// What the query had after its last step.
    held: usize,
    /// What it may have, with its reply.
    reserved: Cell<usize>,
    peak: Cell<usize>,
    /// Under `maxmemory`, a result evicts no keys.
    exempt: Exempt,
}

impl ResultMemory {
    /// Ready with whether the query may have so many bytes in all.
    #[inline]
    pub(crate) fn poll_reserve(&self, client: &Client, waker: &Waker, bytes: usize) -> Poll<bool> {
        let bytes = self.parsed + bytes;
        if bytes <= self.reserved.get().max(RESERVED_FROM) {
            return Poll::Ready(true);
        }
        // Asking is slow, so the reservation grows in steps.
        let bytes = bytes + bytes / 8;
        client.note_result(self.held);
        let is_granted = ready!(client.poll_reserve(waker, bytes.saturating_sub(self.held), 0));
        self.reserved.set(if is_granted { bytes } else { 0 });
        self.peak.set(self.peak.get().max(bytes));
        Poll::Ready(is_granted)
    }

    /// Reserves for a parsed query. Unless that is ready, the caller drops the query and parses it again later.
    pub(crate) fn poll_parsed(&mut self, client: &Client, bytes: usize) -> Poll<bool> {
        self.parsed = 0;
        let poll = self.poll_reserve(client, Waker::noop(), bytes);
        if poll == Poll::Ready(true) {
            self.parsed = bytes;
        }
        poll
    }

    /// Its largest reservation.
    pub(crate) fn peak(&self) -> usize {
        self.peak.get()
    }

    pub(crate) fn hold(&mut self, client: &Client, bytes: usize) {
        let bytes = self.parsed + bytes;
        client.spend(bytes.saturating_sub(self.held));
        self.exempt.resize(bytes);
        self.held = bytes;
    }

    /// Precedes the replies of shards, which take the reservation over while they arrive.
    pub(crate) fn lend(&self, client: &Client) {
        if self.reserved.take() > 0 {
            client.note_result(self.held);
        }
    }
}
