//! The path of one request: wait for its turn, choose a node, and follow redirections and retries to an answer.
//!
//! [`Course`] decides what may be tried again. The rare paths are boxed, so that the future of a plain call stays small.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either};
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::exchange::Attempt;
use super::scope::timed_out_in_line;
use super::{Client, may_have_run};
use crate::connection::{Exchange, Failure, Payload};
use crate::error::{Effect, Error, ErrorKind};
use crate::node::Node;
use crate::options::ReadFrom;
use crate::order::{Job, Scope, Ticket, Turn};
use crate::request::{ASKING, Class, Request};
use crate::router::{Course, Step, resolve};
use crate::trace;

const UNCONFIRMED: &str = "UNCERTAIN The write was made, but too few replicas confirmed it in time";
const NOT_ATOMIC: &str = "UNCERTAIN MULTI was refused, so the commands ran one by one";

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
    /// The caller has chosen the node, and gets its redirections as errors.
    pub(crate) is_pinned: bool,
}

impl Target {
    pub(crate) fn primary(node: Arc<Node>) -> Self {
        Self { node, asking: false, replica: false, outlasts_stall: true, is_pinned: false }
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
    /// Another attempt at that node, or after the pause at the slot's primary. The error stands if there can be none.
    Attempt(Option<Target>, Duration, Error),
}

impl Client {
    pub(crate) async fn execute(&self, request: Request) -> Result<Frame, Error> {
        let span = trace::command(self, &request);
        #[cfg(feature = "near-cache")]
        if let Some(read) = self.instant_hit(&request) {
            return Ok(crate::near_cache::cooperate(read).await.reply.clone());
        }
        let node = self.can_go_alone(&request).then(|| self.cluster.target(request.slot));
        let call = match &node {
            Some(node) => self.send_alone(request, node, &span),
            None => Err(request),
        };
        let call =
            call.map_or_else(|request| Either::Right(self.submit(request, span.clone())), Either::Left);
        let result = span.instrument(call).await;
        self.record(&span, &result);
        result
    }

    /// One attempt at that node.
    pub(crate) async fn execute_at(&self, mut request: Request, node: Arc<Node>) -> Result<Frame, Error> {
        if request.class == Class::Durability {
            return self.execute(request).await;
        }
        let span = trace::command(self, &request);
        let scope = Scope {
            home: Some(self.cluster.home_of(&node)),
            only_reads: request.access.only_reads(),
            on_end: self.begin_write(std::slice::from_ref(&request)),
            ..Scope::default()
        };
        let target = Some(Target { is_pinned: true, ..Target::primary(node) });
        let (client, inner_span) = (self.clone(), span.clone());
        let call = |mut ticket| async move {
            client.drive(&mut request, &mut ticket, target, None, &inner_span, client.deadline()).await
        };
        let result = span.instrument(self.state.order.run(scope, call)).await;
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

    /// Gives the request its place in the task's order.
    pub(super) fn submit(&self, mut request: Request, span: trace::Span) -> Job<Result<Frame, Error>> {
        let client = self.clone();
        self.state.order.run(self.scope(&request), |mut ticket| async move {
            let deadline = client.deadline();
            if !client.cluster.is_discovered() || (request.publishes && !client.cluster.keep_recent()) {
                Box::pin(client.cluster.await_recent(deadline)).await?;
            }
            if matches!(request.class, Class::Wait | Class::Durability) {
                return Box::pin(client.run_for_connections(&request, ticket, deadline)).await;
            }
            #[cfg(feature = "near-cache")]
            if client.settings.cached
                && let Some(result) = Box::pin(client.read_cached(&request, &ticket, deadline)).await
            {
                return result.map(|read| read.reply.clone());
            }
            client.drive(&mut request, &mut ticket, None, None, &span, deadline).await
        })
    }

    /// Makes attempts until one has the result. The first goes to `planned`, if there is one, and may be `sent` already.
    pub(super) async fn drive(
        &self,
        request: &mut Request,
        ticket: &mut Ticket,
        mut planned: Option<Target>,
        mut sent: Option<BoxFuture<'static, Exchange>>,
        span: &trace::Span,
        mut deadline: Instant,
    ) -> Result<Frame, Error> {
        let mut course = Course::default();
        let mut previous: Option<Box<Result<Frame, Error>>> = None;
        let mut has_run = false;
        let mut result = loop {
            let turn = if sent.is_some() { Some(Turn::default()) } else { ticket.turn(deadline).await };
            let Some(turn) = turn else {
                let failure = previous.and_then(|result| result.err()).filter(|_| planned.is_none());
                break Err(failure.unwrap_or_else(timed_out_in_line));
            };
            let target = match (&planned, &previous) {
                (Some(target), _) => target.clone(),
                (None, None) => self.first_target(request),
                (None, Some(_)) => Target::primary(self.cluster.target(request.slot)),
            };
            // The calls of a key that has left a migrating slot do not compete with those of its other keys.
            let keeps_place = request.class == Class::Plain && !request.access.is_query() && !target.asking;
            if let Some(result) =
                previous.take_if(|_| keeps_place && ticket.is_overtaken(&request.slots(), request.writes))
            {
                break result.map_err(Error::overtaken);
            }
            let may_move = sent.is_none() && (turn.home.is_some() || request.slot.is_none());
            if let Some(home) =
                may_move.then(|| self.cluster.home_of(&target.node)).filter(|&home| Some(home) != turn.home)
            {
                ticket.move_to(home);
                // Without a slot, any node could be chosen next.
                planned = planned.or(request.slot.is_none().then_some(target));
                continue;
            }
            // No call can follow a script that the server may lack.
            if turn.has_company {
                request.inline_script();
            }
            let (access, writes, may_lead) = (request.access, request.writes, request.script.is_none());
            let attempt = Attempt {
                ticket,
                turn: &turn,
                target: &target,
                first: request,
                access,
                writes,
                may_lead,
                is_last_step: true,
                deadline,
            };
            let blocked_since = matches!(request.class, Class::Blocking(_)).then(Instant::now);
            let Some(exchange) = (match sent.take() {
                Some(exchange) => Some(Either::Left(exchange)),
                None => self.exchange(attempt, target.payload(request)).map(Either::Right),
            }) else {
                ticket.wait_alone();
                continue;
            };
            let outcome = outcome_of(request, &target, exchange.await);
            if let Some(since) = blocked_since.filter(|_| outcome.is_ok()) {
                deadline += since.elapsed();
            }
            if lacks_script(request, &outcome) {
                request.inline_script();
                ticket.wait_alone();
                continue;
            }
            span.node(&target.node);
            let was_answered = outcome.is_ok();
            let (next, pause, result) = match self.next(request, &mut course, &target, outcome, deadline) {
                Next::Finish(result) => {
                    let may_repeat = turn.must_follow && was_answered && !has_had_effect(request, &result);
                    if !may_repeat || !Box::pin(ticket.has_missed_write(deadline)).await {
                        break result;
                    }
                    (target.is_pinned.then_some(target), Duration::ZERO, result)
                }
                Next::Attempt(next, pause, error) => (next, pause, Err(error)),
            };
            if request.writes && may_have_run(&result) {
                has_run = true;
                ticket.wrote(&request.slots());
            }
            ticket.retry();
            planned = next;
            previous = Some(Box::new(result));
            Box::pin(self.cluster.pause(pause)).await;
        };
        if has_run && let Err(error) = &mut result {
            error.mark_unknown();
        }
        ticket.finish(may_have_run(&result));
        result
    }

    pub(super) fn first_target(&self, request: &Request) -> Target {
        if self.settings.reads != ReadFrom::Primary
            && request.suits_replica()
            && self.freshness.as_ref().is_none_or(|freshness| freshness.allows_replicas())
            && let Some(node) = request.slot.and_then(|slot| self.cluster.replica(slot, self.settings.reads))
        {
            return Target { replica: true, outlasts_stall: false, ..Target::primary(node) };
        }
        self.first_target_at(request, self.cluster.target(request.slot))
    }

    pub(super) fn first_target_at(&self, request: &Request, primary: Arc<Node>) -> Target {
        Target {
            outlasts_stall: !request.repeatable || self.cluster.options().direct,
            ..Target::primary(primary)
        }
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
            && !target.is_pinned
        {
            target.node.demoted.store(true, Ordering::Relaxed);
            self.cluster.suspect();
        }
        let again = |next, pause, outcome| match conclude(request, &target.node, outcome) {
            Err(error) => Next::Attempt(next, pause, error),
            reply => Next::Finish(reply),
        };
        if outcome.as_ref().is_err_and(Failure::is_held_up) && course.may_move() {
            self.counters().retries.add(1);
            return again(Some(target.clone()), Duration::ZERO, outcome);
        }
        let step = match &outcome {
            _ if self.cluster.options().direct || target.is_pinned => Step::Done,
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
                return again(Some(next), Duration::ZERO, outcome);
            }
            Step::Again { pause } => {
                self.cluster.suspect();
                if target.replica {
                    target.node.quarantine();
                }
                if Instant::now() + pause < deadline {
                    self.counters().retries.add(1);
                    return again(None, pause, outcome);
                }
            }
        }
        Next::Finish(conclude(request, &target.node, outcome))
    }
}

/// Whether a command must not run again, although it has missed an earlier write.
pub(super) fn has_had_effect(request: &Request, result: &Result<Frame, Error>) -> bool {
    (request.writes || !request.repeatable) && may_have_run(result)
}

fn lacks_script(request: &Request, outcome: &Outcome) -> bool {
    let is_refusal = |reply: &Frame| {
        reply.as_error().is_some_and(|text| text.starts_with("NOSCRIPT ")) && !request.is_in_doubt(reply)
    };
    request.script.is_some() && outcome.as_ref().is_ok_and(is_refusal)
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
