//! EVAL and its kin: scripts, and the commands that they run.
//!
//! A script runs while all other threads stand still ([`Engine::stand_still`]): what it touches cannot be told beforehand,
//! and nobody is to see it half done. The commands it runs go the way of those of a transaction, each under the locks of
//! its own slots; what they change is shown to those who watch or wait when the script is done.
//!
//! In cluster mode the keys that are declared decide where the script runs, and its commands may touch what is served
//! here. A gate that was shut before the threads stood still sends the client on.
//!
//! [`Engine::stand_still`]: nuthatch_engine::Engine::stand_still

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_cluster::routing::Access;
use nuthatch_config::Settings;
use nuthatch_engine::{HeldBack, Places, Refused, Turn};
use nuthatch_lua::{Digest, Host, Invocation, Rejected, Retention, Script, ScriptFlags, Source, Vm};
use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Handler, ScriptCommand, TransactionCommand, lookup,
};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::guard::OUT_OF_MEMORY;
use super::nested::Nested;
use super::reply::forbid_retry;
use super::thread::Thread;
use super::transaction::first_slot;
use super::{Batch, REROUTES_MAX, route};
use crate::admin::{Deferral, Flow, NOT_INTEGER, pubsub};
use crate::clients::monitors::Sender;
use crate::state::queue::NO_SLOT;
use crate::sys::clock;
use crate::sys::{allocator, headroom, memory};

/// How often a thread that waits for its turn looks whether a script is in the way.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// What scripts may use however short memory is, unless `lua-memory-limit` is lower.
const HEAP_MIN: usize = 8 << 20;

const NOT_LOCAL: &str = "ERR Script attempted to access a non local key in a cluster node";

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// What a client is told while a script takes long.
pub(super) const BUSY: &[u8] =
    b"BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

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

/// Whether the command cannot run beside a script. WATCH looks at keys, which only Redis can do there.
#[cold]
pub(super) fn waits_for_scripts(spec: &CommandSpec) -> bool {
    let watches = spec.handler == Handler::Transaction(TransactionCommand::Watch);
    watches || !spec.flags.contains(Flags::ALLOW_BUSY)
}

/// A script that is ready to run.
struct Prepared {
    script: Script,
    /// How many of the arguments are keys.
    keys: usize,
    /// It may not write.
    read_only: bool,
}

impl Batch<'_> {
    /// Runs a script on its own.
    #[cold]
    pub(super) fn run_script(
        &mut self,
        command: ScriptCommand,
        spec: &'static CommandSpec,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        if command == ScriptCommand::Load {
            self.load(args, reply);
            return Flow::Done;
        }
        for _ in 0..REROUTES_MAX {
            let slot = first_slot(spec, args);
            let asking = self.session.asking;
            if let Some(slot) = slot
                && let Err(redirect) = self.check_route(spec, args, slot)
            {
                reply.error(&redirect.to_string());
                return Flow::Done;
            }
            let prepared = match self.prepare(command, args) {
                Ok(prepared) => prepared,
                Err(error) => {
                    reply.error_bytes(&error);
                    return Flow::Done;
                }
            };
            self.session.asking = asking;
            let thread = self.thread;
            // Whoever waits for the others to stand still must not be waited for.
            self.turn = None;
            // Who has commands held back counts on nothing that begins now: whoever had no turn meanwhile was not waited for.
            let is_held = |batch: &Self| thread.node.pause.is_on(batch.now) && batch.is_held_back(spec, args);
            let ran = thread.node.engine.stand_still(|| {
                self.in_handover = thread.node.pause.has_it_miss_slots(self.now);
                let misses_slots =
                    self.in_handover && thread.node.scripts.names_keyspace_command(spec.handler, args);
                match misses_slots || self.is_overtaken() || is_held(self) {
                    true => Ok(Flow::Defer(Deferral::Paused)),
                    false => self.run_alone_in(slot, &prepared, args, reply),
                }
            });
            self.take_turn_again();
            self.session.asking = false;
            match ran {
                Ok(flow) => return flow,
                Err(_refused) if slot.is_some_and(|slot| self.is_leaving(slot)) => {
                    return Flow::Defer(Deferral::Paused);
                }
                Err(_refused) => self.look_again(),
            }
        }
        let redirect = first_slot(spec, args)
            .map(|slot| route::while_shut(self.view.as_deref(), self.redirector(), slot));
        reply.error(&redirect.unwrap_or(Redirect::TryAgain).to_string());
        Flow::Done
    }

    /// Runs a script while nobody else runs anything, if the slot of its keys is still served here.
    fn run_alone_in(
        &mut self,
        slot: Option<Slot>,
        prepared: &Prepared,
        args: Args<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Flow, Refused> {
        let engine = &self.thread.node.engine;
        if let Some(slot) = slot.filter(|_| self.view.is_some()) {
            let mut places = Places::default();
            engine.add_places(&mut places, self.session.db, DataCommand::Get, args.skip(2), slot);
            engine.begin(&mut self.engine.context(self.thread, self.now), &places, None)?;
        }
        let (begin, held) = (reply.mark(), HeldBack::default());
        let executing = mem::replace(&mut self.session.executing, true);
        let together = self.thread.tap.gather();
        self.interpret(prepared, args, &held, reply);
        drop(together);
        self.session.executing = executing;
        if self.thread.node.feed.is_closed() {
            reply.rewind(begin);
            return Ok(Flow::Close);
        }
        engine.release(&mut self.engine.context(self.thread, self.now), held);
        Ok(Flow::Done)
    }

    /// Runs a script of a transaction, for which all others stand still already, and counts it.
    pub(super) fn script_in_transaction(
        &mut self,
        command: ScriptCommand,
        spec: &'static CommandSpec,
        args: Args<'_>,
        held: &HeldBack,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let (begin, started) = (reply.mark(), clock::since_epoch());
        if command == ScriptCommand::Load {
            self.load(args, reply);
        } else {
            match self.prepare(command, args) {
                Ok(prepared) => self.interpret(&prepared, args, held, reply),
                Err(error) => reply.error_bytes(&error),
            }
            tidy(self.thread);
        }
        let elapsed = clock::since_epoch().saturating_sub(started).as_nanos();
        self.took(spec, args, u64::try_from(elapsed).unwrap_or(u64::MAX));
        self.count(spec, reply.since(begin));
        self.count_traffic(spec, args, reply.since(begin));
        Flow::Done
    }

    /// SCRIPT LOAD.
    fn load(&self, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
        let text = args.at(2);
        let digest = Digest::of(text);
        let source = Source::new(digest, text).map_err(String::into_bytes);
        match source.and_then(|source| compile(self.thread, &Arc::new(source), Retention::Pinned)) {
            Ok(_script) => reply.bulk(digest.to_string().as_bytes()),
            Err(error) => reply.error_bytes(&error),
        }
    }

    /// Finds and compiles the script, and sees whether it may run; an error is the reply.
    fn prepare(&mut self, command: ScriptCommand, args: Args<'_>) -> Result<Prepared, Vec<u8>> {
        let text = args.at(1);
        let by_digest = matches!(command, ScriptCommand::EvalSha | ScriptCommand::EvalShaRo);
        if by_digest && Digest::parse(text).is_none() {
            return Err(NO_SCRIPT.into());
        }
        let keys = count_keys(args).map_err(|error| error.as_bytes().to_vec())?;
        let (source, read_only) = match command {
            ScriptCommand::Eval | ScriptCommand::EvalRo => {
                let digest = Digest::of(text);
                let scripts = &self.thread.node.scripts;
                let known =
                    scripts.get(digest).map_or_else(|| Source::new(digest, text).map(Arc::new), Ok)?;
                (known, command == ScriptCommand::EvalRo)
            }
            ScriptCommand::EvalSha | ScriptCommand::EvalShaRo | ScriptCommand::Load => {
                let known = Digest::parse(text).and_then(|digest| self.thread.node.scripts.get(digest));
                (known.ok_or(NO_SCRIPT)?, command == ScriptCommand::EvalShaRo)
            }
        };
        // An old Redis primary sends EVALSHA for every text that it has sent once.
        let retention = if self.engine.sees_expired { Retention::Pinned } else { Retention::Evictable };
        let script = compile(self.thread, &source, retention)?;
        // While it runs, nothing is evicted: one that begins with enough memory has enough.
        self.out_of_memory = !self.has_room(args);
        if let Some(flags) = source.flags {
            if flags.contains(ScriptFlags::NO_CLUSTER) && self.thread.node.in_cluster() {
                return Err(b"ERR Can not run script on cluster, 'no-cluster' flag is set.".to_vec());
            }
            if read_only && !flags.contains(ScriptFlags::NO_WRITES) {
                return Err(b"ERR Can not execute a script with write flag using *_ro command.".to_vec());
            }
            let spares = flags.intersects(ScriptFlags::ALLOW_OOM.union(ScriptFlags::NO_WRITES));
            if !spares && self.out_of_memory {
                return Err(OUT_OF_MEMORY.as_bytes().to_vec());
            }
        }
        let read_only = read_only || source.flags.is_some_and(|flags| flags.contains(ScriptFlags::NO_WRITES));
        Ok(Prepared { script, keys, read_only })
    }

    fn interpret(
        &mut self,
        prepared: &Prepared,
        args: Args<'_>,
        held: &HeldBack,
        reply: &mut ReplyWriter<'_>,
    ) {
        let node = &self.thread.node;
        if node.monitors.any() {
            node.monitors.show_early(args, self.occasion(Sender::Client));
        }
        let rest = args.skip(3);
        let invocation = Invocation {
            script: &prepared.script,
            keys: rest.take(prepared.keys),
            args: rest.skip(prepared.keys),
        };
        let thread = self.thread;
        let Some(vm) = thread.vm.get() else { return };
        let flags = prepared.script.source.flags;
        let crosses = flags.is_none_or(|flags| flags.contains(ScriptFlags::ALLOW_CROSS_SLOT_KEYS));
        let (db, asking) = (self.session.db, self.session.asking);
        let mut host = Commands {
            held,
            read_only: prepared.read_only,
            crosses,
            allows_oom: flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_OOM)),
            slot: invocation.keys.get(0).map(Slot::of_key),
            asking,
            has_effects: false,
            batch: self,
        };
        thread.node.scripts.running.begin(clock::now());
        let begin = reply.mark();
        let counted = vm.run(&invocation, &mut host, reply);
        if host.has_effects {
            forbid_retry(reply, begin);
        }
        if thread.node.scripts.running.is_stopped() {
            // It may have been cut short.
            thread.node.feed.close();
        }
        thread.node.scripts.running.end();
        // Before other threads resume, or they would evict keys for the script's garbage.
        account(thread, vm);
        self.session.db = db;
        self.error_counted = counted;
    }
}

/// Compiles a script, unless this thread has done so before, and keeps it.
fn compile(thread: &Thread, source: &Arc<Source>, retention: Retention) -> Result<Script, Vec<u8>> {
    let scripts = &thread.node.scripts;
    let vm = match thread.vm.get() {
        Some(vm) => vm,
        None => {
            let node = Arc::clone(&thread.node);
            let vm = Vm::new(move || node.scripts.running.is_killed())
                .map_err(|error| format!("ERR the interpreter cannot start: {error}").into_bytes())?;
            thread.vm.get_or_init(|| vm)
        }
    };
    // The interpreter aborts if the allocator fails. Its buffers and the reply each need as much again as the heap.
    let affordable = (headroom::available().saturating_add(vm.memory()) / 3).max(HEAP_MIN);
    vm.set_limit(thread.node.config.settings().lua_memory_limit.min(affordable));
    let script = vm.compiled(source, scripts.flushed()).map_or_else(|| vm.compile(source), Ok);
    if script.is_ok() {
        scripts.keep(source, retention);
    }
    account(thread, vm);
    script
}

/// Exempts what scripts take now from `maxmemory`.
fn account(thread: &Thread, vm: &Vm) {
    vm.reconcile(&thread.node.scripts);
    memory::note_scripts(thread.node.scripts.bounded_bytes());
}

/// Gives the kernel back what a script took, if that was much.
pub(super) fn tidy(thread: &Thread) {
    if let Some(vm) = thread.vm.get()
        && vm.tidy()
    {
        account(thread, vm);
        allocator::give_back();
    }
}

/// How many of a script's arguments are keys.
fn count_keys(args: Args<'_>) -> Result<usize, &'static str> {
    let count = parse_integer(args.at(2)).ok_or(NOT_INTEGER)?;
    match usize::try_from(count) {
        Err(_) => Err("ERR Number of keys can't be negative"),
        Ok(count) if count > args.len() - 3 => Err("ERR Number of keys can't be greater than number of args"),
        Ok(count) => Ok(count),
    }
}

/// What runs the commands of a script.
struct Commands<'h, 'b, 'a> {
    batch: &'b mut Batch<'a>,
    held: &'h HeldBack,
    read_only: bool,
    /// It may use keys of several slots.
    crosses: bool,
    /// It may write when there is no memory left.
    allows_oom: bool,
    /// The slot of its keys so far.
    slot: Option<Slot>,
    /// ASKING was said before it.
    asking: bool,
    /// It has written or published, so a client must not repeat it.
    has_effects: bool,
}

/// The command that a script means; or what is wrong, and the command that it is wrong with.
fn resolve(args: Args<'_>) -> Result<&'static CommandSpec, (Option<&'static CommandSpec>, Rejected)> {
    let reject = |spec, text: &str| (spec, Rejected(text.as_bytes().to_vec()));
    let spec = args.get(0).and_then(lookup);
    let spec = match (spec, args.get(1)) {
        (Some(container), Some(name)) if !container.subcommands.is_empty() => container.subcommand(name),
        (spec, _) => spec,
    };
    let spec = spec.ok_or_else(|| reject(None, "ERR Unknown Redis command called from script"))?;
    if spec.arity_ok(args.len()) {
        Ok(spec)
    } else {
        Err(reject(Some(spec), "ERR Wrong number of args calling Redis command from script"))
    }
}

impl Commands<'_, '_, '_> {
    /// Whether the script may run the command.
    fn check(&mut self, spec: &CommandSpec, args: Args<'_>) -> Result<Option<Slot>, &'static str> {
        let undenied = &self.batch.thread.node.scripts.undenied;
        if spec.flags.contains(Flags::NOSCRIPT) && !undenied.load(Ordering::Relaxed) {
            return Err("ERR This Redis command is not allowed from script");
        }
        if self.read_only && spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        if let Some(error) = self.objection(spec) {
            return Err(error);
        }
        if let Some(channels) = pubsub::shard_channels(spec, args)
            && pubsub::served(
                self.batch.thread.node.cluster.as_ref(),
                &self.batch.thread.node.config,
                self.batch.session,
                channels,
            )
            .is_err()
        {
            return Err(NOT_LOCAL);
        }
        let slot = first_slot(spec, args);
        let Some((view, slot)) = self.batch.view.as_ref().zip(slot) else { return Ok(slot) };
        let access = Access {
            write: spec.flags.contains(Flags::WRITE),
            readonly: self.batch.session.readonly,
            asking: self.asking,
        };
        if route::check(view, self.batch.redirector(), spec, args, slot, access).is_err() {
            return Err(NOT_LOCAL);
        }
        if !self.crosses && *self.slot.get_or_insert(slot) != slot {
            return Err("ERR Script attempted to access keys that do not hash to the same slot");
        }
        Ok(Some(slot))
    }
}

impl Commands<'_, '_, '_> {
    /// What the state of the server has against the command; nothing once the script has written.
    fn objection(&self, spec: &CommandSpec) -> Option<&'static str> {
        let scripts = &self.batch.thread.node.scripts;
        if self.batch.engine.sees_expired {
            // It is the primary's, and has run there.
            return None;
        }
        if self.batch.limited
            && spec.flags.contains(Flags::WRITE)
            && let Some(refusal) = self.batch.refusal_within_script()
        {
            return Some(refusal);
        }
        if !self.batch.is_guarded() || scripts.running.has_written() {
            return None;
        }
        if spec.flags.contains(Flags::WRITE)
            && let Some(refusal) = self.batch.write_refusal()
        {
            return Some(refusal);
        }
        let full = spec.flags.contains(Flags::DENYOOM) && !self.allows_oom && self.batch.out_of_memory;
        full.then_some(OUT_OF_MEMORY)
    }
}

/// The reply of a command is copied into the Lua heap.
fn fits_beside_heap(bytes: usize) -> bool {
    headroom::can_allocate(bytes.saturating_mul(2))
}

impl Host for Commands<'_, '_, '_> {
    fn is_permitted(&self, args: Args<'_>) -> Option<bool> {
        let renamed = self.batch.thread.node.config.declared().renames.resolve(args);
        let args = renamed.request(args);
        match resolve(args) {
            Ok(spec) => Some(self.batch.session.check(spec, args).is_ok()),
            // Scripts may ask about a command without giving all of its arguments.
            Err((Some(spec), _)) => Some(self.batch.session.check(spec, args).is_ok()),
            Err((None, _)) => None,
        }
    }

    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), Rejected> {
        let renamed = self.batch.thread.node.config.declared().renames.resolve(args);
        let args = renamed.request(args);
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err((spec, rejected)) => {
                self.batch.count_rejected(spec, &rejected);
                return Err(rejected);
            }
        };
        self.batch
            .check_script_call(spec, args)
            .inspect_err(|rejected| self.batch.count_rejected(Some(spec), rejected))?;
        let slot = self.check(spec, args).map_err(|text| {
            let rejected = Rejected(text.as_bytes().to_vec());
            self.batch.count_rejected(Some(spec), &rejected);
            rejected
        })?;
        if spec.flags.contains(Flags::WRITE) {
            self.batch.thread.node.scripts.running.writes();
        }
        let nested = Nested { spec, args, slot: slot.unwrap_or(NO_SLOT), sender: Sender::Script };
        let most = self.batch.engine.settings.lua_memory_limit;
        let mut writer = ReplyWriter::new(reply, protocol).up_to(most).fallible(fits_beside_heap);
        let begin = writer.mark();
        self.batch.run_nested(nested, None, Some(self.held), &mut writer);
        let has_run = !writer.since(begin).starts_with(b"-");
        self.has_effects |= has_run && spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE));
        if writer.is_cut() {
            writer.refuse(begin);
        } else if self.has_effects {
            forbid_retry(&mut writer, begin);
        }
        Ok(())
    }
}

impl Batch<'_> {
    fn count_rejected(&self, spec: Option<&CommandSpec>, Rejected(text): &Rejected) {
        if let Some(spec) = spec {
            self.thread.counters.command(spec.handler).rejected.add(1);
        }
        self.count_error(&[b"-", text.as_slice()].concat());
    }
}
