//! EVAL and its kin: finding a script, isolating it, and running it on the thread that read it.
//!
//! A script reserves the slots that it uses ([`nuthatch_engine::Reservation`]), and commands on other slots go on. If its slots are
//! known in advance it reserves them all before it starts. Otherwise it takes the script lock and reserves each slot as it reaches it.
//! What it changes is logged, and shown to the clients that watch or wait, when it has ended.
//!
//! A script that outlasts its time slice, or has to wait for a slot, is [`suspended`].
//!
//! In cluster mode the keys that are declared decide where the script runs, and its commands may touch what is served here.

pub(super) mod host;
pub(super) mod runner;
pub(crate) mod suspended;

use std::mem;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_acl::Dialect;
use nuthatch_config::Settings;
use nuthatch_engine::{Conflict, Refused, Turn};
use nuthatch_lua::{Digest, Invocation, Outcome, Retention, Script, ScriptFlags, Source};
use nuthatch_proto::internal::command_table::ScriptCommand;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use self::host::{Commands, Rules};
use self::runner::{Isolation, Runner};
use self::suspended::Work;
use super::refusal::Refusal;
use super::reply::forbid_retry;
use super::request::Command;
use super::route::{self, Unserved};
use super::thread::Thread;
use super::{Batch, account, admit, eviction};
use crate::admin::{Deferral, Flow, NOT_INTEGER};
use crate::clients::monitors::Sender;
use crate::ops::libraries;
use crate::state::role::MASTER_DOWN;
use crate::sys::{allocator, clock};
use crate::telemetry::slowlog::abridged;

/// How often a thread that waits for its turn looks whether a script is in the way.
const LOOK_EVERY: Duration = Duration::from_millis(5);

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The flow of a command whose script is suspended.
pub(super) const SUSPENDED: Flow = Flow::Defer(Deferral::Script);

/// Waits for a turn; none if a script takes so long that clients are to be told.
#[cold]
pub(super) fn wait_for_turn<'a>(thread: &'a Thread, settings: &Settings) -> Option<Turn<'a>> {
    loop {
        if let Some(turn) = thread.seat.turn_within(LOOK_EVERY) {
            return Some(turn);
        }
        if thread.node.scripts.running.is_busy(clock::now(), settings.busy_reply_threshold) {
            return None;
        }
    }
}

/// A script that is ready to run.
struct Prepared<'a> {
    invocation: Invocation<'a>,
    rules: Rules,
}

impl Batch<'_> {
    /// Runs a script that is not part of a transaction.
    pub(super) fn run_script(
        &mut self,
        command: ScriptCommand,
        request: Command<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let (thread, Command { spec, args, .. }) = (self.thread, request);
        if thread.node.engine.is_draining() && !self.engine.sees_expired {
            return Flow::Defer(Deferral::Draining);
        }
        let mut runner = match thread.runners.take(&thread.node) {
            Ok(Some(runner)) => runner,
            Ok(None) => return Flow::Defer(Deferral::Interpreter),
            Err(error) => {
                reply.error(&error);
                return Flow::Done;
            }
        };
        let mut together = Some(thread.tap.gather());
        let flow = if command == ScriptCommand::Load {
            self.run_isolated(&mut runner, command, args, reply)
        } else if self.engine.sees_expired {
            // The link to a primary has no task that could resume a script.
            runner.isolation = Isolation::GlobalLock { may_suspend: false };
            self.freeze_time();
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
                .unwrap_or(Flow::Defer(Deferral::Conflict(Conflict::SUSPENDED)))
        } else {
            route::serve(self, reply, |batch, reply| {
                batch.reserve_and_run(&mut runner, command, request, reply)
            })
        };
        if flow == SUSPENDED {
            return self.suspend(runner, Work::script(spec, args, self.started));
        }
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
        if self.view.is_some() {
            route::slot_here(self, request)?;
        }
        self.session.asking = false;
        let prepared = self.prepare(runner, command, request.args);
        let Ok(mut prepared) = prepared.map_err(|error| reply.error_bytes(&error)) else {
            return Ok(Flow::Done);
        };
        prepared.rules.asking = asking;
        let reserved = self.reserve(runner, &prepared).map_err(Unserved::Conflict)?;
        if !reserved.map_err(|refused| Unserved::Shut(refused.slot))? {
            return Ok(Flow::Defer(Deferral::Paused));
        }
        // Only now, so that the scripts on a key see times in the order in which they run.
        self.freeze_time();
        Ok(self.start(runner, prepared, request.args, reply))
    }

    /// Takes what the script needs before it starts. `false`: it needs all slots, and some are being handed over.
    fn reserve(
        &self,
        runner: &mut Runner,
        prepared: &Prepared<'_>,
    ) -> Result<Result<bool, Refused>, Conflict> {
        let Prepared { invocation: Invocation { script, keys, args }, rules } = prepared;
        let (node, reservation, source) = (&self.thread.node, &mut runner.reservation, &script.source);
        let Some(view) = self.view.as_ref().filter(|_| node.is_sharded()) else {
            return match source.uses_only_declared_keys {
                true => node
                    .engine
                    .reserve_keys(reservation, self.session.db, *keys)
                    .map(|open| open.map(|()| true)),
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
        let misses_slots = scans && node.pause.has_it_miss_slots(self.now);
        let open = node.engine.reserve_keys(reservation, self.session.db, keys.take(keys.len().min(1)))?;
        Ok(open.map(|()| !misses_slots))
    }

    /// Ends the isolation of a script or transaction whose records are in the log.
    pub(super) fn release(&mut self, mut runner: Box<Runner>, flow: Flow) -> Flow {
        let (thread, node) = (self.thread, &self.thread.node);
        let was_wanted =
            node.engine.end_reservation(&mut self.engine.context(thread, self.now), &mut runner.reservation);
        thread.runners.put(runner, node);
        if was_wanted {
            node.released.notify_waiters();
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
        if command == ScriptCommand::Load {
            self.load(runner, args, reply);
            return Flow::Done;
        }
        match self.prepare(runner, command, args) {
            Ok(prepared) => self.start(runner, prepared, args, reply),
            Err(error) => {
                reply.error_bytes(&error);
                Flow::Done
            }
        }
    }

    /// SCRIPT LOAD.
    fn load(&self, runner: &mut Runner, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
        runner.limit_heap(&self.engine.settings);
        match self.script_with_text(runner, args.at(2), Retention::Pinned) {
            Ok(script) => reply.bulk(script.source.digest.to_string().as_bytes()),
            Err(error) => reply.error_bytes(&error),
        }
    }

    fn script_with_text(
        &self,
        runner: &mut Runner,
        text: &[u8],
        retention: Retention,
    ) -> Result<Rc<Script>, Vec<u8>> {
        let scripts = &self.thread.node.scripts;
        if let Some(script) = runner.vm.find_text(text, scripts) {
            if retention == Retention::Pinned {
                scripts.keep(Arc::clone(&script.source), retention);
            }
            return Ok(script);
        }
        let digest = Digest::of(text);
        let source = scripts.get(digest).map_or_else(|| Source::new(digest, text).map(Arc::new), Ok)?;
        runner.compile(source, scripts, retention)
    }

    fn script_with_digest(&self, runner: &mut Runner, digest: Digest) -> Result<Rc<Script>, Vec<u8>> {
        let scripts = &self.thread.node.scripts;
        match runner.vm.find(digest, scripts) {
            Some(script) => Ok(script),
            None => runner.compile(scripts.get(digest).ok_or(NO_SCRIPT)?, scripts, Retention::Evictable),
        }
    }

    fn function(&self, runner: &mut Runner, name: &[u8]) -> Result<Rc<Script>, Vec<u8>> {
        let node = &self.thread.node;
        if let Some(view) = &self.view {
            libraries::refresh_for(node, &view.topology);
        }
        runner
            .vm
            .find_function(name, &node.scripts.functions)
            .map_or_else(|| runner.load_function(name, &node.scripts), Ok)
    }

    /// Finds and compiles the script, and sees whether it may run; an error is the reply.
    fn prepare<'r>(
        &mut self,
        runner: &mut Runner,
        command: ScriptCommand,
        args: Args<'r>,
    ) -> Result<Prepared<'r>, Vec<u8>> {
        runner.limit_heap(&self.engine.settings);
        // An old Redis primary sends EVALSHA for every text that it has sent once.
        let retention = if self.engine.sees_expired { Retention::Pinned } else { Retention::Evictable };
        let (count, script) = match command {
            ScriptCommand::EvalSha | ScriptCommand::EvalShaRo => {
                let digest = Digest::parse(args.at(1)).ok_or(NO_SCRIPT)?;
                (count_keys(args, NOT_INTEGER)?, self.script_with_digest(runner, digest)?)
            }
            ScriptCommand::Eval | ScriptCommand::EvalRo | ScriptCommand::Load => {
                (count_keys(args, NOT_INTEGER)?, self.script_with_text(runner, args.at(1), retention)?)
            }
            ScriptCommand::FCall | ScriptCommand::FCallRo => {
                let function = self.function(runner, args.at(1))?;
                (count_keys(args, "ERR Bad number of keys provided")?, function)
            }
        };
        // It evicts nothing while it runs: one that begins with enough memory has enough.
        let full = eviction::make_room(self, self.session.db, args).err();
        let (flags, read_only) = (
            script.source.flags,
            matches!(command, ScriptCommand::EvalRo | ScriptCommand::EvalShaRo | ScriptCommand::FCallRo),
        );
        if self.status.limited
            && admit::is_stale(self)
            && !flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_STALE))
        {
            return Err(MASTER_DOWN.into());
        }
        if let Some(flags) = flags {
            if flags.contains(ScriptFlags::NO_CLUSTER) && self.thread.node.is_sharded() {
                return Err(b"ERR Can not run script on cluster, 'no-cluster' flag is set.".to_vec());
            }
            if read_only && !flags.contains(ScriptFlags::NO_WRITES) {
                return Err(b"ERR Can not execute a script with write flag using *_ro command.".to_vec());
            }
            if !flags.contains(ScriptFlags::NO_WRITES) && !self.engine.sees_expired {
                // A script may read on a replica without the flag, and a function may not.
                if self.status.limited && script.source.is_function {
                    admit::check_script_role(self)?;
                }
                admit::check_durability(self)?;
            }
            let spares = flags.intersects(ScriptFlags::ALLOW_OOM.union(ScriptFlags::NO_WRITES));
            if !spares && let Some(full) = full {
                return Err(Refusal::from(full).into());
            }
        }
        let (keys, args) = (args.skip(3).take(count), args.skip(3 + count));
        let rules = Rules {
            read_only: read_only || flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES)),
            crosses: flags.is_none_or(|flags| flags.contains(ScriptFlags::ALLOW_CROSS_SLOT_KEYS)),
            full,
            allows_oom: flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_OOM)),
            slot: self.view.as_ref().and(keys.get(0)).map(Slot::of_key),
            asking: self.session.asking,
            db: self.session.db,
            ..Rules::default()
        };
        Ok(Prepared { invocation: Invocation { script, keys, args }, rules })
    }

    fn start(
        &mut self,
        runner: &mut Runner,
        prepared: Prepared<'_>,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let monitors = &self.thread.node.monitors;
        if monitors.any() {
            monitors.show_early(args, account::occasion(self, Sender::Client));
        }
        runner.rules = prepared.rules;
        let is_function = prepared.invocation.script.source.is_function;
        runner.progress.set_function(is_function);
        runner.progress.begin(self.now);
        let keys = prepared.invocation.keys;
        let flow = self.interpret(runner, Some(prepared.invocation), reply);
        if is_function && flow == SUSPENDED {
            runner.progress.describe(abridged(args, |_| false));
        }
        // Redis 7.0 tracks the keys that a reading script declares; later versions only those that it reads.
        if self.session.tracker.is_some()
            && runner.rules.has_read
            && self.engine.settings.acl.options.dialect == Dialect::Redis70
        {
            self.remember(keys.iter());
        }
        flow
    }

    /// Starts a script or resumes the one that is suspended, for one time slice.
    fn interpret(
        &mut self,
        runner: &mut Runner,
        invocation: Option<Invocation<'_>>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let (node, begin) = (&self.thread.node, reply.mark());
        // Other threads would evict keys for the script's garbage.
        let _growth = allocator::exempt_growth();
        let executing = mem::replace(&mut self.session.executing, true);
        let Runner { vm, reservation, progress, rules, isolation } = runner;
        let mut host = Commands::new(self, reservation, progress, rules, *isolation);
        let outcome = match invocation {
            Some(invocation) => vm.run(invocation, &mut host, reply),
            None => vm.resume(&mut host, reply),
        };
        self.session.executing = executing;
        let Outcome::Done { counted } = outcome else {
            runner.account(&node.scripts);
            return SUSPENDED;
        };
        if rules.has_effects {
            forbid_retry(reply, begin);
        }
        if node.scripts.running.is_stopped() {
            // It may have been cut short.
            node.effects.close();
        }
        progress.end();
        (self.session.db, self.error_counted) = (rules.db, counted);
        runner.tidy(&node.scripts);
        Flow::Done
    }
}

/// How many of a script's arguments are keys.
fn count_keys(args: Args<'_>, not_integer: &'static str) -> Result<usize, &'static str> {
    let count = parse_integer(args.at(2)).ok_or(not_integer)?;
    match usize::try_from(count) {
        Err(_) => Err("ERR Number of keys can't be negative"),
        Ok(count) if count > args.len() - 3 => Err("ERR Number of keys can't be greater than number of args"),
        Ok(count) => Ok(count),
    }
}
