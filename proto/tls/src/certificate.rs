//! The fields of an X.509 certificate that are shown or mapped to a user (RFC 5280, section 4.1).
//!
//! Nothing is verified here. A peer's certificate is parsed only after rustls has accepted it.

use rustls::pki_types::UnixTime;
use yasna::models::TaggedDerValue;
use yasna::tags::{TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_UTCTIME, TAG_UTF8STRING};
use yasna::{ASN1Result, BERReader, Tag};

use crate::rewrite::{Rewritten, Role};

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// A summary of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificate {
    /// The serial number in upper-case hexadecimal.
    pub serial: String,
    /// The start of its validity, in Unix seconds.
    pub not_before: i64,
    /// The end of its validity, in Unix seconds.
    pub not_after: i64,
    /// The subject's common name, if it has exactly one.
    pub common_name: Option<String>,
    /// The URIs among the subject's alternative names.
    pub uris: Vec<String>,
}

impl Certificate {
    /// Parses DER; `None` if it is not a certificate.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let parsed = yasna::parse_der(der, |reader| {
            reader.read_sequence(|fields| {
                let certificate = Self::read_body(fields.next())?;
                let _algorithm = fields.next().read_der()?;
                let _signature = fields.next().read_der()?;
                Ok(certificate)
            })
        });
        let uris = Rewritten::new(der, Role::Leaf).and_then(|leaf| {
            Ok(webpki::EndEntityCert::try_from(&leaf.der)?.valid_uri_names().map(str::to_owned).collect())
        });
        Some(Self { uris: uris.unwrap_or_default(), ..parsed.ok()? })
    }

    /// Seconds until it expires, by the clock that handshakes use. Negative if it has expired.
    pub fn expires_in(&self) -> i64 {
        self.not_after.saturating_sub_unsigned(UnixTime::now().as_secs())
    }

    /// Whether its validity has begun.
    pub fn has_started(&self) -> bool {
        self.not_before.saturating_sub_unsigned(UnixTime::now().as_secs()) <= 0
    }

    fn read_body(reader: BERReader<'_, '_>) -> ASN1Result<Self> {
        reader.read_sequence(|fields| {
            let _version =
                fields.read_optional(|field| field.read_tagged(Tag::context(0), |v| v.read_u8()))?;
            let serial = fields.next().read_tagged_der()?;
            let serial = serial.value().iter().skip_while(|&&byte| byte == 0);
            let serial = serial.map(|byte| format!("{byte:02X}")).collect();
            let _algorithm = fields.next().read_der()?;
            let _issuer = fields.next().read_der()?;
            let (not_before, not_after) = fields
                .next()
                .read_sequence(|times| Ok((read_time(times.next())?, read_time(times.next())?)))?;
            let common_name = read_common_name(fields.next())?;
            while fields.read_optional(|rest| rest.read_der())?.is_some() {}
            Ok(Self { serial, not_before, not_after, common_name, uris: Vec::new() })
        })
    }
}

fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
    Ok(if reader.lookahead_tag()? == TAG_UTCTIME {
        reader.read_utctime()?.datetime().unix_timestamp()
    } else {
        reader.read_generalized_time()?.datetime().unix_timestamp()
    })
}

fn read_common_name(reader: BERReader<'_, '_>) -> ASN1Result<Option<String>> {
    let mut names: Vec<TaggedDerValue> = Vec::new();
    reader.read_sequence_of(|part| {
        part.read_set_of(|attribute| {
            attribute.read_sequence(|pair| {
                let (kind, value) = (pair.next().read_oid()?, pair.next().read_tagged_der()?);
                names.extend((kind.components()[..] == COMMON_NAME).then_some(value));
                Ok(())
            })
        })
    })?;
    let [name] = &names[..] else { return Ok(None) };
    let is_text = [TAG_UTF8STRING, TAG_PRINTABLESTRING, TAG_IA5STRING].contains(&name.tag());
    Ok(String::from_utf8(name.value().to_vec()).ok().filter(|_| is_text))
}
