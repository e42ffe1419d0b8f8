//! A client's part of `memory-limit`: the reservation for its large request, and when it forfeits its buffers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use nuthatch_budget::{Admission, Demand, Lane, RESERVED_FROM, STALL_TIMEOUT, Share};
use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

use super::Client;
use super::budget::Buffer;
use crate::sys::clock;
use crate::sys::headroom::RequestMemory;
use crate::sys::memory::{BUDGET, Reservation};

/// An entry node stops reading a forwarded client's replies while it waits for memory of its own.
const FORWARDED_STALL_FACTOR: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Reserved {
    request: Mutex<Option<Box<Request>>>,
    /// Whether that is present, for reading without the lock.
    is_present: AtomicBool,
}

#[derive(Debug)]
struct Request {
    reservation: Reservation,
    is_waiting: bool,
    /// The replies that have arrived from other nodes.
    received: usize,
    /// What a query keeps between its steps.
    result: usize,
}

impl Client {
    fn request<R>(&self, work: impl FnOnce(&mut Request) -> R) -> R {
        let lane = if self.forwarded.is_some() { Lane::Forwarded } else { Lane::Client };
        self.reserved.is_present.store(true, Ordering::Relaxed);
        let new = || {
            Box::new(Request {
                reservation: BUDGET.reservation(lane),
                is_waiting: false,
                received: 0,
                result: 0,
            })
        };
        work(self.reserved.request.lock().get_or_insert_with(new))
    }

    #[inline]
    pub(crate) fn has_reservation(&self) -> bool {
        self.reserved.is_present.load(Ordering::Relaxed)
    }

    fn request_bytes(&self) -> usize {
        let account = self.account.lock();
        let buffers =
            [Buffer::Input, Buffer::InputSpare, Buffer::Translation, Buffer::Transaction, Buffer::Output];
        buffers.into_iter().map(|buffer| account.get(buffer)).sum()
    }

    /// Reserves `bytes` more, and as far as it can their `copies`. Ready with whether they are free.
    pub(crate) fn poll_reserve(&self, waker: &Waker, bytes: usize, copies: usize) -> Poll<bool> {
        if BUDGET.process_limit().is_none() {
            return Poll::Ready(true);
        }
        let held = self.request_bytes();
        self.request(|request| {
            let held = held + request.received + request.result;
            let most = BUDGET.share(Share::Estimate).saturating_sub(held);
            let admission = if bytes > most {
                request.reservation.hold(held as u64);
                Admission::Refuse
            } else {
                request.reservation.poll(
                    held as u64,
                    most.min(bytes + copies) as u64,
                    clock::since_epoch(),
                    waker,
                )
            };
            if std::mem::replace(&mut request.is_waiting, admission == Admission::Wait) {
                self.set_active(clock::now());
            }
            match admission {
                Admission::Run => Poll::Ready(true),
                Admission::Wait => Poll::Pending,
                Admission::Refuse => Poll::Ready(bytes as u64 <= BUDGET.unreserved()),
            }
        })
    }

    /// Reserves bytes for the running request, unless it has waited already. Returns whether it must wait for them.
    #[cold]
    pub(crate) fn must_wait_for(&self, memory: &mut RequestMemory, bytes: usize) -> bool {
        let is_first_attempt = memory.demand() == Demand::None;
        let must_wait = is_first_attempt && self.poll_reserve(Waker::noop(), bytes, 0).is_pending();
        if must_wait {
            memory.set_demand(Demand::Asked(bytes), clock::since_epoch());
        }
        must_wait
    }

    pub(crate) fn set_awaits_reply(&self, is_reply: bool) {
        if is_reply || self.has_reservation() {
            self.request(|request| request.reservation.set_reply(is_reply));
        }
    }

    pub(crate) fn is_waiting_for_memory(&self) -> bool {
        self.reserved.request.lock().as_ref().is_some_and(|request| request.is_waiting)
    }

    /// Whether its request waits for other requests, and not yet for memory.
    pub(crate) fn is_queued_for_memory(&self) -> bool {
        self.reserved.request.lock().as_ref().is_some_and(|request| request.reservation.is_queued())
    }

    /// The request allocates so many of its reserved bytes.
    #[inline]
    pub(crate) fn spend(&self, bytes: usize) {
        if self.has_reservation() {
            self.request(|request| request.reservation.spend(bytes as u64));
        }
    }

    /// The same for a buffer that the client has yet to fill.
    pub(crate) fn spend_on_input(&self, bytes: usize) {
        if self.has_reservation() {
            self.request(|request| {
                request.reservation.spend(bytes as u64);
                request.reservation.await_client();
            });
        }
    }

    /// Notes the size of forwarded replies. Returns the largest since [`Self::settle`].
    pub(crate) fn note_received(&self, bytes: usize) -> usize {
        self.request(|request| {
            request.received = request.received.max(bytes);
            request.received
        })
    }

    /// Notes the size of a query's result, which includes the replies that it has received.
    pub(crate) fn note_result(&self, bytes: usize) {
        self.request(|request| {
            request.result = bytes;
            request.received = 0;
        });
    }

    /// Makes the reservation as large as the buffers that the request has left, or ends it if those are small.
    #[cold]
    pub(crate) fn settle(&self) {
        let held = self.request_bytes();
        if held >= RESERVED_FROM
            && BUDGET.process_limit().is_some()
            && !self.is_restricted()
            && !self.is_killed()
        {
            self.request(|request| {
                request.reservation.hold(held as u64);
                request.is_waiting = false;
                request.received = 0;
                request.result = 0;
            });
        } else if self.reserved.is_present.swap(false, Ordering::Relaxed) {
            *self.reserved.request.lock() = None;
        }
    }

    /// Whether it keeps its buffers by its own fault: it has stopped in the middle of a request, or does not keep up with its output.
    pub(super) fn is_stalled(&self, now: Timestamp) -> bool {
        let account = self.account.lock();
        let has_output = account.get(Buffer::Output) > 0;
        let has_pushes = account.get(Buffer::Pushes) > 0;
        drop(account);
        let waits_for_node = self.is_held.load(Ordering::Acquire)
            || (!has_output && (has_pushes || self.waits.load(Ordering::Acquire)));
        let timeout = STALL_TIMEOUT * if self.forwarded.is_some() { FORWARDED_STALL_FACTOR } else { 1 };
        !self.is_waiting_for_memory()
            && !waits_for_node
            && u128::from(now.0.saturating_sub(self.last_active().0)) >= timeout.as_millis()
    }
}
