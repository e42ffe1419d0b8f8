//! One server and the connections to it, which are opened when they are first needed.
//!
//! Ordinary commands share a [`Pool`] per [`Profile`]. Commands that block a connection or keep state on it lease
//! one of their own. Every connection gets its profile in the handshake, so a setting survives reconnection.

mod fence;

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::backoff::{Backoff, after};
pub(crate) use crate::connection::wire::Profile;
use crate::connection::wire::Wire;
use crate::connection::{Connection, Environment, Observer};
use crate::error::ErrorKind;
use crate::events::ConnectionEvent;
use crate::lock;
use crate::order::{Caller, Turn};
use crate::pool::{Access, Assignment, Need, Pool};

/// How many leased connections stay open for reuse.
const IDLE_MAX: usize = 32;
/// How long reads stay away from a replica that failed.
const QUARANTINE: Duration = Duration::from_secs(1);
/// How long a pool makes do with its connections after an attempt to connect has failed.
const GROWTH_PAUSE: Duration = Duration::from_secs(1);
/// How long calls wait for a connection that they could do without, besides the time that the last one took.
const GROWTH_TIMEOUT: Duration = Duration::from_millis(250);

/// The failed attempts to connect since the last success.
#[derive(Debug)]
struct Outage {
    reason: ErrorKind,
    backoff: Backoff,
    /// Until then, attempts fail for the same reason without reaching the server.
    retry_at: Instant,
}

/// What the attempts to connect have shown.
#[derive(Debug, Default)]
struct Status {
    /// Whether the last handshake named the client's zone.
    in_zone: AtomicBool,
    /// How long the last connection took to establish.
    connect_time: Mutex<Duration>,
    /// By profile, because a server may refuse only one.
    outages: [Mutex<Option<Outage>>; Profile::COUNT],
}

/// Which leased connections are interchangeable. Those that block are kept apart, because `WAIT` visits the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Purpose {
    pub(crate) profile: Profile,
    pub(crate) blocking: bool,
}

/// A leased connection between its leases.
#[derive(Debug)]
struct Idle {
    purpose: Purpose,
    connection: Arc<Connection>,
    /// Whether it was leased since the node last shrank.
    is_used: bool,
}

#[derive(Debug)]
// Calls change its reference count, which must not share a cache line with what they read.
#[repr(align(64))]
pub(crate) struct Node {
    this: Weak<Self>,
    address: Arc<str>,
    environment: Arc<Environment>,
    /// By profile.
    pools: [Pool; Profile::COUNT],
    idle: Mutex<Vec<Idle>>,
    leases: Arc<Semaphore>,
    all: Mutex<Vec<Weak<Connection>>>,
    status: Arc<Status>,
    quarantined_until: Mutex<Option<Instant>>,
    /// It has refused a command as a replica since the last refresh.
    pub(crate) demoted: AtomicBool,
    /// A refresh has seen it as a standalone primary.
    pub(crate) was_primary: AtomicBool,
    /// The slot map had it as a primary, and no longer has.
    pub(crate) is_replaced: AtomicBool,
}

impl Node {
    pub(crate) fn new(address: &Arc<str>, environment: &Arc<Environment>) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            address: Arc::clone(address),
            environment: Arc::clone(environment),
            pools: Default::default(),
            idle: Mutex::default(),
            leases: Arc::new(Semaphore::new(environment.options.dedicated_connections)),
            all: Mutex::default(),
            status: Arc::default(),
            quarantined_until: Mutex::default(),
            demoted: AtomicBool::new(false),
            was_primary: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
        })
    }

    pub(crate) fn address(&self) -> &Arc<str> {
        &self.address
    }

    /// The shared connection for a call.
    pub(crate) fn assign(
        &self,
        profile: Profile,
        caller: Caller,
        access: Access,
        turn: &Turn,
    ) -> Option<Assignment<'_>> {
        self.pools[profile as usize].assign(caller, access, turn, &|need| self.open_shared(profile, need))
    }

    /// A shared connection for the client's own commands.
    pub(crate) fn shared(&self, profile: Profile) -> Arc<Connection> {
        self.pools[profile as usize].any(&|need| self.open_shared(profile, need))
    }

    pub(crate) fn is_connected(&self, profile: Profile) -> bool {
        self.pools[profile as usize].has_established()
    }

    fn open_shared(&self, profile: Profile, need: Need) -> Option<Arc<Connection>> {
        let retry_at = lock(&self.status.outages[profile as usize]).as_ref().map(|outage| outage.retry_at);
        let has_just_failed = retry_at.is_some_and(|at| Instant::now() < at + GROWTH_PAUSE);
        if has_just_failed && need != Need::First {
            return None;
        }
        let mut limit = self.environment.options.connect_timeout;
        if need == Need::Growth {
            limit = limit.min(self.growth_timeout());
        }
        let observer = (profile == Profile::Tracking).then(|| Box::new(Arc::clone(&self.environment)) as _);
        Some(self.spawn(self.connect_within(profile, limit), observer))
    }

    pub(crate) fn growth_timeout(&self) -> Duration {
        GROWTH_TIMEOUT + 4 * *lock(&self.status.connect_time)
    }

    /// Gives up the connections that had no call since the last time. Each pool keeps one.
    pub(crate) fn shrink(&self) -> Vec<Arc<Connection>> {
        let mut idle = lock(&self.idle);
        let unused = idle.extract_if(.., |idle| !std::mem::take(&mut idle.is_used));
        let mut unused = Vec::from_iter(unused.map(|idle| idle.connection));
        unused.extend(self.pools.iter().flat_map(Pool::shrink));
        unused
    }

    /// A connection for the caller alone, or none if too many are in use until the deadline.
    pub(crate) async fn lease(self: &Arc<Self>, purpose: Purpose, deadline: Instant) -> Option<Lease> {
        let permit = timeout_at(deadline, Arc::clone(&self.leases).acquire_owned()).await.ok()?.ok()?;
        let mut idle = lock(&self.idle);
        idle.retain(|idle| idle.connection.is_open());
        let connection = match idle.iter().rposition(|idle| idle.purpose == purpose) {
            Some(at) => idle.remove(at).connection,
            None => self.open(purpose.profile, None),
        };
        Some(Lease {
            node: Arc::clone(self),
            purpose,
            connection,
            users: AtomicIsize::new(1),
            _permit: permit,
        })
    }

    /// Connects, unless an attempt has just failed.
    pub(crate) fn connect(
        &self,
        profile: Profile,
    ) -> impl Future<Output = Result<Wire, ErrorKind>> + Send + use<> {
        self.connect_within(profile, self.environment.options.connect_timeout)
    }

    fn connect_within(
        &self,
        profile: Profile,
        limit: Duration,
    ) -> impl Future<Output = Result<Wire, ErrorKind>> + Send + use<> {
        let (address, environment) = (Arc::clone(&self.address), Arc::clone(&self.environment));
        let status = Arc::clone(&self.status);
        async move {
            let (outage, options) = (&status.outages[profile as usize], &environment.options);
            if let Some(outage) =
                lock(outage).as_ref().filter(|outage| !options.direct && Instant::now() < outage.retry_at)
            {
                return Err(outage.reason.clone());
            }
            let began = Instant::now();
            let mut wire =
                Wire::open(&address, &environment, profile, limit).await.inspect_err(|reason| {
                    let mut outage = lock(outage);
                    let mut backoff = outage.take().map(|outage| outage.backoff).unwrap_or_default();
                    // A refusal is likely to last, and costs the server a handshake and a log entry.
                    let pause = if reason.is_final() { backoff.next() * 5 } else { backoff.next() / 2 };
                    *outage = Some(Outage { reason: reason.clone(), backoff, retry_at: after(pause) });
                    environment
                        .events
                        .send(ConnectionEvent::ConnectFailed(Arc::clone(&address), reason.clone()));
                })?;
            *lock(outage) = None;
            *lock(&status.connect_time) = began.elapsed();
            status.in_zone.store(wire.zone.is_some() && wire.zone == options.zone, Ordering::Relaxed);
            wire.connected = Some(environment.events.connected(&address));
            Ok(wire)
        }
    }

    /// Whether there is no connection, and the last attempt failed. If so, another starts in the background.
    pub(crate) fn is_down(&self, profile: Profile) -> bool {
        let has_failed = lock(&self.status.outages[profile as usize]).is_some();
        has_failed && !self.shared(profile).is_established()
    }

    /// Opens a new connection.
    pub(crate) fn open(&self, profile: Profile, observer: Option<Box<dyn Observer>>) -> Arc<Connection> {
        self.spawn(self.connect(profile), observer)
    }

    fn spawn(
        &self,
        connect: impl Future<Output = Result<Wire, ErrorKind>> + Send + 'static,
        observer: Option<Box<dyn Observer>>,
    ) -> Arc<Connection> {
        let (connection, session) = Connection::new(Arc::clone(&self.environment), connect, observer);
        let node = Weak::clone(&self.this);
        tokio::spawn(async move {
            if let Some(unanswered) = session.await {
                Box::pin(fence::fence(node, unanswered)).await;
            }
        });
        let connection = Arc::new(connection);
        let mut all = lock(&self.all);
        all.retain(|connection| connection.strong_count() > 0);
        all.push(Arc::downgrade(&connection));
        connection
    }

    pub(crate) fn connections(&self) -> Vec<Arc<Connection>> {
        lock(&self.all).iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn is_in_zone(&self) -> bool {
        self.status.in_zone.load(Ordering::Relaxed)
    }

    pub(crate) fn quarantine(&self) {
        *lock(&self.quarantined_until) = Some(Instant::now() + QUARANTINE);
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        let mut until = lock(&self.quarantined_until);
        until.take_if(|until| *until <= Instant::now());
        until.is_some()
    }
}

/// A connection that one caller has to itself. Unless each of its users marks it as reusable, dropping the lease closes it, which also
/// ends a blocked command and a `WATCH` at the server.
#[derive(Debug)]
pub(crate) struct Lease {
    node: Arc<Node>,
    purpose: Purpose,
    connection: Arc<Connection>,
    /// How many have not marked it.
    users: AtomicIsize,
    _permit: OwnedSemaphorePermit,
}

impl Lease {
    pub(crate) fn mark_reusable(&self) {
        self.users.fetch_sub(1, Ordering::Relaxed);
    }

    /// Adds a user, if it is open and leads to that node.
    pub(crate) fn share(self: Arc<Self>, node: &Arc<Node>) -> Option<Arc<Self>> {
        (self.is_open() && Arc::ptr_eq(&self.node, node)).then(|| {
            self.users.fetch_add(1, Ordering::Relaxed);
            self
        })
    }
}

impl Deref for Lease {
    type Target = Arc<Connection>;

    fn deref(&self) -> &Arc<Connection> {
        &self.connection
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if *self.users.get_mut() > 0 {
            return self.connection.close();
        }
        let mut idle = lock(&self.node.idle);
        if idle.len() == IDLE_MAX {
            // `Writers` may hold it too.
            idle.remove(0).connection.close();
        }
        idle.push(Idle { purpose: self.purpose, connection: Arc::clone(&self.connection), is_used: true });
    }
}
