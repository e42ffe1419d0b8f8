//! Connects the state machines of one client to this node: its links, clock, subscribers and counters.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::ready;
use std::task::{Context, Poll, Waker};

use nuthatch_budget::RESERVED_FROM;
use nuthatch_cluster::forwarding::annotation::MessageId;
use nuthatch_cluster::forwarding::control::Control;
use nuthatch_cluster::forwarding::entry::{
    self, Attached, Counter, End, Event, Floors, Host, Outages, Policy, Routes,
};
use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_lua::Digest;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::Protocol;

use super::Links;
use super::links::SUBSCRIBERS;
use crate::clients::pubsub::{Kind, inbox, words};
use crate::clients::tracking::invalidated_keys;
use crate::clients::{Client, Limit};
use crate::cluster::metadata::broadcast::Sender;
use crate::cluster::metadata::reattach::Attachment;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};
use crate::transport::mux::Status;
use crate::transport::pipe::{Buffer, Pipe};

pub(super) struct Entry {
    pub(super) links: Rc<Links>,
    pub(super) client: Arc<Client>,
    /// That of the task that steps the machines.
    waker: Waker,
    pub(super) link: Link,
    /// The scripts that the client has sent.
    pub(super) scripts: Vec<Digest>,
    /// Each keeps a new primary of the single layout waiting.
    pub(super) attachment: Option<Attachment>,
    pub(super) waiter: Option<Attachment>,
    /// The client has published a message that only the broadcast delivers.
    pub(super) must_pace: bool,
}

/// The index of the links that carry the client's channels.
#[derive(Clone, Copy)]
pub(super) enum Link {
    Free(u16),
    /// A link replaces only its own predecessor, in which a write of the client may still be on its way.
    Bound(u16),
}

pub(super) struct Streams {
    links: Rc<Links>,
    client: Arc<Client>,
    pipe: Pipe,
    waker: Waker,
    /// None if the channel leads to this node.
    link: Option<Arc<Status>>,
}

impl Entry {
    pub(super) async fn new(links: Rc<Links>, client: Arc<Client>) -> Self {
        let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
        let link = Link::Free(links.index_for_client());
        Self {
            links,
            client,
            waker,
            link,
            scripts: Vec::new(),
            attachment: None,
            waiter: None,
            must_pace: false,
        }
    }

    /// Precedes a write or a PUBLISH.
    pub(super) fn bind(&mut self) {
        if let Link::Free(index) = self.link {
            self.link = Link::Bound(index);
        }
    }

    /// Moves the client to the links that all subscribers of this node share, so that a message crosses once. Returns whether it has moved.
    pub(super) fn join_subscribers(&mut self) -> bool {
        let may_move = matches!(self.link, Link::Free(_));
        if may_move {
            self.link = Link::Bound(SUBSCRIBERS);
        }
        may_move
    }

    /// A push that the client no longer expects is dropped: it would be taken for a reply.
    fn relay(&self, value: &[u8], id: Option<MessageId>) {
        let client = &self.client;
        if value.starts_with(b"+") {
            if client.is_monitor() {
                client.push(value);
            }
        } else if value.starts_with(b">2\r\n$10\r\ninvalidate\r\n") {
            if let Some(tracker) = client.tracker() {
                tracker.send(invalidated_keys(value).as_deref());
            }
        } else {
            let mut parts = elements(value).map(string);
            let word = parts.next().unwrap_or_default();
            let name = parts.next().unwrap_or_default();
            let is_expected = match Kind::ALL.into_iter().find(|&kind| words(kind).message.as_bytes() == word)
            {
                Some(kind) => {
                    client.is_subscribed_to(kind, name)
                        && id.is_none_or(|id| client.inbox().accept(inbox::subscription(kind, name), id))
                }
                None => client.protocol() == Protocol::Resp3,
            };
            if is_expected {
                client.push_common_array(value);
            }
        }
    }
}

impl Host for Entry {
    type Buffer = Buffer;
    type Pipe = Streams;

    fn now(&self) -> Time {
        Time(clock::lease())
    }

    #[inline]
    fn routes(&self) -> Rc<Routes> {
        self.links.thread.routes()
    }

    fn policy(&self) -> Policy {
        let timeout_ms = if self.links.is_stranded() { 0 } else { self.links.timeout().as_millis() as u64 };
        let settings = self.links.thread.node.config.settings();
        let read_timeout_ms = match self.client.listener.is_memcached() {
            true => timeout_ms.min(settings.memcached.read_timeout.as_millis() as u64),
            false => timeout_ms,
        };
        Policy {
            timeout_ms,
            read_timeout_ms,
            abandons_reads: self.client.listener.is_memcached(),
            resends: settings.proxy.resends,
        }
    }

    fn random_id(&mut self) -> u64 {
        clock::seed().unwrap_or(self.client.id).max(1)
    }

    fn open(&mut self, node: NodeId) -> Streams {
        let (Link::Free(index) | Link::Bound(index)) = self.link;
        let (pipe, link) = self.links.open(index, node, &self.client);
        Streams {
            links: Rc::clone(&self.links),
            client: Arc::clone(&self.client),
            pipe,
            waker: self.waker.clone(),
            link,
        }
    }

    fn subscriptions(&self) -> Vec<(Kind, Arc<[u8]>)> {
        let mut all = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|_| self.client.is_subscribed()) {
            all.extend(self.client.subscriptions(|own| own.names(kind)).into_iter().map(|name| (kind, name)));
        }
        all
    }

    #[inline]
    fn is_invalidation_target(&self) -> bool {
        self.client.is_invalidation_target()
    }

    fn send_scripts(&self, streams: &Streams, first: usize) -> usize {
        let node = &self.links.thread.node;
        for &digest in &self.scripts[first..] {
            let flushes = node.shared.scripts.lock().flushes;
            if let Some(source) = node.scripts.get(digest) {
                streams.pipe.write(&Control::Script { text: source.text(), flushes }.encode());
            }
        }
        self.scripts.len()
    }

    #[inline]
    fn may_hold(&self, bytes: usize) -> bool {
        if bytes >= RESERVED_FROM && BUDGET.process_limit().is_some() && !self.client.is_restricted() {
            self.client.note_received(bytes);
        }
        may_hold(&self.client, bytes)
    }

    #[inline]
    fn has_outages(&self) -> bool {
        self.links.thread.node.forwarding.has_outages()
    }

    fn outages<R>(&mut self, access: impl FnOnce(&mut Outages) -> R) -> R {
        self.links.thread.node.forwarding.outages(access)
    }

    fn notify(&mut self, event: Event<'_>) {
        let Self { links, client, .. } = self;
        let counters = &links.thread.counters;
        match event {
            Event::Push(value, id) => self.relay(value, id),
            Event::Published(id, [channel, message]) => {
                // The entry node broadcasts in the order of the replies, so messages keep their order across shards and failovers.
                links.cluster.deliver_message(id, channel, message);
                links.cluster.broadcast().publish(Sender::Proxy(id), channel, message);
                self.must_pace |= id.epoch == 0;
            }
            Event::InvalidateAll => {
                if let Some(tracker) = client.tracker() {
                    tracker.send(None);
                }
            }
            Event::Disconnect => client.kill(),
            Event::MessagesBegin(epoch) => client.inbox().attach(epoch.0),
            Event::MessagesComplete(epoch) => client.inbox().complete(epoch.0),
            Event::MessagesEnd => {
                if !client.inbox().detach(clock::now(), |message| client.push_common_array(message))
                    && !client.is_killed()
                {
                    // Only this tells the subscriber that it has missed a message.
                    client.disconnect(Limit::OutputBuffer);
                }
            }
            Event::Attachment(at) => {
                self.attachment =
                    at.map(|(epoch, kind)| links.cluster.shared.forwarding.attachments.add(epoch, kind))
            }
            Event::Waiter(at) => {
                self.waiter =
                    at.map(|epoch| links.cluster.shared.forwarding.attachments.add(epoch, Attached::Request))
            }
            Event::Count(Counter::Retries) => counters.proxy_retries.add(1),
            Event::Count(Counter::Recovered) => counters.proxy_recovered.add(1),
            Event::Count(Counter::Resent) => counters.proxy_resent.add(1),
            Event::Count(Counter::Uncertain) => counters.proxy_uncertain.add(1),
        }
    }
}

impl Streams {
    /// Waits for the memory to copy the replies on their way. The owner holds back the rest of them meanwhile.
    #[cold]
    fn poll_reserve(&self) -> Poll<Result<(), End>> {
        let received = self.client.note_received(0);
        if received == 0 || ready!(self.client.poll_reserve(&self.waker, received, received)) {
            return Poll::Ready(Ok(()));
        }
        // The request may have written, so its reply is worth an overdraft.
        if received < headroom::LARGE || received as u64 <= BUDGET.overdraft() {
            return Poll::Ready(Ok(()));
        }
        self.client.disconnect(Limit::ProcessMemory);
        Poll::Ready(Err(End::Closed))
    }
}

impl entry::Pipe for Streams {
    type Buffer = Buffer;

    #[inline]
    fn write(&self, bytes: &[u8]) {
        self.pipe.write(bytes);
    }

    #[inline]
    fn read(&self, into: &mut Buffer) -> Poll<Result<(), End>> {
        if self.client.has_reservation() {
            ready!(self.poll_reserve())?;
        }
        self.pipe.poll_take(&Context::from_waker(&self.waker), into)
    }

    fn floors(&self) -> Floors {
        match &self.link {
            Some(link) => *link.floors.lock(),
            None => Floors { first: None, last: self.links.own_floor() },
        }
    }

    fn was_paused(&self) -> bool {
        self.link.as_ref().is_some_and(|link| self.links.was_paused(link))
    }

    fn may_have_timed_out(&self) -> bool {
        self.link.as_deref().is_some_and(Links::may_have_timed_out)
    }
}

/// Disconnects a client for which so many bytes of replies cannot be kept.
#[inline]
pub(super) fn may_hold(client: &Client, bytes: usize) -> bool {
    if bytes > headroom::LARGE / 4 {
        client.end_if_holds(bytes);
        // They are copied on their way, into buffers that double.
        if 4 * bytes > headroom::available_in_system() {
            client.disconnect(Limit::ProcessMemory);
        }
    }
    !client.is_killed()
}
