//! CLIENT PAUSE and UNPAUSE, and which commands a pause applies to.
//!
//! The pauses themselves are kept in `clients/pause`.

use std::time::Duration;

use nuthatch_lua::{ScriptFlags, Scripts};
use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Group, Handler, NodeCommand, TransactionCommand, keys, lookup,
};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;
use tokio::time::timeout;

use super::resolve::resolve;
use super::{Call, SYNTAX_ERROR};
use crate::clients::pause::{Concern, Pause, Waiting};
use crate::state::session::Session;
use crate::sys::clock;

/// What a pause asks of a command that is on its own. A script that declares that it writes nothing is taken at its word, to
/// which it is held.
fn concern(spec: &CommandSpec, args: Args<'_>, scripts: &Scripts) -> Concern {
    let may = spec.flags.contains(Flags::WRITE) || spec.flags.contains(Flags::MAY_REPLICATE);
    let declared = scripts.declared_flags(spec.handler, args);
    match spec.handler {
        _ if may && !declared.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES)) => Concern::Writes,
        Handler::Data(_)
        | Handler::Keyspace(_)
        | Handler::Script(_)
        | Handler::Transaction(TransactionCommand::Watch) => Concern::Data,
        Handler::Node(_) | Handler::Transaction(_) | Handler::Container => Concern::Other,
    }
}

/// Waits until the command is not held back any more.
pub(crate) async fn wait(pause: &Pause, scripts: &Scripts, session: &Session, args: Args<'_>) {
    // The subcommand, if it is one: that is what was held back.
    let spec = resolve(args.get(0).and_then(lookup), args).ok();
    let _counted = Waiting::new(pause, &session.client);
    loop {
        // Listening begins before the look, so that an end between the two is heard.
        let ended = pause.ended.notified();
        let now = clock::now();
        if !spec.is_some_and(|spec| is_held(pause, now, (spec, args), session, scripts)) {
            return;
        }
        let left = Duration::from_millis(pause.until().saturating_sub(now.0));
        // Over by time or by word: either way there is another look.
        let _ = timeout(left, ended).await;
    }
}

/// Whether a command has to wait.
#[cold]
pub(crate) fn is_held(
    pause: &Pause,
    now: Timestamp,
    (spec, args): (&CommandSpec, Args<'_>),
    session: &Session,
    scripts: &Scripts,
) -> bool {
    let concern = concerned(spec, args, session, scripts);
    if pause.holds(now, concern)
        || (pause.awaits_reattachment(now) && needs_all_clients(spec, concern, session))
    {
        return true;
    }
    let outlasts = session.wait.search().is_some_and(|search| search.outlasts_migrations());
    if concern == Concern::Other || outlasts || !pause.has_paused_slots() {
        return false;
    }
    let queued =
        session.multi.queue.iter().filter(|_| spec.handler == Handler::Transaction(TransactionCommand::Exec));
    let mut queued = queued.flat_map(|queue| queue.requests());
    // A script cannot wait once it runs, so one that will need all slots waits before it starts.
    let waits = |(spec, args): (&CommandSpec, Args<'_>)| {
        touches(pause, spec, args, concern)
            || (scripts.names_keyspace_command(spec.handler, args) && pause.holds_slot(None))
    };
    waits((spec, args)) || queued.any(waits)
}

/// Whether the result depends on who is subscribed or blocked.
fn needs_all_clients(spec: &CommandSpec, concern: Concern, session: &Session) -> bool {
    let is_about_clients =
        spec.group == Group::PubSub || spec.handler == Handler::Node(NodeCommand::ClientUnblock);
    session.wait.resumption.as_ref().is_none_or(|resumption| resumption.rank.is_none())
        && (concern == Concern::Writes || (is_about_clients && session.client.forwarded.is_some()))
}

/// Whether a command is about slots that are about to change hands.
fn touches(pause: &Pause, spec: &CommandSpec, args: Args<'_>, concern: Concern) -> bool {
    let first = keys(spec, args).ok().and_then(|mut keys| keys.next());
    match first.and_then(|index| args.get(index)) {
        Some(key) => pause.holds_for(Some(Slot::of_key(key)), concern),
        // It may write keys that it does not declare, faster than they move.
        None if matches!(spec.handler, Handler::Script(_)) => concern == Concern::Writes && pause.brakes(),
        // It is about all keys, these among them.
        None => matches!(spec.handler, Handler::Keyspace(_)) && pause.holds_slot(None),
    }
}

/// What a pause asks of a command; EXEC counts as what it would run.
pub(crate) fn concerned(spec: &CommandSpec, args: Args<'_>, session: &Session, scripts: &Scripts) -> Concern {
    // Outside a transaction, it grants no lease during a pause.
    if spec.handler == Handler::Data(DataCommand::McRead) {
        return Concern::Data;
    }
    let exec = spec.handler == Handler::Transaction(TransactionCommand::Exec);
    let queued = session.multi.queue.iter().filter(|_| exec).flat_map(|queue| queue.requests());
    let queued = queued.map(|(spec, args)| concern(spec, args, scripts));
    queued.chain([concern(spec, args, scripts)]).max().unwrap_or(Concern::Other)
}

pub(super) fn pause(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    let Some(length) = parse_integer(call.args.at(2)) else {
        return reply.error("ERR timeout is not an integer or out of range");
    };
    let Ok(length) = u64::try_from(length) else { return reply.error("ERR timeout is negative") };
    let all = match (call.args.len(), call.args.get(3)) {
        (3, _) => true,
        (4, Some(mode)) if mode.eq_ignore_ascii_case(b"ALL") => true,
        (4, Some(mode)) if mode.eq_ignore_ascii_case(b"WRITE") => false,
        (4, _) => return reply.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        (_, _) => return reply.error(SYNTAX_ERROR),
    };
    let Some(until) = call.now.0.checked_add(length).filter(|&until| i64::try_from(until).is_ok()) else {
        return reply.error("ERR timeout is out of range");
    };
    call.node.pause.start(until, all, call.now);
    reply.ok();
}

pub(super) fn unpause(call: Call<'_>, reply: &mut ReplyWriter<'_>) {
    call.node.pause.end();
    reply.ok();
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::{MigrationId, SlotRange};

    use nuthatch_proto::resp::args::OwnedArgs;

    use super::*;
    use crate::clients::pause::Leaving;

    #[test]
    fn a_look_at_keys_is_one_at_data() {
        let ask = |line: &str| {
            let args: OwnedArgs = line.split(' ').collect();
            let spec = lookup(args.as_args().at(0)).expect("a command");
            concern(spec, args.as_args(), &Scripts::default())
        };
        let concerns = ["WATCH a", "GET a", "SET a 1", "UNWATCH", "MULTI"].map(ask);
        assert_eq!(concerns, [Concern::Data, Concern::Data, Concern::Writes, Concern::Other, Concern::Other]);
    }

    /// Its writes outran every migration.
    #[test]
    fn a_script_that_declares_no_keys_waits_with_the_writers() {
        let pause = Pause::default();
        let waits = |line: &str, concern| {
            let args: nuthatch_proto::resp::args::OwnedArgs = line.split(' ').collect();
            touches(&pause, lookup(b"eval").expect("a command"), args.as_args(), concern)
        };
        pause.hold_ranges(Leaving::Behind(MigrationId(1)), vec![SlotRange::single(Slot::of_key(b"a"))]);
        assert!(waits("EVAL x 0", Concern::Writes) && waits("EVAL x 1 a", Concern::Writes));
        assert!(!waits("EVAL x 0", Concern::Data) && !waits("EVAL x 1 b", Concern::Writes));
    }
}
