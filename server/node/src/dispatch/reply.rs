//! Replies that cannot be sent as they are: those that are too large, and invitations to retry what has already written.

use nuthatch_budget::Shortage;
use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, TransactionCommand};
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::outcome::{ErrorKind, Outcome};
use nuthatch_proto::resp::{Attachments, Mark, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::command::Command;
use super::env::Env;
use super::thread::{EngineSide, REPLIES_MAX, Thread};
use crate::clients::{Limit, pushes};
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::session::Session;
use crate::sys::clock;
use crate::telemetry::slot_usage::Cost;

/// A writer for one reply of at most `most` bytes.
#[inline]
pub(super) fn bounded<'r>(
    thread: &'r Thread,
    replies: &'r mut Vec<u8>,
    spec: &CommandSpec,
    protocol: Protocol,
    most: usize,
) -> ReplyWriter<'r> {
    let purpose = match spec.handler {
        Handler::Data(_) => return for_data(thread, replies, spec, protocol, most),
        Handler::Keyspace(_) if spec.is_repeatable() => Purpose::ReadReply,
        Handler::Transaction(TransactionCommand::Exec) | Handler::Script(_) | Handler::Keyspace(_) => {
            Purpose::AtomicReply
        }
        Handler::Transaction(_) | Handler::Node(_) | Handler::Container => Purpose::NodeReply,
    };
    let end = replies.len().saturating_add(most);
    ReplyWriter::new(replies, protocol).up_to(end).metered(thread, purpose)
}

/// The same for a command on keys.
#[inline]
pub(super) fn for_data<'r>(
    thread: &'r Thread,
    replies: &'r mut Vec<u8>,
    spec: &CommandSpec,
    protocol: Protocol,
    most: usize,
) -> ReplyWriter<'r> {
    let end = replies.len().saturating_add(most);
    ReplyWriter::new(replies, protocol)
        .up_to(end)
        .metered(thread, under_locks(spec.flags.contains(Flags::READONLY)))
}

/// How a reply grows under a slot's lock, where the thread must not block.
#[inline]
pub(super) fn under_locks(is_repeatable: bool) -> Purpose {
    if is_repeatable { Purpose::ReadReply } else { Purpose::WriteReply }
}

/// Turns an error after which clients repeat the request into a plain one.
pub(super) fn forbid_retry(reply: &mut ReplyWriter<'_>, begin: Mark) {
    if reply.outcome(begin) == Outcome::Failed(ErrorKind::Redirect)
        && let Some(cause) = reply.last_error().splitn(2, |&byte| byte == b' ').nth(1)
    {
        // Some clients search the whole text for the code, so it is left out.
        let error =
            [b"ERR Failed in a script or transaction that writes; its writes stay applied: ", cause].concat();
        reply.rewind(begin);
        reply.error_bytes(&error);
    }
}

/// Ends the reply of a client's command.
#[inline(always)]
pub(super) fn complete(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    command: Command<'_>,
    flow: Flow,
    begin: Mark,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let mut flow = flow;
    if reply.is_cut() {
        if flow == Flow::Done
            && command.spec.is_repeatable()
            && let Some(needed) = reply.shortage(begin)
            && retry_for_memory(env.thread, session, needed, begin, reply) == Flow::Retry
        {
            return Flow::Retry;
        }
        flow = refuse_reply(env, session, reply, begin, flow);
    }
    if reply.has_attachments() {
        keep_attachments(&env.thread.node, side, command.slot, reply.take_attachments());
    }
    flow
}

/// A command has failed for lack of memory, and changed nothing. Takes its reply back if it can wait and run again.
#[cold]
pub(super) fn retry_for_memory(
    thread: &Thread,
    session: &Session,
    needed: usize,
    begin: Mark,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let cut_reply = reply.is_cut().then(|| reply.whole_len(begin));
    if !thread.memory.request().plan_retry(Shortage { needed }, cut_reply, clock::since_epoch()) {
        return Flow::Done;
    }
    reply.rewind(begin);
    session.retry(Condition::Memory)
}

/// Does that for a script or transaction that was refused memory before its first write.
#[inline]
pub(super) fn restart_if_short(
    thread: &Thread,
    session: &Session,
    begin: Mark,
    flow: Flow,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    if flow == Flow::Done
        && let Some(shortage) = thread.memory.restart_cause()
    {
        retry_for_memory(thread, session, shortage.needed, begin, reply)
    } else {
        flow
    }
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
