//! Replica reads and position tokens for a client of the proxy port.
//!
//! After `CLIENT STALENESS`, a round that only reads goes to replicas, with a token for the client's own writes. What they refuse
//! goes to the primaries. Primaries are asked for that token only when it is needed, so a client that only writes pays nothing.

use std::rc::Rc;
use std::time::{Duration, Instant};

use nuthatch_cluster::forwarding::replies::string;
use nuthatch_cluster::internal::standby::history;
use nuthatch_proto::position::Token;

use super::{Exchange, Outcome};
use crate::dispatch::forward::owner;
use crate::net::socket::Closed;
use crate::state::proxy::{Request, Round};
use crate::state::session::Session;
use crate::sys::clock;

/// How long a client stays with the primaries after a replica has refused a read, and after a channel has failed.
const AFTER_REFUSAL: Duration = Duration::from_millis(100);
const AFTER_FAILURE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Reads {
    /// Covers the client's writes, except those of channels with `needs_position`.
    written: Token,
    /// Such a channel has ended. The current positions of all primaries cover what is left of its writes.
    pub(super) has_gap: bool,
    /// The control messages with the conditions for reads. None while there have never been any.
    pub(super) for_primaries: Option<Rc<[u8]>>,
    /// None if the client does not read from replicas.
    pub(super) for_replicas: Option<Rc<[u8]>>,
    paused_until: Option<Instant>,
}

impl Reads {
    pub(super) fn update(&mut self, session: &Session) {
        if !session.reads.any() && self.for_primaries.is_none() {
            return;
        }
        self.for_primaries = Some(owner::reads(None, session.reads.token()).into());
        let token = self.token(session);
        // Pushes would come from replicas as well as from primaries.
        let may = session.tracker.is_none() && !session.client.is_restricted() && token.is_within_limits();
        let bound = session.reads.staleness.filter(|&bound| bound > 0 && may);
        self.for_replicas = bound.map(|_| owner::reads(bound, Some(&token)).into());
    }

    fn token(&self, session: &Session) -> Token {
        let mut token = session.reads.token().cloned().unwrap_or_default();
        token.merge(&self.written);
        token
    }
}

impl Exchange<'_, '_> {
    /// Whether replicas may answer the round, provided that the position of the client's writes is known.
    pub(super) fn suits_replicas(&self, round: &Round) -> bool {
        let reads = &self.channels.reads;
        reads.for_replicas.is_some()
            && !round.needs_primary
            && !round.requests.is_empty()
            && reads.paused_until.is_none_or(|until| until <= clock::monotonic())
    }

    pub(super) fn knows_position(&self) -> bool {
        !self.channels.reads.has_gap && self.channels.open.iter().all(|channel| !channel.state.needs_position)
    }

    pub(super) fn pause_replica_reads(&mut self) {
        let has_failed = self.channels.open.iter().any(|channel| channel.end.is_some());
        self.channels.reads.paused_until =
            Some(clock::monotonic() + if has_failed { AFTER_FAILURE } else { AFTER_REFUSAL });
    }

    /// Asks once for the positions that are missing. Returns whether all are known now.
    pub(super) async fn fetch_position(&mut self) -> Result<bool, Closed> {
        if std::mem::take(&mut self.channels.reads.has_gap) {
            let routes = self.thread.routes();
            // The shard that took the writes may have given all its slots away.
            self.channels.reads.written.merge(&history::token(&routes.topology, None));
            for &node in routes.primaries.keys() {
                let index = self.channels.to(node);
                self.channels.open[index].state.needs_position = true;
            }
        }
        let request = owner::message(&[owner::POSITION]);
        self.channels
            .open
            .iter_mut()
            .filter(|channel| channel.state.needs_position)
            .for_each(|channel| channel.send(&request, 1));
        for index in 0..self.channels.open.len() {
            if self.channels.open[index].state.needs_position
                && let Outcome::Answered(reply) = self.receive(index).await?
                && let Ok(token) = Token::parse(string(&self.replies.kept[reply]))
            {
                self.channels.reads.written.merge(&token);
                self.channels.open[index].state.needs_position = false;
            }
        }
        self.replies.kept.clear();
        self.channels.reads.update(self.session);
        Ok(self.knows_position())
    }

    /// `CLIENT POSITION`. A former primary is asked before its channel is dropped, so that a lost write shows.
    pub(super) async fn position(&mut self, request: &Request) -> Result<(), Closed> {
        self.channels.reads.has_gap |=
            self.knows_position() && self.channels.reads.token(self.session).shards() == 0;
        let mut routes = self.thread.routes();
        while !self.fetch_position().await? {
            if self.has_timed_out() {
                let error = self.error(false);
                self.answer(request, 0, |_, out| out.raw(error));
                return Ok(());
            }
            self.back_off(&routes).await?;
            routes = self.routes().await;
        }
        let token = self.channels.reads.token(self.session).to_string();
        self.answer(request, 0, |_, out| out.bulk(token.as_bytes()));
        Ok(())
    }
}
