//! The write limit, and the one queue in which all threads' replies to writes wait while the log is beyond it.
//!
//! [`nuthatch_cluster::replication::pacing`] has the rules, and `replication/throttle` sets the limit.

use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Poll, Waker};

use nuthatch_cluster::replication::pacing::{Limit, Pacer, Ticket};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::ReplicationOffset;
use parking_lot::Mutex;

use crate::effects::log::EffectLog;
use crate::sys::clock;

/// The atomics are written under the lock.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Pacing {
    limit: AtomicU64,
    /// The limit, or 0 while replies wait: no later one passes the queue.
    paced_from: AtomicU64,
    /// No higher than that.
    send_from: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    pacer: Pacer<Waker>,
    limit: Limit,
    send_from: u64,
}

/// Leaves the queue when its connection ends.
struct Place<'a>(&'a Pacing, Ticket);

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.0.state.lock().pacer.remove(self.1);
    }
}

impl Default for Pacing {
    fn default() -> Self {
        let never = || AtomicU64::new(u64::MAX);
        let state = State { pacer: Pacer::default(), limit: Limit::NONE, send_from: u64::MAX };
        Self { limit: never(), paced_from: never(), send_from: never(), state: Mutex::new(state) }
    }
}

impl Pacing {
    /// Whether a log that ends there is beyond the limit. Writers without a client wait until it is not.
    pub(crate) fn is_over_limit(&self, end: ReplicationOffset) -> bool {
        end.0 > self.limit.load(Relaxed)
    }

    /// Whether replies to writes go through the queue.
    #[inline]
    pub(crate) fn is_on(&self, end: ReplicationOffset) -> bool {
        end.0 > self.paced_from.load(Relaxed)
    }

    /// Whether so much has gathered that it is to be sent before the timer.
    #[inline]
    pub(crate) fn must_send(&self, end: ReplicationOffset) -> bool {
        end.0 > self.send_from.load(Relaxed)
    }

    /// The client's next batch is in the log.
    pub(crate) fn end_reservation(&self, client: u64) {
        self.state.lock().pacer.end_reservation(client);
    }

    /// Waits until the replies of a batch may leave, which has added so many bytes to the log.
    pub(crate) async fn await_turn(&self, log: &EffectLog, client: u64, bytes: u64) {
        let mut place = None;
        poll_fn(|cx| {
            let state = &mut *self.state.lock();
            let Place(_, ticket) = place.get_or_insert_with(|| {
                let now = Time(clock::lease());
                let ticket = state.pacer.push(now, client, bytes, cx.waker().clone());
                self.release(state, now, log.tip());
                Place(self, ticket)
            });
            if state.pacer.is_waiting(*ticket) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Sets the offsets, and wakes the connections for which there is room.
    pub(in crate::cluster) fn update(&self, now: Time, end: ReplicationOffset, limit: Limit, send_from: u64) {
        let state = &mut *self.state.lock();
        state.limit = limit;
        state.send_from = send_from;
        self.limit.store(limit.all, Relaxed);
        self.release(state, now, end);
    }

    fn release(&self, state: &mut State, now: Time, end: ReplicationOffset) {
        state.pacer.release(now, end.0, state.limit, Waker::wake);
        let paced_from = if state.pacer.is_empty() { state.limit.all } else { 0 };
        self.paced_from.store(paced_from, Relaxed);
        self.send_from.store(state.send_from.min(paced_from), Relaxed);
    }
}
