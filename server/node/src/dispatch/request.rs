//! The path of every command, whether a client, a transaction, a script or a primary sends it.
//!
//! | Phase | Decides |
//! | --- | --- |
//! | [`resolve`](super::resolve) | which command the words mean |
//! | [`authorize`] | whether the user may run it |
//! | [`admit`] | whether the state of the client and the node lets it run now |
//! | [`route`] | where it runs |
//! | [`execute`] | its reply |
//! | [`account`] | what statistics and monitors see |
//!
//! A phase ends the path early with a [`Refusal`], or with a [`Flow`] if the command waits or is queued.

use nuthatch_proto::internal::command_table::{CommandSpec, DataCommand};
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::refusal::Refusal;
use super::script::host::Caller;
use super::transaction::Scope;
use super::{Batch, account, admit, authorize, execute, reply, route};
use crate::admin::Flow;
use crate::clients::monitors::Sender;

/// A resolved request.
#[derive(Clone, Copy)]
pub(super) struct Command<'r> {
    pub(super) spec: &'static CommandSpec,
    pub(super) args: Args<'r>,
    /// The slot of its first key.
    pub(super) slot: Slot,
}

/// Where a command comes from, with the locks that it runs under.
pub(super) enum Origin<'s, 'e> {
    Client,
    /// The Redis primary that this node follows.
    Primary,
    /// EXEC. The command was admitted and routed when it was queued.
    Transaction(Scope<'s, 'e>),
    Script(Caller<'s>),
}

impl Origin<'_, '_> {
    /// Whether the command runs within another one. It cannot wait then, because others wait for its slots.
    pub(super) fn is_nested(&self) -> bool {
        matches!(self, Self::Transaction(_) | Self::Script(_))
    }

    pub(super) fn sender(&self) -> Sender {
        if let Self::Script(_) = self { Sender::Script } else { Sender::Client }
    }
}

/// Takes a resolved command through the other phases. The caller reports a refusal.
#[inline]
pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Flow, Refusal> {
    authorize::check(batch, command, origin)?;
    if let Some(flow) = admit::check(batch, command, origin)? {
        return Ok(flow);
    }
    if let Some(flow) = route::check(batch, command, origin, reply)? {
        return Ok(flow);
    }
    let (begin, nested) = (reply.mark(), origin.is_nested().then(|| account::Nested::begin(batch)));
    let flow = execute::run(batch, command, origin, reply);
    match nested {
        Some(nested) => nested.end(batch, command, origin.sender(), flow, reply.since(begin)),
        None => account::finish(batch, command, flow, reply.since(begin)),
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
    if admit::has_limits(batch)
        && let Err(refusal) = admit::check_limits(batch, command)
    {
        return refusal.send(batch, Some(command.spec), replies);
    }
    let mut reply =
        reply::bounded(replies, batch.session.protocol(), batch.replies_max).attaching(batch.may_attach());
    let begin = reply.mark();
    let flow = execute::data(batch, command, data, &mut reply);
    let flow = reply::complete(batch, command.slot, flow, begin, &mut reply);
    account::finish(batch, command, flow, reply.since(begin));
    flow
}
