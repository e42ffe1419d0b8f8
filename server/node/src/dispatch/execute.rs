//! The execute phase: hands a command to the engine, to `admin`, or to the code for transactions and scripts.

use nuthatch_engine::internal::{execute, execute_in, execute_keyspace, wants_moment};
use nuthatch_engine::{Conflict, HeldBack, Transaction};
use nuthatch_proto::internal::command_table::{
    CommandSpec, DataCommand, Flags, Handler, KeyspaceCommand, NodeCommand, keys,
};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, Mark, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::admit::Status;
use super::refusal::Refusal;
use super::request::{Command, Origin};
use super::route::{self, Unserved};
use super::thread::EngineSide;
use super::transaction::Scope;
use super::{Batch, block, reply};
use crate::admin::{self, Call, Deferral, Flow, audit, flush};
use crate::clients::monitors::Sender;
use crate::sys::headroom;

const NO_MEMORY: &str = "OOM the script or transaction has used up the memory available to the server";

pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let (Command { spec, args, slot }, begin) = (command, reply.mark());
    let is_tracked = batch.session.tracker.is_some();
    if is_tracked {
        batch.track(spec, args);
    }
    let flow = match (&mut *origin, spec.handler) {
        (Origin::Client | Origin::Primary, _) => alone(batch, command, reply),
        (Origin::Transaction(Scope::Scripts(runner)), Handler::Script(script)) => {
            batch.run_isolated(runner, script, args, reply)
        }
        (Origin::Transaction(scope), _) => nested(batch, command, Sender::Client, scope.locks(), reply),
        (Origin::Script(caller), _) => {
            nested(batch, command, Sender::Script, (None, Some(caller.reservation.held())), reply)
        }
    };
    if is_tracked {
        batch.end_tracked(spec, flow);
    }
    audit::command(&batch.thread.node, batch.session, spec, args, flow, reply.since(begin));
    if origin.is_nested() { flow } else { reply::complete(batch, slot, flow, begin, reply) }
}

/// Runs a command that takes its own locks, and may wait.
fn alone(batch: &mut Batch<'_>, command: Command<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let (Command { spec, args, .. }, begin) = (command, reply.mark());
    batch.free &= matches!(spec.handler, Handler::Data(_));
    match spec.handler {
        Handler::Data(which) if spec.flags.contains(Flags::BLOCKING) => {
            block::run(batch, command, which, reply)
        }
        Handler::Data(which) => data(batch, command, which, reply),
        Handler::Keyspace(which) => route::serve(batch, reply, |batch, reply| {
            if which == KeyspaceCommand::ClusterScan {
                route::cursor_here(batch, command)?;
            }
            if route::lacks_its_shard(batch) {
                return Err(Redirect::ClusterDown.into());
            }
            let flow = keyspace(batch, which, spec, args, reply);
            Ok(if flow == Flow::Done { after_keyspace(batch, which, args, begin, reply) } else { flow })
        }),
        Handler::Node(which) => route::serve(batch, reply, |batch, reply| {
            if which == NodeCommand::Migrate {
                let first = keys(spec, args).ok().and_then(|mut keys| keys.next());
                let slot = first.map(|key| Slot::of_key(args.at(key)));
                slot.map_or(Ok(()), |slot| route::keys_here(batch, Command { slot, ..command }))?;
            }
            if which == NodeCommand::ClientPosition {
                batch.log_writes();
            }
            let flow = on_node(batch, which, args, reply);
            if which == NodeCommand::ConfigSet {
                batch.engine.refresh(&batch.thread.node);
            }
            refresh(batch);
            Ok(flow)
        }),
        Handler::Transaction(which) => batch.transact(which, command, reply),
        Handler::Script(which) => batch.run_script(which, command, reply),
        Handler::Container => Flow::Done,
    }
}

/// Runs a command under the locks of a transaction or a script.
fn nested(
    batch: &mut Batch<'_>,
    Command { spec, args, slot }: Command<'_>,
    sender: Sender,
    (transaction, held): (Option<&mut Transaction<'_>>, Option<&HeldBack>),
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let (node, db, begin) = (&*batch.thread.node, batch.session.db, reply.mark());
    let keep_expired = keeps_expired(batch, spec);
    let grows_data = spec.flags.contains(Flags::DENYOOM) && !batch.engine.sees_expired;
    match spec.handler {
        // The reply of EXEC is lost already; only its writes still matter.
        _ if reply.is_cut() && spec.flags.contains(Flags::READONLY) => {}
        // `maxmemory` is checked only before the first write.
        _ if grows_data && headroom::is_exhausted(batch.memory_needed(spec, args)) => reply.error(NO_MEMORY),
        Handler::Data(command) => {
            let mut cx = batch.engine.context(batch.thread, batch.now);
            cx.hold_back(held);
            cx.keep_expired = keep_expired;
            cx.for_script = sender == Sender::Script;
            match transaction {
                Some(transaction) => execute_in(transaction, &mut cx, db, command, args, reply),
                None => {
                    if execute(&node.engine, &mut cx, db, command, args, slot, reply).is_err() {
                        reply.error(&Redirect::TryAgain.to_string());
                    }
                }
            }
        }
        Handler::Keyspace(_) if route::lacks_its_shard(batch) => {
            reply.error(&route::error_text(batch, &Redirect::ClusterDown))
        }
        // Nothing waits here. What stays would be there again when the slots are served, here or elsewhere. EXEC has waited before it began.
        Handler::Keyspace(_) if sender == Sender::Script && batch.in_handover => {
            reply.error(&Redirect::TryAgain.to_string());
        }
        Handler::Keyspace(command) => {
            let mut cx = batch.engine.context(batch.thread, batch.now);
            cx.hold_back(held);
            cx.keep_expired = keep_expired;
            execute_keyspace(&node.engine, &mut cx, db, command, args, reply);
            if !reply.since(begin).starts_with(b"-") {
                flush::note(command, node, &batch.session.client);
            }
        }
        Handler::Node(NodeCommand::Time) => {
            admin::server::time(batch.engine.frozen_time, batch.engine.clock.total(), reply)
        }
        Handler::Node(command) => match on_node(batch, command, args, reply) {
            flow @ Flow::Defer(_) => answer_at_once(batch, flow, args, begin, reply),
            flow @ (Flow::Done | Flow::Close) => return flow,
        },
        // UNWATCH: EXEC has ended the watch already.
        Handler::Transaction(_) => reply.ok(),
        // Scripts run no scripts, and those of a transaction have been run elsewhere.
        Handler::Script(_) | Handler::Container => {}
    }
    Flow::Done
}

/// Routes and runs a command on keys.
#[inline]
pub(super) fn data(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    which: DataCommand,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    route::serve(batch, reply, |batch, reply| {
        route::keys_here(batch, command)?;
        let keep_expired = !batch.free && keeps_expired(batch, command.spec);
        let mut cx = batch.engine.context(batch.thread, batch.now);
        cx.keep_expired = keep_expired;
        let ran = execute(
            &batch.thread.node.engine,
            &mut cx,
            batch.session.db,
            which,
            command.args,
            command.slot,
            reply,
        );
        ran.map(|()| Flow::Done).map_err(|refused| Unserved::by_engine(refused, cx.take_conflict()))
    })
}

fn on_node(batch: &mut Batch<'_>, which: NodeCommand, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let node = &*batch.thread.node;
    // The command may tell other clients of these writes, or log records of its own.
    batch.thread.tap.log_writes();
    let flow = admin::run(which, Call { node, session: batch.session, now: batch.now, args }, reply);
    if which == NodeCommand::Publish && node.effects.feed.is_on() {
        batch.thread.tap.publish(batch.session.db, &args.iter().collect::<Vec<_>>());
    }
    if matches!(which, NodeCommand::ClusterCountKeysInSlot | NodeCommand::ClusterGetKeysInSlot) {
        node.effects.log_all_writes();
    }
    batch.session.refresh_login();
    flow
}

/// Reads again what a command of the node may have changed.
pub(super) fn refresh(batch: &mut Batch<'_>) {
    let node = &*batch.thread.node;
    batch.engine.no_touch = batch.session.no_touch;
    if !batch.engine.sees_expired {
        batch.status = Status::of(node, batch.view.as_deref(), &batch.engine.settings, batch.session);
    }
    if batch.status.insync {
        batch.engine.ledger.raise(node.effects.log.end());
    }
}

/// A command on whole databases.
fn keyspace(
    batch: &mut Batch<'_>,
    command: KeyspaceCommand,
    spec: &CommandSpec,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let (thread, db, now) = (batch.thread, batch.session.db, batch.now);
    let (engine, keep_expired) = (&thread.node.engine, keeps_expired(batch, spec));
    let run = |side: &mut EngineSide, reply: &mut ReplyWriter<'_>| {
        let mut cx = side.context(thread, now);
        cx.keep_expired = keep_expired;
        execute_keyspace(engine, &mut cx, db, command, args, reply);
    };
    if command != KeyspaceCommand::SwapDb && !wants_moment(engine, db, command) {
        let (begin, dirty_reads) = (reply.mark(), engine.dirty_reads());
        run(batch.engine, reply);
        // Slots may have been shut while it went through them.
        if !spec.flags.contains(Flags::WRITE) && thread.node.pause.has_it_miss_slots(now) {
            reply.rewind(begin);
            return Flow::Defer(Deferral::Paused);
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
            return Flow::Defer(Deferral::Paused);
        }
        run(batch.engine, reply);
        Flow::Done
    };
    let flow = match spec.flags.contains(Flags::WRITE) {
        true => engine.alone(&thread.seat, at_one_moment),
        false => engine.alone_to_read(&thread.seat, at_one_moment),
    };
    // Otherwise somebody else is about to have everybody stand still, and may wait for this batch to end.
    flow.unwrap_or(Flow::Defer(Deferral::Conflict(Conflict::SUSPENDED)))
}

/// Whether the answer that begins at `begin` waits until the memory of what was flushed is free.
fn after_keyspace(
    batch: &Batch<'_>,
    command: KeyspaceCommand,
    args: Args<'_>,
    begin: Mark,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    if reply.since(begin).starts_with(b"-") {
        return Flow::Done;
    }
    flush::note(command, &batch.thread.node, &batch.session.client);
    if !flush::waits(command, args, &batch.engine.settings, &batch.thread.node.engine) {
        return Flow::Done;
    }
    reply.rewind(begin);
    Flow::Defer(Deferral::Flush)
}

/// Whether the command only passes over keys whose time has come: while there is a pause, data stays as it is, and a
/// replica's until its primary says so.
#[inline]
fn keeps_expired(batch: &Batch<'_>, spec: &CommandSpec) -> bool {
    (batch.status.limited || batch.thread.node.pause.is_on(batch.now)) && !spec.flags.contains(Flags::WRITE)
}

/// Answers a command that would wait if it ran alone.
#[cold]
fn answer_at_once(batch: &Batch<'_>, flow: Flow, args: Args<'_>, begin: Mark, reply: &mut ReplyWriter<'_>) {
    if flow == Flow::Defer(Deferral::DebugSleep) {
        // All stand still for this transaction: a sleep within it is one of the whole server, as in Redis.
        admin::debug::sleep_here(args, reply);
    } else if flow == Flow::Defer(Deferral::Purge) {
        reply.ok();
    } else if flow == Flow::Defer(Deferral::Wait) {
        // In a transaction WAIT says how many replicas there are now.
        reply.count(admin::wait::ready(&batch.thread.node, &batch.session.client));
    } else if flow == Flow::Defer(Deferral::WaitAof) {
        admin::wait::synced_now(&batch.thread.node, &batch.session.client, reply);
    } else {
        // Nothing waits while the others do.
        reply.rewind(begin);
        reply.error(&Refusal::NotInTransaction.to_string());
    }
}
