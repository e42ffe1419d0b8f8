//! Where the proxy port sends a request, given the [`Routing`] of its command and the client's state.

use nuthatch_cluster::forwarding::entry::FIRST_SLOT;
use nuthatch_config::Settings;
use nuthatch_proto::command_table::{
    CommandSpec, Flags, Group, Handler, KeyspaceCommand, NodeCommand, Routing, ScriptCommand, Targets,
    TransactionCommand, keys,
};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::slot::Slot;

use crate::dispatch::command::{Command, waits_for_exec};
use crate::dispatch::env::Env;
use crate::dispatch::refusal::Refusal;
use crate::dispatch::thread::Thread;
use crate::state::proxy::Kind;
use crate::state::queue::Queue;
use crate::state::session::Session;

pub(super) enum Target {
    /// It runs on this node.
    Local,
    /// It begins a transaction or is queued in one, which nobody else can observe.
    Queue,
    /// The owner of a slot.
    Slot(Slot),
    /// The same, in order with the client's requests to all other slots.
    Ordered(Slot),
    /// The owners of several slots.
    Split,
    /// It needs a round of its own.
    Alone(Slot, Kind),
}

pub(super) fn target(
    env: &Env<'_>,
    session: &Session,
    settings: &Settings,
    command: Command<'_>,
) -> Result<Target, Refusal> {
    let (Command { spec, args, .. }, queue) = (command, session.multi.queue.as_deref());
    if let Handler::Transaction(which) = spec.handler {
        return match (which, queue) {
            (TransactionCommand::Multi, _) | (TransactionCommand::Unwatch, Some(_)) => Ok(Target::Queue),
            (TransactionCommand::Exec, Some(queue)) if !queue.spoilt => {
                of_transaction(env.thread, session, settings, queue)
            }
            (TransactionCommand::Watch, None) => Ok(Target::Alone(
                with_watch(session, slot_of(env, command)?)?.unwrap_or(FIRST_SLOT),
                Kind::Watch,
            )),
            _ => Ok(Target::Local),
        };
    }
    Ok(match spec.routing {
        _ if queue.is_some() && spec.flags.contains(Flags::NO_MULTI) => {
            return Err(Refusal::NotInTransaction);
        }
        Routing::OneNode => return Err(Refusal::NotOnProxy),
        _ if queue.is_some() && waits_for_exec(spec) => Target::Queue,
        Routing::Connection if spec.handler == Handler::Node(NodeCommand::ClientPosition) => {
            Target::Alone(FIRST_SLOT, Kind::Position)
        }
        Routing::Connection => Target::Local,
        // `net/proxy/search` forwards them, as it does for the other ports.
        _ if spec.group == Group::Search => Target::Local,
        // Unlike a query, a request to the only primary waits for a client that is moving there.
        _ if spec.handler == Handler::Node(NodeCommand::ClientUnblock) && env.thread.node.is_sharded() => {
            Target::Local
        }
        _ if spec.handler == Handler::Node(NodeCommand::Info) => {
            Target::Alone(FIRST_SLOT, Kind::Info(args.skip(1).into()))
        }
        // To the node that CONFIG GET describes.
        Routing::FanOut(..) if super::shared::sets_member_option(command) => {
            Target::Ordered(env.thread.routes().home)
        }
        Routing::FanOut(..) if spec.handler == Handler::Keyspace(KeyspaceCommand::Scan) => {
            Target::Alone(FIRST_SLOT, Kind::Scan(args.into()))
        }
        Routing::FanOut(targets, merge) => Target::Alone(FIRST_SLOT, Kind::FanOut(targets, merge)),
        Routing::Keys
            if spec.handler == Handler::Node(NodeCommand::Ping) && session.client.is_restricted() =>
        {
            Target::Local
        }
        Routing::Keys | Routing::Split(_) | Routing::SplitOnReplay => match slot_of(env, command) {
            Ok(Some(slot)) if may_block(command) => Target::Alone(slot, Kind::Blocking),
            Ok(Some(slot)) => Target::Slot(slot),
            Ok(None) if spec.group == Group::PubSub => Target::Ordered(FIRST_SLOT),
            Ok(None) => Target::Ordered(env.thread.routes().home),
            Err(_) => super::split::check(settings, command).map(|()| Target::Split)?,
        },
    })
}

fn of_transaction(
    thread: &Thread,
    session: &Session,
    settings: &Settings,
    queue: &Queue,
) -> Result<Target, Refusal> {
    let is_watched = session.proxy.as_ref().is_some_and(|proxy| proxy.watch.is_some());
    let is_local = |spec: &CommandSpec| spec.routing == Routing::Connection;
    if queue.specs().any(|spec| is_local(spec) && spec.handler != Handler::Node(NodeCommand::Select)) {
        let fits = |spec| {
            is_local(spec) || matches!(spec.handler, Handler::Node(NodeCommand::Ping | NodeCommand::Echo))
        };
        return if queue.specs().all(fits) && !is_watched {
            Ok(Target::Local)
        } else if queue.specs().any(|spec| is_local(spec) && spec.group == Group::Search) {
            Err(Refusal::IndexInTransaction)
        } else {
            Err(Refusal::MixedTransaction)
        };
    }
    let routes = thread.routes();
    let needs_all = |spec: &CommandSpec| matches!(spec.routing, Routing::FanOut(targets, _) if targets != Targets::Written);
    if routes.primaries.len() > 1
        && queue.specs().any(|spec| needs_all(spec) && !crate::admin::shared::is_change(spec))
    {
        return Err(Refusal::NeedsAllShards);
    }
    let db = super::selected(&queue.commands, thread.node.engine.databases());
    let is_plain = !is_watched && db.is_none();
    if is_plain && queue.slot().is_err() && settings.proxy.split_transactions {
        return Ok(Target::Split);
    }
    let slot = with_watch(session, queue.slot()?.map(|(slot, _)| slot))?.unwrap_or(FIRST_SLOT);
    Ok(match is_plain {
        false => Target::Alone(slot, Kind::Exec(db)),
        true if queue.commands.iter().all(|queued| queued.slot.is_some()) => Target::Slot(slot),
        true => Target::Ordered(slot),
    })
}

/// The one slot of these keys and the watched ones.
fn with_watch(session: &Session, slot: Option<Slot>) -> Result<Option<Slot>, Redirect> {
    match (slot, session.proxy.as_ref().and_then(|proxy| proxy.watch)) {
        (Some(slot), Some(watched)) if slot != watched => Err(Redirect::CrossSlot),
        (slot, watched) => Ok(slot.or(watched)),
    }
}

/// The one slot of a command's keys or shard channel, if it has any.
pub(in crate::dispatch) fn slot_of(env: &Env<'_>, command: Command<'_>) -> Result<Option<Slot>, Redirect> {
    let Command { spec, args, slot } = command;
    // Not the topology's layout: a node outside a cluster has only its options.
    if !env.thread.node.is_sharded() {
        return Ok(Some(FIRST_SLOT));
    }
    if matches!(spec.handler, Handler::Data(_)) && spec.has_one_key() {
        return Ok(Some(slot));
    }
    if spec.handler == Handler::Node(NodeCommand::SPublish) {
        return Ok(Some(Slot::of_key(args.at(1))));
    }
    let mut slots = keys(spec, args).into_iter().flatten().map(|index| Slot::of_key(args.at(index)));
    // The owner of the first key reports arguments that make no sense.
    let first = slots.next().or_else(|| args.get(spec.first_key()?).map(Slot::of_key));
    if slots.all(|slot| Some(slot) == first) { Ok(first) } else { Err(Redirect::CrossSlot) }
}

fn may_block(Command { spec, args, .. }: Command<'_>) -> bool {
    spec.flags.contains(Flags::BLOCKING)
        && (spec.group != Group::Stream || args.iter().any(|word| word.eq_ignore_ascii_case(b"block")))
}

/// Whether the command must not run twice.
pub(super) fn writes(spec: &CommandSpec) -> bool {
    let may_write = match spec.handler {
        Handler::Script(script) => script != ScriptCommand::Load,
        Handler::Node(NodeCommand::Debug) => true,
        Handler::Data(_)
        | Handler::Keyspace(_)
        | Handler::Node(_)
        | Handler::Transaction(_)
        | Handler::Container => spec.flags.intersects(Flags::WRITE.union(Flags::MAY_REPLICATE)),
    };
    may_write && !spec.flags.contains(Flags::READONLY)
}

/// Whether a second run of this write leaves what the first has left. The cluster's metadata stores its effect, so it has no receipt.
pub(super) fn is_idempotent(spec: &CommandSpec) -> bool {
    use NodeCommand::{FunctionDelete, FunctionFlush, FunctionLoad, FunctionRestore};
    matches!(spec.handler, Handler::Node(FunctionLoad | FunctionDelete | FunctionFlush | FunctionRestore))
}

/// Whether all writes of the command, or of the transaction that it runs, are logged with a receipt.
#[inline]
pub(super) fn is_recoverable(queue: Option<&Queue>, spec: &CommandSpec) -> bool {
    let has_receipt = |spec: &CommandSpec| {
        matches!(spec.handler, Handler::Data(_) | Handler::Script(_) | Handler::Node(NodeCommand::Publish))
            || !writes(spec)
    };
    has_receipt(spec) && queue.is_none_or(|queue| queue.specs().all(has_receipt))
}
