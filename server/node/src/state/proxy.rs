//! The state of a client of the proxy port. `dispatch/forward` fills its [`Round`], and `net/proxy` sends it.

use std::ops::Range;
use std::sync::Arc;

use nuthatch_cluster::forwarding::retry::Attempt;
use nuthatch_lua::Digest;
use nuthatch_proto::internal::command_table::{Merge, Targets};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::slot::Slot;

use super::queue::Queued;
use super::split::Split;
use crate::clients::pubsub;
use crate::clients::tracking::Tracker;
use crate::transport::pipe::Buffer;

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
    /// What is sent for them: one part for each slot of a request.
    pub(crate) parts: Vec<Part>,
    /// The slot and outcome of each part.
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) bytes: Buffer,
    /// One of the requests must keep its order with all others, so they all go to one slot.
    pub(crate) is_ordered: bool,
    pub(crate) runs_scripts: bool,
    pub(crate) has_receipts: bool,
    /// One of the requests is more than a plain read.
    pub(crate) needs_primary: bool,
    /// The commands whose effect the cluster stores, each with its place in the transaction, if any. Their request is alone.
    pub(crate) shared: Vec<(Option<usize>, Queued)>,
}

impl Round {
    pub(crate) fn is_about_clients(&self) -> bool {
        self.requests.first().is_some_and(|request| matches!(request.kind, Kind::Clients(_)))
    }

    /// For the parts from `first` on.
    pub(crate) fn expect_receipts(&mut self, first: usize, is_blocking: bool) {
        for (part, attempt) in self.parts[first..].iter_mut().zip(&self.attempts[first..]) {
            part.has_receipt = attempt.writes || is_blocking;
            self.has_receipts |= part.has_receipt;
        }
    }

    pub(crate) fn clear(&mut self) {
        const PARTS_KEPT: usize = 128;
        if self.parts.len() > PARTS_KEPT {
            *self = Self::default();
        }
        self.requests.clear();
        self.parts.clear();
        self.attempts.clear();
        self.bytes.clear();
        self.has_receipts = false;
        (self.is_ordered, self.runs_scripts, self.needs_primary) = (false, false, false);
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

#[derive(Debug, Default)]
pub(crate) struct Part {
    pub(crate) bytes: Range<usize>,
    /// How many replies precede its own: those to MULTI and the queued commands.
    pub(crate) skipped: usize,
    /// The channel that it was last sent on.
    pub(crate) channel: Option<usize>,
    /// Where its reply is kept.
    pub(crate) reply: Range<usize>,
    /// For a PUBLISH, its number among those of the connection.
    pub(crate) message: Option<u64>,
    pub(crate) stamp: pubsub::Stamp,
    /// A channel has failed after it was sent.
    pub(crate) was_lost: bool,
    /// It writes or blocks. If it is stamped, a log without its receipt proves that it has had no effect.
    pub(crate) has_receipt: bool,
    /// The position of its last request in the stamped attempt.
    pub(crate) position: u32,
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
