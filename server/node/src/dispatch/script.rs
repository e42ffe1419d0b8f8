//! EVAL and its kin: isolating a script, and running it on the thread that read it.
//!
//! A script reserves the slots that it uses ([`nuthatch_engine::Reservation`]), and commands on other slots go on. If its slots are
//! known in advance it reserves them all before it starts. Otherwise it takes the script lock and reserves each slot as it reaches it.
//! What it changes is logged, and shown to the clients that watch or wait, when it has ended.
//!
//! A script that outlasts its time slice, or has to wait for a slot, is suspended, and [resumed](super::resume) later.
//!
//! In cluster mode the keys that are declared decide where the script runs, and its commands may touch what is served here.

mod host;
mod prepare;
mod suspend;

use std::mem;

use nuthatch_acl::Dialect;
use nuthatch_engine::{Conflict, Refused};
use nuthatch_lua::{Invocation, Outcome};
use nuthatch_proto::command_table::ScriptCommand;
use nuthatch_proto::resp::{Args, ReplyWriter};

use self::host::Commands;
use self::prepare::{Prepared, load, prepare};
use super::batch::Batch;
use super::command::Command;
use super::env::Env;
use super::job::Work;
use super::reply::{forbid_retry, restart_if_short};
use super::route::{self, Unserved};
use super::runner::{Isolation, Runner};
use super::thread::Thread;
use super::{account, execute, nested, receipt, track};
use crate::clients::monitors::Sender;
use crate::state::deferral::{Blocker, Condition, Flow};
use crate::state::session::Session;
use crate::sys::headroom::OnShortage;
use crate::sys::workers::RELEASED;
use crate::sys::{allocator, headroom};
use crate::telemetry::slowlog::abridged;

impl Batch<'_> {
    /// Runs a script that is not part of a transaction.
    pub(super) fn run_script(
        &mut self,
        command: ScriptCommand,
        request: Command<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let (thread, Command { spec, args, .. }) = (self.env.thread, request);
        if thread.node.engine.is_draining() && !self.engine.sees_expired {
            return self.session.retry(Blocker::GlobalLock);
        }
        let mut runner = match thread.runners.take(&thread.node) {
            Ok(Some(runner)) => runner,
            Ok(None) => return self.session.retry(Blocker::Interpreters),
            Err(error) => {
                reply.error(&error);
                return Flow::Done;
            }
        };
        if prepare::has_state(&self.env, &runner, command, args) {
            if !runner.borrow_stateful(&thread.node.scripts) {
                thread.runners.put(runner, &thread.node);
                return self.session.retry(Blocker::StatefulInterpreter);
            }
            runner.use_stateful(true, &thread.node.scripts);
        }
        // For ACL LOG, should a command of the script be denied.
        self.session.last_command = spec.index();
        let mut together = Some(thread.tap.gather());
        let begin = reply.mark();
        receipt::begin(thread, self.session);
        let flow = if command == ScriptCommand::Load {
            self.run_isolated(&mut runner, command, args, reply)
        } else if self.engine.sees_expired {
            // The link to a primary has no task that could resume a script.
            runner.isolation = Isolation::GlobalLock { may_suspend: false };
            self.freeze_time();
            thread.memory.request().note_write();
            let run = || {
                let flow = self.run_isolated(&mut runner, command, args, reply);
                // Only the global lock protects its slots.
                together = None;
                thread.tap.log_writes();
                flow
            };
            thread
                .node
                .engine
                .alone(&thread.seat, run)
                .unwrap_or_else(|| self.session.retry(Conflict::SUSPENDED))
        } else {
            let flow = execute::serve(self, reply, |batch, reply| {
                batch.reserve_and_run(&mut runner, command, request, reply)
            });
            restart_if_short(thread, self.session, begin, flow, reply)
        };
        if flow == Flow::Suspended {
            // The job and the waiting connection each keep the arguments.
            thread.memory.reserve(2 * args.bytes(), OnShortage::Evict).unwrap_or_else(headroom::log_overrun);
            return self.suspend(runner, Work::script(spec, args, self.tally.started));
        }
        receipt::end(thread, self.session, reply, begin);
        drop(together);
        self.release(runner, flow)
    }

    fn reserve_and_run(
        &mut self,
        runner: &mut Runner,
        command: ScriptCommand,
        request: Command<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Flow, Unserved> {
        let asking = self.session.asking;
        if self.env.view.is_some() {
            route::slot_here(&self.env, self.session, request)?;
        }
        self.session.asking = false;
        let prepared = prepare(&self.env, self.session, self.engine, runner, command, request.args);
        let Ok(mut prepared) = prepared.map_err(|error| reply.error_bytes(&error)) else {
            return Ok(Flow::Done);
        };
        prepared.rules.asking = asking;
        let reserved = reserve(&self.env, self.session, runner, &prepared).map_err(Unserved::Conflict)?;
        if !reserved.map_err(|refused| Unserved::Shut(refused.slot))? {
            return Ok(self.session.retry(Condition::Unpaused));
        }
        // Only now, so that the scripts on a key see times in the order in which they run.
        self.freeze_time();
        nested::spare_keys(self.env.thread, runner.reservation.held(), request.spec, request.args);
        let flow = self.start(runner, prepared, request.args, reply);
        self.session.asking |= asking && self.env.thread.memory.must_restart();
        Ok(flow)
    }

    /// Ends the isolation of a script or transaction whose records are in the log.
    pub(super) fn release(&mut self, mut runner: Box<Runner>, flow: Flow) -> Flow {
        let (thread, node) = (self.env.thread, &self.env.thread.node);
        let was_wanted = node
            .engine
            .end_reservation(&mut self.engine.context(thread, self.env.now), &mut runner.reservation);
        thread.runners.put(runner, node);
        if was_wanted {
            RELEASED.notify_waiters();
        }
        if node.effects.is_closed() { Flow::Close } else { flow }
    }

    /// For a script that is isolated already.
    pub(super) fn run_isolated(
        &mut self,
        runner: &mut Runner,
        command: ScriptCommand,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        if runner.has_borrowed() {
            let scripts = &self.env.thread.node.scripts;
            runner.use_stateful(false, scripts);
            runner.use_stateful(prepare::has_state(&self.env, runner, command, args), scripts);
        }
        if command == ScriptCommand::Load {
            load(self.env.thread, &self.engine.settings, runner, args, reply);
            return Flow::Done;
        }
        match prepare(&self.env, self.session, self.engine, runner, command, args) {
            Ok(prepared) => self.start(runner, prepared, args, reply),
            Err(error) => {
                reply.error_bytes(&error);
                Flow::Done
            }
        }
    }

    fn start(
        &mut self,
        runner: &mut Runner,
        prepared: Prepared<'_>,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let monitors = &self.env.thread.node.monitors;
        if monitors.any() {
            monitors.show_early(args, account::occasion(self.session, Sender::Client));
        }
        runner.rules = prepared.rules;
        let is_function = prepared.invocation.script.source.is_function;
        runner.progress.set_function(is_function);
        runner.progress.begin(self.env.now);
        let keys = prepared.invocation.keys;
        let flow = self.interpret(runner, Some(prepared.invocation), reply);
        if is_function && flow == Flow::Suspended {
            runner.progress.describe(abridged(args, |_| false));
        }
        // Redis 7.0 tracks the keys that a reading script declares; later versions only those that it reads.
        if self.session.tracker.is_some()
            && runner.rules.has_read
            && self.engine.settings.acl.options.dialect == Dialect::Redis70
        {
            track::remember(&self.env.thread.node, self.session, keys.iter());
        }
        flow
    }

    /// Starts a script or resumes the one that is suspended, for one time slice.
    pub(super) fn interpret(
        &mut self,
        runner: &mut Runner,
        invocation: Option<Invocation<'_>>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let Thread { node, memory, tap, .. } = self.env.thread;
        let begin = reply.mark();
        // Other threads would evict keys for the script's garbage.
        let _growth = allocator::exempt_growth();
        let executing = mem::replace(&mut self.session.executing, true);
        let Runner { vm, reservation, progress, rules, isolation, .. } = runner;
        let mut host = Commands::new(self, reservation, progress, rules, *isolation);
        let outcome = match invocation {
            Some(invocation) => vm.run(invocation, &mut host, reply),
            None => vm.resume(&mut host, reply),
        };
        self.session.executing = executing;
        let Outcome::Done { counted } = outcome else {
            memory.begin_exemption();
            runner.account(&node.scripts);
            return Flow::Suspended;
        };
        if rules.has_effects {
            memory.reserve(tap.final_copies(), OnShortage::Evict).unwrap_or_else(headroom::log_overrun);
            forbid_retry(reply, begin);
        }
        self.tally.is_script_error = !rules.was_redirected && reply.outcome(begin).is_redirection();
        if node.scripts.running.is_stopped() {
            // It may have been cut short.
            node.effects.close();
        }
        progress.end();
        self.session.db = rules.db;
        self.tally.error_counted = counted && !memory.must_restart();
        runner.tidy(&node.scripts);
        Flow::Done
    }
}

/// Takes what the script needs before it starts. `false`: it needs all slots, and some are being handed over.
fn reserve(
    env: &Env<'_>,
    session: &Session,
    runner: &mut Runner,
    prepared: &Prepared<'_>,
) -> Result<Result<bool, Refused>, Conflict> {
    let Prepared { invocation: Invocation { script, keys, args }, rules } = prepared;
    let (node, reservation, source) = (&env.thread.node, &mut runner.reservation, &script.source);
    let Some(view) = env.view.as_ref().filter(|_| node.is_sharded()) else {
        return match source.uses_only_declared_keys {
            true => node.engine.reserve_keys(reservation, session.db, *keys).map(|open| open.map(|()| true)),
            false => node.engine.lock_scripts(reservation).map(|()| Ok(true)),
        };
    };
    let scans = !source.uses_only_declared_keys && source.may_run_keyspace_command(*args);
    if !source.uses_only_declared_keys && (rules.crosses || scans || node.engine.usable_databases() > 1) {
        node.engine.lock_scripts(reservation)?;
    }
    if scans && view.topology.migrations().iter().any(|migration| !migration.has_ended()) {
        // A handover that began after its first write would fail it halfway.
        node.engine.reserve_all(reservation)?;
    }
    let misses_slots = scans && node.pause.has_it_miss_slots(env.now);
    let open = node.engine.reserve_keys(reservation, session.db, keys.take(keys.len().min(1)))?;
    Ok(open.map(|()| !misses_slots))
}
