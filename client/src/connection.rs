//! A connection as its callers see it: a queue that one task ([`session`]) writes to the socket.
//!
//! The task also enforces the deadlines, with one timer for all requests. It alone knows whether a request was written,
//! so it alone decides between "not sent" and "unknown". A closed connection stays closed; its node opens another.

mod dial;
mod session;
pub(crate) mod wire;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nuthatch_proto::resp::Frame;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use self::session::Session;
use self::wire::Wire;
use crate::changes::Changes;
use crate::credentials::Credentials;
use crate::error::ErrorKind;
use crate::events::Events;
use crate::lock;
use crate::options::Options;
use crate::order::{Caller, Hold};
use crate::statistics::Counters;

/// What all connections of a client share.
#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) options: Options,
    pub(crate) counters: Counters,
    /// Asks for a refresh of the slot map.
    pub(crate) hint: Notify,
    /// Asks for a refresh although nothing has failed.
    pub(crate) routine: Notify,
    pub(crate) events: Events,
    pub(crate) changes: Changes,
    /// Whether other nodes can tell of a failover.
    pub(crate) clustered: AtomicBool,
    /// Whether members of the single layout are used as standalone servers.
    pub(crate) hides_cluster: AtomicBool,
    /// What the provider of credentials returned last.
    latest_login: Mutex<Option<Credentials>>,
    /// How often a connection has answered several callers at once.
    bursts: AtomicU64,
}

impl Environment {
    pub(crate) fn new(options: Options) -> Arc<Self> {
        Arc::new(Self {
            hides_cluster: AtomicBool::new(options.sentinel.is_some()),
            options,
            counters: Counters::default(),
            hint: Notify::new(),
            routine: Notify::new(),
            events: Events::default(),
            changes: Changes::default(),
            clustered: AtomicBool::new(false),
            latest_login: Mutex::default(),
            bursts: AtomicU64::new(0),
        })
    }

    /// The credentials for a login now.
    pub(crate) async fn login(&self) -> Result<Option<Credentials>, ErrorKind> {
        let Some(provide) = &self.options.credentials else {
            return Ok(Credentials::from_parts(self.options.username.clone(), self.options.password.clone()));
        };
        let login = Some(provide().await?);
        lock(&self.latest_login).clone_from(&login);
        Ok(login)
    }

    pub(crate) fn latest_login(&self) -> Option<Credentials> {
        lock(&self.latest_login).clone()
    }
}

/// What an open connection is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Connecting,
    /// Every request has been answered.
    Idle,
    Busy,
    /// One request has long kept the others waiting.
    Blocked,
}

/// How a call failed on its way to or from a node.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Failure {
    pub(crate) kind: ErrorKind,
    /// No server can have run it.
    pub(crate) unsent: bool,
}

impl Failure {
    /// Whether the request is to go to another connection of the same node.
    pub(crate) fn is_held_up(&self) -> bool {
        self.kind == held_up()
    }
}

/// Encoded commands that are written in one piece.
#[derive(Debug)]
pub(crate) struct Payload {
    pub(crate) bytes: Bytes,
    pub(crate) replies: usize,
    /// The server may hold back the reply, so silence is no sign of failure.
    pub(crate) blocks: bool,
    /// It asks for the slot map. If its slowness caused a refresh, refreshing would never end on a slow link.
    pub(crate) refreshes: bool,
    /// Its caller waits for the reply until the deadline, even beyond the stall timeout.
    pub(crate) outlasts_stall: bool,
    /// It only reads, and fails at once if another request blocks the connection, so that its caller retries on another.
    pub(crate) is_movable: bool,
    /// Whose order it is part of.
    pub(crate) caller: Option<Caller>,
    pub(crate) hold: Option<Hold>,
    /// Dropped at the first reply.
    pub(crate) started: Option<oneshot::Sender<()>>,
}

impl Payload {
    pub(crate) fn new(bytes: Bytes, replies: usize) -> Self {
        Self {
            bytes,
            replies,
            blocks: false,
            refreshes: false,
            outlasts_stall: false,
            is_movable: false,
            caller: None,
            hold: None,
            started: None,
        }
    }
}

/// What came of a payload.
#[derive(Debug)]
pub(crate) struct Exchange {
    /// All replies but the last, or those that arrived before the failure.
    pub(crate) earlier: Vec<Frame>,
    pub(crate) last: Result<Frame, Failure>,
    /// The replicas that the durability level asks for did not confirm the writes.
    pub(crate) unconfirmed: bool,
}

impl Exchange {
    fn new(earlier: Vec<Frame>, last: Result<Frame, Failure>) -> Self {
        Self { earlier, last, unconfirmed: false }
    }

    pub(crate) fn failed(kind: ErrorKind, unsent: bool) -> Self {
        Self::new(Vec::new(), Err(Failure { kind, unsent }))
    }

    pub(crate) fn is_unsent(&self) -> bool {
        self.last.as_ref().is_err_and(|failure| failure.unsent)
    }
}

/// The replies to a payload. If it is dropped while the payload is queued, that is not sent.
pub(crate) struct Answer {
    answered: oneshot::Receiver<Exchange>,
    _kept: Option<Arc<Bytes>>,
}

impl Future for Answer {
    type Output = Exchange;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Exchange> {
        let answer = Pin::new(&mut self.answered).poll(cx);
        answer.map(|exchange| exchange.unwrap_or_else(|_| Exchange::failed(shutting_down(), false)))
    }
}

/// A connection that has ended, with the writes that its server may still run.
pub(crate) struct Unanswered {
    pub(crate) wire: Wire,
    pub(crate) holds: Vec<Hold>,
}

/// Receives a connection's invalidations, in order with its replies.
pub(crate) trait Observer: Send + Sync {
    /// Null stands for all keys.
    fn invalidate(&self, keys: &Frame);
    fn closed(&self) {}
}

impl Observer for Arc<Environment> {
    fn invalidate(&self, keys: &Frame) {
        self.changes.invalidate(keys);
    }
}

#[derive(Debug)]
struct Envelope {
    payload: Payload,
    /// The payload's bytes, if the queue was full. They stay with the caller, and are freed when it gives up.
    lent: Option<Weak<Bytes>>,
    deadline: Instant,
    answer: oneshot::Sender<Exchange>,
}

impl Envelope {
    fn refuse(self, kind: ErrorKind) {
        drop(self.payload);
        // The caller may be gone.
        let _ = self.answer.send(Exchange::failed(kind, true));
    }
}

#[derive(Debug, Default)]
struct Queue {
    envelopes: VecDeque<Envelope>,
    bytes: usize,
    /// The earliest deadline that the session has not seen yet.
    earliest: Option<Instant>,
    /// The node has left the slot map, and the session has not seen that yet.
    retired: bool,
    closed: Option<ErrorKind>,
    session: Option<Waker>,
}

/// What every call reads of all connections in a pool. It has its own cache line, because every call changes a queue.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Health {
    open: AtomicBool,
    /// A [`Status`]. It becomes idle, and ceases to be, only while the queue is locked.
    status: AtomicU8,
}

impl Health {
    pub(crate) fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    fn set_closed(&self) {
        self.open.store(false, Ordering::Release);
    }

    pub(crate) fn status(&self) -> Status {
        const ALL: [Status; 4] = [Status::Connecting, Status::Idle, Status::Busy, Status::Blocked];
        ALL[usize::from(self.status.load(Ordering::Acquire))]
    }

    fn set_status(&self, status: Status) {
        self.status.store(status as u8, Ordering::Release);
    }
}

/// The state between a connection's callers and its session.
#[derive(Debug)]
struct Shared {
    environment: Arc<Environment>,
    queue: Mutex<Queue>,
    health: Arc<Health>,
    /// The credentials that it has or is about to get.
    login: Mutex<Option<Credentials>>,
}

impl Shared {
    /// Changes the queue and wakes the session.
    fn update(mut queue: MutexGuard<'_, Queue>, change: impl FnOnce(&mut Queue)) {
        change(&mut queue);
        let session = queue.session.take();
        drop(queue);
        if let Some(session) = session {
            session.wake();
        }
    }
}

/// A connection, established or on its way. Dropping it closes it.
#[derive(Debug)]
// Calls change its reference count, which must not share a cache line with what they read.
#[repr(align(64))]
pub(crate) struct Connection {
    pub(crate) id: u64,
    shared: Arc<Shared>,
    /// How many writes it has carried.
    pub(crate) writes: AtomicU64,
}

impl Connection {
    /// Returns the connection, and the future that serves it.
    pub(crate) fn new(
        environment: Arc<Environment>,
        connect: impl Future<Output = Result<Wire, ErrorKind>> + Send + 'static,
        observer: Option<Box<dyn Observer>>,
    ) -> (Self, impl Future<Output = Option<Unanswered>> + Send + 'static) {
        static IDS: AtomicU64 = AtomicU64::new(0);
        let shared = Arc::new(Shared {
            environment,
            queue: Mutex::default(),
            health: Arc::new(Health {
                open: AtomicBool::new(true),
                status: AtomicU8::new(Status::Connecting as u8),
            }),
            login: Mutex::default(),
        });
        let session = Session::new(Arc::clone(&shared), observer).run(connect);
        let id = IDS.fetch_add(1, Ordering::Relaxed);
        (Self { id, shared, writes: AtomicU64::new(0) }, session)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.shared.health.is_open()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.health().status() != Status::Connecting
    }

    pub(crate) fn health(&self) -> &Arc<Health> {
        &self.shared.health
    }

    /// Records the connection's credentials, and returns whether they differ from the earlier ones.
    pub(crate) fn replace_login(&self, login: Option<&Credentials>) -> bool {
        let earlier = std::mem::replace(&mut *lock(&self.shared.login), login.cloned());
        earlier.as_ref() != login
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        lock(&self.shared.queue).bytes
    }

    /// Queues a payload at once.
    pub(crate) fn call(&self, mut payload: Payload, deadline: Instant) -> Answer {
        let (answer, answered) = oneshot::channel();
        let options = &self.shared.environment.options;
        let queue = lock(&self.shared.queue);
        // The byte limit can be exceeded by one request.
        let is_full = queue.envelopes.len() >= options.queue || queue.bytes >= options.queue_bytes;
        let kept = is_full.then(|| Arc::new(std::mem::take(&mut payload.bytes)));
        let envelope = Envelope { payload, lent: kept.as_ref().map(Arc::downgrade), deadline, answer };
        if let Some(reason) = &queue.closed {
            envelope.refuse(reason.clone());
        } else {
            if self.health().status() == Status::Idle {
                self.shared.health.set_status(Status::Busy);
            }
            Shared::update(queue, |queue| {
                queue.bytes += envelope.payload.bytes.len();
                queue.earliest = Some(queue.earliest.map_or(deadline, |at| at.min(deadline)));
                queue.envelopes.push_back(envelope);
            });
        }
        Answer { answered, _kept: kept }
    }

    /// Closes the connection soon if requests are waiting and the server stays silent.
    pub(crate) fn retire(&self) {
        Shared::update(lock(&self.shared.queue), |queue| queue.retired = true);
    }

    pub(crate) fn close(&self) {
        self.shared.health.set_closed();
        Shared::update(lock(&self.shared.queue), |queue| {
            queue.closed.get_or_insert_with(|| ErrorKind::Lost("closed by the client".into()));
        });
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

pub(crate) fn held_up() -> ErrorKind {
    ErrorKind::Lost("it is blocked, or was refused".into())
}

fn shutting_down() -> ErrorKind {
    ErrorKind::Lost("the runtime is shutting down".into())
}
