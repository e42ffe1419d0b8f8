//! Splits an X.509 certificate into the fields that webpki does not expose (RFC 5280, section 4).
//!
//! The input may come from any peer. Values stay encoded until a check needs them, and a damaged one permits nothing.

use der::asn1::AnyRef;
use der::{Decode, Reader, SliceReader};

use crate::provider;

pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const EXTENSIONS: u8 = 0xa3;
const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(crate) const TRUE: &[u8] = b"\x01\x01\xff";
const VERSION_2: &[u8] = b"\xa0\x03\x02\x01\x01";
pub(crate) const VERSION_3: &[u8] = b"\xa0\x03\x02\x01\x02";

pub(crate) const KEY_USAGE: &[u8] = b"\x06\x03\x55\x1d\x0f";
pub(crate) const ALTERNATIVE_NAMES: &[u8] = b"\x06\x03\x55\x1d\x11";
pub(crate) const BASIC_CONSTRAINTS: &[u8] = b"\x06\x03\x55\x1d\x13";
pub(crate) const NAME_CONSTRAINTS: &[u8] = b"\x06\x03\x55\x1d\x1e";
pub(crate) const NETSCAPE_TYPE: &[u8] = b"\x06\x09\x60\x86\x48\x01\x86\xf8\x42\x01\x01";

/// The tags of `issuerUniqueID` and `subjectUniqueID`, which no check uses.
const UNIQUE_IDS: [u8; 2] = [0x81, 0x82];

const NULL: &[u8] = b"\x05\x00";

/// The identifiers of ECDSA with SHA-256, SHA-384 and SHA-512.
const ECDSA: [&[u8]; 3] = [
    b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02",
    b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x03",
    b"\x30\x0a\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x04",
];

/// A certificate. Each field includes its tag and length.
#[derive(Debug)]
pub(crate) struct Fields<'a> {
    /// The signed part, `tbsCertificate`.
    pub(crate) body: &'a [u8],
    pub(crate) algorithm: &'a [u8],
    pub(crate) signature: &'a [u8],
    pub(crate) is_version_1: bool,
    pub(crate) serial: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) validity: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) key: &'a [u8],
    pub(crate) extensions: Vec<Extension<'a>>,
}

#[derive(Debug)]
pub(crate) struct Extension<'a> {
    pub(crate) der: &'a [u8],
    pub(crate) id: &'a [u8],
    pub(crate) value: &'a [u8],
}

impl<'a> Extension<'a> {
    fn parse(der: &'a [u8]) -> Option<Self> {
        let ([id, value] | [id, _, value]) = elements(SEQUENCE, der)?[..] else { return None };
        Some(Self { der, id, value: content(OCTET_STRING, value)? })
    }
}

impl<'a> Fields<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let [body, algorithm, signature] = elements(SEQUENCE, der)?.try_into().ok()?;
        let fields = elements(SEQUENCE, body)?;
        let is_version_1 = ![VERSION_2, VERSION_3].contains(fields.first()?);
        let (&[serial, signed_algorithm, issuer, validity, subject, key], mut rest) =
            fields[usize::from(!is_version_1)..].split_first_chunk()?;
        for tag in UNIQUE_IDS {
            if let [id, others @ ..] = rest
                && id.first() == Some(&tag)
            {
                rest = others;
            }
        }
        let extensions = match rest {
            [] => Vec::new(),
            [tagged] if fields[0] == VERSION_3 => elements(SEQUENCE, content(EXTENSIONS, tagged)?)?,
            _ => return None,
        };
        let extensions: Vec<_> = extensions.into_iter().map(Extension::parse).collect::<Option<_>>()?;
        let is_repeated = |id| extensions.iter().filter(|extension| extension.id == id).count() > 1;
        if [KEY_USAGE, ALTERNATIVE_NAMES, BASIC_CONSTRAINTS, NAME_CONSTRAINTS].into_iter().any(is_repeated) {
            return None;
        }
        // webpki sees only the normalized identifiers, so it cannot make this check.
        if algorithm != signed_algorithm {
            return None;
        }
        let algorithm = normalize_algorithm(algorithm);
        Some(Self {
            body,
            algorithm,
            signature,
            is_version_1,
            serial,
            issuer,
            validity,
            subject,
            key,
            extensions,
        })
    }

    pub(crate) fn extension(&self, id: &[u8]) -> Option<&'a [u8]> {
        self.extensions.iter().find(|extension| extension.id == id).map(|extension| extension.value)
    }

    /// Whether the first byte of a bit string extension has any of these bits; `None` without the extension.
    pub(crate) fn has_any_bit(&self, id: &[u8], bits: u8) -> Option<bool> {
        Some(
            matches!(content(BIT_STRING, self.extension(id)?), Some([_unused, first, ..]) if first & bits != 0),
        )
    }

    /// How many CAs may follow this one; `None` without `CA:TRUE`.
    pub(crate) fn path_length(&self) -> Option<usize> {
        match elements(SEQUENCE, self.extension(BASIC_CONSTRAINTS)?)?[..] {
            [TRUE] => Some(usize::MAX),
            [TRUE, limit] => match *content(INTEGER, limit)? {
                [limit @ 0..0x80] => Some(limit.into()),
                // Longer than any path that webpki builds.
                [1..0x80, ..] | [0, 0x80..=0xff, ..] => Some(usize::MAX),
                _ => None,
            },
            _ => None,
        }
    }

    /// True of a root, and of the certificate with which a CA introduces its next key.
    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// The key's algorithm identifier and its bytes.
    pub(crate) fn public_key(&self) -> Option<(&'a [u8], &'a [u8])> {
        let [kind, key] = elements(SEQUENCE, self.key)?.try_into().ok()?;
        Some((content(SEQUENCE, kind)?, content(BIT_STRING, key)?.strip_prefix(&[0])?))
    }

    /// False also if the algorithm is not supported.
    pub(crate) fn is_signed_by(&self, issuer: &Fields<'_>) -> bool {
        if self.issuer != issuer.subject {
            return false;
        }
        let Some((kind, key)) = issuer.public_key() else { return false };
        let Some([0, signature @ ..]) = content(BIT_STRING, self.signature) else { return false };
        provider().signature_verification_algorithms.all.iter().any(|known| {
            *known.public_key_alg_id() == *kind
                && content(SEQUENCE, self.algorithm) == Some(&*known.signature_alg_id())
                && known.verify_signature(key, self.body, signature).is_ok()
        })
    }
}

/// Drops the NULL parameters that Java 11 and older add to ECDSA. RFC 5758 forbids them, but OpenSSL accepts them.
fn normalize_algorithm(algorithm: &[u8]) -> &[u8] {
    let Some(id) = content(SEQUENCE, algorithm).and_then(|content| content.strip_suffix(NULL)) else {
        return algorithm;
    };
    ECDSA.into_iter().find(|known| content(SEQUENCE, known) == Some(id)).unwrap_or(algorithm)
}

/// The tag and the content of a value. Not read with yasna, which overflows on a forged length.
pub(crate) fn decode(der: &[u8]) -> Option<(u8, &[u8])> {
    Some((*der.first()?, AnyRef::from_der(der).ok()?.value()))
}

pub(crate) fn content(tag: u8, der: &[u8]) -> Option<&[u8]> {
    decode(der).and_then(|(found, content)| (found == tag).then_some(content))
}

/// The encoded elements of a constructed value.
pub(crate) fn elements(tag: u8, der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = SliceReader::new(content(tag, der)?).ok()?;
    std::iter::from_fn(|| (!reader.is_finished()).then(|| reader.tlv_bytes().ok())).collect()
}

pub(crate) fn encode(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut der = yasna::construct_der(|writer| writer.write_bytes(content));
    der[0] = tag;
    der
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ecdsa_loses_its_null_parameters() {
        let with_null = |id: &[u8]| encode(SEQUENCE, &[id, NULL].concat());
        for ecdsa in ECDSA {
            assert_eq!(normalize_algorithm(&with_null(&ecdsa[2..])), ecdsa);
        }
        let rsa = with_null(b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0b");
        assert_eq!(normalize_algorithm(&rsa), rsa);
    }
}
