//! Eviction history follows keys through restarts, resyncs and migrations.

use std::fs;

use nuthatch_harness::{Peer, Server, wait_for};

use super::{await_rewrite, logging};
use crate::subcommands::succeed;
use crate::{SERVER, blank, copy_directory, join};

const POLICIES: [&str; 4] = ["volatile-lru", "allkeys-lfu", "allkeys-s3fifo", "allkeys-adaptive"];
/// Both are in slot 12539. The second is copied in pieces.
const KEYS: [(&str, usize); 2] = [("{key}small", 1), ("{key}large", 300_000)];

fn options(policy: &str) -> [&str; 6] {
    ["--maxmemory-policy", policy, "--lfu-log-factor", "0", "--lfu-decay-time", "0"]
}

/// Stores keys that have been idle for a day, or were read three times.
fn fill(server: &Server, policy: &str) {
    let mut client = server.connect();
    for (key, len) in KEYS {
        server.await_reply(&format!("SET {key} {}", "x".repeat(len)), "OK");
        let dumps = [(); 3].map(|()| client.call(&["DUMP", key]).expect("the server answers"));
        if policy.ends_with("lru") {
            let payload = dumps[0].as_bytes().expect("the key exists");
            let words = [b"RESTORE", key.as_bytes(), b"9000000", payload, b"REPLACE", b"IDLETIME", b"86400"];
            client.run_words(&words);
        }
    }
    check(server, policy);
}

#[track_caller]
fn check(server: &Server, policy: &str) {
    let (measure, expected) = match policy {
        "allkeys-lfu" => ("FREQ", 8..9),
        "allkeys-s3fifo" | "allkeys-adaptive" => ("FREQ", 3..4),
        _ => ("IDLETIME", 86_000..90_000),
    };
    let mut client = server.connect();
    // A standalone server refuses it, and needs none.
    let _ = client.say("READONLY");
    for (key, _) in KEYS {
        let read = || {
            let reply = client.call(&["OBJECT", measure, key]).expect("the server answers");
            reply.as_integer().ok_or(reply)
        };
        let found = wait_for(read).expect("the key is served");
        assert!(expected.contains(&found), "{policy}: {key} has {found}");
    }
}

#[test]
fn it_survives_the_log_a_snapshot_a_resync_migrate_and_restore() {
    simulate!();
    for policy in POLICIES {
        let mut server = logging(&options(policy));
        fill(&server, policy);
        server.stop();
        server.restart();
        check(&server, policy);
        server.run("BGREWRITEAOF");
        await_rewrite(&server);
        fs::write(server.dir().join("appendonlydir/nuthatch.history"), "damaged").unwrap();
        server.restart();
        check(&server, policy);
        server.ok("SAVE");
        server.set_options(&options(policy));
        server.restart();
        check(&server, policy);

        let other = Server::standalone(SERVER, &options(policy));
        other.ok(&format!("REPLICAOF 127.0.0.1 {}", server.port));
        check(&other, policy);
        other.run_all(&["REPLICAOF NO ONE", "FLUSHALL"]);
        KEYS.iter()
            .for_each(|(key, _)| server.ok(&format!("MIGRATE 127.0.0.1 {} {key} 0 30000", other.port)));
        check(&other, policy);
        succeed(&format!("restore --flush {} {}/dump.rdb", other.address(), server.dir().display()));
        check(&other, policy);
    }
}

/// In the fixture, the base has the history of the first key, and only the history file has that of the second.
#[test]
fn the_first_files_with_history_load() {
    simulate!();
    let mut server = logging(&options("allkeys-lfu"));
    server.kill();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/fixtures/history-v1");
    copy_directory(fixture, &server.dir().join("appendonlydir"));
    server.restart();
    check(&server, "allkeys-lfu");
    fs::remove_file(server.dir().join("appendonlydir/nuthatch.history")).unwrap();
    server.restart();
    assert_eq!(KEYS.map(|(key, _)| server.run(&format!("OBJECT FREQ {key}"))), ["8", "5"]);
}

#[test]
fn it_survives_a_resync_and_slot_migrations_in_a_cluster() {
    simulate!();
    let [source, target, replica] = join(blank(&options("allkeys-lfu")));
    fill(&source, "allkeys-lfu");
    replica.replicate(&source);
    check(&replica, "allkeys-lfu");
    for policy in POLICIES {
        for node in [&source, &target, &replica] {
            node.ok(&format!("CONFIG SET maxmemory-policy {policy}"));
        }
        source.ok("FLUSHALL");
        fill(&source, policy);
        for (from, to) in [(&source, &target), (&target, &source)] {
            from.start_migration(12539..=12539, to);
            check(to, policy);
        }
        check(&replica, policy);
    }
}

#[test]
#[ignore = "needs Valkey"]
fn valkey_reads_it_from_a_snapshot() {
    for (ours, theirs) in POLICIES.into_iter().zip(["volatile-lru", "allkeys-lfu", "allkeys-lfu"]) {
        let (server, mut valkey) = (logging(&options(ours)), Server::peer(Peer::Valkey, &options(theirs)));
        fill(&server, ours);
        server.ok("SAVE");
        fs::copy(server.dir().join("dump.rdb"), valkey.dir().join("dump.rdb")).unwrap();
        valkey.restart();
        check(&valkey, theirs);
    }
}
