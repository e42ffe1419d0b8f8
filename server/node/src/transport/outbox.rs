//! Raft messages on their way out: one bounded queue and one task for each receiver.
//!
//! Raft needs no message to arrive; it needs the newest to go soon. So a queue that is full drops its oldest message,
//! and what cannot be delivered is dropped and reported, never kept. A receiver that hangs delays nobody else.
//!
//! They go on one stream that stays open while it is used: a call for each costs both sides twice as much, and slots that change hands wait for a round of
//! them. Only a snapshot has a call of its own, for the answer. A receiver that is gone without a word is found by the connection's pings.
//!
//! Invariants: messages to one receiver leave in order, but a snapshot may overtake; a queue holds at most [`QUEUE_MAX`]
//! messages; each snapshot that was handed in is reported exactly once, as arrived or not (otherwise Raft would wait for
//! it for ever); a member that is removed gets what waits for it, which tells it so; the tasks end with [`Outbox::clear`].
//!
//! Neighbours: `metadata/driver` hands messages in and hears the reports.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_cluster::topology::RaftId;
use nuthatch_proto::rpc::{RaftMessage, RaftMessageKind, RaftRequest};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::peers::{Client, PeerAddress, Peers, StreamBuffer};
use crate::sys::memory::{Exempt, LINKS};

/// How many messages wait for one receiver.
const QUEUE_MAX: usize = 512;

/// How many messages one request carries.
const BATCH_MAX: usize = 64;

/// The same limits in bytes. A single message may exceed them.
const QUEUE_BYTES_MAX: usize = 8 * 1024 * 1024;
const BATCH_BYTES_MAX: usize = 64 * 1024;

/// How long a request may wait for its stream. Longer than an election, and the messages are worth nothing any more.
const DEADLINE: Duration = Duration::from_secs(2);

/// How long a call with a snapshot in it may take.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(10);

/// When an unused stream is closed, which ends its connection's pings. They would have found a dead peer by then.
const IDLE: Duration = Duration::from_secs(4);

/// What the sender hears of its messages.
pub(crate) trait Reports: Send + Sync + 'static {
    /// Where that member is reached, as far as is known.
    fn address(&self, receiver: RaftId) -> Option<PeerAddress>;
    /// The request that carries these messages and tells the receiver where to answer.
    fn request(&self, messages: Vec<RaftMessage>) -> RaftRequest;
    /// Messages to it were lost.
    fn unreachable(&self, receiver: RaftId);
    /// A snapshot to it arrived, or did not.
    fn snapshot_sent(&self, receiver: RaftId, arrived: bool);
}

/// The queues of one member of one group.
pub(crate) struct Outbox {
    runtime: Handle,
    peers: Arc<Peers>,
    reports: Arc<dyn Reports>,
    queues: HashMap<RaftId, (Arc<Queue>, AbortHandle)>,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    filled: Notify,
    /// Nothing more comes.
    closed: AtomicBool,
}

#[derive(Default)]
struct Waiting {
    messages: VecDeque<RaftMessage>,
    bytes: usize,
    /// A slow receiver must not evict this node's keys.
    exempt: Exempt,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        LINKS.fetch_sub(self.bytes as u64, Ordering::Relaxed);
    }
}

impl Waiting {
    fn push(&mut self, message: RaftMessage) {
        self.bytes += message.encoded_len();
        LINKS.fetch_add(message.encoded_len() as u64, Ordering::Relaxed);
        self.exempt.resize(self.bytes);
        self.messages.push_back(message);
    }

    fn pop_if(&mut self, condition: impl FnOnce(&Self) -> bool) -> Option<RaftMessage> {
        let message = condition(self).then(|| self.messages.pop_front())??;
        self.bytes -= message.encoded_len();
        LINKS.fetch_sub(message.encoded_len() as u64, Ordering::Relaxed);
        self.exempt.resize(self.bytes);
        Some(message)
    }
}

impl Outbox {
    pub(crate) fn new(runtime: Handle, peers: Arc<Peers>, reports: Arc<dyn Reports>) -> Self {
        Self { runtime, peers, reports, queues: HashMap::new() }
    }

    /// Queues a message for the member that it names.
    pub(crate) fn send(&mut self, message: RaftMessage) {
        let receiver = RaftId(message.to);
        let (queue, _) = self.queues.entry(receiver).or_insert_with(|| {
            let queue = Arc::new(Queue::default());
            let (peers, reports) = (Arc::clone(&self.peers), Arc::clone(&self.reports));
            let task = Courier { receiver, peers, reports, stream: None }.deliver(Arc::clone(&queue));
            (queue, self.runtime.spawn(task).abort_handle())
        });
        for _ in queue.push(message).into_iter().filter(is_snapshot) {
            self.reports.snapshot_sent(receiver, false);
        }
    }

    /// Ends the tasks of members that are none any more, each when it has sent what waits.
    pub(crate) fn retain(&mut self, mut is_member: impl FnMut(RaftId) -> bool) {
        self.queues.retain(|&receiver, (queue, _)| {
            let keep = is_member(receiver);
            if !keep {
                queue.close();
            }
            keep
        });
    }

    /// Ends all tasks: the node leaves the group.
    pub(crate) fn clear(&mut self) {
        self.queues.drain().for_each(|(_, (_, task))| task.abort());
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.clear();
    }
}

impl Queue {
    /// Appends a message; what had to be dropped for it is returned.
    fn push(&self, message: RaftMessage) -> Vec<RaftMessage> {
        let mut waiting = self.waiting.lock();
        let is_full =
            |waiting: &Waiting| waiting.messages.len() >= QUEUE_MAX || waiting.bytes >= QUEUE_BYTES_MAX;
        let dropped = std::iter::from_fn(|| waiting.pop_if(is_full)).collect();
        waiting.push(message);
        self.filled.notify_one();
        dropped
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.filled.notify_one();
    }

    /// The next messages; none when there will be no more.
    async fn pop(&self) -> Vec<RaftMessage> {
        loop {
            let filled = self.filled.notified();
            let closed = self.closed.load(Ordering::Acquire);
            let batch: Vec<_> = {
                let mut waiting = self.waiting.lock();
                let before = waiting.bytes;
                let has_space = |waiting: &Waiting| before - waiting.bytes < BATCH_BYTES_MAX;
                std::iter::from_fn(|| waiting.pop_if(has_space)).take(BATCH_MAX).collect()
            };
            if !batch.is_empty() || closed {
                return batch;
            }
            filled.await;
        }
    }
}

fn is_snapshot(message: &RaftMessage) -> bool {
    message.kind() == RaftMessageKind::Snapshot
}

/// What takes the messages of one queue to their receiver.
struct Courier {
    receiver: RaftId,
    peers: Arc<Peers>,
    reports: Arc<dyn Reports>,
    stream: Option<Stream>,
}

/// An open call; it is broken off when this is dropped.
struct Stream {
    address: PeerAddress,
    requests: mpsc::Sender<RaftRequest>,
    /// The one task that waits for its end.
    call: JoinSet<()>,
    buffer: StreamBuffer,
}

impl Stream {
    async fn close(mut self) {
        drop(self.requests);
        // It ends when the last of them has arrived.
        let _ = timeout(DEADLINE, self.call.join_next()).await;
    }
}

impl Courier {
    async fn deliver(mut self, queue: Arc<Queue>) {
        loop {
            let messages = tokio::select! {
                messages = queue.pop() => messages,
                () = sleep(IDLE), if self.stream.is_some() => {
                    self.stream.take().into_iter().for_each(|stream| drop(tokio::spawn(stream.close())));
                    continue;
                }
            };
            if messages.is_empty() {
                break;
            }
            let snapshots = messages.iter().filter(|message| is_snapshot(message)).count();
            let request = self.reports.request(messages);
            let is_sent = match self.reports.address(self.receiver) {
                None => false,
                Some(address) if snapshots > 0 => self.call(&address, request).await,
                Some(address) => self.put_on_stream(address, request).await,
            };
            if !is_sent {
                self.reports.unreachable(self.receiver);
            }
            (0..snapshots).for_each(|_| self.reports.snapshot_sent(self.receiver, is_sent));
        }
        if let Some(stream) = self.stream {
            stream.close().await;
        }
    }

    /// Whether the request has arrived.
    async fn call(&self, address: &PeerAddress, request: RaftRequest) -> bool {
        let _encoded = Exempt::new(request.encoded_len());
        let call = |mut client: Client| async move { client.raft(request).await };
        let outcome = self.peers.call(address, SNAPSHOT_DEADLINE, call).await;
        outcome
            .inspect_err(
                |error| tracing::debug!(receiver = %self.receiver, %error, "Cannot deliver a Raft snapshot"),
            )
            .is_ok()
    }

    /// Whether the request is on its way. If it is lost there, the stream's end reports that.
    async fn put_on_stream(&mut self, address: PeerAddress, request: RaftRequest) -> bool {
        self.stream.take_if(|stream| stream.address != address || stream.call.try_join_next().is_some());
        let Some(mut stream) = self.stream.take().or_else(|| self.open(address)) else { return false };
        stream.buffer.note(&request);
        let is_taken = stream.requests.send_timeout(request, DEADLINE).await.is_ok();
        self.stream = is_taken.then_some(stream);
        is_taken
    }

    /// None if that is no address.
    fn open(&self, address: PeerAddress) -> Option<Stream> {
        let mut client = self.peers.client(&address).ok()?;
        let (requests, taken) = mpsc::channel(1);
        let (receiver, reports, mut call) = (self.receiver, Arc::clone(&self.reports), JoinSet::new());
        call.spawn(async move {
            if let Err(status) = client.raft_stream(ReceiverStream::new(taken)).await {
                tracing::debug!(%receiver, error = status.message(), "Cannot deliver Raft messages");
                reports.unreachable(receiver);
            }
        });
        Some(Stream { address, requests, call, buffer: StreamBuffer::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(index: u64) -> RaftMessage {
        RaftMessage { to: 2, index, ..RaftMessage::default() }
    }

    #[tokio::test]
    async fn a_full_queue_drops_the_oldest_and_keeps_the_order() {
        let queue = Queue::default();
        let extra = 3;
        let dropped: Vec<_> = (0..QUEUE_MAX as u64 + extra)
            .flat_map(|index| queue.push(message(index)))
            .map(|m| m.index)
            .collect();
        assert_eq!(dropped, (0..extra).collect::<Vec<_>>());
        let mut popped = Vec::new();
        while popped.len() < QUEUE_MAX {
            let batch = queue.pop().await;
            assert!(batch.len() <= BATCH_MAX);
            popped.extend(batch.into_iter().map(|m| m.index));
        }
        assert_eq!(popped, (extra..QUEUE_MAX as u64 + extra).collect::<Vec<_>>());
    }

    #[derive(Default)]
    struct Heard(Mutex<Vec<String>>, Notify, Option<PeerAddress>);

    impl Heard {
        fn note(&self, what: String) {
            self.0.lock().push(what);
            self.1.notify_one();
        }
    }

    impl Reports for Heard {
        fn address(&self, _: RaftId) -> Option<PeerAddress> {
            self.2.clone()
        }
        fn request(&self, messages: Vec<RaftMessage>) -> RaftRequest {
            RaftRequest { gated_messages: messages, ..RaftRequest::default() }
        }
        fn unreachable(&self, receiver: RaftId) {
            self.note(format!("{receiver} unreachable"));
        }
        fn snapshot_sent(&self, receiver: RaftId, arrived: bool) {
            self.note(format!("snapshot to {receiver}: {arrived}"));
        }
    }

    #[tokio::test]
    async fn what_cannot_be_delivered_is_reported() {
        let heard = Arc::new(Heard::default());
        let peers = Arc::new(Peers::new(Arc::default(), None));
        let mut outbox = Outbox::new(Handle::current(), peers, Arc::clone(&heard) as Arc<dyn Reports>);
        outbox.send(RaftMessage { kind: RaftMessageKind::Snapshot.into(), ..message(1) });
        while heard.0.lock().len() < 2 {
            heard.1.notified().await;
        }
        assert_eq!(*heard.0.lock(), ["2 unreachable", "snapshot to 2: false"]);
    }

    #[tokio::test]
    async fn what_waits_for_a_member_that_is_removed_is_sent() {
        let heard = Arc::new(Heard::default());
        let peers = Arc::new(Peers::new(Arc::default(), None));
        let mut outbox = Outbox::new(Handle::current(), peers, Arc::clone(&heard) as Arc<dyn Reports>);
        outbox.send(message(1));
        outbox.retain(|_| false);
        heard.1.notified().await;
        assert_eq!(*heard.0.lock(), ["2 unreachable"]);
        // The task holds the last other one until it ends.
        drop(outbox);
        while Arc::strong_count(&heard) > 1 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_stream_that_breaks_is_reported_and_the_next_message_opens_another() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = PeerAddress::new("127.0.0.1", listener.local_addr().expect("it is bound").port());
        let heard = Arc::new(Heard(Mutex::default(), Notify::new(), Some(address)));
        let peers = Arc::new(Peers::new(Arc::default(), None));
        let mut outbox = Outbox::new(Handle::current(), peers, Arc::clone(&heard) as Arc<dyn Reports>);
        let hang_up = async { while listener.accept().await.is_ok() {} };
        let send_twice = async {
            for index in 1..=2 {
                outbox.send(message(index));
                heard.1.notified().await;
            }
        };
        tokio::select! {
            () = hang_up => panic!("the port is closed"),
            () = send_twice => assert_eq!(*heard.0.lock(), ["2 unreachable"; 2]),
        }
    }

    #[tokio::test]
    async fn queues_and_batches_are_bounded_in_bytes() {
        let queue = Queue::default();
        let large = |index| RaftMessage { context: vec![0; QUEUE_BYTES_MAX / 4].into(), ..message(index) };
        let indexes = |messages: Vec<RaftMessage>| messages.iter().map(|m| m.index).collect::<Vec<_>>();
        assert_eq!(indexes((0..6).flat_map(|index| queue.push(large(index))).collect()), [0, 1]);
        assert_eq!(indexes(queue.pop().await), [2]);
    }
}
