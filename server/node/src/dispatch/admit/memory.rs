//! The memory that a request needs before it runs.

use nuthatch_proto::internal::command_table::{CommandSpec, Flags};
use nuthatch_proto::resp::Args;

use crate::state::Node;
use crate::sys::headroom;

/// A shorter request takes the fast path, which reserves nothing.
pub(in crate::dispatch) const RESERVES_FROM: usize = headroom::LARGE / 4;

/// What a stored element takes beside its bytes.
const PER_ELEMENT: usize = 32;

/// About how much a command allocates for copies of its arguments. It reserves results and replies itself.
pub(in crate::dispatch) fn memory_needed(node: &Node, spec: &CommandSpec, args: Args<'_>) -> usize {
    let (effects, bytes) = (&node.effects, args.bytes());
    if bytes + PER_ELEMENT * args.len() < RESERVES_FROM || !spec.flags.contains(Flags::WRITE) {
        return bytes;
    }
    let stored = bytes + if spec.flags.contains(Flags::DENYOOM) { PER_ELEMENT * args.len() } else { 0 };
    let logs = usize::from(effects.is_recorded())
        + usize::from(effects.disk.is_logging())
        + 2 * usize::from(effects.feed.is_on());
    // A buffer that is filled in many steps grows by doubling.
    let longest = args.iter().map(<[u8]>::len).max().unwrap_or(0);
    stored + logs * (2 * bytes - longest + bytes / 8)
}
