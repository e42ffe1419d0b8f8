//! The node's certificates, reloaded when their files change.
//!
//! A reload affects only new connections. It takes all files or none, so a bad one leaves the last good set in use.
//! Files are compared by content, because tools replace them through symbolic links and may keep timestamps.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use nuthatch_config::{AuthClients, TlsSettings};
use nuthatch_tls::{
    Acceptor, Certificate, ClientAuth, Connector, Encrypted, Error, Identity, Pem, Roots, Stream, Versions,
};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep_until, timeout};

use crate::sys::clock;
use crate::sys::timer;

/// Failed handshakes are logged as warnings at most this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Client handshakes in progress. Further ones wait, within their timeout and `maxclients`.
const HANDSHAKES_MAX: usize = 1024;

/// The first byte of a TLS connection. No plaintext protocol of the cluster port starts with it.
const HANDSHAKE_RECORD: u8 = 0x16;

#[derive(Debug, PartialEq, Eq)]
struct Files {
    server: Option<(Pem, Pem)>,
    client: Option<(Pem, Pem)>,
    roots: Vec<Pem>,
}

impl Files {
    fn read(settings: &TlsSettings) -> Result<Self, Error> {
        let pair = |(chain, key): &(PathBuf, PathBuf)| Ok::<_, Error>((Pem::read(chain)?, Pem::read(key)?));
        let mut roots = settings.ca_dir.as_ref().map_or(Ok(Vec::new()), Pem::read_dir)?;
        roots.extend(settings.ca_file.as_ref().map(Pem::read).transpose()?);
        Ok(Self {
            server: settings.server_files.as_ref().map(pair).transpose()?,
            client: settings.client_files.as_ref().map(pair).transpose()?,
            roots,
        })
    }
}

/// One consistent set of options and certificates.
#[derive(Debug)]
pub(crate) struct Context {
    settings: TlsSettings,
    files: Files,
    for_clients: Option<Acceptor>,
    for_http: Option<Acceptor>,
    for_peers: Option<Acceptor>,
    pub(crate) connector: Option<Connector>,
    /// The server certificate, the client certificate, and the CA certificate that expires first.
    certificates: [Option<Certificate>; 3],
    /// What may fail in handshakes, each with its cause.
    pub(crate) warnings: Vec<(&'static str, String)>,
}

impl Context {
    /// `None` if nothing uses TLS.
    pub(crate) fn load(settings: &TlsSettings) -> Result<Option<Self>, Error> {
        settings.is_enabled().then(|| Self::new(settings, Files::read(settings)?)).transpose()
    }

    fn new(settings: &TlsSettings, files: Files) -> Result<Self, Error> {
        let server = files.server.as_ref().map(valid_identity).transpose()?;
        let client = files.client.as_ref().map(valid_identity).transpose()?;
        let has_roots = settings.ca_file.is_some() || settings.ca_dir.is_some();
        let roots = has_roots.then(|| Roots::new(&files.roots)).transpose()?;
        let warnings = roots.as_ref().map_or_else(Vec::new, |roots| {
            warnings(settings, &files, roots, server.as_ref(), client.as_ref())
        });
        for (effect, problem) in &warnings {
            tracing::warn!(%problem, "{effect}");
        }
        let versions = match (settings.tls12, settings.tls13) {
            (true, true) => Versions::All,
            (true, false) => Versions::Tls12,
            (false, _) => Versions::Tls13,
        };
        let acceptor = |auth| {
            let auth = match auth {
                AuthClients::No => ClientAuth::None,
                AuthClients::Optional => ClientAuth::Optional(roots.as_ref()?),
                AuthClients::Yes => ClientAuth::Required(roots.as_ref()?),
            };
            Some(Acceptor::new(server.as_ref()?, auth, versions))
        };
        let connector = |roots| {
            Connector::with_versions(roots, client.as_ref().or(server.as_ref()), versions)
                .map(|strict| if settings.verify_hostname { strict } else { strict.any_server_name() })
        };
        // Probes have no certificate, so the HTTP port demands one later, path by path.
        let http_auth =
            if settings.auth_clients == AuthClients::No { AuthClients::No } else { AuthClients::Optional };
        Ok(Self {
            settings: settings.clone(),
            files,
            for_clients: acceptor(settings.auth_clients).transpose()?,
            for_http: acceptor(http_auth).filter(|_| settings.http).transpose()?,
            for_peers: acceptor(AuthClients::Yes).filter(|_| settings.accepts_peers()).transpose()?,
            connector: roots.as_ref().map(connector).transpose()?,
            certificates: [
                server.as_ref().map(Identity::certificate).cloned(),
                client.as_ref().map(Identity::certificate).cloned(),
                roots.as_ref().and_then(Roots::first_to_expire).cloned(),
            ],
            warnings,
        })
    }
}

/// These are not errors, because other certificates of the same files may work.
fn warnings(
    settings: &TlsSettings,
    files: &Files,
    roots: &Roots,
    server: Option<&Identity>,
    client: Option<&Identity>,
) -> Vec<(&'static str, String)> {
    let unusable = files.roots.iter().flat_map(nuthatch_tls::unusable_authorities);
    let mut warnings: Vec<_> =
        unusable.map(|problem| ("A TLS CA cannot be used as an issuer", problem)).collect();
    if let Some(problem) = files.roots.iter().rev().find_map(Pem::authority_problem) {
        warnings.push(("TLS certificates from this CA may be refused", problem));
    }
    if let Some(problem) = server.and_then(|identity| identity.server_problem(roots)) {
        warnings.push(("Nuthatch refuses TLS certificates like the one in tls-cert-file", problem));
    }
    let presented = client.or(server).filter(|_| settings.cluster || settings.replication);
    if let Some(problem) = presented.and_then(|identity| identity.client_problem(roots)) {
        warnings
            .push(("Other nodes may refuse this node's TLS certificate; see tls-client-cert-file", problem));
    }
    warnings
}

fn valid_identity((chain, key): &(Pem, Pem)) -> Result<Identity, Error> {
    let identity = Identity::new(chain, key)?;
    if identity.certificate().expires_in() < 0 {
        return Err(chain.invalid("the certificate has expired"));
    }
    if !identity.certificate().has_started() {
        return Err(chain.invalid("the certificate is not valid yet"));
    }
    Ok(identity)
}

/// The TLS state of a node.
#[derive(Debug)]
pub(crate) struct Tls {
    context: ArcSwapOption<Context>,
    handshakes: Semaphore,
    failed_handshakes: AtomicU64,
    last_warning: Mutex<Option<Instant>>,
    /// Why the files on disk are not the ones in use.
    reload_error: Mutex<Option<String>>,
}

impl Default for Tls {
    fn default() -> Self {
        Self {
            context: ArcSwapOption::empty(),
            handshakes: Semaphore::new(HANDSHAKES_MAX),
            failed_handshakes: AtomicU64::new(0),
            last_warning: Mutex::new(None),
            reload_error: Mutex::new(None),
        }
    }
}

impl Tls {
    pub(crate) fn install(&self, context: Option<Context>) {
        self.context.store(context.map(Arc::new));
        *self.reload_error.lock() = None;
    }

    /// The connector for other nodes and MIGRATE; `None` for plaintext.
    pub(crate) fn cluster_connector(&self) -> Option<Connector> {
        self.context.load().as_ref().filter(|context| context.settings.cluster)?.connector.clone()
    }

    /// The connector for REPLICAOF and imports; `None` for plaintext.
    pub(crate) fn replication_connector(&self) -> Option<Connector> {
        self.context.load().as_ref().filter(|context| context.settings.replication)?.connector.clone()
    }

    /// The connector for a peer cluster; `None` without a CA.
    pub(crate) fn connector(&self) -> Option<Connector> {
        self.context.load().as_ref()?.connector.clone()
    }

    /// Runs a client's handshake.
    pub(crate) async fn accept_client(&self, socket: TcpStream) -> io::Result<Encrypted> {
        self.accept(socket, "tls-port", |context| context.for_clients.as_ref()).await
    }

    /// Runs the handshake of a client of the HTTP port.
    pub(crate) async fn accept_http(&self, socket: TcpStream) -> io::Result<Encrypted> {
        self.accept(socket, "http-port", |context| context.for_http.as_ref()).await
    }

    async fn accept(
        &self,
        socket: TcpStream,
        port: &str,
        acceptor: fn(&Context) -> Option<&Acceptor>,
    ) -> io::Result<Encrypted> {
        let context = self.context.load_full().ok_or(io::ErrorKind::Unsupported)?;
        let acceptor = acceptor(&context).ok_or(io::ErrorKind::Unsupported)?;
        let peer = socket.peer_addr()?;
        let handshake = timeout(context.settings.handshake_timeout, async {
            // A silent connection holds no permit, and a port check is not a failure.
            let Ok(first) = first_byte(&socket).await else { return Ok(None) };
            if first != HANDSHAKE_RECORD {
                return Err(io::Error::other(format!("the client sent plaintext to {port}")));
            }
            let _permit = self.handshakes.acquire().await;
            acceptor.accept(socket).await.map(Some)
        });
        let accepted = handshake.await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let accepted = accepted.inspect_err(|error| self.note_failure(&peer, error))?;
        accepted.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Accepts a connection to the cluster port, if it is of a permitted kind. The caller bounds time and number.
    pub(crate) async fn accept_peer(&self, socket: TcpStream) -> io::Result<Stream> {
        let (peer, is_tls) = (socket.peer_addr()?, first_byte(&socket).await? == HANDSHAKE_RECORD);
        let context = self.context.load_full();
        let allows_both = context.as_ref().is_some_and(|context| context.settings.cluster_allows_plaintext);
        let accepted = match (context.as_ref().and_then(|context| context.for_peers.as_ref()), is_tls) {
            (Some(acceptor), true) => acceptor.accept(socket).await.map(Stream::Tls),
            (Some(_), false) if !allows_both => {
                Err(io::Error::other("this node has tls-cluster, the peer does not"))
            }
            (None, true) => Err(io::Error::other("the peer has tls-cluster, this node does not")),
            (_, false) => Ok(Stream::Plain(socket)),
        };
        accepted.inspect_err(|error| self.note_failure(&peer, error))
    }

    pub(super) fn note_failure(&self, peer: &dyn std::fmt::Display, error: &io::Error) {
        self.failed_handshakes.fetch_add(1, Ordering::Relaxed);
        let (now, mut last) = (clock::monotonic(), self.last_warning.lock());
        if last.is_none_or(|last| now.saturating_duration_since(last) >= WARNING_INTERVAL) {
            *last = Some(now);
            tracing::warn!(%peer, %error, "TLS handshake failed");
        } else {
            tracing::debug!(%peer, %error, "TLS handshake failed");
        }
    }

    pub(crate) fn failed_handshakes(&self) -> u64 {
        self.failed_handshakes.load(Ordering::Relaxed)
    }

    pub(crate) fn has_reload_error(&self) -> bool {
        self.reload_error.lock().is_some()
    }

    /// The certificates in use, each after its role.
    pub(crate) fn certificates(&self) -> impl Iterator<Item = (&'static str, Option<Certificate>)> {
        let certificates = self.context.load().as_ref().map(|context| context.certificates.clone());
        ["server", "client", "ca"].into_iter().zip(certificates.unwrap_or_default())
    }

    /// Reloads changed files until the task is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        let mut previous = None;
        loop {
            sleep_until(timer::next_second()).await;
            let Some(current) = self.context.load_full() else { continue };
            let tls = Arc::clone(&self);
            previous = spawn_blocking(move || tls.reload(&current, previous)).await.unwrap_or_default();
        }
    }

    /// Takes changed files once they read the same twice, so that a half-written chain is not used. Returns the files
    /// that await their second reading.
    fn reload(&self, current: &Arc<Context>, previous: Option<Files>) -> Option<Files> {
        let reloaded = match Files::read(&current.settings) {
            Ok(files) if files == current.files => Ok(()),
            Ok(files) if previous.as_ref() != Some(&files) => return Some(files),
            read => read.and_then(|files| Context::new(&current.settings, files)).map(|context| {
                // A concurrent CONFIG SET wins.
                self.context.compare_and_swap(&Some(Arc::clone(current)), Some(Arc::new(context)));
                tracing::info!("Reloaded the TLS certificates");
            }),
        };
        let (error, mut last) = (reloaded.err().map(|error| error.to_string()), self.reload_error.lock());
        if let Some(error) = error.as_ref().filter(|_| error != *last) {
            tracing::warn!(%error, "Cannot reload the TLS certificates; keeping the previous ones");
        }
        *last = error;
        None
    }
}

async fn first_byte(socket: &TcpStream) -> io::Result<u8> {
    let mut first = [0];
    match socket.peek(&mut first).await? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}
