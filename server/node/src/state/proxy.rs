//! The state of the proxy port and its clients. `dispatch/forward` fills a client's [`Round`], and `net/proxy` sends it.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use nuthatch_cluster::forwarding::entry::{Outages, Parts, Repeat};
use nuthatch_lua::Digest;
use nuthatch_proto::command_table::{Merge, Targets};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::slot::Slot;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::queue::Queued;
use super::split::Split;
use crate::clients::pubsub;
use crate::clients::tracking::Tracker;
use crate::transport::mux::Mux;
use crate::transport::pipe::Buffer;

/// What the IO threads of an entry node share.
#[derive(Default)]
pub(crate) struct Forwarding {
    /// The links to other nodes, by their index and node.
    pub(crate) links: Mutex<HashMap<(u16, NodeId), Weak<Mux>>>,
    outages: Mutex<Outages>,
    has_outages: AtomicBool,
    pub(crate) outage_began: Notify,
}

impl Forwarding {
    #[inline]
    pub(crate) fn has_outages(&self) -> bool {
        self.has_outages.load(Relaxed)
    }

    pub(crate) fn outages<R>(&self, access: impl FnOnce(&mut Outages) -> R) -> R {
        let mut outages = self.outages.lock();
        let result = access(&mut outages);
        if !self.has_outages.swap(!outages.is_empty(), Relaxed) && !outages.is_empty() {
            self.outage_began.notify_one();
        }
        result
    }
}

#[derive(Debug, Default)]
pub(crate) struct Proxy {
    pub(crate) round: Round,
    /// No command has run on this node since the owners were sent the session's state.
    pub(crate) is_synced: bool,
    /// The names that the client has subscribed to or unsubscribed from since then.
    pub(crate) subscriptions: Vec<(pubsub::Kind, Arc<[u8]>)>,
    /// The messages that the primary sent before the client's next request have arrived.
    pub(crate) has_read_messages: bool,
    /// How many PUBLISH commands it has sent.
    pub(crate) published: u64,
    /// The slot of the keys that it watches.
    pub(crate) watch: Option<Slot>,
    /// The scripts that it has sent. Client libraries assume that their connection still knows them.
    pub(crate) scripts: Vec<Digest>,
}

/// Requests that are forwarded together. The client's next ones wait until all of these are answered.
#[derive(Debug, Default)]
pub(crate) struct Round {
    pub(crate) requests: Vec<Request>,
    pub(crate) parts: Parts<Buffer>,
    /// One of the requests must keep its order with all others, so they all go to one slot.
    pub(crate) is_ordered: bool,
    /// One of the requests is more than a plain read.
    pub(crate) needs_primary: bool,
    /// The commands whose effect the cluster stores, each with its place in the transaction, if any. Their request is alone.
    pub(crate) shared: Vec<(Option<usize>, Queued)>,
}

impl Round {
    pub(crate) fn is_about_clients(&self) -> bool {
        self.requests.first().is_some_and(|request| matches!(request.kind, Kind::Clients(_)))
    }

    #[inline]
    pub(crate) fn only_reads(&self) -> bool {
        !self.needs_primary && !self.requests.is_empty()
    }

    /// Whether a request writes or publishes.
    pub(crate) fn has_effects(&self) -> bool {
        self.parts.attempts.iter().any(|attempt| attempt.writes)
            || self.parts.all.iter().any(|part| part.message.is_some())
    }

    /// For the parts from `first` on.
    pub(crate) fn expect_receipts(&mut self, first: usize, is_blocking: bool) {
        let Parts { all, attempts, has_receipts, .. } = &mut self.parts;
        for (part, attempt) in all[first..].iter_mut().zip(&attempts[first..]) {
            if attempt.writes || is_blocking {
                part.repeat = Repeat::ByReceipt;
                *has_receipts = true;
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        const PARTS_KEPT: usize = 128;
        if self.parts.all.len() > PARTS_KEPT {
            *self = Self::default();
        }
        self.requests.clear();
        self.parts.clear();
        self.is_ordered = false;
        self.needs_primary = false;
    }
}

#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) kind: Kind,
    pub(crate) parts: Range<usize>,
    /// Where its reply belongs among those that the batch has written itself.
    pub(crate) position: usize,
    /// `CLIENT REPLY` suppresses that reply.
    pub(crate) is_silent: bool,
}

/// How a request is forwarded. Only the first three share a round with others.
#[derive(Debug)]
pub(crate) enum Kind {
    Plain,
    Split(Split),
    /// The owner counts the subscribers, and the entry node then broadcasts the message. With the lengths of its two arguments.
    Publish([usize; 2]),
    Blocking,
    Watch,
    /// A transaction that depends on a WATCH, or that selects this database.
    Exec(Option<usize>),
    FanOut(Targets, Merge),
    Scan(OwnedArgs),
    /// `CLIENT POSITION`.
    Position,
    /// `INFO`, with its sections.
    Info(OwnedArgs),
    /// It has no parts. A transaction can leave several in one round.
    Clients(ClientRequest),
}

impl Kind {
    pub(crate) fn targets(&self) -> Option<(Targets, Merge)> {
        if let Self::FanOut(targets, merge) = *self { Some((targets, merge)) } else { None }
    }
}

/// A valid `CLIENT` command whose reply depends on other members.
#[derive(Debug)]
pub(crate) enum ClientRequest {
    List(OwnedArgs),
    Kill(OwnedArgs),
    Unblock(OwnedArgs),
    /// Tracking is on with a stand-in as its target, and goes back to `before` if no member has that client.
    Redirect {
        tracker: Arc<Tracker>,
        before: Option<Arc<Tracker>>,
    },
}
