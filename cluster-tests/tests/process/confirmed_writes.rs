//! By default an acknowledged write is at the replicas, and they show what the primary showed.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_harness::data::text;
use nuthatch_harness::{Connection, Kind, Server, eventually};

use crate::{SERVER, form, shard, single_layout, tls};

/// Computes for a second after it has reserved all keys.
const REPORT: &str = "redis.call('RANDOMKEY') local began = redis.call('TIME') \
    repeat for _ = 1, 1e4 do end local now = redis.call('TIME') until (now[1] - began[1]) * 1e6 + now[2] - began[2] > 1e6";

fn counter(node: &Server) -> u64 {
    node.last_reply(&["INCRBY n 0"]).trim_start_matches(':').parse().unwrap_or(0)
}

/// Counts until the primary is killed in the middle of it. Returns the last acknowledged number.
fn count_until_killed(primary: &mut Server, first: &str) -> u64 {
    let acknowledged = AtomicU64::new(0);
    thread::scope(|threads| {
        for _ in 0..3 {
            let (mut client, acknowledged) = (primary.connect(), &acknowledged);
            client.run(first);
            threads.spawn(move || {
                while let Some(number) = client.try_say("INCR n").and_then(|reply| reply[1..].parse().ok()) {
                    acknowledged.fetch_max(number, SeqCst);
                }
            });
        }
        eventually("the clients count", || acknowledged.load(SeqCst) > 300);
        primary.kill();
    });
    acknowledged.into_inner()
}

#[test]
fn killing_a_default_primary_loses_no_acknowledged_write_with_or_without_tls() {
    simulate!([1, 2]);
    let issued = tls::certificates();
    for options in ["--tls-cluster no", "--tls-cluster yes"] {
        let start = |_| {
            let mut server = Server::stopped(Kind::Node, SERVER, &[]);
            tls::configure(&mut server, &issued, options);
            server.restart();
            server
        };
        let [mut primary, replica, _third] = form(std::array::from_fn(start), 1, 1);
        let acknowledged = count_until_killed(&mut primary, "PING");
        eventually("the replica serves", || counter(&replica) > 0);
        assert!(counter(&replica) >= acknowledged, "{options}");
    }
}

#[test]
fn a_standalone_primary_sends_a_write_before_its_reply() {
    simulate!([1, 2, 3]);
    let [mut primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &["--io-threads", "3"]));
    replica.follow(&primary);
    assert_eq!(primary.last_reply(&["SET first 1", "WAIT 1 0"]), ":1");
    let acknowledged = count_until_killed(&mut primary, "PING");
    eventually("the link is down", || !replica.is_linked());
    assert!(replica.run("GET n").parse::<u64>().expect("a number") >= acknowledged);
}

#[test]
fn a_read_at_a_standalone_replica_waits_for_what_has_arrived() {
    // Real time: on loopback a write has arrived when it is sent, but a simulated packet may be overtaken.
    let [primary, replica] = [(); 2].map(|()| Server::standalone(SERVER, &[]));
    replica.follow(&primary);
    assert_eq!(primary.last_reply(&["SET first 1", "WAIT 1 0"]), ":1");
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    let missed = (0..1000).filter(|_| writer.say("INCR n")[1..] != reader.query("GET n")).count();
    // A read passes a link whose thread does not get to run.
    assert!(missed < 100, "{missed}");
}

#[test]
fn an_async_write_goes_to_a_replica_with_readers_before_its_reply() {
    simulate!([1, 2, 3]);
    let [mut primary, replica, _third] = shard(&["--cluster-durability", "async"]);
    replica.run_all(&["READONLY", "GET n"]);
    assert_eq!(primary.last_reply(&["SET first 1", "WAIT 1 0"]), ":1");
    let acknowledged = count_until_killed(&mut primary, "PING");
    eventually("the replica serves", || counter(&replica) > 0);
    assert!(counter(&replica) >= acknowledged);
}

#[test]
fn a_replica_shows_every_acknowledged_write_beside_a_script() {
    simulate!([1, 2]);
    let [primary, replica] = single_layout::start(&["--io-threads", "2"]);
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    thread::scope(|threads| {
        let script = threads.spawn(|| {
            for _ in 0..2 {
                replica.connect().run_words(&["EVAL_RO", REPORT, "0"]);
            }
        });
        while !script.is_finished() {
            let number = writer.query("INCR n");
            assert_eq!(reader.query("GET n"), number[1..]);
            thread::sleep(Duration::from_millis(5));
        }
    });
}

#[test]
fn a_read_waits_only_for_its_own_slots() {
    simulate!();
    let [primary, replica, _other] = single_layout::start(&["--cluster-failover-timeout", "10000"]);
    primary.ok("MSET a 1 b 1 c 1");
    replica.signal("STOP");
    let [mut writer, mut reader] = [primary.connect(), primary.connect()];
    writer.send_line("SET a 22");
    eventually("the write has run", || primary.last_reply(&["CLIENT DURABILITY async", "STRLEN a"]) == ":2");
    let began = Instant::now();
    assert_eq!(primary.run("GET b"), "1");
    assert!(!primary.run("MGET b c").contains('2'));
    assert!(began.elapsed() < Duration::from_secs(2));
    thread::scope(|threads| {
        let read = threads.spawn(|| reader.query("GET a"));
        thread::sleep(Duration::from_millis(500));
        assert!(!read.is_finished(), "a failover could take that write back");
        replica.signal("CONT");
        assert_eq!(read.join().expect("the read ends"), "22");
    });
    assert_eq!(writer.hear(), "+OK");
}

#[test]
fn long_commands_on_one_thread_delay_no_write_on_another() {
    // Real time: computing takes none in a simulation.
    let [primary, _replica, _third] = shard(&["--io-threads", "2", "--cluster-failover-timeout", "3000"]);
    // Connections go to the thread that has fewer, so the two threads share these.
    let mut clients: [Connection; 4] = std::array::from_fn(|_| primary.connect());
    let long = text(0, 8_000);
    for client in &mut clients {
        assert_eq!(client.run_words(&["MSET", "{s}1", &long, "{s}2", &long]).as_text(), Some("OK"));
    }
    let [slow, others @ ..] = &mut clients;
    slow.send("LCS {s}1 {s}2 LEN\r\n".repeat(10));
    thread::sleep(Duration::from_millis(20));
    let finished = AtomicU64::new(0);
    thread::scope(|threads| {
        for client in others {
            threads.spawn(|| {
                for _ in 0..20 {
                    assert_eq!(client.say("SET a 2"), "+OK");
                }
                finished.fetch_add(1, SeqCst);
            });
        }
        for _ in 0..10 {
            assert_eq!(slow.hear(), ":8000");
        }
        assert!(finished.load(SeqCst) > 0, "every writer has waited for the busy thread");
    });
    assert_eq!(primary.info("role"), "master");
    assert!(!primary.log().contains("left the in-sync set"));
}

#[test]
fn a_replica_publishes_the_primarys_event_names() {
    simulate!();
    let [primary, replica] = single_layout::start(&[]);
    replica.ok("CONFIG SET notify-keyspace-events KA");
    thread::sleep(Duration::from_millis(500));
    let mut subscriber = replica.connect();
    subscriber.run("PSUBSCRIBE __keyspace@0__:*");
    primary.run_all(&["INCR n", "APPEND n 1", "HINCRBY h f 1", "RENAME h g", "RPUSH l a b", "LTRIM l 1 1"]);
    for name in ["incrby", "append", "hincrby", "rename_from", "rename_to", "rpush", "ltrim"] {
        // A message of a pattern has nine lines.
        let lines: [String; 9] = std::array::from_fn(|_| subscriber.line());
        assert_eq!(lines[8], name);
    }
}

#[test]
fn a_large_value_is_renamed_and_moved_by_its_name() {
    simulate!([1, 2]);
    let mut nodes: [Server; 3] = single_layout::start(&[
        "--appendonly",
        "yes",
        "--repl-backlog-size",
        "1mb",
        "--enable-debug-command",
        "yes",
    ]);
    let mut client = nodes[0].connect();
    let value = text(0, 500_000);
    for key in 0..20 {
        client.run_words(&["SET", &format!("old{key}"), &value]);
    }
    let before = nodes[0].number("master_repl_offset");
    nodes[0].run_all(&["RENAME old0 new0", "MOVE new0 1", "SETBIT bits 80000000 1"]);
    assert_eq!(
        nodes[0].last_reply(&["MULTI", "RENAME old1 new1", "APPEND new1 a", "EXEC", "WAIT 2 0"]),
        ":2"
    );
    assert!(nodes[0].number("master_repl_offset") - before < 1_000);

    // A resync copies slot by slot, while keys move between the slots.
    nodes[2].kill();
    for key in 2..20 {
        client.run_words(&["SET", &format!("old{key}"), &value]);
    }
    nodes[2].restart();
    let mut names = ["old", "new"];
    eventually("the replica is in sync", || {
        for key in 2..20 {
            assert_eq!(client.say(&format!("RENAME {}{key} {}{key}", names[0], names[1])), "+OK");
        }
        names.reverse();
        client.say("WAIT 2 10") == ":2"
    });
    let expected = nodes[0].run("DEBUG DIGEST");
    // Its append log has the moves.
    nodes[1].kill();
    nodes[1].restart();
    for replica in &nodes[1..] {
        replica.await_reply("DEBUG DIGEST", &expected);
    }
}

/// A cache whose replica has left the in-sync set with every key, and whose primary is then killed.
fn cache_without_its_primary(options: &[&str]) -> [Server; 3] {
    let mut nodes: [Server; 3] = shard(&[&["--preset", "cache"], options].concat());
    nodes[0].ok("SET profile 1");
    let id = nodes[1].id();
    nodes[1].signal("STOP");
    eventually("the replica leaves", || !nodes[0].run("CLUSTER SLOTS").contains(&id));
    nodes[0].kill();
    nodes
}

#[test]
fn a_cache_continues_from_a_recent_copy() {
    simulate!([1, 2]);
    for restarts in [false, true] {
        let [mut primary, replica, _third] = cache_without_its_primary(&["--cluster-node-timeout", "3000"]);
        replica.signal("CONT");
        if restarts {
            primary.restart();
        }
        replica.await_reply("GET profile", "1");
    }
}

#[test]
fn a_lone_cache_primary_stops_serving_before_its_replica_may_take_over() {
    simulate!();
    let [primary, replica, third] = shard(&["--preset", "cache"]);
    let id = replica.id();
    replica.signal("STOP");
    eventually("the replica leaves", || !primary.run("CLUSTER SLOTS").contains(&id));
    third.signal("STOP");
    let began = Instant::now();
    primary.await_error("SET profile 2", "CLUSTERDOWN");
    assert!((7..15).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    third.signal("CONT");
    primary.await_reply("SET profile 3", "OK");
    replica.signal("CONT");
}

#[test]
fn a_cache_restarts_empty_if_the_only_copy_is_old() {
    simulate!();
    let [mut primary, replica, _third] =
        cache_without_its_primary(&["--cluster-node-timeout", "2000", "--replica-max-lag", "1000"]);
    thread::sleep(Duration::from_secs(4));
    replica.signal("CONT");
    primary.restart();
    primary.await_reply("EXISTS profile", "0");
}

#[test]
fn a_hung_follower_is_dropped_before_a_write_is_refused() {
    simulate!();
    let primary = Server::standalone(SERVER, &["--memory-limit", "128mb"]);
    let follower = Server::standalone(SERVER, &[]);
    let mut client = primary.connect();
    let mut write = |count: usize| {
        for key in 0..count {
            let reply = client.run_words(&["SET", &(key % 600).to_string(), &text(key, 100_000)]);
            assert_eq!(reply.as_text(), Some("OK"), "{reply:?} for write {key}");
        }
    };
    write(600);
    follower.follow(&primary);
    assert_eq!(primary.last_reply(&["SET first 1", "WAIT 1 0"]), ":1");
    follower.signal("STOP");
    write(1_200);
    assert_eq!(primary.number("connected_slaves"), 0);
    follower.signal("CONT");
}
