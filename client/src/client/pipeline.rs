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

use bytes::Bytes;
use futures_util::future::join_all;
use nuthatch_proto::resp::Frame;
use tokio::time::Instant;

use super::call::{Next, Outcome, Target, confirmed, has_had_effect};
use super::exchange::Attempt;
use super::scope::timed_out_in_line;
use super::{Client, may_have_run};
use crate::batch::{Batch, Replies, Requests};
use crate::connection::{Exchange, Payload};
use crate::error::Error;
use crate::order::{Scope, Ticket, Turn};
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
        self.client.execute_all(self.requests).await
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

type Results = Vec<Option<Result<Frame, Error>>>;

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
        let writes = Vec::from_iter(
            requests.iter().map(|request| request.as_ref().is_ok_and(|request| request.writes)),
        );
        let results = self.execute_all(requests).await;
        let wrote = writes.into_iter().zip(&results).any(|(writes, result)| writes && may_have_run(result));
        Replies::parse(batch, results, wrote)
    }

    pub(super) async fn execute_all(
        &self,
        requests: Vec<Result<Request, Error>>,
    ) -> Vec<Result<Frame, Error>> {
        let span = trace::batch(self, "PIPELINE", requests.len());
        let mut results = vec![None; requests.len()];
        let run = async {
            let mut plain = Vec::with_capacity(requests.len());
            for (index, request) in requests.into_iter().enumerate() {
                match request {
                    Err(error) => results[index] = Some(Err(error)),
                    Ok(request) if request.class == Class::Plain => plain.push((index, request)),
                    Ok(request) => {
                        self.run_by_node(std::mem::take(&mut plain), &mut results).await;
                        results[index] = Some(self.submit(request, span.clone()).await);
                    }
                }
            }
            self.run_by_node(plain, &mut results).await;
        };
        span.instrument(run).await;
        results.into_iter().flatten().inspect(|result| self.record(&span, result)).collect()
    }

    /// Each node's commands are a call of their own, so that a node that fails holds up no other.
    async fn run_by_node(&self, requests: Vec<(usize, Request)>, results: &mut Results) {
        // A read must not overtake a write on its way to a replica.
        let only_reads = requests.iter().all(|(_, request)| !request.writes && !request.publishes);
        let first_slot = requests.iter().find_map(|(_, request)| request.slot);
        let mut parts: Vec<(Scope, Vec<usize>, Vec<Request>)> = Vec::new();
        let (map_version, home_of) = self.cluster.homes();
        for (index, request) in requests {
            let home = home_of(request.slot.or(first_slot));
            let at = parts.iter().position(|(scope, ..)| scope.home == home).unwrap_or(parts.len());
            if at == parts.len() {
                parts.push((Scope { home, map_version, ..Scope::default() }, Vec::new(), Vec::new()));
            }
            parts[at].1.push(index);
            parts[at].2.push(request);
        }
        drop(home_of);
        let mut calls = Vec::new();
        for (scope, indices, requests) in parts {
            let (client, requests) = (self.clone(), Arc::from(requests));
            let scope = self.scope_of_all(&requests, scope);
            let call = |ticket| async move { (indices, client.rounds(&requests, only_reads, ticket).await) };
            calls.push(self.state.order.run(scope, call));
        }
        for (indices, part) in join_all(calls).await {
            for (index, result) in indices.into_iter().zip(part) {
                results[index] = result;
            }
        }
    }

    /// Sends the commands until each has its result.
    async fn rounds(&self, requests: &[Request], only_reads: bool, mut ticket: Ticket) -> Results {
        let deadline = self.deadline();
        if (!self.cluster.is_discovered() || requests.iter().any(|request| request.publishes))
            && let Err(error) = Box::pin(self.cluster.await_recent(deadline)).await
        {
            return vec![Some(Err(error)); requests.len()];
        }
        let mut results: Results = vec![None; requests.len()];
        let mut pending =
            Vec::from_iter(requests.iter().enumerate().map(|(index, request)| Pending::new(index, request)));
        // The writes of which an attempt may have run.
        let mut written = HashSet::new();
        while let Some(turn) = ticket.turn(deadline).await {
            pending.retain(|one| {
                let may_be_overtaken =
                    results[one.index].is_some() && !one.asked && !one.request.access.is_query();
                let is_overtaken =
                    may_be_overtaken && ticket.is_overtaken(&one.request.slots(), one.request.writes);
                if is_overtaken {
                    results[one.index] =
                        results[one.index].take().map(|result| result.map_err(Error::overtaken));
                }
                !is_overtaken
            });
            let may_use_replicas = only_reads && results.iter().all(Option::is_none);
            let groups = self.grouped(&pending, may_use_replicas);
            let Some(outcomes) = self.send_groups(&groups, &pending, &ticket, &turn, deadline).await else {
                ticket.wait_alone();
                continue;
            };
            let was_answered = outcomes.iter().any(Result::is_ok);
            let mut longest = Duration::ZERO;
            let mut retries = Vec::new();
            for ((target, at), outcome) in groups.into_iter().flatten().zip(outcomes) {
                let one = &mut pending[at];
                results[one.index] =
                    Some(match self.next(one.request, &mut one.course, &target, outcome, deadline) {
                        Next::Finish(result) => result,
                        Next::Attempt(target, pause, error) => {
                            longest = longest.max(pause);
                            let asked = one.asked || target.as_ref().is_some_and(|target| target.asking);
                            retries.push(Pending {
                                target,
                                asked,
                                course: std::mem::take(&mut one.course),
                                ..*one
                            });
                            Err(error)
                        }
                    });
            }
            let can_repeat = |(request, result): (&Request, &Option<_>)| {
                result.as_ref().is_some_and(|result| !has_had_effect(request, result))
            };
            let may_have_missed =
                turn.must_follow && was_answered && requests.iter().zip(&results).any(can_repeat);
            let has_missed = may_have_missed && ticket.has_missed_write(deadline).await;
            pending = if retries.is_empty() && !has_missed {
                Vec::new()
            } else {
                keep_order(requests, retries, &mut results, has_missed, self.cluster.is_sharded())
            };
            if pending.is_empty() {
                break;
            }
            for (index, (request, result)) in requests.iter().zip(results.iter().flatten()).enumerate() {
                if request.writes && may_have_run(result) && written.insert(index) {
                    ticket.wrote(&request.slots());
                }
            }
            ticket.retry();
            self.cluster.pause(longest).await;
        }
        for one in pending {
            let failure = results[one.index].take().and_then(Result::err).filter(|_| one.target.is_none());
            results[one.index] = Some(Err(failure.unwrap_or_else(timed_out_in_line)));
        }
        for index in written {
            if let Some(Err(error)) = &mut results[index] {
                error.mark_unknown();
            }
        }
        ticket.finish(results.iter().flatten().any(may_have_run));
        results
    }

    /// The targets of the commands, and their positions in `pending`, by connection.
    fn grouped(&self, pending: &[Pending<'_>], may_use_replicas: bool) -> Vec<Vec<(Target, usize)>> {
        let mut groups: Vec<Vec<(Target, usize)>> = Vec::new();
        let primary = self.cluster.fixed_targets();
        let first_slot = pending.iter().find_map(|one| one.request.slot);
        for (at, one) in pending.iter().enumerate() {
            let target = match &one.target {
                Some(target) => target.clone(),
                None if may_use_replicas && one.request.slot.is_some() => self.first_target(one.request),
                None => Target::primary(primary(one.request.slot.or(first_slot))),
            };
            let same =
                |other: &Target| Arc::ptr_eq(&other.node, &target.node) && other.replica == target.replica;
            match groups.iter_mut().find(|group| same(&group[0].0)) {
                Some(group) => group.push((target, at)),
                None => groups.push(vec![(target, at)]),
            }
        }
        groups
    }

    /// The outcomes in the order of the groups, or `None` if the commands cannot be sent in this turn.
    async fn send_groups(
        &self,
        groups: &[Vec<(Target, usize)>],
        pending: &[Pending<'_>],
        ticket: &Ticket,
        turn: &Turn,
        deadline: Instant,
    ) -> Option<Vec<Outcome>> {
        let may_lead = groups.len() == 1;
        if turn.must_follow && groups.len() > 1 {
            return None;
        }
        let mut exchanges = Vec::new();
        for group in groups {
            let requests = || group.iter().map(|&(_, at)| pending[at].request);
            let mut payload = Payload::new(Bytes::new(), group.len());
            let mut bytes = Vec::new();
            for ((target, _), request) in group.iter().zip(requests()) {
                if target.asking {
                    bytes.extend_from_slice(ASKING);
                    payload.replies += 1;
                }
                bytes.extend_from_slice(&request.bytes);
                payload.outlasts_stall |= target.outlasts_stall;
            }
            payload.bytes = bytes.into();
            let (target, first) = (&group[0].0, pending[group[0].1].request);
            let (access, writes) = (Request::access_of(requests()), requests().any(|request| request.writes));
            let is_last_step = may_lead && requests().all(|request| request.writes);
            let attempt =
                Attempt { ticket, turn, target, first, access, writes, may_lead, is_last_step, deadline };
            exchanges.push(self.exchange(attempt, payload)?);
        }
        let mut outcomes = Vec::with_capacity(pending.len());
        for (group, exchange) in groups.iter().zip(join_all(exchanges).await) {
            let Exchange { earlier, last, unconfirmed } = exchange;
            let mut earlier = earlier.into_iter();
            for (target, at) in group {
                let reply = earlier.nth(usize::from(target.asking)).map_or_else(|| last.clone(), Ok);
                outcomes.push(reply.map(|reply| confirmed(pending[*at].request, reply, unconfirmed)));
            }
        }
        Some(outcomes)
    }
}

/// The next round, in order: the retries that no write has overtaken, and the commands that have missed a retried write. With
/// `has_missed`, an earlier call has such a write.
fn keep_order<'a>(
    requests: &'a [Request],
    mut retries: Vec<Pending<'a>>,
    results: &mut Results,
    has_missed: bool,
    sharded: bool,
) -> Vec<Pending<'a>> {
    let scope = |request: &Request| request.slot.filter(|_| sharded);
    retries.sort_by_key(|one| one.index);
    let (mut changed, mut candidates) = (HashSet::new(), Vec::new());
    for (index, (request, result)) in requests.iter().zip(results).enumerate().rev() {
        let Some(result) = result else { continue };
        match retries.pop_if(|one| one.index == index) {
            Some(one) if one.asked || !changed.contains(&scope(request)) => candidates.push((one, true)),
            Some(_) => *result = result.clone().map_err(Error::overtaken),
            None if has_had_effect(request, result) => _ = changed.insert(scope(request)),
            None => candidates.push((Pending::new(index, request), false)),
        }
    }
    let mut retried = HashSet::new();
    let next = candidates.into_iter().rev().filter_map(|(one, is_retry)| {
        let scope = scope(one.request);
        if is_retry && !one.asked && (one.request.writes || !one.request.repeatable) {
            retried.insert(scope);
        }
        (is_retry || retried.contains(&scope) || (has_missed && !changed.contains(&scope))).then_some(one)
    });
    next.collect()
}
