//! One attempt: chooses the kind of connection, and sends a payload in its call's turn.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use nuthatch_proto::resp::Frame;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Client;
use super::call::Target;
use crate::backoff::after;
use crate::connection::wire::stalled;
use crate::connection::{Exchange, Payload, held_up};
use crate::error::ErrorKind;
use crate::node::{Lease, Node, Profile, Purpose};
use crate::order::{Link, Ticket, Turn};
use crate::pool::Access;
use crate::request::{Class, PING, Request};

/// How often a caller that is blocked checks that the node is alive.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// A replica may hang, or wait for a position. After this long, or half of the deadline, its primary is asked too.
const REPLICA_TIMEOUT: Duration = Duration::from_millis(250);

/// One or more commands on their way to one node.
#[derive(Clone, Copy)]
pub(super) struct Attempt<'a> {
    pub(super) ticket: &'a Ticket,
    pub(super) turn: &'a Turn,
    pub(super) target: &'a Target,
    pub(super) first: &'a Request,
    pub(super) access: Access,
    pub(super) writes: bool,
    /// Whether later calls may follow it.
    pub(super) may_lead: bool,
    /// Whether the call is over if no reply is an error.
    pub(super) is_last_step: bool,
    pub(super) deadline: Instant,
}

impl Attempt<'_> {
    fn queued(&self, link: Link) {
        if self.may_lead {
            self.ticket.queued(link);
        }
    }

    fn hold(&self, payload: Payload, is_last_step: bool) -> Payload {
        let hold = (!self.access.only_reads()).then(|| self.ticket.hold(self.writes, is_last_step));
        Payload { hold, ..payload }
    }
}

impl Client {
    /// Returns `None`, and sends nothing, if the turn is on a connection that does not suit the payload.
    pub(super) fn exchange<'a>(
        &'a self,
        attempt: Attempt<'a>,
        payload: Payload,
    ) -> Option<impl Future<Output = Exchange> + use<'a>> {
        let is_blocking = matches!(attempt.first.class, Class::Blocking(_));
        let goes_alone = is_blocking || attempt.target.replica || attempt.access.is_query();
        if goes_alone && attempt.turn.must_follow {
            return None;
        }
        if attempt.access.is_query() {
            attempt.ticket.step_aside();
        }
        let attempt = Attempt { may_lead: attempt.may_lead && !goes_alone, ..attempt };
        let (profile, replicas) = self.durability();
        let exchange: BoxFuture<'a, Exchange> = if let Class::Blocking(timeout) = attempt.first.class {
            Box::pin(self.block(attempt, payload, timeout))
        } else if attempt.target.replica {
            Box::pin(self.exchange_with_replica(attempt, payload)?)
        } else if attempt.writes && replicas > 0 {
            let shared = if attempt.turn.must_follow { Some(shared_lease(&attempt)?) } else { None };
            Box::pin(self.exchange_confirmed(attempt, payload, shared))
        } else {
            return self.exchange_pooled(attempt, profile, payload).map(Either::Left);
        };
        Some(Either::Right(exchange))
    }

    fn exchange_pooled<'a>(
        &'a self,
        attempt: Attempt<'a>,
        profile: Profile,
        payload: Payload,
    ) -> Option<impl Future<Output = Exchange> + use<'a>> {
        let Attempt { target, writes, deadline, .. } = attempt;
        let caller = attempt.ticket.caller();
        let access = attempt.access.with_size(payload.bytes.len());
        let mut assignment = target.node.assign(profile, caller, access, attempt.turn)?;
        let connection = &assignment.connection;
        let is_additional = !connection.is_established() && target.node.is_connected(profile);
        let is_movable = access.only_reads() && !payload.outlasts_stall;
        // Later reads need the position that `call_fresh` notes.
        let payload = attempt.hold(payload, attempt.is_last_step && self.freshness.is_none());
        let answer = self.call_fresh(
            target,
            connection,
            Payload { caller: Some(caller), is_movable, ..payload },
            writes,
            deadline,
        );
        attempt.queued(Link { connection: connection.id, lease: None });
        Some(answer.map(move |exchange| {
            let connection = &assignment.connection;
            if writes && !exchange.is_unsent() {
                self.cluster.writers.note(&target.node, connection);
            }
            // The server may refuse another connection, and still serve those that it has.
            let may_move = is_additional && !connection.is_open() && !connection.is_established();
            assignment.finish(exchange.last.is_err() && !exchange.is_unsent());
            if may_move { Exchange::failed(held_up(), true) } else { exchange }
        }))
    }

    /// The first answer wins, so a read that only takes long still succeeds.
    fn exchange_with_replica<'a>(
        &'a self,
        attempt: Attempt<'a>,
        payload: Payload,
    ) -> Option<impl Future<Output = Exchange> + use<'a>> {
        let copy = Payload::new(payload.bytes.clone(), payload.replies);
        let at_replica = self.exchange_pooled(attempt, Profile::Replica, payload)?;
        let at_primary = async move {
            sleep(REPLICA_TIMEOUT.min(attempt.deadline.saturating_duration_since(Instant::now()) / 2)).await;
            attempt.target.node.quarantine();
            let target = &Target::primary(self.cluster.target(attempt.first.slot));
            let exchange =
                self.exchange_pooled(Attempt { target, ..attempt }, self.durability().0, copy)?.await;
            exchange.last.is_ok().then_some(exchange)
        };
        Some(async {
            tokio::select! {
                biased;
                exchange = at_replica => exchange,
                Some(exchange) = at_primary => exchange,
            }
        })
    }

    /// `WAIT` blocks a connection, so only the writes of one task share it.
    async fn exchange_confirmed(
        &self,
        attempt: Attempt<'_>,
        payload: Payload,
        mut lease: Option<Arc<Lease>>,
    ) -> Exchange {
        let Attempt { target, deadline, .. } = attempt;
        if lease.is_none() {
            lease = target
                .node
                .lease(Purpose { profile: Profile::Default, blocking: true }, deadline)
                .await
                .map(Arc::new);
        }
        let Some(lease) = lease else { return Exchange::failed(ErrorKind::Deadline, true) };
        let answer = self.call_fresh(target, &lease, attempt.hold(payload, false), true, deadline);
        attempt.queued(Link { connection: lease.id, lease: Some(Arc::<Lease>::downgrade(&lease)) });
        let mut exchange = answer.await;
        if self.confirm(&lease, &mut exchange, deadline).await {
            lease.mark_reusable();
        }
        exchange
    }

    /// Sends a blocking command on a connection of its own. Later calls pass it once the server has answered a `PING` in the same write.
    async fn block(&self, attempt: Attempt<'_>, payload: Payload, timeout: Duration) -> Exchange {
        let Attempt { target, writes, .. } = attempt;
        let purpose = Purpose { profile: self.durability().0, blocking: true };
        let Some(lease) = target.node.lease(purpose, attempt.deadline).await else {
            return Exchange::failed(ErrorKind::Deadline, true);
        };
        let (started, has_started) = oneshot::channel();
        let payload = Payload {
            bytes: [PING, &payload.bytes].concat().into(),
            replies: payload.replies + 1,
            blocks: true,
            started: Some(started),
            ..attempt.hold(payload, false)
        };
        let step_aside = async {
            let _ = has_started.await;
            attempt.ticket.step_aside();
            std::future::pending().await
        };
        let until = after(timeout.saturating_add(self.settings.deadline));
        let mut exchange = tokio::select! {
            biased;
            exchange = self.call_fresh(target, &lease, payload, writes, until) => exchange,
            () = self.unreachable(&target.node) => Exchange::failed(stalled(), false),
            never = step_aside => never,
        };
        exchange.earlier.drain(..exchange.earlier.len().min(1));
        let popped = writes && exchange.last.as_ref().is_ok_and(|reply| *reply != Frame::Null);
        let is_idle = if popped {
            self.confirm(&lease, &mut exchange, self.deadline()).await
        } else {
            exchange.last.is_ok()
        };
        if is_idle {
            lease.mark_reusable();
        }
        exchange
    }

    /// Returns once the node has not answered for the stall timeout. A blocked connection cannot tell by itself.
    async fn unreachable(&self, node: &Node) {
        let stall_timeout = self.cluster.options().stall_timeout;
        let mut limit = after(stall_timeout.saturating_add(HEARTBEAT));
        while Instant::now() < limit {
            sleep(HEARTBEAT).await;
            let ping = Payload::new(Bytes::from_static(PING), 1);
            if self.cluster.call(&node.shared(Profile::Default), ping, limit).await.last.is_ok() {
                limit = after(stall_timeout.saturating_add(HEARTBEAT));
            }
        }
    }
}

/// The lease of the call that the attempt must follow.
fn shared_lease(attempt: &Attempt<'_>) -> Option<Arc<Lease>> {
    let lease = attempt.turn.link.as_ref()?.lease.as_ref()?.upgrade()?;
    lease.downcast::<Lease>().ok()?.share(&attempt.target.node)
}
