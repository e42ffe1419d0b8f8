//! All channels of one client, each with a copy of its session.
//!
//! A subscriber is registered at its entry node and at primaries. These count it, and send what is not broadcast: keyspace
//! notifications, the messages of shard channels, and in the single layout [all others](super::messages).

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use nuthatch_lua::Digest;
use nuthatch_proto::ids::{Epoch, LogIndex, NodeId};
use tokio::time::timeout;

use super::Links;
use super::channel::{Channel, invalidate_all};
use super::replicas::Reads;
use super::writes::FormerWrites;
use crate::clients::Client;
use crate::clients::pubsub::Kind;
use crate::clients::tracking::Mode;
use crate::cluster::metadata::reattach::{Attached, Attachment};
use crate::dispatch::forward::owner;
use crate::state::routes::{FIRST_SLOT, Membership, Routes};
use crate::state::session::Session;
use crate::sys::clock;
use crate::transport::pipe::End;

/// How soon a client that only listens replaces a lost channel.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

pub(in crate::net) struct Channels {
    pub(super) links: Rc<Links>,
    pub(super) client: Arc<Client>,
    /// Indexes stay valid until [`Self::refresh`].
    pub(super) open: Vec<Channel>,
    /// The control message with the session's state.
    session: Vec<u8>,
    /// One of its subscriptions can get a message from any primary.
    subscribes_everywhere: bool,
    /// It tracks keys by prefix.
    is_broadcast: bool,
    /// A channel may have watched keys.
    pub(super) has_watched: bool,
    pub(super) former_writes: FormerWrites,
    /// Present while it has state that follows the primary of the single layout.
    pub(super) attachment: Option<Attachment>,
    id: Option<u64>,
    /// How many stamped attempts it has made, and whether the last attempt was one.
    pub(super) attempts: u64,
    pub(super) has_stamps: bool,
    /// The topology or a channel has changed since the last [`Self::refresh`].
    pub(super) is_stale: bool,
    /// The topology of that refresh.
    refreshed: LogIndex,
    /// This node's membership in it, if it had slots and the client listened.
    cluster: Option<Membership>,
    pub(super) reads: Reads,
    /// When a listening client next looks at the topology, and whether that is because a channel has failed.
    wakeup: Option<(Wakeup, bool)>,
}

type Wakeup = Pin<Box<dyn Future<Output = ()>>>;

impl Channels {
    pub(in crate::net) fn new(links: Rc<Links>, client: Arc<Client>) -> Self {
        let (open, session, subscribes_everywhere, is_broadcast, has_watched, wakeup) = Default::default();
        Self {
            links,
            client,
            open,
            session,
            subscribes_everywhere,
            is_broadcast,
            has_watched,
            former_writes: FormerWrites::default(),
            attachment: None,
            id: None,
            attempts: 0,
            has_stamps: false,
            is_stale: false,
            refreshed: LogIndex::default(),
            cluster: None,
            reads: Reads::default(),
            wakeup,
        }
    }

    /// Tells the channels what commands on this node have changed. `true` if their replies should wait until that has arrived.
    pub(super) fn sync(&mut self, session: &mut Session) -> bool {
        let Some(proxy) = session.proxy.as_deref_mut() else { return false };
        if proxy.watch.is_none() && std::mem::take(&mut self.has_watched) {
            self.send_to_all(&owner::message(&[owner::UNWATCH]));
            self.open.iter_mut().for_each(|channel| channel.state.is_watching = false);
        }
        if self.attachment.is_some() && self.attached_kind().is_none() {
            self.attachment = None;
        }
        if std::mem::replace(&mut proxy.is_synced, true) {
            return false;
        }
        let changes = std::mem::take(&mut proxy.subscriptions);
        self.reads.update(session);
        if self.reads.for_replicas.is_none() {
            self.close_replicas();
        }
        let has_changes = !changes.is_empty();
        let (added, removed): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .partition(|(kind, name)| self.client.subscriptions(|own| own.contains(*kind, name)));
        // In this order a channel speaks RESP3 whenever it has subscriptions.
        removed
            .iter()
            .for_each(|(kind, name)| self.send_to_all(&subscription(owner::UNSUBSCRIBE, *kind, name)));
        let is_new = std::mem::replace(&mut self.session, owner::session(session)) != self.session;
        if is_new {
            self.send_to_all(&self.session);
        }
        added.iter().for_each(|(kind, name)| self.send_to_all(&subscription(owner::SUBSCRIBE, *kind, name)));

        self.subscribes_everywhere &= self.client.is_subscribed();
        self.subscribes_everywhere |= added.iter().any(|(kind, name)| is_fed_by_owners(*kind, name));
        // A channel cannot tell which lines are MONITOR's once it runs scripts again.
        for channel in
            self.open.extract_if(.., |channel| channel.state.has_monitored && !self.client.is_monitor())
        {
            self.reads.has_gap |= channel.state.needs_position;
        }
        self.open.iter_mut().for_each(|channel| channel.state.has_monitored = self.client.is_monitor());
        let was_broadcast = self.is_broadcast;
        self.is_broadcast =
            session.tracker.as_ref().is_some_and(|tracker| tracker.options.mode == Mode::Broadcast);
        if self.is_broadcast && !was_broadcast {
            self.links.thread.routes().primaries.keys().for_each(|&node| _ = self.to(node));
        }
        has_changes || (is_new && self.is_listening())
    }

    /// A random number that identifies the client's messages and attempts.
    pub(super) fn id(&mut self) -> u64 {
        *self.id.get_or_insert_with(|| clock::seed().unwrap_or(self.client.id).max(1))
    }

    pub(super) fn close_replicas(&mut self) {
        self.open.retain(|channel| !channel.state.is_replica);
    }

    fn send_to_all(&self, message: &[u8]) {
        self.open.iter().for_each(|channel| channel.pipe.write(message));
    }

    pub(super) fn is_listening(&self) -> bool {
        self.is_broadcast || self.client.is_restricted()
    }

    /// What the client has that must follow a primary.
    pub(super) fn attached_kind(&self) -> Option<Attached> {
        self.client
            .is_subscribed()
            .then_some(Attached::Subscriptions)
            .or(self.has_watched.then_some(Attached::Request))
    }

    /// The working channel that has it.
    pub(super) fn attached(&self) -> Option<usize> {
        self.open.iter().position(|channel| channel.state.is_attached && channel.end.is_none())
    }

    pub(super) fn set_attached(&mut self, primary: NodeId, epoch: Epoch) {
        let index = self.to(primary);
        let kind = self.attached_kind();
        if !std::mem::replace(&mut self.open[index].state.is_attached, true) {
            self.client.inbox().attach(epoch.0);
        }
        if self.attachment.as_ref().is_none_or(|old| (old.epoch, Some(old.kind)) != (epoch, kind)) {
            self.attachment = kind.map(|kind| self.links.cluster.attach(epoch, kind));
        }
    }

    /// Drops the channels that have ended or whose primary was replaced, and opens those that the client listens on.
    /// No reply may be outstanding.
    pub(super) fn refresh(&mut self, cx: &Context<'_>, routes: &Routes) {
        debug_assert!(
            self.client.is_killed()
                || self.open.iter().all(|channel| channel.outstanding == 0 || channel.end.is_some()),
            "every reply is read before the next attempt, or it would answer another request"
        );
        let is_new = std::mem::replace(&mut self.refreshed, routes.topology.applied()) != self.refreshed;
        self.is_stale = false;
        if self.is_listening() && self.cluster.is_some_and(|cluster| cluster != routes.membership) {
            // This node was removed. Nothing else would tell the client that it misses messages.
            self.client.kill();
        }
        self.cluster = (self.is_listening() && !routes.primaries.is_empty()).then_some(routes.membership);
        self.relay_pushes(cx);
        self.open.retain_mut(|channel| {
            let is_replaced = is_new && routes.epoch_of(channel.node) != channel.state.epoch;
            if is_replaced || (!routes.primaries.contains_key(&channel.node) && !channel.state.is_replica) {
                channel.close(&self.client, End::Broken);
            }
            if std::mem::take(&mut channel.state.is_fenced) {
                channel.pipe.write(&self.session);
            }
            if channel.end.is_some() {
                self.former_writes.add(&channel.state, routes);
            }
            self.reads.has_gap |= channel.end.is_some() && channel.state.needs_position;
            channel.end.is_none()
        });
        let before = self.open.len();
        if self.subscribes_everywhere || self.is_broadcast || self.client.is_monitor() {
            routes.primaries.keys().for_each(|&node| _ = self.to(node));
        } else if self.client.is_subscribed() {
            routes.owner(FIRST_SLOT).into_iter().for_each(|node| _ = self.to(node));
        }
        if self.is_broadcast && self.open.len() > before {
            // That primary may have taken writes to cached keys already.
            invalidate_all(&self.client);
        }
    }

    /// The index of the channel to a node, which is opened if there is none.
    pub(super) fn to(&mut self, node: NodeId) -> usize {
        self.channel_to_role(node, false)
    }

    /// The same, with the conditions for reads at a node of that role.
    pub(super) fn channel_to_role(&mut self, node: NodeId, is_replica: bool) -> usize {
        let index = self.find_or_open(node);
        let Channel { pipe, state, .. } = &mut self.open[index];
        if let Some(message) = if is_replica { &self.reads.for_replicas } else { &self.reads.for_primaries }
            && !state.reads.as_ref().is_some_and(|sent| Rc::ptr_eq(sent, message))
        {
            pipe.write(message);
            (state.reads, state.is_replica) = (Some(Rc::clone(message)), is_replica);
        }
        index
    }

    fn find_or_open(&mut self, node: NodeId) -> usize {
        self.open.iter().position(|channel| channel.node == node).unwrap_or_else(|| {
            let mut channel = Channel::open(&self.links, node, &self.client);
            channel.state.has_monitored = self.client.is_monitor();
            channel.pipe.write(&self.session);
            for kind in Kind::ALL.into_iter().filter(|_| self.client.is_subscribed()) {
                let names = self.client.subscriptions(|own| own.names(kind));
                names.iter().for_each(|name| channel.pipe.write(&subscription(owner::SUBSCRIBE, kind, name)));
            }
            self.open.push(channel);
            self.open.len() - 1
        })
    }

    /// Sends a channel those of the client's scripts that it has not had.
    pub(super) fn send_scripts(&mut self, index: usize, scripts: &[Digest]) {
        let channel = &mut self.open[index];
        let new = &scripts[std::mem::replace(&mut channel.state.scripts, scripts.len())..];
        let node = &self.links.thread.node;
        for &digest in new {
            // Always 0 before cluster version 5.
            let flushes = node.shared.scripts.lock().flushes;
            let Some(source) = node.scripts.get(digest) else { continue };
            let words = [owner::SCRIPT, source.text(), &flushes.to_be_bytes()];
            channel.pipe.write(&owner::message(&words[..2 + usize::from(flushes > 0)]));
        }
    }

    /// Reads the channels on which no reply is expected.
    pub(super) fn relay_pushes(&mut self, cx: &Context<'_>) {
        for channel in self.open.iter_mut().filter(|channel| channel.outstanding == 0) {
            let _ = channel.poll_reply(cx, &self.client, |_| {});
        }
    }

    /// Attends to the channels between two rounds, and starts an empty round if they need a refresh.
    pub(in crate::net) fn poll_idle(&mut self, cx: &mut Context<'_>) {
        loop {
            self.relay_pushes(cx);
            if !self.is_listening() && self.attachment.is_none() {
                return;
            }
            if self.is_stale {
                return self.client.interrupt();
            }
            let has_failed = self.open.iter().any(|channel| channel.end.is_some() || channel.state.is_fenced)
                || (self.attachment.is_some() && self.attached().is_none());
            if self.wakeup.as_ref().is_some_and(|(_, is_retry)| has_failed && !is_retry) {
                self.wakeup = Some((self.next_topology(REOPEN_DELAY), true));
            }
            if self.wakeup.as_mut().is_some_and(|(wakeup, _)| wakeup.as_mut().poll(cx).is_pending()) {
                return;
            }
            self.wakeup = Some((self.next_topology(Duration::MAX), false));
            self.is_stale = true;
        }
    }

    /// Waits for the next change of the cluster, but at most so long.
    pub(super) fn next_topology(&self, limit: Duration) -> Wakeup {
        let mut views = self.links.cluster.subscribe();
        views.mark_unchanged();
        Box::pin(async move { _ = timeout(limit, views.changed()).await })
    }
}

fn subscription(verb: &[u8], kind: Kind, name: &[u8]) -> Vec<u8> {
    owner::message(&[verb, &[kind as u8], name])
}

/// Whether the subscription can match a message that is not broadcast.
fn is_fed_by_owners(kind: Kind, name: &[u8]) -> bool {
    const NOTIFICATIONS: &[u8] = b"__key";
    let literal =
        name.split(|byte| kind == Kind::Pattern && b"*?[\\".contains(byte)).next().unwrap_or_default();
    kind == Kind::ShardChannel || literal.starts_with(NOTIFICATIONS) || NOTIFICATIONS.starts_with(literal)
}
