//! Bounded staleness and read-your-writes.
//!
//! The server keeps both conditions per connection, and handles with different conditions share connections. So each payload
//! sets its conditions before its commands and clears them afterwards, in the same write.

use std::collections::HashSet;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::Either;
use nuthatch_proto::position::Token;
use nuthatch_proto::resp::{Frame, encode_request};
use tokio::time::Instant;

use super::Client;
use super::call::Target;
use crate::connection::{Connection, Exchange, Payload};
use crate::error::{Effect, Error, ErrorKind};
use crate::lock;
use crate::options::Options;

/// The writes that a client has made; see [`Client::position`]. As text, it is safe in cookies, headers and URLs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position(Token);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        text.parse()
            .map(Self)
            .map_err(|_| Error::invalid("invalid position: pass the text of a position unchanged"))
    }
}

/// The writes of the handles that read their own.
#[derive(Default)]
struct Written {
    token: Token,
    /// The nodes that refused to tell the position of their last write.
    untracked: HashSet<Arc<str>>,
}

/// The conditions on a handle's reads.
#[derive(Clone, Default)]
pub(crate) struct Freshness {
    max_staleness: Option<Duration>,
    /// From [`Client::after`]. Only this goes to primaries, which refuse every read for a token that a failover has lost.
    given: Option<Token>,
    written: Option<Arc<Mutex<Written>>>,
}

impl Freshness {
    pub(super) fn of(options: &Options) -> Option<Arc<Self>> {
        let (max_staleness, written) = (options.max_staleness, options.read_your_writes.then(Arc::default));
        (max_staleness.is_some() || written.is_some())
            .then(|| Arc::new(Self { max_staleness, given: None, written }))
    }

    pub(super) fn allows_replicas(&self) -> bool {
        self.written.as_ref().is_none_or(|written| lock(written).untracked.is_empty())
    }

    /// The near cache knows only this client's writes, and has a bound of its own.
    #[cfg(feature = "near-cache")]
    pub(crate) fn allows_cache(&self, staleness: Duration) -> bool {
        self.given.is_none() && self.max_staleness.is_none_or(|bound| staleness <= bound)
    }

    fn token(&self) -> Option<Token> {
        let mut token = self.given.clone().unwrap_or_default();
        self.written.iter().for_each(|written| token.merge(&lock(written).token));
        (token != Token::default()).then_some(token)
    }
}

impl Client {
    fn with_freshness(&self, change: impl FnOnce(&mut Freshness)) -> Self {
        let mut client = self.clone();
        change(Arc::make_mut(client.freshness.get_or_insert_default()));
        client
    }

    /// A clone whose [replica reads](crate::ReadFrom) are at most this old; otherwise the primary answers. An idle replica counts
    /// as about 100 ms old.
    #[must_use]
    pub fn with_max_staleness(&self, bound: Duration) -> Self {
        self.with_freshness(|freshness| freshness.max_staleness = Some(bound))
    }

    /// A clone whose [replica reads](crate::ReadFrom) reflect the acknowledged writes of itself and its own clones.
    #[must_use]
    pub fn with_read_your_writes(&self) -> Self {
        self.with_freshness(|freshness| _ = freshness.written.get_or_insert_default())
    }

    /// A clone that reads its own writes and those of a position, which may come from another process. If a failover or a standby's
    /// promotion may have lost them, or they went to an unrelated cluster, its reads fail with the code `POSITIONLOST`.
    ///
    /// ```no_run
    /// # async fn example(one: nuthatch_client::Client, another: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// let writer = one.with_read_your_writes();
    /// writer.set("cart:7", "book").await?;
    /// let cookie = writer.position()?.to_string();
    ///
    /// let cart = another.after(&cookie.parse()?).get("cart:7").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn after(&self, position: &Position) -> Self {
        self.with_read_your_writes()
            .with_freshness(|freshness| freshness.given.get_or_insert_default().merge(&position.0))
    }

    /// The position of all writes that this handle's reads reflect, for [`Self::after`].
    ///
    /// # Errors
    /// The handle does not [read its writes](Self::with_read_your_writes), or a server has not told its position.
    pub fn position(&self) -> Result<Position, Error> {
        let freshness = self.freshness.as_ref().filter(|freshness| freshness.written.is_some());
        let freshness =
            freshness.ok_or_else(|| Error::invalid("only a client with read_your_writes has a position"))?;
        if !freshness.allows_replicas() {
            let refusal = "ERR a server lacks CLIENT POSITION, or the user may not run it";
            return Err(Error::new(ErrorKind::Server(refusal.into()), Effect::Rejected));
        }
        Ok(Position(freshness.token().unwrap_or_default()))
    }

    /// Sends a payload under this handle's conditions, and notes the position of its writes.
    pub(super) fn call_fresh<'a>(
        &'a self,
        target: &'a Target,
        connection: &Connection,
        payload: Payload,
        writes: bool,
        deadline: Instant,
    ) -> impl Future<Output = Exchange> + use<'a> {
        let Some(freshness) = &self.freshness else {
            return Either::Left(self.cluster.call(connection, payload, deadline));
        };
        let token = if target.replica { freshness.token() } else { freshness.given.clone() };
        // A standalone address may be a replica, or a proxy port that reads from replicas once it has a bound.
        let is_bounded = target.replica || (!writes && !self.is_cluster() && freshness.token() == token);
        let bound = freshness
            .max_staleness
            .filter(|_| is_bounded)
            .map(|bound| bound.as_millis().min(u32::MAX.into()));
        let conditions = [
            bound.map(|bound| ("STALENESS", bound.to_string())),
            token.map(|token| ("AFTER", token.to_string())),
        ];
        let (conditions, mut bytes) = (conditions.iter().flatten(), Vec::new());
        conditions.clone().for_each(|(name, value)| encode_request(&mut bytes, &["CLIENT", name, value]));
        bytes.extend_from_slice(&payload.bytes);
        conditions.clone().for_each(|(name, _)| encode_request(&mut bytes, &["CLIENT", name, "OFF"]));
        let written = freshness.written.as_ref().filter(|_| writes);
        if written.is_some() {
            encode_request(&mut bytes, &["CLIENT", "POSITION"]);
        }
        let (before, own) = (conditions.count(), payload.replies);
        let replies = 2 * before + own + usize::from(written.is_some());
        let answer =
            self.cluster.call(connection, Payload { bytes: bytes.into(), replies, ..payload }, deadline);
        Either::Right(Box::pin(async move {
            let mut exchange = answer.await;
            // Without its position, no write counts as acknowledged.
            let mut replies = std::mem::take(&mut exchange.earlier);
            let Ok(last) = &mut exchange.last else { return exchange };
            if let Some(mut written) = written.map(|written| lock(written)) {
                match last.as_bytes().and_then(|text| Token::parse(text).ok()) {
                    Some(token) => {
                        written.token.merge(&token);
                        written.untracked.remove(target.node.address());
                    }
                    None => _ = written.untracked.insert(Arc::clone(target.node.address())),
                }
            }
            if let Some(refusal) =
                replies.iter().take(before).find_map(Frame::as_error).filter(|_| target.replica)
            {
                return Exchange::failed(ErrorKind::Server(refusal.to_owned()), true);
            }
            replies.drain(..before);
            replies.drain(own - 1..).take(1).for_each(|reply| *last = reply);
            Exchange { earlier: replies, ..exchange }
        }))
    }
}
