//! Refuses writes of module types until every node can read them.

use nuthatch_proto::command_table::{DataCommand, Flags};
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;

type Run = fn(&mut Context<'_>, &mut LockedSlots<'_>, Args<'_>, &mut ReplyWriter<'_>) -> Handled;

const DISABLED: CommandError = CommandError::Other(
    "ERR JSON documents and Bloom filters need cluster version 4: upgrade all nodes, and check cluster-max-version",
);

/// Refuses a write that older nodes could not read.
pub(super) fn check_enabled(slots: &LockedSlots<'_>) -> Handled {
    if slots.tuned().modules.is_enabled() { Ok(()) } else { Err(DISABLED) }
}

/// The same if the command writes.
pub(super) fn check_command(command: DataCommand, slots: &LockedSlots<'_>) -> Handled {
    if command.spec().flags.contains(Flags::WRITE) { check_enabled(slots) } else { Ok(()) }
}

/// Runs the handler of a command after that check.
#[inline(never)]
pub(super) fn run(
    command: DataCommand,
    handler: Run,
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    check_command(command, slots)?;
    handler(cx, slots, args, reply)
}

#[cfg(test)]
mod tests;
