//! What an entry node asks other members for `CLIENT` and `INFO`, and their answers.
//!
//! The entry node has authorized, checked and counted the command, so a query needs no session and any member answers it,
//! also while it is paused or loading. A query has two replies: `OK`, which shows that the member is alive, and the answer.

use std::collections::HashSet;

use nuthatch_cluster::forwarding::replies::Scanner;
use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::client_filter::Filter;
use super::info::share;
use super::{Call, Flow, client};
use crate::clients::channel_state;
use crate::clients::tracking::invalidated_keys;
use crate::state::Node;
use crate::state::proxy::{ClientRequest, Kind, Request};
use crate::state::session::{Replies, Session};

/// The control message. One of the names below follows it. An ID is 8 bytes, big-endian.
pub(crate) const QUERY: &[u8] = b"query";

/// Answers with the records of [`channel_state`].
pub(crate) const STATES: &[u8] = b"states";
/// `STATES COMMAND...`: answers with the lines of this node's proxy port.
pub(crate) const LIST: &[u8] = b"list";
/// `STATES COMMAND...`: ends clients of this node's proxy port, and answers with their IDs. The caller has to end itself.
pub(crate) const KILL: &[u8] = b"kill";
/// `IDS`: ends the channels of those clients.
pub(crate) const CLOSE: &[u8] = b"close";
/// `COMMAND...`
pub(crate) const UNBLOCK: &[u8] = b"unblock";
/// `ID PUSHES`: passes invalidations to a client of this node's proxy port. Answers 1, or 0 if there is no such client.
pub(crate) const INVALIDATE: &[u8] = b"invalidate";
/// `ROLE [SECTION...]`: answers with this node's [`share`].
pub(crate) const INFO: &[u8] = b"info";

/// Whether all members understand queries.
pub(crate) fn are_enabled(node: &Node) -> bool {
    node.cluster.as_ref().is_some_and(|cluster| cluster.topology().version() >= ClusterVersion::V5)
}

/// Whether the caller sees the clients of all proxy ports.
pub(super) fn are_needed(call: &Call<'_>) -> bool {
    call.session.proxy.is_some() && are_enabled(call.node)
}

/// Leaves the rest of a command to the client's round, which inserts the reply here.
pub(super) fn defer(session: &mut Session, request: ClientRequest, reply: &ReplyWriter<'_>) {
    let Some(proxy) = &mut session.proxy else { return };
    proxy.round.needs_primary = true;
    proxy.round.requests.push(Request {
        kind: Kind::Clients(request),
        parts: 0..0,
        position: reply.written(),
        is_silent: matches!(session.replies, Replies::Off | Replies::SkipOne),
    });
}

/// `may_lock`: the thread has its execution guard. A malformed query closes the channel.
pub(crate) fn answer(call: Call<'_>, may_lock: bool, replies: &mut Vec<u8>) -> Flow {
    let Call { node, args, .. } = call;
    let reply = &mut ReplyWriter::new(replies, Protocol::Resp2);
    reply.ok();
    match (args.at(0), args.len()) {
        (STATES, 1) => reply.bulk(&channel_state::encode(&node.clients)),
        (name @ (LIST | KILL), 4..) => {
            select(&Call { args: args.skip(2), ..call }, name == KILL, args.at(1), reply)
        }
        (CLOSE, 2) => {
            let mut ids: HashSet<_> = ids(args.at(1)).collect();
            ids.remove(&call.session.client.public_id());
            node.clients
                .channels(|from| ids.contains(&from.client))
                .iter()
                .for_each(|channel| channel.kill());
            reply.ok();
        }
        (UNBLOCK, 4..) => client::unblock(Call { args: args.skip(1), ..call }, reply),
        (INVALIDATE, 3) => {
            let target = ids(args.at(1)).next().and_then(|id| node.clients.get_proxied(id));
            let mut pushes = args.at(2);
            while let Some(target) = &target
                && let Ok(Some(len)) = Scanner::default().scan(pushes)
            {
                target.push_invalidation(invalidated_keys(&pushes[..len]).as_deref(), true);
                pushes = &pushes[len..];
            }
            reply.integer(target.is_some().into());
        }
        (INFO, 2..) => share::write(&call, args.at(1) == share::SHARD && may_lock, args.skip(2), reply),
        _ => return Flow::Close,
    }
    Flow::Done
}

pub(crate) fn ids(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes)
}

fn select(call: &Call<'_>, kills: bool, states: &[u8], reply: &mut ReplyWriter<'_>) {
    let filter = if kills { Filter::of_kill(call) } else { Filter::of_list(call) };
    // It names a user or a database that this node does not have.
    let Ok(filter) = filter else { return reply.bulk(b"") };
    let states = channel_state::decode(states);
    let state = |id| states.get(&id).copied().unwrap_or_default();
    let mut clients = call.node.clients.all();
    clients.retain(|client| client.is_proxied() && filter.selects(client, state(client.id), call.now));
    if kills {
        let caller = call.session.client.public_id();
        clients.iter().filter(|client| client.id != caller).for_each(|client| client.kill());
        reply.bulk(&Vec::from_iter(clients.iter().flat_map(|client| client.id.to_be_bytes())));
    } else {
        client::write_lines(clients.iter().map(|one| client::describe_to(call, one, state(one.id))), reply);
    }
}
