//! What makes a node with save points save: changes, whatever the statistics say, and FLUSHALL.

use std::fs;

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, shard};

const RARE_SAVES: &[&str] = &["--save", "3600 1"];

fn has_stale_key(server: &Server) -> bool {
    fs::read(server.dir().join("dump.rdb"))
        .expect("there is a snapshot")
        .windows(5)
        .any(|bytes| bytes == b"stale")
}

#[test]
fn resetting_statistics_keeps_the_unsaved_changes() {
    simulate!();
    let server = Server::standalone(SERVER, RARE_SAVES);
    server.run_all(&["SET a 1", "SAVE", "SET stale 1", "CONFIG RESETSTAT"]);
    assert_eq!(server.info("rdb_changes_since_last_save"), "1");
    server.run_all(&["CONFIG SET save \"1 1\""]);
    eventually("the write is saved", || has_stale_key(&server));
}

#[test]
fn flushall_is_saved_before_its_reply() {
    simulate!();
    let mut server = Server::standalone(SERVER, RARE_SAVES);
    for (requests, replies) in [
        ("FLUSHALL", "+OK"),
        ("DEL stale\r\nFLUSHALL ASYNC", ":1\r\n+OK"),
        ("MULTI\r\nFLUSHALL\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n+OK"),
        ("EVAL \"redis.call('flushall') for i = 1, 1e6 do end return 1\" 0", ":1"),
    ] {
        assert_eq!(server.converse(&["SET stale 1", "SAVE"]), ["+OK", "+OK"]);
        server.connect().check(format!("{requests}\r\n"), format!("{replies}\r\n"));
        server.restart();
        assert_eq!(server.run("DBSIZE"), "0", "{requests}");
    }
    server.connect().check("FLUSHALL ASYNC\r\nSAVE\r\n", "+OK\r\n+OK\r\n");
    server.run_all(&["SET stale 1", "SAVE", "CONFIG SET save \"\"", "FLUSHALL"]);
    assert!(has_stale_key(&server), "without save points the file stays");
}

#[test]
fn replicas_save_a_flushall() {
    simulate!();
    let standalone = [(); 2].map(|()| Server::standalone(SERVER, RARE_SAVES));
    standalone[1].follow(&standalone[0]);
    for [primary, replica] in [standalone, shard(RARE_SAVES)] {
        primary.await_reply("SET stale 1", "OK");
        for node in [&primary, &replica] {
            node.await_reply("DBSIZE", "1");
            node.save();
            assert!(has_stale_key(node));
        }
        primary.connect().check("FLUSHALL ASYNC\r\nSET fresh 1\r\n", "+OK\r\n+OK\r\n");
        assert!(!has_stale_key(&primary));
        eventually("the replica saves", || !has_stale_key(&replica));
    }
}
