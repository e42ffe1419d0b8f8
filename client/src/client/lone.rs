//! The short path of a call that is its task's only one. It enters a line only if the task makes another call, or if its first
//! attempt does not succeed.

use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use futures_util::future::BoxFuture;
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::Client;
use super::call::Target;
use crate::connection::{Answer, Exchange, Payload};
use crate::error::{Error, ErrorKind};
use crate::node::Node;
use crate::options::ReadFrom;
use crate::order::{Caller, Job, Link, Lone, Turn};
use crate::pool::Assignment;
use crate::request::{Class, Request};
use crate::{lock, trace};

struct Sent {
    client: Client,
    request: Request,
    caller: Caller,
    target: Target,
    connection: u64,
    deadline: Instant,
    span: trace::Span,
}

#[expect(clippy::large_enum_variant, reason = "a box would cost nearly every call an allocation")]
enum Stage {
    /// With the waker of its last poll.
    Alone(Sent, Answer, Option<Waker>),
    InLine(Job<Result<Frame, Error>>),
    Over,
}

impl Stage {
    /// Goes on with the exchange of the first attempt, if that has ended.
    fn enter_line(&mut self, exchange: Option<Exchange>) {
        *self = match std::mem::replace(self, Self::Over) {
            Self::Alone(
                Sent { client, mut request, caller, target, connection, deadline, span },
                answer,
                waker,
            ) => {
                let sent: BoxFuture<'static, Exchange> = match exchange {
                    Some(exchange) => Box::pin(ready(exchange)),
                    None => Box::pin(answer),
                };
                let state = Arc::clone(&client.state);
                let mut scope = client.scope(&request);
                scope.home.get_or_insert_with(|| client.cluster.home_of(&target.node));
                let call = |mut ticket| async move {
                    client.drive(&mut request, &mut ticket, Some(target), Some(sent), &span, deadline).await
                };
                Self::InLine(
                    state
                        .order
                        .promote(caller, scope, Link { connection, lease: None }, call)
                        .owned_by(waker),
                )
            }
            stage @ (Self::InLine(_) | Self::Over) => stage,
        };
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Frame, Error>> {
        if let Self::Alone(Sent { client, caller, target, span, .. }, answer, waker) = self {
            let Poll::Ready(exchange) = Pin::new(answer).poll(cx) else {
                *waker = Some(cx.waker().clone());
                return Poll::Pending;
            };
            match exchange.last {
                Ok(reply) if reply.as_error().is_none() => {
                    client.state.order.leave(*caller);
                    span.node(&target.node);
                    *self = Self::Over;
                    return Poll::Ready(Ok(reply));
                }
                Ok(_) | Err(_) => self.enter_line(Some(exchange)),
            }
        }
        let Self::InLine(job) = self else { return Poll::Pending };
        let result = ready!(Pin::new(job).poll(cx));
        *self = Self::Over;
        Poll::Ready(result)
    }
}

impl Lone for Mutex<Stage> {
    fn enter_line(&self) {
        lock(self).enter_line(None);
    }
}

/// Dropping it cancels the call.
pub(super) struct LoneCall<'a> {
    client: &'a Client,
    stage: Arc<Mutex<Stage>>,
    assignment: Assignment<'a>,
    was_answered: bool,
}

impl Future for LoneCall<'_> {
    type Output = Result<Frame, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(lock(&self.stage).poll(cx));
        self.was_answered =
            result.as_ref().err().is_none_or(|error| matches!(error.kind(), ErrorKind::Server(_)));
        Poll::Ready(result)
    }
}

impl Drop for LoneCall<'_> {
    fn drop(&mut self) {
        self.assignment.finish(!self.was_answered);
        if !self.was_answered {
            let mut stage = lock(&self.stage);
            // A write keeps its place until it can no longer run.
            stage.enter_line(None);
            *stage = Stage::Over;
            self.client.cluster.suspect();
        }
    }
}

impl Client {
    /// Whether one plain exchange with the primary is likely to be all that the call needs.
    pub(super) fn can_go_alone(&self, request: &Request) -> bool {
        let is_plain = request.class == Class::Plain && request.replies == 1 && request.script.is_none();
        let has_plain_settings = if request.writes {
            self.durability().1 == 0 && self.begin_write(std::slice::from_ref(request)).is_none()
        } else {
            self.settings.reads == ReadFrom::Primary && !self.settings.cached
        };
        is_plain
            && has_plain_settings
            && !request.publishes
            && !request.access.is_query()
            && self.freshness.is_none()
            && self.cluster.is_discovered()
            && self.state.order.is_idle()
    }

    /// Sends the request at once. Returns it if there is no open connection for it.
    pub(super) fn send_alone<'a>(
        &'a self,
        request: Request,
        node: &'a Arc<Node>,
        span: &trace::Span,
    ) -> Result<LoneCall<'a>, Request> {
        let caller = Caller::current();
        let access = request.access.with_size(request.bytes.len());
        let Some(mut assignment) = node.assign(self.durability().0, caller, access, &Turn::default()) else {
            return Err(request);
        };
        let connection = &assignment.connection;
        let stage = Arc::new(Mutex::new(Stage::Over));
        let mut empty = lock(&stage);
        let enter = || {
            self.state.order.enter(caller, Arc::clone(&stage) as _, access.only_reads(), request.writes).ok()
        };
        let Some(hold) = connection.is_established().then(enter).flatten() else {
            assignment.finish(false);
            return Err(request);
        };
        let target = self.first_target_at(&request, Arc::clone(node));
        let is_movable = access.only_reads() && !target.outlasts_stall;
        let deadline = self.deadline();
        self.cluster.ensure_refresher();
        let answer = connection
            .call(Payload { caller: Some(caller), is_movable, hold, ..target.payload(&request) }, deadline);
        if request.writes {
            self.cluster.writers.note(node, connection);
        }
        let sent = Sent {
            client: self.clone(),
            request,
            caller,
            target,
            connection: connection.id,
            deadline,
            span: span.clone(),
        };
        *empty = Stage::Alone(sent, answer, None);
        drop(empty);
        Ok(LoneCall { client: self, stage, assignment, was_answered: false })
    }
}
