//! Finds certificates that load but would fail in handshakes, so that the operator hears of them at startup.

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::chain::{Purpose, check_anchor, signing_problem};
use crate::x509::Fields;
use crate::{Certificate, Identity, Pem, Roots, names, provider};

const UNSUPPORTED: &str = "uses an unsupported key or signature; use RSA of 2048 bits or more, ECDSA on P-256, P-384 or \
    P-521, or Ed25519, with SHA-256, SHA-384 or SHA-512, and for RSA-PSS a salt as long as the hash";

impl Pem {
    /// Names the first CA in this file whose signatures cannot be verified, judging by its own certificate.
    pub fn authority_problem(&self) -> Option<String> {
        let der =
            self.certificates().ok()?.into_iter().find(|der| is_supported_authority(der) == Some(false))?;
        Some(self.describe(&der, UNSUPPORTED))
    }

    fn describe(&self, der: &[u8], problem: &str) -> String {
        let common_name = Certificate::parse(der).and_then(|certificate| certificate.common_name);
        let name = common_name.or_else(|| names::directory_text(Fields::parse(der)?.subject));
        self.invalid(format!("the CA '{}' {problem}", name.unwrap_or_default().escape_default())).to_string()
    }
}

/// Names each CA in the file that is outside its validity or may not sign certificates for TLS.
pub fn unusable_authorities(file: &Pem) -> Vec<String> {
    let certificates = file.certificates().unwrap_or_default();
    certificates.iter().filter_map(|der| Some(file.describe(der, &why_unusable(der)?))).collect()
}

fn why_unusable(der: &[u8]) -> Option<String> {
    use webpki::Error as E;

    let check = |purpose| check_anchor(der, UnixTime::now(), purpose);
    let reason = match check(Purpose::Client).or_else(|_| check(Purpose::Server)) {
        Ok(authority) => signing_problem(&authority)?,
        Err(E::CertExpired { .. } | E::InvalidCertValidity) => return Some("has expired".to_owned()),
        Err(E::CertNotValidYet { .. }) => return Some("is not valid yet".to_owned()),
        Err(E::RequiredEkuNotFoundContext(_)) => "its extendedKeyUsage lacks serverAuth and clientAuth",
        Err(E::UnsupportedCriticalExtension) => "it has an unknown critical extension",
        Err(error) => &error.to_string(),
    };
    Some(format!("cannot sign other certificates: {reason}"))
}

fn is_supported_authority(der: &CertificateDer<'_>) -> Option<bool> {
    let authority = Fields::parse(der)?;
    if authority.is_self_issued() {
        return Some(authority.is_signed_by(&authority));
    }
    let (kind, _) = authority.public_key()?;
    Some(
        provider()
            .signature_verification_algorithms
            .all
            .iter()
            .any(|known| *known.public_key_alg_id() == *kind),
    )
}

impl Identity {
    /// Why a peer with these roots would refuse it from a server. An issuer outside the roots is no problem.
    pub fn server_problem(&self, roots: &Roots) -> Option<String> {
        self.problem(roots, Purpose::Server, "serverAuth")
    }

    /// The same for a client.
    pub fn client_problem(&self, roots: &Roots) -> Option<String> {
        self.problem(roots, Purpose::Client, "clientAuth")
    }

    fn problem(&self, roots: &Roots, purpose: Purpose, usage: &str) -> Option<String> {
        use rustls::CertificateError as E;

        let (leaf, intermediates) = self.chain.split_first()?;
        match roots.store.verify(leaf, intermediates, UnixTime::now(), purpose) {
            Ok(()) | Err(E::UnknownIssuer) => None,
            Err(
                E::UnsupportedSignatureAlgorithmContext { .. }
                | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ) => Some(format!("the chain {UNSUPPORTED}")),
            Err(E::InvalidPurposeContext { .. }) => {
                Some(format!("its or an issuer's extendedKeyUsage lacks {usage}"))
            }
            Err(E::InvalidPurpose) => {
                Some("its keyUsage lacks digitalSignature, or its nsCertType excludes this use".to_owned())
            }
            Err(E::Other(error)) => Some(format!("the chain does not verify: {error}")),
            Err(error) => Some(format!("the chain does not verify: {error}")),
        }
    }
}
