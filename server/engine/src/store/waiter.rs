//! A blocked client and what it waits for. `execute::waiting` serves it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_proto::resp::{Protocol, ReplyWriter};

use crate::base::End;
use crate::store::slot::Place;
use crate::value::stream::StreamId;
use crate::value::{Extreme, Kind};

/// How a wait ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// With this reply.
    Reply(Vec<u8>),
    /// Its command was served, and has failed with this text.
    Error(Vec<u8>),
    /// Its time was up.
    TimedOut,
    /// Somebody ended it with an error (CLIENT UNBLOCK).
    Unblocked,
    /// The server became a replica, which gives nobody anything.
    Demoted,
    /// The slot is not served here any more, the client may not be given anything now, or its group is gone: the command is to be run again.
    Moved,
}

/// Where a client that waits hears of the end.
pub trait Mailbox: Send + Sync {
    /// Takes the outcome. Called once, perhaps under the locks of slots: it must be short and must not call the engine.
    fn deliver(&self, outcome: Outcome);

    /// Whether the client is still there. One that has gone is not given anything.
    fn is_open(&self) -> bool;

    /// Whether the command would be refused if it came now. Then its wait ends before anything is taken.
    fn is_refused(&self) -> bool;

    /// Whether the client has lost the permission for the command. Then its wait ends before anything is read.
    fn is_revoked(&self) -> bool {
        false
    }

    /// Identifies the command if its reply is to be logged with its effects.
    fn attempt(&self) -> Option<u128> {
        None
    }

    /// The [`Waiter::rank`] of the wait that this one continues, possibly from another engine.
    fn resumed_rank(&self) -> Option<u64> {
        None
    }
}

/// A client that waits.
pub struct Waiter {
    /// Ascends in order of arrival.
    pub(crate) id: u64,
    /// The ID of its first wait, if this one continues that.
    pub(crate) rank: u64,
    pub(crate) demand: Demand,
    /// The keys of a command that names several, in the command's order.
    pub(crate) priorities: Vec<(Place, Box<[u8]>)>,
    /// Where it wants to move an element to, if that is another slot.
    pub(crate) destination: Option<Place>,
    pub(crate) protocol: Protocol,
    pub(crate) claimed: AtomicBool,
    pub(crate) mailbox: Arc<dyn Mailbox>,
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiter").field("id", &self.id).field("demand", &self.demand).finish_non_exhaustive()
    }
}

impl Waiter {
    /// Whether nothing has been taken for it yet, and its wait has not ended.
    pub fn is_waiting(&self) -> bool {
        !self.claimed.load(Ordering::SeqCst)
    }

    /// Of the clients that wait for a key, the one with the lowest rank is served first.
    pub fn rank(&self) -> u64 {
        self.rank
    }

    /// Whether serving it changes data.
    pub fn writes(&self) -> bool {
        match &self.demand {
            Demand::Stream(reader) => reader.member.is_some(),
            Demand::List { .. } | Demand::Move { .. } | Demand::SortedSet(_) => true,
        }
    }

    /// Whether the caller is the one who ends its wait.
    pub(crate) fn claim(&self) -> bool {
        !self.claimed.swap(true, Ordering::AcqRel)
    }

    /// Ends its wait; `false` if that has happened already, and another outcome is on its way or there.
    pub fn end(&self, outcome: Outcome) -> bool {
        let ours = self.claim();
        if ours {
            self.mailbox.deliver(outcome);
        }
        ours
    }

    /// The reply of a wait that was in vain.
    pub fn reply_in_vain(&self, reply: &mut ReplyWriter<'_>) {
        // Whatever it wanted, also the one element that BLMOVE would have answered.
        reply.null_array();
    }
}

/// What a client waits for.
#[derive(Debug)]
pub(crate) enum Demand {
    /// Elements of a list.
    List { end: End, shape: PopShape },
    /// An element of a list, or a batch of them, to be moved to another one.
    Move { from: End, destination: Box<[u8]>, to: End, batch: Option<MoveBatch> },
    /// Members of a sorted set.
    SortedSet(Pop),
    /// Entries of a stream.
    Stream(Reader),
}

impl Demand {
    /// The type of the values that meet it.
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::List { .. } | Self::Move { .. } => Kind::List,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Stream(_) => Kind::Stream,
        }
    }

    /// How many elements a value must have to meet it.
    pub(crate) fn min_len(&self) -> usize {
        if let Self::Move { batch: Some(batch), .. } = self { batch.min } else { 1 }
    }
}

/// How a pop from the first list that is there replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PopShape {
    /// The key and one element: BLPOP, BRPOP.
    Pair,
    /// The key and an array of up to so many elements: LMPOP, BLMPOP.
    UpTo(usize),
}

/// A pop, but for its keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pop {
    /// At which end.
    pub(crate) from: Extreme,
    /// How many members at most; at least one.
    pub(crate) count: usize,
    /// How they are replied.
    pub(crate) shape: Shape,
}

/// What a pop replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// Members and scores in turn: ZPOPMIN.
    Flat,
    /// An array of a member and its score for each: ZPOPMIN with a count in RESP3.
    Pairs,
    /// The key, the only member and its score: BZPOPMIN.
    KeyAndMember,
    /// The key, then as [`Self::Pairs`]: ZMPOP.
    KeyAndPairs,
}

/// How many elements LMOVEM moves, and in which order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MoveBatch {
    /// Nothing moves from a shorter list.
    pub(crate) min: usize,
    pub(crate) max: usize,
    /// BULK: the elements keep their order, whichever ends are named.
    pub(crate) keeps_order: bool,
}

/// MAXCOUNT and MAXSIZE: limits on a whole reply of XREAD or XREADGROUP.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadLimit {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl ReadLimit {
    pub(crate) const NONE: Self = Self { entries: usize::MAX, bytes: usize::MAX };
}

/// What a client waits for in some streams.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) count: usize,
    pub(crate) total: ReadLimit,
    /// The group and the consumer.
    pub(crate) member: Option<[Box<[u8]>; 2]>,
    pub(crate) no_ack: bool,
    /// The minimum idle time of CLAIM.
    pub(crate) claim: Option<u64>,
    /// Behind which ID, for each key.
    pub(crate) after: BTreeMap<Box<[u8]>, StreamId>,
}
