//! The commands of a client with CLIENT TRACKING on. [`crate::clients::tracking`] explains the order of the steps.

use nuthatch_proto::internal::command_table::{CommandSpec, Flags, Handler, NodeCommand, keys};
use nuthatch_proto::resp::Args;

use super::{Batch, eviction};
use crate::admin::Flow;
use crate::clients::tracking::Mode;

impl Batch<'_> {
    /// Before each request: the invalidations so far are about earlier replies, and go first.
    #[cold]
    pub(super) fn begin_tracked(&mut self, replies: &mut Vec<u8>) {
        // Keys that are due for eviction go now, or they would be invalidated right after they were read.
        if self.engine.settings.service.evicts && !self.thread.node.pause.is_on(self.now) {
            let _ = eviction::make_room(self, self.session.db, Args::new(&[], &[]));
        }
        if self.session.client.is_pushed() {
            self.session.client.take_all_pushes(replies);
        }
        self.session.tracker.iter().for_each(|tracker| tracker.hold());
    }

    /// Before a command runs, also in a transaction or script.
    #[cold]
    pub(super) fn track(&self, spec: &CommandSpec, args: Args<'_>) {
        let (Some(tracker), Handler::Data(_)) = (&self.session.tracker, spec.handler) else { return };
        let keys = keys(spec, args).into_iter().flatten().filter_map(|index| args.get(index));
        if spec.flags.contains(Flags::READONLY) {
            self.remember(keys);
        } else if tracker.options.no_loop {
            self.thread.tap.invalidator.begin_own_write(self.session.client.id, keys);
        }
    }

    /// Registers keys that the client reads, if its mode asks for that.
    pub(super) fn remember<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let is_cached = self.session.tracker.as_ref().is_some_and(|tracker| match tracker.options.mode {
            Mode::Default => true,
            Mode::OptIn => self.session.caching,
            Mode::OptOut => !self.session.caching,
            Mode::Broadcast => false,
        });
        if is_cached {
            self.thread.node.effects.tracking.remember(self.session.client.id, keys);
        }
    }

    /// After a command has run.
    #[cold]
    pub(super) fn end_tracked(&mut self, spec: &CommandSpec, flow: Flow) {
        self.thread.tap.invalidator.end_own_write();
        // CLIENT CACHING holds for the next command, or for all of a transaction or script.
        let is_prefix =
            matches!(spec.handler, Handler::Node(NodeCommand::ClientCaching | NodeCommand::Asking));
        let goes_on = self.session.executing || self.session.queue.is_some() || flow.is_retry();
        self.session.caching &= is_prefix || goes_on;
    }
}
