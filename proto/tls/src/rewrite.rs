//! Copies of certificates in a form that webpki accepts.
//!
//! webpki refuses some forms that OpenSSL accepts: versions 1 and 2, unique identifiers, a leaf with `CA:TRUE`, critical policy extensions, and most
//! kinds of name constraints. It makes its checks on a copy without them. Signatures are verified over the original, and
//! [`chain`](crate::chain) checks there what the copy omits.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use crate::algorithms::Algorithm;
use crate::names;
use crate::x509::{
    ALTERNATIVE_NAMES, BASIC_CONSTRAINTS, EXTENSIONS, Extension, Fields, NAME_CONSTRAINTS, NETSCAPE_TYPE,
    OCTET_STRING, SEQUENCE, TRUE, VERSION_3, decode, elements, encode,
};

/// OpenSSL reads these only if the application asks for a policy or for OCSP, which Redis does not.
const IGNORED: [&[u8]; 5] = [
    b"\x06\x03\x55\x1d\x20",                         // certificatePolicies
    b"\x06\x03\x55\x1d\x21",                         // policyMappings
    b"\x06\x03\x55\x1d\x24",                         // policyConstraints
    b"\x06\x03\x55\x1d\x36",                         // inhibitAnyPolicy
    b"\x06\x09\x2b\x06\x01\x05\x05\x07\x30\x01\x05", // noCheck
];
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const UNIX_EPOCH: &[u8] = b"\x17\x0d700101000000Z";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Leaf,
    Issuer,
}

/// A certificate and its copy.
#[derive(Debug)]
pub(crate) struct Rewritten<'a> {
    pub(crate) original: Fields<'a>,
    pub(crate) der: CertificateDer<'static>,
    body: Vec<u8>,
}

impl<'a> Rewritten<'a> {
    pub(crate) fn new(der: &'a [u8], role: Role) -> Result<Self, webpki::Error> {
        let original = Fields::parse(der).ok_or(webpki::Error::BadDer)?;
        let validity = validity(original.validity).ok_or(webpki::Error::BadDerTime)?;
        let kept: Vec<_> =
            original.extensions.iter().filter_map(|old| extension(old, &original, role)).collect();
        let extensions = encode(EXTENSIONS, &encode(SEQUENCE, &kept.concat()));
        let Fields { serial, issuer, subject, key, algorithm, signature, .. } = original;
        let fields = [VERSION_3, serial, algorithm, issuer, &validity, subject, key, &extensions];
        let body = encode(SEQUENCE, &fields.concat());
        let der = encode(SEQUENCE, &[&body, algorithm, signature].concat()).into();
        Ok(Self { original, der, body })
    }
}

/// webpki reads no time before 1970, and Go's default start is the year 1.
fn validity(der: &[u8]) -> Option<Vec<u8>> {
    let [start, end] = elements(SEQUENCE, der)?.try_into().ok()?;
    let start = match decode(start)? {
        (UTC_TIME, [b'5' | b'6', ..]) => UNIX_EPOCH,
        (GENERALIZED_TIME, time) if time < b"1970".as_slice() => UNIX_EPOCH,
        _ => start,
    };
    Some(encode(SEQUENCE, &[start, end].concat()))
}

/// What the copy has in place of an extension.
fn extension(old: &Extension<'_>, certificate: &Fields<'_>, role: Role) -> Option<Vec<u8>> {
    let value = match old.id {
        BASIC_CONSTRAINTS if role == Role::Leaf => return None,
        // webpki would apply path lengths and name constraints to self-issued CAs, which are exempt.
        BASIC_CONSTRAINTS if certificate.path_length().is_some() => encode(SEQUENCE, TRUE),
        ALTERNATIVE_NAMES if role == Role::Issuer && certificate.is_self_issued() => return None,
        NAME_CONSTRAINTS => names::constraints_for_webpki(old.value).unwrap_or_else(|| old.value.to_vec()),
        id if id == NETSCAPE_TYPE || IGNORED.contains(&id) => return None,
        _ => return Some(old.der.to_vec()),
    };
    Some(encode(SEQUENCE, &[old.id, &encode(OCTET_STRING, &value)].concat()))
}

/// The original of the copy with this body.
///
/// A peer can send several certificates with equal copies. The signature check and all other checks use this function, so
/// that they see the same one.
pub(crate) fn original<'a>(all: &'a [Rewritten<'a>], body: &[u8]) -> Option<&'a Fields<'a>> {
    all.iter().find(|certificate| certificate.body == body).map(|certificate| &certificate.original)
}

/// Verifies the signature of a copy over its original.
#[derive(Debug)]
pub(crate) struct OverOriginal<'a> {
    pub(crate) inner: Algorithm,
    pub(crate) certificates: &'a [Rewritten<'a>],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let original = original(self.certificates, message).ok_or(InvalidSignature)?;
        self.inner.verify_signature(key, original.body, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.inner.signature_alg_id()
    }
}
