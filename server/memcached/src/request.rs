//! Writes the RESP for a parsed request, and queues its reply.

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::item::FLUSH_ITEMS;
use nuthatch_proto::item::{Header, Kind, Operation, State};
use nuthatch_proto::resp::encode_request;
use nuthatch_proto::splitmix;

use crate::queue::{Action, Error, Local, Queue, Style};
use crate::stats::{Host, StatsGroup};
use crate::words::{Words, put_length};

/// The longest key.
pub(crate) const KEY_MAX: usize = 250;

/// The longest user name and password together.
pub(crate) const LOGIN_MAX: usize = 4096;

/// Every token that the server draws fits a double.
const TOKEN_BITS: u32 = 53;

/// Where the parser is in the client's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Position {
    /// Before the first byte, which tells the protocol.
    Start,
    Line,
    /// Among the keys of a `get` or `gat` line that is too long to wait for.
    Keys {
        with_token: bool,
        expiry: Option<i64>,
    },
    /// In the rest of such a line, after an error.
    BadKeys,
    /// In the data of a refused request, with so many bytes left.
    Refused {
        left: usize,
        is_binary: bool,
    },
    Packet,
    /// The connection closes after the replies so far.
    Closed,
}

/// Whether a text `set` is a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Login {
    /// Every other request is refused. So a client whose login has failed never acts as another user.
    Required,
    /// The connection has a user, so every `set` is a write.
    Settled,
}

/// What the parsers keep between reads.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) position: Position,
    pub(crate) queue: Queue,
    pub(crate) login: Login,
    /// Nobody reads the replies, so only writes are translated.
    pub(crate) is_abandoned: bool,
    pub(crate) random: u64,
}

/// One request on an item.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ItemRequest<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) operation: Operation,
    pub(crate) flags: u32,
    /// The token that the client has chosen for the next version.
    pub(crate) token: Option<u64>,
    pub(crate) data: &'a [u8],
}

impl<'a> ItemRequest<'a> {
    #[inline]
    pub(crate) fn new(kind: Kind, key: &'a [u8]) -> Self {
        Self { key, operation: Operation { kind, ..Operation::default() }, ..Self::default() }
    }
}

/// What a parser writes to.
pub(crate) struct Requests<'a> {
    pub(crate) session: &'a mut Session,
    pub(crate) host: &'a dyn Host,
    pub(crate) max_item_size: usize,
    pub(crate) resp: &'a mut Vec<u8>,
}

impl Requests<'_> {
    /// Inlined, so that only the tail is copied by a call.
    #[inline(always)]
    fn bulk(&mut self, head: &[u8], tail: &[u8]) {
        put_length(self.resp, head.len() + tail.len());
        self.resp.extend_from_slice(head);
        self.resp.extend_from_slice(tail);
        self.resp.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(crate) fn get(&mut self, key: &[u8], style: Style, echo: &[u8]) {
        if !self.session.is_abandoned {
            self.resp.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
            self.bulk(b"", key);
            self.session.queue.push(Action::Get, style, echo, 0);
        }
    }

    pub(crate) fn item(&mut self, mut request: ItemRequest<'_>, style: Style, echo: &[u8]) {
        let Operation { kind, compare, expiry, .. } = request.operation;
        let writes = request.operation.command() != DataCommand::McRead;
        if matches!(kind, Kind::Append | Kind::Prepend) {
            request.operation.amount = Some(self.max_item_size as u64);
        }
        if writes || !self.session.is_abandoned {
            self.encode_item(&request);
            let action =
                Action::Item { kind, compares: compare.is_some(), touches: expiry.is_some(), writes };
            self.session.queue.push(action, style, echo, request.data.len());
        }
    }

    #[inline(never)]
    fn encode_item(&mut self, request: &ItemRequest<'_>) {
        let flags = request.flags;
        let header = match request.token {
            Some(token @ 1..) => Header { state: State::ORDERED_TOKEN, flags, token },
            Some(0) | None => {
                let token = splitmix::next(&mut self.session.random) >> (u64::BITS - TOKEN_BITS);
                Header { state: State::empty(), flags, token: token.max(1) }
            }
        };
        let command = request.operation.command();
        if command == DataCommand::McWrite {
            self.resp.extend_from_slice(b"*4\r\n$8\r\nMC.WRITE\r\n");
        } else if command == DataCommand::McUpdate {
            self.resp.extend_from_slice(b"*4\r\n$9\r\nMC.UPDATE\r\n");
        } else {
            self.resp.extend_from_slice(b"*4\r\n$7\r\nMC.READ\r\n");
        }
        self.bulk(b"", request.key);
        self.bulk(b"", request.operation.encode(&mut [0; Operation::LEN_MAX]));
        self.bulk(&header.encode(), request.data);
    }

    /// Refuses a value over the size limit. The item that it would have overwritten must not stay.
    pub(crate) fn oversized(&mut self, request: &ItemRequest<'_>, style: Style) {
        if request.operation.overwrites() {
            self.encode_item(&ItemRequest::new(Kind::Delete, request.key));
            self.session.queue.push(Action::Oversized, style, b"", request.key.len());
        } else {
            self.fail(&Error::TooLarge, style);
        }
    }

    pub(crate) fn flush(&mut self, delay: i64, style: Style) {
        if delay > 0 {
            // A timer would be lost with its node.
            return self.fail(&Error::Invalid(b"flush_all with a delay is not supported"), style);
        }
        encode_request(self.resp, &["FLUSHDB", FLUSH_ITEMS]);
        self.session.queue.push(Action::Flush, style, b"", 0);
    }

    /// How the next request is read depends on the outcome.
    pub(crate) fn log_in(&mut self, user: &[u8], password: &[u8], style: Style) {
        encode_request(self.resp, &[&b"AUTH"[..], user, password]);
        self.session.queue.push(Action::Login, style, b"", 0);
        self.session.queue.pause();
    }

    pub(crate) fn set_memory_limit(&mut self, megabytes: u32, style: Style) {
        encode_request(self.resp, &["CONFIG", "SET", "maxmemory", &format!("{megabytes}mb")]);
        self.session.queue.push(Action::Configure, style, b"", 0);
    }

    pub(crate) fn stats(&mut self, mut words: Words<'_>, style: Style) {
        let action = match words.next().unwrap_or_default() {
            b"" => Action::Local(Local::Stats(Some(StatsGroup::General))),
            b"settings" => Action::Local(Local::Stats(Some(StatsGroup::Settings))),
            b"detail" if matches!(words.next(), Some(b"on" | b"off")) => Action::Local(Local::Done),
            b"slabs" | b"items" | b"sizes" | b"conns" | b"cachedump" | b"detail" => {
                Action::Local(Local::Stats(None))
            }
            b"reset" => {
                encode_request(self.resp, &["CONFIG", "RESETSTAT"]);
                Action::Configure
            }
            _ => Action::Local(Local::Error(&Error::UnknownCommand)),
        };
        self.session.queue.push(action, style, b"", 0);
        // Counting the items is slow, so other clients run between two of these.
        self.session.queue.pause();
    }

    #[inline]
    pub(crate) fn done(&mut self, style: Style) {
        self.session.queue.push(Action::Local(Local::Done), style, b"", 0);
    }

    pub(crate) fn fail(&mut self, error: &'static Error<'static>, style: Style) {
        self.session.queue.push(Action::Local(Local::Error(error)), style, b"", 0);
    }

    /// Discards the next bytes as they arrive.
    pub(crate) fn skip(&mut self, left: usize) {
        self.session.position =
            Position::Refused { left, is_binary: self.session.position == Position::Packet };
    }

    pub(crate) fn close(&mut self) {
        self.session.position = Position::Closed;
    }
}
