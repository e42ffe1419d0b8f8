//! One user's shared state, and each connection's copy of it.
//!
//! A change raises the state's version. A connection compares versions before it runs commands, which is one read of
//! memory that rarely changes.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use nuthatch_acl::{Options, User};
use nuthatch_proto::command_table::lookup;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use parking_lot::Mutex;

use super::rate::RateLimiter;
use crate::clients::Client;
use crate::clients::pubsub::Kind;

/// Why a login failed. `Display` is the error for the client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoginError {
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error("ERR max number of clients reached for this user: user-max-connections is {0}")]
    TooManyConnections(u32),
    #[error("ERR user-database selects database {0}, which not every node of the cluster has")]
    NoDatabase(usize),
}

/// A user's limits on this node; 0 means none.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Limits {
    pub(super) connections: u32,
    pub(super) rate: u32,
    pub(super) weight: u32,
}

/// A user from its creation to its deletion.
#[derive(Debug)]
pub(crate) struct UserState {
    pub(crate) name: String,
    version: AtomicU64,
    current: Mutex<(Arc<User>, Limits)>,
    connections: Mutex<HashMap<u64, Weak<Client>>>,
    /// Forwarded clients, to which their entry nodes apply the limits.
    channels: Mutex<HashMap<u64, Weak<Client>>>,
    rate: RateLimiter,
    rejected_connections: AtomicU64,
    rejected_commands: AtomicU64,
}

impl UserState {
    pub(super) fn new(name: &str, user: Arc<User>, limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            version: AtomicU64::new(0),
            current: Mutex::new((user, limits)),
            connections: Mutex::default(),
            channels: Mutex::default(),
            rate: RateLimiter::default(),
            rejected_connections: AtomicU64::new(0),
            rejected_commands: AtomicU64::new(0),
        })
    }

    pub(in crate::clients) fn user(&self) -> Arc<User> {
        Arc::clone(&self.current.lock().0)
    }

    pub(super) fn update(&self, user: Arc<User>, limits: Limits) {
        *self.current.lock() = (Arc::clone(&user), limits);
        self.version.fetch_add(1, Ordering::Release);
        self.clients().iter().for_each(|client| check_subscriptions(client, &user));
    }

    /// Requests that were already read are denied.
    pub(super) fn delete(&self) {
        self.update(Arc::new(User::new(Options::default())), Limits::default());
        self.disconnect();
    }

    pub(crate) fn disconnect(&self) {
        self.clients().iter().for_each(|client| client.revoke());
    }

    fn list_for(&self, client: &Client) -> &Mutex<HashMap<u64, Weak<Client>>> {
        if client.forwarded.is_some() { &self.channels } else { &self.connections }
    }

    fn clients(&self) -> Vec<Arc<Client>> {
        self.connections
            .lock()
            .values()
            .chain(self.channels.lock().values())
            .filter_map(Weak::upgrade)
            .collect()
    }

    pub(super) fn admit(self: &Arc<Self>, client: &Arc<Client>) -> Result<Login, LoginError> {
        let limit = self.current.lock().1.connections;
        let is_full = client.forwarded.is_none() && limit > 0 && self.connections() >= limit as usize;
        if is_full && !self.connections.lock().contains_key(&client.id) {
            self.rejected_connections.fetch_add(1, Ordering::Relaxed);
            return Err(LoginError::TooManyConnections(limit));
        }
        client.log_out();
        client.identity.lock().user = Some(Arc::clone(self));
        self.list_for(client).lock().insert(client.id, Arc::downgrade(client));
        Ok(Login::new(self, client))
    }

    pub(crate) fn connections(&self) -> usize {
        self.connections.lock().len()
    }

    /// How many logins and how many commands the limits have rejected.
    pub(crate) fn rejected(&self) -> [u64; 2] {
        [&self.rejected_connections, &self.rejected_commands].map(|count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn reset_stats(&self) {
        self.rejected_connections.store(0, Ordering::Relaxed);
        self.rejected_commands.store(0, Ordering::Relaxed);
    }
}

/// Disconnects a client that is subscribed to something that the user may not hear.
fn check_subscriptions(client: &Client, user: &User) {
    let allowed = client.subscriptions.lock().as_deref().is_none_or(|subscriptions| {
        let allows = |kind| {
            subscriptions.names(kind).iter().all(|name| user.allows_channel(name, kind == Kind::Pattern))
        };
        Kind::ALL.into_iter().all(allows)
    });
    // Monitors and replicas hear every database. The entry node checks a forwarded client.
    let may_run = |name: &[u8]| {
        lookup(name).is_some_and(|spec| user.check(0, spec, OwnedArgs::default().as_args()).is_ok())
    };
    let overhears = user.is_confined()
        && client.forwarded.is_none()
        && ((client.is_monitor() && !may_run(b"monitor")) || (client.is_follower() && !may_run(b"psync")));
    if !allowed || overhears {
        client.revoke();
    }
}

/// Who a client is, as other threads see it.
#[derive(Debug, Default)]
pub(in crate::clients) struct Identity {
    user: Option<Arc<UserState>>,
    is_changing_users: bool,
    is_revoked: bool,
}

impl Client {
    /// Its user, once it is logged in.
    pub(crate) fn user(&self) -> Option<Arc<UserState>> {
        self.identity.lock().user.clone()
    }

    pub(crate) fn log_out(&self) {
        let user = self.identity.lock().user.take();
        if let Some(user) = user {
            user.list_for(self).lock().remove(&self.id);
        }
    }

    /// Postpones its own disconnection, so that a client which deletes its user gets the reply.
    pub(crate) fn begin_changing_users(&self) {
        self.identity.lock().is_changing_users = true;
    }

    /// Returns whether the connection must close after the reply.
    pub(crate) fn end_changing_users(&self) -> bool {
        let mut identity = self.identity.lock();
        identity.is_changing_users = false;
        identity.is_revoked
    }

    fn revoke(&self) {
        let mut identity = self.identity.lock();
        identity.is_revoked = true;
        if !identity.is_changing_users {
            self.kill();
        }
    }
}

/// A connection's copy of its user.
#[derive(Debug, Clone)]
pub(crate) struct Login {
    state: Arc<UserState>,
    version: u64,
    pub(crate) user: Arc<User>,
    /// Commands per second; 0 for no limit.
    pub(crate) rate: u32,
    /// Its share of the CPU; 0 if `user-cpu-weight` is empty.
    pub(crate) weight: u32,
}

impl Login {
    fn new(state: &Arc<UserState>, client: &Client) -> Self {
        let version = state.version.load(Ordering::Acquire);
        let (user, limits) = state.current.lock().clone();
        // It may have subscribed under the old rules after the change looked at it.
        check_subscriptions(client, &user);
        Self {
            state: Arc::clone(state),
            version,
            user,
            rate: if client.forwarded.is_some() { 0 } else { limits.rate },
            weight: limits.weight,
        }
    }

    /// Distinguishes the users that exist at one time.
    #[inline]
    pub(crate) fn id(&self) -> usize {
        Arc::as_ptr(&self.state).addr()
    }

    pub(crate) fn name(&self) -> &str {
        &self.state.name
    }

    #[inline]
    pub(crate) fn is_stale(&self) -> bool {
        self.state.version.load(Ordering::Acquire) != self.version
    }

    #[cold]
    pub(crate) fn renewed(&self, client: &Client) -> Self {
        Self::new(&self.state, client)
    }

    /// The user's new rules, if they have changed.
    pub(crate) fn changed(&self) -> Option<Arc<User>> {
        self.is_stale().then(|| self.state.user())
    }

    /// Counts a command against the rate limit; false if that is exceeded.
    #[inline]
    pub(crate) fn try_charge(&self, now: Timestamp) -> bool {
        self.rate == 0 || self.state.rate.try_acquire(self.rate, now)
    }

    pub(crate) fn count_rejected_command(&self) {
        self.state.rejected_commands.fetch_add(1, Ordering::Relaxed);
    }
}
