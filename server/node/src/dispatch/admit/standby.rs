//! What a node refuses while its cluster's standby role keeps it from writing.

use nuthatch_cluster::standby::pair::Role;
use nuthatch_proto::command_table::{CommandSpec, DataCommand, Flags, Handler, keys};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::Args;
use nuthatch_proto::slot::Slot;

use super::runs_any;
use crate::dispatch::command::Command;
use crate::dispatch::refusal::Refusal;
use crate::state::Node;
use crate::state::session::Session;

const STARTING: Refusal = Refusal::Role("LOADING This node is checking that its cluster is the active one");
const NOT_ACTIVE: Refusal =
    Refusal::Role("READONLY This cluster is not the active one. See `nuthatch standby status`");
const INCOMPLETE: &str = "LOADING This standby cluster has no complete copy of the slot yet";
const UNBOUNDED: &str = "ERR CLIENT STALENESS and CLIENT AFTER need the active cluster";

/// In a writable role the refusal is brief, so the proxy port sends the write again.
pub(super) fn refuse_write(node: &Node, session: &Session) -> Refusal {
    match node.effects.standby.pair().role.is_writable() {
        true if session.client.forwarded.is_some() => Redirect::TryAgain.into(),
        true => STARTING,
        false => NOT_ACTIVE,
    }
}

pub(super) fn by_role(
    node: &Node,
    session: &Session,
    Command { spec, args, .. }: Command<'_>,
) -> Option<Refusal> {
    if runs_any(session, spec, |spec| spec.flags.contains(Flags::WRITE)) {
        return Some(refuse_write(node, session));
    }
    if session.reads.any()
        && matches!(node.effects.standby.pair().role, Role::Standby | Role::Fenced)
        && named_slots(spec, args).next().is_some()
    {
        return Some(Refusal::Role(UNBOUNDED));
    }
    check_copy(node, spec, args).err()
}

/// Refuses a command that may read a slot whose copy is incomplete.
#[cold]
pub(super) fn check_copy(node: &Node, spec: &CommandSpec, args: Args<'_>) -> Result<(), Refusal> {
    let is_incomplete = node.engine.is_frozen()
        && match reads_unnamed_keys(spec, args) {
            true => node.has_incomplete_slots(),
            false => node.effects.has_incomplete(named_slots(spec, args)),
        };
    if is_incomplete { Err(Refusal::Role(INCOMPLETE)) } else { Ok(()) }
}

fn named_slots(spec: &CommandSpec, args: Args<'_>) -> impl Iterator<Item = Slot> {
    let positions =
        keys(spec, args).ok().filter(|_| matches!(spec.handler, Handler::Data(_) | Handler::Script(_)));
    positions.into_iter().flatten().map(move |at| Slot::of_key(args.at(at)))
}

fn reads_unnamed_keys(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_pattern = || args.iter().skip(2).any(|word| word.contains(&b'*'));
    matches!(spec.handler, Handler::Keyspace(_))
        || (spec.handler == Handler::Data(DataCommand::SortRo) && has_pattern())
}
