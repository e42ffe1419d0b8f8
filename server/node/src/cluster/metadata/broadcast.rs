//! Published messages on their way to the other nodes: one bounded queue and one task for each of them.
//!
//! PUBLISH reaches the subscribers of the whole cluster, whichever node they are connected to, and SPUBLISH those of the shard. It never waits for that:
//! the message is appended to the queue of every other member, and the members' tasks carry the queues over, in order
//! and one call at a time. Delivery is at most once, as PUBLISH's always is: a message that finds its queue full,
//! or whose call fails, is dropped and counted, and the member is told so that it can disconnect the subscribers ([`missed`]). A call that was given up may arrive all the same, when a
//! link is whole again; behind a later one it is passed over, so that nobody hears messages in the wrong order ([`Broadcast::is_next`]).
//!
//! Invariants: a queue with [`QUEUE_MAX`] bytes takes messages only from senders that wait for it; the queues are those of the members
//! of the newest topology but this node.
//!
//! Neighbours: `admin/pubsub` hands messages in, `service` receives those of others, `pubsub` delivers them.

mod missed;
pub(crate) mod ordering;
mod parts;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::{MissedMessages, PublishRequest, PublishedMessage};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use self::missed::Missed;
use self::ordering::HeldMessages;
use self::parts::Joiner;
use super::shared::Shared;
use crate::clients::pubsub::{Kind, Stamp};
use crate::sys::clock;
use crate::sys::memory::Exempt;

/// How many bytes of messages wait for one member: as many as Redis lets wait for a subscriber.
const QUEUE_MAX: usize = 32 * 1024 * 1024;

/// How many of them go in one call, unless one message is longer. The receiver's buffer counts towards its `maxmemory`.
const CALL_MAX: usize = 1024 * 1024;

/// What a message costs beside its bytes.
const OVERHEAD: usize = 128;

/// How long a call may take.
const DEADLINE: Duration = Duration::from_secs(2);

/// How often a member is told of missed messages while there is no new one for it.
const MISSED_RETRY: Duration = Duration::from_millis(500);

/// Where a message comes from.
#[derive(Clone, Copy)]
pub(crate) enum Sender {
    /// PUBLISH on this node.
    Local,
    /// SPUBLISH, with the epoch if this node is the primary.
    Shard { epoch: u64 },
    /// A client of this node's proxy port. Without an epoch, it waits while [`Broadcast::is_congested`].
    Proxy(Stamp),
}

/// The queues of one node.
#[derive(Debug, Default)]
pub(crate) struct Broadcast {
    queues: ArcSwap<Vec<Arc<Queue>>>,
    /// Those of them that are for the members of this node's shard.
    of_shard: ArcSwap<Vec<Arc<Queue>>>,
    dropped: AtomicU64,
    /// How many calls were made.
    calls: AtomicU64,
    /// By who made it, the newest call that came: of which life, and its number.
    arrived: Mutex<HashMap<NodeId, (u64, u64)>>,
    joiners: Mutex<HashMap<NodeId, Joiner>>,
    held: HeldMessages,
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    missed: Mutex<Missed>,
    filled: Notify,
    /// The last call has failed, so nobody waits for this member.
    is_failing: AtomicBool,
    /// It has messages, or a call is under way.
    is_busy: AtomicBool,
}

#[derive(Debug, Default)]
struct Waiting {
    messages: VecDeque<PublishedMessage>,
    bytes: usize,
}

fn cost(message: &PublishedMessage) -> usize {
    message.channel.len() + message.message.len() + OVERHEAD
}

impl Waiting {
    /// The oldest messages, as many as one call carries.
    fn take(&mut self) -> Vec<PublishedMessage> {
        if self.bytes <= CALL_MAX {
            return std::mem::take(self).messages.into();
        }
        let mut bytes = 0;
        let fits = |message: &&PublishedMessage| {
            bytes += cost(message);
            bytes <= CALL_MAX
        };
        let count = self.messages.iter().take_while(fits).count().max(1);
        self.messages.drain(..count).inspect(|message| self.bytes -= cost(message)).collect()
    }
}

impl Queue {
    /// Appends the parts of a message; `false` if the queue is full.
    fn push(&self, parts: &[PublishedMessage], sender_waits: bool) -> bool {
        let mut waiting = self.waiting.lock();
        if waiting.bytes >= QUEUE_MAX && (!sender_waits || self.is_failing.load(Ordering::Relaxed)) {
            self.missed.lock().add(parts);
            return false;
        }
        waiting.bytes += parts.iter().map(cost).sum::<usize>();
        waiting.messages.extend(parts.iter().cloned());
        if !self.is_busy.load(Ordering::Relaxed) {
            self.is_busy.store(true, Ordering::Relaxed);
            self.filled.notify_one();
        }
        true
    }

    /// What goes in the next call, as soon as something waits. Empty if the member has only to be told of missed messages.
    async fn pop(&self) -> Vec<PublishedMessage> {
        loop {
            let filled = self.filled.notified();
            {
                let mut waiting = self.waiting.lock();
                if !waiting.messages.is_empty() {
                    return waiting.take();
                }
                self.is_busy.store(false, Ordering::Relaxed);
            }
            if self.missed.lock().is_empty() {
                filled.await;
            } else if tokio::time::timeout(MISSED_RETRY, filled).await.is_err() {
                return Vec::new();
            }
        }
    }
}

impl Broadcast {
    /// Has a message carried to the other members of the cluster, or of this node's shard.
    pub(crate) fn publish(&self, sender: Sender, channel: &[u8], message: &[u8]) {
        let in_shard = matches!(sender, Sender::Shard { .. });
        let queues = if in_shard { self.of_shard.load() } else { self.queues.load() };
        if queues.is_empty() {
            return;
        }
        // The queues share one copy. A member that is slow must not cost this node its keys.
        let exempt = Exempt::new(channel.len() + message.len() + OVERHEAD * (queues.len() + 1));
        let mut both = exempt.attach_to([channel, message].concat());
        let Stamp { epoch, publisher, number } = match sender {
            Sender::Local => Stamp::default(),
            Sender::Shard { epoch } => Stamp { epoch, ..Stamp::default() },
            Sender::Proxy(stamp) => stamp,
        };
        let channel = both.split_to(channel.len());
        let whole =
            PublishedMessage { channel, message: both, in_shard, epoch, publisher, number, part: None };
        let sender_waits = matches!(sender, Sender::Proxy(_)) && epoch == 0;
        let push = |parts: &[_]| queues.iter().filter(|queue| !queue.push(parts, sender_waits)).count();
        self.drop_some(if cost(&whole) > CALL_MAX {
            push(&parts::split(whole, clock::seed().unwrap_or_default(), CALL_MAX / 8))
        } else {
            push(&[whole])
        });
    }

    /// Whether a member that answers is far behind.
    pub(crate) fn is_congested(&self) -> bool {
        self.any_working(|queue| queue.waiting.lock().bytes > QUEUE_MAX / 2)
    }

    /// Whether such a member lacks any message.
    pub(crate) fn is_busy(&self) -> bool {
        self.any_working(|queue| queue.is_busy.load(Ordering::Relaxed))
    }

    fn any_working(&self, test: impl Fn(&Queue) -> bool) -> bool {
        self.queues.load().iter().any(|queue| !queue.is_failing.load(Ordering::Relaxed) && test(queue))
    }

    /// Delivers the messages of a call. Parts are kept for the next call only if the caller is a known member.
    pub(crate) fn receive(&self, member: Option<NodeId>, messages: &[PublishedMessage], shared: &Shared) {
        let mut joiner = member.and_then(|id| self.joiners.lock().remove(&id)).unwrap_or_default();
        for next in messages {
            let stamp = Stamp { epoch: next.epoch, publisher: next.publisher, number: next.number };
            let kind = if next.in_shard { Kind::ShardChannel } else { Kind::Channel };
            let fits =
                joiner.add(next, |channel, message| shared.deliver_message(kind, stamp, channel, message));
            if !fits {
                shared.pubsub.disconnect_affected(
                    &MissedMessages { is_any: true, ..MissedMessages::default() },
                    clock::now(),
                );
            }
        }
        self.joiners.lock().extend(member.map(|id| (id, joiner)));
    }

    /// Whether a call of that life of a node comes behind no later one. The caller delivers its messages before it lets another call run.
    pub(crate) fn is_next(&self, from: NodeId, incarnation: u64, number: u64) -> bool {
        let mut arrived = self.arrived.lock();
        let newest = arrived.entry(from).or_default();
        // Whoever is not counted yet may be a new process with each call.
        let is_next = incarnation == 0 || newest.0 != incarnation || newest.1 < number;
        if is_next {
            *newest = (incarnation, number);
        }
        is_next
    }

    fn drop_some(&self, count: usize) {
        self.dropped.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// How many messages did not reach a member, counted for each member.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

/// Keeps a queue and a task for every other member, for as long as the node runs.
pub(crate) async fn carry(shared: Arc<Shared>) {
    let mut views = shared.views.subscribe();
    let mut tasks: HashMap<NodeId, (Arc<Queue>, AbortHandle)> = HashMap::new();
    loop {
        let view = Arc::clone(&views.borrow_and_update());
        let is_other = |id: NodeId| id != view.me && view.topology.node(id).is_some();
        shared.broadcast.joiners.lock().retain(|&id, _| is_other(id));
        shared.broadcast.arrived.lock().retain(|&id, _| is_other(id));
        tasks.retain(|&id, (_, task)| {
            let stays = is_other(id);
            if !stays {
                task.abort();
            }
            stays
        });
        for node in view.topology.all_nodes().filter(|node| node.id != view.me) {
            tasks.entry(node.id).or_insert_with(|| {
                let queue = Arc::new(Queue::default());
                let task = tokio::spawn(deliver(Arc::clone(&shared), node.id, Arc::clone(&queue)));
                (queue, task.abort_handle())
            });
        }
        shared.broadcast.queues.store(Arc::new(tasks.values().map(|(queue, _)| Arc::clone(queue)).collect()));
        let shard = |id| view.topology.node(id).map(|node| node.shard);
        let of_shard = tasks.iter().filter(|(id, _)| shard(**id) == shard(view.me));
        shared
            .broadcast
            .of_shard
            .store(Arc::new(of_shard.map(|(_, (queue, _))| Arc::clone(queue)).collect()));
        if views.changed().await.is_err() {
            return;
        }
    }
}

async fn deliver(shared: Arc<Shared>, receiver: NodeId, queue: Arc<Queue>) {
    loop {
        let messages = queue.pop().await;
        let count = messages.len();
        // The call encodes them into a buffer that grows by doubling.
        let _encoded = Exempt::new(2 * messages.iter().map(cost).sum::<usize>());
        let view = shared.view();
        let Some(node) = view.topology.node(receiver) else { return };
        // The member's queue delivers them there.
        if view.topology.shares_member_address(node) {
            continue;
        }
        let group_id = view.topology.group().0.to_vec().into();
        let mut missed = std::mem::take(&mut *queue.missed.lock());
        let request = PublishRequest {
            group_id,
            messages: messages.clone(),
            missed: missed.report(),
            node_id: view.me.0.to_vec().into(),
            incarnation: view.standing.grant().map_or(0, |grant| grant.incarnation.0),
            number: shared.broadcast.calls.fetch_add(1, Ordering::Relaxed) + 1,
        };
        let address = shared.members.address_of(node);
        let call =
            shared.peers.call(&address, DEADLINE, |mut client| async move { client.publish(request).await });
        let result = call.await;
        queue.is_failing.store(result.is_err(), Ordering::Relaxed);
        if let Err(error) = result {
            tracing::debug!(%receiver, count, %error, "Cannot deliver pub/sub messages");
            shared.broadcast.drop_some(count);
            missed.add(&messages);
            queue.missed.lock().merge(missed);
            drop(messages);
            // The connection frees that buffer a little later.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(len: usize) -> PublishedMessage {
        PublishedMessage {
            channel: vec![b'c'; 3].into(),
            message: vec![b'm'; len].into(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn messages_leave_in_order_and_make_room() {
        let queue = Queue::default();
        assert!((0..10).all(|len| queue.push(&[message(len)], false)));
        let lens: Vec<_> = queue.pop().await.iter().map(|message| message.message.len()).collect();
        assert_eq!(lens, (0..10).collect::<Vec<_>>());
        assert_eq!(queue.waiting.lock().bytes, 0);
    }

    #[tokio::test]
    async fn a_burst_leaves_in_several_calls_and_a_full_queue_takes_nothing_more() {
        let (queue, half) = (Queue::default(), || message(CALL_MAX / 2 - cost(&message(0))));
        assert!((0..64).all(|_| queue.push(&[half()], false)));
        assert!(!queue.push(&[message(0)], false));
        for _ in 0..32 {
            assert_eq!(queue.pop().await.len(), 2);
        }
        assert!((0..200_000).all(|_| queue.push(&[message(1)], false)));
        assert_eq!(queue.pop().await.len(), CALL_MAX / cost(&message(1)));
    }

    #[test]
    fn a_call_that_was_overtaken_is_passed_over() {
        let (broadcast, [one, other]) = (Broadcast::default(), [1, 2].map(|id| NodeId([id; 20])));
        let calls =
            [(one, 1, 1), (one, 1, 3), (one, 1, 2), (other, 1, 1), (one, 2, 1), (one, 0, 1), (one, 0, 1)];
        let taken = calls.map(|(from, incarnation, number)| broadcast.is_next(from, incarnation, number));
        assert_eq!(taken, [true, true, false, true, true, true, true]);
    }

    #[test]
    fn what_is_refused_is_counted_for_each_member() {
        let broadcast = Broadcast::default();
        broadcast.publish(Sender::Local, b"a", b"alone");
        assert_eq!(broadcast.dropped(), 0);
        broadcast.queues.store(Arc::new(vec![Arc::default(), Arc::default()]));
        broadcast.publish(Sender::Local, b"a", &vec![0; QUEUE_MAX]);
        broadcast.publish(Sender::Local, b"a", b"small");
        assert_eq!(broadcast.dropped(), 2);
    }
}
