//! Sends one copy of a message for several channels of a link.
//!
//! The entry node appends the message to the stream of each. Only a channel that has sent everything else may be a recipient, so each stream keeps
//! its order. These bytes need no credit, because one slow subscriber must not delay the others. The entry node applies its output limit instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use nuthatch_cluster::forwarding::frame::Frame;
use parking_lot::Mutex;

use super::{DATA_MAX, Ready};
use crate::sys::memory::Exempt;

/// A link with so many bytes of unsent messages takes no more. They then queue for each subscriber, whose limits apply.
const QUEUED_MAX: usize = 8 * 1024 * 1024;

/// Keeps a frame within the receiver's limit.
const RECIPIENTS_MAX: usize = 16 * 1024;

/// The owner's end of a channel.
#[derive(Debug)]
pub(crate) struct Recipient {
    link: Arc<Ready>,
    channel: u64,
}

impl Recipient {
    pub(super) fn new(link: &Arc<Ready>, channel: u64) -> Self {
        Self { link: Arc::clone(link), channel }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.link.multicasts.bytes.load(Relaxed) < QUEUED_MAX
    }

    /// Waits for a [`multicast`] that has already found the channel idle. The channel's next data then follows that message.
    pub(crate) fn await_multicast(&self) {
        drop(self.link.multicasts.batches.lock());
    }
}

/// A subscriber that may get a multicast message.
pub(crate) trait Candidate {
    fn recipient(&self) -> &Recipient;
    /// Whether the channel has sent everything else. Asked under the lock of the link's queue.
    fn is_idle(&self) -> bool;
    /// Queues the message behind the channel's other data instead.
    fn send_alone(&self, message: &[u8]);
}

/// Consecutive messages for the same channels.
#[derive(Debug)]
struct Batch {
    channels: Vec<u64>,
    data: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Batches {
    all: Vec<Batch>,
    exempt: Exempt,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    batches: Mutex<Batches>,
    /// Changes only under that lock.
    bytes: AtomicUsize,
}

impl Queue {
    pub(super) fn take(&self) -> Batches {
        let mut batches = self.batches.lock();
        self.bytes.store(0, Relaxed);
        std::mem::take(&mut batches)
    }

    /// Moves the idle candidates to the front, queues the message for them, and returns their number.
    fn push(&self, candidates: &mut [impl Candidate], message: &[u8]) -> usize {
        let Batches { all, exempt } = &mut *self.batches.lock();
        let mut idle = 0;
        for index in 0..candidates.len() {
            if candidates[index].is_idle() {
                candidates.swap(idle, index);
                idle += 1;
            }
        }
        if idle == 0 {
            return 0;
        }
        let channels = || candidates[..idle].iter().map(|candidate| candidate.recipient().channel);
        let mut bytes = self.bytes.load(Relaxed) + message.len();
        match all.last_mut() {
            Some(last)
                if last.data.len() + message.len() <= DATA_MAX
                    && channels().eq(last.channels.iter().copied()) =>
            {
                last.data.extend_from_slice(message);
            }
            Some(_) | None => {
                bytes += size_of::<Batch>() + size_of::<u64>() * idle;
                exempt.resize(bytes);
                all.push(Batch { channels: channels().collect(), data: message.to_vec() });
            }
        }
        exempt.resize(bytes);
        self.bytes.store(bytes, Relaxed);
        idle
    }
}

impl Batches {
    pub(super) fn frames(&self) -> impl Iterator<Item = Frame> {
        self.all.iter().flat_map(|batch| {
            batch.data.chunks(DATA_MAX).flat_map(|data| {
                batch.channels.chunks(RECIPIENTS_MAX).map(|recipients| Frame {
                    recipients: recipients.to_vec(),
                    data: Bytes::copy_from_slice(data),
                    ..Frame::default()
                })
            })
        })
    }
}

/// Queues the message once on each link of these candidates.
pub(crate) fn multicast(candidates: &mut [impl Candidate], message: &[u8]) {
    candidates.sort_by_key(|candidate| Arc::as_ptr(&candidate.recipient().link));
    for of_link in
        candidates.chunk_by_mut(|one, other| Arc::ptr_eq(&one.recipient().link, &other.recipient().link))
    {
        let link = Arc::clone(&of_link[0].recipient().link);
        let idle = link.multicasts.push(of_link, message);
        link.added.notify_one();
        for busy in &of_link[idle..] {
            busy.send_alone(message);
        }
    }
}
