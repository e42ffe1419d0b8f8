//! What a replica is to be sent, in its order, until there is room for it on the way.
//!
//! What is long, be it a record or the largest value of a slot, is divided by length, and the replica puts it together. It may
//! take seconds to pass. Pings do not wait for that: they go between two parts, and say nothing of what those are parts of.
//!
//! Invariants: parts are followed by the rest of what they are parts of, with nothing but pings between; what is divided is not
//! copied.

use std::collections::VecDeque;

use bytes::Bytes;
use nuthatch_proto::ids::ReplicationOffset;
use nuthatch_proto::rpc::primary_frame::Frame;

/// How long a part is. Pings wait behind one, and what the system holds, on a slow network too.
const PART: usize = 256 * 1024;

/// What is longer is sent in parts: no piece of small keys is, nor what the log has of short records.
const LONG: usize = 2 * PART;

/// What is to be sent next.
#[derive(Debug, PartialEq)]
pub(super) enum Ready {
    /// This.
    Frame(Frame),
    /// An append, or a ping if there are no records: its header says how things stand when it is sent.
    Append { start: ReplicationOffset, end: ReplicationOffset, records: Bytes },
}

#[derive(Debug)]
enum Item {
    Frame(Frame),
    /// Records, of which the beginning may have been sent.
    Records {
        start: ReplicationOffset,
        end: ReplicationOffset,
        rest: Bytes,
    },
    /// Records that build slots, of which the same is so.
    SlotRecords(Bytes),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Queue {
    items: VecDeque<Item>,
    /// The replica knows how long the first of them is.
    is_announced: bool,
    /// The replica is to hear that the primary is there.
    ping: bool,
    /// Where the last records end that were sent whole.
    told: ReplicationOffset,
}

impl Queue {
    /// The replica holds the log up to there, or will begin there.
    pub(super) fn begin_at(&mut self, offset: ReplicationOffset) {
        self.told = offset;
    }

    /// Where the records end that have left the queue.
    pub(super) fn sent_to(&self) -> ReplicationOffset {
        self.told
    }

    pub(super) fn push(&mut self, frame: Frame) {
        self.items.push_back(Item::Frame(frame));
    }

    /// Adds records that begin there; where they end.
    pub(super) fn push_records(&mut self, start: ReplicationOffset, records: Bytes) -> ReplicationOffset {
        let end = ReplicationOffset(start.0 + records.len() as u64);
        self.items.push_back(Item::Records { start, end, rest: records });
        end
    }

    pub(super) fn push_slot_records(&mut self, records: Bytes) {
        self.items.push_back(Item::SlotRecords(records));
    }

    /// Has a ping sent next, unless what is next says as much.
    pub(super) fn ping(&mut self) {
        self.ping = true;
    }

    /// Whether nothing but a ping waits.
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn pop(&mut self) -> Option<Ready> {
        let is_ping_next = match self.items.front() {
            // Without it the replica takes no ping.
            Some(Item::Frame(Frame::Sync(_))) => false,
            Some(Item::Records { rest, .. }) if rest.len() <= LONG => {
                self.ping = false;
                false
            }
            Some(Item::Frame(_) | Item::Records { .. } | Item::SlotRecords(_)) | None => self.ping,
        };
        if is_ping_next {
            self.ping = false;
            return Some(Ready::Append { start: self.told, end: self.told, records: Bytes::new() });
        }
        match self.items.front_mut() {
            Some(Item::Records { rest: long, .. } | Item::SlotRecords(long)) if long.len() > LONG => {
                let frame = match std::mem::replace(&mut self.is_announced, true) {
                    true => Frame::Part(long.split_to(PART)),
                    false => Frame::Length(long.len() as u64),
                };
                return Some(Ready::Frame(frame));
            }
            Some(Item::Frame(_) | Item::Records { .. } | Item::SlotRecords(_)) | None => {}
        }
        self.is_announced = false;
        Some(match self.items.pop_front()? {
            Item::Frame(frame) => Ready::Frame(frame),
            Item::SlotRecords(records) => Ready::Frame(Frame::SlotRecords(records)),
            Item::Records { start, end, rest } => {
                self.told = end;
                Ready::Append { start, end, records: rest }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::rpc::{ReplicationSync, SlotsCopied};

    use super::*;

    fn append(start: u64, end: u64, records: &[u8]) -> Ready {
        let records = Bytes::copy_from_slice(records);
        Ready::Append { start: ReplicationOffset(start), end: ReplicationOffset(end), records }
    }

    fn length(len: usize) -> Ready {
        Ready::Frame(Frame::Length(len as u64))
    }

    fn part(len: usize) -> Ready {
        Ready::Frame(Frame::Part(vec![7; len].into()))
    }

    #[test]
    fn pings_do_not_wait_behind_a_long_record() {
        let mut queue = Queue::default();
        queue.begin_at(ReplicationOffset(40));
        assert_eq!(queue.push_records(ReplicationOffset(40), vec![1; 2].into()), ReplicationOffset(42));
        let end = queue.push_records(ReplicationOffset(42), vec![7; LONG + PART + 3].into());
        queue.ping();
        assert_eq!(queue.pop(), Some(append(40, 42, &[1; 2])), "it says as much");
        assert_eq!(queue.pop(), Some(length(LONG + PART + 3)));
        assert_eq!(queue.pop(), Some(part(PART)));
        queue.ping();
        assert_eq!(queue.pop(), Some(append(42, 42, &[])), "of the long one nothing is there yet");
        assert_eq!(queue.pop(), Some(part(PART)));
        queue.ping();
        assert_eq!(queue.pop(), Some(append(42, end.0, &[7; PART + 3])));
        assert_eq!(queue.pop(), None);
        queue.ping();
        assert_eq!(queue.pop(), Some(append(end.0, end.0, &[])));
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn the_largest_value_of_a_slot_passes_in_parts() {
        let mut queue = Queue::default();
        let piece = |len| Bytes::from(vec![7; len]);
        let copied = Frame::Copied(SlotsCopied::default());
        queue.push_slot_records(piece(LONG));
        queue.push_slot_records(piece(LONG + 1));
        queue.push(copied.clone());
        assert_eq!(queue.pop(), Some(Ready::Frame(Frame::SlotRecords(piece(LONG)))));
        assert_eq!(queue.pop(), Some(length(LONG + 1)));
        assert_eq!(queue.pop(), Some(part(PART)));
        queue.ping();
        assert_eq!(queue.pop(), Some(append(0, 0, &[])));
        assert_eq!(queue.pop(), Some(Ready::Frame(Frame::SlotRecords(piece(PART + 1)))));
        assert_eq!(queue.pop(), Some(Ready::Frame(copied)));
    }

    #[test]
    fn a_replica_hears_first_how_it_gets_what_it_lacks() {
        let mut queue = Queue::default();
        let sync = Frame::Sync(ReplicationSync::default());
        queue.push(sync.clone());
        queue.ping();
        assert_eq!([queue.pop(), queue.pop()], [Some(Ready::Frame(sync)), Some(append(0, 0, &[]))]);
    }
}
