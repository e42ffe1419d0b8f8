//! The control messages that an entry node sends among a client's requests.
//!
//! Each is a request named `PROXY`, which no client can send through an entry node. It has no reply unless its description names
//! one. Numbers are big-endian.

#[cfg(test)]
mod tests;

use nuthatch_proto::ids::Epoch;
use nuthatch_proto::position::Token;
use nuthatch_proto::resp::{Args, Protocol, encode_request};
use nuthatch_proto::slot::SlotSet;

use super::annotation::MessageId;
use super::receipts::Stamp;
use crate::replication::durability::Durability;

pub const NAME: &[u8] = b"PROXY";

/// [`Control::Cancel`] and [`Control::Finish`], for a waiting connection that looks for them in its input.
pub const CANCEL: &[u8] = b"*2\r\n$5\r\nPROXY\r\n$6\r\ncancel\r\n";
pub const FINISH: &[u8] = b"*2\r\n$5\r\nPROXY\r\n$6\r\nfinish\r\n";

const ATTEMPT_START: &[u8] = b"*3\r\n$5\r\nPROXY\r\n$7\r\nattempt\r\n$64\r\n";

const DURABILITIES: [(u8, Durability); 2] = [(b'a', Durability::Async), (b's', Durability::Insync)];
const TRACKING: [(u8, TrackingMode); 4] = [
    (b't', TrackingMode::Default),
    (b'i', TrackingMode::OptIn),
    (b'o', TrackingMode::OptOut),
    (b'b', TrackingMode::Broadcast),
];

#[derive(Clone)]
pub enum Control<'a> {
    /// Gives the channel the client's state, and ends its refusals.
    Session(SessionState<'a>),
    /// Answers OK, provided that the owner serves exactly the slots with this fingerprint.
    Check(Option<u64>),
    /// Answers with a token for the channel's writes.
    Position,
    /// Sets the conditions for reads. With a staleness, a replica may answer.
    Reads {
        staleness: Option<u32>,
        token: Option<Token>,
    },
    Subscribe(SubscriptionKind, &'a [u8]),
    Unsubscribe(SubscriptionKind, &'a [u8]),
    /// Ignored if the owner has seen more flushes of the cluster's scripts.
    Script {
        text: &'a [u8],
        flushes: u64,
    },
    Unwatch,
    /// `CLIENT CACHING` precedes the next request.
    Caching,

    /// Answers OK, which shows that the member is alive, and then with the result. Needs no session.
    Query(Query<'a>),
    /// The next command has waited for so long. If it was blocked, it has a rank and its stream IDs.
    Resume {
        waited_ms: u64,
        blocked: Option<(u64, Args<'a>)>,
    },
    /// The ID of the next PUBLISH. Later ones count up from there.
    NextMessage(MessageId),
    /// The request ID of the requests that follow.
    Attempt(Stamp),
    /// Answers with what the log says of that attempt. Needs no session.
    Outcome(Stamp),
    /// Answers with the database and name of each watched key, after the last message.
    Detach,
    /// Watches the keys that were detached at the end of this epoch. Answers OK once the owner serves.
    Watch(Epoch, Args<'a>),
    /// The next transaction depends on watched keys.
    Watched,
    /// Closes the channel if the previous command still waits.
    Cancel,
    /// The same, except that a command which a failover or migration holds back still runs.
    Finish,

    /// Answers OK unless the primary of this epoch has stopped holding writes for the clients that move to it.
    Holds(Epoch),

    /// The next command is a query, of which the owner runs this encoded round on these slots. It answers with an array: the slots that
    /// it has read, and their hits.
    Share {
        slots: SlotSet,
        round: &'a [u8],
        timeout_ms: u64,
    },
}

/// What an entry node asks other members for `CLIENT` and `INFO`.
#[derive(Clone, Copy)]
pub enum Query<'a> {
    /// Answers with the state of each channel that blocks or watches keys.
    States,
    /// Answers with the lines of the member's proxy port.
    List {
        states: &'a [u8],
        command: Args<'a>,
    },
    /// Ends clients of the member's proxy port, and answers with their IDs. The caller has to end itself.
    Kill {
        states: &'a [u8],
        command: Args<'a>,
    },
    /// Ends the channels of the clients with these IDs.
    Close(&'a [u8]),
    Unblock(Args<'a>),
    /// Passes invalidations to a client of the member's proxy port. Answers 1, or 0 if there is no such client.
    Invalidate {
        target: u64,
        pushes: &'a [u8],
    },
    /// Answers with the member's share of these sections.
    Info {
        role: &'a [u8],
        sections: Args<'a>,
    },
}

/// The part of a client's session that an owner needs.
#[derive(Clone, Copy)]
pub struct SessionState<'a> {
    pub user: &'a [u8],
    pub db: usize,
    pub protocol: Protocol,
    pub no_touch: bool,
    pub no_evict: bool,
    pub is_monitor: bool,
    pub no_loop: bool,
    pub durability: Option<Durability>,
    pub tracking: Option<TrackingMode>,
    pub prefixes: Args<'a>,
}

/// What can be subscribed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscriptionKind {
    /// A channel, by its name.
    Channel,
    /// All channels whose names match.
    Pattern,
    /// A channel that lives where its slot lives.
    ShardChannel,
}

impl SubscriptionKind {
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// Which keys a tracking client hears of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TrackingMode {
    /// Those that it reads.
    #[default]
    Default,
    /// Those that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// Those that it reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All that have one of its prefixes.
    Broadcast,
}

pub fn number(word: &[u8]) -> Option<u64> {
    word.try_into().ok().map(u64::from_be_bytes)
}

fn message(words: &[&[u8]]) -> Vec<u8> {
    message_with(words, Args::new(&[], &[]))
}

fn message_with(words: &[&[u8]], rest: Args<'_>) -> Vec<u8> {
    let mut all = vec![NAME];
    all.extend(words);
    all.extend(rest.iter());
    let mut bytes = Vec::new();
    encode_request(&mut bytes, &all);
    bytes
}

/// [`Control::Attempt`]. Most rounds have one, so it is encoded without allocating.
pub(super) fn encode_attempt(stamp: &Stamp) -> [u8; ATTEMPT_START.len() + Stamp::LEN + 2] {
    let mut bytes = [0; _];
    let (start, rest) = bytes.split_at_mut(ATTEMPT_START.len());
    start.copy_from_slice(ATTEMPT_START);
    rest[..Stamp::LEN].copy_from_slice(&stamp.encode());
    rest[Stamp::LEN..].copy_from_slice(b"\r\n");
    bytes
}

impl<'a> Control<'a> {
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Session(state) => state.encode(),
            Self::Check(None) => message(&[b"check"]),
            Self::Check(Some(slots)) => message(&[b"check", &slots.to_be_bytes()]),
            Self::Position => message(&[b"position"]),
            Self::Reads { staleness, token } => {
                let staleness = staleness.map(u32::to_be_bytes);
                let token = token.as_ref().map(Token::to_string).unwrap_or_default();
                message(&[b"reads", staleness.as_slice().as_flattened(), token.as_bytes()])
            }
            Self::Subscribe(kind, name) => message(&[b"subscribe", &[*kind as u8], name]),
            Self::Unsubscribe(kind, name) => message(&[b"unsubscribe", &[*kind as u8], name]),

            Self::Script { text, flushes: 0 } => message(&[b"script", text]),
            Self::Script { text, flushes } => message(&[b"script", text, &flushes.to_be_bytes()]),
            Self::Unwatch => message(&[b"unwatch"]),
            Self::Caching => message(&[b"caching"]),
            Self::Query(query) => query.encode(),
            Self::Resume { waited_ms, blocked: None } => message(&[b"resume", &waited_ms.to_be_bytes()]),
            Self::Resume { waited_ms, blocked: Some((rank, stream_ids)) } => {
                message_with(&[b"resume", &waited_ms.to_be_bytes(), &rank.to_be_bytes()], *stream_ids)
            }
            Self::NextMessage(id) => {
                let [epoch, publisher, number] = id.encode();
                message(&[b"stamp", &epoch, &publisher, &number])
            }
            Self::Attempt(stamp) => encode_attempt(stamp).to_vec(),
            Self::Outcome(stamp) => message(&[b"outcome", &stamp.encode()]),
            Self::Detach => message(&[b"detach"]),
            Self::Watch(epoch, keys) => message_with(&[b"watch", &epoch.0.to_be_bytes()], *keys),
            Self::Watched => message(&[b"watched"]),
            Self::Cancel => CANCEL.to_vec(),
            Self::Finish => FINISH.to_vec(),
            Self::Share { slots, round, timeout_ms } => {
                message(&[b"share", slots.as_bytes(), round, &timeout_ms.to_be_bytes()])
            }
            Self::Holds(epoch) => message(&[b"holds", &epoch.0.to_be_bytes()]),
        }
    }

    /// Reads a request named [`NAME`]. `None` if it is malformed.
    pub fn decode(args: Args<'a>) -> Option<Self> {
        let kind = || SubscriptionKind::ALL.into_iter().find(|&kind| args.at(2) == [kind as u8]);
        Some(match (args.get(1)?, args.len()) {
            (b"attempt", 3) => Self::Attempt(Stamp::decode(args.at(2))?),
            (b"session", 5..) => Self::Session(SessionState::decode(args.skip(2))?),
            (b"check", 2) => Self::Check(None),
            (b"check", 3) => Self::Check(Some(number(args.at(2))?)),
            (b"position", 2) => Self::Position,
            (b"reads", 4) => {
                let staleness = args.at(2).try_into().ok().map(u32::from_be_bytes);
                let token = if args.at(3).is_empty() { None } else { Some(Token::parse(args.at(3)).ok()?) };
                Self::Reads { staleness, token }
            }
            (b"subscribe", 4) => Self::Subscribe(kind()?, args.at(3)),
            (b"unsubscribe", 4) => Self::Unsubscribe(kind()?, args.at(3)),
            (b"script", 3) => Self::Script { text: args.at(2), flushes: 0 },
            (b"script", 4) => Self::Script { text: args.at(2), flushes: number(args.at(3))? },
            (b"unwatch", 2) => Self::Unwatch,
            (b"caching", 2) => Self::Caching,
            (b"query", 3..) => Self::Query(Query::decode(args.skip(2))?),
            (b"resume", 3) => Self::Resume { waited_ms: number(args.at(2))?, blocked: None },
            (b"resume", 4..) => Self::Resume {
                waited_ms: number(args.at(2))?,
                blocked: Some((number(args.at(3))?, args.skip(4))),
            },
            (b"stamp", 5) => Self::NextMessage(MessageId::decode([args.at(2), args.at(3), args.at(4)])?),
            (b"outcome", 3) => Self::Outcome(Stamp::decode(args.at(2))?),
            (b"detach", 2) => Self::Detach,
            (b"watch", 3..) => Self::Watch(Epoch(number(args.at(2))?), args.skip(3)),
            (b"watched", 2) => Self::Watched,
            (b"cancel", 2) => Self::Cancel,
            (b"finish", 2) => Self::Finish,
            (b"share", 5) => Self::Share {
                slots: SlotSet::decode(args.at(2))?,
                round: args.at(3),
                timeout_ms: number(args.at(4))?,
            },
            (b"holds", 3) => Self::Holds(Epoch(number(args.at(2))?)),
            _ => return None,
        })
    }
}

impl<'a> Query<'a> {
    fn encode(self) -> Vec<u8> {
        match self {
            Self::States => message(&[b"query", b"states"]),
            Self::List { states, command } => message_with(&[b"query", b"list", states], command),
            Self::Kill { states, command } => message_with(&[b"query", b"kill", states], command),
            Self::Close(ids) => message(&[b"query", b"close", ids]),
            Self::Unblock(command) => message_with(&[b"query", b"unblock"], command),
            Self::Invalidate { target, pushes } => {
                message(&[b"query", b"invalidate", &target.to_be_bytes(), pushes])
            }
            Self::Info { role, sections } => message_with(&[b"query", b"info", role], sections),
        }
    }

    fn decode(args: Args<'a>) -> Option<Self> {
        Some(match (args.at(0), args.len()) {
            (b"states", 1) => Self::States,
            (b"list", 4..) => Self::List { states: args.at(1), command: args.skip(2) },
            (b"kill", 4..) => Self::Kill { states: args.at(1), command: args.skip(2) },
            (b"close", 2) => Self::Close(args.at(1)),
            (b"unblock", 4..) => Self::Unblock(args.skip(1)),
            (b"invalidate", 3) => Self::Invalidate { target: number(args.at(1))?, pushes: args.at(2) },
            (b"info", 2..) => Self::Info { role: args.at(1), sections: args.skip(2) },
            _ => return None,
        })
    }
}

impl<'a> SessionState<'a> {
    /// In place of a user, for a node's own work (cluster version 9). No user's name has a space.
    pub const NODE: &'static [u8] = b"the node";
    /// The state of a new connection of this user.
    pub fn of_user(user: &'a [u8]) -> Self {
        Self {
            user,
            db: 0,
            protocol: Protocol::Resp2,
            no_touch: false,
            no_evict: false,
            is_monitor: false,
            no_loop: false,
            durability: None,
            tracking: None,
            prefixes: Args::new(&[], &[]),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let switches = [
            (b'3', self.protocol == Protocol::Resp3),
            (b'T', self.no_touch),
            (b'e', self.no_evict),
            (b'm', self.is_monitor),
            (b'l', self.no_loop),
        ];
        let durability = DURABILITIES.map(|(flag, level)| (flag, self.durability == Some(level)));
        let tracking = TRACKING.map(|(flag, mode)| (flag, self.tracking == Some(mode)));
        let mut flags = Vec::new();
        for (flag, is_on) in switches.into_iter().chain(durability).chain(tracking) {
            if is_on {
                flags.push(flag);
            }
        }
        message_with(&[b"session", self.user, self.db.to_string().as_bytes(), &flags], self.prefixes)
    }

    fn decode(args: Args<'a>) -> Option<Self> {
        let has = |flag: u8| args.at(2).contains(&flag);
        Some(Self {
            user: args.at(0),
            db: str::from_utf8(args.at(1)).ok()?.parse().ok()?,
            protocol: if has(b'3') { Protocol::Resp3 } else { Protocol::Resp2 },
            no_touch: has(b'T'),
            no_evict: has(b'e'),
            is_monitor: has(b'm'),
            no_loop: has(b'l'),
            durability: DURABILITIES.into_iter().find_map(|(flag, level)| has(flag).then_some(level)),
            tracking: TRACKING.into_iter().find_map(|(flag, mode)| has(flag).then_some(mode)),
            prefixes: args.skip(3),
        })
    }
}
