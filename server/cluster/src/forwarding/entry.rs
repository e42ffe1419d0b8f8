//! The entry node's side of forwarding, as state machines without IO. The server's `net/proxy` and the simulator drive them.
//!
//! A client has [`Channels`], one [`Channel`] for each node that it uses. An [`Exchange`] takes one [`Job`] through attempts until it has ended:
//!
//! ```text
//! Routing ──> Moving ──> Sending ──> Receiving ──> done
//!    ^     (only to a new primary)       │
//!    └────────────── Waiting <───────────┘ refused or lost
//! ```
//!
//! Nothing here waits. A step that cannot go on returns a [`Halt`], which says when to step again. The [`Host`] supplies
//! the time, the topology and the pipes, and applies the [`Event`]s to the client.

mod blocking;
mod channel;
mod channels;
mod cover;
mod exchange;
mod fan_out;
mod keyed;
mod outages;
mod reads;
mod reattach;
mod recovery;
mod routes;
pub mod scan;
mod waves;
mod writes;

use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nuthatch_proto::ids::{Epoch, NodeId};
use nuthatch_proto::outcome::ErrorKind;

pub use self::blocking::{Caller, Drain, Input, Waits};
pub use self::channel::{Channel, Outcome};
pub use self::channels::{Channels, History, Profile};
pub use self::cover::Cover;
pub use self::exchange::{Barrier, Exchange, Halt, Job, Step};
pub use self::fan_out::{FanOut, Gathered, Scope};
pub use self::keyed::{Keyed, KeyedKind, Part, Parts, Repeat};
pub use self::outages::Outages;
pub use self::reads::{Position, ReadRules};
pub use self::routes::{FIRST_SLOT, Membership, Routes, sole_shard};
pub use self::waves::PipelineOrder;
use super::annotation::MessageId;
use super::control::SubscriptionKind;
use super::receipts::Floor;
use crate::replication::timing::Time;

/// Whether the request has had no effect, and belongs elsewhere or later.
pub fn is_refusal(reply: &[u8]) -> bool {
    reply.strip_prefix(b"-").is_some_and(|error| ErrorKind::of(error) == ErrorKind::Redirect)
}

pub fn is_uncertain(reply: &[u8]) -> bool {
    reply.starts_with(b"-UNCERTAIN ")
}

/// Why a pipe has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The connection at the other end was closed.
    Closed,
    /// The link failed. What was written may have arrived.
    Broken,
    /// The link was never established, so nothing has arrived.
    Unreachable,
}

/// A queue of bytes, for whose memory the host accounts.
pub trait Buffer: Deref<Target = [u8]> + Default {
    fn append(&mut self, bytes: &[u8]);
    /// Drops the first bytes.
    fn consume(&mut self, count: usize);
    fn clear(&mut self);
}

/// The floors that an owner has reported on a link.
#[derive(Debug, Default, Clone, Copy)]
pub struct Floors {
    /// Before it read any request.
    pub first: Option<Floor>,
    pub last: Option<Floor>,
}

/// The byte streams of one channel.
pub trait Pipe {
    type Buffer: Buffer;

    fn write(&self, bytes: &[u8]);
    /// Appends the bytes that have arrived. After `Pending`, the host steps the machine again when there are more.
    fn read(&self, into: &mut Self::Buffer) -> Poll<Result<(), End>>;
    fn floors(&self) -> Floors;
    /// Whether this node has lately stood still for longer than a new primary waits for it.
    fn was_paused(&self) -> bool;
    /// Whether such a pause was long enough for the other node to close the link.
    fn may_have_timed_out(&self) -> bool {
        false
    }
}

/// What surrounds the machines of one client.
pub trait Host {
    type Buffer: Buffer;
    type Pipe: Pipe<Buffer = Self::Buffer>;

    fn now(&self) -> Time;
    /// The same `Rc` for as long as the topology stays the same.
    fn routes(&self) -> Rc<Routes>;
    /// Asked only after a failure.
    fn policy(&self) -> Policy;
    /// Unique among the clients of all entry nodes, and not 0.
    fn random_id(&mut self) -> u64;
    /// Opens a pipe at once. Failures show when it is read.
    fn open(&mut self, node: NodeId) -> Self::Pipe;
    fn subscriptions(&self) -> Vec<(SubscriptionKind, Arc<[u8]>)>;
    /// Whether a client of another node sends this one its invalidations.
    fn is_invalidation_target(&self) -> bool;
    /// Writes the client's scripts from the index `first` on, and returns how many it has.
    fn send_scripts(&self, pipe: &Self::Pipe, first: usize) -> usize;
    /// Whether so many bytes of replies may be kept. Otherwise the host has disconnected the client.
    fn may_hold(&self, bytes: usize) -> bool;
    /// A cheap test for whether [`Self::outages`] has any.
    fn has_outages(&self) -> bool;
    /// All clients of the node share them.
    fn outages<R>(&mut self, access: impl FnOnce(&mut Outages) -> R) -> R;
    fn notify(&mut self, event: Event<'_>);
}

/// The options that apply after a failure.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// How long a request waits for a primary.
    pub timeout_ms: u64,
    /// The same for a read of keys, counted from the start of the outage.
    pub read_timeout_ms: u64,
    /// Whether that also ends a read which was sent, while its link still waits.
    pub abandons_reads: bool,
    /// Whether a lost write is sent again if the log proves that it has not run.
    pub resends: bool,
}

impl Policy {
    /// How long a shard may lack a primary before a request for its keys fails.
    fn outage_timeout_ms(self, writes: bool) -> u64 {
        if writes { self.timeout_ms } else { self.read_timeout_ms }
    }
}

/// What a client has at the primary of the single layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attached {
    Subscriptions,
    /// A blocked command or watched keys, which only a planned failover preserves.
    Request,
}

/// What the host must do for the client.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// Pass on a message, an invalidation or a line of MONITOR.
    Push(&'a [u8], Option<MessageId>),
    /// Broadcast a channel's name and a message, which an owner has counted.
    Published(MessageId, [&'a [u8]; 2]),
    /// Have a client that tracks keys drop its cache.
    InvalidateAll,
    /// Close the connection, because an owner has closed its channel or the client has missed messages.
    Disconnect,
    /// Messages now arrive from the primary of this epoch.
    MessagesBegin(Epoch),
    /// That primary has confirmed that it has sent all its messages.
    MessagesComplete(Epoch),
    /// No more messages arrive from that primary.
    MessagesEnd,
    /// The next primary must wait for the client's subscriptions or watched keys, which are at the primary of this epoch.
    Attachment(Option<(Epoch, Attached)>),
    /// The same for its blocking command.
    Waiter(Option<Epoch>),
    Count(Counter),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counter {
    Retries,
    /// A reply was read from a primary's log.
    Recovered,
    /// A lost write is sent again.
    Resent,
    Uncertain,
}
