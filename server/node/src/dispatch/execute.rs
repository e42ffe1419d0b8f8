//! The execute phase: hands a command to the engine or to `admin`.

use nuthatch_config::Settings;
use nuthatch_engine::{Conflict, Context, OnBusy, Report};
use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Group, KeyspaceCommand, NodeCommand, Traits, keys,
};
use nuthatch_proto::item::FLUSH_ITEMS;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, Mark, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::batch::Batch;
use super::command::Command;
use super::env::Env;
use super::receipt;
use super::reply::retry_for_memory;
use super::route::{self, Unserved};
use super::search;
use super::thread::{EngineSide, Thread};
use crate::admin::{self, Call, flush};
use crate::clients::monitors::Sender;
use crate::ops::indexes;
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::session::Session;
use crate::state::session::wait::Progress;

/// The commands after which a client depends on the age of a replica's data.
const BEFORE_READS: [NodeCommand; 5] = [
    NodeCommand::ReadOnly,
    NodeCommand::ClientStaleness,
    NodeCommand::ClientTracking,
    NodeCommand::Subscribe,
    NodeCommand::PSubscribe,
];

/// Has a replica ask for small batches. Commands on keys need not call it: `server/upkeep` sees their lookups.
fn note_replica_reader(env: &Env<'_>) {
    if let Some(view) = env.view.as_ref().filter(|_| env.is_replica) {
        view.replication.note_reader();
    }
}

/// Repeats an attempt to route and run a command until it runs, waits or is redirected.
#[inline]
pub(super) fn serve<'a>(
    batch: &mut Batch<'a>,
    reply: &mut ReplyWriter<'_>,
    mut attempt: impl FnMut(&mut Batch<'a>, &mut ReplyWriter<'_>) -> Result<Flow, Unserved>,
) -> Flow {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let flow = attempt(batch, reply)
            .map_or_else(|why| route::reroute(&mut batch.env, batch.session, why, attempts, reply), Some);
        if let Some(flow) = flow {
            return flow;
        }
    }
}

/// Routes and runs a command on keys.
#[inline]
pub(super) fn data(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    which: DataCommand,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    batch.debug_assert_admitted(command.spec);
    serve(batch, reply, |batch, reply| {
        route::keys_here(&batch.env, batch.session, command)?;
        let keep_expired = !batch.env.is_open && keeps_expired(&batch.env, command.spec);
        let begin = reply.mark();
        let end_receipt =
            |reply: &ReplyWriter<'_>| receipt::end(batch.env.thread, batch.session, reply, begin);
        let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
        if receipt::begin(batch.env.thread, batch.session) {
            cx.on_reply(&end_receipt);
        }
        cx.keep_expired = keep_expired;
        cx.set_on_busy(batch.env.on_busy);
        let ran = batch.env.thread.node.engine.execute(
            &mut cx,
            batch.session.db,
            which,
            command.args,
            command.slot,
            reply,
        );
        match ran {
            Ok(Outcome::Done | Outcome::Failed(_)) => Ok(Flow::Done),
            Ok(Outcome::Short(needed)) => {
                Ok(retry_for_memory(batch.env.thread, batch.session, needed, begin, reply))
            }
            Err(refused) => {
                receipt::cancel(batch.env.thread, batch.session);
                Err(Unserved::by_engine(refused, cx.take_conflict()))
            }
        }
    })
}

/// Routes and runs a command on whole databases.
pub(super) fn keyspace(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    which: KeyspaceCommand,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let Command { spec, args, .. } = command;
    note_replica_reader(&batch.env);
    if spec.group == Group::Search {
        if !batch.engine.sees_expired {
            return search::run_in_steps(batch, command, reply);
        }
        search::run_at_once(batch, command, Sender::Client, None, reply);
        return Flow::Done;
    }
    batch.debug_assert_admitted(spec);
    let begin = reply.mark();
    serve(batch, reply, |batch, reply| {
        if which == KeyspaceCommand::ClusterScan {
            route::cursor_here(&batch.env, batch.session, command)?;
        }
        if route::lacks_its_shard(&batch.env, batch.engine) {
            return Err(Redirect::ClusterDown.into());
        }
        if which == KeyspaceCommand::FlushDb && args.len() == 2 && args.at(1) == FLUSH_ITEMS.as_bytes() {
            return Ok(super::flush_items::step(batch, reply)?);
        }
        let report = batch.env.thread.node.engine.report(batch.env.on_busy);
        let is_atomic = match &batch.session.wait.progress {
            Some(Progress::Keys(keys)) => keys.moment.is_void(),
            _ => which == KeyspaceCommand::SwapDb || report.wants_moment(batch.session.db, which),
        };
        report.check().map_err(Unserved::Conflict)?;
        if which == KeyspaceCommand::Keys && !is_atomic {
            return Ok(super::keys::step(batch, args.at(1), reply));
        }
        if which == KeyspaceCommand::DbSize && !is_atomic {
            return Ok(super::keys::count(batch, reply));
        }
        batch.session.wait.progress.take_if(|progress| matches!(progress, Progress::Keys(_)));
        let flow = on_databases(&batch.env, batch.session, batch.engine, which, command, is_atomic, reply);
        Ok(if flow == Flow::Done && reply.outcome(begin) == Outcome::Done {
            after_keyspace(
                &batch.env.thread.node,
                batch.session,
                &batch.engine.settings,
                which,
                args,
                begin,
                reply,
            )
        } else {
            flow
        })
    })
}

/// Routes and runs a command of `admin`.
pub(super) fn node(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    which: NodeCommand,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let Command { spec, args, .. } = command;
    if BEFORE_READS.contains(&which) {
        note_replica_reader(&batch.env);
    }
    serve(batch, reply, |batch, reply| {
        if which == NodeCommand::Migrate {
            let first = keys(spec, args).ok().and_then(|mut keys| keys.next());
            let slot = first.map(|key| Slot::of_key(args.at(key)));
            slot.map_or(Ok(()), |slot| {
                route::keys_here(&batch.env, batch.session, Command { slot, ..command })
            })?;
        }
        if which == NodeCommand::ClientPosition {
            batch.log_writes();
        }
        let may_defer = spec.traits.contains(Traits::REPORT) && batch.session.proxy.is_none();
        let on_busy = if may_defer { batch.env.on_busy } else { OnBusy::Wait };
        let report = batch.env.thread.node.engine.report(on_busy);
        let begin = reply.mark();
        let flow = on_node(&batch.env, batch.session, which, args, &report, reply);
        report.check().inspect_err(|_| reply.rewind(begin)).map_err(Unserved::Conflict)?;
        if which == NodeCommand::ConfigSet {
            batch.engine.refresh(&batch.env.thread.node);
        }
        batch.env.refresh(batch.session, batch.engine);
        Ok(flow)
    })
}

pub(super) fn on_node(
    env: &Env<'_>,
    session: &mut Session,
    which: NodeCommand,
    args: Args<'_>,
    report: &Report<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let node = &*env.thread.node;
    // The command may tell other clients of these writes, or log records of its own.
    env.thread.tap.log_writes();
    if matches!(which, NodeCommand::Publish | NodeCommand::SPublish) {
        env.thread.tap.before_publish();
    }
    let flow = admin::run(which, Call { node, session, now: env.now, args, report }, reply);
    if which == NodeCommand::Publish && node.effects.feed.is_on() {
        env.thread.tap.publish(session.db, &args.iter().collect::<Vec<_>>());
    }
    if matches!(which, NodeCommand::ClusterCountKeysInSlot | NodeCommand::ClusterGetKeysInSlot) {
        node.effects.log_all_writes();
    }
    session.auth.refresh(&session.client);
    flow
}

/// A command on whole databases.
fn on_databases(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    command: KeyspaceCommand,
    Command { spec, args, .. }: Command<'_>,
    is_atomic: bool,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let (thread, db, now) = (env.thread, session.db, env.now);
    let (engine, keep_expired) = (&thread.node.engine, keeps_expired(env, spec));
    let run = |side: &mut EngineSide, on_busy, reply: &mut ReplyWriter<'_>| {
        let mut cx = side.context(thread, now);
        cx.keep_expired = keep_expired;
        cx.set_on_busy(on_busy);
        let outcome = run_on_databases(thread, &mut cx, db, command, args, reply);
        (cx.take_conflict(), outcome)
    };
    if !is_atomic {
        let (begin, dirty_reads) = (reply.mark(), engine.dirty_reads());
        if let (Some(conflict), _) = run(side, env.on_busy, reply) {
            reply.rewind(begin);
            return session.retry(conflict);
        }
        // Slots may have been shut while it went through them.
        if !spec.flags.contains(Flags::WRITE) && thread.node.pause.has_it_miss_slots(now) {
            reply.rewind(begin);
            return session.retry(Condition::Unpaused);
        }
        if engine.dirty_reads() == dirty_reads {
            return Flow::Done;
        }
        // It may have seen a part of what a script does.
        reply.rewind(begin);
    }
    let at_one_moment = || {
        // Slots may have been shut since it was last asked: what they hold is with their new owner.
        if thread.node.pause.has_it_miss_slots(now) {
            return session.retry(Condition::Unpaused);
        }
        let begin = reply.mark();
        let (_, Outcome::Short(needed)) = run(side, OnBusy::Wait, reply) else { return Flow::Done };
        retry_for_memory(thread, session, needed, begin, reply)
    };
    let flow = match spec.flags.contains(Flags::WRITE) {
        true => engine.alone(&thread.seat, at_one_moment),
        false => engine.alone_to_read(&thread.seat, at_one_moment),
    };
    // Otherwise somebody else is about to have everybody stand still, and may wait for this batch to end.
    flow.unwrap_or_else(|| session.retry(Conflict::SUSPENDED))
}

/// A standalone node's flush drops the search indexes in the same moment.
pub(super) fn run_on_databases(
    thread: &Thread,
    cx: &mut Context<'_>,
    db: usize,
    command: KeyspaceCommand,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Outcome {
    let node = &*thread.node;
    let flushed = flush::databases(command, db);
    let outcome = node.engine.execute_keyspace(cx, db, command, args, reply);
    let has_flushed = outcome == Outcome::Done && !flushed.is_empty();
    if has_flushed && !node.in_cluster() && indexes::exist_in(node, &flushed) {
        thread.tap.log_writes();
        indexes::clear(node, flushed);
    } else if cx.sees_expired && node.in_cluster() {
        indexes::import::note_flush(node, flushed);
    }
    outcome
}

/// Whether the answer that begins at `begin` waits until the memory of what was flushed is free.
fn after_keyspace(
    node: &Node,
    session: &Session,
    settings: &Settings,
    command: KeyspaceCommand,
    args: Args<'_>,
    begin: Mark,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    flush::note(command, node, &session.client);
    if !flush::waits(command, args, settings, &node.engine)
        && !flush::drops_cluster_indexes(command, node, session)
    {
        return Flow::Done;
    }
    reply.rewind(begin);
    flush::defer(session)
}

/// Whether the command only passes over keys whose time has come: while there is a pause, data stays as it is, and a
/// replica's until its primary says so.
#[inline]
pub(super) fn keeps_expired(env: &Env<'_>, spec: &CommandSpec) -> bool {
    (env.status.limited || env.thread.node.pause.is_on(env.now)) && !spec.flags.contains(Flags::WRITE)
}
