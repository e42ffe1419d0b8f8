//! The commands of a client with CLIENT TRACKING on. [`crate::clients::tracking`] explains the order of the steps.

use nuthatch_proto::command_table::{CommandSpec, Flags, Handler, NodeCommand, keys};
use nuthatch_proto::resp::Args;

use super::env::Env;
use super::eviction;
use super::thread::{EngineSide, Thread};
use crate::clients::tracking::Mode;
use crate::state::Node;
use crate::state::deferral::Flow;
use crate::state::session::Session;

/// Before each request: the invalidations so far are about earlier replies, and go first.
#[cold]
pub(super) fn before_request(env: &Env<'_>, session: &Session, side: &mut EngineSide, replies: &mut Vec<u8>) {
    // Keys that are due for eviction go now, or they would be invalidated right after they were read.
    if side.settings.evicts && !env.thread.node.pause.is_on(env.now) {
        let _ = eviction::make_room(env, session, side, session.db, Args::new(&[], &[]));
    }
    if session.client.is_pushed() {
        session.client.take_all_pushes(replies);
    }
    session.tracker.iter().for_each(|tracker| tracker.hold());
}

/// Before a command runs, also in a transaction or script.
#[cold]
pub(super) fn before_command(thread: &Thread, session: &Session, spec: &CommandSpec, args: Args<'_>) {
    let (Some(tracker), Handler::Data(_)) = (&session.tracker, spec.handler) else { return };
    let keys = keys(spec, args).into_iter().flatten().filter_map(|index| args.get(index));
    if spec.flags.contains(Flags::READONLY) {
        remember(&thread.node, session, keys);
    } else if tracker.options.no_loop {
        thread.tap.invalidator.begin_own_write(session.client.id, keys);
    }
}

/// Registers keys that the client reads, if its mode asks for that.
pub(super) fn remember<'k>(node: &Node, session: &Session, keys: impl Iterator<Item = &'k [u8]>) {
    let is_cached = session.tracker.as_ref().is_some_and(|tracker| match tracker.options.mode {
        Mode::Default => true,
        Mode::OptIn => session.caching,
        Mode::OptOut => !session.caching,
        Mode::Broadcast => false,
    });
    if is_cached {
        node.effects.tracking.remember(session.client.id, keys);
    }
}

/// After a command has run.
#[cold]
pub(super) fn after_command(thread: &Thread, session: &mut Session, spec: &CommandSpec, flow: Flow) {
    thread.tap.invalidator.end_own_write();
    // CLIENT CACHING holds for the next command, or for all of a transaction or script.
    let is_prefix = matches!(spec.handler, Handler::Node(NodeCommand::ClientCaching | NodeCommand::Asking));
    let goes_on = session.executing || session.multi.queue.is_some() || flow == Flow::Retry;
    session.caching &= is_prefix || goes_on;
}
