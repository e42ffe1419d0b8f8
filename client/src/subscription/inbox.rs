//! The bounded buffer of one subscription.
//!
//! An event that does not fit becomes a gap. The channel's further events are dropped until the subscriber has taken that gap,
//! so each loss is followed by a gap, and there is at most one such gap for each channel.

use std::collections::{HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use tokio::task::coop::poll_proceed;

use super::Event;
use crate::error::Error;
use crate::lock;

/// What a buffered event costs besides its bytes.
const EVENT_OVERHEAD: usize = 128;

#[derive(Debug, Default)]
struct Queue {
    /// With their costs. The gap of an overflow is free.
    events: VecDeque<(Event, usize)>,
    bytes: usize,
    overflowed: HashSet<Bytes>,
    ended: bool,
    error: Option<Error>,
}

#[derive(Debug)]
pub(super) struct Inbox {
    capacity: usize,
    queue: Mutex<Queue>,
    subscriber: AtomicWaker,
}

impl Inbox {
    pub(super) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, queue: Mutex::default(), subscriber: AtomicWaker::new() })
    }

    /// Unique while the inbox exists.
    pub(super) fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Returns whether the inbox has just become full.
    pub(super) fn push(&self, topic: &Bytes, event: Event) -> bool {
        let mut queue = lock(&self.queue);
        if queue.ended || queue.overflowed.contains(topic) {
            return false;
        }
        let (event, cost) = match &event {
            _ if queue.bytes >= self.capacity => {
                queue.overflowed.insert(topic.clone());
                (Event::Gap(topic.clone()), 0)
            }
            Event::Message(message) => {
                let bytes = message.channel.len() + message.payload.len();
                (event, EVENT_OVERHEAD + bytes)
            }
            Event::Gap(_) => (event, EVENT_OVERHEAD),
        };
        queue.bytes += cost;
        queue.events.push_back((event, cost));
        let has_filled = cost > 0 && queue.bytes >= self.capacity;
        drop(queue);
        self.subscriber.wake();
        has_filled
    }

    pub(super) fn end(&self, error: Option<Error>) {
        let mut queue = lock(&self.queue);
        if !queue.ended {
            (queue.ended, queue.error) = (true, error);
        }
        drop(queue);
        self.subscriber.wake();
    }

    pub(super) fn has_ended(&self) -> bool {
        lock(&self.queue).ended
    }

    pub(super) fn poll(&self, cx: &mut Context<'_>) -> Poll<Option<Result<Event, Error>>> {
        let budget = ready!(poll_proceed(cx));
        self.subscriber.register(cx.waker());
        let mut queue = lock(&self.queue);
        let Some((event, cost)) = queue.events.pop_front() else {
            return if queue.ended { Poll::Ready(queue.error.take().map(Err)) } else { Poll::Pending };
        };
        queue.bytes -= cost;
        if let (Event::Gap(topic), 0) = (&event, cost) {
            queue.overflowed.remove(topic);
        }
        budget.made_progress();
        Poll::Ready(Some(Ok(event)))
    }
}
