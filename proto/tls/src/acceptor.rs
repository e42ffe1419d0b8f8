//! The server's side of a handshake.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{Encrypted, Error, Identity, Roots, Versions, provider};

/// Whether clients present a certificate.
#[derive(Debug, Clone, Copy)]
pub enum ClientAuth<'a> {
    /// They are not asked for one.
    None,
    /// They may present one, which must then be valid.
    Optional(&'a Roots),
    /// They must present a valid one.
    Required(&'a Roots),
}

/// Accepts TLS connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Acceptor(Arc<ServerConfig>);

impl Acceptor {
    /// An acceptor that presents `identity`.
    pub fn new(identity: &Identity, clients: ClientAuth<'_>, versions: Versions) -> Result<Self, Error> {
        let verify =
            |roots: &Roots| WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots.store), provider());
        let verifier = match clients {
            ClientAuth::None => Ok(WebPkiClientVerifier::no_client_auth()),
            ClientAuth::Optional(roots) => verify(roots).allow_unauthenticated().build(),
            ClientAuth::Required(roots) => verify(roots).build(),
        };
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&versions.list())?
            .with_client_cert_verifier(verifier.map_err(|_| Error::NoRoots)?)
            .with_cert_resolver(identity.resolver.clone());
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self(Arc::new(config)))
    }

    /// Runs the handshake. The caller bounds its time.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Encrypted> {
        let handshake = TlsAcceptor::from(Arc::clone(&self.0)).accept(socket);
        Ok(Encrypted::new(handshake.await?.into()))
    }
}
