//! Stalls are reported with their cause, and a slow command does not stall the thread that renews leases.

use std::thread::sleep;
use std::time::Duration;

use nuthatch_harness::{Cluster, Connection, Kind, Server, Shape, eventually};

use crate::subcommands::nuthatch;
use crate::{SERVER, blank, http, join, shard};

fn count(server: &Server, kind: &str) -> u64 {
    let line = server.info(&format!("stalls_{kind}"));
    line.split(['=', ',']).nth(1).and_then(|count| count.parse().ok()).expect("a count")
}

fn doctor(server: &Server) -> String {
    nuthatch(&format!("doctor {}", server.address())).1
}

#[test]
fn a_slow_command_is_named() {
    let (server, http) = http::start(Kind::Standalone, &[]);
    server.run("SETRANGE text 3000 x");
    eventually("the command is slow enough", || {
        server.run(&format!("APPEND text {}", "x".repeat(500)));
        server.run("LCS text text LEN");
        server.log().contains("A thread stalled thread=io cause=command command=lcs duration_ms=")
    });
    assert!(count(&server, "io_command") > 0);
    let labels = "{thread=\"io\",cause=\"command\"}";
    assert!(http.metric(&format!("nuthatch_stalls_total{labels}")) >= Some(1.0));
    assert!(http.metric(&format!("nuthatch_stalled_seconds_total{labels}")) >= Some(0.1));
    eventually("the counts are reset", || {
        server.ok("CONFIG RESETSTAT");
        count(&server, "io_command") == 0
    });
}

#[test]
fn waits_for_the_global_lock_are_all_counted_but_not_all_logged() {
    let server = Server::standalone(SERVER, &[]);
    let mut sleeper = server.connect();
    eventually("a stall is not logged", || {
        sleeper.send_line("DEBUG SLEEP 0.4");
        sleep(Duration::from_millis(50));
        server.run("DBSIZE");
        assert_eq!(sleeper.reply(), "+OK");
        let counted = count(&server, "io_global_lock");
        (1..counted).contains(&(server.log().matches("cause=global_lock").count() as u64))
            && doctor(&server).contains("NOTE stalls-commands")
    });
}

#[test]
fn a_paused_process_reports_that_its_threads_did_not_run() {
    // A stall shows as a late timer. A node answers PING before its replication thread has set one.
    let [node] = join(blank(&[]));
    node.signal("STOP");
    sleep(Duration::from_secs(2));
    node.signal("CONT");
    for kind in ["io_off_cpu", "replication_off_cpu"] {
        eventually(kind, || count(&node, kind) > 0);
    }
    eventually("doctor reports it", || doctor(&node).contains("NOTE stalls-off-cpu"));
}

#[test]
fn the_longest_background_step_is_reported() {
    let server = Server::standalone(SERVER, &[]);
    server.ok("SET key value PX 1");
    eventually("a step is timed", || server.number("background_step_usec_max") > 0);
}

#[test]
fn an_index_under_one_hash_tag_is_built_emptied_and_freed_in_steps() {
    let server = Server::standalone(SERVER, &["--search-timeout", "60000"]);
    let each = |call: &str, first: u32| {
        server
            .connect()
            .run(&format!("EVAL \"for i = {first}, 20000 do redis.call({call}) end return 1\" 0"));
    };
    each("'HSET', '{tag}:document:' .. i, 'name', i", 1);
    server.ok("FT.CREATE index SCHEMA name TAG");
    let found = || {
        let reply = server.connect().ask("FT.SEARCH index * LIMIT 0 0").expect("a reply");
        reply.as_elements().and_then(|elements| elements.first()?.as_integer())
    };
    assert_eq!(found(), Some(20_000));
    // So many changes at once mark the whole slot.
    each("'DEL', '{tag}:document:' .. i", 3001);
    assert_eq!(found(), Some(3000));
    let before = server.number("used_memory");
    server.ok("FT.DROPINDEX index");
    eventually("the index is freed", || server.number("used_memory") < before - 200_000);
}

/// The test decides when this command ends. Until then, the global lock is not to be had.
fn start_endless_script(node: &Server) -> Connection {
    node.ok("CONFIG SET busy-reply-threshold 1");
    let mut script = node.connect();
    script.send_line("EVAL \"#!lua flags=no-writes\\nwhile true do end\" 0");
    node.await_error("PING", "BUSY ");
    script
}

fn kill_script(node: &Server, mut script: Connection) {
    node.ok("SCRIPT KILL");
    assert!(script.reply().contains("killed"));
}

#[test]
fn a_replica_that_is_promoted_during_a_slow_command_keeps_its_replicas() {
    let shape = Shape::Sharded { shards: 1, replicas: 2 };
    let mut nodes: [Server; 3] =
        Cluster::start(SERVER, shape, &["--cluster-failover-timeout", "3000"]).into_array();
    nodes[2].ok("CONFIG SET replica-priority 0");
    assert_eq!(nodes[0].converse(&["SET key value", "WAIT 2 0"]), ["+OK", ":2"]);
    let script = start_endless_script(&nodes[1]);
    let handshakes = nodes[2].log().matches("Starting resync").count();
    nodes[0].kill();
    nodes[2].await_text("INFO replication", &format!("master_port:{}", nodes[1].port));
    eventually("the new primary answers its replica", || {
        nodes[2].log().matches("Starting resync").count() > handshakes && nodes[2].is_linked()
    });
    kill_script(&nodes[1], script);
    nodes[1].await_reply("GET key", "value");
    nodes[1].await_reply("SET other value", "OK");
    nodes[2].await_reply("DBSIZE", "2");
}

#[test]
fn a_primary_that_is_replaced_during_a_slow_command_follows_when_it_ends() {
    let nodes = shard::<3>(&["--cluster-failover-timeout", "2000"]);
    assert_eq!(nodes[0].converse(&["SET key value", "WAIT 1 0"]), ["+OK", ":1"]);
    let script = start_endless_script(&nodes[0]);
    eventually("the replica takes over", || {
        let _ = nodes[1].try_run("CLUSTER FAILOVER FORCE");
        nodes[1].info("role") == "master"
    });
    nodes[1].await_reply("SET other value", "OK");
    kill_script(&nodes[0], script);
    nodes[1].await_in_sync(&nodes[0]);
    nodes[0].await_reply("DBSIZE", "2");
}

#[test]
fn writes_that_wait_for_a_slow_read_at_a_replica_survive_its_promotion() {
    let mut nodes = shard::<3>(&["--cluster-failover-timeout", "2000", "--busy-reply-threshold", "1"]);
    let mut script = nodes[1].connect();
    script.run("READONLY");
    script.send_line("EVAL_RO \"redis.call('GET', KEYS[1]) while true do end\" 1 key");
    nodes[1].await_error("PING", "BUSY ");
    assert_eq!(nodes[0].converse(&["CLIENT DURABILITY insync", "SET key value"]), ["+OK", "+OK"]);
    nodes[0].kill();
    eventually("a failover begins", || {
        nodes.iter().any(|node| node.log().contains("proposing a new primary"))
    });
    nodes[1].ok("SCRIPT KILL");
    eventually("the write is kept", || nodes[1].try_run("GET key").as_deref() == Ok("value"));
}
