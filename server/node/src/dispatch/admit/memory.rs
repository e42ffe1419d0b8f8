//! The memory that a request needs before it runs, and whether it must wait for that.

use nuthatch_budget::{Admission, Load, Share};
use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Handler, NodeCommand, Traits, TransactionCommand, lookup,
};
use nuthatch_proto::resp::Args;

use crate::clients::registration_cost;
use crate::dispatch::command::Command;
use crate::dispatch::env::Env;
use crate::dispatch::eviction;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::thread::EngineSide;
use crate::effects::feed::UNREAD_MAX;
use crate::state::Node;
use crate::state::session::Session;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};

/// A shorter request takes the fast path, which reserves nothing.
pub(in crate::dispatch) const RESERVES_FROM: usize = headroom::LARGE / 4;

/// What a stored element takes beside its bytes.
const PER_ELEMENT: usize = 32;

/// From so many keys or channels on, their registrations are reserved.
const MANY_NAMES: usize = 512;

fn publishes(spec: &CommandSpec) -> bool {
    matches!(spec.handler, Handler::Node(NodeCommand::Publish | NodeCommand::SPublish))
}

fn subscribes(spec: &CommandSpec) -> bool {
    matches!(
        spec.handler,
        Handler::Node(NodeCommand::Subscribe | NodeCommand::PSubscribe | NodeCommand::SSubscribe)
    )
}

/// What the channels of a request would take. EXEC counts as the commands that it would run.
#[inline]
fn subscription_cost(session: &Session, Command { spec, args, .. }: Command<'_>) -> usize {
    let cost = |(spec, args): (&CommandSpec, Args<'_>)| {
        if subscribes(spec) { registration_cost(args.len() - 1, args.bytes()) } else { 0 }
    };
    match (spec.handler, session.multi.queue.as_deref()) {
        (Handler::Transaction(TransactionCommand::Exec), Some(queue))
            if queue.flags().contains(Flags::PUBSUB) =>
        {
            queue.requests().map(cost).sum()
        }
        _ => cost((spec, args)),
    }
}

/// Whether the node keeps an entry for each key or channel of the command.
fn registers(spec: &CommandSpec) -> bool {
    spec.flags.contains(Flags::BLOCKING)
        || subscribes(spec)
        || spec.handler == Handler::Transaction(TransactionCommand::Watch)
}

/// Whether a large request's own buffer becomes the stored value.
fn keeps_buffer(spec: &CommandSpec) -> bool {
    use DataCommand::{GetSet, PSetEx, Set, SetEx, SetNx};
    matches!(spec.handler, Handler::Data(Set | SetEx | PSetEx | SetNx | GetSet))
}

/// How often a request that is still arriving will be copied, into the store and the logs. It has its own buffer if `is_large`.
pub(crate) fn copies_of(node: &Node, name: Option<&[u8]>, is_large: bool) -> usize {
    match name.and_then(lookup) {
        Some(spec) if is_large && keeps_buffer(spec) => logged_copies(node),
        Some(spec) if matches!(spec.handler, Handler::Data(_)) && !spec.flags.contains(Flags::WRITE) => 0,
        Some(_) | None => 1 + logged_copies(node),
    }
}

/// About how much a command allocates for copies of its arguments. It reserves results and replies itself.
pub(in crate::dispatch) fn memory_needed(node: &Node, spec: &CommandSpec, args: Args<'_>) -> usize {
    let bytes = args.bytes();
    if args.len() >= MANY_NAMES && registers(spec) {
        return registration_cost(args.len(), bytes);
    }
    if bytes + PER_ELEMENT * args.len() < RESERVES_FROM || !spec.flags.contains(Flags::WRITE) {
        return bytes;
    }
    let stored = bytes + if spec.flags.contains(Flags::DENYOOM) { PER_ELEMENT * args.len() } else { 0 };
    // A buffer that is filled in many steps grows by doubling.
    let longest = args.iter().map(<[u8]>::len).max().unwrap_or(0);
    stored + logged_copies(node) * (2 * bytes - longest + bytes / 8)
}

/// How many copies of a write the logs and the stream for Redis replicas make.
fn logged_copies(node: &Node) -> usize {
    let effects = &node.effects;
    usize::from(effects.is_recorded())
        + usize::from(effects.disk.is_logging())
        + 2 * usize::from(effects.feed.is_on())
}

/// What a client's request needs before it begins. EXEC counts as the commands that it would run.
#[inline]
fn needed_to_begin(node: &Node, session: &Session, Command { spec, args, .. }: Command<'_>) -> usize {
    match (spec.handler, session.multi.queue.as_deref()) {
        (_, None) if args.len() >= MANY_NAMES && registers(spec) => memory_needed(node, spec, args),
        _ if args.bytes() + PER_ELEMENT * args.len() + session.multi.queued_bytes() < RESERVES_FROM => 0,
        (Handler::Transaction(TransactionCommand::Exec), Some(queue)) if session.proxy.is_none() => {
            let stores = queue.requests().filter(|(spec, _)| spec.flags.contains(Flags::DENYOOM));
            stores.map(|(_, args)| args.bytes() + PER_ELEMENT * args.len()).sum::<usize>()
                * (1 + logged_copies(node))
        }
        // The message that the subscribers share, and its copy for other nodes.
        (_, None) if publishes(spec) => 2 * args.bytes(),
        (_, None) if session.proxy.is_none() => memory_needed(node, spec, args),
        (_, Some(_) | None) => args.bytes(),
    }
}

/// Takes that memory. `Ok(false)` if the request must wait for it.
#[inline]
pub(super) fn reserve(
    env: &Env<'_>,
    session: &Session,
    side: &EngineSide,
    command: Command<'_>,
) -> Result<bool, Refusal> {
    let Command { spec, args, .. } = command;
    let subscribed = subscription_cost(session, command);
    if subscribed > 0 && !BUDGET.admits_subscriptions(subscribed as u64) {
        return Err(Refusal::Subscriptions);
    }
    let mut needed = needed_to_begin(&env.thread.node, session, command);
    if side.request.is_some()
        && keeps_buffer(spec)
        && session.multi.queue.is_none()
        && session.proxy.is_none()
    {
        needed = needed.saturating_sub(args.iter().skip(2).map(<[u8]>::len).max().unwrap_or(0));
    }
    // A long queue grows in small steps, each of which would pass.
    let queued = session.multi.queued_bytes();
    let is_discarded = command.spec.handler == Handler::Transaction(TransactionCommand::Discard);
    if queued >= RESERVES_FROM
        && command.args.bytes() < headroom::LARGE
        && !is_discarded
        && session.client.must_wait_for(&mut env.thread.memory.request(), needed.max(RESERVES_FROM))
    {
        return Ok(false);
    }
    // A large request does not come to `must_wait`. Deferring it makes a copy.
    if needed >= headroom::LARGE
        && command.spec.flags.contains(Flags::DENYOOM)
        && env.thread.node.snapshots.defers_writes(&env.thread.node.config.settings(), true)
        && needed < headroom::available() / 2
    {
        return Ok(false);
    }
    eviction::obtain(env, session, needed)
}

/// Whether a client's command must wait for the memory controller or a snapshot. Logins and commands about the node never do.
/// Deletions wait only for a snapshot, which copies what they delete.
#[inline]
pub(in crate::dispatch) fn must_wait(
    env: &Env<'_>,
    session: &Session,
    side: &EngineSide,
    Command { spec, args, .. }: Command<'_>,
) -> bool {
    let flags = match (spec.handler, session.multi.queue.as_deref()) {
        (Handler::Script(_), None) => Flags::DENYOOM,
        _ => eviction::effective_flags(&env.thread.node, session, spec, args),
    };
    // A client with a reservation may be what the others wait for.
    if BUDGET.has_load(Load::Overfull) && may_force_reply(spec, args) && !session.client.has_reservation() {
        return true;
    }
    let may_push = || {
        let is_observed = !side.settings.notice_classes.is_empty() || env.thread.node.monitors.any();
        spec.flags.union(flags).contains(Flags::MAY_REPLICATE)
            || (is_observed && flags.contains(Flags::DENYOOM))
    };
    if BUDGET.has_many_pushes() && may_push() && !env.thread.memory.request().has_waited() {
        return true;
    }
    if flags.contains(Flags::DENYOOM) {
        let node = &env.thread.node;
        let is_about_to_free = || {
            BUDGET.shrinkable_backlog() > 0 || (BUDGET.was_eviction_suspended() && eviction::owns_data(node))
        };
        if BUDGET.refuses_writes() && is_about_to_free() && !has_waited_enough(env) {
            return true;
        }
        if node.effects.feed.is_on() && awaits_followers_memory(env) {
            return true;
        }
        if node.engine.is_followed() && node.snapshots.defers_writes(&side.settings, true) {
            return true;
        }
        let db =
            if side.has_database_rules() { eviction::target(node, session.db, spec, args) } else { None };
        return eviction::must_wait(env.thread, side, db.unwrap_or(session.db), args);
    }
    if !matches!(spec.handler, Handler::Data(_)) && (publishes(spec) || registers(spec)) {
        return BUDGET.admit(true) == Admission::Wait && !has_waited_enough(env);
    }
    flags.contains(Flags::WRITE) && env.thread.node.snapshots.defers_writes(&side.settings, false)
}

/// Disconnects the Redis replicas whose queues would get a write refused. Returns whether their memory is worth a wait.
fn awaits_followers_memory(env: &Env<'_>) -> bool {
    let cannot_evict = || !BUDGET.limits().evicts || BUDGET.has_nothing_to_evict();
    let would_refuse =
        BUDGET.refuses_writes() || (BUDGET.process_limit().is_some() && cannot_evict() && BUDGET.is_full(0));
    if !would_refuse {
        return false;
    }
    let feed = &env.thread.node.effects.feed;
    feed.disconnect_congested(
        UNREAD_MAX.max(BUDGET.share(Share::Clients) / 2),
        "holds the memory that writes need",
    );
    feed.has_just_dropped() && !has_waited_enough(env)
}

fn has_waited_enough(env: &Env<'_>) -> bool {
    env.thread.memory.request().has_waited_enough(clock::since_epoch())
}

/// Whether a command may have a large reply, and cannot be repeated once it knows.
#[cold]
fn may_force_reply(spec: &CommandSpec, args: Args<'_>) -> bool {
    match spec.handler {
        Handler::Data(_) => args.len() > 2 && spec.traits.contains(Traits::LARGE_REPLY),
        Handler::Script(_) | Handler::Transaction(TransactionCommand::Exec) => true,
        Handler::Transaction(_) | Handler::Keyspace(_) | Handler::Node(_) | Handler::Container => false,
    }
}
