//! The admit phase: whether the state of the client and the node lets a command run now.
//!
//! Where its keys are served does not matter here: the route phase turns an [`Objection`] into a redirection. EXEC counts as the
//! commands that it would run. A batch asks once whether anything but a limit can apply ([`is_open`]).

pub(crate) mod freshness;
pub(super) mod memory;
mod single;
mod standby;

use std::sync::atomic::Ordering;

use nuthatch_config::Settings;
use nuthatch_proto::command_table::{CommandSpec, Flags, Group, Handler, ScriptCommand, TransactionCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Protocol;

use super::command::{Caller, Command, Origin};
use super::env::Env;
use super::eviction;
use super::forward::owner;
use super::refusal::{Objection, Refusal, busy_error};
use super::status::{has_anothers_data, has_part, is_cut_off};
use super::thread::EngineSide;
use crate::admin::client::command_name;
use crate::admin::{pause, pubsub, sentinel};
use crate::clients::pause::Concern;
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::role::{LOADING, Primary, READ_ONLY};
use crate::state::session::Session;
use crate::sys::headroom;
use crate::sys::memory::BUDGET;
use crate::telemetry::counters;

/// `Some` if the command has to wait, or the connection ends.
#[inline]
pub(super) fn check(
    env: &Env<'_>,
    session: &mut Session,
    side: &mut EngineSide,
    command: Command<'_>,
    origin: &Origin<'_, '_>,
) -> Result<Option<Flow>, Objection> {
    match origin {
        Origin::Client if session.client.is_sentinel() => {
            from_sentinel_client(&env.thread.node, session, command.spec)?
        }
        Origin::Client => return from_client(env, session, side, command),
        Origin::Script(caller) => from_script(env, session, side, command, caller)?,
        Origin::Transaction(_) if env.status.limited => {
            standby::check_copy(&env.thread.node, command.spec, command.args)?
        }
        Origin::Primary | Origin::Transaction(_) => {}
    }
    Ok(None)
}

/// Whether only [`check_limits`] can keep the client's commands from running at once.
#[inline]
pub(super) fn is_open(env: &Env<'_>, session: &Session) -> bool {
    let node = &env.thread.node;
    session.auth.authenticated()
        && !env.status.limited
        && !session.client.is_restricted()
        && !session.client.is_sentinel()
        && !env.busy
        && !node.effects.is_closed()
        && !node.pause.is_on(env.now)
        && !is_paced(env)
        && session.multi.queue.is_none()
        && session.tracker.is_none()
        && session.proxy.is_none()
        && !session.forwarded.is_fenced
        && freshness::is_met_by_primary(env, session)
}

fn from_client(
    env: &Env<'_>,
    session: &mut Session,
    side: &mut EngineSide,
    command: Command<'_>,
) -> Result<Option<Flow>, Objection> {
    let (Command { spec, args, .. }, node) = (command, &*env.thread.node);
    if !memory::reserve(env, session, side, command).map_err(Objection::Local)? {
        session.last_command = counters::place(spec);
        return Ok(Some(session.retry(Condition::Memory)));
    }
    if node.effects.is_closed() {
        // The data has a half of what a script does.
        return Ok(Some(Flow::Close));
    }
    if !session.auth.authenticated() && !spec.flags.contains(Flags::NO_AUTH) {
        return Err(Refusal::Unauthenticated.into());
    }
    if session.proxy.is_some() {
        // The state of the node that runs the command counts, not this one's.
        return by_client_mode(session, spec).map_or(Ok(None), |refusal| Err(refusal.into()));
    }
    if session.client.forwarded.is_some() {
        owner::admit(env.thread, session, spec)?;
    }
    if env.status.limited && !node.effects.disk.is_loaded() && !spec.flags.contains(Flags::LOADING) {
        return Err(Refusal::Role(LOADING).into());
    }
    if has_limits(env, &side.settings) {
        // A large request has waited before it was read, and a deferral would copy it.
        if args.bytes() < headroom::LARGE && memory::must_wait(env, session, side, command) {
            session.last_command = counters::place(spec);
            return Ok(Some(session.retry(Condition::Memory)));
        }
        check_limits(env, session, side, command).map_err(Objection::Local)?;
    }
    if env.is_open {
        return Ok(None);
    }
    let is_paused = node.pause.is_on(env.now);
    let skips_role = env.status.limited && is_paused && node.pause.is_switching(env.now);
    if env.status.limited
        && !skips_role
        && let Some(refusal) = by_role(env, session, &side.settings, command)
    {
        return Err(Objection::Local(refusal));
    }
    if session.client.is_restricted()
        && let Some(refusal) = by_client_mode(session, spec)
    {
        return Err(Objection::Local(refusal));
    }
    // WATCH looks at keys, so it needs the thread's execution guard.
    let lacks_guard = spec.handler == Handler::Transaction(TransactionCommand::Watch) && env.guard.is_none();
    if env.busy && (lacks_guard || !spec.flags.contains(Flags::ALLOW_BUSY)) {
        return Err(Refusal::Busy(busy_error(node)).into());
    }
    let is_held = is_paused && pause::is_held(&node.pause, env.now, (spec, args), session, &node.scripts);
    // If the failover has just ended, the command starts over, so that the new role is checked.
    if is_held || (skips_role && !node.pause.is_switching(env.now)) {
        session.last_command = counters::place(spec);
        return Ok(Some(session.retry(Condition::Unpaused)));
    }
    if session.reads.any()
        && let Some(flow) = freshness::check(env, session, command)?
    {
        return Ok(Some(flow));
    }
    if env.is_replica {
        return Ok(freshness::await_acknowledged(env, session, command));
    }
    Ok(if node.role.is_replica() { freshness::await_arrived(env, session, command) } else { None })
}

/// Whether replicas lack so much of the log that a batch ends after its first write.
#[inline]
pub(super) fn is_paced(env: &Env<'_>) -> bool {
    let Some(view) = &env.view else { return false };
    view.replication.reign.pacing.is_on(env.thread.node.effects.log.tip())
}

/// The Sentinel port has no command on data, so it answers during a pause or a long script.
#[cold]
fn from_sentinel_client(node: &Node, session: &Session, spec: &CommandSpec) -> Result<(), Refusal> {
    let is_waived = sentinel::waives_login(node, session) && sentinel::is_for_discovery(spec);
    if !session.auth.authenticated() && !spec.flags.contains(Flags::NO_AUTH) && !is_waived {
        return Err(Refusal::Unauthenticated);
    }
    by_client_mode(session, spec).map_or(Ok(()), Err)
}

fn from_script(
    env: &Env<'_>,
    session: &Session,
    side: &EngineSide,
    Command { spec, args, .. }: Command<'_>,
    caller: &Caller<'_>,
) -> Result<(), Refusal> {
    let (flags, rules) = (spec.flags, &caller.rules);
    if flags.contains(Flags::NOSCRIPT) && !env.thread.node.scripts.undenied.load(Ordering::Relaxed) {
        return Err(Refusal::NotInScript);
    }
    if rules.read_only && flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
        return Err(Refusal::ScriptIsReadOnly);
    }
    if matches!(spec.handler, Handler::Keyspace(_))
        && session.client.forwarded.is_some()
        && env.thread.routes().primaries.len() > 1
    {
        return Err(Refusal::NeedsAllShards);
    }
    if env.status.limited && !flags.contains(Flags::STALE) && is_stale(env, &side.settings) {
        return Err(Refusal::ScriptOnStaleReplica);
    }
    if env.status.limited {
        if flags.contains(Flags::WRITE) {
            check_script_role(env, session, &side.settings)?;
        }
        standby::check_copy(&env.thread.node, spec, args)?;
    }
    if !has_limits(env, &side.settings)
        || side.sees_expired
        || !flags.intersects(Flags::WRITE.union(Flags::DENYOOM))
    {
        return Ok(());
    }
    let (target, has_rules) =
        (eviction::target(&env.thread.node, session.db, spec, args), side.has_database_rules());
    let written_db = Some(target.unwrap_or(session.db));
    // A script that has written runs to its end, but space in one database admits it to no other.
    if caller.progress.has_written() {
        if !has_rules || rules.written_db.get() == written_db {
            return Ok(());
        }
    } else if flags.contains(Flags::WRITE) {
        check_durability(env, &side.settings)?;
    }
    let full = match target {
        Some(db) if db != rules.db && has_rules => eviction::check_room(&env.thread.node, side, db).err(),
        Some(_) | None => {
            rules.full.filter(|_| eviction::adds_data(&env.thread.node, session.db, spec, args))
        }
    };
    full.filter(|_| !rules.allows_oom).map_or(Ok(()), Err)?;
    rules.written_db.set(written_db);
    Ok(())
}

/// Whether [`check_limits`] has anything to check.
#[inline]
pub(super) fn has_limits(env: &Env<'_>, settings: &Settings) -> bool {
    settings.is_guarded || env.status.unwritable.is_some() || BUDGET.process_limit().is_some()
}

/// Checks memory, the disk and the number of replicas. Queueing a command needs memory too.
#[cold]
pub(super) fn check_limits(
    env: &Env<'_>,
    session: &Session,
    side: &mut EngineSide,
    command: Command<'_>,
) -> Result<(), Refusal> {
    let (spec, queue) = (command.spec, session.multi.queue.as_deref());
    let flags = eviction::effective_flags(&env.thread.node, session, spec, command.args);
    let db = session.db;
    match side.has_database_rules() {
        false if flags.contains(Flags::DENYOOM) => eviction::make_room(env, session, side, db, command.args),
        true if queue.is_none() => eviction::make_room_for(env, session, side, db, spec, command.args),
        // A transaction may select other databases, so it is checked as a whole.
        true if spec.handler == Handler::Transaction(TransactionCommand::Exec) => {
            eviction::make_room_for_exec(env, session, side)
        }
        true | false => Ok(()),
    }?;
    if flags.contains(Flags::WRITE) { check_durability(env, &side.settings) } else { Ok(()) }
}

/// Whether a write would reach the disk and enough replicas.
pub(super) fn check_durability(env: &Env<'_>, settings: &Settings) -> Result<(), Refusal> {
    let (wanted, max_lag) = (settings.min_replicas, settings.replication.max_lag);
    let heard = || env.thread.node.replicas_heard_within(max_lag, env.now);
    match env.status.unwritable {
        Some(refusal) => Err(refusal.clone()),
        None if wanted > 0 && max_lag > 0 && heard() < wanted => Err(Refusal::TooFewReplicas),
        None => Ok(()),
    }
}

/// For a client that is a monitor, a replica, or a subscriber in RESP2.
#[cold]
fn by_client_mode(session: &Session, spec: &CommandSpec) -> Option<Refusal> {
    let allowed = matches!(spec.handler, Handler::Node(command) if pubsub::allowed_when_subscribed(command));
    let client = &session.client;
    if client.is_subscribed() && session.protocol() == Protocol::Resp2 && !allowed {
        return Some(Refusal::Subscribed(command_name(counters::place(spec))));
    }
    // Redis counts a monitor among its replicas.
    let is_about_data =
        spec.flags.intersects(Flags::WRITE.union(Flags::READONLY).union(Flags::MAY_REPLICATE));
    ((client.is_monitor() || client.is_follower()) && is_about_data).then_some(Refusal::ClientIsReplica)
}

/// For a node whose status is `limited`.
#[cold]
fn by_role(env: &Env<'_>, session: &Session, settings: &Settings, command: Command<'_>) -> Option<Refusal> {
    let (node, spec) = (&env.thread.node, command.spec);
    if let Some(refusal) = single::by_role(env, session, command) {
        return Some(refusal);
    }
    if node.engine.is_frozen()
        && let Some(refusal) = standby::by_role(node, session, command)
    {
        return Some(refusal);
    }
    if session.redirects
        && !node.in_cluster()
        && is_for_primary(node, session, command)
        && let Some(Primary { host, port }) = node.role.primary()
    {
        return Some(Refusal::ToPrimary(host, port));
    }
    if node.engine.is_passive() {
        // A command that names keys is redirected instead.
        return runs_any(session, spec, is_about_all_keys).then_some(Refusal::Role(READ_ONLY));
    }
    if runs_any(session, spec, |spec| spec.flags.contains(Flags::WRITE))
        && is_cut_off(node.cluster.as_ref(), env.status.insync)
    {
        return Some(Redirect::ClusterDown.into());
    }
    let queued = session.multi.queue.iter().flat_map(|queue| queue.specs());
    let has_part = has_part(env.view.as_deref());
    node.role.refusal(spec, queued, &settings.replication, has_part).map(Refusal::Role)
}

/// Whether a replica redirects the command after `CLIENT CAPA redirect`.
fn is_for_primary(node: &Node, session: &Session, Command { spec, args, .. }: Command<'_>) -> bool {
    match pause::concerned(spec, args, session, &node.scripts) {
        Concern::Writes => !matches!(spec.handler, Handler::Node(_)) || spec.flags.contains(Flags::WRITE),
        Concern::Data => !session.readonly && spec.handler != Handler::Script(ScriptCommand::Load),
        Concern::Other => false,
    }
}

/// Whether a script may write that began with the status `limited`. A lease that has returned since does not count.
#[cold]
pub(super) fn check_script_role(
    env: &Env<'_>,
    session: &Session,
    settings: &Settings,
) -> Result<(), Refusal> {
    if env.thread.node.engine.is_frozen() {
        return Err(standby::refuse_write(&env.thread.node, session));
    }
    if !has_anothers_data(&env.thread.node, env.view.as_deref()) {
        return Err(Redirect::ClusterDown.into());
    }
    // A replica in a cluster may be promoted, so it has no writes of its own.
    let is_read_only = env.view.is_some() || settings.replication.read_only;
    if is_read_only { Err(Refusal::Role(READ_ONLY)) } else { Ok(()) }
}

/// Whether the node is a replica that has lost its primary and may not serve its data.
#[cold]
pub(super) fn is_stale(env: &Env<'_>, settings: &Settings) -> bool {
    let role = &env.thread.node.role;
    !settings.replication.serve_stale && env.view.is_none() && role.is_replica() && !role.is_linked()
}

/// Whether the command is such a one, or has one run.
fn runs_any(session: &Session, spec: &CommandSpec, is_such: fn(&CommandSpec) -> bool) -> bool {
    let runs = spec.handler == Handler::Transaction(TransactionCommand::Exec);
    let mut queued = session.multi.queue.iter().filter(|_| runs).flat_map(|queue| queue.specs());
    is_such(spec) || queued.any(is_such)
}

/// Whether a command changes keys without naming any.
fn is_about_all_keys(spec: &CommandSpec) -> bool {
    // Any member can change the cluster's search indexes.
    spec.flags.contains(Flags::WRITE)
        && matches!(spec.handler, Handler::Keyspace(_))
        && spec.group != Group::Search
}
