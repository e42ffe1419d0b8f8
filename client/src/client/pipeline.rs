//! Commands that are sent together: to each node its own in one piece, all nodes at once.
//!
//! Whatever comes back without being an answer (a redirection, a lost connection) goes into the next round, in order,
//! under the same rules as a single call. A command that needs a particular connection, such as `BLPOP` or `WAIT`, runs
//! alone, after the commands before it and before those after it.
//!
//! A server may refuse one command and run the next. A retry must not reverse them: later reads are repeated with it, and after
//! a later write it fails.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::call::{Next, Outcome, Target, conclude, confirmed};
use super::{Client, may_have_run};
use crate::batch::{Batch, Replies, Requests};
use crate::connection::{Exchange, Payload};
use crate::error::Error;
use crate::request::{ASKING, Class, Request};
use crate::router::Course;
use crate::trace;

/// Commands that are sent together; see [`Client::pipeline`]. [`Client::batch`] is the typed form.
///
/// The results stand in the order of the commands. Commands on the same slot run in that order, unless the slot is
/// moving to another node just then; commands on different slots run in any order. A command that could only be retried out
/// of order fails; see [`Error::is_overtaken`].
#[derive(Debug)]
#[must_use = "a pipeline does nothing until it is run"]
pub struct Pipeline {
    client: Client,
    requests: Vec<Result<Request, Error>>,
}

impl Pipeline {
    pub(super) fn new(client: Client) -> Self {
        Self { client, requests: Vec::new() }
    }

    /// Adds a command, its name first. One that cannot be sent gets its error in the results.
    pub fn command(&mut self, arguments: &[impl AsRef<[u8]>]) -> &mut Self {
        self.requests.push(Request::new(arguments));
        self
    }

    /// Sends all commands and collects their results, in order, before one common deadline.
    pub async fn run(self) -> Vec<Result<Frame, Error>> {
        self.client.execute_all(&self.requests).await
    }
}

/// A command that has no result yet.
struct Pending<'a> {
    index: usize,
    request: &'a Request,
    target: Option<Target>,
    course: Course,
    /// Its key has left a migrating slot, whose other keys are still served.
    asked: bool,
}

impl<'a> Pending<'a> {
    fn new(index: usize, request: &'a Request) -> Self {
        Self { index, request, target: None, course: Course::default(), asked: false }
    }
}

type Results = [Option<Result<Frame, Error>>];

impl Client {
    /// Sends typed commands together, split by node, and returns their replies in the shape of the [`Batch`].
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// use nuthatch_client::cmd;
    ///
    /// let (name, visits) = client.batch((cmd::get("name"), cmd::incr("visits"))).await?;
    /// let lengths = client.batch(["a", "b", "c"].map(cmd::llen)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// The order is that of a [`Pipeline`]. The first error fails the call, with [`Effect::Unknown`](crate::Effect::Unknown)
    /// if any write may have run; [`Command::fallible`](crate::Command::fallible) keeps an error to its command.
    #[doc = call_errors!()]
    pub async fn batch<B: Batch>(&self, batch: B) -> Result<B::Output, Error> {
        let requests = Requests::of(&batch);
        let results = self.execute_all(&requests).await;
        let wrote = requests.iter().zip(&results).any(|(request, result)| {
            request.as_ref().is_ok_and(|request| request.writes) && may_have_run(result)
        });
        Replies::parse(batch, results, wrote)
    }

    pub(super) async fn execute_all(&self, requests: &[Result<Request, Error>]) -> Vec<Result<Frame, Error>> {
        let _invalidate: Vec<_> =
            requests.iter().flatten().filter_map(|r| self.invalidate_after(r)).collect();
        let span = trace::batch(self, "PIPELINE", requests.len());
        let mut results = vec![None; requests.len()];
        let run = async {
            let mut pending = Vec::new();
            for (index, request) in requests.iter().enumerate() {
                match request {
                    Err(error) => results[index] = Some(Err(error.clone())),
                    Ok(request) if request.class == Class::Plain => {
                        pending.push(Pending::new(index, request));
                    }
                    Ok(request) => {
                        self.rounds(requests, std::mem::take(&mut pending), &mut results).await;
                        results[index] = Some(self.dispatch(request, &span).await);
                    }
                }
            }
            self.rounds(requests, pending, &mut results).await;
        };
        span.instrument(run).await;
        results.into_iter().flatten().inspect(|result| self.record(&span, result)).collect()
    }

    /// Sends the commands until each has its result.
    async fn rounds<'a>(
        &self,
        requests: &'a [Result<Request, Error>],
        mut pending: Vec<Pending<'a>>,
        results: &mut Results,
    ) {
        let deadline = self.deadline();
        if pending.iter().any(|one| one.request.publishes || !self.cluster.is_discovered())
            && let Err(error) = Box::pin(self.cluster.await_recent(deadline)).await
        {
            return pending.iter().for_each(|one| results[one.index] = Some(Err(error.clone())));
        }
        // A read must not overtake a write on its way to a replica.
        if pending.iter().all(|one| !one.request.writes && !one.request.publishes) {
            pending.iter_mut().for_each(|one| one.target = Some(self.first_target(one.request)));
        }
        while !pending.is_empty() {
            let groups = self.grouped(std::mem::take(&mut pending));
            let outcomes = join_all(groups.iter().map(|group| self.send_group(group, deadline))).await;
            let mut longest = Duration::ZERO;
            for ((target, mut one), outcome) in
                groups.into_iter().flatten().zip(outcomes.into_iter().flatten())
            {
                let failure = (!outcome.as_ref().is_ok_and(|reply| reply.as_error().is_none()))
                    .then(|| outcome.clone());
                match self.next(one.request, &mut one.course, &target, outcome, deadline) {
                    Next::Finish(result) => results[one.index] = Some(result),
                    Next::Attempt(next, pause) => {
                        longest = longest.max(pause);
                        // This stands if the command cannot be retried.
                        results[one.index] =
                            failure.map(|failure| conclude(one.request, &target.node, failure));
                        one.asked |= next.as_ref().is_some_and(|next| next.asking);
                        pending.push(Pending { target: next, ..one });
                    }
                }
            }
            if !pending.is_empty() {
                pending = keep_order(requests, pending, results, self.cluster.is_sharded());
            }
            self.cluster.pause(longest).await;
        }
    }

    /// The commands by connection.
    fn grouped<'a>(&self, pending: Vec<Pending<'a>>) -> Vec<Vec<(Target, Pending<'a>)>> {
        let mut groups: Vec<Vec<(Target, Pending<'a>)>> = Vec::new();
        let primary = self.cluster.fixed_targets();
        for mut one in pending {
            let target = one.target.take().unwrap_or_else(|| Target::primary(primary(one.request.slot)));
            let same =
                |other: &Target| Arc::ptr_eq(&other.node, &target.node) && other.replica == target.replica;
            match groups.iter_mut().find(|group| same(&group[0].0)) {
                Some(group) => group.push((target, one)),
                None => groups.push(vec![(target, one)]),
            }
        }
        groups
    }

    async fn send_group(&self, group: &[(Target, Pending<'_>)], deadline: Instant) -> Vec<Outcome> {
        let (mut bytes, mut replies) = (Vec::new(), group.len());
        for (target, one) in group {
            if target.asking {
                bytes.extend_from_slice(ASKING);
                replies += 1;
            }
            bytes.extend_from_slice(&one.request.bytes);
        }
        let writes = group.iter().any(|(_, one)| one.request.writes);
        let outlasts_stall = group.iter().any(|(target, _)| target.outlasts_stall);
        let payload = Payload { outlasts_stall, ..Payload::new(bytes.into(), replies) };
        let access = Request::access_of(group.iter().map(|(_, one)| one.request));
        let Exchange { earlier, last, unconfirmed } =
            self.exchange(&group[0].0, payload, access, writes, deadline).await;
        let mut earlier = earlier.into_iter();
        let outcome = |(target, one): &(Target, Pending<'_>)| {
            let reply = earlier.nth(usize::from(target.asking)).map_or_else(|| last.clone(), Ok);
            reply.map(|reply| confirmed(one.request, reply, unconfirmed))
        };
        group.iter().map(outcome).collect()
    }
}

/// The next round, in order: the retries that no write has overtaken, and the commands that have missed a retried write.
fn keep_order<'a>(
    requests: &'a [Result<Request, Error>],
    mut retries: Vec<Pending<'a>>,
    results: &mut Results,
    sharded: bool,
) -> Vec<Pending<'a>> {
    let scope = |request: &Request| request.slot.filter(|_| sharded);
    let has_effect = |request: &Request| request.writes || !request.repeatable;
    retries.sort_by_key(|one| one.index);
    let (mut changed, mut candidates) = (HashSet::new(), Vec::new());
    for (index, (request, result)) in requests.iter().zip(results).enumerate().rev() {
        let (Ok(request), Some(result)) = (request, result) else { continue };
        match retries.pop_if(|one| one.index == index) {
            Some(one) if one.asked || !changed.contains(&scope(request)) => candidates.push((one, true)),
            Some(_) => *result = result.clone().map_err(Error::overtaken),
            None if has_effect(request) && may_have_run(result) => _ = changed.insert(scope(request)),
            None => candidates.push((Pending::new(index, request), false)),
        }
    }
    changed.clear();
    let next = candidates.into_iter().rev().filter_map(|(one, is_retry)| {
        if is_retry && !one.asked && has_effect(one.request) {
            changed.insert(scope(one.request));
        }
        (is_retry || changed.contains(&scope(one.request))).then_some(one)
    });
    next.collect()
}
