//! Finds and compiles a script, and checks whether it may run.

use std::sync::Arc;

use nuthatch_budget::Share;
use nuthatch_config::Settings;
use nuthatch_lua::Library;
use nuthatch_lua::{Digest, Invocation, Retention, Script, ScriptFlags, Source};
use nuthatch_proto::command_table::ScriptCommand;
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use crate::admin::NOT_INTEGER;
use crate::dispatch::env::Env;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::runner::{Rules, Runner};
use crate::dispatch::thread::{EngineSide, Thread};
use crate::dispatch::{admit, eviction};
use crate::ops::libraries;
use crate::state::Node;
use crate::state::role::MASTER_DOWN;
use crate::state::session::Session;
use crate::sys::memory::BUDGET;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// A script that is ready to run.
pub(super) struct Prepared<'a> {
    pub(super) invocation: Invocation<'a>,
    pub(super) rules: Rules,
}

/// Finds and compiles the script, and sees whether it may run; an error is the reply.
pub(super) fn prepare<'r>(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    runner: &mut Runner,
    command: ScriptCommand,
    args: Args<'r>,
) -> Result<Prepared<'r>, Vec<u8>> {
    runner.limit_heap(&env.thread.memory, &side.settings);
    // An old Redis primary sends EVALSHA for every text that it has sent once.
    let retention = if side.sees_expired { Retention::Pinned } else { Retention::Evictable };
    let (count, script) = match command {
        ScriptCommand::EvalSha | ScriptCommand::EvalShaRo => {
            let digest = Digest::parse(args.at(1)).ok_or(NO_SCRIPT)?;
            (count_keys(args, NOT_INTEGER)?, script_with_digest(&env.thread.node, runner, digest)?)
        }
        ScriptCommand::Eval | ScriptCommand::EvalRo | ScriptCommand::Load => (
            count_keys(args, NOT_INTEGER)?,
            script_with_text(&env.thread.node, runner, args.at(1), retention)?,
        ),
        ScriptCommand::FCall | ScriptCommand::FCallRo => {
            let function = function(env, runner, args.at(1))?;
            (count_keys(args, "ERR Bad number of keys provided")?, function)
        }
    };
    // `maxmemory` is checked only here.
    let full = eviction::make_room(env, session, side, session.db, args).err();
    let (flags, read_only) = (
        script.source.flags,
        matches!(command, ScriptCommand::EvalRo | ScriptCommand::EvalShaRo | ScriptCommand::FCallRo),
    );
    if env.status.limited
        && admit::is_stale(env, &side.settings)
        && !flags.is_some_and(|flags| flags.contains(ScriptFlags::ALLOW_STALE))
    {
        return Err(MASTER_DOWN.into());
    }
    if let Some(flags) = flags {
        if flags.contains(ScriptFlags::NO_CLUSTER) && env.thread.node.is_sharded() {
            return Err(b"ERR Can not run script on cluster, 'no-cluster' flag is set.".to_vec());
        }
        if read_only && !flags.contains(ScriptFlags::NO_WRITES) {
            return Err(b"ERR Can not execute a script with write flag using *_ro command.".to_vec());
        }
        if !flags.contains(ScriptFlags::NO_WRITES) && !side.sees_expired {
            // A script may read on a replica without the flag, and a function may not.
            if env.status.limited && script.source.is_function {
                admit::check_script_role(env, session, &side.settings)?;
            }
            admit::check_durability(env, &side.settings)?;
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
        slot: env.view.as_ref().and(keys.get(0)).map(Slot::of_key),
        asking: session.asking,
        db: session.db,
        ..Rules::default()
    };
    Ok(Prepared { invocation: Invocation { script, keys, args }, rules })
}

/// SCRIPT LOAD.
pub(super) fn load(
    thread: &Thread,
    settings: &Settings,
    runner: &mut Runner,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) {
    let node = &*thread.node;
    // Beyond their share, loaded scripts may take free memory but displace no key.
    let is_full = BUDGET.spare() < (args.bytes() + BUDGET.share(Share::Step)) as u64 + BUDGET.buffers();
    if is_full && !node.scripts.can_pin(args.at(2), BUDGET.share(Share::Scripts)) {
        return reply.error(
            "OOM loaded scripts may take an eighth of a full node's memory-limit; use SCRIPT FLUSH or EVAL",
        );
    }
    runner.limit_heap(&thread.memory, settings);
    match script_with_text(node, runner, args.at(2), Retention::Pinned) {
        Ok(script) => reply.bulk(script.source.digest.to_string().as_bytes()),
        Err(error) => reply.error_bytes(&error),
    }
}

fn script_with_text(
    node: &Node,
    runner: &mut Runner,
    text: &[u8],
    retention: Retention,
) -> Result<Arc<Script>, Vec<u8>> {
    let scripts = &node.scripts;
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

fn script_with_digest(node: &Node, runner: &mut Runner, digest: Digest) -> Result<Arc<Script>, Vec<u8>> {
    let scripts = &node.scripts;
    match runner.vm.find(digest, scripts) {
        Some(script) => Ok(script),
        None => runner.compile(scripts.get(digest).ok_or(NO_SCRIPT)?, scripts, Retention::Evictable),
    }
}

/// Whether the request calls a function of a library with state.
#[inline]
pub(super) fn has_state(env: &Env<'_>, runner: &Runner, command: ScriptCommand, args: Args<'_>) -> bool {
    if !matches!(command, ScriptCommand::FCall | ScriptCommand::FCallRo) {
        return false;
    }
    let (node, name) = (&env.thread.node, args.at(1));
    if let Some(view) = &env.view {
        libraries::refresh_for(node, &view.topology);
    }
    // A thread's own interpreter has no such function, and is quicker to ask.
    runner.vm.find_function(name, &node.scripts.functions).is_none()
        && node.scripts.functions.find(name).is_some_and(|(library, _)| library.has_state)
}

fn function(env: &Env<'_>, runner: &mut Runner, name: &[u8]) -> Result<Arc<Script>, Vec<u8>> {
    let node = &env.thread.node;
    if let Some(view) = &env.view {
        libraries::refresh_for(node, &view.topology);
    }
    if let Some(function) = runner.vm.find_function(name, &node.scripts.functions) {
        return Ok(function);
    }
    // The library may have been replaced since the interpreter was chosen.
    let needs_other = |(library, _): (Arc<Library>, usize)| library.has_state && !runner.is_stateful();
    if node.scripts.functions.find(name).is_some_and(needs_other) {
        return Err(Redirect::TryAgain.to_string().into_bytes());
    }
    runner.load_function(name, &node.scripts)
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
