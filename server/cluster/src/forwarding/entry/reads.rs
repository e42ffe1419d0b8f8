//! Replica reads and position tokens.
//!
//! After `CLIENT STALENESS`, a round that only reads goes to replicas, with a token for the client's own writes. What they refuse
//! goes to the primaries. Primaries are asked for that token only when it is needed, so a client that only writes pays nothing.

use std::rc::Rc;

use nuthatch_proto::position::Token;

use super::channel::{Covered, Outcome};
use super::exchange::{Next, Progress};
use super::{Channels, Halt, Host, Job, Step};
use crate::forwarding::control::Control;
use crate::forwarding::replies::string;
use crate::replication::timing::Time;
use crate::standby::history;

/// How long a client stays with the primaries after a replica has refused a read, and after a channel has failed.
const AFTER_REFUSAL_MS: u64 = 100;
const AFTER_FAILURE_MS: u64 = 5000;

/// The conditions that the client has set for its reads.
#[derive(Debug, Default)]
pub struct ReadRules {
    /// None if it may not read from replicas.
    pub staleness: Option<u32>,
    pub token: Option<Token>,
}

#[derive(Default)]
pub(super) struct Reads {
    rules: ReadRules,
    /// Covers the client's writes, except those of channels that are not [`Covered`].
    written: Token,
    /// Such a channel has ended. The current positions of all primaries cover what is left of its writes.
    pub(super) has_gap: bool,
    /// The encoded conditions. None while there have never been any.
    pub(super) for_primaries: Option<Rc<[u8]>>,
    /// None if the client does not read from replicas.
    pub(super) for_replicas: Option<Rc<[u8]>>,
    paused_until: Option<Time>,
}

impl Reads {
    pub(super) fn set_rules(&mut self, rules: ReadRules) {
        self.rules = rules;
        self.encode();
    }

    /// Whether the client has never set a condition or been given a token.
    pub(super) fn is_unused(&self) -> bool {
        self.for_primaries.is_none() && self.written.shards() == 0
    }

    fn encode(&mut self) {
        if self.rules.staleness.is_none() && self.rules.token.is_none() && self.for_primaries.is_none() {
            return;
        }
        self.for_primaries =
            Some(Control::Reads { staleness: None, token: self.rules.token.clone() }.encode().into());
        let token = self.token();
        let staleness = self.rules.staleness.filter(|&bound| bound > 0 && token.is_within_limits());
        self.for_replicas =
            staleness.map(|_| Control::Reads { staleness, token: Some(token) }.encode().into());
    }

    fn token(&self) -> Token {
        let mut token = self.rules.token.clone().unwrap_or_default();
        token.merge(&self.written);
        token
    }
}

impl<H: Host> Channels<H> {
    /// Whether replicas may answer reads, provided that the position of the client's writes is known.
    #[inline]
    pub fn may_use_replicas(&self) -> bool {
        self.reads.for_replicas.is_some()
            && self.reads.paused_until.is_none_or(|until| until <= self.host.now())
    }

    pub fn knows_position(&self) -> bool {
        !self.reads.has_gap && self.open.iter().all(|channel| channel.position == Covered::Yes)
    }

    /// A token for all that the client has written or asked to see, once its position is known.
    pub fn position(&self) -> Option<Token> {
        self.knows_position().then(|| self.reads.token())
    }

    pub(super) fn pause_replica_reads(&mut self) {
        let has_failed = self.open.iter().any(|channel| channel.has_ended());
        let pause = if has_failed { AFTER_FAILURE_MS } else { AFTER_REFUSAL_MS };
        self.reads.paused_until = Some(self.host.now().after(pause));
    }
}

/// Asks the primaries for the positions that are missing. A former primary is asked before its channel is dropped, so that a lost write shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// For `CLIENT POSITION`, until the timeout.
    Requested,
    /// Once, for the next replica reads.
    ForReplicas,
}

impl<H: Host> Job<H> for Position {
    fn send(&mut self, channels: &mut Channels<H>, progress: &mut Progress) {
        let routes = &progress.routes;
        let is_blank =
            *self == Self::Requested && channels.position().is_some_and(|token| token.shards() == 0);
        if channels.reads.has_gap || is_blank {
            channels.reads.has_gap = false;
            // The shard that took the writes may have given all its slots away.
            channels.reads.written.merge(&history::token(&routes.topology, None));
            for &node in routes.primaries.keys() {
                let index = channels.to(routes, node);
                channels.open[index].position = Covered::No;
            }
        }
        let request = Control::Position.encode();
        for index in 0..channels.open.len() {
            if channels.open[index].position == Covered::No && !channels.leads_to_lost_shard(index) {
                channels.open[index].send(&request, 1);
            }
        }
    }

    fn receive(&mut self, channels: &mut Channels<H>, progress: &mut Progress) -> Result<Next, Halt> {
        for index in 0..channels.open.len() {
            if channels.open[index].outstanding > 0
                && let Outcome::Answered(reply) = channels.receive(index)?
                && let Ok(token) = Token::parse(string(&channels.kept[reply]))
            {
                channels.reads.written.merge(&token);
                channels.open[index].position = Covered::Yes;
            }
        }
        channels.reads.encode();
        if !channels.knows_position() {
            let is_lost = (0..channels.open.len()).any(|index| {
                channels.open[index].position == Covered::No && channels.leads_to_lost_shard(index)
            });
            match self {
                Self::ForReplicas => channels.pause_replica_reads(),
                Self::Requested if !is_lost && !progress.has_timed_out(&channels.host) => {
                    return Ok(Next::BackOff);
                }
                Self::Requested => {}
            }
        }
        Ok(Next::Step(Step::Done))
    }
}
