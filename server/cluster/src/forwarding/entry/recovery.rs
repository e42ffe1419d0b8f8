//! Recovers the replies to `insync` requests whose channel has broken, from the [receipts](crate::forwarding::receipts) in the shard's log.

use nuthatch_proto::ids::Epoch;

use super::channel::Outcome;
use super::exchange::{RETRY_DELAY, retry_time};
use super::{Channel, Halt, Host};
use crate::forwarding::control::Control;
use crate::forwarding::receipts::{Findings, Floor, Stamp};
use crate::forwarding::replies::string;
use crate::replication::timing::Time;

/// The current attempt on a channel.
pub(super) enum Stamped {
    /// It has no request ID.
    No,
    Sent(Attempt),
    /// The channel has broken, and the log has been searched.
    Settled(Attempt, Findings),
}

#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub(super) stamp: Stamp,
    /// How many requests were sent, including those behind the stamped ones.
    pub(super) sent: u32,
    /// Its command has been blocked, so it did not crash the owner.
    pub(super) was_blocked: bool,
}

impl Stamped {
    pub(super) fn note_blocked(&mut self, floor: Floor) {
        if let Self::Sent(attempt) = self {
            attempt.stamp.floor.raise(Some(floor));
            attempt.was_blocked = true;
        }
    }

    /// The recovered replies that follow so many replies and then so many pushes.
    pub(super) fn take_replies(&mut self, replies: u32, pushes: u32) -> Vec<u8> {
        match self {
            Self::Settled(_, findings) => findings.take_replies(replies, pushes),
            Self::No | Self::Sent(_) => Vec::new(),
        }
    }

    /// Whether the log proves that the request at this position has not run, and it cannot be what crashes the primaries.
    pub(super) fn allows_resend(&self, position: u32, was_lost: bool) -> bool {
        matches!(self, Self::Settled(attempt, findings) if findings.allows_resend(position, was_lost && !attempt.was_blocked))
    }
}

/// Asks the shard's primary, and each later one, until one answers.
pub(super) struct Recovery<H: Host> {
    pub(super) attempt: Attempt,
    deadline: Time,
    /// The shard's latest epoch, and since when it is known. A new primary serves within moments.
    epoch: (Epoch, Time),
    query: Query<H>,
}

enum Query<H: Host> {
    Due(Time),
    Sent(Box<Channel<H>>),
}

impl<H: Host> Recovery<H> {
    pub(super) fn new(attempt: Attempt, since: Time, host: &H) -> Self {
        let deadline = since.after(host.policy().timeout_ms);
        Self {
            attempt,
            deadline,
            epoch: (attempt.stamp.floor.primary.epoch, since),
            query: Query::Due(since),
        }
    }

    /// The default outcome, which proves nothing, stands for a timeout and for a shard that has lost its log.
    pub(super) fn step(&mut self, host: &mut H) -> Result<Findings, Halt> {
        let routes = host.routes();
        let now = host.now();
        let Some(shard) = routes.continuation(&self.attempt.stamp.floor.primary) else {
            return Ok(Findings::default());
        };
        if shard.epoch != self.epoch.0 {
            self.epoch = (shard.epoch, now);
            self.query = Query::Due(now);
        }
        loop {
            match &mut self.query {
                Query::Due(_) if now >= self.deadline => return Ok(Findings::default()),
                Query::Due(due) if now < *due => return Err(Halt::Until(*due)),
                Query::Due(_) => {
                    let mut channel = Channel::for_queries(host, shard.primary.node);
                    channel.send(&Control::Outcome(self.attempt.stamp).encode(), 1);
                    self.query = Query::Sent(Box::new(channel));
                }
                Query::Sent(channel) => {
                    let mut reply = H::Buffer::default();
                    let findings = match channel.receive(host, &mut reply) {
                        Ok(Outcome::Answered(_)) => Findings::decode(string(&reply)),
                        Ok(Outcome::NotRun | Outcome::Lost) => None,
                        Err(_) if now >= self.deadline => Some(Findings::default()),
                        Err(_) => return Err(Halt::Until(self.deadline.min(now.after(RETRY_DELAY.end)))),
                    };
                    if let Some(findings) = findings {
                        return Ok(findings);
                    }
                    self.query = Query::Due(retry_time(now, self.epoch.1));
                }
            }
        }
    }
}
