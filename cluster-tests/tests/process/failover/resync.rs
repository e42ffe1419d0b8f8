//! Partial and full resyncs between standalone servers, and writable replicas.

use std::io::Write;
use std::net::{TcpListener, TcpStream};

use nuthatch_harness::{Peer, Server, eventually};

use super::{follow, pair};
use crate::SERVER;

fn ours(options: &[&str]) -> Server {
    Server::standalone(SERVER, &[&["--io-threads", "1"], options].concat())
}

fn replica_of(primary: &Server, options: &[&str]) -> Server {
    let replica = ours(&[&["--replicaof", &format!("127.0.0.1 {}", primary.port)], options].concat());
    eventually("the link is up", || replica.info("master_link_status") == "up");
    replica
}

/// Increments a counter outside database 0, and waits until the replicas have it.
#[track_caller]
fn write(primary: &Server, replicas: &[&Server]) {
    primary.run_all(&["SELECT 3", "MULTI", "INCR n", "INCR n", "EXEC"]);
    let read = |server: &Server| {
        let mut client = server.connect();
        client.ask("SELECT 3").and_then(|_| client.ask("GET n")).expect("it answers")
    };
    let expected = read(primary);
    assert!(expected.as_text().is_some(), "{expected:?}");
    for replica in replicas {
        eventually("the replica has the write", || read(replica) == expected);
    }
}

/// How many full and partial resyncs a server has granted.
fn syncs(primary: &Server) -> [String; 2] {
    ["sync_full", "sync_partial_ok"].map(|field| primary.info(field))
}

#[test]
fn a_break_is_bridged_as_far_as_the_backlog_reaches() {
    simulate!();
    let primary = ours(&["--repl-backlog-size", "64kb"]);
    let replica = replica_of(&primary, &[]);
    for (bytes, expected) in [(50_000, ["1", "1"]), (70_000, ["2", "1"])] {
        write(&primary, &[&replica]);
        replica.signal("STOP");
        primary.run("CLIENT KILL TYPE replica");
        primary.connect().run_words(&["SET", "large", &"x".repeat(bytes)]);
        replica.signal("CONT");
        write(&primary, &[&replica]);
        assert_eq!(syncs(&primary), expected);
        assert_eq!(replica.run("DEBUG DIGEST"), primary.run("DEBUG DIGEST"));
    }
    assert_eq!(primary.info("sync_partial_err"), "1");
    drop(replica);
    primary.ok("CONFIG SET repl-backlog-ttl 1");
    eventually("the backlog is freed", || primary.info("repl_backlog_active") == "0");
}

#[test]
fn either_side_resumes_after_a_restart() {
    simulate!();
    for options in [["--save", "3600 1"], ["--appendonly", "yes"]] {
        let mut primary = ours(&options);
        let mut replica = replica_of(&primary, &options);
        write(&primary, &[&replica]);
        replica.stop();
        write(&primary, &[]);
        replica.restart();
        write(&primary, &[&replica]);
        assert_eq!(syncs(&primary), ["1", "1"], "{options:?}");

        primary.ok("DEBUG SET-ACTIVE-EXPIRE 0");
        primary.ok("SET expired 1 PX 1");
        primary.stop();
        primary.restart();
        write(&primary, &[&replica]);
        assert_eq!(syncs(&primary), ["0", "1"], "{options:?}");
        replica.await_reply("DBSIZE", "0");
    }
}

#[test]
fn a_primary_that_has_lost_writes_resyncs_its_replica_fully() {
    simulate!();
    let mut primary = ours(&[]);
    let replica = replica_of(&primary, &[]);
    primary.save();
    primary.ok("SET lost 1");
    replica.await_reply("GET lost", "1");
    replica.signal("STOP");
    primary.restart();
    primary.ok("SET kept 1");
    replica.signal("CONT");
    write(&primary, &[&replica]);
    assert_eq!([replica.run("EXISTS lost"), replica.run("EXISTS kept")], ["0", "1"]);
}

#[test]
fn a_promoted_replica_continues_the_stream_for_siblings_and_its_own_replicas() {
    simulate!();
    let mut primary = ours(&["--repl-ping-replica-period", "3600"]);
    let (heir, sibling) = (replica_of(&primary, &[]), replica_of(&primary, &[]));
    write(&primary, &[&heir, &sibling]);
    let chained = replica_of(&heir, &[]);
    // The sibling falls behind.
    sibling.ok("CONFIG SET masterauth wrong");
    sibling.run("CLIENT KILL TYPE master");
    eventually("its link is down", || sibling.info("master_link_status") == "down");
    write(&primary, &[&heir, &chained]);
    primary.kill();
    heir.ok("REPLICAOF NO ONE");
    sibling.connect().run_words(&["CONFIG", "SET", "masterauth", ""]);
    follow(&sibling, &heir);
    write(&heir, &[&sibling, &chained]);
    assert_eq!(syncs(&heir), ["1", "2"]);
}

#[test]
fn local_writes_on_a_replica_rule_out_a_partial_resync_from_it() {
    simulate!();
    for local in ["SET local 1", "BLPOP list 0"] {
        let primary = ours(&[]);
        let replica = replica_of(&primary, &["--replica-read-only", "no"]);
        let mut client = replica.connect();
        client.send_line(local);
        eventually("it has run", || replica.answers("DBSIZE", "1") || replica.info("blocked_clients") == "1");
        primary.run("RPUSH list a b");
        primary.ok("FAILOVER");
        eventually("the roles are swapped", || replica.info("connected_slaves") == "1");
        write(&replica, &[&primary]);
        assert_eq!(syncs(&replica), ["1", "0"], "{local}");
        assert_eq!(replica.run("DEBUG DIGEST"), primary.run("DEBUG DIGEST"));
    }
}

#[test]
fn reads_on_a_replica_change_nothing() {
    simulate!();
    let (primary, replica) = pair();
    primary.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET expired 1 PX 1", "PFADD sketch a"]);
    write(&primary, &[&replica]);
    replica.await_reply("EXISTS expired", "0");
    assert_eq!(
        replica.converse(&["PFCOUNT sketch", "WATCH expired", "MULTI", "EXEC"]),
        [":1", "+OK", "+OK", "*0"]
    );
    assert_eq!([replica.run("DBSIZE"), replica.info("repl_backlog_active")], ["2", "1"]);
}

#[test]
fn a_command_that_stopped_replication_has_no_earlier_one_applied_twice() {
    simulate!();
    let primary = ours(&[]);
    let replica = replica_of(&primary, &["--replica-read-only", "no"]);
    replica.ok("SET list text");
    primary.run_all(&["MULTI", "INCR once", "RPUSH list a", "EXEC"]);
    eventually("replication stops", || replica.find_info("master_link_error").is_some());
    replica.run("DEL list");
    follow(&replica, &primary);
    write(&primary, &[&replica]);
    assert_eq!(replica.run("GET once"), "1");
}

#[test]
fn a_writable_replica_expires_its_own_keys_only() {
    simulate!();
    let primary = ours(&[]);
    let replica = replica_of(&primary, &["--replica-read-only", "no"]);
    replica.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET taken-over 1 PX 1"]);
    primary.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET theirs 1 PX 1", "SET taken-over 2 PX 1"]);
    write(&primary, &[&replica]);
    replica.run_all(&[
        "MULTI",
        "SET {a}1 1 PX 50",
        "RENAME {a}1 {a}2",
        "HSET h f 1 g 2",
        "HPEXPIRE h 50 FIELDS 1 f",
        "HPEXPIRE h 200 FIELDS 1 g",
        "SET kept 1 PX 50",
        "PERSIST kept",
        "SELECT 1",
        "SET swapped 1 PX 50",
        "SWAPDB 1 2",
        "EXEC",
    ]);
    replica.ok("DEBUG SET-ACTIVE-EXPIRE 1");
    eventually("its keys are freed", || replica.answers("DBSIZE", "3") && replica.find_info("db2").is_none());
    assert_eq!([replica.info("expired_keys"), replica.run("GET kept")], ["2", "1"]);
}

#[test]
fn a_stalled_diskless_transfer_holds_up_no_write_and_times_out() {
    simulate!();
    let primary = ours(&[]);
    let stalled = stall_transfer(&primary);
    assert!(!primary.files().iter().any(|name| name.contains("unfinished")));
    primary.ok("SWAPDB 0 1");
    assert!(primary.info("slave0").contains("send_bulk"));
    drop(stalled);

    primary.ok("CONFIG SET repl-timeout 1");
    let mut stalled = TcpStream::connect(primary.address()).expect("it accepts");
    stalled.write_all(b"REPLCONF capa eof\r\nPSYNC ? -1\r\n").expect("it reads");
    eventually("it is disconnected", || primary.log().contains("timedout replica (full sync)"));
    primary.ok("FLUSHALL");
    primary.save();
}

/// A replica that reads nothing of a large snapshot.
fn stall_transfer(primary: &Server) -> TcpStream {
    primary.ok("DEBUG POPULATE 12000 key 4000");
    let mut stalled = TcpStream::connect(primary.address()).expect("it accepts");
    stalled.write_all(b"REPLCONF capa eof\r\nPSYNC ? -1\r\n").expect("it reads");
    eventually("the transfer has begun", || primary.info("sync_full") == "1");
    stalled
}

#[test]
fn flushall_is_saved_beside_a_stalled_transfer() {
    simulate!();
    let primary = ours(&["--save", "3600 1", "--repl-timeout", "3600"]);
    let mut stalled = stall_transfer(&primary);
    primary.ok("FLUSHALL ASYNC");
    assert_eq!(primary.info("rdb_saves"), "1");
    std::thread::spawn(move || std::io::copy(&mut stalled, &mut std::io::sink()));
    eventually("the transfer ends", || primary.info("slave0").contains("online"));
}

#[test]
fn a_write_that_needs_a_new_base_ends_a_stalled_transfer() {
    simulate!();
    let primary = ours(&["--appendfsync", "always", "--repl-timeout", "3600"]);
    let _stalled = stall_transfer(&primary);
    primary.ok("CONFIG SET appendonly yes");
    primary.ok("SET k 1");
}

#[test]
fn the_output_limit_of_a_replica_is_at_least_the_backlog() {
    simulate!();
    let primary = ours(&["--client-output-buffer-limit", "replica 1mb 0 0", "--repl-backlog-size", "8mb"]);
    let _stalled = stall_transfer(&primary);
    primary.ok("DEBUG POPULATE 40 within 100000");
    assert_eq!(primary.info("client_output_buffer_limit_disconnections"), "0");
    assert_eq!(primary.info("connected_slaves"), "1");
    primary.ok("DEBUG POPULATE 60 beyond 100000");
    eventually("it is disconnected", || primary.info("connected_slaves") == "0");
}

#[test]
fn a_replica_is_known_by_the_host_that_it_announces() {
    simulate!();
    for (target, host) in
        [(None, "localhost"), (Some("localhost"), "localhost"), (Some("127.0.0.1"), "127.0.0.1")]
    {
        let primary = ours(&[]);
        let replica = ours(&["--replica-announce-ip", "localhost"]);
        follow(&replica, &primary);
        assert!(primary.info("slave0").starts_with("ip=localhost,"));
        assert!(primary.run("ROLE").contains("localhost"));
        primary.refuses("REPLCONF ip-address localhost,port=1", "must be an IP address");
        primary
            .ok(&target.map_or("FAILOVER".to_owned(), |host| format!("FAILOVER TO {host} {}", replica.port)));
        eventually("the replica takes over", || replica.info("role") == "master");
        assert_eq!(primary.info("master_host"), host);
    }
}

#[test]
fn swapdb_serves_the_old_keys_until_the_new_ones_are_whole() {
    simulate!();
    let replica = ours(&["--repl-diskless-load", "swapdb"]);
    replica.ok("MSET k old gone 1");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    replica.ok(&format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().expect("an address").port()));
    let (mut link, _) = listener.accept().expect("it connects");
    let id = "a".repeat(40);
    write!(link, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {id} 0\r\n$99\r\nREDIS0009\0\x01k\x04part")
        .expect("it reads");
    eventually("it loads", || replica.info("async_loading") == "1");
    assert_eq!(replica.run("GET k"), "old");
    drop(link);
    eventually("the load fails", || replica.info("async_loading") == "0");
    assert_eq!(replica.run("GET k"), "old");

    let (primary, mut watcher) = (ours(&[]), replica.connect());
    primary.run_all(&["DEBUG SET-ACTIVE-EXPIRE 0", "MSET k new added 1", "SET expired 1 PX 1"]);
    write(&primary, &[]);
    watcher.run("WATCH added");
    follow(&replica, &primary);
    write(&primary, &[&replica]);
    assert_eq!([watcher.say("MULTI"), watcher.say("EXEC")], ["+OK", "*-1"]);
    assert_eq!([replica.run("GET k"), replica.run("DBSIZE")], ["new", "3"]);
    replica.ok("REPLICAOF NO ONE");
    replica.await_reply("DBSIZE", "2");
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn peers_get_expiring_fields_and_resume() {
    for (peer, diskless) in [(Peer::Valkey, "yes"), (Peer::Valkey, "no"), (Peer::Redis8, "yes")] {
        let (primary, replica) =
            (ours(&["--repl-diskless-sync", diskless]), Server::peer(peer, &["--save", ""]));
        primary.run_all(&["XADD stream * a 1", "HSET h f 1 g 2", "HEXPIRE h 1000 FIELDS 1 f"]);
        follow(&replica, &primary);
        write(&primary, &[&replica]);
        primary.run("CLIENT KILL TYPE replica");
        let restore = "return redis.call('RESTORE', 'restored', 5000000, redis.call('DUMP', 'h'))";
        primary.connect().run_words(&["EVAL", restore, "0"]);
        write(&primary, &[&replica]);
        assert_eq!(replica.run("HGET restored f"), "1");
        for read in
            ["HPEXPIRETIME h FIELDS 2 f g", "HPEXPIRETIME restored FIELDS 2 f g", "PEXPIRETIME restored"]
        {
            let [theirs, ours] =
                [&replica, &primary].map(|server| server.connect().ask(read).expect("it answers"));
            assert_eq!(theirs, ours, "{peer:?}: {read}");
        }
        assert_eq!(syncs(&primary), ["1", "1"]);
    }
}
