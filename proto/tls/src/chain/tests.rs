//! Chains with known verdicts, and a comparison with `openssl verify`.

mod generate;

use std::fs;
use std::process::Command;

use rustls::pki_types::{CertificateDer, UnixTime};

use self::generate::{Chain, chain, pem, random_description};
use super::Purpose;
use crate::rewrite::{Rewritten, Role};
use crate::{Certificate, Pem, Roots, unusable_authorities};

// Whether a chain is accepted from a client, and from a server.
const BOTH: [bool; 2] = [true, true];
const CLIENT: [bool; 2] = [true, false];
const SERVER: [bool; 2] = [false, true];
const NEITHER: [bool; 2] = [false, false];

const CASES: &[(&str, [bool; 2])] = &[
    // Who may sign
    ("ca > ca > noca", BOTH),
    ("v1 > v1", BOTH),
    ("ku=certs > ca", BOTH),
    ("noca > noca", NEITHER),
    ("noca ku=certs > noca", NEITHER),
    ("san=dns:a.test > noca", NEITHER),
    ("ca ku=sign > noca", NEITHER),
    ("ca > ca ku=sign > noca", NEITHER),
    ("ca > ku=certs > noca", NEITHER),
    ("ca > v1 > noca", NEITHER),
    ("ca > v1 trusted > noca", NEITHER),
    ("ca > noca trusted > noca", NEITHER),
    ("ca > ca forged policies > noca", NEITHER),
    ("ca > v1 forged", NEITHER),
    // Unique identifiers
    ("ca ids > ca ids > noca ids", BOTH),
    ("ca > noca ids forged", NEITHER),
    // Pinned certificates
    ("noca ku=sign", BOTH),
    ("v1", BOTH),
    ("ca permit=dns:a.test san=dns:b.test", BOTH),
    ("noca expired", NEITHER),
    ("noca eku=client", CLIENT),
    ("noca > noca rekeyed", NEITHER),
    // Validity
    ("ca expired > noca", NEITHER),
    ("ca future > noca", NEITHER),
    ("ca ancient > noca", BOTH),
    ("ca expired > ca trusted > noca", NEITHER),
    ("ca > ca trusted omitted > noca", BOTH),
    // Path length
    ("ca pathlen=0 > ca", BOTH),
    ("ca pathlen=0 > ca > noca", NEITHER),
    ("ca pathlen=0 > ca trusted > noca", NEITHER),
    ("ca pathlen=1 > ca pathlen=0 > ca rekeyed > noca", BOTH),
    ("ca > ca pathlen=0 > ca > noca", NEITHER),
    // Usage and critical extensions
    ("ca > ku=crls", NEITHER),
    ("ca > ku=encipher", SERVER),
    ("ca > ns=server", SERVER),
    ("ca eku=mail > noca", NEITHER),
    ("ca eku=client > noca", CLIENT),
    ("ca > ca eku=server > noca", SERVER),
    ("ca policies > ca policies > policies", BOTH),
    ("ca unknown > noca", NEITHER),
    ("ca > ca unknown > noca", NEITHER),
    // Name constraints
    ("ca permit=uri:a.test > san=uri:spiffe://a.test/app", BOTH),
    ("ca > ca permit=uri:a.test > san=uri:spiffe://x.a.test/a.test", NEITHER),
    ("ca exclude=uri:a.test > san=uri:urn:x", NEITHER),
    ("ca permit=dir:O:Our_Shop > name=o:our__shop", BOTH),
    ("ca permit=dir:O:Our_Shop > ca > name=O:Our_Shop", NEITHER),
    ("ca > ca exclude=dir:O:Other > name=o:OTHER", NEITHER),
    ("ca permit=mail:.a.test > san=mail:me@x.a.test", BOTH),
    ("ca permit=mail:a.test > name=mail:me@b.test", NEITHER),
    ("ca permit=mail:a.test > san=utf8mail:mé@a.test", BOTH),
    ("ca permit=mail:a.test > san=utf8mail:mé@b.test", NEITHER),
    ("ca permit=dns:a.test,uri:a.test > san=dns:b.test", NEITHER),
    ("ca permit=dns:a.test > name=CN:xa.test", NEITHER),
    ("ca permit=dns:a.test > name=CN:b.test san=dns:x.a.test", BOTH),
    ("ca exclude=ip:10.0.0.0/255.0.0.0 > ca trusted > san=ip:10.1.2.3", NEITHER),
];

impl Chain {
    fn verdict(&self) -> [bool; 2] {
        let roots = Roots::new(&[Pem::new("ca", pem(&self.trusted))]).unwrap();
        let (leaf, intermediates) = self.presented.split_first().unwrap();
        [Purpose::Client, Purpose::Server]
            .map(|purpose| roots.store.verify(leaf, intermediates, UnixTime::now(), purpose).is_ok())
    }

    fn verdict_of_openssl(&self) -> [bool; 2] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("ca"), pem(&self.trusted)).unwrap();
        fs::write(directory.path().join("chain"), pem(&self.presented)).unwrap();
        ["sslclient", "sslserver"].map(|purpose| {
            let arguments = ["verify", "-purpose", purpose, "-trusted", "ca", "-untrusted", "chain", "chain"];
            let output = Command::new("openssl")
                .current_dir(&directory)
                .args(arguments)
                .output()
                .expect("openssl is on the path");
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() || errors.contains("verification failed"), "{errors}");
            output.status.success()
        })
    }
}

#[test]
fn chains_have_their_known_verdicts() {
    for &(description, expected) in CASES {
        assert_eq!(chain(description).verdict(), expected, "{description}");
    }
}

/// `NUTHATCH_CHAINS` sets the number of random chains.
#[test]
#[ignore = "needs OpenSSL 3"]
fn openssl_agrees_on_known_and_random_chains() {
    let count = std::env::var("NUTHATCH_CHAINS").map_or(1000, |count| count.parse().unwrap());
    let mut accepted = 0;
    let mut differences = Vec::new();
    for description in CASES.iter().map(|case| case.0.to_owned()).chain((0..count).map(random_description)) {
        let chain = chain(&description);
        let expected = chain.verdict_of_openssl();
        accepted += u32::from(expected != NEITHER);
        if chain.verdict() != expected {
            differences.push(format!("OpenSSL says {expected:?}: {description}"));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
    assert!((count / 4..count * 3 / 4).contains(&accepted), "{accepted} of {count} are valid");
}

#[test]
fn a_handshake_names_all_authorities_or_none() {
    for (count, named) in [(10, 10), (1000, 0)] {
        let trusted =
            (0..count).flat_map(|number| chain(&format!("noca name=O:worker-{number}.example.test")).trusted);
        let roots = Roots::new(&[Pem::new("ca", pem(&Vec::from_iter(trusted)))]).unwrap();
        assert_eq!(roots.subjects.len(), named);
    }
}

#[test]
fn a_renewed_ca_works_beside_its_expired_certificate() {
    let mut renewed = chain("ca > noca");
    renewed.trusted.extend(chain("ca expired").trusted);
    assert_eq!(renewed.verdict(), BOTH);
    renewed.trusted.reverse();
    assert_eq!(renewed.verdict(), BOTH);
}

#[test]
fn an_intermediate_without_its_root_is_an_anchor() {
    for (middle, expected) in [("ca", BOTH), ("ca expired", NEITHER), ("noca", NEITHER), ("v1", NEITHER)] {
        let mut chain = chain(&format!("ca > {middle} trusted > noca"));
        chain.trusted.remove(0);
        assert_eq!(chain.verdict(), expected, "{middle}");
    }
}

#[test]
fn a_pinned_key_cannot_give_itself_other_names() {
    let presented = chain("noca san=uri:spiffe://a.test/admin").presented;
    assert_eq!(Chain { presented, ..chain("noca") }.verdict(), NEITHER);
}

#[test]
fn a_copy_without_limits_cannot_borrow_the_signature_of_its_original() {
    for (description, index, role) in [
        ("ca > ca permit=uri:a.test > san=uri:spiffe://b.test", 1, Role::Issuer),
        ("ca > ca pathlen=0 > ca > noca", 2, Role::Issuer),
        ("ca > ns=mail", 0, Role::Leaf),
    ] {
        for position in [index, index + 1] {
            let mut chain = chain(description);
            let copy = Rewritten::new(&chain.presented[index], role).unwrap().der;
            chain.presented.insert(position, copy);
            assert_eq!(chain.verdict(), NEITHER, "{description}");
        }
    }
}

#[test]
fn comparisons_of_names_are_limited() {
    for (count, expected) in [(400, BOTH), (600, NEITHER)] {
        let description = format!("ca{} >{}", " permit=mail:a".repeat(count), " san=mail:a@a".repeat(count));
        assert_eq!(chain(&description).verdict(), expected);
    }
}

#[test]
fn uris_are_read_from_every_accepted_certificate() {
    let chain = chain("ca > policies san=uri:spiffe://a.test/app");
    assert_eq!(Certificate::parse(&chain.presented[0]).unwrap().uris, ["spiffe://a.test/app"]);
}

/// The reasons for our own parser: x509-cert refuses the first two, and x509-parser misses the common name of the third.
#[test]
fn certificates_that_other_parsers_fail_on_are_accepted_and_read() {
    for leaf in ["ancient", "extension=2.999.1", "name=-"] {
        let chain = chain(&format!("ca > {leaf}"));
        assert_eq!(chain.verdict(), BOTH, "{leaf}");
        assert_eq!(Certificate::parse(&chain.presented[0]).unwrap().common_name.as_deref(), Some("n1"));
    }
}

#[test]
fn damaged_certificates_keep_the_invariants_of_the_parsers() {
    for der in (0..8).flat_map(|seed| chain(&random_description(seed)).presented) {
        for at in 0..der.len() {
            let mut damaged = der.to_vec();
            for byte in [0, 0x1e, 0x84, der[at] ^ 1] {
                damaged[at] = byte;
                crate::check_handshake_parsers(&damaged);
            }
        }
    }
}

#[test]
fn every_unusable_ca_is_named() {
    let descriptions = [
        "ca",
        "v1",
        "ca eku=server",
        "ca expired",
        "ca future",
        "noca",
        "ca ku=sign",
        "ca eku=mail",
        "ca unknown",
    ];
    let all: Vec<CertificateDer<'_>> = descriptions.into_iter().flat_map(|one| chain(one).trusted).collect();
    let problems = unusable_authorities(&Pem::new("ca.crt", pem(&all)));
    let causes = ["has expired", "not valid yet", "CA:TRUE", "keyCertSign", "extendedKeyUsage", "critical"];
    assert_eq!(problems.len(), causes.len(), "{problems:?}");
    for (problem, cause) in problems.iter().zip(causes) {
        assert!(problem.starts_with("ca.crt: the CA 'n0' ") && problem.contains(cause), "{problem}");
    }
}

#[test]
fn a_ca_without_one_common_name_is_named_by_its_subject() {
    let file = Pem::new("ca.crt", pem(&chain("ca expired name=O:Shop/CN:old").trusted));
    assert_eq!(unusable_authorities(&file), ["ca.crt: the CA 'Shop, old, n0' has expired"]);
}
