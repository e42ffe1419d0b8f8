//! Transactions: `MULTI` to `EXEC` in one write, and `WATCH` on a connection of its own.
//!
//! A watch lives on its connection. If that is lost or the slot moves before `EXEC`, nothing has run, and the transaction
//! starts over as after a conflict.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use tokio::time::{Instant, sleep};

use super::Client;
use super::call::{Next, Outcome, Target, conclude, outcome_of};
use crate::backoff::Backoff;
use crate::batch::{Batch, Replies, Requests};
use crate::connection::Failure;
use crate::node::{Lease, Purpose};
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
        self.discovered().await?;
        let (transaction, commands) = self.prepare(&batch, None)?;
        let _invalidate: Vec<_> =
            commands.iter().filter_map(|command| self.invalidate_after(command)).collect();
        let reply = self.execute(&transaction).await?;
        parse(batch, &transaction, &commands, reply)
    }

    /// An optimistic transaction. `prepare` reads the watched keys and returns the commands to run atomically. It is
    /// called again whenever a key has changed meanwhile, until the deadline.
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
        mut prepare: impl FnMut(Watch) -> F,
    ) -> Result<B::Output, E> {
        let request = Request::unchecked(Args::new("WATCH").args(keys))?;
        let (deadline, mut backoff) = (self.deadline(), Backoff::default());
        loop {
            let watch = self.start_watch(&request, deadline).await?;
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
        self.start_watch(&Request::unchecked(Args::new("WATCH").args(keys))?, self.deadline()).await
    }

    async fn start_watch(&self, request: &Request, deadline: Instant) -> Result<Watch, Error> {
        self.cluster.discover(deadline).await?;
        let request = &Request { repeatable: true, ..request.clone() };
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
                Next::Attempt(target, pause) => {
                    drop(lease);
                    self.cluster.pause(pause).await;
                    next = target;
                }
            }
        }
    }

    /// The transaction and its commands.
    fn prepare(&self, batch: &impl Batch, watched: Option<Slot>) -> Result<(Request, Vec<Request>), Error> {
        let commands = Requests::of(batch).into_iter().collect::<Result<Vec<_>, _>>()?;
        commands.iter().try_for_each(refuse_durability)?;
        let slot = self.common_slot(watched, &commands)?;
        Ok((Request::transaction(&commands, slot), commands))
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
        let request = command.request?.inline_script();
        if finished.load(Ordering::Relaxed) {
            return Err(already_finished());
        }
        refuse_durability(&request)?;
        client.common_slot(*slot, std::slice::from_ref(&request))?;
        let _invalidate = client.invalidate_after(&request);
        self.send(&request).await.and_then(command.parse)
    }

    /// Runs the commands atomically. Returns `None`, and runs nothing, if a watched key has changed or the watch was lost
    /// to a failover, a migration or a broken connection.
    ///
    /// # Errors
    /// The watch has been executed before, or the transaction fails as in [`Client::atomic`].
    pub async fn exec<B: Batch>(self, batch: B) -> Result<Option<B::Output>, Error> {
        let Inner { client, slot, lease, interrupted, finished, .. } = &*self.0;
        let (transaction, commands) = client.prepare(&batch, *slot)?;
        if finished.swap(true, Ordering::Relaxed) {
            return Err(already_finished());
        }
        if interrupted.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let _invalidate: Vec<_> =
            commands.iter().filter_map(|command| client.invalidate_after(command)).collect();
        match self.send(&transaction).await {
            Ok(reply) => {
                lease.mark_reusable();
                if reply == Frame::Null {
                    Ok(None)
                } else {
                    parse(batch, &transaction, &commands, reply).map(Some)
                }
            }
            Err(_) if interrupted.load(Ordering::Relaxed) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn send(&self, request: &Request) -> Result<Frame, Error> {
        let Inner { client, target, lease, interrupted, .. } = &*self.0;
        let (span, deadline) = (trace::command(client, request), client.deadline());
        span.node(&target.node);
        let mut exchange = span
            .instrument(client.call_fresh(target, lease, target.payload(request), request.writes, deadline))
            .await;
        let conflict = request.replies > 1 && exchange.last == Ok(Frame::Null);
        if request.writes && !conflict && !exchange.last.as_ref().is_err_and(|failure| failure.unsent) {
            client.state.writers.note(&target.node, lease);
            client.confirm(lease, &mut exchange, deadline).await;
        }
        let outcome: Outcome = outcome_of(request, target, exchange);
        let result = match client.next(request, &mut Course::default(), target, outcome.clone(), deadline) {
            Next::Finish(result) => result,
            Next::Attempt(..) => {
                interrupted.store(true, Ordering::Relaxed);
                conclude(request, &target.node, outcome)
            }
        };
        client.record(&span, &result);
        result
    }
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
fn parse<B: Batch>(
    batch: B,
    transaction: &Request,
    commands: &[Request],
    reply: Frame,
) -> Result<B::Output, Error> {
    let result = |(reply, command): (Frame, &Request)| match reply.as_error() {
        Some(text) => Err(Error::new(ErrorKind::Server(text.to_owned()), command.atomicity.effect_of(text))),
        None => Ok(reply),
    };
    Replies::parse(
        batch,
        elements(reply)?.into_iter().zip(commands).map(result).collect(),
        transaction.writes,
    )
}
