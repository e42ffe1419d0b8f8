//! The client's side of a handshake.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme, StreamOwned,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{Encrypted, Error, Identity, Roots, Versions, provider};

/// Opens TLS connections. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    roots: Arc<RootCertStore>,
    server_name: Option<String>,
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
        let builder = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&versions.list())?
            .with_root_certificates(Arc::clone(&roots.store));
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(identity.resolver.clone()),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), roots: Arc::clone(&roots.store), server_name: None })
    }

    /// Sends and expects this name instead of the host that is dialled.
    #[must_use]
    pub fn server_name(self, name: impl Into<String>) -> Self {
        Self { server_name: Some(name.into()), ..self }
    }

    /// Accepts a valid certificate for any name, as Redis does. Safe only with a private CA.
    #[must_use]
    pub fn any_server_name(mut self) -> Self {
        let algorithms = provider().signature_verification_algorithms;
        let verifier = ChainVerifier { roots: Arc::clone(&self.roots), algorithms };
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
        ServerName::try_from(name.to_owned())
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("invalid server name '{name}'")))
    }
}

/// rustls's own verification without its last step, the comparison of names.
#[derive(Debug)]
struct ChainVerifier {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ChainVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &leaf,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
