//! One client's channel to one node: separates replies from pushes, and passes the pushes on.

use std::rc::Rc;
use std::task::{Context, Poll, ready};

use nuthatch_cluster::forwarding::replies::{Scanner, elements, string};
use nuthatch_cluster::internal::receipts::Floor;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::Protocol;

use super::Links;
use super::recovery::Attempt;
use crate::clients::pubsub::{Kind, Stamp, inbox};
use crate::clients::tracking::invalidated_keys;
use crate::clients::{Client, Limit, annotations};
use crate::state::routes::ShardEpoch;
use crate::sys::{clock, headroom};
use crate::transport::mux::Floors;
use crate::transport::pipe::{Buffer, End, Pipe};

pub(super) struct Channel {
    links: Rc<Links>,
    pub(super) node: NodeId,
    pub(super) pipe: Pipe,
    /// Those of its link. None if it leads to this node.
    pub(super) floors: Option<Rc<Floors>>,
    received: Buffer,
    scanner: Scanner,
    /// How many replies are still to come.
    pub(super) outstanding: usize,
    pub(super) end: Option<End>,
    pub(super) state: State,
}

/// What the entry node knows of the session at the other end.
#[derive(Default)]
pub(super) struct State {
    /// Present if that node was a primary when the channel was opened.
    pub(super) epoch: Option<ShardEpoch>,
    pub(super) is_fenced: bool,
    /// It has the state that follows the primary of the single layout.
    pub(super) is_attached: bool,
    /// What its annotations have said of the next reply or message.
    pub(super) is_result: bool,
    pub(super) is_resumed: bool,
    pub(super) must_pace: bool,
    pub(super) suspended: Option<Vec<u8>>,
    incoming_stamp: Option<Stamp>,
    pub(super) published: u32,
    pub(super) attempt: Option<Attempt>,
    /// Its replies now come from receipts.
    pub(super) is_replayed: bool,
    /// The stamp that it gives the client's next PUBLISH.
    pub(super) next_stamp: Stamp,
    /// It carries only queries, so its end does not affect the client.
    pub(super) is_query: bool,
    /// It has the client's WATCH.
    pub(super) is_watching: bool,
    /// It has been a monitor, so lines of MONITOR may still arrive.
    pub(super) has_monitored: bool,
    pub(super) has_written: bool,
    /// No WAIT has confirmed those writes.
    pub(super) is_unconfirmed: bool,
    /// Nor has `insync` durability.
    pub(super) is_unreplicated: bool,
    /// The entry node has no token for those writes.
    pub(super) needs_position: bool,
    /// It was last used to read from a replica.
    pub(super) is_replica: bool,
    /// The last message with conditions for reads that it was sent.
    pub(super) reads: Option<Rc<[u8]>>,
    /// How many of the client's scripts it has.
    pub(super) scripts: usize,
}

impl State {
    pub(super) fn note_reply(&mut self, is_write: bool, is_replicated: bool) {
        self.is_unreplicated = (self.is_unreplicated && self.is_unconfirmed) || (is_write && !is_replicated);
        self.has_written |= is_write;
        self.is_unconfirmed |= is_write;
        self.needs_position |= is_write;
    }
}

impl Channel {
    pub(super) fn open(links: &Rc<Links>, node: NodeId, client: &Client) -> Self {
        let (pipe, floors) = links.open(node, client);
        Self {
            links: Rc::clone(links),
            node,
            pipe,
            floors,
            received: Buffer::default(),
            scanner: Scanner::default(),
            outstanding: 0,
            end: None,
            state: State { epoch: links.thread.routes().epoch_of(node), ..State::default() },
        }
    }

    /// Sends requests that have so many replies.
    pub(super) fn send(&mut self, requests: &[u8], replies: usize) {
        self.pipe.write(requests);
        self.outstanding += replies;
    }

    /// Passes the next reply to `take`. Reads no further than it must, so that the owner waits for a slow client.
    pub(super) fn poll_reply(
        &mut self,
        cx: &Context<'_>,
        client: &Client,
        take: impl FnOnce(&[u8]),
    ) -> Poll<Result<(), End>> {
        loop {
            if let Some(end) = self.end {
                return Poll::Ready(Err(end));
            }
            if let Some(stamp) = annotations::stamp(&self.received) {
                self.state.incoming_stamp = Some(stamp);
                self.scanner = Scanner::default();
                self.received.consume(annotations::STAMP_LEN);
            }
            match self.scanner.scan(&self.received) {
                Ok(Some(len)) if annotations::is_annotation(&self.received[..len]) => {
                    self.apply_annotation(len);
                    self.received.consume(len);
                }
                Ok(Some(len)) if self.relay_push(client, &self.received[..len]) => {
                    self.state.incoming_stamp = None;
                    self.received.consume(len);
                }
                Ok(Some(len)) if self.outstanding > 0 => {
                    take(&self.received[..len]);
                    self.received.consume(len);
                    self.outstanding -= 1;
                    self.state.published = 0;
                    return Poll::Ready(Ok(()));
                }
                Ok(None) if may_hold(client, self.received.len()) => {
                    if let Err(end) =
                        ready!(self.pipe.poll_read(cx, usize::MAX, |bytes| self.received.extend(bytes)))
                    {
                        self.close(client, end);
                    }
                }
                Ok(_) | Err(_) => self.close(client, End::Closed),
            }
        }
    }

    /// Ends the channel, and with it the tracking of the keys that were read on it.
    pub(super) fn close(&mut self, client: &Client, end: End) {
        if self.end.replace(end).is_some() || self.state.is_query {
            return;
        }
        if self.state.is_attached
            && !client.inbox().detach(clock::now(), |message| client.push_array(message))
        {
            // Only this tells the subscriber that it has missed a message.
            client.disconnect(Limit::OutputBuffer);
        }
        match end {
            // By CLIENT KILL or a limit at the owner.
            End::Closed => client.kill(),
            End::Broken => invalidate_all(client),
            End::Unreachable => {}
        }
    }

    /// Has a broken channel yield these replies and then break again, which invalidates the keys that they have read.
    pub(super) fn replay(&mut self, replies: &[u8]) {
        debug_assert!(self.end.is_some(), "recovered replies replace only those of a channel that has ended");
        let [ours, theirs] = Pipe::pair();
        theirs.write(replies);
        theirs.end(End::Broken);
        self.pipe = ours;
        self.received.clear();
        self.scanner = Scanner::default();
        self.end = None;
        self.state.is_attached = false;
        self.state.is_replayed = true;
    }

    /// It is the next `len` bytes.
    fn apply_annotation(&mut self, len: usize) {
        let mut words = elements(&self.received[..len]).skip(1).map(string);
        let mut next = || words.next().unwrap_or_default();
        match next() {
            annotations::RESULT => self.state.is_result = true,
            annotations::RESUMED => self.state.is_resumed = true,
            annotations::SUSPENDED => self.state.suspended = Some(self.received[..len].to_vec()),
            annotations::FLOOR => {
                if let Some(attempt) = &mut self.state.attempt {
                    attempt.stamp.floor.raise(Floor::decode(next()));
                    attempt.was_blocked = true;
                }
            }
            annotations::PUBLISHED => {
                let [epoch, publisher, number] =
                    [(); 3].map(|()| annotations::number(next()).unwrap_or_default());
                self.links.broadcast(Stamp { epoch, publisher, number }, [next(), next()]);
                self.state.published = self.state.published.saturating_add(1);
                self.state.must_pace |= epoch == 0;
            }
            _ => {}
        }
    }

    /// Whether the value is a push. One that the client no longer expects is dropped: it would be taken for a reply.
    fn relay_push(&self, client: &Client, value: &[u8]) -> bool {
        match value {
            [b'+', b'0'..=b'9', ..] if self.state.has_monitored => {
                if client.is_monitor() {
                    client.push(value);
                }
            }
            _ if value.starts_with(b">2\r\n$10\r\ninvalidate\r\n") => {
                client.tracker().iter().for_each(|tracker| tracker.send(invalidated_keys(value).as_deref()));
            }
            [b'>', ..] => {
                let mut words = elements(value).map(string);
                let (word, name) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
                let is_expected =
                    match Kind::ALL.into_iter().find(|kind| kind.words().message.as_bytes() == word) {
                        Some(kind) => {
                            let is_new =
                                |stamp| client.inbox().accept(inbox::subscription(kind, name), stamp);
                            client.subscriptions(|own| own.contains(kind, name))
                                && self.state.incoming_stamp.is_none_or(is_new)
                        }
                        None => client.protocol() == Protocol::Resp3,
                    };
                if is_expected {
                    client.push_array(value);
                }
            }
            _ => return false,
        }
        true
    }
}

/// Has a client that tracks keys drop its cache.
pub(super) fn invalidate_all(client: &Client) {
    client.tracker().iter().for_each(|tracker| tracker.send(None));
}

/// Disconnects a client for which so many bytes of replies cannot be kept.
pub(super) fn may_hold(client: &Client, bytes: usize) -> bool {
    if bytes > headroom::LARGE / 4 {
        client.end_if_holds(bytes);
        // They are copied on their way, into buffers that double.
        if !headroom::can_buffer(bytes.saturating_mul(4)) {
            client.disconnect(Limit::ProcessMemory);
        }
    }
    !client.is_killed()
}
