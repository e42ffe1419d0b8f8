//! One client's channel to one node: separates replies from pushes and annotations.

use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;

use nuthatch_proto::ids::NodeId;

use super::recovery::Stamped;
use super::writes::Writes;
use super::{Buffer, End, Event, Halt, Host, Pipe, is_refusal};
use crate::forwarding::annotation::{self, Annotation, MessageId, Waiter};
use crate::forwarding::receipts::ShardEpoch;
use crate::forwarding::replies::Scanner;

pub struct Channel<H: Host> {
    pub(super) node: NodeId,
    pub(super) pipe: H::Pipe,
    received: H::Buffer,
    scanner: Scanner,
    /// How many replies are still to come.
    pub(super) outstanding: usize,
    pub(super) stream: Stream,
    pub(super) role: Role,
    pub(super) feed: Feed,
    next: Next,
    pub(super) writes: Writes,
    pub(super) position: Covered,
    pub(super) stamped: Stamped,
    /// How many messages the request that is being answered has published.
    published: u32,
    /// The ID that the owner gives the client's next PUBLISH.
    pub(super) next_message: MessageId,
    /// The last conditions for reads that it was sent.
    pub(super) reads: Option<Rc<[u8]>>,
    /// How many of the client's scripts it has.
    pub(super) scripts: usize,
}

/// Where replies come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    /// It replaces a subscriber's broken channel, and has asked whether the same primary still serves. If so, messages were missed.
    Probing,
    Open,
    /// The owner has refused a request, and refuses all later ones until it gets the session again.
    Refusing,
    /// The same, and the first refusal was `CLUSTERDOWN`.
    Down,
    /// The channel has broken, and yields the replies that were recovered from the log.
    Replaying,
    Ended(End),
}

/// What the node at the other end is to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It answers a query, so the channel's end does not affect the client.
    Query,
    /// It had no slots when the channel was opened.
    Member,
    /// The same, and the client reads from it.
    Replica,
    Primary(ShardEpoch),
    /// The primary of the single layout, which has the client's subscriptions or watched keys.
    Attached(ShardEpoch),
}

/// Which values arrive unasked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Feed {
    Pushes,
    /// Also the lines of MONITOR, which look like a script's reply.
    Monitor,
}

/// What an annotation has said of the next value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    Plain,
    Result,
    Message(MessageId),
}

/// Whether the client's position token covers the channel's writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Covered {
    Yes,
    No,
}

/// What became of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Where its reply is kept.
    Answered(Range<usize>),
    NotRun,
    Lost,
}

pub(super) enum Received {
    Outcome(Outcome),
    /// The owner has blocked the command.
    Suspended(Waiter),
    Resumed,
}

impl Role {
    pub(super) fn epoch(self) -> Option<ShardEpoch> {
        match self {
            Self::Primary(epoch) | Self::Attached(epoch) => Some(epoch),
            Self::Query | Self::Member | Self::Replica => None,
        }
    }
}

impl<H: Host> Channel<H> {
    /// Opens a channel that has no session.
    pub fn for_queries(host: &mut H, node: NodeId) -> Self {
        Self::open(host, node, Role::Query, Feed::Pushes)
    }

    pub(super) fn open(host: &mut H, node: NodeId, role: Role, feed: Feed) -> Self {
        Self {
            node,
            pipe: host.open(node),
            received: H::Buffer::default(),
            scanner: Scanner::default(),
            outstanding: 0,
            stream: Stream::Open,
            role,
            feed,
            next: Next::Plain,
            writes: Writes::None,
            position: Covered::Yes,
            stamped: Stamped::No,
            published: 0,
            next_message: MessageId::default(),
            reads: None,
            scripts: 0,
        }
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.stream, Stream::Ended(_))
    }

    /// Sends requests that have so many replies.
    pub fn send(&mut self, requests: &[u8], replies: usize) {
        self.pipe.write(requests);
        self.outstanding += replies;
    }

    /// Appends the next reply to `kept`. Without an outstanding reply, it only relays pushes and notices the end.
    pub fn receive(&mut self, host: &mut H, kept: &mut H::Buffer) -> Result<Outcome, Halt> {
        loop {
            if let Received::Outcome(outcome) = self.next(host, kept)? {
                return Ok(outcome);
            }
        }
    }

    /// Reads no further than it must, so that the owner waits for a slow client.
    #[inline]
    pub(super) fn next(&mut self, host: &mut H, kept: &mut H::Buffer) -> Result<Received, Halt> {
        loop {
            match self.stream {
                Stream::Ended(End::Unreachable) => return Ok(Received::Outcome(Outcome::NotRun)),
                Stream::Ended(End::Broken | End::Closed) => return Ok(Received::Outcome(Outcome::Lost)),
                Stream::Probing | Stream::Open | Stream::Refusing | Stream::Down | Stream::Replaying => {}
            }
            if let Some(id) = annotation::message_id(&self.received) {
                self.next = Next::Message(id);
                self.scanner = Scanner::default();
                self.received.consume(annotation::MESSAGE_LEN);
            }
            // An idle channel is polled several times for each round.
            let scanned = if self.received.is_empty() { Ok(None) } else { self.scanner.scan(&self.received) };
            match scanned {
                Ok(Some(len)) => {
                    let received = self.take_value(host, kept, len);
                    self.received.consume(len);
                    if let Some(received) = received {
                        return Ok(received);
                    }
                }
                Ok(None) if self.stream == Stream::Replaying => self.close(host, End::Broken),
                Ok(None) if host.may_hold(self.received.len()) => match self.pipe.read(&mut self.received) {
                    Poll::Ready(Ok(())) => {}
                    Poll::Ready(Err(end)) => self.close(host, end),
                    Poll::Pending => return Err(Halt::ForInput),
                },
                Ok(None) | Err(_) => self.close(host, End::Closed),
            }
        }
    }

    /// Handles the first `len` bytes, which are one value.
    #[inline]
    fn take_value(&mut self, host: &mut H, kept: &mut H::Buffer, len: usize) -> Option<Received> {
        let value = &self.received[..len];
        if annotation::is_annotation(value) {
            return self.take_annotation(host, len);
        }
        let next = std::mem::replace(&mut self.next, Next::Plain);
        if value[0] == b'>' || (self.feed == Feed::Monitor && matches!(value, [b'+', b'0'..=b'9', ..])) {
            host.notify(Event::Push(value, if let Next::Message(id) = next { Some(id) } else { None }));
            return None;
        }
        let is_refused = next != Next::Result && is_refusal(value);
        if self.stream == Stream::Probing {
            if !is_refused {
                host.notify(Event::Disconnect);
            }
            self.stream = Stream::Refusing;
            return None;
        }
        if self.outstanding == 0 {
            self.close(host, End::Closed);
            return None;
        }
        self.outstanding -= 1;
        self.published = 0;
        if is_refused && self.stream == Stream::Open {
            self.stream = if value.starts_with(b"-CLUSTERDOWN ") { Stream::Down } else { Stream::Refusing };
        }
        if is_refused || (self.role == Role::Replica && value.starts_with(b"-BUSY ")) {
            return Some(Received::Outcome(Outcome::NotRun));
        }
        let start = kept.len();
        kept.append(value);
        if !host.may_hold(kept.len()) {
            self.close(host, End::Closed);
        }
        Some(Received::Outcome(Outcome::Answered(start..kept.len())))
    }

    #[cold]
    fn take_annotation(&mut self, host: &mut H, len: usize) -> Option<Received> {
        match Annotation::decode(&self.received[..len])? {
            Annotation::Result => self.next = Next::Result,
            Annotation::Message(id) => self.next = Next::Message(id),
            Annotation::Suspended(waiter) => return Some(Received::Suspended(waiter)),
            Annotation::Resumed => return Some(Received::Resumed),
            Annotation::Floor(floor) => self.stamped.note_blocked(floor),
            Annotation::Published { id, channel, message } => {
                host.notify(Event::Published(id, [channel, message]));
                self.published = self.published.saturating_add(1);
            }
        }
        None
    }

    /// Ends the channel, and with it the tracking of the keys that were read on it.
    pub(super) fn close(&mut self, host: &mut H, end: End) {
        if self.has_ended() {
            return;
        }
        let was_replaying = self.stream == Stream::Replaying;
        self.stream = Stream::Ended(end);
        match self.role {
            Role::Query => return,
            Role::Attached(_) if !was_replaying => host.notify(Event::MessagesEnd),
            Role::Attached(_) | Role::Primary(_) | Role::Member | Role::Replica => {}
        }
        match end {
            // By CLIENT KILL or a limit at the owner.
            End::Closed => host.notify(Event::Disconnect),
            End::Broken => host.notify(Event::InvalidateAll),
            End::Unreachable => {}
        }
    }

    /// Has a broken channel yield the recovered replies that follow the first `received`. It then breaks again, which invalidates the keys that they have read.
    pub(super) fn replay(&mut self, received: u32) {
        debug_assert!(self.has_ended(), "recovered replies replace only those of a channel that has ended");
        self.received.clear();
        self.received.append(&self.stamped.take_replies(received, self.published));
        self.scanner = Scanner::default();
        self.next = Next::Plain;
        self.stream = Stream::Replaying;
    }

    pub(super) fn note_write(&mut self, is_replicated: bool) {
        self.writes = self.writes.max(if is_replicated { Writes::Replicated } else { Writes::Unreplicated });
        self.position = Covered::No;
    }
}
