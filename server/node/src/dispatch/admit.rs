//! The admit phase: whether the state of the client and the node lets a command run now.
//!
//! Its keys do not matter here, except that a redirection takes precedence over most refusals. EXEC counts as the commands
//! that it would run. A batch asks once whether anything but a limit can apply ([`is_open`]).

pub(super) mod freshness;
mod single;
mod standby;

use std::sync::atomic::Ordering;

use nuthatch_config::Settings;
use nuthatch_proto::internal::command_table::{
    CommandSpec, Flags, Handler, NodeCommand, ScriptCommand, TransactionCommand,
};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Protocol;

use super::forward::owner;
use super::refusal::Refusal;
use super::request::{Command, Origin};
use super::script::host::Caller;
use super::{Batch, eviction, route};
use crate::admin::client::command_name;
use crate::admin::{Deferral, Flow, pause, pubsub, sentinel};
use crate::clients::pause::Concern;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::shared::View;
use crate::state::Node;
use crate::state::role::{LOADING, Primary, READ_ONLY};
use crate::state::session::Session;
use crate::sys::{clock, headroom};
use crate::telemetry::counters;

/// The node's state as a batch found it. It does not change within a script or transaction.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Status {
    /// The node is loading, importing, a replica, or a primary without a lease.
    pub(super) limited: bool,
    /// The client's writes are answered when all in-sync replicas have them.
    pub(super) insync: bool,
    /// Why writes cannot be made durable.
    unwritable: Option<&'static Refusal>,
}

impl Status {
    #[inline]
    pub(super) fn of(node: &Node, view: Option<&View>, settings: &Settings, session: &Session) -> Self {
        let reign =
            view.map(|view| &view.replication.reign).filter(|reign| reign.is_insync(session.durability));
        let insync = reign.is_some();
        let unwritable = if node.effects.disk.log.is_failing() {
            Some(&Refusal::LogFailed)
        } else if settings.persistence.stop_writes_on_save_error && node.persistence.has_failed() {
            Some(&Refusal::SaveFailed)
        } else {
            reign.is_some_and(|reign| reign.is_short()).then_some(&Refusal::TooFewReplicas)
        };
        let limited = has_anothers_data(node, view)
            || is_cut_off(node.cluster.as_ref(), insync)
            || node.role.is_loading()
            || view.is_some_and(|view| !node.is_sharded() && single::is_limited(view, insync));
        Self { limited, insync, unwritable }
    }
}

/// `Some` if the command has to wait, or the connection ends.
#[inline]
pub(super) fn check(
    batch: &mut Batch<'_>,
    command: Command<'_>,
    origin: &Origin<'_, '_>,
) -> Result<Option<Flow>, Refusal> {
    match origin {
        Origin::Client if batch.session.client.is_sentinel() => {
            from_sentinel_client(batch, command.spec).map(|()| None)
        }
        Origin::Client => from_client(batch, command),
        Origin::Script(caller) => from_script(batch, command, caller).map(|()| None),
        Origin::Transaction(_) if batch.status.limited => {
            standby::check_copy(batch, command.spec, command.args).map(|()| None)
        }
        Origin::Primary | Origin::Transaction(_) => Ok(None),
    }
}

/// Whether only [`check_limits`] can keep the client's commands from running at once.
#[inline]
pub(super) fn is_open(batch: &Batch<'_>) -> bool {
    let (session, node) = (&*batch.session, &batch.thread.node);
    session.authenticated()
        && !batch.status.limited
        && !session.client.is_restricted()
        && !session.client.is_sentinel()
        && !batch.busy
        && !node.effects.is_closed()
        && !node.pause.is_on(batch.now)
        && session.queue.is_none()
        && session.tracker.is_none()
        && session.proxy.is_none()
        && !session.is_fenced
        && freshness::is_met_by_primary(batch)
}

fn from_client(batch: &mut Batch<'_>, command: Command<'_>) -> Result<Option<Flow>, Refusal> {
    let (Command { spec, args, .. }, node) = (command, &*batch.thread.node);
    if !headroom::can_allocate(batch.memory_needed(spec, args)) {
        return refuse_here(batch, command, Refusal::ProcessMemory);
    }
    if node.effects.is_closed() {
        // The data has a half of what a script does.
        return Ok(Some(Flow::Close));
    }
    if !batch.session.authenticated() && !spec.flags.contains(Flags::NO_AUTH) {
        return Err(Refusal::Unauthenticated);
    }
    if batch.session.proxy.is_some() {
        // The state of the node that runs the command counts, not this one's.
        return by_client_mode(batch.session, spec).map_or(Ok(None), Err);
    }
    if batch.session.client.forwarded.is_some() {
        owner::admit(batch, spec)?;
    }
    if batch.status.limited && !node.effects.disk.is_loaded() && !spec.flags.contains(Flags::LOADING) {
        return Err(Refusal::Role(LOADING));
    }
    if has_limits(batch) {
        check_limits(batch, command)?;
    }
    if batch.free {
        return Ok(None);
    }
    let is_paused = node.pause.is_on(batch.now);
    if batch.status.limited
        && !(is_paused && node.pause.is_switching(batch.now))
        && let Some(refusal) = by_role(batch, command)
    {
        return refuse_here(batch, command, refusal);
    }
    if batch.session.client.is_restricted()
        && let Some(refusal) = by_client_mode(batch.session, spec)
    {
        return refuse_here(batch, command, refusal);
    }
    // WATCH looks at keys, so it needs the thread's execution guard.
    let lacks_guard = spec.handler == Handler::Transaction(TransactionCommand::Watch) && batch.turn.is_none();
    if batch.busy && (lacks_guard || !spec.flags.contains(Flags::ALLOW_BUSY)) {
        return Err(Refusal::Busy(busy_error(node)));
    }
    if is_paused && pause::is_held(&node.pause, batch.now, (spec, args), batch.session, &node.scripts) {
        batch.session.last_command = counters::place(spec);
        return Ok(Some(Flow::Defer(Deferral::Paused)));
    }
    if batch.session.reads.any() { freshness::check(batch, command) } else { Ok(None) }
}

/// The Sentinel port has no command on data, so it answers during a pause or a long script.
#[cold]
fn from_sentinel_client(batch: &Batch<'_>, spec: &CommandSpec) -> Result<(), Refusal> {
    let is_waived =
        sentinel::waives_login(&batch.thread.node, batch.session) && sentinel::is_for_discovery(spec);
    if !batch.session.authenticated() && !spec.flags.contains(Flags::NO_AUTH) && !is_waived {
        return Err(Refusal::Unauthenticated);
    }
    by_client_mode(batch.session, spec).map_or(Ok(()), Err)
}

fn from_script(
    batch: &Batch<'_>,
    Command { spec, args, .. }: Command<'_>,
    caller: &Caller<'_>,
) -> Result<(), Refusal> {
    let (flags, rules) = (spec.flags, &caller.rules);
    if flags.contains(Flags::NOSCRIPT) && !batch.thread.node.scripts.undenied.load(Ordering::Relaxed) {
        return Err(Refusal::NotInScript);
    }
    if rules.read_only && flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)) {
        return Err(Refusal::ScriptIsReadOnly);
    }
    if matches!(spec.handler, Handler::Keyspace(_))
        && batch.session.client.forwarded.is_some()
        && batch.thread.routes().primaries.len() > 1
    {
        return Err(Refusal::NeedsAllShards);
    }
    if batch.status.limited && !flags.contains(Flags::STALE) && is_stale(batch) {
        return Err(Refusal::ScriptOnStaleReplica);
    }
    if batch.status.limited {
        if flags.contains(Flags::WRITE) {
            check_script_role(batch)?;
        }
        standby::check_copy(batch, spec, args)?;
    }
    if !has_limits(batch)
        || batch.engine.sees_expired
        || !flags.intersects(Flags::WRITE.union(Flags::DENYOOM))
    {
        return Ok(());
    }
    let (target, has_rules) =
        (eviction::target(batch, batch.session.db, spec, args), batch.engine.has_database_rules());
    let written_db = Some(target.unwrap_or(batch.session.db));
    // A script that has written runs to its end, but space in one database admits it to no other.
    if caller.progress.has_written() {
        if !has_rules || rules.written_db.get() == written_db {
            return Ok(());
        }
    } else if flags.contains(Flags::WRITE) {
        check_durability(batch)?;
    }
    let full = match target {
        Some(db) if db != rules.db && has_rules => eviction::check_room(batch, db).err(),
        Some(_) | None => rules.full.filter(|_| flags.contains(Flags::DENYOOM)),
    };
    full.filter(|_| !rules.allows_oom).map_or(Ok(()), Err)?;
    rules.written_db.set(written_db);
    Ok(())
}

/// The refusal, or a redirection if the command's keys are served elsewhere.
#[cold]
fn refuse_here<T>(batch: &mut Batch<'_>, command: Command<'_>, refusal: Refusal) -> Result<T, Refusal> {
    if !batch.thread.node.is_plain(&batch.session.client) {
        route::slot_here(batch, command)?;
    }
    Err(refusal)
}

/// Whether [`check_limits`] has anything to check.
#[inline]
pub(super) fn has_limits(batch: &Batch<'_>) -> bool {
    batch.engine.settings.is_guarded || batch.status.unwritable.is_some()
}

/// Checks memory, the disk and the number of replicas. Queueing a command needs memory too.
#[cold]
pub(super) fn check_limits(batch: &mut Batch<'_>, command: Command<'_>) -> Result<(), Refusal> {
    let (spec, queue) = (command.spec, batch.session.queue.as_deref());
    let flags = match (spec.handler, queue) {
        (Handler::Transaction(TransactionCommand::Exec), Some(queue)) => queue.flags(),
        _ => spec.flags,
    };
    let (db, is_queued) = (batch.session.db, queue.is_some() && !ends_transaction(spec));
    let room = match batch.engine.has_database_rules() {
        false if is_queued || flags.contains(Flags::DENYOOM) => eviction::make_room(batch, db, command.args),
        true if queue.is_none() => eviction::make_room_for(batch, db, spec, command.args),
        // A transaction may select other databases, so it is checked as a whole.
        true if spec.handler == Handler::Transaction(TransactionCommand::Exec) => {
            eviction::make_room_for_exec(batch)
        }
        true | false => Ok(()),
    };
    room.or_else(|full| refuse_here(batch, command, full.into()))?;
    if !flags.contains(Flags::WRITE) {
        return Ok(());
    }
    check_durability(batch).or_else(|refusal| refuse_here(batch, command, refusal))
}

/// Whether a write would reach the disk and enough replicas.
pub(super) fn check_durability(batch: &Batch<'_>) -> Result<(), Refusal> {
    let settings = &batch.engine.settings;
    let (wanted, max_lag) = (settings.min_replicas, settings.replication.max_lag);
    let heard = || batch.thread.node.replicas_heard_within(max_lag, batch.now);
    match batch.status.unwritable {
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
fn by_role(batch: &Batch<'_>, command: Command<'_>) -> Option<Refusal> {
    let (node, spec) = (&batch.thread.node, command.spec);
    if let Some(refusal) = single::by_role(batch, command) {
        return Some(refusal);
    }
    if node.engine.is_frozen()
        && let Some(refusal) = standby::by_role(batch, command)
    {
        return Some(refusal);
    }
    if batch.session.redirects
        && !node.in_cluster()
        && is_for_primary(batch, command)
        && let Some(Primary { host, port }) = node.role.primary()
    {
        return Some(Refusal::ToPrimary(host, port));
    }
    if node.engine.is_passive() {
        // A command that names keys is redirected instead.
        return runs_any(batch, spec, is_about_all_keys).then_some(Refusal::Role(READ_ONLY));
    }
    if runs_any(batch, spec, |spec| spec.flags.contains(Flags::WRITE))
        && is_cut_off(node.cluster.as_ref(), batch.status.insync)
    {
        return Some(Redirect::ClusterDown.into());
    }
    let queued = batch.session.queue.iter().flat_map(|queue| queue.specs());
    let has_part = has_part(batch.view.as_deref());
    node.role.refusal(spec, queued, &batch.engine.settings.replication, has_part).map(Refusal::Role)
}

/// Whether a replica redirects the command after `CLIENT CAPA redirect`.
fn is_for_primary(batch: &Batch<'_>, Command { spec, args, .. }: Command<'_>) -> bool {
    match pause::concerned(spec, args, batch.session, &batch.thread.node.scripts) {
        Concern::Writes => !matches!(spec.handler, Handler::Node(_)) || spec.flags.contains(Flags::WRITE),
        Concern::Data => !batch.session.readonly && spec.handler != Handler::Script(ScriptCommand::Load),
        Concern::Other => false,
    }
}

/// Whether a script may write that began with the status `limited`. A lease that has returned since does not count.
#[cold]
pub(super) fn check_script_role(batch: &Batch<'_>) -> Result<(), Refusal> {
    if batch.thread.node.engine.is_frozen() {
        return Err(standby::refuse_write(batch));
    }
    if !has_anothers_data(&batch.thread.node, batch.view.as_deref()) {
        return Err(Redirect::ClusterDown.into());
    }
    // A replica in a cluster may be promoted, so it has no writes of its own.
    let is_read_only = batch.view.is_some() || batch.engine.settings.replication.read_only;
    if is_read_only { Err(Refusal::Role(READ_ONLY)) } else { Ok(()) }
}

/// Whether the node is a replica that has lost its primary and may not serve its data.
#[cold]
pub(super) fn is_stale(batch: &Batch<'_>) -> bool {
    let role = &batch.thread.node.role;
    !batch.engine.settings.replication.serve_stale
        && batch.view.is_none()
        && role.is_replica()
        && !role.is_linked()
}

/// What a client is told while a script takes long.
#[cold]
pub(super) fn busy_error(node: &Node) -> &'static str {
    crate::admin::script::busy(node.scripts.running.oldest_is_function(clock::now()))
}

/// Whether the command is such a one, or has one run.
fn runs_any(batch: &Batch<'_>, spec: &CommandSpec, is_such: fn(&CommandSpec) -> bool) -> bool {
    let runs = spec.handler == Handler::Transaction(TransactionCommand::Exec);
    let mut queued = batch.session.queue.iter().filter(|_| runs).flat_map(|queue| queue.specs());
    is_such(spec) || queued.any(is_such)
}

#[inline]
fn has_anothers_data(node: &Node, view: Option<&View>) -> bool {
    node.role.is_replica() || node.engine.is_passive() || node.engine.is_frozen() || has_part(view)
}

#[inline]
fn has_part(view: Option<&View>) -> bool {
    view.is_some_and(|view| view.has_part)
}

#[inline]
fn is_cut_off(cluster: Option<&MetadataHandle>, insync: bool) -> bool {
    cluster.is_some_and(|cluster| cluster.replication().reign.is_shut(insync))
}

/// Whether a command changes keys without naming any.
fn is_about_all_keys(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::WRITE) && matches!(spec.handler, Handler::Keyspace(_))
}

/// Whether a transaction may be over after the command.
fn ends_transaction(spec: &CommandSpec) -> bool {
    matches!(
        spec.handler,
        Handler::Transaction(TransactionCommand::Exec | TransactionCommand::Discard)
            | Handler::Node(NodeCommand::Quit | NodeCommand::Reset)
    )
}
