//! Transactions: `MULTI` to `EXEC` in one write, and `WATCH` on a connection of its own.
//!
//! A watch lives on its connection. If that is lost or the slot moves before `EXEC`, nothing has run, and the transaction
//! starts over as after a conflict.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use tokio::time::{Instant, sleep};

use super::call::{Next, Target, outcome_of};
use super::scope::timed_out_in_line;
use super::{Client, may_have_run};
use crate::backoff::Backoff;
use crate::batch::{Batch, Replies, Requests};
use crate::connection::{Failure, Payload};
use crate::node::{Lease, Purpose};
use crate::order::{Scope, Ticket};
use crate::pool::Access;
use crate::reply::elements;
use crate::request::{Class, Request};
use crate::router::Course;
use crate::{ArgList, Args, Command, Effect, Error, ErrorKind, trace};

const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// Keys under `WATCH`, on a connection of their own; see [`Client::watch`]. Clones are the same watch.
///
/// Dropping it without [`exec`](Self::exec) closes the connection.
#[derive(Debug, Clone)]
pub struct Watch(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: Client,
    target: Target,
    slot: Option<Slot>,
    lease: Lease,
    /// A command was redirected or lost its connection.
    interrupted: AtomicBool,
    finished: AtomicBool,
}

impl Client {
    /// Runs commands atomically, between `MULTI` and `EXEC`. In a sharded cluster their keys must share a slot.
    ///
    /// There is no rollback: if a command fails while it runs, the others still take effect, and the error has
    /// [`Effect::Unknown`].
    #[doc = call_errors!()]
    pub async fn atomic<B: Batch>(&self, batch: B) -> Result<B::Output, Error> {
        let run = async {
            let transaction = self.prepare(&batch, None)?;
            let reply = self.execute(transaction.clone()).await?;
            parse(batch, &transaction, reply)
        };
        self.once_discovered(run).await?
    }

    /// An optimistic transaction. `prepare` reads the watched keys and returns the commands to run atomically. It is
    /// called again whenever a key has changed meanwhile, until the deadline.
    ///
    /// The task's later calls on the watched keys wait for the transaction, except those that `prepare` makes. They pass it
    /// if it makes no call for over 100 ms, because `prepare` is slow or the task does not poll it.
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// use nuthatch_client::cmd;
    ///
    /// let sold = client
    ///     .transaction(["stock"], |watch| async move {
    ///         let stock: Option<u64> = watch.run(cmd::get("stock").decode()).await?;
    ///         Ok(stock.filter(|&left| left > 0).map(|left| cmd::set("stock", left - 1)))
    ///     })
    ///     .await?
    ///     .is_some();
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `prepare` fails, the keys keep changing until the deadline, or the transaction fails as in [`Self::atomic`].
    pub async fn transaction<B: Batch, F: Future<Output = Result<B, Error>>>(
        &self,
        keys: impl ArgList,
        prepare: impl FnMut(Watch) -> F,
    ) -> Result<B::Output, Error> {
        self.try_transaction(keys, prepare).await
    }

    /// Like [`Self::transaction`], for a closure with an error type of its own. Such an error ends the transaction.
    ///
    /// # Errors
    /// As for [`Self::transaction`].
    pub async fn try_transaction<B: Batch, E: From<Error>, F: Future<Output = Result<B, E>>>(
        &self,
        keys: impl ArgList,
        prepare: impl FnMut(Watch) -> F,
    ) -> Result<B::Output, E> {
        let request = watch_request(keys)?;
        let scope = Scope { slots: request.slots().into(), ..Scope::default() };
        self.state.order.keep_place(scope, self.repeat_transaction(&request, prepare)).await
    }

    async fn repeat_transaction<B: Batch, E: From<Error>, F: Future<Output = Result<B, E>>>(
        &self,
        request: &Request,
        mut prepare: impl FnMut(Watch) -> F,
    ) -> Result<B::Output, E> {
        let (deadline, mut backoff) = (self.deadline(), Backoff::default());
        loop {
            let watch = self.start_watch(request, deadline).await?;
            match prepare(watch.clone()).await {
                Ok(batch) => {
                    if let Some(output) = watch.exec(batch).await? {
                        return Ok(output);
                    }
                }
                Err(_) if watch.0.interrupted.load(Ordering::Relaxed) => drop(watch),
                Err(error) => return Err(error),
            }
            let pause = backoff.next();
            if Instant::now() + pause >= deadline {
                let error = Error::new(ErrorKind::Deadline, Effect::Rejected);
                return Err(error
                    .described("the transaction timed out: its watched keys kept changing")
                    .into());
            }
            self.counters().retries.add(1);
            sleep(pause).await;
        }
    }

    /// Watches keys for one attempt of an optimistic transaction. [`Self::transaction`] adds the retries.
    #[doc = call_errors!()]
    pub async fn watch(&self, keys: impl ArgList) -> Result<Watch, Error> {
        self.start_watch(&watch_request(keys)?, self.deadline()).await
    }

    async fn start_watch(&self, request: &Request, deadline: Instant) -> Result<Watch, Error> {
        let (client, request) = (self.clone(), request.clone());
        let call = self.state.order.run(self.scope(&request), |ticket| async move {
            client.cluster.discover(deadline).await?;
            ticket.turn_alone(deadline).await.ok_or_else(timed_out_in_line)?;
            client.send_watch(&request, deadline).await
        });
        call.await
    }

    async fn send_watch(&self, request: &Request, deadline: Instant) -> Result<Watch, Error> {
        let purpose = Purpose { profile: self.durability().0, blocking: false };
        let (mut course, mut next) = (Course::default(), None);
        loop {
            let target = next.unwrap_or_else(|| Target::primary(self.cluster.target(request.slot)));
            let Some(lease) = target.node.lease(purpose, deadline).await else {
                return Err(
                    Error::new(ErrorKind::Deadline, Effect::NotSent).at(target.node.address(), request.slot)
                );
            };
            let exchange = self.cluster.call(&lease, target.payload(request), deadline).await;
            // WATCH changes no data, whatever became of it.
            let outcome =
                outcome_of(request, &target, exchange).map_err(|failure| Failure { unsent: true, ..failure });
            if outcome.as_ref().is_ok_and(|reply| reply.as_error().is_some()) {
                lease.mark_reusable();
            }
            match self.next(request, &mut course, &target, outcome, deadline) {
                Next::Finish(result) => {
                    let (client, slot, (interrupted, finished)) =
                        (self.clone(), request.slot, Default::default());
                    return result.map(|_| {
                        Watch(Arc::new(Inner { client, target, slot, lease, interrupted, finished }))
                    });
                }
                Next::Attempt(target, pause, _) => {
                    drop(lease);
                    self.cluster.pause(pause).await;
                    next = target;
                }
            }
        }
    }

    fn prepare(&self, batch: &impl Batch, watched: Option<Slot>) -> Result<Request, Error> {
        let commands = Requests::of(batch).into_iter().collect::<Result<Vec<_>, _>>()?;
        commands.iter().try_for_each(refuse_durability)?;
        let slot = self.common_slot(watched, &commands)?;
        Ok(Request::transaction(commands, slot))
    }

    fn common_slot(&self, watched: Option<Slot>, commands: &[Request]) -> Result<Option<Slot>, Error> {
        let mut slots = watched
            .into_iter()
            .chain(commands.iter().filter(|command| !command.publishes).filter_map(|command| command.slot));
        let first = slots.next();
        if self.cluster.is_sharded() && slots.any(|slot| Some(slot) != first) {
            return Err(Error::new(ErrorKind::Server(CROSSSLOT.into()), Effect::NotSent));
        }
        Ok(first)
    }
}

impl Watch {
    /// Runs a command on the watch's connection, usually to read a watched key.
    #[doc = call_errors!()]
    pub async fn run<T>(&self, command: Command<T>) -> Result<T, Error> {
        let Inner { client, slot, finished, .. } = &*self.0;
        let mut request = command.request?;
        request.inline_script();
        if finished.load(Ordering::Relaxed) {
            return Err(already_finished());
        }
        refuse_durability(&request)?;
        client.common_slot(*slot, std::slice::from_ref(&request))?;
        self.send(request).await.and_then(command.parse)
    }

    /// Runs the commands atomically. Returns `None`, and runs nothing, if a watched key has changed or the watch was lost
    /// to a failover, a migration or a broken connection.
    ///
    /// # Errors
    /// The watch has been executed before, or the transaction fails as in [`Client::atomic`].
    pub async fn exec<B: Batch>(self, batch: B) -> Result<Option<B::Output>, Error> {
        let Inner { client, slot, lease, interrupted, finished, .. } = &*self.0;
        let transaction = client.prepare(&batch, *slot)?;
        if finished.swap(true, Ordering::Relaxed) {
            return Err(already_finished());
        }
        if interrupted.load(Ordering::Relaxed) {
            return Ok(None);
        }
        match self.send(transaction.clone()).await {
            Ok(reply) => {
                lease.mark_reusable();
                if reply == Frame::Null { Ok(None) } else { parse(batch, &transaction, reply).map(Some) }
            }
            Err(_) if interrupted.load(Ordering::Relaxed) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn send(&self, mut request: Request) -> Result<Frame, Error> {
        request.is_ordered_by_key = true;
        let Inner { client, target, .. } = &*self.0;
        let span = trace::command(client, &request);
        span.node(&target.node);
        let watch = self.clone();
        let call = client.state.order.run(client.scope(&request), |mut ticket| async move {
            let result = watch.send_in_turn(&request, &ticket).await;
            ticket.finish(may_have_run(&result));
            result
        });
        let result = span.instrument(call).await;
        client.record(&span, &result);
        result
    }

    async fn send_in_turn(&self, request: &Request, ticket: &Ticket) -> Result<Frame, Error> {
        let Inner { client, target, lease, interrupted, .. } = &*self.0;
        let deadline = client.deadline();
        ticket.turn_alone(deadline).await.ok_or_else(timed_out_in_line)?;
        let payload =
            Payload { hold: request.writes.then(|| ticket.hold(true, false)), ..target.payload(request) };
        let mut exchange = client.call_fresh(target, lease, payload, request.writes, deadline).await;
        let conflict = request.replies > 1 && exchange.last == Ok(Frame::Null);
        if request.writes && !conflict && !exchange.is_unsent() {
            client.cluster.writers.note(&target.node, lease);
            client.confirm(lease, &mut exchange, deadline).await;
        }
        match client.next(
            request,
            &mut Course::default(),
            target,
            outcome_of(request, target, exchange),
            deadline,
        ) {
            Next::Finish(result) => result,
            Next::Attempt(_, _, error) => {
                interrupted.store(true, Ordering::Relaxed);
                Err(error)
            }
        }
    }
}

/// `WATCH` counts as a read.
fn watch_request(keys: impl ArgList) -> Result<Request, Error> {
    Ok(Request {
        repeatable: true,
        is_ordered_by_key: true,
        access: Access::READ,
        ..Request::unchecked(Args::new("WATCH").args(keys))?
    })
}

/// The setting would stay on a connection that others use afterwards.
fn refuse_durability(request: &Request) -> Result<(), Error> {
    if request.class == Class::Durability {
        return Err(Error::new(ErrorKind::NotShared("CLIENT DURABILITY".into()), Effect::NotSent));
    }
    Ok(())
}

fn already_finished() -> Error {
    Error::invalid("the transaction has already been executed")
}

/// Converts the reply of `EXEC`.
fn parse<B: Batch>(batch: B, transaction: &Request, reply: Frame) -> Result<B::Output, Error> {
    let result = |(reply, command): (Frame, &Request)| match reply.as_error() {
        Some(text) => Err(Error::new(ErrorKind::Server(text.to_owned()), command.atomicity.effect_of(text))),
        None => Ok(reply),
    };
    Replies::parse(
        batch,
        elements(reply)?.into_iter().zip(transaction.commands()).map(result).collect(),
        transaction.writes,
    )
}
