//! Connects rustls to the [verification of chains](crate::chain), for both sides of a handshake.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct as Signed, DistinguishedName, SignatureScheme};

use crate::chain::{Purpose, TrustStore, explain};
use crate::rewrite::{Rewritten, Role};
use crate::{Roots, provider, sni};

type Verified = Result<HandshakeSignatureValid, rustls::Error>;

fn verify_signature(
    verify: fn(&[u8], &CertificateDer<'_>, &Signed, &WebPkiSupportedAlgorithms) -> Verified,
    message: &[u8],
    leaf: &CertificateDer<'_>,
    signed: &Signed,
) -> Verified {
    let leaf = Rewritten::new(leaf, Role::Leaf).map_err(explain)?;
    verify(message, &leaf.der, signed, &provider().signature_verification_algorithms)
}

#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) roots: Arc<TrustStore>,
    pub(crate) checks_name: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.roots.verify(leaf, intermediates, now, Purpose::Server)?;
        if self.checks_name {
            let leaf = Rewritten::new(leaf, Role::Leaf).map_err(explain)?;
            verify_server_name(&ParsedCertificate::try_from(&leaf.der)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, message: &[u8], leaf: &CertificateDer<'_>, signed: &Signed) -> Verified {
        verify_signature(verify_tls12_signature, message, leaf, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], leaf: &CertificateDer<'_>, signed: &Signed) -> Verified {
        verify_signature(verify_tls13_signature, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) roots: Roots,
    pub(crate) is_mandatory: bool,
    /// Whether it serves connections whose server name is [hidden](sni).
    pub(crate) hides_name: bool,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.roots.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.roots.store.verify(leaf, intermediates, now, Purpose::Client)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(&self, message: &[u8], leaf: &CertificateDer<'_>, signed: &Signed) -> Verified {
        // In TLS 1.2 the client signs the handshake messages themselves, not their hash.
        let message = if self.hides_name { &sni::toggle(message) } else { message };
        verify_signature(verify_tls12_signature, message, leaf, signed)
    }

    fn verify_tls13_signature(&self, message: &[u8], leaf: &CertificateDer<'_>, signed: &Signed) -> Verified {
        verify_signature(verify_tls13_signature, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
