//! Runs a command of a transaction or a script.
//!
//! Under a slot's lock the command asks for memory as it would alone, and fails if that is not free. Other clients wait for this request,
//! so it cannot be deferred. Instead its thread unlocks the slots, which stay reserved, frees the memory and runs the command again.

use nuthatch_budget::Shortage;
use nuthatch_engine::{HeldBack, KeysInUse, OnBusy};
use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Group, Handler, KeyspaceCommand, NodeCommand, keys,
};
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::admit::memory::memory_needed;
use super::batch::Batch;
use super::command::{Command, Origin, Scope};
use super::execute::{keeps_expired, on_node, run_on_databases};
use super::refusal::Refusal;
use super::reply::under_locks;
use super::thread::Thread;
use super::{eviction, route, search};
use crate::admin::{self, flush};
use crate::clients::monitors::Sender;
use crate::state::deferral::Flow;
use crate::state::queue::Queued;
use crate::sys::headroom::{self, LARGE, OnShortage};
use crate::sys::memory::BUDGET;

pub(super) const NO_MEMORY: &str =
    "OOM the script or transaction has used up the memory available to the server";

const EFFECTS: Flags = Flags::WRITE.union(Flags::MAY_REPLICATE);

/// The reply of a write that has not announced a longer one.
const SHORT_WRITE_REPLY: usize = 4096;

/// [`Flow::Retry`] means that the whole request has to [run again](super::meter::Meter::restart_cause).
pub(super) fn run(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
) -> Flow {
    let Command { spec, args, .. } = command;
    batch.debug_assert_admitted(spec);
    let thread = batch.env.thread;
    if let (_, Some(held)) = origin.locks() {
        spare_keys(thread, held, spec, args);
    }
    // The reply of EXEC is lost already; only its writes still matter.
    if reply.is_cut() && spec.flags.contains(Flags::READONLY) {
        return Flow::Done;
    }
    let memory = &*thread.memory;
    let is_admitted = !memory.must_restart() && prepare(batch, command, origin, reply);
    if !is_admitted {
        if memory.must_restart() {
            return Flow::Retry;
        }
        reply.error(NO_MEMORY);
        return Flow::Done;
    }
    let is_repeatable = spec.is_repeatable() || spec.handler == Handler::Keyspace(KeyspaceCommand::FtSearch);
    let spares_listed = origin.sender() == Sender::Script && lists_keys(spec);
    let begin = reply.mark();
    let mut asked = 0;
    let mut is_last = false;
    let flow = loop {
        if spares_listed {
            thread.listed.replace(Some(KeysInUse::default()));
        }
        let outer = reply.replace_purpose(under_locks(is_repeatable));
        let (flow, outcome) = attempt(batch, command, origin, reply);
        reply.replace_purpose(outer);
        let listed = if spares_listed { thread.listed.take() } else { None };
        let shortage = match outcome {
            Outcome::Short(needed) => Some(needed),
            Outcome::Done | Outcome::Failed(_) => reply.shortage(begin).filter(|_| is_repeatable),
        };
        let Some(needed) = shortage.filter(|_| !is_last && BUDGET.process_limit().is_some()) else {
            // The script never sees what an earlier attempt has listed.
            if let Some(listed) = listed {
                thread.in_use.borrow_mut().merge(listed);
            }
            break flow;
        };
        drop(listed);
        reply.rewind(begin);
        // An attempt stops at its first shortage, so the whole need is unknown. Growing steps keep the attempts few.
        let least = LARGE.max(asked + asked / 4);
        asked = needed.saturating_sub(memory.growth()).max(least);
        is_last = obtain(thread, origin, asked).is_err();
        if memory.must_restart() {
            return Flow::Retry;
        }
    };
    let may_have_effects = origin.sender() == Sender::Client || spec.flags.intersects(EFFECTS);
    if !is_repeatable && may_have_effects {
        memory.request().note_write();
    }
    flow
}

/// Obtains what a command needs and does not ask for itself. Small allocations add up. Returns false if the command is refused.
#[inline]
fn prepare(
    batch: &Batch<'_>,
    Command { spec, args, .. }: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &ReplyWriter<'_>,
) -> bool {
    let thread = batch.env.thread;
    if batch.engine.sees_expired {
        thread.memory.request().note_write();
        if args.bytes() >= LARGE || headroom::must_pause_applying() {
            unlock(thread, origin);
            headroom::pause_applying();
            headroom::reserve_for_primary(args.bytes()).unwrap_or_else(headroom::log_overrun);
        }
        return true;
    }
    if spec.flags.contains(Flags::READONLY) && spec.group != Group::Search {
        return true;
    }
    let mut bytes = memory_needed(&thread.node, spec, args);
    if BUDGET.process_limit().is_some() {
        bytes += thread.tap.growth_for(args.bytes()) + reply.growth_for(SHORT_WRITE_REPLY + args.bytes());
        BUDGET.measure_if_due();
        if headroom::available() < LARGE + bytes {
            bytes += 2 * LARGE;
        }
    }
    let is_obtained = obtain(thread, origin, bytes).is_ok() && !headroom::is_system_exhausted();
    is_obtained || !eviction::adds_data(&thread.node, batch.session.db, spec, args)
}

/// Has so many bytes promised to the thread, which evicts for them if it must.
#[inline]
pub(super) fn obtain(thread: &Thread, origin: &mut Origin<'_, '_>, bytes: usize) -> Result<(), Shortage> {
    if origin.locks().0.is_some() && headroom::reserve(bytes, OnShortage::Fail).is_err() {
        unlock(thread, origin);
    }
    thread.memory.reserve(bytes, OnShortage::Evict)
}

#[cold]
fn unlock(thread: &Thread, origin: &mut Origin<'_, '_>) {
    if let Origin::Transaction(Scope::Locks(locks, commands)) = origin
        && let Some(held) = locks.exchange_for_reservation(thread)
    {
        spare_queue(thread, held, commands);
    }
}

fn attempt(
    batch: &mut Batch<'_>,
    Command { spec, args, slot }: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
) -> (Flow, Outcome) {
    let sender = origin.sender();
    let (transaction, held) = origin.locks();
    let (node, db, begin) = (&*batch.env.thread.node, batch.session.db, reply.mark());
    let keep_expired = keeps_expired(&batch.env, spec);
    match spec.handler {
        Handler::Data(command) => {
            let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
            cx.hold_back(held);
            cx.keep_expired = keep_expired;
            cx.for_script = sender == Sender::Script;
            let ran = match transaction {
                Some(transaction) => Ok(transaction.run(&mut cx, db, command, args, reply)),
                None => node.engine.execute(&mut cx, db, command, args, slot, reply),
            };
            match ran {
                Ok(outcome) => return (Flow::Done, outcome),
                Err(_) => reply.error(&Redirect::TryAgain.to_string()),
            }
        }
        Handler::Keyspace(_) if route::lacks_its_shard(&batch.env, batch.engine) => {
            reply.error(&route::error_text(&batch.env.thread.node, batch.session, &Redirect::ClusterDown))
        }
        // Nothing waits here. What stays would be there again when the slots are served, here or elsewhere. EXEC has waited before it began.
        Handler::Keyspace(_) if sender == Sender::Script && batch.env.in_handover => {
            reply.error(&Redirect::TryAgain.to_string());
        }
        Handler::Keyspace(_) if spec.group == Group::Search => {
            return (
                Flow::Done,
                search::run_at_once(batch, Command { spec, args, slot }, sender, held, reply),
            );
        }
        Handler::Keyspace(command) => {
            let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
            cx.hold_back(held);
            cx.keep_expired = keep_expired;
            let outcome = run_on_databases(batch.env.thread, &mut cx, db, command, args, reply);
            if outcome == Outcome::Done {
                flush::note(command, node, &batch.session.client);
            }
            return (Flow::Done, outcome);
        }
        Handler::Node(NodeCommand::Time) => {
            let time = if sender == Sender::Script { batch.script_time() } else { batch.engine.frozen_time };
            admin::server::time(time, batch.engine.clock.total(), reply)
        }
        Handler::Node(command) => {
            match on_node(&batch.env, batch.session, command, args, &node.engine.report(OnBusy::Wait), reply)
            {
                Flow::Done if command == NodeCommand::ConfigSet => batch.engine.refresh_settings(node),
                // Other clients wait for this request, so it must not wait itself.
                Flow::Retry | Flow::Pending | Flow::Suspended => {
                    batch.session.wait.take_deferral();
                    reply.rewind(begin);
                    reply.error(&Refusal::NotInTransaction.to_string());
                }
                flow @ (Flow::Done | Flow::Close) => return (flow, reply.outcome(begin)),
            }
        }
        // UNWATCH: EXEC has ended the watch already.
        Handler::Transaction(_) => reply.ok(),
        // Scripts run no scripts, and those of a transaction have been run elsewhere.
        Handler::Script(_) | Handler::Container => {}
    }
    (Flow::Done, reply.outcome(begin))
}

/// Keeps eviction from the keys of all commands of a transaction.
pub(super) fn spare_queue(thread: &Thread, held: &HeldBack, commands: &[Queued]) {
    for queued in commands {
        spare_keys(thread, held, queued.spec, queued.args.as_args());
    }
}

/// Keeps eviction from the keys of a command whose slots are not locked.
#[inline]
pub(super) fn spare_keys(thread: &Thread, held: &HeldBack, spec: &CommandSpec, args: Args<'_>) {
    let in_use = &mut *thread.in_use.borrow_mut();
    in_use.set_holder(held);
    if BUDGET.process_limit().is_none() || uses_unnamed_keys(spec, args) {
        return in_use.add_all();
    }
    for key in keys(spec, args).into_iter().flatten() {
        in_use.add(&thread.node.engine, args.at(key));
    }
}

/// Whether a command's writes depend on keys that it does not name.
fn uses_unnamed_keys(spec: &CommandSpec, args: Args<'_>) -> bool {
    if spec.handler == Handler::Data(DataCommand::Sort) {
        return args.iter().any(|word| word.contains(&b'*'))
            && args.iter().any(|word| word.eq_ignore_ascii_case(b"STORE"));
    }
    spec.handler == Handler::Keyspace(KeyspaceCommand::SwapDb) || spec.flags.contains(Flags::ADMIN)
}

fn lists_keys(spec: &CommandSpec) -> bool {
    matches!(spec.handler, Handler::Keyspace(_) | Handler::Node(NodeCommand::ClusterGetKeysInSlot))
}
