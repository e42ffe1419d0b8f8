//! Verifies a certificate chain by the rules of OpenSSL, which Redis uses.
//!
//! webpki builds paths from [copies](crate::rewrite), and checks signatures, validity, extended key usage, critical
//! extensions, and constraints on DNS names and IP addresses. But it ignores key usage, and knows an anchor only as a name
//! and a key. So each path that it finds must also pass [`check_path`]; otherwise it tries the next.

use std::cell::Cell;
use std::{ptr, slice};

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath};

use crate::rewrite::{self, OverOriginal, Rewritten, Role};
use crate::x509::{BASIC_CONSTRAINTS, Fields, KEY_USAGE, NAME_CONSTRAINTS, NETSCAPE_TYPE};
use crate::{names, provider};

// The bits of `keyUsage` and of `nsCertType`.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_ENCIPHERMENT: u8 = 0x20;
const KEY_AGREEMENT: u8 = 0x08;
const KEY_CERT_SIGN: u8 = 0x04;
const SSL_CLIENT: u8 = 0x80;
const SSL_SERVER: u8 = 0x40;
const SSL_CA: u8 = 0x04;

/// The side of a connection that presents the chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Client,
    Server,
}

impl Purpose {
    fn extended_key_usage(self) -> KeyUsage {
        match self {
            Self::Client => KeyUsage::client_auth(),
            Self::Server => KeyUsage::server_auth(),
        }
    }

    fn suits(self, leaf: &Fields<'_>) -> bool {
        let (usages, netscape_type) = match self {
            Self::Client => (DIGITAL_SIGNATURE | KEY_AGREEMENT, SSL_CLIENT),
            Self::Server => (DIGITAL_SIGNATURE | KEY_AGREEMENT | KEY_ENCIPHERMENT, SSL_SERVER),
        };
        leaf.has_any_bit(KEY_USAGE, usages) != Some(false)
            && leaf.has_any_bit(NETSCAPE_TYPE, netscape_type) != Some(false)
    }
}

/// The certificates of the CA files.
#[derive(Debug, Default)]
pub(crate) struct TrustStore {
    anchors: Vec<TrustAnchor<'static>>,
    /// In the order of `anchors`.
    anchor_certificates: Vec<CertificateDer<'static>>,
    /// Those that another one has signed. Paths continue to that issuer, so that its limits apply.
    intermediates: Vec<CertificateDer<'static>>,
}

/// Fails if the certificate is damaged.
pub(crate) fn anchor(der: &[u8]) -> Result<TrustAnchor<'static>, Error> {
    Ok(webpki::anchor_from_trusted_cert(&Rewritten::new(der, Role::Issuer)?.der)?.to_owned())
}

impl TrustStore {
    /// Takes each certificate with its [`anchor`].
    pub(crate) fn new(trusted: &[(CertificateDer<'static>, TrustAnchor<'static>)]) -> Self {
        let all: Vec<_> = trusted.iter().filter_map(|(der, _)| Fields::parse(der)).collect();
        let has_issuer = |own: Fields<'_>| {
            all.iter()
                .any(|other| (other.subject, other.key) != (own.subject, own.key) && own.is_signed_by(other))
        };
        let mut store = Self::default();
        for (der, anchor) in trusted {
            if Fields::parse(der).is_some_and(has_issuer) {
                store.intermediates.push(der.clone());
            } else {
                store.anchors.push(anchor.clone());
                store.anchor_certificates.push(der.clone());
            }
        }
        store
    }

    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), CertificateError> {
        let pinned = self.anchor_certificates.iter().position(|trusted| trusted == leaf);
        let leaf = Rewritten::new(leaf, Role::Leaf).map_err(explain)?;
        if !purpose.suits(&leaf.original) {
            return Err(CertificateError::InvalidPurpose);
        }
        let pinned = pinned.filter(|_| leaf.original.is_self_issued());
        // The leaf is first, so that no other certificate is taken for its original.
        let mut certificates = vec![leaf];
        let issuers = self.intermediates.iter().chain(intermediates);
        certificates.extend(issuers.filter_map(|der| Rewritten::new(der, Role::Issuer).ok()));
        self.find_path(&certificates, pinned, now, purpose).map_err(explain)
    }

    /// `pinned` is the index of the anchor that is the leaf itself.
    fn find_path(
        &self,
        certificates: &[Rewritten<'_>],
        pinned: Option<usize>,
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        let supported = provider().signature_verification_algorithms.all;
        let adapted = Vec::from_iter(supported.iter().map(|&inner| OverOriginal { inner, certificates }));
        let algorithms = Vec::from_iter(adapted.iter().map(|one| one as &dyn SignatureVerificationAlgorithm));
        let leaf = EndEntityCert::try_from(&certificates[0].der)?;
        let usage = purpose.extended_key_usage();
        if let Some(index) = pinned {
            // It issues nothing here, so it need not be a CA and its constraints do not apply.
            let own = TrustAnchor { name_constraints: None, ..self.anchors[index].clone() };
            return leaf
                .verify_for_usage(&algorithms, slice::from_ref(&own), &[], now, usage, None, None)
                .map(drop);
        }
        let budget = Cell::new(names::COMPARISONS_MAX);
        let check = |found: &VerifiedPath<'_>| {
            // By address, because a renewed CA has an equal anchor.
            let index = self.anchors.iter().position(|anchor| ptr::eq(anchor, found.anchor()));
            let anchor =
                check_anchor(&self.anchor_certificates[index.ok_or(Error::UnknownIssuer)?], now, purpose)?;
            let mut path = vec![&certificates[0].original];
            for copy in found.intermediate_certificates() {
                let original =
                    Fields::parse(&copy.der()).and_then(|copy| rewrite::original(certificates, copy.body));
                path.push(original.ok_or(Error::BadDer)?);
            }
            path.push(&anchor);
            check_path(&path, &budget)
        };
        let issuers =
            Vec::from_iter(certificates[1..].iter().map(|issuer| CertificateDer::from(&*issuer.der)));
        leaf.verify_for_usage(&algorithms, &self.anchors, &issuers, now, usage, None, Some(&check)).map(drop)
    }
}

/// Has webpki check an anchor's validity, extended key usage and critical extensions. It does that for a leaf before it
/// looks for the issuer.
pub(crate) fn check_anchor(der: &[u8], now: UnixTime, purpose: Purpose) -> Result<Fields<'_>, Error> {
    let anchor = Rewritten::new(der, Role::Leaf)?;
    let as_leaf = EndEntityCert::try_from(&anchor.der)?;
    match as_leaf.verify_for_usage(&[], &[], &[], now, purpose.extended_key_usage(), None, None) {
        Ok(_) | Err(Error::UnknownIssuer) => Ok(anchor.original),
        Err(error) => Err(error),
    }
}

/// Why a certificate may not sign others. Of intermediates, webpki also demands `CA:TRUE`.
pub(crate) fn signing_problem(issuer: &Fields<'_>) -> Option<&'static str> {
    let may_sign = issuer.has_any_bit(KEY_USAGE, KEY_CERT_SIGN);
    let is_ca = if issuer.extension(BASIC_CONSTRAINTS).is_some() {
        issuer.path_length().is_some()
    } else {
        may_sign == Some(true)
            || (issuer.is_version_1 && issuer.is_self_issued())
            || issuer.has_any_bit(NETSCAPE_TYPE, SSL_CA) == Some(true)
    };
    if !is_ca {
        return Some("it lacks basicConstraints CA:TRUE");
    }
    (may_sign == Some(false)).then_some("its keyUsage lacks keyCertSign")
}

/// Checks the limits of each issuer in a path, which starts with the leaf and ends with the anchor.
pub(crate) fn check_path(path: &[&Fields<'_>], budget: &Cell<usize>) -> Result<(), Error> {
    let mut below = vec![(path[0], Role::Leaf)];
    for &issuer in &path[1..] {
        if signing_problem(issuer).is_some() {
            return Err(Error::EndEntityUsedAsCa);
        }
        if issuer.path_length().is_some_and(|limit| below.len() - 1 > limit) {
            return Err(Error::PathLenConstraintViolated);
        }
        if let Some(constraints) = issuer.extension(NAME_CONSTRAINTS)
            && below
                .iter()
                .any(|&(subject, role)| names::obeys(subject, role, constraints, budget) != Some(true))
        {
            return Err(Error::NameConstraintViolation);
        }
        if !issuer.is_self_issued() {
            below.push((issuer, Role::Issuer));
        }
    }
    Ok(())
}

/// The error from which rustls derives its message and its alert.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other errors have no alert of their own")]
pub(crate) fn explain(error: Error) -> CertificateError {
    use CertificateError as C;

    let other = |error: Box<dyn std::error::Error + Send + Sync>| C::Other(OtherError(error.into()));
    let purpose = |id: Vec<usize>| match &id[..] {
        KeyUsage::CLIENT_AUTH_REPR => ExtendedKeyPurpose::ClientAuth,
        KeyUsage::SERVER_AUTH_REPR => ExtendedKeyPurpose::ServerAuth,
        _ => ExtendedKeyPurpose::Other(id),
    };
    match error {
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => C::BadEncoding,
        Error::CertNotValidYet { time, not_before } => C::NotValidYetContext { time, not_before },
        Error::CertExpired { time, not_after } => C::ExpiredContext { time, not_after },
        Error::InvalidCertValidity => C::Expired,
        Error::UnknownIssuer => C::UnknownIssuer,
        Error::InvalidSignatureForPublicKey => C::BadSignature,
        Error::UnsupportedSignatureAlgorithmContext(context) => C::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: context.signature_algorithm_id,
            supported_algorithms: context.supported_algorithms,
        },
        Error::UnsupportedSignatureAlgorithmForPublicKeyContext(context) => {
            C::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: context.signature_algorithm_id,
                public_key_algorithm_id: context.public_key_algorithm_id,
            }
        }
        Error::RequiredEkuNotFoundContext(context) => C::InvalidPurposeContext {
            required: purpose(context.required.oid_values().collect()),
            presented: context.present.into_iter().map(purpose).collect(),
        },
        Error::EndEntityUsedAsCa => other("an issuer lacks CA:TRUE or keyCertSign".into()),
        error => other(error.into()),
    }
}

#[cfg(test)]
mod tests;
