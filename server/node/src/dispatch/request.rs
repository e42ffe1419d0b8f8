//! The path of every command, whether a client, a transaction, a script or a primary sends it.
//!
//! | Phase | Decides |
//! | --- | --- |
//! | [`resolve`](super::resolve) | which command the words mean |
//! | [`authorize`] | whether the user may run it |
//! | [`admit`] | whether the state of the client and the node lets it run now |
//! | [`route`] | where it runs |
//! | [`execute`] | its reply |
//! | [`account`](super::account) | what statistics and monitors see |
//!
//! A phase ends the path early with a [`Refusal`], or with a [`Flow`] if the command waits or is queued.

use std::time::Duration;

use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::resp::{Mark, ReplyWriter};

use super::batch::Batch;
use super::command::{Command, Origin};
use super::refusal::{Objection, Refusal};
use super::thread::Thread;
use super::{admit, authorize, execute, reply, route, track};
use crate::admin::audit;
use crate::clients::monitors::Sender;
use crate::state::deferral::{Condition, Flow};
use crate::sys::clock;

/// Takes a resolved command through the other phases. The caller reports a refusal.
///
/// The caller also supplies the execute phase, because transactions and scripts come back here for their own commands.
#[inline]
pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
    execute: impl FnOnce(&mut Batch<'_>, &mut Origin<'_, '_>, &mut ReplyWriter<'_>) -> Flow,
) -> Result<Flow, Refusal> {
    authorize::check(&batch.env, batch.session, &batch.engine.settings, command, origin)?;
    if let Some(flow) = admit::check(&batch.env, batch.session, batch.engine, command, origin)
        .map_err(|objection| route::redirect_or_refuse(&batch.env, batch.session, command, objection))?
    {
        return Ok(flow);
    }
    if let Some(flow) =
        route::check(&mut batch.env, batch.session, &batch.engine.settings, command, origin, reply)?
    {
        return Ok(flow);
    }
    let Command { spec, args, .. } = command;
    let begin = reply.mark();
    let nested = origin.is_nested().then(|| Nested::at(batch.env.thread, clock::since_epoch()));
    let is_tracked = batch.session.tracker.is_some();
    if is_tracked {
        track::before_command(batch.env.thread, batch.session, spec, args);
    }
    let mut flow = execute(batch, origin, reply);
    if is_tracked {
        track::after_command(batch.env.thread, batch.session, spec, flow);
    }
    audit::command(&batch.env.thread.node, batch.session, spec, args, flow, reply.outcome(begin));
    if let Some(nested) = nested {
        nested.end(batch, command, origin.sender(), flow, reply, begin);
    } else {
        flow = reply::complete(&batch.env, batch.session, batch.engine, command, flow, begin, reply);
        batch.account().finish(command, flow, reply, begin);
    }
    Ok(flow)
}

/// What [`run`] comes to for a client's short, authorized, non-blocking command on keys while [`admit::is_open`] holds.
#[inline]
pub(super) fn run_fast(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    data: DataCommand,
    replies: &mut Vec<u8>,
) -> Flow {
    if admit::has_limits(&batch.env, &batch.engine.settings) {
        if admit::memory::must_wait(&batch.env, batch.session, batch.engine, command) {
            return batch.session.retry(Condition::Memory);
        }
        if let Err(refusal) = admit::check_limits(&batch.env, batch.session, batch.engine, command) {
            let refusal =
                route::redirect_or_refuse(&batch.env, batch.session, command, Objection::Local(refusal));
            return batch.refuse(refusal, Some(command.spec), command.args, replies);
        }
    }
    let mut reply = reply::for_data(
        batch.env.thread,
        replies,
        command.spec,
        batch.session.protocol(),
        batch.env.replies_max,
    )
    .attaching(batch.may_attach());
    let begin = reply.mark();
    let flow = execute::data(batch, command, data, &mut reply);
    let flow = reply::complete(&batch.env, batch.session, batch.engine, command, flow, begin, &mut reply);
    batch.account().finish(command, flow, &reply, begin);
    flow
}

/// The start of a command that is timed by itself.
pub(super) struct Nested {
    started: Duration,
    effects: u64,
}

impl Nested {
    #[inline]
    pub(super) fn at(thread: &Thread, started: Duration) -> Self {
        Self { started, effects: thread.counters.effects() }
    }

    /// Counts the command, unless it is a script that is suspended.
    pub(super) fn end(
        self,
        batch: &mut Batch<'_>,
        command: Command<'_>,
        sender: Sender,
        flow: Flow,
        reply: &ReplyWriter<'_>,
        begin: Mark,
    ) {
        if flow.is_deferred() {
            return;
        }
        batch.account().nested(command, self.started, sender, flow, reply, begin);
        let changed = batch.env.thread.counters.effects() != self.effects;
        batch.engine.ledger.enter_within(
            &batch.session.client,
            command.spec,
            command.args,
            reply.outcome(begin),
            changed,
        );
    }
}
