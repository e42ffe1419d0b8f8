//! The route phase: whether a command runs here, is redirected or forwarded, or is queued for EXEC.
//!
//! The control plane's [`View`] is read once per batch. In a sharded cluster, a command's keys must share a slot.
//! `nuthatch_cluster` says where that slot belongs. The view may be stale and the engine's gates may not, so a command
//! that takes its own locks is routed and run in one loop ([`super::execute::serve`]).

pub(super) mod queue;
mod reserve;

use nuthatch_cluster::routing::{Access, Route, route};
use nuthatch_cluster::topology::SlotRange;
use nuthatch_config::Settings;
use nuthatch_engine::{Conflict, Refused};
use nuthatch_proto::command_table::{CommandSpec, Flags, keys};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::command::{Caller, Command, Origin, first_slot, waits_for_exec};
use super::env::Env;
use super::forward;
use super::refusal::{Objection, Refusal};
use super::status::is_readable_replica;
use super::thread::{EngineSide, Thread};
use crate::admin::pubsub;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::state::Node;
use crate::state::deferral::{Condition, Flow};
use crate::state::queue::{NO_SLOT, Queue};
use crate::state::redirect::Redirector;
use crate::state::role::NO_CURRENT_DATA;
use crate::state::session::Session;

/// How often a command is routed again because the topology moved under it.
const REROUTES_MAX: usize = 3;

/// Why an attempt to run a command has done nothing.
pub(super) enum Unserved {
    Redirect(Redirect),
    /// The gate of the slot is shut.
    Shut(Slot),
    Conflict(Conflict),
}

impl Unserved {
    pub(super) fn by_engine(refused: Refused, conflict: Option<Conflict>) -> Self {
        conflict.map_or(Self::Shut(refused.slot), Self::Conflict)
    }
}

impl From<Redirect> for Unserved {
    fn from(redirect: Redirect) -> Self {
        Self::Redirect(redirect)
    }
}

/// `Some` if the command does not run now.
#[inline]
pub(super) fn check(
    env: &mut Env<'_>,
    session: &mut Session,
    settings: &Settings,
    command: Command<'_>,
    origin: &mut Origin<'_, '_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Option<Flow>, Refusal> {
    if session.proxy.is_some()
        && let Origin::Client = origin
        && let Some(flow) = forward::add(env, session, settings, command, reply.written())?
    {
        return Ok(Some(flow));
    }
    match origin {
        Origin::Script(caller) => {
            from_script(env, session, command, caller)?;
            reserve::reserve(env, session, command, caller)
        }
        Origin::Client | Origin::Primary if session.multi.queue.is_some() && waits_for_exec(command.spec) => {
            queue::enqueue(env, session, settings, command, reply).map(Some)
        }
        Origin::Client | Origin::Primary | Origin::Transaction(_) => Ok(None),
    }
}

/// What the client is told of a command that was not admitted.
#[cold]
pub(super) fn redirect_or_refuse(
    env: &Env<'_>,
    session: &mut Session,
    command: Command<'_>,
    objection: Objection,
) -> Refusal {
    match objection {
        Objection::Local(refusal) if !env.thread.node.is_plain(&session.client) => {
            slot_here(env, session, command).err().map_or(refusal, Refusal::from)
        }
        Objection::Local(refusal) | Objection::Final(refusal) => refusal,
        Objection::TooOld(slot) => {
            let moved = slot_served(env, session, slot, Access::default()).err();
            Refusal::Stale(moved.unwrap_or(Redirect::TryAgain).to_string())
        }
    }
}

fn from_script(
    env: &Env<'_>,
    session: &Session,
    command: Command<'_>,
    caller: &mut Caller<'_>,
) -> Result<(), Refusal> {
    let (Command { spec, args, slot }, Some(view)) = (command, &env.view) else { return Ok(()) };
    channel_here(&env.thread.node, session, command).map_err(|_| Refusal::ScriptKeyNotLocal)?;
    if !caller.has_keys {
        return Ok(());
    }
    let access = Access { asking: caller.rules.asking, ..access(spec, session) };
    let (node, here) = (&env.thread.node, check_keys(env.thread, session, view, spec, args, slot, access));
    // The script of a plain client was admitted as a whole.
    if here.is_err() && !node.is_plain(&session.client) {
        return Err(Refusal::ScriptKeyNotLocal);
    }
    if *caller.rules.slot.get_or_insert(slot) == slot || may_cross_slots(env.thread) || caller.rules.crosses {
        Ok(())
    } else {
        Err(Refusal::ScriptCrossesSlots)
    }
}

/// Whether a request may name several slots. If so, it is counted.
fn may_cross_slots(thread: &Thread) -> bool {
    let may = thread.node.is_single();
    thread.counters.cross_slot.add(may.into());
    may
}

/// The error for a command that is not served here. Plain clients know none of a cluster's errors.
#[cold]
pub(super) fn error_text(node: &Node, session: &Session, redirect: &Redirect) -> String {
    if node.is_plain(&session.client) { NO_CURRENT_DATA.to_owned() } else { redirect.to_string() }
}

/// `None` if the command is to be tried again with the newest topology.
#[cold]
pub(super) fn reroute(
    env: &mut Env<'_>,
    session: &Session,
    why: Unserved,
    attempts: usize,
    reply: &mut ReplyWriter<'_>,
) -> Option<Flow> {
    let redirect = match why {
        Unserved::Redirect(redirect) => redirect,
        Unserved::Conflict(conflict) => return Some(session.retry(conflict)),
        Unserved::Shut(slot) if is_leaving(env, slot) => return Some(session.retry(Condition::Unpaused)),
        Unserved::Shut(slot) => {
            env.view = env.thread.node.cluster.as_ref().map(MetadataHandle::borrow_view);
            if attempts < REROUTES_MAX {
                return None;
            }
            // A replica sends the client to its primary, where commands wait for the gate.
            slot_served(env, session, slot, Access::default()).err().unwrap_or(Redirect::TryAgain)
        }
    };
    reply.error(&error_text(&env.thread.node, session, &redirect));
    Some(Flow::Done)
}

/// Whether a command that found its slot's gate shut is to wait until it is decided whose the slot is: one that looked
/// just before that began.
#[cold]
fn is_leaving(env: &Env<'_>, slot: Slot) -> bool {
    let pause = &env.thread.node.pause;
    pause.is_on(env.now)
        && (pause.holds_slot(Some(slot)) || (env.thread.node.is_single() && pause.is_switching(env.now)))
}

/// Whether others have the keys of this node's shard, and it neither serves nor copies them yet: then a command on whole
/// databases would find nothing, and answer as if that were all.
pub(super) fn lacks_its_shard(env: &Env<'_>, side: &EngineSide) -> bool {
    let node = &env.thread.node;
    if node.is_single() && !side.sees_expired {
        // Gates open and shut in ascending order.
        return ![SlotRange::ALL.first(), SlotRange::ALL.last()]
            .into_iter()
            .all(|slot| node.engine.serves(slot));
    }
    let Some(view) = env.view.as_ref().filter(|_| !env.is_replica && !side.sees_expired) else {
        return false;
    };
    let shard = view.topology.shard_of(view.me).filter(|shard| !shard.replicas.is_empty());
    let mut slots = shard.into_iter().flat_map(|shard| view.topology.slots_of(shard.id)).peekable();
    slots.peek().is_some() && !slots.any(|slot| node.engine.serves(slot) || is_leaving(env, slot))
}

/// Whether the keys of a command are served here.
#[inline(always)]
pub(super) fn keys_here(env: &Env<'_>, session: &mut Session, command: Command<'_>) -> Result<(), Redirect> {
    let Some(view) = &env.view else { return Ok(()) };
    let asking = std::mem::take(&mut session.asking);
    // The usual case needs no call.
    if command.spec.has_one_key() && view.served.has(command.slot) {
        return Ok(());
    }
    let Command { spec, args, slot } = command;
    let mut access = access(spec, session);
    access.asking |= asking;
    check_keys(env.thread, session, view, spec, args, slot, access)
}

/// The slot of any command's keys or shard channels, if it has some and they are served here.
pub(super) fn slot_here(
    env: &Env<'_>,
    session: &mut Session,
    command: Command<'_>,
) -> Result<Option<Slot>, Redirect> {
    if session.proxy.is_some() {
        return forward::slot_of(env, command);
    }
    if let Some(slot) = channel_here(&env.thread.node, session, command)? {
        return Ok(Some(slot));
    }
    let Some(slot) = first_slot(command.spec, command.args) else { return Ok(None) };
    keys_here(env, session, Command { slot, ..command }).map(|()| Some(slot))
}

fn channel_here(node: &Node, session: &Session, command: Command<'_>) -> Result<Option<Slot>, Redirect> {
    let Some(channels) = pubsub::shard_channels(command.spec, command.args) else { return Ok(None) };
    pubsub::served(node, session, channels)?;
    Ok(channels.get(0).map(Slot::of_key))
}

/// Whether the keys of a transaction are in one slot that is served here.
pub(super) fn queue_here(env: &Env<'_>, session: &mut Session, queue: &Queue) -> Result<(), Redirect> {
    if env.view.is_none() || session.proxy.is_some() {
        return Ok(());
    }
    let named = queue
        .slot()
        .or_else(|error| may_cross_slots(env.thread).then(|| Some((NO_SLOT, queue.flags()))).ok_or(error));
    let Some((slot, flags)) = named? else { return Ok(()) };
    let (readonly, asking) = (session.readonly, std::mem::take(&mut session.asking));
    slot_served(env, session, slot, Access { write: flags.contains(Flags::WRITE), readonly, asking })
}

/// Whether the slot of a CLUSTERSCAN cursor is served here.
pub(super) fn cursor_here(
    env: &Env<'_>,
    session: &Session,
    Command { spec, args, .. }: Command<'_>,
) -> Result<(), Redirect> {
    match args.at(1).contains(&b'{') {
        true => slot_served(env, session, Slot::of_key(args.at(1)), access(spec, session)),
        false => Ok(()),
    }
}

fn slot_served(env: &Env<'_>, session: &Session, slot: Slot, access: Access) -> Result<(), Redirect> {
    env.view.as_ref().map_or(Ok(()), |view| check_slot(&env.thread.node, session, view, slot, access))
}

/// What the command asks of its slot.
#[inline]
fn access(spec: &CommandSpec, session: &Session) -> Access {
    Access {
        write: spec.flags.contains(Flags::WRITE),
        readonly: session.readonly,
        asking: session.asking || spec.flags.contains(Flags::ASKING),
    }
}

/// Whether the command is served here; `slot` is that of its first key.
fn check_keys(
    thread: &Thread,
    session: &Session,
    view: &View,
    spec: &CommandSpec,
    args: Args<'_>,
    slot: Slot,
    access: Access,
) -> Result<(), Redirect> {
    if !spec.has_one_key() {
        match placement(spec, args, slot) {
            Placement::One => {}
            Placement::Several if may_cross_slots(thread) => {}
            // Who has its first key says what is wrong with the others.
            Placement::None if spec.first_key().is_some() => {}
            Placement::None => return Ok(()),
            // The first key is looked at before the others.
            Placement::Several if view.topology.owner(slot).is_none() => return Err(Redirect::SlotNotServed),
            Placement::Several => return Err(Redirect::CrossSlot),
        }
    }
    check_slot(&thread.node, session, view, slot, access)
}

/// Whether the slot is served here.
#[inline]
fn check_slot(
    node: &Node,
    session: &Session,
    view: &View,
    slot: Slot,
    access: Access,
) -> Result<(), Redirect> {
    if view.served.has(slot) {
        return Ok(());
    }
    // Who reads from a copy that is none at the moment, an old one, or one of a part, is sent to the primary.
    let reads_here = access.readonly || node.is_plain(&session.client);
    let readonly = reads_here && is_readable_replica(view, slot);
    let access = Access { readonly, ..access };
    match route(&view.topology, &view.standing, slot, access) {
        Route::Serve => Ok(()),
        refused @ (Route::Moved { .. } | Route::SlotNotServed | Route::ClusterDown) => {
            Redirector { config: &node.config, session }.refusal(&view.topology, refused).map_or(Ok(()), Err)
        }
    }
}

/// In how many slots a command's keys are.
enum Placement {
    /// It names none. The engine runs it, which mostly means that it says what is wrong.
    None,
    /// All in that of the first.
    One,
    /// They are scattered.
    Several,
}

fn placement(spec: &CommandSpec, args: Args<'_>, slot: Slot) -> Placement {
    let Ok(mut keys) = keys(spec, args).map(Iterator::peekable) else { return Placement::None };
    if keys.peek().is_none() {
        Placement::None
    } else if keys.all(|index| Slot::of_key(args.at(index)) == slot) {
        Placement::One
    } else {
        Placement::Several
    }
}
