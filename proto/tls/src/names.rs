//! The name constraints that webpki lacks (RFC 5280, section 4.2.1.10).
//!
//! webpki checks DNS names and IP addresses among the alternative names. This module checks directory names, e-mail
//! addresses, URIs, and a common name that stands for a DNS name. Any other name fails a constraint of its own kind.

use std::cell::Cell;

use crate::rewrite::Role;
use crate::x509::{ALTERNATIVE_NAMES, Fields, SEQUENCE, content, decode, elements, encode};

const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
const SET: u8 = 0x31;
const UTF8_STRING: u8 = 0x0c;

// The tags of `GeneralName`.
const OTHER: u8 = 0xa0;
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const DIRECTORY: u8 = 0xa4;
const URI: u8 = 0x86;
const IP: u8 = 0x87;

const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";
const EMAIL_ADDRESS: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x01";
const UTF8_MAILBOX: &[u8] = b"\x06\x08\x2b\x06\x01\x05\x05\x07\x08\x09";

/// For one handshake. webpki has the same limit for its own comparisons.
pub(crate) const COMPARISONS_MAX: usize = 250_000;

/// A certificate's name, or the base of a constraint.
#[derive(Debug)]
enum Name<'a> {
    /// The canonical form of each component.
    Directory(Vec<Vec<u8>>),
    Dns(String),
    Email {
        mailbox: &'a str,
        host: &'a str,
    },
    UriHost(&'a str),
    /// A name that cannot be compared: its tag, and the type of an `otherName`.
    Opaque(u8, &'a [u8]),
}

impl<'a> Name<'a> {
    fn base(der: &'a [u8]) -> Option<Self> {
        let (tag, value) = decode(der)?;
        Some(match (tag, str::from_utf8(value)) {
            (DIRECTORY, _) => Self::directory(value),
            (DNS, Ok(host)) => Self::Dns(host.to_owned()),
            (EMAIL, Ok(address)) => {
                let (mailbox, host) = address.rsplit_once('@').unwrap_or(("", address));
                Self::Email { mailbox, host }
            }
            (URI, Ok(host)) => Self::UriHost(host),
            (OTHER, _) => Self::Opaque(tag, elements(tag, der)?.first()?),
            _ => Self::Opaque(tag, &[]),
        })
    }

    fn alternative(der: &'a [u8]) -> Option<Self> {
        match decode(der)? {
            (EMAIL, address) => Some(Self::email(address)),
            (URI, uri) => Some(uri_host(uri).map_or(Self::Opaque(URI, &[]), Self::UriHost)),
            (OTHER, value) if value.starts_with(UTF8_MAILBOX) => {
                let (_, address) = decode(&value[UTF8_MAILBOX.len()..])?;
                content(UTF8_STRING, address).map(Self::email)
            }
            _ => Self::base(der),
        }
    }

    fn email(address: &'a [u8]) -> Self {
        match str::from_utf8(address).ok().and_then(|address| address.rsplit_once('@')) {
            Some((mailbox, host)) if host.is_ascii() => Self::Email { mailbox, host },
            _ => Self::Opaque(EMAIL, &[]),
        }
    }

    /// Case, the string type and repeated spaces make no difference.
    fn directory(der: &[u8]) -> Self {
        let attribute = |[id, value]: Attribute<'_>| {
            let Some(text) = text(value) else { return [id, value].concat() };
            let folded = Vec::from_iter(text.split_ascii_whitespace()).join(" ").to_ascii_lowercase();
            [id, &encode(UTF8_STRING, folded.as_bytes())].concat()
        };
        let component = |attributes: Vec<Attribute<'_>>| {
            let mut attributes: Vec<_> = attributes.into_iter().map(attribute).collect();
            attributes.sort();
            attributes.concat()
        };
        components(der).map_or(Self::Opaque(DIRECTORY, &[]), |all| {
            Self::Directory(all.into_iter().map(component).collect())
        })
    }

    fn kind(&self) -> (u8, &[u8]) {
        match self {
            Self::Directory(_) => (DIRECTORY, &[]),
            Self::Dns(_) => (DNS, &[]),
            Self::Email { .. } => (EMAIL, &[]),
            Self::UriHost(_) => (URI, &[]),
            Self::Opaque(tag, id) => (*tag, id),
        }
    }

    /// `None` if the two cannot be compared.
    fn is_within(&self, base: &Self) -> Option<bool> {
        Some(match (self, base) {
            (Self::Directory(name), Self::Directory(base)) => name.starts_with(base),
            (Self::Dns(host), Self::Dns(base)) => {
                base.is_empty()
                    || matches_host(host, base)
                    || matches!(strip_domain(host, base), Some([.., b'.']))
            }
            (Self::Email { mailbox, host }, Self::Email { mailbox: only, host: base }) => {
                (only.is_empty() || only == mailbox) && matches_host(host, base)
            }
            (Self::UriHost(host), Self::UriHost(base)) => matches_host(host, base),
            _ => return None,
        })
    }
}

fn strip_domain<'a>(host: &'a str, domain: &str) -> Option<&'a [u8]> {
    let (rest, end) = host.as_bytes().split_at(host.len().checked_sub(domain.len())?);
    end.eq_ignore_ascii_case(domain.as_bytes()).then_some(rest)
}

/// A base is one host or, with a leading dot, all hosts below a domain.
fn matches_host(host: &str, base: &str) -> bool {
    strip_domain(host, base).is_some_and(|rest| rest.is_empty() != base.starts_with('.'))
}

fn uri_host(uri: &[u8]) -> Option<&str> {
    let (_scheme, rest) = str::from_utf8(uri).ok()?.split_once(':')?;
    let authority = rest.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    authority.rsplit('@').next()?.split(':').next().filter(|host| !host.is_empty())
}

/// A type and a value.
type Attribute<'a> = [&'a [u8]; 2];

fn components(name: &[u8]) -> Option<Vec<Vec<Attribute<'_>>>> {
    let attribute = |der| elements(SEQUENCE, der)?.try_into().ok();
    elements(SEQUENCE, name)?
        .into_iter()
        .map(|set| elements(SET, set)?.into_iter().map(attribute).collect())
        .collect()
}

fn text(der: &[u8]) -> Option<String> {
    match decode(der)? {
        (UTF8_STRING, bytes) => String::from_utf8(bytes.to_vec()).ok(),
        // PrintableString, TeletexString, IA5String and VisibleString
        (0x13 | 0x14 | 0x16 | 0x1a, bytes) => Some(bytes.iter().copied().map(char::from).collect()),
        // BMPString
        (0x1e, bytes) => bytes
            .chunks(2)
            .map(|unit| char::from_u32(u16::from_be_bytes(unit.try_into().ok()?).into()))
            .collect(),
        _ => None,
    }
}

/// The values of a directory name, for messages.
pub(crate) fn directory_text(name: &[u8]) -> Option<String> {
    Some(
        Vec::from_iter(components(name)?.into_iter().flatten().filter_map(|[_, value]| text(value)))
            .join(", "),
    )
}

fn is_dns_name(text: &str) -> bool {
    let is_label = |label: &str| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.contains('.') && text.split('.').all(is_label)
}

/// The names of a certificate that webpki does not check.
fn names<'a>(certificate: &Fields<'a>, role: Role) -> Option<Vec<Name<'a>>> {
    let alternatives =
        certificate.extension(ALTERNATIVE_NAMES).map_or(Some(Vec::new()), |der| elements(SEQUENCE, der))?;
    let checks_common_name = role == Role::Leaf && !alternatives.iter().any(|name| name.starts_with(&[DNS]));
    let unchecked = alternatives.into_iter().filter(|name| !matches!(name, [DNS | IP, ..]));
    let mut names: Vec<_> = unchecked.map(Name::alternative).collect::<Option<_>>()?;
    let attributes = components(certificate.subject)?.concat();
    if !attributes.is_empty() {
        names.push(Name::directory(certificate.subject));
    }
    for [id, value] in attributes {
        if id == EMAIL_ADDRESS {
            names.push(Name::email(decode(value)?.1));
        } else if id == COMMON_NAME && checks_common_name {
            let name = text(value).filter(|name| !name.contains('\0'))?;
            names.extend(is_dns_name(&name).then_some(Name::Dns(name)));
        }
    }
    Some(names)
}

/// The permitted and the excluded subtrees.
fn subtrees(constraints: &[u8]) -> Option<[Vec<&[u8]>; 2]> {
    let mut lists = elements(SEQUENCE, constraints)?.into_iter().peekable();
    let mut list = |tag| {
        lists.next_if(|list| list.starts_with(&[tag])).map_or(Some(Vec::new()), |list| elements(tag, list))
    };
    let both = [list(PERMITTED)?, list(EXCLUDED)?];
    lists.next().is_none().then_some(both)
}

/// The value of a `nameConstraints` extension with only its DNS names and IP addresses.
pub(crate) fn constraints_for_webpki(constraints: &[u8]) -> Option<Vec<u8>> {
    let mut kept = Vec::new();
    for (tag, mut list) in [PERMITTED, EXCLUDED].into_iter().zip(subtrees(constraints)?) {
        list.retain(|subtree| matches!(content(SEQUENCE, subtree), Some([DNS | IP, ..])));
        if !list.is_empty() {
            kept.extend(encode(tag, &list.concat()));
        }
    }
    Some(encode(SEQUENCE, &kept))
}

/// Whether a certificate obeys a `nameConstraints` extension. `None` if that cannot be decided within `budget` comparisons.
pub(crate) fn obeys(
    certificate: &Fields<'_>,
    role: Role,
    constraints: &[u8],
    budget: &Cell<usize>,
) -> Option<bool> {
    let [permitted, excluded] = subtrees(constraints)?.map(|list| {
        list.into_iter().map(|subtree| Name::base(content(SEQUENCE, subtree)?)).collect::<Option<Vec<_>>>()
    });
    let permitted = permitted?;
    let excluded = excluded?;
    for name in names(certificate, role)? {
        budget.set(budget.get().checked_sub(permitted.len() + excluded.len())?);
        let compare = |bases: &[Name<'_>]| -> Option<Vec<bool>> {
            bases.iter().filter(|base| base.kind() == name.kind()).map(|base| name.is_within(base)).collect()
        };
        let matches = compare(&permitted)?;
        let is_permitted = matches.is_empty() || matches.contains(&true);
        if !is_permitted || compare(&excluded)?.contains(&true) {
            return Some(false);
        }
    }
    Some(true)
}
