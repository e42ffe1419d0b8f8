//! How other threads add to a client's [queue](super::pushes), and its own task takes from it.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use nuthatch_budget::SHORT_REPLY;
use nuthatch_proto::resp::{Attachments, Protocol};

use super::budget::Buffer;
use super::message::{Message, SHARED_FROM};
use super::pushes::{Chain, Len, Take};
use super::{Client, KILLED, Limit, PUSHED};
use crate::sys::headroom::{self, OnShortage};
use crate::sys::memory::{BUDGET, Exempt};
use crate::telemetry::totals::{SHARED_OUTPUT, Total};
use crate::transport::stream::shared::SharedStream;

/// Keeps a large message from evicting keys while it moves between buffers.
fn exempt_copies(bytes: usize) -> Option<Exempt> {
    (bytes > headroom::LARGE).then(|| Exempt::new(2 * bytes))
}

fn array_header(protocol: Protocol) -> u8 {
    if protocol == Protocol::Resp3 { b'>' } else { b'*' }
}

impl Client {
    /// Disconnects the client if the process has no memory for its copy of a message. The caller may hold a slot's lock.
    fn make_room(&self, bytes: usize) -> (headroom::Scope, Option<Exempt>) {
        let reserved = headroom::scope();
        // A replica's copy was admitted with the write.
        let on_shortage = if self.is_follower() { OnShortage::Exceed } else { OnShortage::Overdraw };
        if headroom::reserve(bytes, on_shortage).is_err() {
            self.disconnect(Limit::ProcessMemory);
        }
        (reserved, exempt_copies(bytes))
    }

    /// Appends bytes that are RESP to what its task writes between two replies, and wakes the task. From any thread.
    pub(crate) fn push(&self, bytes: &[u8]) {
        let _copying = self.make_room(bytes.len());
        self.push_with(|out, _| out.extend_from_slice(bytes));
    }

    /// The same with an array, which is a push to a client that speaks RESP3.
    pub(crate) fn push_array(&self, array: &[u8]) {
        let _copying = self.make_room(array.len());
        self.push_with(|out, protocol| {
            let begin = out.len();
            out.extend_from_slice(array);
            if let Some(header) = out.get_mut(begin) {
                *header = array_header(protocol);
            }
        });
    }

    /// The same with an array that other clients may be given too. The caller holds no slot's lock.
    pub(crate) fn push_common_array(&self, array: &[u8]) {
        if array.len() < SHARED_FROM {
            return self.push_array(array);
        }
        let _reserved = headroom::scope();
        headroom::reserve(array.len(), headroom::SHORT_WAIT).unwrap_or_else(headroom::log_overrun);
        let _copying = self.make_room(array.len());
        if !self.is_killed() {
            self.push_shared(&Message::share(array));
        }
    }

    /// The same with an array or a line that is not copied.
    pub(crate) fn push_shared(&self, message: &Arc<Message>) {
        self.enqueue(|queue| match message.bytes().first() {
            Some(b'>' | b'*') => queue.append_shared(message, array_header(self.protocol())),
            Some(&first) => queue.append_shared(message, first),
            None => {}
        });
    }

    /// The same with whatever `write` writes in the protocol that the client speaks then.
    pub(crate) fn push_with(&self, write: impl FnOnce(&mut Vec<u8>, Protocol)) {
        self.enqueue(|queue| queue.append(|out| write(out, self.protocol())));
    }

    fn enqueue(&self, append: impl FnOnce(&mut Chain)) {
        let mut before = KILLED;
        let mut is_behind = false;
        self.pushes.change(
            |queue| {
                if !self.is_killed() {
                    append(queue);
                    if queue.len() > SHORT_REPLY && BUDGET.is_burst() && !self.is_follower() {
                        queue.pack();
                    }
                    before = self.signals.fetch_or(PUSHED, Ordering::Release);
                }
            },
            |len| {
                is_behind = len.own >= SHORT_REPLY;
                self.charge_pushes(len);
            },
        );
        if is_behind && !self.is_follower() && BUDGET.is_flooded() {
            self.disconnect(Limit::ProcessMemory);
        }
        if before & KILLED == 0 {
            self.end_if_over_limit();
        }
        // If something was there before, the task was woken for that and takes all of it.
        if before & (KILLED | PUSHED) == 0 {
            self.wake();
        }
    }

    pub(super) fn charge_pushes(&self, Len { own, shared }: Len) {
        self.account.lock().set([(Buffer::Pushes, own), (Buffer::SharedPushes, shared)]);
    }

    /// Whether something was pushed that its task has not taken.
    #[inline]
    pub(crate) fn is_pushed(&self) -> bool {
        self.signals.load(Ordering::Acquire) & PUSHED != 0
    }

    /// Moves a piece of what was pushed to the end of the replies; [`Self::is_pushed`] while there is more. Only its own
    /// task may, and only between two replies.
    #[cold]
    pub(crate) fn take_pushes(&self, replies: &mut Vec<u8>) {
        self.take(replies, Take::Piece(None));
    }

    /// The same for replies that are sent with attachments.
    #[cold]
    pub(crate) fn attach_pushes(&self, replies: &mut Vec<u8>, attachments: &mut Attachments) {
        self.take(replies, Take::Piece(Some(attachments)));
    }

    /// The same with everything that was pushed.
    #[cold]
    pub(crate) fn take_all_pushes(&self, replies: &mut Vec<u8>) {
        self.take(replies, Take::All);
    }

    /// From now on any thread may [send](Self::send_pushes) its pushes there.
    pub(crate) fn set_sender(&self, sender: &Arc<SharedStream>) {
        self.sender.get_or_init(|| Arc::downgrade(sender));
    }

    /// Writes a Redis replica's pushes to its socket, as far as that has room.
    pub(crate) fn send_pushes(&self) {
        let Some(sender) = self.sender.get().and_then(Weak::upgrade) else { return };
        let sent = sender.send(|piece| {
            if self.is_pushed() && !self.is_killed() {
                self.dequeue(piece, Take::Piece(None));
                let len = piece.len() as u64;
                self.traffic.bytes_out.add(len);
                Total::ReplicationBytesOut.add(len);
                SHARED_OUTPUT.fetch_add(len, Ordering::Relaxed);
            }
        });
        match sent {
            Ok(()) => {}
            // Its task waits for room.
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.enqueue(|_| {}),
            Err(_) => self.kill(),
        }
    }

    fn dequeue(&self, out: &mut Vec<u8>, take: Take<'_>) {
        let _moving = exempt_copies(self.account.lock().get(Buffer::Pushes));
        self.pushes.take(out, take, |left| {
            self.charge_pushes(left);
            if left.own == 0 {
                self.signals.fetch_and(!PUSHED, Ordering::Relaxed);
            }
        });
    }

    fn take(&self, replies: &mut Vec<u8>, take: Take<'_>) {
        if self.sender.get().is_some() {
            return self.send_pushes();
        }
        self.dequeue(replies, take);
        // After `PUSHED` is cleared, so that a notice that comes in between is not missed.
        self.take_notices(replies);
        if replies.len() > headroom::LARGE {
            replies.shrink_to_fit();
            self.set_pending_output(replies.len());
        }
    }
}
