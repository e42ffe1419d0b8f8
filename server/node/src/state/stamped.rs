//! The state of a forwarded client's stamped requests at their owner ([`nuthatch_cluster::forwarding::receipts`]).

use std::sync::Arc;

use nuthatch_cluster::forwarding::receipts::{Recorder, Stamp};
use nuthatch_proto::ids::ReplicationOffset;
use parking_lot::{Mutex, MutexGuard};

use crate::clients::pubsub::commit::Publication;
use crate::sys::memory::Exempt;

/// A suspended script has a clone.
#[derive(Debug, Default, Clone)]
pub(crate) struct Stamped {
    /// How many of them have no reply yet.
    remaining: u32,
    attempt: Option<Arc<Mutex<Attempt>>>,
}

#[derive(Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) recorder: Recorder,
    /// This node's number for the epoch in which they may run, as in a commit condition. 0 if it has none.
    pub(crate) epoch_number: u64,
    /// What the entry node had when it sent them.
    pub(crate) floor: ReplicationOffset,
    /// Present once the running transaction or script has published.
    pub(crate) publication: Option<Publication>,
    published: u64,
    exempt: Exempt,
}

impl Stamped {
    pub(crate) fn begin(&mut self, stamp: &Stamp, epoch_number: u64) {
        self.remaining = stamp.requests;
        let mut attempt = self.attempt.get_or_insert_default().lock();
        attempt.recorder.begin(stamp.attempt);
        attempt.epoch_number = epoch_number;
        attempt.floor = stamp.floor.offset;
    }

    /// Whether the running request, or else the next one, is stamped.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.remaining > 0
    }

    /// Whether the entry node has ever sent a stamp, and so can recover replies.
    pub(crate) fn is_supported(&self) -> bool {
        self.attempt.is_some()
    }

    #[inline]
    pub(crate) fn active(&self) -> Option<MutexGuard<'_, Attempt>> {
        if self.is_active() { self.attempt.as_deref().map(Mutex::lock) } else { None }
    }

    /// Ends a request. Control messages and requests that wait have no reply, and do not count.
    #[inline]
    pub(crate) fn note_reply(&mut self, replies: &[u8], begin: usize) {
        if self.is_active() && begin < replies.len() {
            self.count(&replies[begin..]);
        }
    }

    fn count(&mut self, reply: &[u8]) {
        self.remaining -= 1;
        let Some(attempt) = &self.attempt else { return };
        let Attempt { recorder, exempt, .. } = &mut *attempt.lock();
        match self.remaining {
            0 => recorder.release(),
            _ => recorder.note_reply(reply),
        }
        exempt.resize(recorder.memory());
    }
}

impl Attempt {
    /// The publisher and number of its next message. Another attempt may publish other messages, so it is another publisher.
    pub(crate) fn next_message(&mut self) -> (u64, u64) {
        let id = self.recorder.started().attempt;
        self.published += 1;
        ((((id >> 64) ^ id) as u64).max(1), self.published)
    }

    pub(crate) fn publication(&mut self) -> &Publication {
        self.publication.get_or_insert_with(|| Publication::new(self.epoch_number))
    }
}
