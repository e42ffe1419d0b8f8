//! Importing a running standalone server, with all its databases.

use nuthatch_harness::{Peer, Server, eventually};

use super::start;
use crate::SERVER;

fn move_in_from(source: &Server) {
    let nodes = start::<2>(&[]);
    source.ok("CONFIG SET repl-diskless-sync-delay 0");
    assert_eq!(source.converse(&["SELECT 5", "MSET a 1 b 2"]), ["+OK"; 2]);
    nodes[0].ok(&format!("REPLICAOF 127.0.0.1 {}", source.port));
    eventually("the import runs", || nodes[0].info("import_link_status") == "up");
    assert!(source.info("slave0").contains("port=0,"), "the source's Sentinels could reconfigure the node");
    assert!(nodes[0].error("SET a 0").starts_with("READONLY"));

    let lines = ["SELECT 5", "MULTI", "RENAME a c", "MOVE b 6", "COPY c d DB 6", "SWAPDB 6 0", "EXEC"];
    source.run_all(&lines);
    eventually("the import catches up", || {
        nodes[0].info("import_offset") == source.info("master_repl_offset")
    });
    nodes[0].ok("REPLICAOF NO ONE");
    nodes[0].ok("SET e 1");
    for node in &nodes {
        eventually("the node has all keys", || {
            node.converse(&["EXISTS b d e", "SELECT 5", "DBSIZE"]) == [":3", "+OK", ":1"]
        });
    }
}

#[test]
fn a_standalone_server_moves_in() {
    simulate!();
    move_in_from(&Server::standalone(SERVER, &[]));
}

#[test]
#[ignore = "needs Redis 7.0"]
fn redis_moves_in() {
    move_in_from(&Server::peer(Peer::Redis7, &[]));
}
