//! Commands that may have to wait for an element.
//!
//! They run as any command on keys does. If there is nothing to take, the connection is blocked: the engine knows it as
//! one that waits, the registry of clients shows it as such, and what the client has sent behind the command waits too.
//! How the wait ends is the connection's business (`net/connection/blocked`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use nuthatch_cluster::forwarding::annotation::Annotation;
use nuthatch_engine::Attempt;
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::args::OwnedArgs;

use super::batch::Batch;
use super::command::Command;
use super::reply::retry_for_memory;
use super::route::{self, Unserved};
use super::{execute, receipt};
use crate::clients::registration_cost;
use crate::state::blocked::{Blocked, Letterbox};
use crate::state::deferral::{Deferral, Flow, Link};
use crate::state::session::wait::Progress;
use crate::sys::clock;

/// Routes and runs a command that may have to wait.
#[cold]
pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    which: DataCommand,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let Command { spec, args, slot } = command;
    batch.debug_assert_admitted(spec);
    let began = clock::monotonic();
    let resolved = batch.session.wait.resumption.as_ref().and_then(|resumption| resumption.resolve(args));
    let args = resolved.as_ref().map_or(args, OwnedArgs::as_args);
    let rank = batch.session.wait.resumption.as_ref().and_then(|resumption| resumption.rank);
    execute::serve(batch, reply, |batch, reply| {
        route::keys_here(&batch.env, batch.session, command)?;
        let (session, engine) = (&mut *batch.session, &batch.env.thread.node.engine);
        let replication = batch.env.view.as_ref().map(|view| Arc::clone(&view.replication));
        let letterbox = Arc::new(Letterbox::new(
            Arc::clone(&session.client),
            replication,
            batch.env.status.insync,
            rank,
            &session.forwarded.stamped,
        ));
        let stake = batch.engine.ledger.basis();
        let begin = reply.mark();
        let end_receipt = |reply: &ReplyWriter<'_>| receipt::end(batch.env.thread, session, reply, begin);
        let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
        cx.set_on_busy(batch.env.on_busy);
        if receipt::begin(batch.env.thread, session) {
            cx.on_reply(&end_receipt);
        }
        let attempt = engine
            .execute_or_wait(&mut cx, session.db, (which, args, slot), letterbox.clone(), reply)
            .inspect_err(|_| receipt::cancel(batch.env.thread, session))
            .map_err(|refused| Unserved::by_engine(refused, cx.take_conflict()))?;
        drop(cx);
        let wait = match attempt {
            Attempt::Waiting(wait) => wait,
            Attempt::Answered(Outcome::Done | Outcome::Failed(_)) => return Ok(Flow::Done),
            Attempt::Answered(Outcome::Short(needed)) => {
                return Ok(retry_for_memory(batch.env.thread, session, needed, begin, reply));
            }
        };
        session.client.set_awaited_keys(registration_cost(args.len(), args.bytes()));
        if let Some(login) = session.auth.login() {
            letterbox.set_request(login, session.db, spec, args);
        }
        session.client.has_timeout.store(wait.deadline().is_some(), Relaxed);
        session.client.set_blocked(Some(Arc::clone(wait.waiter())));
        let took = u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let blocked = Blocked { wait, letterbox, took, stake, since: began, waited: session.wait.waited() };
        session.wait.progress = Some(Progress::Blocked(Box::new(blocked)));
        session.wait.resumption = None;
        if rank.is_some() && session.client.forwarded.is_some() {
            session.client.push_with(|out, _| Annotation::Resumed.encode(out));
        }
        Ok(session.defer(Deferral::TakeOver(Link::Blocked)))
    })
}
