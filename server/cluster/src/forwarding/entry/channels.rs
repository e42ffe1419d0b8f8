//! All channels of one client, each with a copy of its session.
//!
//! A subscriber is registered at its entry node and at primaries. These count it, and send what is not broadcast: keyspace
//! notifications, the messages of shard channels, and in the single layout all others.

use std::rc::Rc;
use std::sync::Arc;

use nuthatch_proto::ids::{Epoch, LogIndex, NodeId};

use super::channel::{Channel, Covered, Feed, Outcome, Role, Stream};
use super::reads::{ReadRules, Reads};
use super::writes::{FormerWrites, Writes};
use super::{Attached, End, Event, FIRST_SLOT, Halt, Host, Membership, Pipe, Routes};
use crate::forwarding::control::{Control, SubscriptionKind};
use crate::forwarding::receipts::ShardEpoch;

/// What commands on the entry node have made of the client.
#[derive(Debug, Default)]
pub struct Profile {
    /// The encoded [`Control::Session`].
    pub session: Vec<u8>,
    pub is_subscribed: bool,
    pub is_monitor: bool,
    /// It tracks keys by prefix.
    pub is_broadcast: bool,
}

/// Where the client's watched keys are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Watch {
    None,
    /// No WATCH has succeeded yet.
    Requested,
    /// The channel to this node has seen every WATCH.
    At(NodeId),
    /// No channel has, so EXEC fails.
    Lost,
}

/// Which primaries have the client's subscriptions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reach {
    /// The owner of the first slot, which counts them.
    First,
    /// All, because any can send a message for one of them.
    All,
}

pub struct Channels<H: Host> {
    pub host: H,
    /// Replies that have arrived and are not passed on yet.
    pub kept: H::Buffer,
    /// Indexes stay valid until [`Self::refresh`].
    pub(super) open: Vec<Channel<H>>,
    pub(super) profile: Profile,
    reach: Reach,
    pub(super) watch: Watch,
    pub(super) former_writes: FormerWrites,
    pub(super) reads: Reads,
    /// Present while the client has state that follows the primary of the single layout.
    pub(super) attachment: Option<(Epoch, Attached)>,
    /// The primaries whose channel broke while it brought messages.
    interrupted: Vec<ShardEpoch>,
    /// This node was paused while the client's subscriptions were at the primary of this epoch.
    pub(super) paused_in: Option<Epoch>,
    id: Option<u64>,
    /// How many stamped attempts the client has made.
    pub(super) attempts: u64,
    /// A node could not be reached in this round, so its delay is no planned one.
    pub(super) has_met_failure: bool,
    /// The topology of the last refresh.
    refreshed: LogIndex,
    /// This node's membership in it, if it had slots and the client listened.
    membership: Option<Membership>,
    /// A channel was dropped with requests that may still be on their way.
    has_lost_requests: bool,
}

/// What a client keeps when all its channels are replaced. Unlike those, it can move to another thread.
pub struct History {
    profile: Profile,
    former_writes: FormerWrites,
    has_gap: bool,
    id: Option<u64>,
    attempts: u64,
    has_lost_requests: bool,
}

impl History {
    pub fn has_lost_requests(&self) -> bool {
        self.has_lost_requests
    }
}

impl<H: Host> Channels<H> {
    pub fn new(host: H) -> Self {
        Self {
            host,
            kept: H::Buffer::default(),
            open: Vec::new(),
            profile: Profile::default(),
            reach: Reach::First,
            watch: Watch::None,
            former_writes: FormerWrites::default(),
            reads: Reads::default(),
            attachment: None,
            interrupted: Vec::new(),
            paused_in: None,
            id: None,
            attempts: 0,
            has_met_failure: false,
            refreshed: LogIndex::default(),
            membership: None,
            has_lost_requests: false,
        }
    }

    /// `is_watching`: the client has sent WATCH since its last EXEC, DISCARD or UNWATCH.
    #[inline]
    pub fn begin_round(&mut self, is_watching: bool) {
        self.has_met_failure = false;
        if !is_watching && self.watch != Watch::None {
            self.watch = Watch::None;
            self.send_to_all(&Control::Unwatch.encode());
            self.release_attachment();
        }
    }

    /// Tells the channels what commands on this node have changed. `changes` has the names that the client has subscribed to (`true`) or
    /// unsubscribed from. Returns whether the replies to those commands must wait for a [`Barrier`](super::Barrier).
    pub fn update(
        &mut self,
        profile: Profile,
        rules: ReadRules,
        changes: &[(SubscriptionKind, Arc<[u8]>, bool)],
    ) -> bool {
        let old = std::mem::replace(&mut self.profile, profile);
        self.release_attachment();
        self.reads.set_rules(rules);
        if self.reads.for_replicas.is_none() {
            self.close_replicas();
        }
        // In this order a channel speaks RESP3 whenever it has subscriptions.
        for (kind, name, _) in changes.iter().filter(|(.., is_added)| !is_added) {
            self.send_to_all(&Control::Unsubscribe(*kind, name).encode());
        }
        let is_new = old.session != self.profile.session;
        if is_new {
            self.send_to_all(&self.profile.session);
        }
        if !self.profile.is_subscribed {
            self.reach = Reach::First;
            self.interrupted.clear();
            self.paused_in = None;
        }
        for (kind, name, _) in changes.iter().filter(|(.., is_added)| *is_added) {
            self.send_to_all(&Control::Subscribe(*kind, name).encode());
            if is_fed_by_owners(*kind, name) {
                self.reach = Reach::All;
            }
        }
        if self.profile.is_monitor {
            for channel in &mut self.open {
                channel.feed = Feed::Monitor;
            }
        } else if old.is_monitor {
            // A channel cannot tell which lines are MONITOR's once it runs scripts again.
            self.reads.has_gap |= !self.knows_position();
            self.close_all();
        }
        if self.profile.is_broadcast && !old.is_broadcast {
            self.open_primaries(&self.host.routes());
        }
        !changes.is_empty() || (is_new && self.is_listening())
    }

    /// Drops all channels, with the state that the owners have for them.
    pub fn close_all(&mut self) {
        self.has_lost_requests |= self.open.iter().any(|channel| channel.outstanding > 0);
        self.open.clear();
        if self.watch != Watch::None {
            self.watch = Watch::Lost;
        }
    }

    /// Between two rounds: whether the owners have no state of the client that new channels would lack.
    pub fn are_replaceable(&self) -> bool {
        let is_plain = |channel: &Channel<H>| {
            matches!(channel.role, Role::Primary(_))
                && channel.stream == Stream::Open
                && channel.outstanding == 0
        };
        !self.follows_topology()
            && self.watch == Watch::None
            && self.reads.is_unused()
            && self.open.iter().all(is_plain)
    }

    /// Drops channels that [are replaceable](Self::are_replaceable).
    pub fn take_history(&mut self) -> History {
        let has_gap = !self.knows_position();
        let routes = self.host.routes();
        for channel in self.open.drain(..).filter(|channel| channel.writes != Writes::None) {
            self.former_writes.add(channel.role.epoch(), channel.writes, &routes);
        }
        History {
            profile: std::mem::take(&mut self.profile),
            former_writes: std::mem::take(&mut self.former_writes),
            has_gap,
            id: self.id.take(),
            attempts: std::mem::take(&mut self.attempts),
            has_lost_requests: self.has_lost_requests,
        }
    }

    /// Continues the client of other channels, before the first round.
    pub fn restore(&mut self, history: History) {
        self.profile = history.profile;
        self.former_writes = history.former_writes;
        self.reads.has_gap = history.has_gap;
        self.id = history.id;
        self.attempts = history.attempts;
        self.has_lost_requests = history.has_lost_requests;
    }

    pub(super) fn close_replicas(&mut self) {
        self.open.retain(|channel| channel.role != Role::Replica);
    }

    /// Has every channel get the session again before its next request.
    pub fn reset_sessions(&mut self) {
        for channel in self.open.iter_mut().filter(|channel| channel.stream == Stream::Open) {
            channel.stream = Stream::Refusing;
        }
    }

    fn send_to_all(&self, message: &[u8]) {
        for channel in &self.open {
            channel.pipe.write(message);
        }
    }

    /// Identifies the client's messages and attempts.
    pub(super) fn id(&mut self) -> u64 {
        *self.id.get_or_insert_with(|| self.host.random_id())
    }

    /// Whether values arrive unasked, which a closed channel would lose.
    pub fn is_listening(&self) -> bool {
        let profile = &self.profile;
        profile.is_subscribed
            || profile.is_monitor
            || profile.is_broadcast
            || self.host.is_invalidation_target()
    }

    /// Whether an idle client's channels must follow the topology.
    pub fn follows_topology(&self) -> bool {
        self.attachment.is_some() || self.is_listening()
    }

    /// Whether a refresh is due although the topology has not changed.
    pub fn needs_repair(&self) -> bool {
        self.open
            .iter()
            .any(|channel| matches!(channel.stream, Stream::Ended(_) | Stream::Refusing | Stream::Down))
            || (self.attachment.is_some() && self.attached().is_none())
    }

    /// Whether the client listens, and no node can tell it anything.
    pub fn is_deaf(&self) -> bool {
        self.open.is_empty() && self.is_listening()
    }

    /// Whether pushes and replies come from one channel, so that they can keep its order.
    pub fn interleaves_messages(&self) -> bool {
        self.profile.is_subscribed && self.attachment.is_some() && !self.has_met_failure
    }

    /// What the client has that must follow a primary.
    #[inline]
    pub(super) fn attached_kind(&self) -> Option<Attached> {
        if self.profile.is_subscribed {
            Some(Attached::Subscriptions)
        } else {
            (self.watch != Watch::None).then_some(Attached::Request)
        }
    }

    /// The working channel that has it.
    pub(super) fn attached(&self) -> Option<usize> {
        self.open.iter().position(|channel| matches!(channel.role, Role::Attached(_)) && !channel.has_ended())
    }

    pub(super) fn attach(&mut self, routes: &Routes, primary: NodeId, epoch: Epoch) {
        let index = self.to(routes, primary);
        if let Role::Primary(shard) = self.open[index].role {
            self.open[index].role = Role::Attached(shard);
            self.host.notify(Event::MessagesBegin(epoch));
        }
        self.set_attachment(self.attached_kind().map(|kind| (epoch, kind)));
    }

    #[inline]
    pub(super) fn set_attachment(&mut self, attachment: Option<(Epoch, Attached)>) {
        if self.attachment != attachment {
            self.attachment = attachment;
            self.host.notify(Event::Attachment(attachment));
        }
    }

    fn release_attachment(&mut self) {
        if self.attached_kind().is_none() {
            self.set_attachment(None);
        }
    }

    /// Drops the channels that have ended or whose primary was replaced, and opens those that the client listens on.
    pub(super) fn refresh(&mut self, routes: &Routes) {
        debug_assert!(
            self.open.iter().all(|channel| channel.outstanding == 0 || channel.has_ended()),
            "every reply is read before the next attempt, or it would answer another request"
        );
        let is_listening = self.is_listening();
        if is_listening && self.membership.is_some_and(|membership| membership != routes.membership) {
            // This node was removed. Nothing else would tell the client that it misses messages.
            self.host.notify(Event::Disconnect);
        }
        self.membership = (is_listening && !routes.primaries.is_empty()).then_some(routes.membership);
        self.relay_pushes();
        let is_new = self.refreshed != routes.topology.applied();
        self.refreshed = routes.topology.applied();
        for index in (0..self.open.len()).rev() {
            let channel = &mut self.open[index];
            let is_replaced = is_new && routes.epoch_of(channel.node) != channel.role.epoch();
            if is_replaced || channel.role == Role::Member {
                channel.close(&mut self.host, End::Broken);
            }
            match channel.stream {
                Stream::Ended(end) => self.remove(index, end, routes),
                Stream::Refusing | Stream::Down => self.begin_session(index, routes),
                Stream::Probing | Stream::Open | Stream::Replaying => {}
            }
        }
        if !is_listening {
            return;
        }
        self.interrupted.retain(|old| routes.continuation(old).is_some_and(|shard| shard.epoch == old.epoch));
        let before = self.open.len();
        if self.reach == Reach::All || self.profile.is_broadcast || self.profile.is_monitor {
            self.open_primaries(routes);
        } else if let Some(node) = routes.owner(FIRST_SLOT).filter(|_| self.profile.is_subscribed) {
            self.to(routes, node);
        }
        if self.profile.is_broadcast && self.open.len() > before {
            // That primary may have taken writes to cached keys already.
            self.host.notify(Event::InvalidateAll);
        }
    }

    #[cold]
    fn remove(&mut self, index: usize, end: End, routes: &Routes) {
        let channel = self.open.remove(index);
        self.has_lost_requests |= channel.outstanding > 0;
        if channel.writes > Writes::Confirmed {
            self.former_writes.add(channel.role.epoch(), channel.writes, routes);
        }
        self.reads.has_gap |= channel.position == Covered::No;
        if self.watch == Watch::At(channel.node) {
            self.watch = Watch::Lost;
        }
        let brought_messages = self.reach == Reach::All || matches!(channel.role, Role::Attached(_));
        let Some(old) = channel.role.epoch().filter(|_| brought_messages && self.profile.is_subscribed)
        else {
            return;
        };
        let has_successor = routes.continuation(&old).is_some_and(|shard| shard.epoch > old.epoch);
        // A primary that is replaced while it runs was paused or cut off, and so were its own clients.
        let was_cut_off = channel.node == routes.me && has_successor && !routes.has_handed_over(&old);
        let was_paused = channel.pipe.was_paused();
        let can_ask = routes.sole_primary.is_some();
        if was_paused {
            self.paused_in.get_or_insert(old.epoch);
        }
        // A new primary's hold says nothing of the writes that its predecessor took after closing the link.
        if was_cut_off || (was_paused && !can_ask) || channel.pipe.may_have_timed_out() {
            self.host.notify(Event::Disconnect);
        } else if end == End::Broken
            && routes.epoch_of(channel.node) == Some(old)
            && !self.interrupted.contains(&old)
        {
            self.interrupted.push(old);
        }
    }

    fn open_primaries(&mut self, routes: &Routes) {
        for &node in routes.primaries.keys() {
            self.to(routes, node);
        }
    }

    /// The index of the channel to a primary or another member, which is opened if there is none.
    #[inline]
    pub(super) fn to(&mut self, routes: &Routes, node: NodeId) -> usize {
        let index = self.find_or_open(routes, node);
        let channel = &mut self.open[index];
        if channel.role == Role::Replica {
            channel.role = Role::Member;
        }
        send_reads(channel, self.reads.for_primaries.as_ref());
        index
    }

    pub(super) fn open_replica(&mut self, routes: &Routes, node: NodeId) -> usize {
        let index = self.find_or_open(routes, node);
        self.open[index].role = Role::Replica;
        send_reads(&mut self.open[index], self.reads.for_replicas.as_ref());
        index
    }

    #[inline]
    fn find_or_open(&mut self, routes: &Routes, node: NodeId) -> usize {
        self.open.iter().position(|channel| channel.node == node).unwrap_or_else(|| self.add(routes, node))
    }

    #[cold]
    fn add(&mut self, routes: &Routes, node: NodeId) -> usize {
        let role = routes.epoch_of(node).map_or(Role::Member, Role::Primary);
        let feed = if self.profile.is_monitor { Feed::Monitor } else { Feed::Pushes };
        let index = self.open.len();
        self.open.push(Channel::open(&mut self.host, node, role, feed));
        self.begin_session(index, routes);
        for (kind, name) in self.host.subscriptions() {
            self.open[index].pipe.write(&Control::Subscribe(kind, &name).encode());
        }
        index
    }

    fn begin_session(&mut self, index: usize, routes: &Routes) {
        let channel = &mut self.open[index];
        channel.pipe.write(&self.profile.session);
        channel.stream = Stream::Open;
        if channel.role.epoch().is_some_and(|epoch| self.interrupted.contains(&epoch)) {
            channel.pipe.write(&Control::Check(routes.primaries.get(&channel.node).copied()).encode());
            channel.stream = Stream::Probing;
        }
    }

    /// The outcome of the next request on a channel.
    pub(super) fn receive(&mut self, index: usize) -> Result<Outcome, Halt> {
        let outcome = self.open[index].receive(&mut self.host, &mut self.kept)?;
        self.has_met_failure |= self.open[index].has_ended();
        Ok(outcome)
    }

    /// Reads the channels on which no reply is expected.
    #[inline]
    pub fn relay_pushes(&mut self) {
        for channel in self.open.iter_mut().filter(|channel| channel.outstanding == 0) {
            let _ = channel.receive(&mut self.host, &mut self.kept);
        }
    }
}

#[inline]
fn send_reads<H: Host>(channel: &mut Channel<H>, message: Option<&Rc<[u8]>>) {
    if let Some(message) = message
        && !channel.reads.as_ref().is_some_and(|sent| Rc::ptr_eq(sent, message))
    {
        channel.pipe.write(message);
        channel.reads = Some(Rc::clone(message));
    }
}

/// Whether the subscription can match a message that is not broadcast.
fn is_fed_by_owners(kind: SubscriptionKind, name: &[u8]) -> bool {
    const NOTIFICATIONS: [&[u8]; 2] = [b"__key", b"__subkey"];
    let is_wildcard = |byte: &u8| kind == SubscriptionKind::Pattern && b"*?[\\".contains(byte);
    let literal = name.split(is_wildcard).next().unwrap_or_default();
    kind == SubscriptionKind::ShardChannel
        || NOTIFICATIONS.iter().any(|prefix| literal.starts_with(prefix) || prefix.starts_with(literal))
}
