//! Replies that cannot be sent as they are: those that are too large, and invitations to retry what has already written.

use nuthatch_proto::internal::command_table::{CommandSpec, Flags, Group, Handler};
use nuthatch_proto::resp::{Attachments, Mark, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::command::Command;
use super::env::Env;
use super::ledger::ELSEWHERE;
use super::thread::{EngineSide, REPLIES_MAX};
use crate::admin::{Deferral, Flow};
use crate::clients::{Limit, pushes};
use crate::state::Node;
use crate::state::session::Session;
use crate::sys::{headroom, memory};
use crate::telemetry::slot_usage::Cost;

/// A writer for one reply of at most `most` bytes.
#[inline]
pub(super) fn bounded(replies: &mut Vec<u8>, protocol: Protocol, most: usize) -> ReplyWriter<'_> {
    let end = replies.len().saturating_add(most);
    ReplyWriter::new(replies, protocol).up_to(end).fallible(memory::admit_working)
}

/// Turns an error after which clients repeat the request into a plain one.
pub(super) fn forbid_retry(reply: &mut ReplyWriter<'_>, begin: Mark) {
    if let [b'-', error @ ..] = reply.since(begin)
        && let Some(cause) = ELSEWHERE.iter().find_map(|code| error.strip_prefix(*code))
    {
        // Some clients search the whole text for the code, so it is left out.
        let error =
            [b"ERR Failed in a script or transaction that writes; its writes stay applied: ", cause].concat();
        reply.rewind(begin);
        reply.error_bytes(&error);
    }
}

/// Ends the reply of a client's command.
#[inline]
pub(super) fn complete(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    command: Command<'_>,
    flow: Flow,
    begin: Mark,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    if headroom::take_pending() && flow == Flow::Done && can_run_again(session, command.spec, reply, begin) {
        reply.rewind(begin);
        return Flow::Defer(Deferral::Memory);
    }
    let flow = if reply.is_cut() { refuse_reply(env, session, reply, begin, flow) } else { flow };
    if reply.has_attachments() {
        keep_attachments(&env.thread.node, side, command.slot, reply.take_attachments());
    }
    flow
}

/// Whether a command lacked the memory that the node is now freeing, and has changed nothing.
#[cold]
fn can_run_again(session: &Session, spec: &CommandSpec, reply: &ReplyWriter<'_>, begin: Mark) -> bool {
    let has_failed = if reply.is_cut() {
        spec.flags.contains(Flags::READONLY)
    } else {
        reply.since(begin).starts_with(b"-OOM")
    };
    let is_query = spec.group == Group::Search && spec.flags.contains(Flags::READONLY) && !reply.is_cut();
    has_failed && (is_query || matches!(spec.handler, Handler::Data(_))) && session.may_wait_for_memory()
}

/// Drops a reply that was cut. A client that is over a configured limit is disconnected; any other gets an error.
#[cold]
fn refuse_reply(
    env: &Env<'_>,
    session: &Session,
    reply: &mut ReplyWriter<'_>,
    begin: Mark,
    flow: Flow,
) -> Flow {
    let is_configured = (env.replies_max as u64) < pushes::BYTES_MAX;
    let disconnects = is_configured && reply.len_since(begin) > env.replies_max;
    reply.refuse(begin);
    if session.proxy.as_ref().is_some_and(|proxy| proxy.round.is_about_clients()) {
        // Those replies belong inside the one that was dropped.
        session.client.disconnect(Limit::OutputBuffer);
    }
    if disconnects {
        session.client.note_exceeded(Limit::OutputBuffer);
        reply.rewind(begin);
        return Flow::Close;
    }
    flow
}

/// Charges long replies to the client before the batch ends, and with it their exemption from `maxmemory`.
#[inline]
pub(super) fn charge(session: &Session, replies: &mut Vec<u8>) {
    replies.shrink_to(2 * REPLIES_MAX);
    if replies.len() > REPLIES_MAX {
        session.client.set_pending_output(replies.len());
    }
}

/// Keeps the attachments of a reply that is complete.
#[cold]
fn keep_attachments(node: &Node, side: &mut EngineSide, slot: Slot, attachments: Attachments) {
    if let Some(cluster) = node.cluster.as_ref().filter(|_| side.settings.slot_stats) {
        cluster.replication().usage.add(slot, Cost::BytesOut, attachments.bytes() as u64);
    }
    attachments.into_iter().for_each(|one| side.attachments.push(one));
}
