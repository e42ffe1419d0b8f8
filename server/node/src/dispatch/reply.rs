//! Replies that cannot be sent as they are: those that are too large, and invitations to retry what has already written.

use nuthatch_budget::{Load, Share};
use nuthatch_proto::internal::command_table::{CommandSpec, Flags, Group, Handler, TransactionCommand};
use nuthatch_proto::resp::{Attachments, Mark, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::command::Command;
use super::env::Env;
use super::ledger::ELSEWHERE;
use super::thread::{EngineSide, REPLIES_MAX};
use crate::clients::{Limit, pushes};
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::memory_wait::Demand;
use crate::state::session::Session;
use crate::sys::headroom;
use crate::sys::memory::BUDGET;
use crate::telemetry::slot_usage::Cost;

/// A writer for one reply of at most `most` bytes.
#[inline]
pub(super) fn bounded<'r>(
    replies: &'r mut Vec<u8>,
    spec: &CommandSpec,
    protocol: Protocol,
    most: usize,
) -> ReplyWriter<'r> {
    let can_grow = match spec.handler {
        Handler::Data(_) => return for_data(replies, spec, protocol, most),
        Handler::Keyspace(_) if can_repeat(spec) => headroom::admit_reply,
        Handler::Transaction(TransactionCommand::Exec) | Handler::Script(_) | Handler::Keyspace(_) => {
            headroom::obtain
        }
        Handler::Transaction(_) | Handler::Node(_) | Handler::Container => {
            |bytes| headroom::can_allocate_working(bytes) || headroom::wait_briefly(bytes)
        }
    };
    let end = replies.len().saturating_add(most);
    ReplyWriter::new(replies, protocol).up_to(end).metered(can_grow)
}

/// The same for a command on keys.
#[inline]
pub(super) fn for_data<'r>(
    replies: &'r mut Vec<u8>,
    spec: &CommandSpec,
    protocol: Protocol,
    most: usize,
) -> ReplyWriter<'r> {
    let can_grow =
        if spec.flags.contains(Flags::READONLY) { headroom::admit_reply } else { headroom::obtain_to_finish };
    let end = replies.len().saturating_add(most);
    ReplyWriter::new(replies, protocol).up_to(end).metered(can_grow)
}

/// Whether a command may run again after it has begun its reply. A query has advanced its cursor by then.
fn can_repeat(spec: &CommandSpec) -> bool {
    matches!(spec.handler, Handler::Data(_) | Handler::Keyspace(_))
        && spec.flags.contains(Flags::READONLY)
        && spec.group != Group::Search
}

/// The longest reply of a read that has waited for so many bytes. A cache evicts no more than the share of reads for it.
pub(super) fn longest(spec: &CommandSpec, demand: Demand) -> usize {
    let Demand::Granted(bytes) = demand else { return usize::MAX };
    let read_max = BUDGET.share(Share::Read);
    let is_bounded = can_repeat(spec)
        && (BUDGET.share(Share::SmallRequests)..=read_max).contains(&bytes)
        && BUDGET.spare() < BUDGET.share(Share::Request) as u64;
    if is_bounded { read_max } else { usize::MAX }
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
    let lacked = if BUDGET.process_limit().is_some() { headroom::take_lacked() } else { 0 };
    if lacked > 0
        && flow == Flow::Done
        && let Some(bytes) = next_demand(session, command.spec, lacked, reply, begin)
    {
        session.wait.memory.set_demand(Demand::Asked(bytes));
        reply.rewind(begin);
        return session.retry(Condition::Memory);
    }
    let flow = if reply.is_cut() { refuse_reply(env, session, reply, begin, flow) } else { flow };
    if reply.has_attachments() {
        keep_attachments(&env.thread.node, side, command.slot, reply.take_attachments());
    }
    flow
}

/// The memory to wait for, if a command has failed for lack of it and has changed nothing.
#[cold]
fn next_demand(
    session: &Session,
    spec: &CommandSpec,
    lacked: usize,
    reply: &ReplyWriter<'_>,
    begin: Mark,
) -> Option<usize> {
    let read_max = BUDGET.share(Share::Read);
    let written = reply.since(begin);
    let may_repeat = if reply.is_cut() {
        can_repeat(spec) && written.len() <= read_max
    } else {
        written.starts_with(b"-OOM") && matches!(spec.handler, Handler::Data(_))
    };
    // The whole need is still unknown, so the demand grows with each attempt.
    let least = match session.wait.memory.demand() {
        // Replies of unknown size would each evict for an attempt beside the leader, so they wait for its place.
        Demand::None if reply.is_cut() && lacked > headroom::LARGE && BUDGET.has_load(Load::Led) => {
            lacked.max(BUDGET.share(Share::SmallRequests))
        }
        Demand::None | Demand::Asked(_) => lacked,
        // What exceeds the share is spare capacity, which `longest` leaves out.
        Demand::Granted(before)
            if reply.is_cut()
                && (before < read_max || !session.wait.memory.has_timed_out())
                && lacked <= read_max + read_max / 4 =>
        {
            lacked.max(before + before / 4).min(read_max)
        }
        Demand::Granted(before) => lacked.max(before + before / 4),
        Demand::Refused => return None,
    };
    (may_repeat && least <= BUDGET.share(Share::Estimate)).then(|| least.max(read_max.min(2 * least)))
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
