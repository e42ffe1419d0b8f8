//! What becomes of `insync` requests that are in flight when their primary fails. Clients use the proxy port of node 1.

use std::sync::atomic::Ordering;

use nuthatch_harness::{Connection, Shape};

use super::network::{Network, Traffic};
use super::{await_blocked, next, run, run_all};

/// Node 2 is the replica of node 0. Node 1 has the other shard.
const SHARDED: Shape = Shape::Sharded { shards: 2, replicas: 1 };

const SMALL_BACKLOG: [&str; 2] = ["--repl-backlog-size", "1mb"];

impl Network {
    fn client(&self, commands: &str) -> Connection {
        let mut client = self.nodes[1].connect_proxy();
        run_all(&mut client, commands);
        client
    }

    /// Sends a pipeline, and waits until node 0 has changed a key for it.
    fn write(&self, client: &mut Connection, commands: &str) {
        // A reply would wait for the replicas. A notification does not.
        let mut observer = self.nodes[0].connect();
        run_all(&mut observer, "PSUBSCRIBE __keyspace*");
        client.send_line(&commands.replace("; ", "\r\n"));
        expect(&mut observer, "pmessage*");
    }

    /// Returns when the replicas have all writes so far.
    fn commit(&self) {
        self.nodes[0].ok("SET {b}marker 1");
    }

    fn overrun_backlog(&self) {
        let mut client = self.nodes[0].connect();
        for _ in 0..200 {
            client.run_words(&["SET", "{b}filler", &"x".repeat(32 << 10)]);
        }
    }

    /// Recovered, resent and uncertain requests.
    fn counts(&self) -> [u64; 3] {
        ["proxy_recovered", "proxy_resent", "proxy_uncertain"].map(|field| self.nodes[1].number(field))
    }
}

#[track_caller]
fn expect(client: &mut Connection, replies: &str) {
    for expected in replies.split("; ") {
        let reply = next(client);
        let matches = expected.strip_suffix('*').map_or(reply == expected, |start| reply.starts_with(start));
        assert!(matches, "got {reply:.200} for {expected} of {replies}");
    }
}

fn every_request_runs_once(shape: Shape, lost: Traffic) -> [u64; 3] {
    let cases = [
        ("GET b; SET b new; GET b", "old; OK; new"),
        ("SETNX c 2; INCR c; DEL c; SETNX c 3", "0; ERR value is not*; 1; 1"),
        ("INCR {b}1", "1"),
        ("MULTI; INCR {b}2; PUBLISH news 1; EXEC", "OK; QUEUED; QUEUED; 1 *"),
        ("EVAL \"redis.call('PUBLISH', 'news', 2) return redis.call('INCR', KEYS[1])\" 1 {b}3", "1"),
        ("EVAL \"redis.call('INCR', KEYS[1]) return {err = 'ERR mine'}\" 1 {b}4", "ERR mine"),
        ("DEL {a}x {b}x {c}x", "3"),
        ("INCR {b}5; SPUBLISH b message", "1; 0"),
        ("BLPOP {b}ready 0", "{b}ready 1"),
        ("RPUSH {b}jobs 1 2", "2"),
        ("XADD {b}stream 2 f v", "2-0"),
    ];
    // A replica must stay in sync while its stream is held.
    let options: &[&str] =
        if lost == Traffic::Replication { &["--cluster-failover-timeout", "2000"] } else { &[] };
    let mut network = Network::start(shape, options);
    let mut observer = network.client(
        "MSET b old {b}x 1; MSET c text {c}x 1; SET {a}x 1; RPUSH {b}ready 1 2; XADD {b}stream 1 f v",
    );
    let mut subscriber = network.client("SUBSCRIBE news");
    let mut watcher = network.client("WATCH {b}watched");
    let mut cache = network.client("HELLO 3; CLIENT TRACKING ON");
    let [mut served, mut idle, mut reader] =
        ["BLPOP {b}jobs 0", "BLPOP {b}later 0", "XREAD BLOCK 0 STREAMS {b}stream $"].map(|command| {
            let mut client = network.client("PING");
            client.send_line(command);
            client
        });
    await_blocked(&network.nodes[0], 3);
    // These replies follow the reader's `$` on the link.
    let mut clients = cases.map(|_| network.client("GET b"));

    network.hold(0, lost);
    clients.iter_mut().zip(cases).for_each(|(client, (commands, _))| network.write(client, commands));
    network.write(&mut watcher, "MULTI; INCR {b}watched; EXEC");
    network.write(&mut cache, "GET {b}cached; INCR {b}other");
    if lost == Traffic::Replies {
        network.commit();
    }
    network.kill(0);

    clients.iter_mut().zip(cases).for_each(|(client, (_, replies))| expect(client, replies));
    expect(&mut served, "{b}jobs 1");
    expect(&mut reader, "{b}stream 2-0 f v");
    let watched = if lost == Traffic::Replies { "1" } else { "nil" };
    expect(&mut watcher, &format!("OK; QUEUED; {watched}"));
    assert_eq!(
        run(&mut observer, "MGET {b}1 {b}2 {b}3 {b}4 {b}watched; LLEN {b}ready; LLEN {b}jobs"),
        format!("1 1 1 1 {watched}; 1; 1")
    );

    run_all(&mut observer, "RPUSH {b}later job; SET {b}cached 1; PUBLISH news 3");
    expect(&mut idle, "{b}later job");
    let mut messages = [(); 3].map(|()| next(&mut subscriber));
    messages.sort();
    assert_eq!(messages, [1, 2, 3].map(|number| format!("message news {number}")));
    while next(&mut cache) != "nil" {}
    while !next(&mut cache).starts_with("invalidate") {}
    network.counts()
}

#[test]
fn lost_replies_are_recovered() {
    simulate!();
    for shape in [Shape::Single(3), SHARDED] {
        let counts = every_request_runs_once(shape, Traffic::Replies);
        assert!(matches!(counts, [(18..), (1..), 0]), "{counts:?}");
    }
}

#[test]
fn lost_writes_are_sent_again() {
    simulate!();
    for shape in [Shape::Single(3), SHARDED] {
        let counts = every_request_runs_once(shape, Traffic::Replication);
        assert!(matches!(counts, [0, (16..), 0]), "{counts:?}");
    }
}

#[test]
fn without_a_failover_only_a_receipt_settles_a_request() {
    simulate!();
    let network = Network::start(SHARDED, &[]);
    let mut reader = network.client("PING");
    reader.send_line("XREAD BLOCK 0 STREAMS c $");
    await_blocked(&network.nodes[0], 1);
    let mut client = network.client("GET b");
    network.hold(0, Traffic::Requests);
    client.send_line("INCR b");
    network.await_held(0);
    network.disconnect(0);
    expect(&mut client, "UNCERTAIN*");

    run_all(&mut client, "XADD c 1 f v");
    expect(&mut reader, "c 1-0 f v");
    network.hold(0, Traffic::Replies);
    network.write(&mut client, "INCR b");
    network.disconnect(0);
    expect(&mut client, "1");
    assert_eq!(run(&mut client, "WAIT 1 0"), "1");
}

#[test]
fn a_long_script_releases_its_messages_and_is_not_sent_again() {
    simulate!();
    let mut network = Network::start(Shape::Single(3), &[]);
    let mut subscriber = network.client("SUBSCRIBE news");
    let mut client = network.client("GET b");
    client.send_line("EVAL \"redis.call('PUBLISH', 'news', 1) while true do end\" 1 b");
    expect(&mut subscriber, "message news 1");
    network.kill(0);
    expect(&mut client, "UNCERTAIN*");
}

#[test]
fn an_outcome_without_proof_is_uncertain() {
    simulate!();
    let mut network = Network::start(SHARDED, &SMALL_BACKLOG);
    let mut trimmed = network.client("GET b");
    let mut unstamped = network.client("CLIENT DURABILITY async; GET b");
    network.hold(0, Traffic::Replies);
    network.write(&mut trimmed, "INCR b");
    network.overrun_backlog();
    network.write(&mut unstamped, "INCR c");
    network.commit();
    network.kill(0);
    expect(&mut trimmed, "UNCERTAIN*");
    expect(&mut unstamped, "UNCERTAIN*");
    assert_eq!(run(&mut trimmed, "MGET b c"), "1 1");
    assert_eq!(network.counts(), [0, 0, 2]);
}

#[test]
fn proxy_uncertain_close_ends_the_connection_after_the_known_replies() {
    simulate!();
    let mut network = Network::start(SHARDED, &["--proxy-uncertain", "close"]);
    let mut client = network.client("SETRANGE {b}large 2000000 x");
    network.hold(0, Traffic::Replies);
    client.send("INCR b\r\nGETDEL {b}large\r\nPING\r\n");
    network.nodes[0].await_reply("EXISTS {b}large", "0");
    network.commit();
    network.kill(0);
    expect(&mut client, "1");
    client.expect_closed();
    assert_eq!(network.counts(), [1, 0, 1]);
}

#[test]
fn a_worker_that_has_waited_longer_than_the_backlog_keeps_waiting() {
    simulate!();
    let mut network = Network::start(SHARDED, &SMALL_BACKLOG);
    let mut worker = network.client("PING");
    worker.send_line("BLPOP b 0");
    await_blocked(&network.nodes[0], 1);
    network.overrun_backlog();
    let mut producer = network.client("GET c");
    network.kill(0);
    // Until the failover, the topology names this process, which has no log.
    network.nodes[0].restart();
    run_all(&mut producer, "RPUSH b job");
    expect(&mut worker, "b job");
}

#[test]
fn a_write_from_before_the_first_replica_is_not_sent_again() {
    simulate!();
    let mut network = Network::start(Shape::Sharded { shards: 3, replicas: 0 }, &[]);
    let replica = super::start(&[]);
    replica.meet(&network.nodes[0]);
    let mut client = network.client("GET b");
    network.hold(0, Traffic::Replies);
    network.write(&mut client, "INCR b");
    replica.replicate(&network.nodes[0]);
    network.nodes[0].await_in_sync(&replica);
    network.kill(0);
    expect(&mut client, "UNCERTAIN*");
    assert_eq!(run(&mut client, "GET b"), "1");
}

#[test]
fn a_delayed_request_does_not_run_when_its_primary_returns() {
    simulate!();
    let network = Network::start(SHARDED, &[]);
    let mut client = network.client("GET b");
    network.hold(0, Traffic::Requests);
    client.send_line("INCR b");
    network.await_held(0);
    network.nodes.fail_over(2);
    network.nodes.settle();
    network.valves[0].ends_replies.store(true, Ordering::SeqCst);
    expect(&mut client, "1");

    network.nodes.fail_over(0);
    network.nodes[0].await_reply("GET b", "1");
    network.valves[0].held.send_replace(None);
    network.nodes[0].await_text("INFO commandstats", "cmdstat_incr:");
    assert_eq!(network.nodes[0].run("GET b"), "1");
}

#[test]
fn a_request_that_may_crash_primaries_is_resent_once_at_most() {
    simulate!();
    for (option, resent) in [("yes", 1), ("no", 0)] {
        let mut network = Network::start(SHARDED, &["--proxy-resend", option]);
        let mut client = network.client("GET b");
        network.hold(0, Traffic::Requests);
        network.hold(2, Traffic::Requests);
        client.send_line("INCR b");
        network.await_held(0);
        network.kill(0);
        if resent > 0 {
            network.await_held(2);
            network.nodes[0].restart();
            network.nodes.settle();
            network.kill(2);
        }
        expect(&mut client, "UNCERTAIN*");
        assert_eq!(network.counts(), [0, resent, 1]);
    }
}
