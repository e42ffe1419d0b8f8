//! TIME, LOLWUT, PFSELFTEST and SHUTDOWN.
//!
//! What is asked of the server as a whole and touches no data. Nothing here waits; a shutdown is only announced here, and
//! carried out by `ending` and `node`.

use std::time::Duration;

use nuthatch_proto::REDIS_VERSION;
use nuthatch_proto::command_table::MODULES;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{Call, NOT_INTEGER, SYNTAX_ERROR};
use crate::ops::shutdown::{self, Abort, Wish};
use crate::state::Node;
use crate::state::deferral::{Flow, Rules};
use crate::sys::clock;

pub(super) fn monitor(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let client = &call.session.client;
    if call.session.executing {
        reply.error("ERR MONITOR isn't allowed for DENY BLOCKING client");
    } else if !client.is_monitor() {
        // Whoever is one already gets no reply, as in Redis.
        call.node.monitors.add(client);
        reply.ok();
    }
}

/// TIME outside a script or transaction. A primary shows the clock that EXAT goes by, and a replica its machine's.
pub(super) fn current_time(node: &Node, reply: &mut ReplyWriter<'_>) {
    let is_replica = node.engine.is_passive() || node.effects.feed.is_replica();
    let ahead = if is_replica { clock::wall_ahead() } else { node.effects.clock.offsets().total() };
    time(clock::since_epoch(), ahead, reply);
}

/// Answers TIME with a clock that is `ahead_ms` ahead of the steady one.
pub(crate) fn time(steady: Duration, ahead_ms: i64, reply: &mut ReplyWriter<'_>) {
    let ahead = Duration::from_millis(ahead_ms.unsigned_abs());
    let now = if ahead_ms < 0 { steady.saturating_sub(ahead) } else { steady + ahead };
    reply.array(2);
    reply.bulk_integer(i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    reply.bulk_integer(i64::from(now.subsec_micros()));
}

pub(super) fn pfselftest(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    match nuthatch_engine::hyperloglog_self_test(call.now.0) {
        Ok(()) => reply.ok(),
        Err(failure) => reply.error(&format!("ERR {failure}")),
    }
}

/// A nuthatch on its tree, head down.
pub(super) fn lolwut(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    // As in Redis, words that are not VERSION are passed over; here every version draws the same.
    if args.len() >= 3
        && args.at(1).eq_ignore_ascii_case(b"VERSION")
        && args.skip(2).iter().any(|number| parse_integer(number).is_none())
    {
        return reply.error(NOT_INTEGER);
    }
    let picture = format!(
        "  |  |\n  |  |   __\n  |  |__/ o>-   every seed\n  |  |   _/     in a place\n  |  |__/ ^     of its own\n  |  |  ^\n  \
         |  |\n\nRedis ver. {REDIS_VERSION}, Nuthatch ver. {}\n",
        env!("CARGO_PKG_VERSION")
    );
    reply.verbatim("txt", picture.as_bytes());
}

pub(super) fn shutdown(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let wish = match parse_shutdown(call.args) {
        Some(Some(wish)) => wish,
        Some(None) => {
            match shutdown::abort(call.node) {
                Abort::Done => reply.ok(),
                Abort::NotEnding => reply.error("ERR No shutdown in progress."),
                Abort::TooLate => reply.error("ERR The shutdown cannot be aborted any more."),
            }
            return Flow::Done;
        }
        None => {
            reply.error(SYNTAX_ERROR);
            return Flow::Done;
        }
    };
    if shutdown::is_unsafe(call.node, wish) {
        reply.error("ERR Errors trying to SHUTDOWN. This node is a primary with slots: fail over first, or omit SAFE.");
        return Flow::Done;
    }
    tracing::warn!("User requested shutdown...");
    if shutdown::takes_time(call.node, wish) {
        return call.session.finish(Rules::Work, async move |call| {
            super::persistence::shut_down(call.node, wish, call.reply).await
        });
    }
    call.node.stop();
    // As in Redis, the client sees the connection end, not a reply.
    Flow::Close
}

/// How the server is to end, or nothing for ABORT; none if the options make no sense.
fn parse_shutdown(args: Args<'_>) -> Option<Option<Wish>> {
    let (mut wish, mut abort, mut save, mut nosave) = (Wish::default(), false, false, false);
    let mut is_qualified = false;
    for option in args.skip(1).iter() {
        match option.to_ascii_uppercase().as_slice() {
            b"SAVE" => save = true,
            b"NOSAVE" => nosave = true,
            b"NOW" => wish.now = true,
            b"FORCE" => wish.force = true,
            b"SAFE" => wish.safe = true,
            // A primary in a cluster always hands over before it stops.
            b"FAILOVER" => is_qualified = true,
            b"ABORT" => abort = true,
            _ => return None,
        }
    }
    wish.save = (save || nosave).then_some(save);
    match abort {
        _ if save && nosave => None,
        true => (wish == Wish::default() && !is_qualified).then_some(None),
        false => Some(Some(wish)),
    }
}

/// Clients look here for JSON, Bloom filters and search.
pub(super) fn module_list(reply: &mut ReplyWriter<'_>) {
    reply.array(MODULES.len());
    for module in MODULES {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(module.name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(module.version.into());
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}
