//! A forwarded request that may wait for ever: a blocking command, `WAIT` or `WAITAOF`.
//!
//! Only the owner knows whether a pop has taken an element. So when the client or this node leaves, the entry node asks the owner
//! to cancel the wait, and reads on: the owner then either replies or closes the channel.

use std::task::{Context, Poll};
use std::time::Instant;

use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_proto::ids::Epoch;

use super::Exchange;
use crate::cluster::metadata::reattach::{Attached, Attachment};
use crate::dispatch::forward::owner;
use crate::net::socket::{Closed, OnEof};
use crate::state::routes::Routes;
use crate::state::shutdown::DRAIN_FORCED_AFTER;
use crate::sys::clock;
use crate::transport::pipe::End;

pub(super) struct Blocking {
    /// It waits for data, not for replicas.
    is_on_keys: bool,
    since: Instant,
    /// The annotation of the last owner at which it was blocked.
    suspended: Option<Vec<u8>>,
    /// Whether owners can resume and cancel it.
    is_supported: bool,
    /// The epoch of the primary that it was last sent to, in the single layout.
    epoch: Option<Epoch>,
    pub(super) attachment: Option<Attachment>,
}

impl Blocking {
    pub(super) fn new(is_on_keys: bool, routes: &Routes) -> Self {
        let is_supported = routes.topology.version() >= ClusterVersion::V5;
        Self {
            is_on_keys,
            since: clock::monotonic(),
            suspended: None,
            is_supported,
            epoch: None,
            attachment: None,
        }
    }

    pub(super) fn was_blocked(&self) -> bool {
        self.suspended.is_some()
    }
}

impl Exchange<'_, '_> {
    /// Precedes each attempt of the request on a channel.
    pub(super) fn resume_on(&mut self, index: usize, routes: &Routes) {
        let Some(blocking) = &mut self.blocking else { return };
        blocking.is_supported = routes.topology.version() >= ClusterVersion::V5;
        blocking.epoch = routes.sole_primary.filter(|_| blocking.is_on_keys).map(|(_, epoch)| epoch);
        if blocking.is_supported && self.refused_since.is_some() {
            let waited = (blocking.since.elapsed().as_millis() as u64).to_be_bytes();
            let mut words = vec![owner::RESUME, &waited];
            words.extend(
                blocking.suspended.iter().flat_map(|annotation| elements(annotation).skip(2).map(string)),
            );
            self.channels.open[index].pipe.write(&owner::message(&words));
        }
        if !blocking.was_blocked() {
            self.attach_request();
        }
    }

    fn attach_request(&mut self) {
        let Some(blocking) = &mut self.blocking else { return };
        blocking.attachment =
            blocking.epoch.map(|epoch| self.channels.links.cluster.attach(epoch, Attached::Request));
    }

    /// Waits for the next reply on a channel, and sends the client its pushes meanwhile.
    pub(super) async fn await_unblocked(&mut self, index: usize) -> Result<Result<(), End>, Closed> {
        let mut on_eof = OnEof::Close;
        loop {
            if on_eof == OnEof::Close && self.must_cancel()? {
                let expects_reply = self.socket.has_eof() && !self.socket.has_timed_out();
                self.channels.open[index].pipe.write(if expects_reply {
                    owner::FINISH
                } else {
                    owner::CANCEL
                });
                on_eof = OnEof::Continue;
            }
            let (channels, kept) = (&mut *self.channels, &mut self.replies.kept);
            let poll = |cx: &mut Context<'_>| {
                let reply = channels.open[index].poll_reply(cx, &channels.client, |reply| kept.extend(reply));
                if reply.is_pending() {
                    channels.relay_pushes(cx);
                    if channels.client.is_pushed() || channels.open[index].state.is_resumed {
                        return Poll::Ready(None);
                    }
                }
                reply.map(Some)
            };
            let received = match self.socket.wait(on_eof, poll).await {
                Err(Closed) if on_eof == OnEof::Close && self.socket.has_eof() => None,
                received => received?,
            };
            let state = &mut self.channels.open[index].state;
            if let Some((blocking, annotation)) = self.blocking.as_mut().zip(state.suspended.take()) {
                blocking.suspended = Some(annotation);
                // It was accepted, so `proxy-timeout` starts over.
                self.refused_since = None;
            }
            if std::mem::take(&mut state.is_resumed) {
                self.attach_request();
            }
            if let Some(received) = received {
                return Ok(received);
            }
            self.session.client.take_pushes(&mut self.replies.ready);
            self.flush().await?;
        }
    }

    /// Whether the request should wait no longer. Fails if only closing the channel can end the wait.
    pub(super) fn must_cancel(&self) -> Result<bool, Closed> {
        let Some(blocking) = &self.blocking else { return Ok(false) };
        let drained_for = self.thread.node.draining_since.get().map(Instant::elapsed);
        let is_overdue = self.socket.has_eof() || drained_for >= Some(DRAIN_FORCED_AFTER);
        match blocking.is_supported {
            true => Ok(is_overdue || (blocking.is_on_keys && drained_for.is_some())),
            false if is_overdue => Err(Closed),
            false => Ok(false),
        }
    }
}
