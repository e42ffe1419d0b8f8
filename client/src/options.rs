//! The options of a client, as plain data. The builder sets them, and the connection code reads them.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_tls::Connector;

use crate::credentials::{Credentials, Provider};
use crate::error::ErrorKind;

/// Gives the address at which a node is reached, if that is not the one that it announces.
pub(crate) type AddressMap = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// What a client was built with.
#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) seeds: Vec<Arc<str>>,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    /// Tried if `password`, which is this without its line end, is refused.
    pub(crate) untrimmed_password: Option<String>,
    pub(crate) credentials: Option<Provider<Credentials>>,
    pub(crate) address_map: Option<AddressMap>,
    pub(crate) tls_provider: Option<Provider<Connector>>,
    /// The name of the primary, if the seeds are Sentinels.
    pub(crate) sentinel: Option<String>,
    pub(crate) sentinel_credentials: Option<Credentials>,
    pub(crate) keepalive: Duration,
    pub(crate) deadline: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) stall_timeout: Duration,
    pub(crate) refresh_interval: Duration,
    pub(crate) queue: usize,
    pub(crate) database: Option<usize>,
    pub(crate) direct: bool,
    pub(crate) tls: Option<Connector>,
    /// A `rediss://` URL asked for TLS and named no CA.
    pub(crate) system_roots: bool,
    pub(crate) name: Option<String>,
    pub(crate) queue_bytes: usize,
    pub(crate) dedicated_connections: usize,
    pub(crate) durability: Option<Durability>,
    pub(crate) reads: ReadFrom,
    pub(crate) max_staleness: Option<Duration>,
    pub(crate) read_your_writes: bool,
    pub(crate) zone: Option<String>,
    #[cfg(feature = "near-cache")]
    pub(crate) near_cache: Option<NearCache>,
}

impl std::fmt::Debug for Options {
    /// Without the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("seeds", &self.seeds).finish_non_exhaustive()
    }
}

impl Options {
    pub(crate) fn new(seeds: Vec<Arc<str>>) -> Self {
        Self {
            seeds,
            username: None,
            password: None,
            untrimmed_password: None,
            credentials: None,
            address_map: None,
            tls_provider: None,
            sentinel: None,
            sentinel_credentials: None,
            keepalive: Duration::from_secs(15),
            deadline: Duration::from_secs(1),
            connect_timeout: Duration::from_secs(1),
            stall_timeout: Duration::from_secs(5),
            refresh_interval: Duration::from_secs(30),
            queue: 1024,
            database: None,
            direct: false,
            tls: None,
            system_roots: false,
            name: None,
            queue_bytes: 16 * 1024 * 1024,
            dedicated_connections: 1024,
            durability: None,
            reads: ReadFrom::Primary,
            max_staleness: None,
            read_your_writes: false,
            zone: None,
            #[cfg(feature = "near-cache")]
            near_cache: None,
        }
    }

    /// Whether another attempt would fail the same way. A provider may have a newer password by then.
    pub(crate) fn is_final(&self, failure: &ErrorKind) -> bool {
        let is_outdated = matches!(failure, ErrorKind::Handshake(text) if text.starts_with("WRONGPASS"));
        failure.is_final() && !(is_outdated && self.credentials.is_some())
    }
}

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// When the primary has it, whatever the cluster's `cluster-durability`. Only in a Nuthatch cluster.
    Async,
    /// When every in-sync replica has it, so that no failover loses it. Only in a Nuthatch cluster: elsewhere, calls fail
    /// without being sent.
    InSync,
    /// When that many replicas have it, by `WAIT` on a connection that carries only this task's calls. If they do not confirm
    /// before the deadline, the call fails with the code `UNCERTAIN`. Works with Redis and Valkey too.
    Replicas(u16),
}

/// Which node of a shard serves reads. A replica can lag, unless [`Builder::max_staleness`](crate::Builder::max_staleness) or
/// [`Builder::read_your_writes`](crate::Builder::read_your_writes) limits that.
///
/// A node's zone is its `availability-zone` option, and the client's is [`Builder::zone`](crate::Builder::zone). A read that
/// fails on a replica is retried on the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The primary.
    #[default]
    Primary,
    /// A replica in the client's zone, or else any replica, or else the primary.
    Replica,
    /// The primary if it is in the client's zone, or else a replica in that zone, or else the primary.
    Nearest,
}

/// The limits of a near cache; see [`Client::cached`](crate::Client::cached).
#[cfg(feature = "near-cache")]
#[derive(Debug, Clone, Copy)]
#[must_use]
pub struct NearCache {
    pub(crate) bytes: usize,
    pub(crate) max_age: Duration,
    pub(crate) max_staleness: Duration,
}

#[cfg(feature = "near-cache")]
impl NearCache {
    /// A cache of at most that many bytes. Replies above about a tenth of that are not kept.
    pub fn new(bytes: usize) -> Self {
        Self { bytes, max_age: Duration::from_secs(300), max_staleness: Duration::from_secs(1) }
    }

    /// How long a reply is kept at most; 5 minutes by default. With Redis and Valkey, only this limits how long
    /// an expired hash field is served: they announce it when they delete it, which can be much later.
    pub fn max_age(self, max_age: Duration) -> Self {
        Self { max_age, ..self }
    }

    /// How long after a node's last answer its replies are still served; 1 second by default. This bounds staleness when
    /// the network or the node fails silently. While there are hits, the client checks the node four times in this period.
    pub fn max_staleness(self, max_staleness: Duration) -> Self {
        Self { max_staleness, ..self }
    }
}
