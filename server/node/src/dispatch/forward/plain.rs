//! The fast path of the proxy port: a short command on one key joins the round as the bytes that it came as.
//!
//! It is what [`super::must_wait`], the admit phase and [`super::add`] come to in the usual case. Any other case takes those.

use nuthatch_cluster::forwarding::entry::FIRST_SLOT;
use nuthatch_proto::command_table::{CommandSpec, Flags};
use nuthatch_proto::slot::Slot;

use super::target::writes;
use super::{Parts, has_capacity};
use crate::dispatch::command::Command;
use crate::dispatch::env::Env;
use crate::state::proxy::{Kind, Request};
use crate::state::session::{Replies, Session};
use crate::telemetry::counters;

/// The slot to which a non-blocking command on data goes, if it can take the fast path.
#[inline]
pub(in crate::dispatch) fn slot(env: &Env<'_>, session: &Session, command: Command<'_>) -> Option<Slot> {
    let round = &session.proxy.as_deref()?.round;
    let node = &env.thread.node;
    let is_admitted =
        session.auth.authenticated() && !session.client.is_restricted() && !node.effects.is_closed();
    let is_alone = session.multi.queue.is_none() && !session.caching;
    if !(command.spec.has_one_key() && is_admitted && !round.is_ordered && is_alone && has_capacity(round)) {
        return None;
    }
    Some(if node.is_sharded() { command.slot } else { FIRST_SLOT })
}

/// Adds such a command to the round. `position` is where its reply belongs.
#[inline]
pub(in crate::dispatch) fn add(
    session: &mut Session,
    spec: &CommandSpec,
    slot: Slot,
    encoding: &[u8],
    position: usize,
) {
    let Some(proxy) = session.proxy.as_deref_mut() else { return };
    let round = &mut proxy.round;
    let first = round.parts.all.len();
    let writes = writes(spec);
    Parts { round, caching: false }.add(slot, writes, 0, |round| round.parts.bytes.extend(encoding));
    if writes {
        round.expect_receipts(first, false);
    }
    round.needs_primary |= proxy.watch.is_some() || !spec.flags.contains(Flags::READONLY);
    let is_silent = session.replies != Replies::On;
    round.requests.push(Request { kind: Kind::Plain, parts: first..first + 1, position, is_silent });
    proxy.has_read_messages = false;
    session.last_command = counters::place(spec);
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::command_table::{Group, Handler, Routing, commands};

    #[test]
    fn every_command_on_one_key_goes_to_its_slot() {
        let on_one_key = |handler, has_one_key| matches!(handler, Handler::Data(_)) && has_one_key;
        let specs =
            Vec::from_iter(commands().iter().filter(|spec| on_one_key(spec.handler, spec.has_one_key())));
        assert!(specs.len() > 100);
        for spec in specs {
            assert!(spec.routing == Routing::Keys && spec.group != Group::Search, "{}", spec.name);
        }
    }
}
