//! The state of one connection, in both directions.

use memchr::memchr;

use crate::queue::{Action, Queue};
use crate::reply::Replies;
use crate::request::{Login, Position, Requests, Session};
use crate::stats::Host;
use crate::{binary, text};

/// What a codec needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It takes requests.
    Ready,
    /// It takes no request until the server has answered the earlier ones.
    Paused,
    /// The client has quit or broken the protocol, and has all its replies.
    Closed,
}

/// Translates for one connection.
#[derive(Debug)]
pub struct Codec {
    session: Session,
    replies: Replies,
}

impl Codec {
    /// `seed` must differ between connections, because tokens are drawn from it.
    pub fn new(seed: u64) -> Self {
        let session = Session {
            position: Position::Start,
            queue: Queue::default(),
            login: Login::Settled,
            is_abandoned: false,
            random: seed,
        };
        Self { session, replies: Replies::default() }
    }

    /// Refuses all requests until a login succeeds.
    pub fn require_login(&mut self) {
        self.session.login = Login::Required;
    }

    /// Skips reads from now on, because the client takes no replies.
    pub fn abandon(&mut self) {
        self.session.is_abandoned = true;
    }

    /// What it needs next.
    #[inline]
    pub fn progress(&self) -> Progress {
        match self.session.position == Position::Closed {
            true if self.session.queue.is_empty() && self.replies.is_between_replies() => Progress::Closed,
            false if !self.session.queue.is_full() => Progress::Ready,
            true | false => Progress::Paused,
        }
    }

    /// Whether no request is partly read or unanswered.
    pub fn is_idle(&self) -> bool {
        matches!(
            self.session.position,
            Position::Start | Position::Line | Position::Packet | Position::Closed
        ) && self.session.queue.is_empty()
    }

    /// Whether a write is unanswered that the client may have sent just before it closed the connection.
    pub fn has_silent_write(&self) -> bool {
        self.session.queue.has_silent_write()
    }

    /// Whether an outage has failed a `noreply` write that should have removed items. Only a reset can tell the client.
    pub fn has_lost_invalidation(&self) -> bool {
        self.replies.has_lost_invalidation
    }

    /// The bytes that it holds.
    #[inline]
    pub fn allocated(&self) -> usize {
        self.session.queue.allocated()
    }

    /// Appends the RESP for the requests at the start of `input`, as long as it is [`Progress::Ready`]. Returns how many bytes it has
    /// taken. The next call must begin with the others.
    pub fn read_requests(
        &mut self,
        input: &[u8],
        max_item_size: usize,
        host: &dyn Host,
        resp: &mut Vec<u8>,
    ) -> usize {
        let requests = &mut Requests { session: &mut self.session, host, max_item_size, resp };
        let mut taken = 0;
        while !requests.session.queue.is_full() {
            let rest = &input[taken..];
            let position = &mut requests.session.position;
            let len = match *position {
                Position::Refused { left: 0, is_binary } => {
                    *position = if is_binary { Position::Packet } else { Position::Line };
                    Some(0)
                }
                _ if rest.is_empty() => None,
                Position::Line => text::parse(rest, requests),
                Position::Packet => binary::parse(rest, requests),
                Position::Keys { with_token, expiry } => text::parse_key(rest, with_token, expiry, requests),
                Position::Start => {
                    *position =
                        if rest[0] == binary::REQUEST_MAGIC { Position::Packet } else { Position::Line };
                    Some(0)
                }
                Position::BadKeys => match memchr(b'\n', rest) {
                    Some(end) => {
                        *position = Position::Line;
                        Some(end + 1)
                    }
                    None => Some(rest.len()),
                },
                Position::Refused { left, is_binary } => {
                    let len = left.min(rest.len());
                    *position = Position::Refused { left: left - len, is_binary };
                    Some(len)
                }
                Position::Closed => Some(rest.len()),
            };
            let Some(len) = len else { break };
            taken += len;
        }
        taken
    }

    /// Appends the client's replies for the next bytes from the server. Call it after [`Self::read_requests`] too, without bytes:
    /// some requests need no server.
    #[inline]
    pub fn write_replies(&mut self, resp: &[u8], host: &dyn Host, out: &mut Vec<u8>) {
        let is_next_local =
            self.session.queue.first().is_some_and(|(entry, _)| matches!(entry.action, Action::Local(_)));
        if !resp.is_empty() || is_next_local {
            self.replies.write(resp, &mut self.session, host, out);
        }
    }
}
