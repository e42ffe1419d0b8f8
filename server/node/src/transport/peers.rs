//! Connections to other nodes, made when first needed and kept; but each greeting of a primary has a new one.
//!
//! A connection belongs to an address, not to a node: who answers there is told by each message's group and Raft ids.
//! tonic reconnects by itself; a call on a broken connection fails and the next one tries again. Every call ends within
//! its deadline, whatever the peer does; a stream has none, and ends when the connection's pings go unanswered.
//!
//! Invariants: at most [`CONNECTIONS_MAX`] connections are kept, the least recently used goes first; an answer larger
//! than [`MESSAGE_MAX`] is an error.

use std::collections::HashMap;
use std::error::Error;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use nuthatch_cluster::topology::Address;
use nuthatch_proto::rpc::cluster_client::ClusterClient;
use nuthatch_proto::rpc::database_inspection_client::DatabaseInspectionClient;
use nuthatch_proto::rpc::inspection_client::InspectionClient;
use nuthatch_proto::rpc::{DatabaseReports, InspectRequest, InspectResponse, NodeAddress};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status};

use super::credentials::Credentials;
use super::dial::Dialer;
use super::direct::{self, Reader, Writer};
use super::incoming::MIGRATION_PREFACE;
use super::tls::Tls;
use crate::sys::memory::Exempt;

/// The largest message that is read: the topology of the largest cluster is far below, a batch of Raft messages too.
pub(crate) const MESSAGE_MAX: usize = 16 * 1024 * 1024;

/// How many bytes of a stream of data may be under way.
pub(crate) const BULK_WINDOW: u32 = 4 * 1024 * 1024;

/// How many bytes of it may be in one piece. Each takes a call of the system on both sides.
const BULK_FRAME: u32 = 1024 * 1024;

/// More than a cluster has members.
const CONNECTIONS_MAX: usize = 2048;

/// How often a connection with a call under way is checked, and how long its answer may take.
const KEEPALIVE: Duration = Duration::from_secs(1);

/// The stub that all calls go through.
pub(crate) type Client = ClusterClient<InterceptedService<Channel, Credentials>>;

/// Exempts the buffer of a gRPC stream from `maxmemory`. It stays as large as the stream's largest message.
#[derive(Default)]
pub(crate) struct StreamBuffer {
    largest: usize,
    exempt: Exempt,
}

impl StreamBuffer {
    pub(crate) fn note(&mut self, message: &impl prost::Message) {
        self.largest = self.largest.max(message.encoded_len());
        self.exempt.resize(self.largest);
    }
}

/// The node-to-node address of some node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PeerAddress {
    /// A host name or an IP address, without brackets.
    pub(crate) host: String,
    /// The cluster port.
    pub(crate) port: u16,
}

impl PeerAddress {
    pub(crate) fn new(host: impl Into<String>, port: u16) -> Self {
        Self { host: host.into(), port }
    }

    /// The address in a message, if it is a possible one.
    pub(crate) fn from_message(NodeAddress { host, cluster_port }: NodeAddress) -> Option<Self> {
        let port = u16::try_from(cluster_port).ok().filter(|&port| port != 0)?;
        (1..=Address::MAX_HOST).contains(&host.len()).then_some(Self { host, port })
    }

    /// `host:port`, a host with colons in brackets.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let port = port.parse().ok().filter(|&port| port != 0)?;
        (!host.is_empty()).then(|| Self::new(host, port))
    }
}

impl From<PeerAddress> for NodeAddress {
    fn from(address: PeerAddress) -> Self {
        Self { host: address.host, cluster_port: address.port.into() }
    }
}

impl From<&Address> for PeerAddress {
    fn from(address: &Address) -> Self {
        Self::new(address.host.clone(), address.bus_port)
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Why a call brought no answer. Whether the peer did what was asked is unknown unless it says so.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The address cannot be written as a URI.
    #[error("invalid address {0}")]
    Address(PeerAddress),
    /// It did not answer in time.
    #[error("{0} did not answer in time")]
    Deadline(PeerAddress),
    /// It is not there, or it refused.
    #[error("{peer}: {reason}", reason = reason(status))]
    Status {
        /// Whom it was.
        peer: PeerAddress,
        /// What tonic or the peer says.
        status: Box<Status>,
    },
}

impl CallError {
    /// Why, without saying again who it was: to be put behind a colon.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::Address(_) => "invalid address".to_owned(),
            Self::Deadline(_) => "timed out".to_owned(),
            Self::Status { status, .. } => reason(status),
        }
    }

    /// Whether the peer's machine says that no process listens there.
    pub(crate) fn is_connection_refused(&self) -> bool {
        matches!(self, Self::Status { status, .. } if system_error(status) == Some(io::ErrorKind::ConnectionRefused))
    }

    /// Whether the peer's password or protected mode keeps this node out.
    pub(crate) fn is_denied(&self) -> bool {
        matches!(self, Self::Status { status, .. } if status.code() == tonic::Code::PermissionDenied)
    }

    /// Whether the peer demands another cluster secret.
    pub(crate) fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Status { status, .. } if status.code() == tonic::Code::Unauthenticated)
    }
}

/// The innermost cause is the one worth reading ("connection refused"); tonic's own text is "transport error".
fn root_cause(status: &Status) -> Option<&(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&error| error.source()).last()
}

fn system_error(status: &Status) -> Option<io::ErrorKind> {
    let error: &io::Error = root_cause(status)?.downcast_ref()?;
    error.raw_os_error().map(|_| error.kind())
}

fn reason(status: &Status) -> String {
    match system_error(status) {
        Some(kind) => kind.to_string(),
        None => root_cause(status).map_or_else(|| status.message().to_owned(), ToString::to_string),
    }
}

fn endpoint(address: &PeerAddress) -> Result<Endpoint, CallError> {
    Endpoint::from_shared(format!("http://{address}")).map_err(|_| CallError::Address(address.clone()))
}

/// The connections of this node to others.
#[derive(Debug)]
pub(crate) struct Peers {
    pub(crate) credentials: Credentials,
    dialer: Dialer,
    channels: Mutex<Channels>,
}

#[derive(Debug, Default)]
struct Channels {
    open: HashMap<PeerAddress, (Channel, u64)>,
    uses: u64,
}

impl Peers {
    pub(crate) fn new(tls: Arc<Tls>, source: Option<IpAddr>) -> Self {
        Self {
            credentials: Credentials::default(),
            dialer: Dialer { source, tls },
            channels: Mutex::default(),
        }
    }

    /// A stub for that address. It connects with the first call; must be asked for within a tokio runtime.
    pub(crate) fn client(&self, address: &PeerAddress) -> Result<Client, CallError> {
        Ok(self.stub(self.channel(address)?))
    }

    /// A stub on a new connection, for one migration at a time. The stream must detect silence itself, because a keepalive
    /// ping would wait behind its data.
    pub(crate) fn migration_client(
        &self,
        address: &PeerAddress,
        has_preface: bool,
    ) -> Result<Client, CallError> {
        let endpoint = endpoint(address)?
            .initial_stream_window_size(BULK_WINDOW)
            .initial_connection_window_size(2 * BULK_WINDOW)
            .max_frame_size(BULK_FRAME);
        let preface: &[u8] = if has_preface { MIGRATION_PREFACE } else { b"" };
        Ok(self.stub(self.connect_lazy(&endpoint, address, preface)))
    }

    /// A connection to the primary at that address, to greet it on.
    ///
    /// # Errors
    /// If it does not come about in time.
    pub(crate) async fn call_primary(&self, address: &PeerAddress) -> io::Result<(Reader, Writer)> {
        self.dialer
            .dial(&address.host, address.port)
            .await
            .map(|stream| direct::begin(stream, direct::PREFACE))
    }

    /// The same for a forwarding link.
    pub(crate) async fn call_owner(&self, address: &PeerAddress) -> io::Result<(Reader, Writer)> {
        Ok(direct::begin(self.dialer.dial(&address.host, address.port).await?, direct::FORWARDING_PREFACE))
    }

    fn connect_lazy(&self, endpoint: &Endpoint, address: &PeerAddress, preface: &'static [u8]) -> Channel {
        let (dialer, address) = (self.dialer.clone(), address.clone());
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let (dialer, address) = (dialer.clone(), address.clone());
            async move {
                let mut stream = dialer.dial(&address.host, address.port).await?;
                stream.write_all(preface).await?;
                io::Result::Ok(TokioIo::new(stream))
            }
        }))
    }

    fn stub(&self, channel: Channel) -> Client {
        let client = ClusterClient::with_interceptor(channel, self.credentials.clone());
        client.max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX)
    }

    fn channel(&self, address: &PeerAddress) -> Result<Channel, CallError> {
        let mut channels = self.channels.lock();
        channels.uses += 1;
        let now = channels.uses;
        if let Some((channel, used)) = channels.open.get_mut(address) {
            *used = now;
            return Ok(channel.clone());
        }
        let endpoint =
            endpoint(address)?.http2_keep_alive_interval(KEEPALIVE).keep_alive_timeout(2 * KEEPALIVE);
        if channels.open.len() >= CONNECTIONS_MAX {
            let oldest = channels.open.iter().min_by_key(|(_, (_, used))| *used).map(|(key, _)| key.clone());
            oldest.and_then(|key| channels.open.remove(&key));
        }
        let channel = self.connect_lazy(&endpoint, address, b"");
        channels.open.insert(address.clone(), (channel.clone(), now));
        Ok(channel)
    }

    /// Asks the node at that address for its report, within the deadline.
    pub(crate) async fn inspect(
        &self,
        address: &PeerAddress,
        deadline: Duration,
        request: InspectRequest,
    ) -> Result<InspectResponse, CallError> {
        let mut client = InspectionClient::with_interceptor(self.channel(address)?, self.credentials.clone());
        self.call(address, deadline, |_| client.inspect(request)).await
    }

    pub(crate) async fn inspect_databases(
        &self,
        address: &PeerAddress,
        deadline: Duration,
        request: InspectRequest,
    ) -> Result<DatabaseReports, CallError> {
        let mut client =
            DatabaseInspectionClient::with_interceptor(self.channel(address)?, self.credentials.clone());
        self.call(address, deadline, |_| client.inspect_databases(request)).await
    }

    /// Makes one call to that address, within the deadline.
    pub(crate) async fn call<T, F>(
        &self,
        address: &PeerAddress,
        deadline: Duration,
        call: impl FnOnce(Client) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let client = self.client(address)?;
        match timeout(deadline, call(client)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                self.credentials.note_refusal(&status);
                Err(CallError::Status { peer: address.clone(), status: Box::new(status) })
            }
            Err(_elapsed) => Err(CallError::Deadline(address.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Option<(&str, u16)>) {
        let parsed = PeerAddress::parse(text);
        assert_eq!(parsed, expected.map(|(host, port)| PeerAddress::new(host, port)), "{text}");
        if let Some(address) = parsed {
            assert_eq!(PeerAddress::parse(&address.to_string()), Some(address));
        }
    }

    #[test]
    fn addresses_are_read_as_they_are_written() {
        check("127.0.0.1:17001", Some(("127.0.0.1", 17001)));
        check("node-1.example:7", Some(("node-1.example", 7)));
        check("[::1]:17001", Some(("::1", 17001)));
        check("::1:17001", Some(("::1", 17001)));
        check("127.0.0.1", None);
        check("127.0.0.1:0", None);
        check("127.0.0.1:65536", None);
        check(":17001", None);
    }

    #[tokio::test]
    async fn an_absent_peer_is_an_error_that_says_why() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = PeerAddress::new("127.0.0.1", socket.local_addr().unwrap().port());
        drop(socket);
        let peers = Peers::new(Arc::default(), None);
        let request = nuthatch_proto::rpc::ProbeRequest::default();
        let call = peers
            .call(&address, Duration::from_secs(5), |mut client| async move { client.probe(request).await });
        let error = call.await.unwrap_err();
        assert_eq!(error.to_string(), format!("{address}: connection refused"));
        assert_eq!(error.cause(), "connection refused");
        assert!(error.is_connection_refused() && !error.is_unauthenticated());
    }

    #[tokio::test]
    #[ignore = "needs all of 127.0.0.0/8"]
    async fn connections_come_from_the_address_that_was_chosen() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = PeerAddress::new("127.0.0.1", listener.local_addr().unwrap().port());
        let source = IpAddr::from([127, 0, 0, 9]);
        let peers = Peers::new(Arc::default(), Some(source));
        let request = nuthatch_proto::rpc::ProbeRequest::default();
        let call = peers
            .call(&address, Duration::from_secs(20), |mut client| async move { client.probe(request).await });
        tokio::select! {
            answered = call => panic!("nobody answers here: {answered:?}"),
            accepted = listener.accept() => assert_eq!(accepted.unwrap().1.ip(), source),
        }
    }
}
