//! What an entry node asks other members for `CLIENT` and `INFO`, and their answers.
//!
//! The entry node has authorized, checked and counted the command, so a query needs no session and any member answers it,
//! also while it is paused or loading. A query has two replies: `OK`, which shows that the member is alive, and the answer.

use std::collections::HashSet;

use nuthatch_cluster::forwarding::control::Query;
use nuthatch_cluster::forwarding::replies::Scanner;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::client_filter::Filter;
use super::info::share;
use super::{Call, client};
use crate::clients::channel_state;
use crate::clients::tracking::invalidated_keys;
use crate::state::proxy::{ClientRequest, Kind, Request};
use crate::state::session::{Replies, Session};

/// Whether the caller sees the clients of all proxy ports.
pub(super) fn are_needed(call: &Call<'_>) -> bool {
    call.session.proxy.is_some()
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

/// `may_lock`: the thread has its execution guard.
pub(crate) fn answer(call: Call<'_>, query: Query<'_>, may_lock: bool, replies: &mut Vec<u8>) {
    let node = call.node;
    let reply = &mut ReplyWriter::new(replies, Protocol::Resp2);
    reply.ok();
    match query {
        Query::States => reply.bulk(&channel_state::encode(&node.clients)),
        Query::List { states, command } => select(&Call { args: command, ..call }, false, states, reply),
        Query::Kill { states, command } => select(&Call { args: command, ..call }, true, states, reply),
        Query::Close(clients) => {
            let mut ids: HashSet<_> = ids(clients).collect();
            ids.remove(&call.session.client.public_id());
            for channel in node.clients.channels(|from| ids.contains(&from.client)) {
                channel.kill();
            }
            reply.ok();
        }
        Query::Unblock(command) => client::unblock(Call { args: command, ..call }, reply),
        Query::Invalidate { target, mut pushes } => {
            let Some(target) = node.clients.get_proxied(target) else { return reply.integer(0) };
            target.set_invalidation_target();
            while let Ok(Some(len)) = Scanner::default().scan(pushes) {
                target.push_invalidation(invalidated_keys(&pushes[..len]).as_deref(), true);
                pushes = &pushes[len..];
            }
            reply.integer(1);
        }
        Query::Info { role, sections } => {
            share::write(&call, role == share::SHARD && may_lock, sections, reply)
        }
    }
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
