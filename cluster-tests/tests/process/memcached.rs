//! The Memcached port where it meets the rest of the server. Outside suites and the differential test check its protocols.

mod logins;
mod outages;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{env, thread};

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, TIMEOUT, eventually, free_port};
use nuthatch_proto::slot::Slot;
use nuthatch_tls::authority::{Authority, server_options};
use tempfile::TempDir;

use crate::SERVER;
use crate::compression::hex;
use crate::subcommands::{nuthatch, succeed};

/// Keys of the first and of the last third of the slots.
const LOW: &str = "b";
const HIGH: &str = "a";

pub(crate) fn stopped(kind: Kind, options: &str) -> Server {
    let line = format!("--memcached-port {} {options}", free_port());
    Server::stopped(kind, SERVER, &Vec::from_iter(line.split_whitespace()))
}

fn start(kind: Kind, options: &str) -> Server {
    let mut server = stopped(kind, options);
    server.restart();
    server
}

fn cluster(shards: usize, replicas: usize, options: &str) -> Cluster {
    Cluster::start_with(Shape::Sharded { shards, replicas }, |_| stopped(Kind::Node, options))
}

/// A proxy-only node whose only forwarding port is the Memcached port.
fn sidecar(seed: &Server, options: &str) -> Server {
    let node = start(Kind::Node, &format!("--proxy-only yes --join {} {options}", seed.address()));
    node.await_ready();
    node
}

fn socket(server: &Server, option: &str) -> TcpStream {
    let reply = server.connect().run(&format!("CONFIG GET {option}"));
    let port = reply.as_elements().and_then(|pair| pair[1].as_text()?.parse().ok()).expect("a port");
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    socket.set_read_timeout(Some(TIMEOUT)).expect("the socket is open");
    socket.set_nodelay(true).expect("the socket is open");
    socket
}

pub(crate) fn connect(server: &Server) -> Connection {
    Connection::new(socket(server, "memcached-port"))
}

fn slot(key: &str) -> u16 {
    Slot::of_key(key.as_bytes()).number()
}

#[track_caller]
fn set(client: &mut Connection<impl Read + Write>, key: &str, data: &str) -> String {
    client.say(&format!("set {key} 0 0 {}\r\n{data}", data.len()))
}

/// The line of a hit with these meta flags, and its data.
#[track_caller]
fn fetch(client: &mut Connection, key: &str, flags: &str) -> [String; 2] {
    let line = client.say(&format!("mg {key} v {flags}"));
    assert!(line.starts_with("VA "), "{key}: {line}");
    [line, client.line()]
}

#[track_caller]
fn stat(client: &mut Connection, name: &str) -> u64 {
    let mut found = None;
    let mut line = client.say("stats");
    while line != "END" {
        found = found.or(line.strip_prefix(&format!("STAT {name} ")).and_then(|value| value.parse().ok()));
        line = client.line();
    }
    found.expect("the statistic exists")
}

/// Items whose flags, tokens, data and expiry times must last.
struct Items(Vec<(String, [String; 2])>);

impl Items {
    const TTL: u64 = 100_000;

    fn store(server: &Server) -> Self {
        let client = &mut connect(server);
        let mut items = Vec::new();
        for number in 0..40 {
            let key = format!("item{number}");
            let data = hex(number, 2000);
            let request = format!("set {key} {} {} 2000\r\n{data}", u32::MAX - number as u32, Self::TTL);
            assert_eq!(client.say(&request), "STORED");
            let item = fetch(client, &key, "f c");
            items.push((key, item));
        }
        Self(items)
    }

    #[track_caller]
    fn check(&self, server: &Server) {
        let client = &mut connect(server);
        for (key, item) in &self.0 {
            assert_eq!(&fetch(client, key, "f c"), item);
            let ttl = client.say(&format!("mg {key} t"));
            let seconds = ttl.strip_prefix("HD t").and_then(|seconds| seconds.parse().ok());
            assert!(seconds.is_some_and(|left| (Self::TTL - 1000..=Self::TTL + 1).contains(&left)), "{ttl}");
        }
    }
}

#[test]
fn items_last_through_compression_and_restarts() {
    simulate!();
    for persistence in ["--appendonly yes --appendfsync always", "--save 3600 1"] {
        let mut server = start(Kind::Standalone, &format!("--value-compression yes {persistence}"));
        let items = Items::store(&server);
        eventually("the items are compressed", || server.number("compressed_values") > 0);
        items.check(&server);
        server.stop();
        server.restart();
        items.check(&server);
    }
}

#[test]
fn items_last_through_a_migration_a_failover_and_a_backup() {
    simulate!();
    let mut nodes = cluster(2, 2, "--memcached-read-timeout 60000 --proxy-timeout 60000");
    let items = Items::store(&nodes[3]);
    nodes.migrate(10_000..=14_000, 0);
    items.check(&nodes[2]);
    assert_eq!(nodes[0].run("WAIT 1 60000"), "1");
    nodes.settle();
    nodes[0].kill();
    items.check(&nodes[3]);
    nodes[0].restart();
    nodes.settle();

    let directory = TempDir::new().unwrap();
    let path = directory.path().display();
    let restored = start(Kind::Standalone, "");
    succeed(&format!("backup {} {path}", nodes[1].address()));
    succeed(&format!("restore {} {path}", restored.address()));
    items.check(&restored);
}

#[test]
fn a_lost_shard_gives_misses_and_silent_deletes_wait_for_it() {
    simulate!();
    let options = "--appendonly yes --appendfsync always --proxy-timeout 600000 --memcached-read-timeout 100";
    let mut nodes = cluster(3, 0, &format!("{options} --cluster-require-full-coverage no"));
    let entry = sidecar(&nodes[1], options);
    let client = &mut connect(&entry);
    let deleted = Vec::from_iter((0..10).map(|number| format!("{{{HIGH}}}{number}")));
    for key in deleted.iter().map(String::as_str).chain([LOW, HIGH]) {
        assert_eq!(set(client, key, "x"), "STORED");
    }
    assert_eq!(nodes.owner(slot(HIGH)), 2);
    nodes[2].kill();
    // A write that is sent before the entry node knows of the loss is uncertain, and is not sent again.
    client.talk(&[(&format!("get {HIGH}"), "END")]);
    for key in &deleted {
        connect(&entry).send_line(&format!("delete {key} noreply"));
    }
    // A read that waited for `proxy-timeout` would exceed the client's timeout.
    for _ in 0..20 {
        client.talk(&[(&format!("get {HIGH} {LOW}"), &format!("VALUE {LOW} 0 1\r\nx\r\nEND"))]);
    }
    assert_eq!(stat(client, "get_unavailable"), 21);

    nodes[2].restart();
    eventually("the shard is back", || client.say(&format!("mg {HIGH}")) == "HD");
    assert_eq!([stat(client, "noreply_errors"), entry.number("proxy_uncertain")], [0, 0]);
    for key in &deleted {
        eventually("the delete runs", || client.say(&format!("mg {key}")) == "EN");
    }
}

/// The environment variable `KILLS` sets how many primaries are killed.
#[test]
fn counters_and_cas_lose_and_repeat_nothing_through_kills_and_a_resharding() {
    simulate!();
    let kills = env::var("KILLS").map_or(2, |count| count.parse().expect("KILLS is a number"));
    let timeouts = "--proxy-timeout 60000 --memcached-read-timeout 60000";
    let mut nodes = cluster(2, 4, &format!("--cluster-durability insync {timeouts}"));
    let entry = sidecar(&nodes[0], timeouts);
    let increment = |client: &mut Connection, key: &str, count: u64| {
        assert_eq!(client.say(&format!("incr {key} 1")), (count + 1).to_string(), "{key}");
    };
    let swap = |client: &mut Connection, key: &str, count: u64| {
        let [line, data] = fetch(client, key, "c");
        assert_eq!(data, count.to_string(), "{key}");
        let token = line.rsplit_once(" c").unwrap().1;
        let next = (count + 1).to_string();
        assert_eq!(client.say(&format!("cas {key} 0 0 {} {token}\r\n{next}", next.len())), "STORED", "{key}");
    };
    let counts = [const { AtomicU64::new(0) }; 4];
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_done);
        for (index, count) in counts.iter().enumerate() {
            let key = format!("{{{}}}{index}", [LOW, HIGH][index % 2]);
            let step = [increment, swap][index / 2];
            let mut client = connect(&entry);
            let is_done = &is_done;
            scope.spawn(move || {
                assert_eq!(set(&mut client, &key, "0"), "STORED");
                while !is_done.load(Ordering::Relaxed) {
                    step(&mut client, &key, count.load(Ordering::Relaxed));
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let await_progress = || {
            for count in &counts {
                let before = count.load(Ordering::Relaxed);
                eventually("every client goes on", || count.load(Ordering::Relaxed) > before + 10);
            }
        };
        for round in 0..kills {
            await_progress();
            let victim = nodes.owner(slot([LOW, HIGH][round % 2]));
            nodes[victim].kill();
            await_progress();
            nodes[victim].restart();
            nodes.settle();
            if round == kills / 2 {
                nodes.migrate(slot(LOW)..=slot(LOW) + 1000, nodes.owner(slot(HIGH)));
            }
        }
        await_progress();
    });
}

/// Ends the clients' loops, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_full_cache_evicts_or_drops_the_value_that_it_cannot_replace() {
    simulate!();
    let server = start(Kind::Standalone, "--maxmemory 20mb --maxmemory-policy allkeys-adaptive");
    let client = &mut connect(&server);
    let data = "x".repeat(100_000);
    for number in 0..400 {
        assert_eq!(set(client, &format!("item{number}"), &data), "STORED");
    }
    assert!(stat(client, "evictions") > 0);

    server.ok("CONFIG SET maxmemory 0");
    for key in ["replaced", "counter", "deleted"] {
        assert_eq!(set(client, key, "1"), "STORED");
    }
    server.ok("CONFIG SET maxmemory-policy noeviction maxmemory 1mb");
    assert_eq!(set(client, "replaced", "2"), "SERVER_ERROR out of memory storing object");
    client.talk(&[
        ("get replaced", "END"),
        ("add counter 0 0 1\r\n5", "SERVER_ERROR out of memory storing object"),
        ("incr counter 1", "2"),
        ("touch counter 100", "TOUCHED"),
        ("delete deleted", "DELETED"),
    ]);
}

#[test]
fn the_buffers_of_a_client_that_takes_no_replies_evict_nothing() {
    simulate!();
    let server = start(Kind::Standalone, "--maxmemory 40mb --maxmemory-policy allkeys-lru");
    let client = &mut connect(&server);
    assert_eq!(set(client, "large", &"x".repeat(1_000_000)), "STORED");
    client.send_line(&format!("get{}", " large".repeat(30)));
    let request = format!("set k 0 0 1000 noreply\r\n{}\r\n", "x".repeat(1000));
    client.send(request.repeat(80_000));
    eventually("the backlog shows", || server.number("client_recent_max_input_buffer") > 70_000_000);
    server.ok("SET other 1");
    assert_eq!(server.number("evicted_keys"), 0);
}

#[test]
fn only_a_primary_that_takes_writes_grants_a_lease() {
    simulate!();
    let primary = start(Kind::Standalone, "--repl-diskless-sync-delay 0");
    let replica = start(Kind::Standalone, "");
    let client = &mut connect(&primary);
    client.talk(&[("ms k 1\r\nx", "HD"), ("md k I", "HD")]);
    replica.ok(&format!("REPLICAOF 127.0.0.1 {}", primary.port));
    eventually("the replica has the item", || replica.is_linked());
    connect(&replica).talk(&[("mg k", "HD X"), ("mg k", "HD X")]);
    primary.ok("CLIENT PAUSE 600000 WRITE");
    client.talk(&[("mg k", "HD X")]);
    primary.ok("CLIENT UNPAUSE");
    client.talk(&[("mg k", "HD X W"), ("mg k", "HD Z X")]);
}

#[test]
fn doctor_notes_a_port_without_eviction() {
    simulate!();
    let server = start(Kind::Standalone, "");
    let (_, report) = nuthatch(&format!("doctor {}", server.address()));
    assert!(report.contains("memcached-no-eviction"), "{report}");
}

#[test]
fn a_wrapped_negative_time_expires_and_a_dump_ends() {
    simulate!();
    let server = start(Kind::Standalone, "");
    let client = &mut connect(&server);
    client.talk(&[
        ("set a 0 4294967295 1\r\nx", "STORED"),
        ("mg a", "EN"),
        ("set a 0 4102444800 1\r\nx", "STORED"),
        ("mg a", "HD"),
        ("lru_crawler metadump all", "ERROR"),
    ]);
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
}

#[test]
fn resp_values_are_misses_and_their_names_are_taken() {
    simulate!();
    let server = start(Kind::Standalone, "");
    server.run_all(&["SET string value", "RPUSH list value"]);
    let client = &mut connect(&server);
    client.talk(&[
        ("get string list", "END"),
        ("incr list 1", "NOT_FOUND"),
        ("add list 0 0 1\r\nx", "NOT_STORED"),
    ]);
    assert_eq!(set(client, "list", "x"), "STORED");
    assert_eq!(server.run("STRLEN list"), "17");
}

#[test]
fn clients_log_in_with_a_password_or_a_certificate() {
    simulate!();
    let authority = Authority::generate().unwrap();
    let node = authority.issue("node").unwrap();
    let ports = format!("--tls-port {} --tls-memcached-port {}", free_port(), free_port());
    let mut server = stopped(Kind::Standalone, &format!("{ports} --tls-auth-clients-user CN"));
    node.write(server.dir()).unwrap();
    server.add_options(&Vec::from_iter(server_options(server.dir()).iter().map(String::as_str)));
    server.restart();
    server.ok("ACL SETUSER app on >secret ~app:* +@read +@write");
    let mut text = connect(&server);
    assert_eq!(set(&mut text, "other", "x"), "STORED");

    let [plain, binary, certified] =
        ["memcached-port", "memcached-port", "tls-memcached-port"].map(|option| {
            let port = socket(&server, option).peer_addr().unwrap();
            move || {
                let socket = TcpStream::connect(port).unwrap();
                socket.set_read_timeout(Some(TIMEOUT)).unwrap();
                socket
            }
        });
    server.ok("CONFIG SET requirepass other");
    let mut text = Connection::new(plain());
    text.talk(&[("get app:k", "CLIENT_ERROR unauthenticated")]);
    assert_eq!(set(&mut text, "auth", "app wrong"), "CLIENT_ERROR authentication failure");
    assert_eq!(set(&mut text, "auth", "app secret"), "STORED");
    assert_eq!(set(&mut text, "app:k", "x"), "STORED");
    assert!(text.say("get other").starts_with("CLIENT_ERROR No permissions"));

    let packet = |magic: u8, key: &[u8], value: &[u8]| {
        let lengths = [0, key.len() as u8, 0, 0, 0, 0, 0, 0, 0, (key.len() + value.len()) as u8];
        [&[magic, 0x21][..], &lengths, &[0; 12], key, value].concat()
    };
    Connection::new(binary())
        .check(packet(0x80, b"PLAIN", b"\0app\0secret"), packet(0x81, b"", b"Authenticated"));

    let connector = crate::tls::connector(&node, Some(&authority.issue("app").unwrap()));
    let mut secure = Connection::new(connector.wrap("localhost", certified()).unwrap());
    secure.talk(&[("mg app:k v", "VA 1\r\nx")]);
    assert!(secure.say("get other").starts_with("CLIENT_ERROR No permissions"));
}

#[test]
fn memcached_user_confines_anonymous_clients() {
    simulate!();
    let server = start(Kind::Standalone, "--memcached-user app");
    server.ok("ACL SETUSER app on >secret ~* +@all db=1");
    server.connect().talk(&[("CONFIG SET user-database 'app 1'", "+OK"), ("SET kept 1", "+OK")]);
    let client = &mut connect(&server);
    assert_eq!(set(client, "item", "x"), "STORED");
    assert_eq!(server.run("EXISTS item"), "0");
    client.talk(&[("flush_all", "OK"), ("get item", "END")]);
    assert_eq!(server.run("GET kept"), "1");
}

#[test]
fn flush_all_deletes_only_items_in_every_shard() {
    simulate!();
    let nodes = cluster(2, 0, "");
    nodes[0].run_all(&["RPUSH {b}:jobs a", "SET {b}:text a", "FT.CREATE index SCHEMA t TEXT"]);
    let client = &mut connect(&nodes[0]);
    for n in 0..2000 {
        assert_eq!(set(client, &format!("page:{n}"), "html"), "STORED");
    }
    client.talk(&[("flush_all", "OK")]);
    assert_eq!(
        [
            nodes[0].run("DBSIZE"),
            nodes[1].run("DBSIZE"),
            crate::proxy::run(&mut nodes[0].connect(), "FT._LIST")
        ],
        ["2", "0", "index"]
    );
}

#[test]
fn the_flag_h_says_whether_an_item_was_read() {
    simulate!();
    let server = start(Kind::Standalone, "");
    let client = &mut connect(&server);
    for _ in 0..2 {
        assert_eq!(set(client, "k", "v"), "STORED");
        client.talk(&[("mg k h u", "HD h0"), ("mg k h", "HD h0"), ("mg k h", "HD h1")]);
    }
    assert_eq!(set(client, "k", "v"), "STORED");
    server.run("GET k");
    client.talk(&[("mg k h", "HD h1")]);
}

#[test]
fn an_item_that_a_full_cache_cannot_take_gets_an_error_and_evicts_nothing() {
    simulate!();
    let server =
        start(Kind::Standalone, "--preset cache --memory-limit 128mb --memcached-max-item-size 64mb");
    crate::request_memory::fill(&server, "key:");
    let client = &mut connect(&server);
    let evicted = server.number("evicted_keys");
    assert!(set(client, "report", &"v".repeat(30 << 20)).starts_with("SERVER_ERROR"));
    assert!(server.number("evicted_keys") < evicted + 1000);
    assert_eq!(set(client, "report", &"v".repeat(20 << 20)), "STORED");
}
