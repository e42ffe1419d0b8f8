//! TLS for clients, between nodes and to other servers.

mod openssl;

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};
use std::{fs, thread};

use nuthatch_client::Client;
use nuthatch_harness::{Connection, Kind, Server, TIMEOUT, eventually, free_port};
use nuthatch_tls::authority::{Authority, Issued, server_options};
use nuthatch_tls::{Connector, Identity, Pem, Roots};

use crate::client::deployment::patient;
use crate::sentinel::primary_port;
use crate::subcommands::nuthatch;
use crate::{SERVER, form, join};

const CLUSTER: &str = "--tls-cluster yes";

/// An HTTP/2 preface with empty settings, which the cluster port answers.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

pub(crate) fn certificates() -> Issued {
    Authority::generate().expect("the TLS setup works").issue("node").expect("the TLS setup works")
}

fn expired(authority: &Authority) -> Issued {
    authority
        .issue_until("expired", SystemTime::now() - Duration::from_secs(60))
        .expect("the TLS setup works")
}

/// Gives the server a TLS port beside its plaintext one, and returns that port.
pub(crate) fn configure(server: &mut Server, issued: &Issued, options: &str) -> u16 {
    issued.write(server.dir()).expect("the TLS setup works");
    let (port, files) = (free_port(), server_options(server.dir()));
    let line = format!("--tls-port {port} --cluster-port {} {options}", server.port + 10_000);
    server.set_options(&files.iter().map(String::as_str).chain(line.split_whitespace()).collect::<Vec<_>>());
    port
}

fn start(kind: Kind, issued: &Issued, options: &str) -> Server {
    let mut server = Server::stopped(kind, SERVER, &[]);
    configure(&mut server, issued, options);
    server.restart();
    server
}

fn tls_port(server: &Server) -> u16 {
    server.info("tls_port").parse().expect("the TLS setup works")
}

fn identity(issued: &Issued) -> Identity {
    Identity::new(&Pem::new("certificate", &*issued.certificate), &Pem::new("key", &*issued.key))
        .expect("the TLS setup works")
}

pub(crate) fn connector(trusted: &Issued, presented: Option<&Issued>) -> Connector {
    let roots = Roots::new(&[Pem::new("ca", &*trusted.ca)]).expect("the TLS setup works");
    Connector::new(&roots, presented.map(identity).as_ref()).expect("the TLS setup works")
}

fn socket(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the TLS setup works");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the TLS setup works");
    socket.set_nodelay(true).expect("the TLS setup works");
    socket
}

pub(crate) fn connect(port: u16, issued: &Issued) -> Connection<impl Read + Write + use<>> {
    Connection::new(
        connector(issued, Some(issued)).wrap("localhost", socket(port)).expect("the TLS setup works"),
    )
}

fn answers(mut stream: impl Read + Write, request: &[u8]) -> bool {
    stream.write_all(request).and_then(|()| stream.read_exact(&mut [0])).is_ok()
}

#[test]
fn both_ports_refuse_expired_foreign_and_missing_certificates() {
    simulate!();
    let authority = Authority::generate().unwrap();
    let (good, expired, foreign) = (authority.issue("node").unwrap(), expired(&authority), certificates());
    let node = start(Kind::Node, &good, CLUSTER);
    let (clients, peers) = ((tls_port(&node), &b"PING\r\n"[..]), (node.port + 10_000, HTTP2));
    let admitted = |(port, request): (u16, &[u8])| {
        assert!(!answers(socket(port), request), "plaintext on port {port}");
        [Some(&good), Some(&expired), Some(&foreign), None].map(|presented| {
            answers(connector(&good, presented).wrap("localhost", socket(port)).unwrap(), request)
        })
    };
    assert_eq!([clients, peers].map(admitted), [[true, false, false, false]; 2]);
    eventually("the failures are counted", || node.info("tls_failed_handshakes") == "8");

    for (mode, expected) in [("optional", [true, false, false, true]), ("no", [true; 4])] {
        node.ok(&format!("CONFIG SET tls-auth-clients {mode}"));
        assert_eq!([clients, peers].map(admitted), [expected, [true, false, false, false]], "{mode}");
    }

    // This one would accept the node, but the node does not trust it.
    let stranger = start(Kind::Node, &Issued { ca: good.ca.clone(), ..foreign }, CLUSTER);
    node.refuses(&format!("CLUSTER MEET 127.0.0.1 {}", stranger.port), "invalid peer certificate");
}

#[test]
fn the_log_and_config_check_name_each_unusable_ca() {
    simulate!();
    let authority = Authority::generate().unwrap();
    let good = authority.issue("node").unwrap();
    let ca = [&*good.ca, &good.certificate, &expired(&authority).certificate].concat();
    let server = start(Kind::Standalone, &Issued { ca, ..good }, "");
    let files = server_options(server.dir()).join(" ");
    let (status, report) =
        nuthatch(&format!("config check /dev/null -- --tls-port {} {files}", tls_port(&server)));
    assert_eq!(status, 0, "{report}");
    for problem in ["ca.crt: the CA 'node' cannot sign", "ca.crt: the CA 'expired' has expired"] {
        assert!(report.contains(problem), "{report}");
        eventually("the log names the CA", || server.log().contains(problem));
    }
}

#[test]
fn a_new_ca_and_certificate_drop_no_connection() {
    simulate!();
    let (old, new) = (certificates(), certificates());
    let new = Issued { ca: format!("{}{}", old.ca, new.ca), ..new };
    let nodes = form([(); 2].map(|()| start(Kind::Node, &old, CLUSTER)), 1, 1);
    let syncs = || (nodes[0].info("sync_full"), nodes[0].info("sync_partial_ok"));
    let (before, mut client, mut count) = (syncs(), connect(tls_port(&nodes[0]), &old), 0);
    let mut write = || {
        count += 1;
        assert_eq!(client.say("INCR counter"), format!(":{count}"));
        assert_eq!(client.say("WAIT 1 0"), ":1");
    };
    let serial = identity(&new).certificate().serial.clone();
    thread::scope(|scope| {
        let rotation = scope.spawn(|| {
            nodes.iter().for_each(|node| new.write(node.dir()).unwrap());
            eventually("both reload", || {
                nodes.iter().all(|node| node.info("tls_server_cert_serial") == serial)
            });
        });
        while !rotation.is_finished() {
            write();
        }
    });
    write();
    assert_eq!(syncs(), before);
    assert_eq!(connect(tls_port(&nodes[0]), &new).say("PING"), "+PONG");
    start(Kind::Node, &new, CLUSTER).meet(&nodes[0]);
}

#[test]
fn a_bad_pair_keeps_the_last_good_one() {
    simulate!();
    let authority = Authority::generate().unwrap();
    let good = authority.issue("node").unwrap();
    let mut server = start(Kind::Standalone, &good, "");
    let days = server.number("tls_server_cert_expires_in_seconds").div_ceil(86_400);
    assert_eq!(days, 365);

    fs::write(server.dir().join("tls.key"), certificates().key).unwrap();
    eventually("the log names the file", || server.log().contains("tls.key: the key does not match"));
    assert_eq!(server.info("tls_last_reload_status"), "err");
    server.refuses("CONFIG SET tls-key-file absent", "cannot read");
    assert_eq!(connect(tls_port(&server), &good).say("PING"), "+PONG");

    expired(&authority).write(server.dir()).unwrap();
    assert!(server.try_restart().unwrap_err().to_string().contains("tls.crt: the certificate has expired"));
}

#[tokio::test]
async fn clients_are_sent_to_ports_of_their_own_kind() {
    simulate!();
    let issued = certificates();
    let [owner, other] = join([(); 2].map(|()| start(Kind::Node, &issued, CLUSTER)));
    let (port, mut secure) = (tls_port(&owner), connect(tls_port(&other), &issued));
    let moved = |port| format!("-MOVED 15495 127.0.0.1:{port}");
    eventually("the TLS port is published", || secure.say("GET a") == moved(port));
    for line in ["BLPOP a 0", "SSUBSCRIBE a", "EVAL return 1 a", "WATCH a"] {
        assert_eq!((secure.say(line), other.connect().say(line)), (moved(port), moved(owner.port)), "{line}");
    }
    assert!(secure.ask("CLUSTER NODES").unwrap().as_text().unwrap().contains(&format!(":{port}@")));
    assert!(other.run("CLUSTER NODES").contains(&format!(":{}@", owner.port)));
    assert!(other.run("CLUSTER SHARDS").contains(&format!("Integer({port})")));

    let tls = connector(&issued, Some(&issued));
    let builder = patient(Client::builder([format!("127.0.0.1:{}", tls_port(&other))]));
    let client = builder.clone().tls(tls.clone()).connect().await.unwrap();
    let value = "v".repeat(6 << 20);
    client.set("a", &value).await.unwrap();
    assert!(client.get("a").await.unwrap().unwrap() == value);
    let misnamed = builder.direct().tls(tls.server_name("other.example")).connect().await;
    assert!(misnamed.is_err_and(|error| error.to_string().contains("other.example")));
}

#[test]
fn replies_that_exceed_the_socket_buffers_arrive_whole() -> io::Result<()> {
    simulate!();
    let issued = certificates();
    let server = start(Kind::Standalone, &issued, "");
    let (mut client, value) = (connect(tls_port(&server), &issued), "v".repeat(20_000));
    let replies = client.ask_all(&vec![vec!["ECHO", value.as_str()]; 600])?;
    assert!(replies.iter().all(|reply| reply.as_text() == Some(value.as_str())));
    // Stored strings of this size are attached to their replies.
    client.run_words(&["SET", "k", value.as_str()]);
    let replies = client.ask_all(&vec![vec!["GET", "k"]; 600])?;
    assert!(replies.iter().all(|reply| reply.as_text() == Some(value.as_str())));
    assert_eq!(client.say("QUIT"), "+OK");
    assert_eq!(client.read(&mut [0])?, 0, "the close is announced");
    Ok(())
}

#[test]
fn replicaof_and_migrate_use_tls() {
    simulate!();
    let issued = certificates();
    let options = "--tls-replication yes --tls-cluster yes --tls-verify-hostname yes --tls-protocols TLSv1.2";
    let [source, primary, replica] = [(); 3].map(|()| start(Kind::Standalone, &issued, options));
    primary.ok("SET early 1");
    replica.ok(&format!("REPLICAOF 127.0.0.1 {}", tls_port(&primary)));
    eventually("the link is up", || replica.is_linked());
    source.ok("SET late 2");
    source.ok(&format!("MIGRATE 127.0.0.1 {} late 0 60000", tls_port(&primary)));
    replica.await_reply("EXISTS early late", "2");
}

#[test]
fn a_tls_only_server_has_limits_and_no_plaintext_port() {
    simulate!();
    let (issued, mut server) = (certificates(), Server::stopped(Kind::Standalone, SERVER, &[]));
    let port = configure(&mut server, &issued, "--port 0");
    server.spawn().unwrap();
    eventually("it is ready", || server.log().contains("Ready to accept"));
    let mut client = connect(port, &issued);
    assert_eq!(client.ask("CONFIG GET port").unwrap().as_elements().unwrap()[1].as_text(), Some("0"));

    assert_eq!(client.say("CONFIG SET maxclients 1"), "+OK");
    assert_eq!(connect(port, &issued).frame().unwrap().as_error(), Some("ERR max number of clients reached"));

    let port = free_port();
    assert_eq!(
        client.say(&format!("CONFIG SET maxclients 9 tls-handshake-timeout 50 tls-port {port}")),
        "+OK"
    );
    for sent in [&[][..], &[0x16, 3, 1]] {
        assert!(!answers(socket(port), sent));
    }
    eventually("both time out", || {
        format!("{:?}", client.ask("INFO tls")).contains("tls_failed_handshakes:2")
    });
}

#[test]
fn nodes_with_and_without_tls_cluster_work_together_during_a_change() {
    simulate!();
    let issued = certificates();
    let nodes = ["no", "yes"].map(|tls| {
        start(Kind::Node, &issued, &format!("--tls-cluster-allow-plaintext yes --tls-cluster {tls}"))
    });
    let [plain, secure] = join(nodes);
    secure.replicate(&plain);
    assert!(answers(socket(secure.port + 10_000), HTTP2));
    secure.ok("CONFIG SET tls-cluster-allow-plaintext no");
    assert!(!answers(socket(secure.port + 10_000), HTTP2));
}

#[test]
fn options_that_cannot_work_stop_the_start() {
    simulate!();
    let (issued, mut server) = (certificates(), Server::stopped(Kind::Node, SERVER, &[]));
    for (options, expected) in [
        ("--port 0", "option 'tls-cluster'"),
        ("--tls-protocols TLSv1.1", "expected TLSv1.2"),
        ("--tls-client-cert-file tls.crt", "option 'tls-client-key-file'"),
        ("--tls-key-file ca.crt", "ca.crt: it contains no PKCS#1"),
        ("--tls-ca-cert-file tls.key", "tls.key: it contains no PEM certificate"),
    ] {
        configure(&mut server, &issued, options);
        let error = server.try_restart().unwrap_err().to_string();
        assert!(error.contains(expected), "{options}: {error}");
    }
}

#[test]
fn a_certificate_logs_in_the_enabled_user_of_its_name() {
    simulate!();
    let authority = Authority::generate().unwrap();
    let server = start(Kind::Standalone, &authority.issue("node").unwrap(), "");
    server.ok("ACL SETUSER alice on +@all");
    server.ok("ACL SETUSER disabled off +@all");
    let user = |name| {
        let reply = connect(tls_port(&server), &authority.issue(name).unwrap()).ask("ACL WHOAMI").unwrap();
        reply.as_text().unwrap().to_owned()
    };
    assert_eq!(user("alice"), "default");
    server.ok("CONFIG SET tls-auth-clients-user CN");
    assert_eq!(["alice", "disabled", "unknown"].map(user), ["alice", "default", "default"]);

    server.ok("ACL SETUSER bob on +@all");
    server.connect().talk(&[("CONFIG SET user-max-connections \"bob 1\"", "+OK")]);
    let bob = || connect(tls_port(&server), &authority.issue("bob").unwrap());
    let mut first = bob();
    assert_eq!(first.query("ACL WHOAMI"), "bob");
    assert!(bob().line().starts_with("-ERR max number of clients reached for this user"));
}

proptest::proptest! {
    #[test]
    fn damaged_handshake_messages_keep_the_invariants_of_their_parsers(changes: [(usize, u8); 3], len in 0..2000_usize) {
        for seed in [&include_bytes!("../../fuzz/seeds/certificate/hello")[..], include_bytes!("../../fuzz/seeds/certificate/ca")] {
            let mut data = seed.to_vec();
            changes.iter().for_each(|&(at, byte)| data[at % seed.len()] = byte);
            data.truncate(len);
            nuthatch_tls::check_handshake_parsers(&data);
        }
    }
}

#[test]
fn the_sentinel_and_proxy_ports_demand_a_certificate() {
    simulate!();
    let (issued, sentinel, proxy) = (certificates(), free_port(), free_port());
    let _node =
        start(Kind::Node, &issued, &format!("--tls-sentinel-port {sentinel} --tls-proxy-port {proxy}"));
    for port in [sentinel, proxy] {
        assert_eq!(connect(port, &issued).say("CLIENT SETNAME a"), "+OK");
        assert!(!answers(connector(&issued, None).wrap("localhost", socket(port)).unwrap(), b"PING\r\n"));
    }
}

#[test]
fn sentinel_clients_are_given_ports_of_their_own_kind() {
    simulate!();
    let (issued, plain, secure) = (certificates(), free_port(), free_port());
    let mut node = Server::stopped(Kind::Node, SERVER, &[]);
    let options = format!("--cluster-layout single --sentinel-port {plain} --tls-sentinel-port {secure}");
    let port = configure(&mut node, &issued, &options);
    node.restart();
    let mut secure = connect(secure, &issued);
    eventually("the TLS port is named", || primary_port(&mut secure) == Some(port));
    assert_eq!(primary_port(&mut Connection::new(socket(plain))), Some(node.port));
}
