//! The server's side of a handshake.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::verify::ClientVerifier;
use crate::{Encrypted, Error, Identity, Roots, Versions, provider, sni};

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
pub struct Acceptor {
    usual: Arc<ServerConfig>,
    /// For clients whose server name rustls would refuse.
    hiding_name: Arc<ServerConfig>,
}

impl Acceptor {
    /// An acceptor that presents `identity`.
    pub fn new(identity: &Identity, clients: ClientAuth<'_>, versions: Versions) -> Result<Self, Error> {
        let config = |hides_name| config(identity, clients, versions, hides_name).map(Arc::new);
        Ok(Self { usual: config(false)?, hiding_name: config(true)? })
    }

    /// Runs the handshake. The caller bounds its time.
    pub async fn accept(&self, mut socket: TcpStream) -> io::Result<Encrypted> {
        let started = sni::start(&mut socket, &self.usual, &self.hiding_name).await?;
        let handshake =
            TlsAcceptor::from(Arc::clone(&self.usual)).accept_with(socket, |session| *session = started);
        Ok(Encrypted::new(handshake.await?.into()))
    }
}

fn config(
    identity: &Identity,
    clients: ClientAuth<'_>,
    versions: Versions,
    hides_name: bool,
) -> Result<ServerConfig, Error> {
    let verifier = match clients {
        ClientAuth::None => WebPkiClientVerifier::no_client_auth(),
        ClientAuth::Optional(roots) | ClientAuth::Required(roots) => {
            let is_mandatory = matches!(clients, ClientAuth::Required(_));
            Arc::new(ClientVerifier { roots: roots.clone(), is_mandatory, hides_name })
        }
    };
    let mut config =
        ServerConfig::builder_with_provider(if hides_name { sni::provider() } else { provider() })
            .with_protocol_versions(&versions.list())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(identity.resolver.clone());
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
