//! Sends queries to several members at once, and goes on without those that do not answer in time.
//!
//! Each query has a channel of its own, so one that is abandoned leaves the client's session at that member as it is.

use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use nuthatch_cluster::forwarding::entry::{Channel, Outcome};
use nuthatch_cluster::topology::NodeState;
use nuthatch_proto::ids::NodeId;
use tokio::time::timeout;

use super::Driver;
use super::host::Entry;
use crate::clients::Limit;
use crate::net::socket::{Closed, OnEof};
use crate::sys::{clock, headroom};
use crate::transport::pipe::Buffer;

/// The timeout for a member that has failed or was silent. It is still asked, because it may be back.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(100);

/// After so long a silent member gets the full timeout again, in case it is only far away.
const SUSPECT_PERIOD: Duration = Duration::from_secs(10);

/// Sends a request that has so many replies, and returns the last. For a task that has no socket to attend to.
pub(super) async fn ask(
    channel: &mut Channel<Entry>,
    host: &mut Entry,
    request: &[u8],
    replies: usize,
) -> Option<Buffer> {
    let mut reply = Buffer::default();
    channel.send(request, replies);
    for _ in 0..replies {
        reply.clear();
        let outcome = poll_fn(|_| channel.receive(host, &mut reply).map_or(Poll::Pending, Poll::Ready)).await;
        if outcome == Outcome::Lost || channel.has_ended() {
            return None;
        }
    }
    Some(reply)
}

impl Driver<'_, '_> {
    /// Sends each member its encoded query. Returns those that begin to answer within `limit`, and where their answers are kept.
    pub(super) async fn query<'m>(
        &mut self,
        messages: impl Iterator<Item = (NodeId, &'m [u8])>,
        limit: Duration,
    ) -> Result<Vec<(NodeId, Range<usize>)>, Closed> {
        let links = Rc::clone(&self.channels.host.links);
        let routes = self.thread.routes();
        let mut asked = Vec::new();
        let mut bytes = 0;
        for (node, message) in messages {
            bytes += message.len();
            if bytes > headroom::LARGE && !headroom::can_buffer(2 * bytes) {
                return Err(self.socket.disconnect(Limit::ProcessMemory));
            }
            let mut channel = Channel::for_queries(&mut self.channels.host, node);
            channel.send(message, 2);
            asked.push((node, channel));
        }
        links.silent.borrow_mut().retain(|_, since| since.elapsed() < SUSPECT_PERIOD);
        let began = clock::monotonic();
        let mut answers = Vec::new();
        for (node, mut channel) in asked {
            let is_active = routes.topology.node(node).is_some_and(|node| node.state == NodeState::Active);
            let limit = match is_active && !links.silent.borrow().contains_key(&node) {
                _ if node == routes.me => Duration::MAX,
                true => limit,
                false => SUSPECT_TIMEOUT,
            };
            if let Ok(sign_of_life) =
                timeout(limit.saturating_sub(began.elapsed()), self.receive(&mut channel)).await
            {
                if let (Outcome::Answered(_), Outcome::Answered(answer)) =
                    (sign_of_life?, self.receive(&mut channel).await?)
                {
                    links.silent.borrow_mut().remove(&node);
                    answers.push((node, answer));
                    continue;
                }
                // A member that refuses the connection costs no time.
                if began.elapsed() < SUSPECT_TIMEOUT {
                    continue;
                }
            }
            links.silent.borrow_mut().entry(node).or_insert(began);
        }
        Ok(answers)
    }

    async fn receive(&mut self, channel: &mut Channel<Entry>) -> Result<Outcome, Closed> {
        let channels = &mut *self.channels;
        let poll = |_: &mut std::task::Context<'_>| {
            channel.receive(&mut channels.host, &mut channels.kept).map_or(Poll::Pending, Poll::Ready)
        };
        self.socket.wait(OnEof::Continue, poll).await
    }
}
