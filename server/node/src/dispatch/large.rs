//! Large values without copies: requests whose buffer the store may keep, and replies with strings attached.
//!
//! Attachments stay with the thread beside its buffer of replies, and whoever takes that buffer takes them too. Transactions and
//! scripts read their own replies, so theirs are copied.

use std::mem;

use nuthatch_engine::SharedRequest;
use nuthatch_proto::internal::command_table::{CommandSpec, Flags};
use nuthatch_proto::resp::{Args, Attachments};
use nuthatch_proto::slot::Slot;

use super::{Batch, Turn, Window};
use crate::state::session::Replies;
use crate::sys::headroom;
use crate::telemetry::slot_usage::Cost;

/// A shorter request takes the fast path, which reserves nothing.
pub(super) const RESERVES_FROM: usize = headroom::LARGE / 4;

/// What a stored element takes beside its bytes.
const PER_ELEMENT: usize = 32;

impl Batch<'_> {
    /// About how much a command allocates for copies of its arguments. It reserves results and replies itself.
    pub(super) fn memory_needed(&self, spec: &CommandSpec, args: Args<'_>) -> usize {
        let (effects, bytes) = (&self.thread.node.effects, args.bytes());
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

    /// For a caller that sends the thread's attachments with the replies.
    #[inline]
    pub(crate) fn attaching(mut self) -> Self {
        self.attaches = true;
        self
    }

    /// Whether the reply of a command on data may have attachments.
    #[inline]
    pub(super) fn may_attach(&self) -> bool {
        self.attaches && self.session.replies == Replies::On
    }

    /// Keeps the attachments of a reply that is complete.
    #[cold]
    pub(super) fn keep_attachments(&mut self, slot: Slot, attachments: Attachments) {
        if let Some(cluster) = self.thread.node.cluster.as_ref().filter(|_| self.engine.settings.slot_stats) {
            cluster.replication().usage.add(slot, Cost::BytesOut, attachments.bytes() as u64);
        }
        attachments.into_iter().for_each(|one| self.engine.attachments.push(one));
    }

    /// Like [`Self::run`], for a buffer that was made for its first request. If that is complete, the buffer is taken, and what
    /// remains to be run is returned. Otherwise nothing has happened.
    pub(crate) fn run_large(
        &mut self,
        buffer: &mut Vec<u8>,
        window: &mut Window,
        replies: &mut Vec<u8>,
    ) -> Option<(Turn, Vec<u8>)> {
        let (engine, db, limits) = (&self.thread.node.engine, self.session.db, self.limits());
        window.fill(buffer, 0, self.decoder, &limits, |slot, key| engine.prefetch(db, slot, key));
        window.requests().first()?;

        let (request, mut start) = (SharedRequest::new(mem::take(buffer)), 0);
        self.engine.request = Some(request.clone());
        let turn = self.run_window(&request, &mut start, window, replies);
        self.engine.request = None;
        self.report(replies);
        // The few bytes behind it are decoded again, also if they break the protocol.
        let rest = request[start..].to_vec();
        Some((turn.unwrap_or(if rest.is_empty() { Turn::Done { drained: true } } else { Turn::Flush }), rest))
    }
}
