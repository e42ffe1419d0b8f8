//! The memory that a request needs before it runs, and whether it must wait for that.

use nuthatch_proto::internal::command_table::{CommandSpec, Flags, Handler, TransactionCommand};
use nuthatch_proto::resp::Args;

use crate::dispatch::command::Command;
use crate::dispatch::env::Env;
use crate::dispatch::eviction;
use crate::dispatch::thread::EngineSide;
use crate::state::Node;
use crate::state::session::Session;
use crate::sys::headroom;
use crate::sys::memory::controller::Admission;
use crate::sys::memory::plan;

/// A shorter request takes the fast path, which reserves nothing.
pub(in crate::dispatch) const RESERVES_FROM: usize = headroom::LARGE / 4;

/// What a stored element takes beside its bytes.
const PER_ELEMENT: usize = 32;

/// About how much a command allocates for copies of its arguments. It reserves results and replies itself.
pub(in crate::dispatch) fn memory_needed(node: &Node, spec: &CommandSpec, args: Args<'_>) -> usize {
    let bytes = args.bytes();
    if bytes + PER_ELEMENT * args.len() < RESERVES_FROM || !spec.flags.contains(Flags::WRITE) {
        return bytes;
    }
    let stored = bytes + if spec.flags.contains(Flags::DENYOOM) { PER_ELEMENT * args.len() } else { 0 };
    // A buffer that is filled in many steps grows by doubling.
    let longest = args.iter().map(<[u8]>::len).max().unwrap_or(0);
    stored + logged_copies(node) * (2 * bytes - longest + bytes / 8)
}

/// How many copies of a write the logs and the stream for Redis replicas make.
pub(crate) fn logged_copies(node: &Node) -> usize {
    let effects = &node.effects;
    usize::from(effects.is_recorded())
        + usize::from(effects.disk.is_logging())
        + 2 * usize::from(effects.feed.is_on())
}

/// Whether a client's command must wait for the memory controller. Logins, deletions and commands about the node never do.
#[inline]
pub(in crate::dispatch) fn must_wait(
    env: &Env<'_>,
    session: &Session,
    side: &EngineSide,
    Command { spec, args, .. }: Command<'_>,
) -> bool {
    let flags = match (spec.handler, session.queue.as_deref()) {
        (Handler::Transaction(TransactionCommand::Exec), Some(queue)) => queue.flags(),
        (Handler::Script(_), None) => Flags::DENYOOM,
        _ => spec.flags,
    };
    let is_script = session.queue.is_none() && matches!(spec.handler, Handler::Script(_));
    let atomic_bytes = if is_script { args.bytes() } else { session.queued_bytes() };
    if atomic_bytes >= RESERVES_FROM && must_wait_for_batch(&env.thread.node, session, atomic_bytes as u64) {
        return true;
    }
    if flags.contains(Flags::DENYOOM) {
        // The backlog is about to shrink.
        if plan::is_exhausted() && plan::shrinkable_backlog() > 0 && session.may_wait_for_memory() {
            return true;
        }
        let node = &env.thread.node;
        let db =
            if side.has_database_rules() { eviction::target(node, session.db, spec, args) } else { None };
        return eviction::must_wait(&node.engine, side, db.unwrap_or(session.db), args);
    }
    flags.contains(Flags::READONLY) && plan::admit(false) == Admission::Wait && session.may_wait_for_memory()
}

/// Nothing is evicted during EXEC or a script, so the memory for a long one is freed before it runs.
#[cold]
fn must_wait_for_batch(node: &Node, session: &Session, bytes: u64) -> bool {
    let needed = headroom::LARGE as u64 + bytes * (2 + 2 * logged_copies(node) as u64);
    session.may_wait_for_memory() && plan::ask_for_request(bytes, needed)
}
