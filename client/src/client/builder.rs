//! How a client is set up: addresses to begin with, credentials, and how long things may take.
//!
//! The time that matters is the deadline, which covers a whole call with everything
//! that is tried on its behalf; all other times only bound how long the client itself believes in a connection or a
//! map, and need no tuning for correctness.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_tls::Connector;

use super::{Client, url};
use crate::credentials::{Credentials, ProviderError, provider};
use crate::error::Error;
use crate::options::{Durability, Options, ReadFrom};
use crate::topology::Cluster;

/// Sets up a [`Client`]; see [`Client::builder`].
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder {
    pub(crate) options: Options,
}

impl Builder {
    pub(super) fn new(seeds: Vec<Arc<str>>) -> Self {
        Self { options: Options::new(seeds) }
    }

    /// Takes the seeds, credentials, database and TLS settings from a URL.
    ///
    /// ```text
    /// redis://[[user]:password@]host[:port][,host[:port]...][/database]
    /// rediss://...[?cacert=FILE][&cert=FILE&key=FILE]
    /// redis+sentinel://[[user]:password@]host[:port][,...]/name[/database][?sentinel_user=NAME][&sentinel_password=SECRET]
    /// rediss+sentinel://...
    /// unix:///path/to/socket[?db=N][&user=NAME][&password=SECRET]
    /// ```
    ///
    /// The URLs of redis-rs work too. Their `protocol` has no effect, because the client uses RESP3 wherever it can.
    /// Reserved characters are percent-encoded. Without `cacert`, `rediss://` trusts the system's CA bundle.
    ///
    /// # Errors
    /// The URL is invalid, or a file that it names cannot be used. The error never quotes the URL.
    pub fn from_url(url: &str) -> Result<Self, Error> {
        url::parse(url)
    }

    /// The password to authenticate with, on every node.
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.options.password = Some(password.into());
        self.options.untrimmed_password = None;
        self
    }

    /// The user to authenticate as; `default` otherwise.
    pub fn username(mut self, username: impl Into<String>) -> Self {
        self.options.username = Some(username.into());
        self
    }

    /// Asks `provide` for the login of each new connection, in place of the user and password. It must answer within the
    /// [connect timeout](Self::connect_timeout), so it should cache what is slow to get.
    ///
    /// The client also asks every second, and logs its open connections in again when the login has changed. It asks less
    /// often, down to once a minute, if `provide` always takes over a millisecond or returns a new login each time.
    ///
    /// After `WRONGPASS`, calls retry until their deadline, and subscriptions for ever.
    ///
    /// ```
    /// use nuthatch_client::{Client, Credentials};
    ///
    /// let builder = Client::builder(["cache:6379"]).credentials(|| async {
    ///     Ok(Credentials::new("app", std::fs::read_to_string("/run/secrets/cache")?.trim()))
    /// });
    /// ```
    pub fn credentials<F: Future<Output = Result<Credentials, ProviderError>> + Send + 'static>(
        mut self,
        provide: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        self.options.credentials = Some(provider("credentials", provide));
        self
    }

    /// Asks `provide` for the certificates of each new connection, in place of [`Self::tls`].
    pub fn tls_provider<F: Future<Output = Result<Connector, ProviderError>> + Send + 'static>(
        mut self,
        provide: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self {
        self.options.tls_provider = Some(provider("TLS", provide));
        self
    }

    /// Connects to `map(address)` in place of each `host:port` for which that is not `None`. Use it for a cluster or for
    /// Sentinels behind NAT or a port forward. Errors, events and TLS still use the announced address.
    ///
    /// ```
    /// let builder = nuthatch_client::Client::builder(["127.0.0.1:7000"]).map_addresses(|announced| {
    ///     let number: u16 = announced.strip_prefix("cache-")?.split('.').next()?.parse().ok()?;
    ///     Some(format!("127.0.0.1:{}", 7000 + number))
    /// });
    /// ```
    pub fn map_addresses(mut self, map: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        self.options.address_map = Some(Arc::new(map));
        self
    }

    /// Takes the seeds for Sentinels, and uses the primary that they know by this name. They are asked every second and
    /// after every failure.
    pub fn sentinel(mut self, name: impl Into<String>) -> Self {
        self.options.sentinel = Some(name.into());
        self
    }

    /// The login for Sentinels. By default, a Sentinel that demands one gets that of the data nodes.
    pub fn sentinel_credentials(mut self, credentials: Credentials) -> Self {
        self.options.sentinel_credentials = Some(credentials);
        self
    }

    /// How long a connection is idle before TCP keepalive probes it; 15 seconds by default, and from 1 second to 9 hours. A
    /// dead connection ends after about twice that time, even under a command that blocks for ever.
    pub fn keepalive(mut self, idle: Duration) -> Self {
        self.options.keepalive = idle.clamp(Duration::from_secs(1), Duration::from_secs(9 * 3600));
        self
    }

    /// Connects to every node with TLS.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use nuthatch_client::Client;
    /// use nuthatch_client::tls::{Connector, Identity, Pem, Roots};
    ///
    /// let roots = Roots::new(&[Pem::read("ca.crt")?])?;
    /// let identity = Identity::new(&Pem::read("tls.crt")?, &Pem::read("tls.key")?)?;
    /// let tls = Connector::new(&roots, Some(&identity))?;
    /// let client = Client::builder(["cache.example:6379"]).tls(tls).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn tls(mut self, connector: impl Into<Option<Connector>>) -> Self {
        self.options.tls = connector.into();
        self
    }

    /// The database to select on every connection; 0 by default.
    pub fn database(mut self, database: usize) -> Self {
        self.options.database = Some(database);
        self
    }

    /// Sends every command to the first seed exactly once, and returns redirections as errors. For tools that administer
    /// a particular node.
    pub fn direct(mut self) -> Self {
        self.options.direct = true;
        self.options.seeds.truncate(1);
        self
    }

    /// How long one call may take, all redirections and repetitions included; 1 second otherwise.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.options.deadline = deadline;
        self
    }

    /// How long making a connection may take; 1 second otherwise.
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.options.connect_timeout = timeout;
        self
    }

    /// How long a request may be under way before its connection is taken for dead and another is made; 5 seconds
    /// otherwise. A read is then retried once. Other calls wait for their replies until their deadlines.
    pub fn stall_timeout(mut self, timeout: Duration) -> Self {
        self.options.stall_timeout = timeout;
        self
    }

    /// How often the slots are asked for although nothing hints at a change; every 30 seconds otherwise.
    pub fn refresh_interval(mut self, interval: Duration) -> Self {
        self.options.refresh_interval = interval;
        self
    }

    /// How many requests may wait for one connection before callers have to wait themselves; 1,024 otherwise,
    /// and at least 1.
    pub fn queue(mut self, requests: usize) -> Self {
        self.options.queue = requests.max(1);
        self
    }

    /// How many bytes may wait for one connection before callers have to wait themselves; 16 MiB by default. One request may
    /// exceed it. A [`Subscription`](crate::Subscription) buffers four times as much.
    pub fn queue_bytes(mut self, bytes: usize) -> Self {
        self.options.queue_bytes = bytes.max(1);
        self
    }

    /// How many connections to one node may serve blocking commands, `WATCH` and [`Durability::Replicas`] at a time;
    /// 1,024 by default. Further callers wait until their deadline.
    pub fn dedicated_connections(mut self, limit: usize) -> Self {
        self.options.dedicated_connections = limit.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// The name of the client's connections in `CLIENT LIST`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.options.name = Some(name.into());
        self
    }

    /// When writes are acknowledged, on every node; the server's setting by default.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.options.durability = Some(durability);
        self
    }

    /// Which nodes of a cluster serve reads; primaries by default.
    pub fn read_from(mut self, reads: ReadFrom) -> Self {
        self.options.reads = reads;
        self
    }

    /// How old a replica read may be; see [`Client::with_max_staleness`].
    pub fn max_staleness(mut self, bound: Duration) -> Self {
        self.options.max_staleness = Some(bound);
        self
    }

    /// Makes replica reads reflect the acknowledged writes of the client and all its clones.
    pub fn read_your_writes(mut self) -> Self {
        self.options.read_your_writes = true;
        self
    }

    /// The availability zone that this program runs in; see [`ReadFrom`].
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.options.zone = Some(zone.into());
        self
    }

    /// The limits of the cache behind [`Client::cached`].
    #[cfg(feature = "near-cache")]
    pub fn near_cache(mut self, cache: crate::NearCache) -> Self {
        self.options.near_cache = Some(cache);
        self
    }

    /// Asks the seeds for the cluster's slots, one after another's failure, and gives the client once one answers.
    ///
    /// # Errors
    /// The options are invalid, no seed answers, or the server refuses the login.
    pub async fn connect(self) -> Result<Client, Error> {
        let client = self.connect_lazy()?;
        client.cluster.connect().await?;
        Ok(client)
    }

    /// Gives a client at once, which connects when it is first used. Until a seed answers, calls fail at their deadlines
    /// without being sent. This needs no runtime.
    ///
    /// # Errors
    /// There is no seed, or TLS needs a CA bundle that the system lacks.
    pub fn connect_lazy(mut self) -> Result<Client, Error> {
        if self.options.system_roots && self.options.tls.is_none() && self.options.tls_provider.is_none() {
            self.options.tls = Some(url::connector(None, None)?);
        }
        Cluster::new(self.options).map(Client::new)
    }
}

// For Nuthatch's own tools.
#[doc(hidden)]
impl Builder {
    /// Takes the password from an environment variable, if that is set.
    ///
    /// The value often comes from a file that the server reads without its line end and byte order mark. So the login
    /// omits them, and uses the exact value only if that is refused.
    pub fn password_from_env(mut self, variable: &str) -> Self {
        if let Ok(value) = std::env::var(variable) {
            let trimmed = value.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            self.options.password = Some(trimmed.to_owned());
            self.options.untrimmed_password = (trimmed != value).then_some(value);
        }
        self
    }
}
