//! In the single layout, a replica delivers a message after the writes that preceded it, as a Redis replica does.
//!
//! Messages and writes travel apart. So the replica holds the messages for the subscribers of its own port, asks the primary where
//! the log ends (a *read index*), and delivers them once it has applied that much. Clients of a proxy port read from the primary.
//!
//! A message that cannot wait any longer is never delivered early. Its subscribers are disconnected, so they know that they missed some.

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

/// For how long messages wait for a replication link that is down.
const LINK_TIMEOUT_MS: u64 = 2_000;

/// How many bytes of messages wait at most. They are delivered at once, so this is half of a subscriber's output limit.
const HELD_MAX: u64 = 16 * 1024 * 1024;

/// What this node does with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handling {
    Deliver,
    /// It waits for the writes of the primary of that epoch.
    Hold(Epoch),
    /// This replica cannot get those writes.
    Disconnect,
}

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
    /// The largest message since it was last empty. One of any size must be able to wait beside the others.
    largest: usize,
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

    /// Delivers the messages before that number if their writes are here, and otherwise disconnects their subscribers.
    fn deliver(&mut self, end: usize, has_writes: bool, pubsub: &Pubsub) {
        let count = end.saturating_sub(self.delivered);
        for Message { kind, stamp, channel, payload, .. } in self.messages.drain(..count) {
            self.bytes -= cost(&channel, &payload);
            if !has_writes {
                pubsub.disconnect_direct(kind, &channel);
            } else if kind == Kind::ShardChannel {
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
        if queue.messages.is_empty() && handling(self) == Handling::Deliver {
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
        let capacity = HELD_MAX.min(BUDGET.client_limit() / 4) as usize;
        let added = cost(channel, payload);
        queue.largest = if queue.messages.is_empty() { added } else { queue.largest.max(added) };
        while !queue.messages.is_empty() && queue.bytes + added > capacity + queue.largest {
            let next = queue.delivered + 1;
            queue.deliver(next, false, &self.pubsub);
        }
        queue.push(kind, stamp, channel, payload);
        held.added.notify_one();
    }
}

fn handling(shared: &Shared) -> Handling {
    let view = shared.view();
    let Some(shard) = sole_shard(&view.topology).filter(|shard| shard.has_replica(view.me)) else {
        return Handling::Deliver;
    };
    let is_following =
        shared.replication.is_readable() && shared.replication.was_linked_within(LINK_TIMEOUT_MS);
    if is_following { Handling::Hold(shard.epoch) } else { Handling::Disconnect }
}

/// Delivers the held messages, for as long as the node runs.
pub(crate) async fn release(shared: Arc<Shared>) {
    let held = &shared.broadcast.held;
    loop {
        held.added.notified().await;
        let end = held.queue.lock().end();
        let has_writes = loop {
            let current = handling(&shared);
            let Handling::Hold(epoch) = current else { break current == Handling::Deliver };
            let changed = async {
                while handling(&shared) == current {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                () = catch_up(&shared, epoch) => break true,
                () = changed => {}
            }
        };
        held.queue.lock().deliver(end, has_writes, &shared.pubsub);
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
