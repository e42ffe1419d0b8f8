//! Large values without copies: requests whose buffer the store may keep, and replies with strings attached.
//!
//! Attachments stay with the thread beside its buffer of replies, and whoever takes that buffer takes them too. Transactions and
//! scripts read their own replies, so theirs are copied.

use std::mem;

use nuthatch_engine::SharedRequest;
use nuthatch_proto::resp::Decoder;

use super::batch::Batch;
use super::pipeline::Turn;
use super::window::Window;

impl Batch<'_> {
    /// Like [`Self::run`], for a buffer that was made for its first request. If that is complete, the buffer is taken, and what
    /// remains to be run is returned. Otherwise nothing has happened.
    pub(crate) fn run_large(
        &mut self,
        decoder: &mut Decoder,
        buffer: &mut Vec<u8>,
        window: &mut Window,
        replies: &mut Vec<u8>,
    ) -> Option<(Turn, Vec<u8>)> {
        self.refresh_renames(window);
        let (engine, db, limits) = (&self.env.thread.node.engine, self.session.db, self.limits());
        window.fill(buffer, 0, decoder, &limits, |slot, key| Some(engine.prefetch(db, slot, key)));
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
