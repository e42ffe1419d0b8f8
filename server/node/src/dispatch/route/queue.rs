//! Queues the commands between MULTI and EXEC.

use nuthatch_config::Settings;
use nuthatch_proto::command_table::{Flags, Handler, NodeCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::number::parse_integer;

use crate::clients::Limit;
use crate::dispatch::command::Command;
use crate::dispatch::env::Env;
use crate::dispatch::forward::split;
use crate::dispatch::refusal::Refusal;
use crate::state::deferral::Flow;
use crate::state::session::Session;
use crate::sys::headroom;
use crate::telemetry::counters;

/// Keeps a command for EXEC, or refuses it.
#[cold]
pub(super) fn enqueue(
    env: &Env<'_>,
    session: &mut Session,
    settings: &Settings,
    command: Command<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Flow, Refusal> {
    let Command { spec, args, .. } = command;
    if spec.flags.contains(Flags::NO_MULTI) {
        return Err(Refusal::NotInTransaction);
    }
    let slot = match super::slot_here(env, session, command) {
        Err(Redirect::CrossSlot) => Some(split::admit_to_queue(session, settings, command)?),
        slot => slot?,
    };
    session.last_command = counters::place(spec);
    let hopeless = session.multi.watching.as_ref().is_some_and(|watching| watching.is_touched());
    let Some(queue) = &mut session.multi.queue else { return Ok(Flow::Done) };
    if spec.handler == Handler::Node(NodeCommand::Select) {
        queue.db = parse_integer(args.at(1)).and_then(|db| db.try_into().ok()).or(queue.db);
    }
    // What will not run need not be kept.
    if !queue.spoilt && !hopeless {
        queue.push(spec, slot, args);
    }
    if !may_buffer(session, settings, session.multi.queued_bytes()) {
        return Ok(Flow::Close);
    }
    session.multi.show(&session.client);
    reply.simple("QUEUED");
    Ok(Flow::Done)
}

/// Whether the client may keep so many bytes of queued commands or watched keys. If not, it records why.
pub(in crate::dispatch) fn may_buffer(session: &Session, settings: &Settings, bytes: usize) -> bool {
    let limit = if bytes as u64 > settings.query_buffer_limit {
        Limit::QueryBuffer
    } else if !headroom::can_buffer(bytes) {
        // The list grows by doubling.
        Limit::ProcessMemory
    } else {
        return true;
    };
    session.client.note_exceeded(limit);
    false
}
