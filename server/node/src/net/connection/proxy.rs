//! The loop of a connection to the proxy port: each batch leaves a round of requests, which is forwarded before the next.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use super::wait::Resume;
use super::{Closed, Connection, Exit};
use crate::dispatch::{Deferred, Turn};
use crate::net::proxy::{DetachedForwarder, Forwarder, Links};
use crate::state::deferral::Deferral;
use crate::state::session::Replies;
use crate::state::shutdown::{
    DRAIN_BUSY_AFTER, DRAIN_FORCED_AFTER, DRAIN_IDLE, MOVING_BUSY_AFTER, MOVING_TIMEOUT,
};
use crate::sys::clock;

impl Connection<'_> {
    pub(super) async fn serve_proxy(
        &mut self,
        links: &Rc<Links>,
        detached: Option<Box<DetachedForwarder>>,
    ) -> Result<Exit, Closed> {
        self.session.proxy.get_or_insert_default();
        let ended = self.forward_rounds(links, detached).await;
        if matches!(ended, Ok(Exit::Close)) {
            self.socket.flush().await?;
        }
        if self.thread.node.draining_since.get().is_some() && !matches!(ended, Ok(Exit::Move(_))) {
            // A client that expects no replies would not notice that its requests are discarded.
            if self.session.client.listener.is_memcached() || self.session.replies == Replies::Off {
                self.socket.reset_on_close();
            } else {
                self.socket.linger().await;
            }
        }
        ended
    }

    async fn forward_rounds(
        &mut self,
        links: &Rc<Links>,
        detached: Option<Box<DetachedForwarder>>,
    ) -> Result<Exit, Closed> {
        let mut last_read = None;
        let mut forwarder = Forwarder::new(Rc::clone(links), Arc::clone(&self.session.client)).await;
        if let Some(detached) = detached {
            forwarder.restore(*detached);
        }
        let mut postponed = None::<Deferred>;
        loop {
            let reads = self.socket.reads;
            let turn = if let Some(request) = postponed.take() {
                self.turn_of_request(request)
            } else {
                if !self.socket.is_flushed() {
                    Box::pin(self.socket.flush_or_run_ahead()).await?;
                }
                let mut next = pin!(self.next_turn());
                poll_fn(|cx| {
                    forwarder.poll_idle(cx);
                    next.as_mut().poll(cx)
                })
                .await?
            };
            let is_postponed = self.session.wait.has_deferral(Deferral::awaits_forwarded_replies);
            forwarder.forward(self.thread, &mut self.socket, &mut self.session, is_postponed).await?;
            if let Some(since) = self.thread.node.draining_since.get() {
                last_read.take_if(|_| self.socket.reads != reads);
                let idle = last_read.get_or_insert_with(clock::monotonic).elapsed();
                let is_emptied =
                    matches!(turn, Turn::Done { drained } if drained || self.socket.reads == reads);
                let is_due = if self.session.client.is_moving() {
                    idle >= MOVING_TIMEOUT || since.elapsed() >= MOVING_BUSY_AFTER
                } else {
                    idle >= DRAIN_IDLE || since.elapsed() >= DRAIN_BUSY_AFTER
                };
                // A command of this node that waits has begun to run.
                let has_begun = matches!(turn, Turn::Wait(_)) && !is_postponed;
                if (is_due && is_emptied && self.is_at_rest())
                    || (since.elapsed() >= DRAIN_FORCED_AFTER && !has_begun)
                {
                    return Ok(Exit::Close);
                }
            }
            if self.thread.shedding.is_on()
                && self.must_move(
                    matches!(turn, Turn::Done { .. } | Turn::Flush) && forwarder.can_detach(&self.session),
                )
            {
                return Ok(Exit::Move(Some(Box::new(forwarder.detach()))));
            }
            match turn {
                Turn::Wait(request) => match Box::pin(self.wait(*request)).await? {
                    Resume::Retry(request) => postponed = Some(request),
                    Resume::Turn(turn) => self.after(turn).await?,
                },
                Turn::Done { .. } | Turn::Flush | Turn::Close => self.after(turn).await?,
            }
        }
    }

    /// Whether closing the connection cuts no request, transaction or message short.
    fn is_at_rest(&self) -> bool {
        self.socket.is_between_requests()
            && self.session.multi.queue.is_none()
            && self.session.proxy.as_ref().is_some_and(|proxy| proxy.watch.is_none())
            && !self.session.client.is_pushed()
    }
}
