//! The client's side of a handshake.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::chain::TrustStore;
use crate::verify::ServerVerifier;
use crate::{Encrypted, Error, Identity, Roots, Versions, provider};

/// Opens TLS connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    roots: Arc<TrustStore>,
    server_name: Option<String>,
    checks_name: bool,
}

impl Connector {
    /// A connector that verifies the server's chain and name, and presents `identity` if the server asks.
    pub fn new(roots: &Roots, identity: Option<&Identity>) -> Result<Self, Error> {
        Self::with_versions(roots, identity, Versions::All)
    }

    /// Like [`Self::new`], limited to these protocol versions.
    pub fn with_versions(
        roots: &Roots,
        identity: Option<&Identity>,
        versions: Versions,
    ) -> Result<Self, Error> {
        let verifier = ServerVerifier { roots: Arc::clone(&roots.store), checks_name: true };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&versions.list())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity.resolver.clone()),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self {
            config: Arc::new(config),
            roots: Arc::clone(&roots.store),
            server_name: None,
            checks_name: true,
        })
    }

    /// Sends and expects this name instead of the host that is dialled.
    #[must_use]
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Accepts a valid certificate for any name, as Redis does. Safe only with a private CA.
    #[must_use]
    pub fn any_server_name(mut self) -> Self {
        self.checks_name = false;
        let verifier = ServerVerifier { roots: Arc::clone(&self.roots), checks_name: false };
        Arc::make_mut(&mut self.config).dangerous().set_certificate_verifier(Arc::new(verifier));
        self
    }

    /// Runs the handshake on a socket that is connected to `host`. The caller bounds its time.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Encrypted> {
        let handshake = TlsConnector::from(Arc::clone(&self.config)).connect(self.name(host)?, socket);
        Ok(Encrypted::new(handshake.await?.into()))
    }

    /// Wraps a blocking socket. The handshake runs with the first read or write.
    pub fn wrap<S: io::Read + io::Write>(
        &self,
        host: &str,
        socket: S,
    ) -> io::Result<StreamOwned<ClientConnection, S>> {
        let session = ClientConnection::new(Arc::clone(&self.config), self.name(host)?);
        Ok(StreamOwned::new(session.map_err(io::Error::other)?, socket))
    }

    fn name(&self, host: &str) -> io::Result<ServerName<'static>> {
        let name = self.server_name.as_deref().unwrap_or(host);
        match ServerName::try_from(name.to_owned()) {
            Ok(name) => Ok(name),
            // A resolver knows names such as `redis.1`. For an address, rustls sends no name.
            Err(_) if !self.checks_name => Ok(Ipv4Addr::UNSPECIFIED.into()),
            Err(_) => {
                Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid server name '{name}'")))
            }
        }
    }
}
