//! Moving in from current Redis and Valkey: their append-only files, configuration, payloads and replication streams.

use std::fs;

use nuthatch_harness::{Cluster, Kind, Peer, Server, Shape, eventually};
use nuthatch_proto::resp::Frame;

use crate::SERVER;

const REDIS_6_LOG: &[u8] = include_bytes!("../../../server/engine/fixtures/peers/redis-6.2.aof");
const VALKEY_SNAPSHOT: &[u8] = include_bytes!("../../../server/engine/fixtures/peers/valkey-9.1.rdb");
const INCR: &[u8] = b"*2\r\n$4\r\nINCR\r\n$7\r\ncounter\r\n";

type DataFile<'a> = (&'a str, &'a [u8]);

const MANIFEST: DataFile<'_> = (
    "appendonlydir/appendonly.aof.manifest",
    b"file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n",
);
const BASE: DataFile<'_> = ("appendonlydir/appendonly.aof.1.base.rdb", VALKEY_SNAPSHOT);
const INCREMENT: &str = "appendonlydir/appendonly.aof.1.incr.aof";

fn node_with(files: &[DataFile<'_>], options: &[&str]) -> Server {
    let node = Server::stopped(Kind::Standalone, SERVER, &[&["--appendonly", "yes"], options].concat());
    fs::create_dir(node.dir().join("appendonlydir")).expect("a new directory");
    for (name, bytes) in files {
        fs::write(node.dir().join(name), bytes).expect("a new file");
    }
    node
}

#[test]
fn an_append_only_log_is_imported_once_and_left_unchanged() {
    simulate!();
    let torn = [INCR, &INCR[..9]].concat();
    let single = [REDIS_6_LOG, b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n", &torn].concat();
    for files in [&[MANIFEST, BASE, (INCREMENT, &torn)][..], &[("appendonly.aof", &single)]] {
        let mut node = node_with(files, &["--appendfsync", "always"]);
        node.restart();
        node.await_reply("GET counter", "43");
        assert!(node.log().contains("Ignoring the torn end"), "{}", node.log());
        assert_eq!(node.run("INCR counter"), "44");
        node.restart();
        node.await_reply("GET counter", "44");
        assert_eq!(node.run("GET string"), "hello");
        for (name, bytes) in files {
            assert_eq!(fs::read(node.dir().join(name)).expect("the file stays"), *bytes);
        }
    }
}

#[test]
fn an_incomplete_append_only_directory_stops_the_start() {
    simulate!();
    for (files, expected) in [
        (&[BASE][..], "appendonly.aof.manifest: No such file"),
        (&[MANIFEST, BASE], "incr.aof: No such file"),
        (&[MANIFEST, BASE, (INCREMENT, &INCR[..9])], "at byte 0; set `aof-load-truncated yes`"),
    ] {
        let mut node = node_with(files, &["--aof-load-truncated", "no"]);
        assert!(!node.spawn().expect("the process starts").wait().success());
        assert!(node.log().contains(expected), "{}", node.log());
    }
}

const COMMON_WRITES: &[&str] = &[
    "MSETEX 3 a 1 b 2 c 3 NX EXAT 4102444800",
    "SET a 4 IFEQ 1 KEEPTTL",
    "SET a 5 IFEQ 1 GET",
    "HSETEX hash FNX EXAT 4102444800 FIELDS 3 x 1 y 2 z 3",
    "HINCRBYFLOAT hash x 0.5",
    "HGETEX hash PERSIST FIELDS 2 y missing",
    "HGETDEL hash FIELDS 1 z",
    "HGETDEL a FIELDS 1 z",
];

const READS: &[&str] = &[
    "MGET a b c",
    "PEXPIRETIME a",
    "HMGET hash x y z",
    "HPEXPIRETIME hash FIELDS 3 x y z",
    "XRANGE stream - +",
    "XPENDING stream group",
];

fn reply(server: &Server, line: &str) -> Frame {
    server.connect().ask(line).expect("a reply")
}

fn follower_of(source: &Server) -> Server {
    let node = Server::standalone(SERVER, &[]);
    node.ok("SET c replaced");
    node.follow(source);
    node
}

/// The same writes reach one node each by a client, the replication stream, a snapshot and MIGRATE.
fn every_route_gives_the_same_data(peer: Peer, own_writes: &[&str]) {
    let source = Server::peer(peer, &["--repl-diskless-sync-delay", "0"]);
    let [direct, migrated] = [(); 2].map(|()| Server::standalone(SERVER, &[]));
    let streamed = follower_of(&source);
    for line in [COMMON_WRITES, own_writes, &["SET done yes"]].concat() {
        assert_eq!(reply(&direct, line), reply(&source, line), "{line}");
    }
    streamed.await_reply("EXISTS done", "1");
    for key in ["a", "b", "c", "hash", "stream"] {
        source.run(&format!("MIGRATE 127.0.0.1 {} {key} 0 20000 COPY", migrated.port));
    }
    // MIGRATE sends a relative expiry time.
    migrated.run("EXPIREAT a 4102444800 XX");
    for node in [direct, streamed, follower_of(&source), migrated] {
        for line in READS {
            assert_eq!(reply(&node, line), reply(&source, line), "{line}");
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8"]
fn data_of_redis_8_arrives_by_every_route() {
    let writes = [
        "DIGEST b",
        "DELEX b IFNE 1",
        "XADD stream 1 f v",
        "XADD stream 2 f v",
        "XADD stream 3 f v",
        "XGROUP CREATE stream group 0",
        "XREADGROUP GROUP group first STREAMS stream >",
        "XACKDEL stream group ACKED IDS 2 2 9",
        "XDELEX stream DELREF IDS 1 1",
        "XADD stream ACKED MAXLEN 0 4 f v",
        "XNACK stream group FAIL IDS 1 3",
        "XAUTOCLAIM stream group second 3600000 0",
    ];
    every_route_gives_the_same_data(Peer::Redis8, &writes);
}

#[test]
#[ignore = "needs Valkey 9.1"]
fn data_of_valkey_arrives_by_every_route() {
    every_route_gives_the_same_data(Peer::Valkey, &["DELIFEQ b 2", "HSETEX hash NX FIELDS 1 x 9"]);
}

#[test]
#[ignore = "needs Redis 8.8"]
fn a_shard_keeps_its_keys_when_refusing_and_takes_its_share_of_msetex() {
    let source = Server::peer(Peer::Redis8, &["--repl-diskless-sync-delay", "0"]);
    let node = Server::start(SERVER, &["--cluster-require-full-coverage", "no"]);
    // `b` and `c` are in these slots, `a` is not.
    node.ok("CLUSTER ADDSLOTSRANGE 0 8191");
    node.ok("SET b mine");
    assert_eq!(source.run("ARSET samples 0 x"), "1");
    let import = format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.port);
    node.ok(&import);
    let error = || node.find_info("import_link_error").unwrap_or_default();
    eventually("the array is named", || error().contains("an array (the key 'samples')"));
    assert_eq!(node.run("GET b"), "mine");

    source.run("DEL samples");
    node.ok(&import);
    eventually("the link is up", || node.info("import_link_status") == "up");
    source.run("MSETEX 3 a 1 b 2 c 3 NX EXAT 4102444800");
    node.await_reply("DBSIZE", "2");
    assert_eq!([node.run("GET b"), node.run("EXPIRETIME c")], ["2", "4102444800"]);
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn an_import_halts_if_another_shard_of_the_source_has_one_of_its_slots() {
    for peer in [Peer::Redis8, Peer::Valkey] {
        let [source, other] = ["0 8191", "8192 16383"].map(|slots| {
            let server = Server::peer(peer, &["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0"]);
            server.ok(&format!("CLUSTER ADDSLOTSRANGE {slots}"));
            server
        });
        source.ok(&format!("CLUSTER MEET 127.0.0.1 {}", other.port));
        source.await_reply("SET b theirs", "OK");
        for skips in ["no", "yes"] {
            let node = Server::start(
                SERVER,
                &["--cluster-require-full-coverage", "no", "--replica-skip-unsupported", skips],
            );
            node.ok("CLUSTER ADDSLOTSRANGE 0 8192");
            node.ok("SET b mine");
            let import = format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.port);
            node.ok(&import);
            eventually("it halts", || node.find_info("import_halted").as_deref() == Some("1"));
            assert!(node.info("import_link_error").starts_with("slot 8192 is on another shard"));
            assert_eq!(node.run("GET b"), "mine");
            node.ok("CLUSTER DELSLOTS 8192");
            node.ok(&import);
            node.await_reply("GET b", "theirs");
        }
    }
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn every_option_of_the_peers_is_known() {
    let node = Server::standalone(SERVER, &[]);
    for peer in [Peer::Redis8, Peer::Valkey] {
        let Frame::Array(pairs) = reply(&Server::peer(peer, &[]), "CONFIG GET *") else { panic!("no array") };
        let names = pairs.iter().step_by(2).filter_map(Frame::as_text);
        let (unknown, known): (Vec<_>, Vec<_>) =
            names.partition(|name| reply(&node, &format!("CONFIG GET {name}")) == Frame::Array(Vec::new()));
        assert!(unknown.is_empty() && known.contains(&"maxmemory"), "{unknown:?}");
    }
}

#[test]
fn an_import_halts_on_a_key_that_no_shard_takes() {
    simulate!();
    let sources = [(); 2].map(|()| Server::standalone(SERVER, &[]));
    let nodes = Cluster::start(SERVER, Shape::Sharded { shards: 2, replicas: 0 }, &[]);
    let import = |node: &Server, source: &Server| {
        node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.address().port()));
        node.await_text("INFO replication", "import_link_status:up");
    };
    // The key `b` belongs to the first shard, and `a` to the second.
    sources[0].ok("SET b 1");
    import(&nodes[0], &sources[0]);
    import(&nodes[1], &sources[1]);
    sources[0].ok("SET a 1");
    nodes[0].await_text("INFO replication", "has keys in slot 15495");
    nodes[0].ok("CLUSTER IMPORT STOP");
    nodes[1].ok("CLUSTER IMPORT STOP");

    // The other shard may still begin, until the operator stops this one.
    import(&nodes[0], &sources[0]);
    nodes[0].refuses("CLUSTER IMPORT STOP", "has keys in slot 15495");
    nodes[0].ok("CLUSTER IMPORT STOP");

    // Shards with one source may begin and stop one after the other.
    for node in nodes.iter() {
        import(node, &sources[0]);
    }
    for node in nodes.iter() {
        node.ok("CLUSTER IMPORT STOP");
        assert_eq!(node.run("DBSIZE"), "1");
    }
}
