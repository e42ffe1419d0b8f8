//! The messages that a client of the proxy port publishes and receives.
//!
//! Its entry node broadcasts all that it publishes, in the order of the replies, so they keep their order across shards and
//! failovers. In the single layout the subscribers of proxy ports get them from the primary instead, in one order with keyspace
//! notifications and with their own replies. The broadcast is then their fallback ([`crate::clients::pubsub::inbox`]).

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::time::sleep;

use super::channel::Channel;
use super::{Channels, Exchange, Links, RETRY_DELAY};
use crate::clients::pubsub::Stamp;
use crate::cluster::metadata::broadcast::Sender;
use crate::dispatch::forward::owner;
use crate::net::socket::{Closed, OnEof};
use crate::state::routes::Routes;

/// The channel and the message of an encoded PUBLISH, given their lengths.
pub(super) fn arguments(request: &[u8], [channel, message]: [usize; 2]) -> [&[u8]; 2] {
    let message_start = request.len() - "\r\n".len() - message;
    let digits = message.max(1).ilog10() as usize + 1;
    let channel_end = message_start - "\r\n$\r\n".len() - digits;
    [&request[channel_end - channel..channel_end], &request[message_start..][..message]]
}

impl Links {
    /// Sends a message that a primary has counted to the subscribers of all nodes.
    pub(super) fn broadcast(&self, stamp: Stamp, [channel, message]: [&[u8]; 2]) {
        self.thread.node.pubsub.publish_broadcast(stamp, channel, message);
        self.cluster.broadcast().publish(Sender::Proxy(stamp), channel, message);
    }
}

impl Channels {
    /// Precedes the connection's PUBLISH with that number. The owner counts along, so it rarely needs telling.
    pub(super) fn stamp(&mut self, index: usize, routes: &Routes, number: u64) -> Stamp {
        let stamp = routes.sole_primary.map_or_else(Stamp::default, |(_, epoch)| Stamp {
            epoch: epoch.0,
            publisher: self.id(),
            number,
        });
        let Channel { pipe, state, .. } = &mut self.open[index];
        if state.next_stamp != stamp {
            let [epoch, publisher, number] =
                [stamp.epoch, stamp.publisher, stamp.number].map(u64::to_be_bytes);
            pipe.write(&owner::message(&[owner::STAMP, &epoch, &publisher, &number]));
        }
        state.next_stamp = Stamp { number: stamp.number + u64::from(stamp.epoch != 0), ..stamp };
        stamp
    }
}

impl Exchange<'_, '_> {
    /// Whether pushes and replies come from one channel, so that they can keep its order.
    pub(super) fn interleaves_messages(&self) -> bool {
        self.session.client.is_subscribed() && self.channels.attachment.is_some() && !self.has_met_failure
    }

    /// Slows a publisher down to the pace of the members, which would otherwise miss messages.
    pub(super) async fn await_broadcast(&mut self) -> Result<(), Closed> {
        while self.channels.links.cluster.broadcast().is_congested() {
            let mut delay = Box::pin(sleep(RETRY_DELAY.start));
            self.socket.wait(OnEof::Continue, |cx| delay.as_mut().poll(cx)).await?;
        }
        Ok(())
    }

    /// Waits for a slow subscriber. Its backlog gathers here, where it outlasts the primary.
    pub(super) async fn flush_listening(&mut self) -> Result<(), Closed> {
        while !self.socket.is_flushed() {
            if self.channels.is_stale {
                self.routes().await;
                self.replies.kept.clear();
            }
            let mut flush = pin!(self.socket.flush());
            poll_fn(|cx| {
                self.channels.poll_idle(cx);
                if self.channels.is_stale { Poll::Ready(Ok(())) } else { flush.as_mut().poll(cx) }
            })
            .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::resp::encode_request;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_arguments_are_found_by_their_lengths(channel in "[a$\r\n]{0,12}", message in "[b$\r\n]{0,120}") {
            let words = [channel.as_bytes(), message.as_bytes()];
            let mut request = Vec::new();
            encode_request(&mut request, &[b"publish", words[0], words[1]]);
            prop_assert_eq!(arguments(&request, words.map(<[u8]>::len)), words);
        }
    }
}
