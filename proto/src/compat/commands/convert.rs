//! Conversions between the released command types and the current ones, also for the `compat` modules of other crates.

use super::{
    CommandSpec, DataCommand, Group, Handler, KeyspaceCommand, NodeCommand, ScriptCommand, TransactionCommand,
};
use crate::commands::Handler::{Data, Node};
use crate::commands::{self as current, DataCommand as D, Flags, NodeCommand as N, Routing};
use crate::resp::Args;

/// Where the flags of a released row hold its number in [`SHARED`].
pub(super) const SHARED_SHIFT: u32 = 26;

/// The commands that were released under another command's handler: their number, their own handler, and that one.
const SHARED: &[(u32, current::Handler, Handler)] = &[
    (1, Data(D::XCfgSet), Handler::Data(DataCommand::XSetId)),
    (2, Data(D::XIdmpRecord), Handler::Data(DataCommand::XSetId)),
    (3, Data(D::IncrEx), Handler::Data(DataCommand::IncrByFloat)),
    (4, Node(N::ClientAfter), Handler::Node(NodeCommand::ClientDurability)),
    (5, Node(N::ClientPosition), Handler::Node(NodeCommand::ClientDurability)),
    (6, Node(N::ClientStaleness), Handler::Node(NodeCommand::ClientDurability)),
    (7, Node(N::ClusterStandby), Handler::Node(NodeCommand::ClusterRecover)),
    (10, Data(D::BfAdd), Handler::Data(DataCommand::MODULE)),
    (11, Data(D::BfCard), Handler::Data(DataCommand::MODULE)),
    (12, Data(D::BfDebug), Handler::Data(DataCommand::MODULE)),
    (13, Data(D::BfExists), Handler::Data(DataCommand::MODULE)),
    (14, Data(D::BfInfo), Handler::Data(DataCommand::MODULE)),
    (15, Data(D::BfInsert), Handler::Data(DataCommand::MODULE)),
    (16, Data(D::BfLoadChunk), Handler::Data(DataCommand::MODULE)),
    (17, Data(D::BfMAdd), Handler::Data(DataCommand::MODULE)),
    (18, Data(D::BfMExists), Handler::Data(DataCommand::MODULE)),
    (19, Data(D::BfReserve), Handler::Data(DataCommand::MODULE)),
    (20, Data(D::BfScanDump), Handler::Data(DataCommand::MODULE)),
    (24, Data(D::JsonArrAppend), Handler::Data(DataCommand::MODULE)),
    (25, Data(D::JsonArrIndex), Handler::Data(DataCommand::MODULE)),
    (26, Data(D::JsonArrInsert), Handler::Data(DataCommand::MODULE)),
    (27, Data(D::JsonArrLen), Handler::Data(DataCommand::MODULE)),
    (28, Data(D::JsonArrPop), Handler::Data(DataCommand::MODULE)),
    (29, Data(D::JsonArrTrim), Handler::Data(DataCommand::MODULE)),
    (30, Data(D::JsonClear), Handler::Data(DataCommand::MODULE)),
    (31, Data(D::JsonDebugMemory), Handler::Data(DataCommand::MODULE)),
    (32, Data(D::JsonDel), Handler::Data(DataCommand::MODULE)),
    (33, Data(D::JsonForget), Handler::Data(DataCommand::MODULE)),
    (34, Data(D::JsonGet), Handler::Data(DataCommand::MODULE)),
    (35, Data(D::JsonMerge), Handler::Data(DataCommand::MODULE)),
    (36, Data(D::JsonMGet), Handler::Data(DataCommand::MODULE)),
    (37, Data(D::JsonMSet), Handler::Data(DataCommand::MODULE)),
    (38, Data(D::JsonNumIncrBy), Handler::Data(DataCommand::MODULE)),
    (39, Data(D::JsonNumMultBy), Handler::Data(DataCommand::MODULE)),
    (40, Data(D::JsonObjKeys), Handler::Data(DataCommand::MODULE)),
    (41, Data(D::JsonObjLen), Handler::Data(DataCommand::MODULE)),
    (42, Data(D::JsonResp), Handler::Data(DataCommand::MODULE)),
    (43, Data(D::JsonSet), Handler::Data(DataCommand::MODULE)),
    (44, Data(D::JsonStrAppend), Handler::Data(DataCommand::MODULE)),
    (45, Data(D::JsonStrLen), Handler::Data(DataCommand::MODULE)),
    (46, Data(D::JsonToggle), Handler::Data(DataCommand::MODULE)),
    (47, Data(D::JsonType), Handler::Data(DataCommand::MODULE)),
    (48, Node(N::JsonDebugHelp), Handler::Node(NodeCommand::ObjectHelp)),
];

/// The current handler of the same name.
#[inline]
pub fn current_handler(handler: Handler) -> current::Handler {
    match handler {
        Handler::Data(command) => current::Handler::Data(command.current()),
        Handler::Keyspace(command) => current::Handler::Keyspace(command.current()),
        Handler::Node(command) => current::Handler::Node(command.current()),
        Handler::Transaction(command) => current::Handler::Transaction(command.current()),
        Handler::Script(command) => current::Handler::Script(command.current()),
        Handler::Container => current::Handler::Container,
    }
}

/// The released handler and the row's number; `None` for a later command.
fn released_handler(handler: current::Handler) -> Option<(Handler, u32)> {
    let own = match handler {
        current::Handler::Data(command) => DataCommand::of(command).map(Handler::Data),
        current::Handler::Keyspace(command) => KeyspaceCommand::of(command).map(Handler::Keyspace),
        current::Handler::Node(command) => NodeCommand::of(command).map(Handler::Node),
        current::Handler::Transaction(command) => TransactionCommand::of(command).map(Handler::Transaction),
        current::Handler::Script(command) => ScriptCommand::of(command).map(Handler::Script),
        current::Handler::Container => Some(Handler::Container),
    };
    own.map(|own| (own, 0)).or_else(|| {
        SHARED.iter().find(|(_, own, _)| *own == handler).map(|&(number, _, shared)| (shared, number))
    })
}

/// The command that a released caller means. Where several share a handler, the request's name tells them apart.
#[inline]
pub fn current_data(command: DataCommand, args: Args<'_>) -> D {
    if matches!(command, DataCommand::MODULE | DataCommand::IncrByFloat | DataCommand::XSetId)
        && let Some(spec) = args.get(0).and_then(current::lookup)
        && let Data(named) = args.get(1).and_then(|name| spec.subcommand(name)).unwrap_or(spec).handler
        && released_data(named) == command
    {
        return named;
    }
    command.current()
}

/// The reverse of [`current_data`]. A later command, which a loaded log may hold, becomes [`DataCommand::MODULE`].
pub fn released_data(command: D) -> DataCommand {
    match released_handler(Data(command)) {
        Some((Handler::Data(released), _)) => released,
        Some(_) | None => DataCommand::MODULE,
    }
}

/// The current command of the same name.
#[inline]
pub fn current_keyspace(command: KeyspaceCommand) -> current::KeyspaceCommand {
    command.current()
}

/// The released command of the same name, if there is one.
pub fn released_keyspace(command: current::KeyspaceCommand) -> Option<KeyspaceCommand> {
    KeyspaceCommand::of(command)
}

/// The row for the functions that were released. It has no subcommands and no routing, which those do not read.
///
/// It is converted field by field, because a caller may have built or changed the row.
#[inline]
pub fn current_spec(spec: &CommandSpec) -> current::CommandSpec {
    let shared = match spec.flags.bits() >> SHARED_SHIFT {
        0 => None,
        number => SHARED.iter().find(|(own, ..)| *own == number),
    };
    current::CommandSpec {
        handler: shared.map_or_else(|| current_handler(spec.handler), |&(_, own, _)| own),
        flags: spec.flags & Flags::all(),
        group: spec.group.current(),
        routing: Routing::Keys,
        traits: current::Traits::empty(),
        subcommands: &[],
        name: spec.name,
        arity: spec.arity,
        acl: spec.acl,
        keys: spec.keys,
        since: spec.since,
        history: spec.history,
        deprecated: spec.deprecated,
        complexity: spec.complexity,
        summary: spec.summary,
        tips: spec.tips,
        syntax: spec.syntax,
    }
}

/// Leaks the subcommands, so it is only for building the released table.
pub(super) fn released_spec(spec: &current::CommandSpec) -> Option<CommandSpec> {
    let (handler, number) = released_handler(spec.handler)?;
    let subcommands: Vec<_> = spec.subcommands.iter().filter_map(released_spec).collect();
    if handler == Handler::Container && subcommands.is_empty() {
        return None;
    }
    Some(CommandSpec {
        handler,
        flags: spec.flags | Flags::from_bits_retain(number << SHARED_SHIFT),
        group: Group::of(spec.group).unwrap_or(Group::Generic),
        subcommands: subcommands.leak(),
        name: spec.name,
        arity: spec.arity,
        acl: spec.acl,
        keys: spec.keys,
        since: spec.since,
        history: spec.history,
        deprecated: spec.deprecated,
        complexity: spec.complexity,
        summary: spec.summary,
        tips: spec.tips,
        syntax: spec.syntax,
    })
}
