//! Sends [`queries`] to several members at once, and goes on without those that do not answer in time.
//!
//! Each query has a channel of its own, so one that is abandoned leaves the client's session at that member as it is.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use nuthatch_cluster::topology::NodeState;
use nuthatch_proto::ids::NodeId;
use tokio::time::timeout;

use super::channel::Channel;
use super::{Exchange, Links, Outcome};
use crate::admin::queries;
use crate::clients::{Client, Limit};
use crate::dispatch::forward::owner;
use crate::net::socket::Closed;
use crate::sys::{clock, headroom};

/// The timeout for a member that has failed or was silent. It is still asked, because it may be back.
const SUSPECT_TIMEOUT: Duration = Duration::from_millis(100);

/// After so long a silent member gets the full timeout again, in case it is only far away.
const SUSPECT_PERIOD: Duration = Duration::from_secs(10);

pub(super) fn message(words: &[&[u8]]) -> Vec<u8> {
    owner::message(&[&[queries::QUERY], words].concat())
}

pub(super) fn open(links: &Rc<Links>, node: NodeId, client: &Client) -> Channel {
    let mut channel = Channel::open(links, node, client);
    channel.state.is_query = true;
    channel
}

impl Exchange<'_, '_> {
    /// Sends each member its [`message`]. Returns those that begin to answer within `limit`, and where their answers are kept.
    pub(super) async fn query<'m>(
        &mut self,
        messages: impl Iterator<Item = (NodeId, &'m [u8])>,
        limit: Duration,
    ) -> Result<Vec<(NodeId, Range<usize>)>, Closed> {
        let links = Rc::clone(&self.channels.links);
        let routes = self.thread.routes();
        let first = self.channels.open.len();
        let mut bytes = 0;
        for (node, message) in messages {
            bytes += message.len();
            if bytes > headroom::LARGE && !headroom::can_buffer(2 * bytes) {
                return Err(self.socket.disconnect(Limit::ProcessMemory));
            }
            let mut channel = open(&links, node, &self.session.client);
            channel.send(message, 2);
            self.channels.open.push(channel);
        }
        links.silent.borrow_mut().retain(|_, since| since.elapsed() < SUSPECT_PERIOD);
        let began = clock::monotonic();
        let mut answers = Vec::new();
        for index in first..self.channels.open.len() {
            let node = self.channels.open[index].node;
            let is_active = routes.topology.node(node).is_some_and(|node| node.state == NodeState::Active);
            let limit = match is_active && !links.silent.borrow().contains_key(&node) {
                _ if node == routes.me => Duration::MAX,
                true => limit,
                false => SUSPECT_TIMEOUT,
            };
            if let Ok(sign_of_life) =
                timeout(limit.saturating_sub(began.elapsed()), self.receive(index)).await
            {
                if let (Outcome::Answered(_), Outcome::Answered(answer)) =
                    (sign_of_life?, self.receive(index).await?)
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
        self.channels.open.truncate(first);
        Ok(answers)
    }
}
