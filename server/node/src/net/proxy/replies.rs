//! Puts the replies of the owners between those that this node has written, in the order of the requests.

use nuthatch_cluster::forwarding::entry::is_uncertain;
use nuthatch_proto::resp::Attachments;
use nuthatch_proto::resp::ReplyWriter;

use super::Driver;
use crate::clients::Limit;
use crate::dispatch::thread::{READ_LEN, REPLIES_MAX, Thread};
use crate::net::socket::{Closed, Socket};
use crate::state::proxy::{Kind, Request};
use crate::state::session::Session;
use crate::sys::memory::Exempt;
use crate::transport::pipe::Buffer;

const NOT_RUN: &[u8] =
    b"-CLUSTERDOWN The command was not run: its primary is unavailable (see proxy-timeout)\r\n";
const UNCERTAIN: &[u8] =
    b"-UNCERTAIN The connection to the primary was lost: the write may have been applied\r\n";

const CAPACITY_KEPT: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Replies {
    /// Those that the batch has written itself, and how many bytes of them were passed on.
    own: Buffer,
    passed: usize,
    /// Those that are ready for the socket.
    pub(super) ready: Vec<u8>,
    /// The long messages among them.
    pub(super) attached: Attachments,
    /// After so many bytes of them, the connection closes (`proxy-uncertain close`).
    close_at: Option<usize>,
    /// While present, it takes the reply in place of the client.
    pub(super) withheld: Option<Vec<u8>>,
    exempt: Exempt,
}

impl Replies {
    /// Empties the thread's buffer, which other connections use while this one waits.
    pub(super) fn take_own(&mut self, own: &mut Vec<u8>) {
        self.own.extend(own);
        own.clear();
        own.shrink_to(2 * REPLIES_MAX);
    }

    pub(super) fn has_own(&self) -> bool {
        self.passed < self.own.len()
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn must_close(&self) -> bool {
        self.close_at.is_some()
    }

    #[inline]
    pub(super) fn pass_own(&mut self, up_to: usize) {
        if up_to != self.passed {
            self.ready.extend_from_slice(&self.own[self.passed..up_to]);
            self.passed = up_to;
        }
    }

    pub(super) fn pass_all_own(&mut self) {
        self.pass_own(self.own.len());
        self.own.clear();
        self.passed = 0;
    }

    /// Writes as much as the socket takes.
    pub(super) fn send(&mut self, socket: &mut Socket<'_>, session: &Session) -> Result<(), Closed> {
        if let Some(len) = self.close_at {
            self.ready.truncate(len);
            return socket.send(&mut self.ready).and(Err(Closed));
        }
        let sent = if self.attached.is_empty() {
            socket.send(&mut self.ready)
        } else {
            socket.send_with(&mut self.ready, std::mem::take(&mut self.attached))
        };
        // One server runs a short pipeline before it can notice that the client has left.
        if sent.is_err() && socket.input.len() > READ_LEN {
            return Err(Closed);
        }
        self.ready.shrink_to(CAPACITY_KEPT);
        if !socket.is_flushed() && !session.auth.authenticated() {
            return Err(socket.disconnect(Limit::OutputBuffer));
        }
        self.exempt = Exempt::default();
        Ok(())
    }
}

impl Driver<'_, '_> {
    /// Writes the reply to a request from the replies that are kept, which have about so many bytes for it.
    #[inline]
    pub(super) fn answer(
        &mut self,
        request: &Request,
        size: usize,
        write: impl FnOnce(&[u8], &mut ReplyWriter<'_>),
    ) {
        let replies = &mut *self.replies;
        if let Some(withheld) = &mut replies.withheld {
            return write(&self.channels.kept, &mut ReplyWriter::new(withheld, self.session.protocol()));
        }
        // A reply about clients may stand inside that of a transaction.
        if self.channels.interleaves_messages()
            && self.session.client.is_pushed()
            && !matches!(request.kind, Kind::Clients(_))
        {
            self.session.client.take_all_pushes(&mut replies.ready);
        }
        replies.pass_own(request.position);
        if size > REPLIES_MAX {
            replies.exempt.resize(2 * (replies.ready.len() + size));
        }
        if !request.is_silent {
            let start = replies.ready.len();
            write(&self.channels.kept, &mut ReplyWriter::new(&mut replies.ready, self.session.protocol()));
            if is_uncertain(&replies.ready[start..])
                && self.thread.node.config.settings().proxy.closes_if_uncertain
                && !self.session.client.listener.is_memcached()
            {
                replies.close_at.get_or_insert(start);
            }
        }
    }

    /// Answers with an error of the proxy port's own.
    pub(super) fn fail(&mut self, request: &Request, is_uncertain: bool) {
        let error = count_error(self.thread, is_uncertain);
        self.answer(request, 0, |_, out| out.raw(error));
    }
}

/// Counts an error of the proxy port's own, and returns it.
#[cold]
pub(super) fn count_error(thread: &Thread, is_uncertain: bool) -> &'static [u8] {
    let counters = &thread.counters;
    let error = if is_uncertain { UNCERTAIN } else { NOT_RUN };
    if is_uncertain { &counters.proxy_uncertain } else { &counters.proxy_failed }.add(1);
    counters.error_replies.add(1);
    thread.node.telemetry.error(error);
    error
}
