//! JSON documents and Bloom filters as ordinary types: files, replicas, migration, import, and the cluster version.

use std::fs;
use std::io::Write;
use std::net::TcpListener;

use nuthatch_client::cmd::{BloomInsertOptions, BloomScaling};
use nuthatch_client::{Client, Error};
use nuthatch_harness::{Kind, Server, eventually};
use nuthatch_proto::resp::{Frame, encode_request};

use crate::proxy::{run, run_all};
use crate::subcommands::succeed;
use crate::{SERVER, blank, join, shard};

/// The slot of `{key}`.
const SLOT: u16 = 12539;

/// Changes a document, a filter that grows, and one that is copied in pieces.
fn write(server: &Server, round: u32) {
    let lines = format!(
        "JSON.SET {{key}}document . [] NX; JSON.ARRAPPEND {{key}}document $ {round}; PEXPIRE {{key}}document 999999; \
         BF.INSERT {{key}}small CAPACITY 1 ITEMS {round} a{round}; PEXPIRE {{key}}small 999999; \
         BF.INSERT {{key}}large CAPACITY 300000 ITEMS {round}; COPY {{key}}document {{key}}copy REPLACE"
    );
    server.run_all(&Vec::from_iter(lines.split("; ")));
}

/// Waits until the server has the first two rounds.
#[track_caller]
fn assert_serves(server: &Server, expected_digest: &str) {
    let reads = "JSON.GET {key}copy; BF.MEXISTS {key}small 1 2; BF.MEXISTS {key}large 1 2 3";
    eventually("the keys are served", || run(&mut server.connect(), reads) == "[1,2]; 1 1; 1 1 0");
    assert_eq!(server.run("DEBUG DIGEST"), expected_digest);
}

#[test]
fn through_files_and_a_backup() {
    simulate!();
    for (appendonly, command) in [("yes", "PING"), ("no", "SAVE")] {
        let mut server = Server::standalone(SERVER, &["--appendonly", appendonly]);
        (1..=2).for_each(|round| write(&server, round));
        let expected = server.run("DEBUG DIGEST");
        server.run(command);
        server.restart();
        assert_serves(&server, &expected);
        let directory = tempfile::tempdir().unwrap();
        for (subcommand, then) in [("backup", "FLUSHALL"), ("restore", "PING")] {
            succeed(&format!("{subcommand} {} {}", server.address(), directory.path().display()));
            server.run(then);
        }
        assert_serves(&server, &expected);
    }
}

#[test]
fn a_standalone_replica_with_other_options_has_the_same_data() {
    simulate!();
    let primary = Server::standalone(SERVER, &[]);
    let replica = Server::standalone(SERVER, &["--bf-error-rate", "0.2", "--bf-max-filter-size", "1kb"]);
    write(&primary, 1);
    replica.follow(&primary);
    assert_eq!(run(&mut primary.connect(), "BF.ADD default x; BF.RESERVE big 0.01 9999"), "1; OK");
    write(&primary, 2);
    assert_serves(&replica, &primary.run("DEBUG DIGEST"));
    assert_eq!(primary.info("sync_full"), "1");
}

#[test]
fn through_a_failover_and_a_migration() {
    simulate!();
    let [mut primary, replica, other] =
        shard(&["--cluster-durability", "insync", "--enable-debug-command", "yes"]);
    replica.ok("CONFIG SET notify-keyspace-events Kd");
    let mut subscriber = replica.connect();
    run_all(&mut subscriber, "PSUBSCRIBE __keyspace*");
    (1..=2).for_each(|round| write(&primary, round));
    for event in ["json.set", "json.arrappend", "bloom.reserve", "bloom.add"] {
        assert_eq!(subscriber.frame().unwrap().as_elements().unwrap()[3].as_text(), Some(event));
    }
    let expected = primary.run("DEBUG DIGEST");
    primary.kill();
    assert_serves(&replica, &expected);
    replica.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE {}", other.id()));
    assert_serves(&other, &expected);
}

#[test]
fn a_cluster_imports_them() {
    simulate!();
    let source = Server::standalone(SERVER, &[]);
    write(&source, 1);
    let [node] = join(blank(&["--enable-debug-command", "yes"]));
    node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", source.port));
    eventually("the import runs", || node.info("import_link_status") == "up");
    write(&source, 2);
    assert_serves(&node, &source.run("DEBUG DIGEST"));
}

#[test]
fn the_files_of_redis_load() {
    simulate!();
    for (fixture, name, appendonly) in [("rdb", "dump.rdb", "no"), ("aof", "appendonly.aof", "yes")] {
        let mut server = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", appendonly]);
        let fixture = format!("{}/../engine/fixtures/peers/modules.{fixture}", env!("CARGO_MANIFEST_DIR"));
        fs::copy(fixture, server.dir().join(name)).unwrap();
        server.restart();
        let reads = "JSON.GET document count; BF.MEXISTS scaled 1 500";
        eventually("the file is loaded", || run(&mut server.connect(), reads) == "2.5; 1 1");
    }
}

/// Empties a document, and sets it again if that has deleted it.
const EMPTY_AND_SET: [&str; 3] = ["JSON.SET cart $ [1]", "JSON.DEL cart $[0]", "JSON.SET cart $ [2] NX"];

/// Plays Redis 8.8 for a replica, and has each of the servers end with Redis's document.
fn stream_of_redis(listener: &TcpListener, is_full: bool, before_stream: impl FnOnce(), servers: &[&Server]) {
    let snapshot = include_bytes!("../../../server/engine/fixtures/peers/json.rdb");
    let (mut link, _) = listener.accept().expect("the replica connects");
    let answer = match is_full {
        true => [format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len()).as_bytes(), snapshot]
            .concat(),
        false => b"+CONTINUE\r\n".to_vec(),
    };
    let nodes = if servers[0].info("cluster_enabled") == "1" { "-ERR no cluster\r\n" } else { "" };
    link.write_all(&[format!("+PONG\r\n{nodes}+OK\r\n+OK\r\n+OK\r\n").as_bytes(), &answer[..]].concat())
        .expect("the replica reads");
    before_stream();
    let mut stream = Vec::new();
    for command in EMPTY_AND_SET.into_iter().chain([&*format!("JSON.ARRAPPEND cart $ {is_full}")]) {
        encode_request(&mut stream, &Vec::from_iter(command.split(' ')));
    }
    link.write_all(&stream).expect("the replica reads");
    for server in servers {
        eventually("the stream is applied", || {
            run(&mut server.connect(), "JSON.GET cart") == format!("[2,{is_full}]")
        });
    }
}

#[test]
fn a_stream_of_redis_8_keeps_its_meaning_through_a_chain_and_a_restart() {
    simulate!();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut replica = Server::standalone(SERVER, &["--repl-diskless-load", "swapdb"]);
    let last = Server::standalone(SERVER, &[]);
    let follow = |server: &Server, port: u16| server.ok(&format!("REPLICAOF 127.0.0.1 {port}"));
    replica.ok("SET old 1");
    follow(&replica, listener.local_addr().unwrap().port());
    let link_last = || {
        eventually("the replica follows", || replica.is_linked());
        follow(&last, replica.port);
        eventually("the chain follows", || last.is_linked());
    };
    stream_of_redis(&listener, true, link_last, &[&replica, &last]);

    last.ok("REPLICAOF NO ONE");
    replica.save();
    replica.restart();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    follow(&replica, listener.local_addr().unwrap().port());
    stream_of_redis(&listener, false, || (), &[&replica]);

    follow(&last, replica.port);
    replica.ok("REPLICAOF NO ONE");
    eventually("the chain follows", || last.is_linked());
    assert_eq!(run(&mut replica.connect(), &EMPTY_AND_SET.join("; ")), "OK; 1; nil");
    eventually("the emptied key stays", || run(&mut last.connect(), "JSON.GET cart") == "[]");
}

#[test]
fn a_cluster_imports_a_stream_of_redis_8_with_its_meaning() {
    simulate!();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let [node] = join(blank(&[]));
    eventually("the node takes documents", || node.connect().say("JSON.DEL k") == ":0");
    node.ok(&format!("CLUSTER IMPORT FROM 127.0.0.1 {}", listener.local_addr().unwrap().port()));
    stream_of_redis(&listener, true, || (), &[&node]);
}

#[test]
fn the_proxy_splits_documents_by_slot() {
    simulate!();
    let [node] = join([Server::start_with_listeners(SERVER, &["--proxy-split-transactions", "yes"])]);
    assert_eq!(run(&mut node.connect_proxy(), "JSON.MSET a . 1 b . 2; JSON.MGET b c a $"), "OK; [2] nil [1]");
    assert!(node.connect().say("JSON.MGET a b $").starts_with("-CROSSSLOT"));
}

#[test]
fn permissions_scripts_tracking_expiry_and_eviction_apply() {
    simulate!();
    let server = Server::standalone(SERVER, &["--maxmemory-policy", "allkeys-lru"]);
    assert!(run(&mut server.connect(), "MODULE LIST").starts_with("name ReJSON ver "));
    server.ok("ACL SETUSER old on nopass ~* +@hyperloglog +@keyspace +pfdebug");
    for (round, category, write, read) in
        [(1, "json", "JSON.SET k .", "JSON.GET k"), (2, "bloom", "BF.ADD k", "BF.CARD k")]
    {
        let script = format!("EVAL 'return redis.call(unpack(ARGV))' 1 k {write}");
        server.ok(&format!("ACL SETUSER new reset on nopass ~k +@{category}"));
        let replies =
            server.converse(&["AUTH old x", read, "AUTH new x", &format!("{write} 1"), "PFDEBUG GETREG k"]);
        assert!(
            replies.iter().map(|reply| reply.starts_with("-NOPERM")).eq([false, true, false, false, true])
        );

        let mut cache = server.connect();
        run_all(&mut cache, &format!("HELLO 3; CLIENT TRACKING ON; {read}"));
        let mut watcher = server.connect();
        watcher.talk(&[("WATCH k", "+OK"), ("MULTI", "+OK")]);
        assert!(!server.connect().say(&format!("{script} 2")).starts_with('-'));
        assert!(matches!(cache.frame(), Ok(Frame::Push(_))));
        assert_eq!(run(&mut watcher, &format!("EXEC; {read}; PEXPIRE k 1")), "nil; 2; 1");
        eventually("the key expires", || server.info("expired_keys") == round.to_string());

        server.run(&format!("{write} 1"));
        server.ok("CONFIG SET maxmemory 1");
        assert!(server.connect().say(&format!("{write} 2")).starts_with("-OOM"));
        eventually("the key is evicted", || server.info("evicted_keys") == round.to_string());
        server.ok("CONFIG SET maxmemory 0");
    }
}

/// Runs each typed command on filters.
pub(crate) async fn bloom_filters(client: &Client) -> Result<(), Error> {
    client.bf_reserve("a", 0.001, 2, &BloomScaling::new().non_scaling()).await?;
    assert!(client.bf_add("a", "x").await? && client.bf_exists("a", "x").await?);
    assert_eq!(client.bf_madd("a", &["x", "y"]).await?, [false, true]);
    assert!(client.bf_madd("a", &["z"]).await.is_err_and(|error| error.to_string().contains("full")));
    assert_eq!((client.bf_card("a").await?, client.bf_info("a").await?.expansion), (2, None));
    let options =
        BloomInsertOptions::new().capacity(1).error_rate(0.001).scaling(&BloomScaling::new().expansion(3));
    assert_eq!(client.bf_insert("b", &["x", "y"], &options).await?, [true; 2]);
    let mut iterator = 0;
    while let (next @ 1.., chunk) = client.bf_scandump("b", iterator).await? {
        client.bf_loadchunk("c", next, chunk).await?;
        iterator = next;
    }
    let info = client.bf_info("c").await?;
    assert_eq!((info.capacity, info.filters, info.items, info.expansion), (4, 2, 2, Some(3)));
    assert_eq!(client.bf_mexists("c", &["x", "y", "z"]).await?, [true, true, false]);
    assert_eq!(client.bf_debug("c").await?, client.bf_debug("b").await?);
    Ok(())
}
