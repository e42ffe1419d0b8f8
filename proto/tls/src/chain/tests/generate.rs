//! Builds chains from descriptions such as `ca pathlen=0 > ca expired > san=dns:a.test`, and draws random descriptions.
//!
//! Each certificate signs the next. The CA file has the first and those marked `trusted`. Keys depend only on the position.
//! The DER is assembled here because rcgen makes neither version 1 nor URI constraints.

use base64::prelude::{BASE64_STANDARD, Engine};
use ring::digest::{SHA256, digest};
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::CertificateDer;

use crate::x509::{EXTENSIONS, OCTET_STRING, SEQUENCE, TRUE, VERSION_3, encode};

const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";

pub(super) struct Chain {
    pub(super) trusted: Vec<CertificateDer<'static>>,
    /// The leaf is first.
    pub(super) presented: Vec<CertificateDer<'static>>,
}

pub(super) fn pem(certificates: &[CertificateDer<'_>]) -> String {
    let section = |der| {
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der))
    };
    certificates.iter().map(section).collect()
}

fn sequence(elements: &[&[u8]]) -> Vec<u8> {
    encode(SEQUENCE, &elements.concat())
}

fn oid(text: &str) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_oid(&text.parse().unwrap()))
}

fn bits(bytes: &[u8]) -> Vec<u8> {
    encode(0x03, &[&[0], bytes].concat())
}

/// `O:Our_Shop/CN:app`, where `_` is a space. `o` is `O` as a PrintableString, and `-` is an empty component.
fn directory(text: &str) -> Vec<u8> {
    let component = |part: &str| {
        let Some((kind, value)) = part.split_once(':') else { return encode(0x31, &[]) };
        let (id, tag) = match kind {
            "CN" => ("2.5.4.3", 0x0c),
            "O" => ("2.5.4.10", 0x0c),
            "o" => ("2.5.4.10", 0x13),
            "mail" => ("1.2.840.113549.1.9.1", 0x16),
            _ => panic!("{part}"),
        };
        encode(0x31, &sequence(&[&oid(id), &encode(tag, value.replace('_', " ").as_bytes())]))
    };
    encode(SEQUENCE, &Vec::from_iter(text.split('/').flat_map(component)))
}

fn general_name(text: &str) -> Vec<u8> {
    let other =
        |id, text: &str| encode(0xa0, &[oid(id), encode(0xa0, &encode(0x0c, text.as_bytes()))].concat());
    match text.split_once(':').unwrap() {
        ("upn", name) => other("1.3.6.1.4.1.311.20.2.3", name),
        ("utf8mail", name) => other("1.3.6.1.5.5.7.8.9", name),
        ("mail", name) => encode(0x81, name.as_bytes()),
        ("dns", name) => encode(0x82, name.as_bytes()),
        ("dir", name) => encode(0xa4, &directory(name)),
        ("uri", name) => encode(0x86, name.as_bytes()),
        ("ip", name) => {
            encode(0x87, &Vec::from_iter(name.split(['.', '/']).map(|byte| byte.parse::<u8>().unwrap())))
        }
        _ => panic!("{text}"),
    }
}

struct Words<'a>(&'a str);

impl Words<'_> {
    fn has(&self, word: &str) -> bool {
        self.0.split(' ').any(|found| found == word)
    }

    /// The values of all `key=a,b`.
    fn values(&self, key: &str) -> impl Iterator<Item = &str> {
        self.0
            .split(' ')
            .filter_map(move |word| word.strip_prefix(key)?.strip_prefix('='))
            .flat_map(|list| list.split(','))
    }

    fn list(&self, key: &str, tag: u8, element: impl Fn(&str) -> Vec<u8>) -> Option<Vec<u8>> {
        let content = Vec::from_iter(self.values(key).flat_map(element));
        (!content.is_empty()).then(|| encode(tag, &content))
    }

    fn flags(&self, key: &str, names: &str) -> Option<Vec<u8>> {
        let bit = |name| 0x80_u8 >> names.split(' ').position(|known| known == name).unwrap();
        self.values(key).map(bit).reduce(|all, bit| all | bit).map(|byte| bits(&[byte]))
    }

    /// All are critical.
    fn extensions(&self) -> Vec<u8> {
        let limit =
            self.values("pathlen").next().map(|limit| yasna::encode_der(&limit.parse::<u32>().unwrap()));
        let subtrees = [("permit", 0xa0), ("exclude", 0xa1)]
            .map(|(key, tag)| {
                self.list(key, tag, |name| sequence(&[&general_name(name)])).unwrap_or_default()
            })
            .concat();
        let purpose = |name: &str| match name {
            "server" => oid("1.3.6.1.5.5.7.3.1"),
            "client" => oid("1.3.6.1.5.5.7.3.2"),
            "mail" => oid("1.3.6.1.5.5.7.3.4"),
            "any" => oid("2.5.29.37.0"),
            _ => panic!("{name}"),
        };
        let policies = |value| self.has("policies").then_some(value);
        let all = [
            ("2.5.29.19", self.has("ca").then(|| sequence(&[TRUE, &limit.unwrap_or_default()]))),
            ("2.5.29.19", self.has("noca").then(|| sequence(&[]))),
            ("2.5.29.15", self.flags("ku", "sign commit encipher data agree certs crls")),
            ("2.16.840.1.113730.1.1", self.flags("ns", "client server mail code - ca mailca")),
            ("2.5.29.37", self.list("eku", SEQUENCE, purpose)),
            ("2.5.29.17", self.list("san", SEQUENCE, general_name)),
            ("2.5.29.30", (!subtrees.is_empty()).then(|| sequence(&[&subtrees]))),
            ("2.5.29.32", policies(sequence(&[&sequence(&[&oid("1.2.3")])]))),
            ("2.5.29.33", policies(sequence(&[&sequence(&[&oid("1.2.3"), &oid("1.2.4")])]))),
            ("2.5.29.36", policies(sequence(&[&encode(0x80, &[0])]))),
            ("2.5.29.54", policies(encode(0x02, &[0]))),
            ("1.2.3.4", self.has("unknown").then(|| sequence(&[]))),
        ];
        all.into_iter()
            .filter_map(|(id, value)| Some(sequence(&[&oid(id), TRUE, &encode(OCTET_STRING, &value?)])))
            .flatten()
            .collect()
    }

    fn certificate(&self, position: u8, issuer: &[u8], subject: &[u8]) -> CertificateDer<'static> {
        let key = |position| Ed25519KeyPair::from_seed_unchecked(&[position; 32]).unwrap();
        let signer = position.saturating_sub(1);
        let start = if self.has("future") {
            "2990"
        } else if self.has("ancient") {
            "0001"
        } else {
            "2000"
        };
        let end = if self.has("expired") { "2001" } else { "2999" };
        let [start, end] = [start, end].map(|year| encode(0x18, format!("{year}0101000000Z").as_bytes()));
        let public = sequence(&[ED25519, &bits(key(position).public_key().as_ref())]);
        let fields =
            [&encode(0x02, &[position + 1]), ED25519, issuer, &sequence(&[&start, &end]), subject, &public]
                .concat();
        // OpenSSL tells a self-issued certificate from a self-signed one by these key identifiers.
        let [own, authority] = [
            ("2.5.29.14", encode(OCTET_STRING, &[position])),
            ("2.5.29.35", sequence(&[&encode(0x80, &[signer])])),
        ]
        .map(|(id, value)| sequence(&[&oid(id), &encode(OCTET_STRING, &value)]));
        let other = Vec::from_iter(self.values("extension").flat_map(|id| sequence(&[&oid(id), b"\x04\0"])));
        let extensions = encode(EXTENSIONS, &sequence(&[&own, &authority, &other, &self.extensions()]));
        let fields = if self.has("ids") {
            [fields, encode(0x81, b"\0i"), encode(0x82, b"\0s")].concat()
        } else {
            fields
        };
        let body =
            if self.has("v1") { sequence(&[&fields]) } else { sequence(&[VERSION_3, &fields, &extensions]) };
        let signature = key(if self.has("forged") { u8::MAX } else { signer }).sign(&body);
        sequence(&[&body, ED25519, &bits(signature.as_ref())]).into()
    }
}

pub(super) fn chain(description: &str) -> Chain {
    let mut chain = Chain { trusted: Vec::new(), presented: Vec::new() };
    let mut issuer: Option<Vec<u8>> = None;
    for (position, words) in (0..).zip(description.split('>').map(Words)) {
        let name = Vec::from_iter(words.values("name").chain([&*format!("CN:n{position}")])).join("/");
        let subject = issuer.clone().filter(|_| words.has("rekeyed")).unwrap_or_else(|| directory(&name));
        let der = words.certificate(position, issuer.as_ref().unwrap_or(&subject), &subject);
        if position == 0 || words.has("trusted") {
            chain.trusted.push(der.clone());
        }
        if !words.has("omitted") {
            chain.presented.insert(0, der);
        }
        issuer = Some(subject);
    }
    chain
}

const BASES: &str = "dns:a.test dns:.a.test dns:B.test ip:10.0.0.0/255.0.0.0 uri:a.test uri:.a.test mail:a.test mail:.a.test \
    mail:me@a.test dir:O:Our_Shop dir:o:other upn:a.test";
const NAMES: &str = "dns:a.test dns:x.A.test dns:xa.test dns:b.test ip:10.1.2.3 ip:127.0.0.1 uri:spiffe://a.test/app \
    uri:https://x.a.test:1/ uri:spiffe://xa.test uri:urn:a.test mail:me@A.test mail:Me@a.test mail:me@x.a.test \
    dir:O:Other dir:O:Our_Shop/CN:x upn:me@a.test";
const SUBJECTS: &str = "O:Our_Shop O:Our_Shop o:_our__SHOP O:Our_Shops O:Other CN:a.test CN:x.a.test CN:xa.test \
    O:Our_Shop/mail:me@a.test mail:me@b.test";

pub(super) fn random_description(seed: u32) -> String {
    let mut draws = 0;
    let mut below = |limit: usize| {
        draws += 1;
        let hash = digest(&SHA256, format!("{seed} {draws}").as_bytes());
        usize::from(u16::from_be_bytes(*hash.as_ref().first_chunk().unwrap())) % limit
    };
    let last = [0, 1, 1, 1, 2, 2, 2, 3, 4][below(9)];
    // Once OpenSSL has reached the CA file, it takes no more issuers from the peer.
    let trusted = below(6).saturating_sub(3);
    let certificates = (0..=last).map(|position| {
        let mut words = Vec::new();
        let mut add = |percent, key: &str, choices: &str| {
            let choices = Vec::from_iter(choices.split(' '));
            (below(100) < percent)
                .then(|| words.push(format!("{key}{}", choices[below(choices.len())])))
                .is_some()
        };
        if position == last {
            add(80, "", "noca noca noca ca");
            add(35, "ku=", "sign sign sign,certs encipher agree crls certs");
        } else {
            if !add(if position == 0 { 75 } else { 95 }, "", "ca") {
                add(30, "", "noca");
            }
            add(50, "ku=", "certs certs certs,crls certs,crls sign,certs sign,certs sign");
            add(25, "pathlen=", "0 1 2 300");
            add(if position <= trusted { 50 } else { 2 }, "", "omitted");
            add(if position <= trusted { 100 } else { 0 }, "", "trusted");
        }
        for _ in 0..2 {
            add(25, "permit=", BASES);
            add(15, "exclude=", BASES);
            add(if position == last { 65 } else { 10 }, "san=", NAMES);
        }
        add(70, "name=", SUBJECTS);
        add(15, "eku=", "client server client,server client,server client,server,mail mail any");
        add(6, "ns=", "client server client,server ca mailca");
        add(15, "", "policies policies ancient ancient expired future unknown");
        add(if position > trusted { 2 } else { 0 }, "", "forged");
        // Version 1 lacks the key identifiers that a rekeyed CA needs.
        if seed.is_multiple_of(2) {
            add(10, "", "v1");
        } else if position < last {
            add(20, "", "rekeyed");
        }
        words.join(" ")
    });
    Vec::from_iter(certificates).join(" > ")
}
