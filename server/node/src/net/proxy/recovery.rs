//! Stamps a round's `insync` writes, and recovers their replies when a channel breaks ([`nuthatch_cluster::internal::receipts`]).
//!
//! The recovered replies are read from the broken channel as if they had arrived in time.

use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Instant;

use nuthatch_cluster::forwarding::replies::string;
use nuthatch_cluster::forwarding::retry::Status;
use nuthatch_cluster::internal::receipts::{Findings, Floor, ShardEpoch, Stamp};
use nuthatch_cluster::topology::Shard;
use nuthatch_proto::ids::ReplicationOffset;
use tokio::time::{sleep, timeout_at};

use super::{Exchange, Outcome, RETRY_DELAY, query};
use crate::dispatch::forward::owner;
use crate::net::socket::{Closed, OnEof};
use crate::state::proxy::{Part, Round};
use crate::state::routes::Routes;
use crate::sys::clock;

/// The last stamped attempt on a channel.
pub(super) struct Attempt {
    pub(super) stamp: Stamp,
    /// How many requests were sent, including those behind the stamped ones.
    sent: u32,
    /// Its command has been blocked, so it did not crash the owner.
    pub(super) was_blocked: bool,
    /// Present once the channel has broken.
    findings: Option<Findings>,
}

impl Exchange<'_, '_> {
    /// Precedes the parts that are about to be sent.
    pub(super) fn send_stamps(&mut self, round: &mut Round, routes: &Routes, is_watched: bool) {
        let channels = &mut *self.channels;
        if std::mem::take(&mut channels.has_stamps) {
            channels.open.iter_mut().for_each(|channel| channel.state.attempt = None);
        }
        if !round.has_receipts
            || !channels.links.cluster.replication().reign.is_insync(self.session.durability)
        {
            return;
        }
        channels.has_stamps = true;
        channels.attempts += 1;
        // Each shard has its own log, so the channels can share it.
        let id = u128::from(channels.id()) << 64 | u128::from(channels.attempts);
        for (part, attempt) in round.parts.iter_mut().zip(&round.attempts) {
            let shard = routes.topology.owner(attempt.slot).filter(|_| attempt.status == Status::Pending);
            let Some(shard) = shard.filter(|shard| Stamp::applies_to(&routes.topology, shard)) else {
                continue;
            };
            let index = channels.to(shard.primary.node);
            let attempt = channels.open[index].state.attempt.get_or_insert_with(|| {
                let floor = Floor { primary: ShardEpoch::of(shard), offset: ReplicationOffset(0) };
                Attempt {
                    stamp: Stamp { attempt: id, requests: 0, floor },
                    sent: 0,
                    was_blocked: false,
                    findings: None,
                }
            });
            attempt.sent += part.skipped as u32 + 1;
            part.position = attempt.sent;
            if part.has_receipt {
                attempt.stamp.requests = attempt.sent;
            }
        }
        for channel in channels.open.iter_mut().filter(|channel| !is_watched || channel.state.is_watching) {
            let Some(attempt) = channel.state.attempt.as_mut().filter(|attempt| attempt.stamp.requests > 0)
            else {
                continue;
            };
            attempt.stamp.floor.raise(match &channel.floors {
                Some(floors) => floors.last.get(),
                None => channels.links.own_floor(),
            });
            channel.pipe.write(&owner::attempt(&attempt.stamp));
        }
    }

    /// Follows the loss of a part's reply, after so many of its replies have arrived.
    pub(super) async fn recover(
        &mut self,
        index: usize,
        part: &Part,
        arrived: usize,
    ) -> Result<Outcome, Closed> {
        let channel = &self.channels.open[index];
        let is_open =
            |attempt: &&Attempt| attempt.findings.is_none() && part.position <= attempt.stamp.requests;
        let Some(&Attempt { mut stamp, was_blocked, .. }) = channel.state.attempt.as_ref().filter(is_open)
        else {
            return Ok(Outcome::Lost);
        };
        // The stamp may have been written before the link was connected.
        stamp.floor.raise(channel.floors.as_ref().and_then(|floors| floors.first.get()));
        self.refused_since.take_if(|_| was_blocked);
        let since = *self.refused_since.get_or_insert_with(clock::monotonic);
        let end = since + self.channels.links.timeout();
        let found = timeout_at(end.into(), self.await_findings(&stamp, since)).await;
        let mut findings = found.unwrap_or_else(|_| Ok(Findings::default()))?;
        let channel = &mut self.channels.open[index];
        let received = part.position - (part.skipped + 1 - arrived) as u32;
        channel.replay(&findings.take_replies(received, channel.state.published));
        if let Some(attempt) = &mut channel.state.attempt {
            attempt.findings = Some(findings);
        }
        self.receive(index).await
    }

    /// Asks the shard's primary until one answers.
    async fn await_findings(&mut self, stamp: &Stamp, since: Instant) -> Result<Findings, Closed> {
        let mut epoch = (stamp.floor.primary.epoch, since);
        loop {
            let routes = self.thread.routes();
            let Some(shard) = routes.continuation(&stamp.floor.primary) else {
                return Ok(Findings::default());
            };
            // A new primary serves within moments.
            if shard.epoch != epoch.0 {
                epoch = (shard.epoch, clock::monotonic());
            }
            let mut views = self.channels.links.cluster.subscribe();
            let ask = async {
                let findings = self.ask(shard, stamp).await?;
                if findings.is_none() {
                    sleep(epoch.1.elapsed().clamp(RETRY_DELAY.start, RETRY_DELAY.end)).await;
                }
                Ok::<_, Closed>(findings)
            };
            tokio::select! {
                findings = pin!(ask) => if let Some(findings) = findings? {
                    return Ok(findings);
                },
                Ok(_) = views.wait_for(|view| view.topology.shard(shard.id).is_none_or(|new| new.epoch != shard.epoch)) => {}
            }
        }
    }

    async fn ask(&mut self, shard: &Shard, stamp: &Stamp) -> Result<Option<Findings>, Closed> {
        let client = &self.session.client;
        let mut channel = query::open(&self.channels.links, shard.primary.node, client);
        channel.send(&owner::message(&[owner::OUTCOME, &stamp.encode()]), 1);
        let poll = |cx: &mut Context<'_>| {
            let mut findings = None;
            match channel.poll_reply(cx, client, |reply| findings = Findings::decode(string(reply))) {
                Poll::Ready(_) => Poll::Ready(findings),
                Poll::Pending => Poll::Pending,
            }
        };
        self.socket.wait(OnEof::Continue, poll).await
    }

    /// The status of a part whose reply was lost and not recovered.
    pub(super) fn status_of_lost(&self, index: usize, part: &Part) -> Status {
        let may_resend = self.channels.open[index].state.attempt.as_ref().is_some_and(|attempt| {
            let was_lost = part.was_lost && !attempt.was_blocked;
            attempt.findings.as_ref().is_some_and(|findings| findings.allows_resend(part.position, was_lost))
        });
        if may_resend && part.has_receipt && self.thread.node.config.settings().service.proxy.resends {
            self.thread.counters.proxy_resent.add(1);
            return Status::Pending;
        }
        Status::Lost
    }
}
