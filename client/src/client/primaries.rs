//! Commands for every primary.
//!
//! They have no key, so no redirection shows that the map is old. Instead the primaries confirm the map before and after the
//! command. If it has changed in between, keys may have moved to a node that had already answered.

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::join_all;
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::scope::timed_out_in_line;
use super::{Client, may_have_run};
use crate::backoff::{Backoff, after};
use crate::order::{Scope, Ticket};
use crate::request::Request;
use crate::router::{Course, Step};
use crate::{Command, Effect, Error, ErrorKind};

impl Client {
    /// Runs a command on every present primary at once. Fails if it fails on any.
    ///
    /// If slots change owners meanwhile, a read or an [idempotent](Command::idempotent) command runs again everywhere, and any
    /// other command only on the new primaries.
    #[doc = call_errors!()]
    pub async fn run_on_primaries<T>(&self, command: Command<T>) -> Result<Vec<T>, Error> {
        let replies = self.on_primaries(&command.request?).await?;
        replies.into_iter().map(|reply| reply.and_then(command.parse)).collect()
    }

    pub(crate) async fn on_primaries(&self, request: &Request) -> Result<Vec<Result<Frame, Error>>, Error> {
        let (client, request, deadline) = (self.clone(), request.clone(), self.deadline());
        let call = |ticket: Ticket| async move {
            if !request.access.is_query() && !ticket.await_earlier(deadline).await {
                return Err(timed_out_in_line());
            }
            let calls = ticket.enclose(client.ask_primaries(&request, deadline));
            if request.access.is_query() {
                ticket.step_aside();
            }
            calls.await
        };
        self.state.order.run(Scope::all(), call).await
    }

    async fn ask_primaries(
        &self,
        request: &Request,
        deadline: Instant,
    ) -> Result<Vec<Result<Frame, Error>>, Error> {
        let mut backoff = Backoff::default();
        self.cluster.discover(deadline).await?;
        if !self.is_cluster() {
            return Ok(vec![self.execute(request.clone()).await]);
        }
        let (mut map, mut nodes) = self.cluster.confirmed_map(deadline).await?;
        let (mut results, mut has_run) = (HashMap::new(), false);
        let mut error = loop {
            let client = self.with_deadline(deadline.saturating_duration_since(Instant::now()));
            nodes.retain(|node| !results.contains_key(node.address()));
            let calls =
                Vec::from_iter(nodes.iter().map(|node| client.execute_at(request.clone(), Arc::clone(node))));
            let mut failure = None;
            for (result, node) in join_all(calls).await.into_iter().zip(&nodes) {
                has_run |= may_have_run(&result);
                match result {
                    Err(error) if self.may_retry(request, &error) => failure = Some(error),
                    result => _ = results.insert(Arc::clone(node.address()), result),
                }
            }
            let before = map;
            (map, nodes) = match self.cluster.confirmed_map(deadline).await {
                Ok(confirmed) => confirmed,
                Err(error) => break failure.unwrap_or(error),
            };
            if request.repeatable && !map.has_owners_of(&before) {
                results.clear();
            }
            if nodes.iter().all(|node| results.contains_key(node.address())) {
                let mut replies =
                    Vec::from_iter(nodes.iter().filter_map(|node| results.remove(node.address())));
                if request.writes && has_run {
                    replies.iter_mut().filter_map(|reply| reply.as_mut().err()).for_each(Error::mark_unknown);
                }
                return Ok(replies);
            }
            let pause = backoff.next();
            if after(pause) >= deadline {
                let error = Error::new(ErrorKind::Deadline, Effect::Rejected);
                break failure.unwrap_or(error.described("the request timed out: slots kept moving"));
            }
            self.counters().retries.add(1);
            self.cluster.pause(pause).await;
        };
        if has_run {
            error.mark_unknown();
        }
        Err(error)
    }

    fn may_retry(&self, request: &Request, error: &Error) -> bool {
        let is_transient = if let ErrorKind::Server(text) = error.kind() {
            matches!(Course::default().after_reply(&Frame::Error(text.clone())), Step::Again { .. })
        } else {
            !self.cluster.options().is_final(error.kind())
        };
        is_transient && (request.repeatable || error.effect() != Effect::Unknown)
    }
}
