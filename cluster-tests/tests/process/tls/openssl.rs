//! The certificates, keys and server names that OpenSSL produces, with OpenSSL as the client.

use std::fs::{self, File};
use std::process::Command;

use nuthatch_harness::{Kind, Server};
use nuthatch_tls::authority::Issued;
use tempfile::{TempDir, tempdir};

use super::{CLUSTER, HTTP2, answers, configure, connector, socket, start, tls_port};
use crate::SERVER;

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P384: &str = "ec -pkeyopt ec_paramgen_curve:P-384";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";
const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";
const CA: &str = "-addext basicConstraints=critical,CA:true";
const LEAF: &str = "-addext subjectAltName=DNS:localhost";

/// A directory of `NAME.crt` and `NAME.key`.
struct Pki(TempDir);

impl Pki {
    /// With the self-signed certificate `ca`.
    fn new(key: &str, options: &str) -> Self {
        let pki = Self(tempdir().expect("a directory"));
        pki.write("config", "[req]\ndistinguished_name = name\n[name]\n");
        pki.write("input", "PING\r\nQUIT\r\n");
        pki.request("ca", key, &format!("-x509 {CA} {options}"));
        pki
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).expect("the file is written");
    }

    fn run(&self, line: &str) -> (bool, String) {
        let input = File::open(self.0.path().join("input")).expect("the input exists");
        let output =
            Command::new("openssl").current_dir(&self.0).args(line.split_whitespace()).stdin(input).output();
        let output = output.expect("openssl is on the path");
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    fn request(&self, name: &str, key: &str, options: &str) {
        let files = format!("-keyout {name}.key -out {name}.crt");
        let (ok, output) =
            self.run(&format!("req -config config -nodes -subj /CN={name} -newkey {key} {files} {options}"));
        assert!(ok, "{output}");
    }

    fn issue(&self, name: &str, issuer: &str, key: &str, options: &str) -> Issued {
        self.request(name, key, &format!("-x509 -CA {issuer}.crt -CAkey {issuer}.key {options}"));
        self.read(name)
    }

    fn issue_v1(&self, name: &str, issuer: &str) -> Issued {
        // The default before OpenSSL 3.2.
        let issued = self.issue(
            name,
            issuer,
            P256,
            if self.run("req -help").1.contains("-x509v1") { "-x509v1" } else { "" },
        );
        assert!(self.run(&format!("x509 -text -in {name}.crt")).1.contains("Version: 1"));
        issued
    }

    fn read(&self, name: &str) -> Issued {
        let read = |name: &str| fs::read_to_string(self.0.path().join(name)).expect("the file exists");
        Issued {
            ca: read("ca.crt"),
            certificate: read(&format!("{name}.crt")),
            key: read(&format!("{name}.key")),
        }
    }

    fn is_served(&self, server: &Server, name: &str, options: &str) -> bool {
        let (port, files) = (tls_port(server), format!("-cert {name}.crt -key {name}.key"));
        self.run(&format!("s_client -quiet -connect 127.0.0.1:{port} {files} {options}")).1.contains("+PONG")
    }

    /// Uses one certificate on both sides, with OpenSSL and with Nuthatch as the client.
    fn check(&self, name: &str) -> Server {
        let issued = self.read(name);
        let server = start(Kind::Standalone, &issued, CLUSTER);
        for version in ["-tls1_2", "-tls1_3"] {
            assert!(
                self.is_served(&server, name, version),
                "{version} {}{}",
                issued.certificate,
                server.log()
            );
        }
        let client = connector(&issued, Some(&issued));
        let wrap = |client: nuthatch_tls::Connector, host| {
            client.wrap(host, socket(tls_port(&server))).expect("a name")
        };
        assert!(!answers(wrap(client.clone(), "other.example"), b"PING\r\n"));
        assert!(answers(wrap(client.any_server_name(), "redis.1"), b"PING\r\n"));
        assert!(!server.log().contains("problem"), "{}", server.log());
        server
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn common_keys_and_signatures_are_accepted_and_verified() {
    for (ca_key, signature, key) in [
        (P256, "-sha512", "ed25519"),
        (P384, "-sha512", P384),
        (P521, "-sha256", P256),
        (P521, "-sha384", P256),
        (P521, "-sha512", P521),
        ("rsa:2048", PSS, "rsa:2048"),
        ("rsa-pss", PSS, P256),
    ] {
        let [pki, impostor] = [(); 2].map(|()| Pki::new(ca_key, signature));
        for pki in [&pki, &impostor] {
            pki.issue("node", "ca", key, &format!("{LEAF} {signature}"));
        }
        assert!(!impostor.is_served(&pki.check("node"), "node", ""), "{ca_key} {signature}");
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn version_1_and_ca_certificates_are_leaves_under_the_usual_checks() {
    let [pki, impostor] = [(); 2].map(|()| Pki::new(P256, ""));
    pki.issue_v1("old", "ca");
    impostor.issue_v1("old", "ca");
    pki.check("old");
    let server = pki.check("ca");
    pki.issue("middle", "ca", P256, CA);
    pki.issue_v1("below", "middle");
    assert!(pki.is_served(&server, "below", "-cert_chain middle.crt"));
    pki.issue("pss", "ca", "rsa-pss", LEAF);
    assert!(pki.is_served(&server, "pss", ""));

    pki.issue_v1("forged", "old");
    pki.issue("signer", "ca", P256, &format!("{CA} -addext keyUsage=keyCertSign"));
    pki.issue("server", "ca", P256, &format!("{CA} -addext extendedKeyUsage=serverAuth"));
    pki.request("expired", P256, "-new");
    assert!(pki.run("x509 -req -in expired.crt -CA ca.crt -CAkey ca.key -days -1 -out reissued.crt").0);
    fs::rename(pki.0.path().join("reissued.crt"), pki.0.path().join("expired.crt")).unwrap();
    for name in ["below", "forged", "signer", "server", "expired"] {
        assert!(!pki.is_served(&server, name, "-cert_chain old.crt"), "{name}");
    }
    assert!(!impostor.is_served(&server, "old", "") && !impostor.is_served(&server, "ca", ""));
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn any_server_name_is_accepted() {
    let [pki, impostor] = [(); 2].map(|()| Pki::new(P256, ""));
    let server = start(Kind::Standalone, &pki.issue("node", "ca", P256, LEAF), "");
    // The last makes the server ask for a second ClientHello.
    for mode in ["-tls1_2", "-tls1_3", "-groups X448:P-256"] {
        for name in ["127.0.0.1", "my_cache.", "cache:6379", "[::1]", "redis.1", "*.example"] {
            assert!(
                pki.is_served(&server, "node", &format!("{mode} -servername {name}")),
                "{mode} {name}: {}",
                server.log()
            );
        }
        assert!(!impostor.is_served(&server, "ca", &format!("{mode} -servername cache:6379")));
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn what_cannot_work_is_named_at_startup() {
    for (ca_key, key, options, message) in [
        ("ed448", P256, "", "the CA 'ca' uses an unsupported key"),
        (P256, P256, "-sha224", "the chain uses an unsupported key or signature"),
        (P256, P256, "-addext extendedKeyUsage=serverAuth", "lacks clientAuth"),
        (P256, "ed448", "", "the key must be"),
    ] {
        let mut server = Server::stopped(Kind::Standalone, SERVER, &[]);
        configure(&mut server, &Pki::new(ca_key, "").issue("node", "ca", key, options), CLUSTER);
        let output = server.try_restart().map_or_else(|error| error.to_string(), |()| server.log());
        assert!(output.contains(message), "{output}");
    }
}

#[test]
#[ignore = "needs OpenSSL 3"]
fn a_pinned_certificate_is_no_ca_in_either_direction() {
    let pki = Pki::new(P256, "");
    pki.request("ca", P256, &format!("-x509 {LEAF} -addext basicConstraints=critical,CA:false"));
    let pinned = pki.read("ca");
    let signed = pki.issue("admin", "ca", P256, LEAF);
    let node = start(Kind::Node, &pinned, CLUSTER);
    for (port, request) in [(tls_port(&node), &b"PING\r\n"[..]), (node.port + 10_000, HTTP2)] {
        let is_admitted = |issued| {
            answers(connector(&pinned, Some(issued)).wrap("localhost", socket(port)).unwrap(), request)
        };
        assert_eq!([&pinned, &signed].map(is_admitted), [true, false]);
    }
    let stranger = start(Kind::Node, &signed, CLUSTER);
    node.refuses(&format!("CLUSTER MEET 127.0.0.1 {}", stranger.port), "an issuer lacks CA:TRUE");
}
