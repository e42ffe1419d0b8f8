//! In the single layout, a replica delivers a message after the writes that preceded it, as a Redis replica does.
//!
//! Messages and writes travel apart. So the replica holds the messages for the subscribers of its own port, asks the primary where
//! the log ends (a *read index*), and delivers them once it has applied that much. Clients of a proxy port read from the primary.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_proto::ids::{Epoch, ReplicationOffset};
use nuthatch_proto::rpc::ReadIndexRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{DEADLINE, OVERHEAD};
use crate::clients::pubsub::{Kind, Pubsub, Stamp};
use crate::cluster::metadata::reattach::sole_shard;
use crate::cluster::metadata::shared::Shared;
use crate::sys::memory::{BUDGET, Exempt};

/// How often a wait checks whether the replica still follows the same primary.
const POLL: Duration = Duration::from_millis(10);

/// For how long messages wait for a replication link that is down. A partitioned replica must still deliver them.
const LINK_TIMEOUT_MS: u64 = 2_000;

/// How many bytes of messages wait at most. They are delivered at once, so this is far below a subscriber's output limit.
const HELD_MAX: u64 = 4 * 1024 * 1024;

/// The messages that wait for writes.
#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    queue: Mutex<Queue>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Message>,
    bytes: usize,
    /// How many messages have left it.
    delivered: usize,
}

#[derive(Debug)]
struct Message {
    kind: Kind,
    stamp: Stamp,
    channel: Box<[u8]>,
    payload: Box<[u8]>,
    /// A replica that is behind must not have its primary evict keys for its messages.
    _exempt: Exempt,
}

fn cost(channel: &[u8], payload: &[u8]) -> usize {
    channel.len() + payload.len() + OVERHEAD
}

impl Queue {
    fn push(&mut self, kind: Kind, stamp: Stamp, channel: &[u8], payload: &[u8]) {
        let bytes = cost(channel, payload);
        self.bytes += bytes;
        let _exempt = Exempt::new(bytes);
        self.messages.push_back(Message {
            kind,
            stamp,
            channel: channel.into(),
            payload: payload.into(),
            _exempt,
        });
    }

    /// Delivers the messages before that number.
    fn deliver(&mut self, end: usize, pubsub: &Pubsub) {
        let count = end.saturating_sub(self.delivered);
        for Message { kind, stamp, channel, payload, .. } in self.messages.drain(..count) {
            self.bytes -= cost(&channel, &payload);
            if kind == Kind::ShardChannel {
                pubsub.publish_shard_broadcast(stamp, &channel, &payload);
            } else {
                pubsub.publish_to_direct(&channel, &payload);
            }
        }
        self.delivered += count;
        if self.messages.is_empty() {
            self.messages = VecDeque::new();
        }
    }

    fn end(&self) -> usize {
        self.delivered + self.messages.len()
    }
}

impl Shared {
    /// Delivers a message that another node, or a client of the proxy port, has published.
    pub(crate) fn deliver_message(&self, kind: Kind, stamp: Stamp, channel: &[u8], payload: &[u8]) {
        let held = &self.broadcast.held;
        let mut queue = held.queue.lock();
        if queue.messages.is_empty() && followed_epoch(self).is_none() {
            drop(queue);
            match kind {
                Kind::ShardChannel => self.pubsub.publish_shard_broadcast(stamp, channel, payload),
                Kind::Channel | Kind::Pattern => self.pubsub.publish_broadcast(stamp, channel, payload),
            };
            return;
        }
        let subscribers = match kind {
            Kind::ShardChannel => self.pubsub.subscribers(kind, channel),
            Kind::Channel | Kind::Pattern => self.pubsub.publish_to_proxied(stamp, channel, payload),
        };
        if subscribers == 0 {
            return;
        }
        // An early message is better than a lost one.
        let capacity = HELD_MAX.min(BUDGET.client_limit() / 4) as usize;
        while !queue.messages.is_empty() && queue.bytes + cost(channel, payload) > capacity {
            let next = queue.delivered + 1;
            queue.deliver(next, &self.pubsub);
        }
        queue.push(kind, stamp, channel, payload);
        held.added.notify_one();
    }
}

/// The epoch of the primary, if this node is a replica whose messages wait for writes.
fn followed_epoch(shared: &Shared) -> Option<Epoch> {
    let view = shared.view();
    let shard = sole_shard(&view.topology)?;
    let is_following = shard.has_replica(view.me)
        && shared.replication.is_readable()
        && shared.replication.was_linked_within(LINK_TIMEOUT_MS);
    is_following.then_some(shard.epoch)
}

/// Delivers the held messages, for as long as the node runs.
pub(crate) async fn release(shared: Arc<Shared>) {
    let held = &shared.broadcast.held;
    loop {
        held.added.notified().await;
        let end = held.queue.lock().end();
        while let Some(epoch) = followed_epoch(&shared) {
            let changed = async {
                while followed_epoch(&shared) == Some(epoch) {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                () = catch_up(&shared, epoch) => break,
                () = changed => {}
            }
        }
        held.queue.lock().deliver(end, &shared.pubsub);
    }
}

/// Waits until this replica has applied what the primary of that epoch has now.
async fn catch_up(shared: &Shared, epoch: Epoch) {
    let offset = loop {
        match ask_read_index(shared).await {
            Some(offset) => break offset,
            None => sleep(POLL).await,
        }
    };
    let freshness = &shared.replication.freshness;
    loop {
        let advanced = freshness.advanced.notified();
        let is_same_log = freshness.label().as_ref().and_then(|label| label.epoch()) == Some(epoch);
        if is_same_log && shared.proposer.layout.effects.log.tip() >= offset {
            return;
        }
        advanced.await;
    }
}

async fn ask_read_index(shared: &Shared) -> Option<ReplicationOffset> {
    let view = shared.view();
    let primary = view.topology.node(sole_shard(&view.topology)?.primary.node)?;
    let request = ReadIndexRequest { group_id: view.topology.group().0.to_vec().into() };
    let address = shared.members.address_of(primary);
    let call =
        shared.peers.call(&address, DEADLINE, |mut client| async move { client.read_index(request).await });
    call.await.ok().map(|response| ReplicationOffset(response.offset))
}

/// The primary's answer. The replicas are sent the log up to there at once.
pub(crate) async fn read_index(shared: &Shared) -> ReplicationOffset {
    let effects = &shared.proposer.layout.effects;
    effects.await_publishers().await;
    let end = effects.log.end();
    shared.replication.reign.hurry();
    end
}
