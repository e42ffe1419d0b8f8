//! Moves a client's subscriptions and watched keys to a new primary of the single layout.
//!
//! That primary holds writes meanwhile ([`crate::cluster::metadata::reattach`]), so the client misses nothing.

use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::replies::{elements, string};
use nuthatch_proto::ids::{Epoch, NodeId};
use tokio::time::sleep;

use super::{Exchange, Outcome, RETRY_DELAY};
use crate::dispatch::forward::owner;
use crate::net::socket::{Closed, OnEof};
use crate::state::routes::Routes;
use crate::sys::clock;

impl Exchange<'_, '_> {
    /// The routes for the next attempt, once the client's channels follow them.
    pub(super) async fn routes(&mut self) -> Rc<Routes> {
        let routes = self.thread.routes();
        match routes.sole_primary.filter(|_| self.channels.attached_kind().is_some()) {
            None => self.channels.attachment = None,
            Some((primary, epoch)) => {
                if self.attach(&routes, primary, epoch).await.is_err() {
                    // Replies may be outstanding, so no later wait may succeed.
                    self.session.client.kill();
                }
            }
        }
        self.refresh(&routes).await;
        routes
    }

    async fn refresh(&mut self, routes: &Routes) {
        poll_fn(|cx| {
            self.channels.refresh(cx, routes);
            Poll::Ready(())
        })
        .await;
    }

    async fn attach(&mut self, routes: &Routes, primary: NodeId, epoch: Epoch) -> Result<(), Closed> {
        match &self.channels.attachment {
            // The client's own request confirms its first attachment.
            None => self.refresh(routes).await,
            Some(attachment) if attachment.epoch == epoch && self.channels.attached().is_some() => {}
            Some(_) => {
                if !Box::pin(self.move_state(routes, primary)).await? {
                    return Ok(());
                }
            }
        }
        self.channels.set_attached(primary, epoch);
        Ok(())
    }

    /// Returns whether the primary has confirmed the subscriptions.
    async fn move_state(&mut self, routes: &Routes, primary: NodeId) -> Result<bool, Closed> {
        let watch = self.detach(routes).await?;
        self.refresh(routes).await;
        let index = self.channels.to(primary);
        if !matches!(self.control(index, &owner::message(&[owner::CHECK])).await?, Outcome::Answered(_)) {
            return Ok(false);
        }
        let Some(watch) = watch else { return Ok(true) };
        let end = clock::monotonic() + Duration::from_millis(routes.topology.timings().lease_ms);
        while self.channels.open[index].end.is_none() && clock::monotonic() < end {
            if let Outcome::Answered(_) = self.control(index, &watch).await? {
                self.channels.open[index].state.is_watching = true;
                break;
            }
            // It does not serve yet.
            let mut delay = pin!(sleep(RETRY_DELAY.start));
            self.socket.wait(OnEof::Continue, |cx| delay.as_mut().poll(cx)).await?;
        }
        Ok(self.channels.open[index].end.is_none())
    }

    /// Reads the last messages of a primary that has handed over. Returns the request that restores the watched keys.
    async fn detach(&mut self, routes: &Routes) -> Result<Option<Vec<u8>>, Closed> {
        let Some(index) = self.channels.attached() else { return Ok(None) };
        let Some(old) = self.channels.open[index].state.epoch.filter(|old| routes.has_handed_over(old))
        else {
            return Ok(None);
        };
        let Outcome::Answered(reply) = self.control(index, &owner::message(&[owner::DETACH])).await? else {
            return Ok(None);
        };
        self.session.client.inbox().complete(old.epoch.0);
        let epoch = old.epoch.0.to_be_bytes();
        let mut words = vec![owner::WATCH, &epoch];
        words.extend(elements(&self.replies.kept[reply]).map(string));
        Ok((self.channels.open[index].state.is_watching && words.len() > 2).then(|| owner::message(&words)))
    }

    async fn control(&mut self, index: usize, message: &[u8]) -> Result<Outcome, Closed> {
        self.channels.open[index].send(message, 1);
        self.receive(index).await
    }
}
