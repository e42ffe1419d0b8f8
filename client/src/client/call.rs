//! The path of one request: choose a node and a connection, send, and follow redirections and retries to an answer.
//!
//! [`Course`] decides what may be tried again. The rare paths are boxed, so that the future of a plain call stays small.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nuthatch_proto::resp::Frame;
use tokio::time::{Instant, sleep};

use super::Client;
use crate::backoff::after;
use crate::connection::wire::stalled;
use crate::connection::{Caller, Exchange, Failure, Payload};
use crate::error::{Effect, Error, ErrorKind};
use crate::node::{Node, Profile, Purpose};
use crate::options::ReadFrom;
use crate::pool::Access;
use crate::request::{ASKING, Class, Request};
use crate::router::{Course, Step, resolve};
use crate::trace;

const UNCONFIRMED: &str = "UNCERTAIN The write was made, but too few replicas confirmed it in time";
const NOT_ATOMIC: &str = "UNCERTAIN MULTI was refused, so the commands ran one by one";

/// How often a caller that is blocked checks that the node is alive.
const HEARTBEAT: Duration = Duration::from_secs(1);

pub(crate) type Outcome = Result<Frame, Failure>;

/// Where an attempt goes.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) node: Arc<Node>,
    /// The request follows an `ASK`.
    pub(crate) asking: bool,
    pub(crate) replica: bool,
    /// False for the first attempt of a read, which is better retried on a new connection.
    pub(crate) outlasts_stall: bool,
}

impl Target {
    pub(crate) fn primary(node: Arc<Node>) -> Self {
        Self { node, asking: false, replica: false, outlasts_stall: true }
    }

    pub(super) fn payload(&self, request: &Request) -> Payload {
        let bytes =
            if self.asking { [ASKING, &request.bytes].concat().into() } else { request.bytes.clone() };
        Payload {
            outlasts_stall: self.outlasts_stall,
            ..Payload::new(bytes, request.replies + usize::from(self.asking))
        }
    }
}

/// What follows an attempt.
pub(super) enum Next {
    Finish(Result<Frame, Error>),
    /// Another attempt at that node, or after the pause at the slot's primary.
    Attempt(Option<Target>, Duration),
}

impl Client {
    pub(crate) async fn execute(&self, request: &Request) -> Result<Frame, Error> {
        let _invalidate = self.invalidate_after(request);
        let span = trace::command(self, request);
        let result = span.instrument(self.dispatch(request, &span)).await;
        self.record(&span, &result);
        result
    }

    /// One attempt at that node.
    pub(crate) async fn execute_at(&self, request: &Request, node: Arc<Node>) -> Result<Frame, Error> {
        if request.class == Class::Durability {
            return self.execute(request).await;
        }
        let _invalidate = self.invalidate_after(request);
        let (span, target) = (trace::command(self, request), Target::primary(node));
        span.node(&target.node);
        let outcome = span.instrument(self.attempt(request, &target, self.deadline())).await;
        let result = conclude(request, &target.node, outcome);
        self.record(&span, &result);
        result
    }

    pub(super) fn record(&self, span: &trace::Span, result: &Result<Frame, Error>) {
        if let Err(error) = result {
            span.error(error);
            self.counters().errors.add(1);
            self.counters().timeouts.add(usize::from(*error.kind() == ErrorKind::Deadline));
        }
    }

    pub(super) async fn dispatch(&self, request: &Request, span: &trace::Span) -> Result<Frame, Error> {
        let deadline = self.deadline();
        if !self.cluster.is_discovered() || (request.publishes && !self.cluster.keep_recent()) {
            Box::pin(self.cluster.await_recent(deadline)).await?;
        }
        match request.class {
            Class::Wait => return Box::pin(self.wait(request)).await,
            Class::Durability => return Box::pin(self.set_durability(request)).await,
            Class::Plain | Class::Blocking(_) => {}
        }
        #[cfg(feature = "near-cache")]
        if self.settings.cached
            && let Some(result) = Box::pin(self.read_cached(request, deadline)).await
        {
            return result.map(|read| read.reply.clone());
        }
        self.drive(request, span, deadline).await
    }

    async fn drive(
        &self,
        request: &Request,
        span: &trace::Span,
        mut deadline: Instant,
    ) -> Result<Frame, Error> {
        let (mut course, mut target) = (Course::default(), self.first_target(request));
        loop {
            let blocked_since = matches!(request.class, Class::Blocking(_)).then(Instant::now);
            let outcome = self.attempt(request, &target, deadline).await;
            if let Some(since) = blocked_since
                && outcome.is_ok()
            {
                deadline += since.elapsed();
            }
            if let Some(inlined) = script_fallback(request, &outcome) {
                return Box::pin(self.drive(&inlined, span, deadline)).await;
            }
            match self.next(request, &mut course, &target, outcome, deadline) {
                Next::Finish(result) => {
                    span.node(&target.node);
                    return result;
                }
                Next::Attempt(next, pause) => {
                    Box::pin(self.cluster.pause(pause)).await;
                    target = next.unwrap_or_else(|| Target::primary(self.cluster.target(request.slot)));
                }
            }
        }
    }

    pub(super) fn first_target(&self, request: &Request) -> Target {
        if self.settings.reads != ReadFrom::Primary
            && request.suits_replica()
            && self.freshness.as_ref().is_none_or(|freshness| freshness.allows_replicas())
            && let Some(node) = request.slot.and_then(|slot| self.cluster.replica(slot, self.settings.reads))
        {
            return Target { node, asking: false, replica: true, outlasts_stall: false };
        }
        let outlasts_stall = !request.repeatable || self.cluster.options().direct;
        Target { outlasts_stall, ..Target::primary(self.cluster.target(request.slot)) }
    }

    pub(super) fn next(
        &self,
        request: &Request,
        course: &mut Course,
        target: &Target,
        outcome: Outcome,
        deadline: Instant,
    ) -> Next {
        // A script's error may wrap the code.
        if let Ok(Frame::Error(text)) = &outcome
            && (text.contains("READONLY ") || text.starts_with("MASTERDOWN "))
            && !target.replica
        {
            target.node.demoted.store(true, Ordering::Relaxed);
            self.cluster.suspect();
        }
        if outcome.as_ref().is_err_and(Failure::is_held_up) && course.may_move() {
            self.counters().retries.add(1);
            return Next::Attempt(Some(target.clone()), Duration::ZERO);
        }
        let step = match &outcome {
            _ if self.cluster.options().direct => Step::Done,
            Ok(reply) if request.is_in_doubt(reply) => Step::Done,
            Ok(reply) => course.after_reply(reply),
            Err(failure) if self.cluster.options().is_final(&failure.kind) && !target.replica => Step::Done,
            Err(failure) => course.after_failure(failure.unsent, request.repeatable),
        };
        match step {
            Step::Done => {}
            Step::GiveUp => {
                let last = outcome.as_ref().ok().and_then(Frame::as_error).unwrap_or_default();
                let error = Error::new(ErrorKind::TooManyRedirections(last.to_owned()), Effect::Rejected);
                return Next::Finish(Err(error.at(target.node.address(), request.slot)));
            }
            Step::Follow { endpoint, moved } => {
                let address = resolve(&endpoint, target.node.address());
                match moved {
                    // A replica that lags names its primary, which is no news.
                    Some(slot) if target.replica && self.cluster.owner(slot).as_ref() == Some(&address) => {
                        _ = self.cluster.keep_recent()
                    }
                    Some(slot) => self.cluster.moved(slot, &address),
                    None => {}
                }
                self.counters().redirections.add(1);
                let next = Target { asking: moved.is_none(), ..Target::primary(self.cluster.node(&address)) };
                return Next::Attempt(Some(next), Duration::ZERO);
            }
            Step::Again { pause } => {
                self.cluster.suspect();
                if target.replica {
                    target.node.quarantine();
                }
                if Instant::now() + pause < deadline {
                    self.counters().retries.add(1);
                    return Next::Attempt(None, pause);
                }
            }
        }
        Next::Finish(conclude(request, &target.node, outcome))
    }

    async fn attempt(&self, request: &Request, target: &Target, deadline: Instant) -> Outcome {
        let payload = target.payload(request);
        let exchange = match request.class {
            Class::Blocking(timeout) => {
                Box::pin(self.block(target, payload, request.writes, timeout, deadline)).await
            }
            Class::Plain | Class::Wait | Class::Durability => {
                self.exchange(target, payload, request.access, request.writes, deadline).await
            }
        };
        outcome_of(request, target, exchange)
    }

    /// Sends commands that do not block, on the connection that this handle's durability calls for.
    pub(super) async fn exchange(
        &self,
        target: &Target,
        mut payload: Payload,
        access: Access,
        writes: bool,
        deadline: Instant,
    ) -> Exchange {
        let (profile, replicas) = if target.replica { (Profile::Replica, 0) } else { self.durability() };
        if writes && replicas > 0 {
            return Box::pin(self.exchange_confirmed(target, payload, deadline)).await;
        }
        let caller = Caller::current();
        let access = access.with_size(payload.bytes.len());
        payload.caller = Some(caller);
        payload.is_movable = access.only_reads() && !payload.outlasts_stall;
        loop {
            let assignment = target.node.assign(profile, caller, access);
            let connection = &assignment.connection;
            // The server may refuse another connection, and still serve those that it has.
            let is_additional = !connection.is_established() && target.node.is_connected(profile);
            let spare = is_additional.then(|| payload.clone());
            let exchange = match self.freshness {
                None => self.cluster.call(connection, payload, deadline).await,
                Some(_) => Box::pin(self.call_fresh(target, connection, payload, writes, deadline)).await,
            };
            if writes && !exchange.last.as_ref().is_err_and(|failure| failure.unsent) {
                self.state.writers.note(&target.node, connection);
            }
            let was_refused = !connection.is_open() && !connection.is_established();
            assignment.finish(&exchange);
            match spare {
                Some(spare) if was_refused && Instant::now() < deadline => payload = spare,
                Some(_) | None => return exchange,
            }
        }
    }

    async fn exchange_confirmed(&self, target: &Target, payload: Payload, deadline: Instant) -> Exchange {
        let purpose = Purpose { profile: Profile::Default, blocking: true };
        let Some(lease) = target.node.lease(purpose, deadline).await else {
            return Exchange::failed(ErrorKind::Deadline, true);
        };
        let mut exchange = self.call_fresh(target, &lease, payload, true, deadline).await;
        if self.confirm(&lease, &mut exchange, deadline).await {
            lease.mark_reusable();
        }
        exchange
    }

    /// Sends a blocking command on a connection of its own.
    async fn block(
        &self,
        target: &Target,
        payload: Payload,
        writes: bool,
        timeout: Duration,
        deadline: Instant,
    ) -> Exchange {
        let purpose = Purpose { profile: self.durability().0, blocking: true };
        let Some(lease) = target.node.lease(purpose, deadline).await else {
            return Exchange::failed(ErrorKind::Deadline, true);
        };
        let until = after(timeout.saturating_add(self.settings.deadline));
        let mut exchange = tokio::select! {
            biased;
            exchange = self.call_fresh(target, &lease, Payload { blocks: true, ..payload }, writes, until) => exchange,
            () = self.unreachable(&target.node) => Exchange::failed(stalled(), false),
        };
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
            let ping = Payload::new(Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"), 1);
            if self.cluster.call(&node.shared(Profile::Default), ping, limit).await.last.is_ok() {
                limit = after(stall_timeout.saturating_add(HEARTBEAT));
            }
        }
    }
}

/// The request with its script's source, if the server does not have the script.
fn script_fallback(request: &Request, outcome: &Outcome) -> Option<Request> {
    request.script.as_ref()?;
    let reply = outcome.as_ref().ok()?;
    let is_missing = reply.as_error()?.starts_with("NOSCRIPT ") && !request.is_in_doubt(reply);
    is_missing.then(|| request.clone().inline_script())
}

/// The one reply that counts. Of a transaction it is that of `EXEC`, or the error that kept a command from being queued.
pub(super) fn outcome_of(request: &Request, target: &Target, exchange: Exchange) -> Outcome {
    let last = exchange.last?;
    let earlier = exchange.earlier.get(usize::from(target.asking)..).unwrap_or_default();
    let is_error = |reply: &&Frame| reply.as_error().is_some();
    if let [multi @ Frame::Error(_), commands @ ..] = earlier {
        let none_ran = commands.iter().all(|reply| is_error(&reply));
        return Ok(if none_ran { multi.clone() } else { Frame::Error(NOT_ATOMIC.into()) });
    }
    match earlier.iter().find(is_error) {
        Some(refusal) => Ok(refusal.clone()),
        None => Ok(confirmed(request, last, exchange.unconfirmed)),
    }
}

/// The reply, or an error if it acknowledges a write that the replicas did not confirm.
pub(super) fn confirmed(request: &Request, reply: Frame, unconfirmed: bool) -> Frame {
    if unconfirmed && request.writes && reply.as_error().is_none() {
        Frame::Error(UNCONFIRMED.into())
    } else {
        reply
    }
}

/// The end of a request: its reply, or an error that says what became of it.
pub(crate) fn conclude(request: &Request, node: &Node, outcome: Outcome) -> Result<Frame, Error> {
    let (kind, effect) = match outcome {
        Ok(Frame::Error(text)) => {
            let effect = request.atomicity.effect_of(&text);
            (ErrorKind::Server(text), effect)
        }
        Ok(reply) => return Ok(reply),
        Err(Failure { kind, unsent: true }) => (kind, Effect::NotSent),
        Err(Failure { kind, unsent: false }) => (kind, Effect::Unknown),
    };
    Err(Error::new(kind, effect).at(node.address(), request.slot))
}
