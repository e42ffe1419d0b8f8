//! The client itself: a handle to share, and the calls that need no module of their own.
//!
//! All work runs on the caller's own task, up to the queue of a connection; `call.rs` has the path of a request.

pub(crate) mod builder;
pub(crate) mod call;
mod commands;
mod documents;
mod exchange;
pub(crate) mod freshness;
mod lone;
pub(crate) mod pipeline;
mod primaries;
mod scan;
mod scope;
pub(crate) mod settings;
pub(crate) mod transaction;
pub(crate) mod typed;
mod url;
mod wait;

use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;

use futures_util::stream::BoxStream;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;
use tokio::time::Instant;

use self::builder::Builder;
use self::freshness::Freshness;
use self::pipeline::Pipeline;
use self::settings::{DefaultDurability, Settings};
use crate::backoff::after;
use crate::command::Command;
use crate::error::{Effect, Error, ErrorKind};
use crate::events::ConnectionEvent;
use crate::load::Flights;
use crate::order::Order;
use crate::request::Request;
use crate::snapshot::Snapshot;
use crate::statistics::{Counters, Statistics};
use crate::subscription::Hubs;
use crate::topology::Cluster;

/// What the clones of a client share besides the cluster.
// Calls change its reference count, which must not share a cache line with what they read.
#[repr(align(64))]
pub(crate) struct State {
    durability: DefaultDurability,
    pub(crate) order: Order,
    pub(crate) flights: Flights,
    pub(crate) hubs: Hubs,
    #[cfg(feature = "near-cache")]
    pub(crate) cache: std::sync::OnceLock<Arc<crate::near_cache::Store>>,
}

/// A handle to a cluster, or to a single server. Clones share everything; calls need no `&mut`.
///
/// A call that is dropped before its request was written is not sent; later it may run all the same.
#[derive(Clone)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) state: Arc<State>,
    pub(crate) settings: Settings,
    pub(crate) freshness: Option<Arc<Freshness>>,
}

// Trait objects in the TLS configuration hide these auto traits. That configuration is immutable, and a call that unwinds
// leaves the shared state as a cancelled call does.
impl UnwindSafe for Client {}
impl RefUnwindSafe for Client {}
impl UnwindSafe for Builder {}
impl RefUnwindSafe for Builder {}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("nodes", &self.nodes()).finish_non_exhaustive()
    }
}

impl Client {
    /// Sets up a client that learns the cluster from any of these nodes: `host:port`, or the absolute path of a Unix socket.
    pub fn builder<S: AsRef<str>>(seeds: impl IntoIterator<Item = S>) -> Builder {
        Builder::new(seeds.into_iter().map(|seed| seed.as_ref().into()).collect())
    }

    /// Connects with default options to the servers in a URL; see [`Builder::from_url`].
    ///
    /// # Errors
    /// The URL is invalid, no seed answers, or the server refuses the login.
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Builder::from_url(url)?.connect().await
    }

    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        let options = cluster.options();
        let state = State {
            durability: DefaultDurability::new(options.durability),
            order: Order::new(),
            flights: Flights::default(),
            hubs: Hubs::default(),
            #[cfg(feature = "near-cache")]
            cache: options
                .near_cache
                .map(|cache| crate::near_cache::Store::new(cache, &cluster.environment).into())
                .unwrap_or_default(),
        };
        Self {
            settings: Settings::new(options),
            freshness: Freshness::of(options),
            state: Arc::new(state),
            cluster,
        }
    }

    /// Runs any command, its name first, at the owner of its first key, or at any node if it has none. An error reply
    /// is an [`Error`].
    ///
    /// Commands that change the connection (`SELECT`, `MULTI`, `CLIENT SETNAME`...) or do not have exactly one reply
    /// (`UNSUBSCRIBE`, `SYNC`...) are refused: others use the connection too.
    ///
    /// Three kinds get special treatment:
    /// - A blocking command runs on a connection of its own, and its timeout is added to the deadline.
    /// - `CLIENT DURABILITY` sets the level for all clones, on all present and future connections.
    /// - `WAIT` and `WAITAOF` go to every connection with unconfirmed writes of any clone, except blocking pops, and
    ///   return the lowest count: 0 if such a connection was lost. [`Durability::Replicas`](crate::Durability::Replicas)
    ///   confirms one particular write.
    #[doc = call_errors!()]
    pub async fn command(&self, arguments: &[impl AsRef<[u8]>]) -> Result<Frame, Error> {
        self.execute(Request::new(arguments)?).await
    }

    /// Runs a command at that node, known or not, and follows no redirection.
    #[doc = call_errors!()]
    pub async fn command_at(&self, address: &str, arguments: &[impl AsRef<[u8]>]) -> Result<Frame, Error> {
        self.execute_at(Request::new(arguments)?, self.cluster.node(address)).await
    }

    /// The addresses of the nodes that own slots, as far as is known.
    pub fn nodes(&self) -> Vec<String> {
        self.cluster.nodes().iter().map(|node| node.address().to_string()).collect()
    }

    /// The address of the slot's primary, as far as is known.
    pub fn owner(&self, slot: Slot) -> Option<String> {
        self.cluster.owner(slot)
    }

    /// Whether commands are routed by slot. A standalone server owns every slot.
    pub fn is_cluster(&self) -> bool {
        self.cluster.clustered()
    }

    /// Fetches the slot map now. Routing does not need this: the client also refreshes the map by itself.
    ///
    /// # Errors
    /// No node answers. The client then keeps its map.
    pub async fn refresh(&self) -> Result<(), Error> {
        self.cluster.refresh().await
    }

    /// Has that node take a snapshot, and starts to download it as an RDB file. The deadline does not apply: the
    /// transfer fails when the node is silent for the [stall timeout](Builder::stall_timeout).
    ///
    /// # Errors
    /// The node cannot be reached, or refuses to send a snapshot.
    pub async fn snapshot(&self, address: &str) -> Result<Snapshot, Error> {
        let address = address.into();
        Snapshot::request(&address, &self.cluster.environment).await.map_err(|kind| {
            let effect =
                if matches!(kind, ErrorKind::Server(_)) { Effect::Rejected } else { Effect::Unknown };
            Error::new(kind, effect).at(&address, None)
        })
    }

    /// Collects commands that are sent together; see [`Pipeline`].
    pub fn pipeline(&self) -> Pipeline {
        Pipeline::new(self.clone())
    }

    /// Runs a typed command from [`cmd`](crate::cmd).
    #[doc = call_errors!()]
    pub async fn run<T>(&self, command: Command<T>) -> Result<T, Error> {
        self.execute(command.request?).await.and_then(command.parse)
    }

    /// What happens to the connections of this client and its clones from now on. The stream ends with the last clone.
    pub fn connection_events(&self) -> BoxStream<'static, ConnectionEvent> {
        self.cluster.environment.events.stream()
    }

    /// Counters of what this client and its clones have done.
    pub fn statistics(&self) -> Statistics {
        let mut statistics = self.counters().snapshot();
        statistics.queued_bytes = self.cluster.queued_bytes() as u64;
        #[cfg(feature = "near-cache")]
        if let Some(cache) = self.state.cache.get() {
            statistics.cache_bytes = cache.bytes();
        }
        statistics
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.cluster.environment.counters
    }

    pub(crate) fn deadline(&self) -> Instant {
        after(self.settings.deadline)
    }

    /// Nothing is cached without the feature.
    #[cfg(not(feature = "near-cache"))]
    fn invalidation<'a>(&self, _: impl Iterator<Item = &'a Request>) -> Option<crate::order::OnEnd> {
        None
    }
}

fn may_have_run(result: &Result<Frame, Error>) -> bool {
    result.as_ref().err().is_none_or(|error| error.effect() == Effect::Unknown)
}

/// A write that was split has not run only if none of its parts has.
fn mark_partial_write(parts: &mut [Result<Frame, Error>]) {
    if parts.iter().any(may_have_run) {
        parts.iter_mut().filter_map(|part| part.as_mut().err()).for_each(Error::mark_unknown);
    }
}
