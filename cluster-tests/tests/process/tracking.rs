//! CLIENT TRACKING: what invalidates a key, and that no invalidation overtakes a reply.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, blank, join, shard};

fn tracking(server: &Server, options: &str) -> Connection {
    let mut client = server.connect();
    client.run("HELLO 3");
    assert_eq!(client.say(&format!("CLIENT TRACKING ON {options}")), "+OK");
    client
}

/// The keys of an invalidation, or `*` for all; none if the frame is a reply.
fn invalidated(frame: &Frame) -> Option<String> {
    assert_eq!(frame.as_error(), None);
    let Frame::Push(words) = frame else { return None };
    let keys =
        words[1].as_elements().map(|keys| Vec::from_iter(keys.iter().filter_map(Frame::as_text)).join(" "));
    Some(keys.unwrap_or_else(|| "*".to_owned()))
}

/// Sends a request, and returns the invalidations that come before its reply.
fn told_before(client: &mut Connection, request: &str) -> String {
    client.send_line(request);
    Vec::from_iter(std::iter::from_fn(|| invalidated(&client.frame().expect("a frame")))).join(", ")
}

#[track_caller]
fn await_told(client: &mut Connection, key: &str) {
    while !invalidated(&client.frame().expect("an invalidation"))
        .is_some_and(|told| told == key || told == "*")
    {}
}

#[test]
fn writes_expiry_eviction_and_flushes_invalidate() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = tracking(&server, "");
    let large = "x".repeat(2000);
    for (causes, told) in [
        (&["APPEND a 1"][..], "a"),
        (&["SET b 1"], ""),
        (&[&format!("SET b {large}"), "RENAME b a"], "a"),
        (&["MSET {a}b 1", "EVAL \"redis.call('del','a')\" 0"], "a"),
        (&["SWAPDB 0 1"], "*"),
        (&["FLUSHALL"], "*"),
    ] {
        told_before(&mut client, "GET a");
        server.run_all(causes);
        assert_eq!(told_before(&mut client, "PING"), told, "{causes:?}");
    }
    server.ok("SET a 1 PX 200");
    told_before(&mut client, "GET a");
    await_told(&mut client, "a");
    server.ok("SET a 1");
    told_before(&mut client, "EVAL \"return redis.call('get','a')\" 0");
    server.ok("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    await_told(&mut client, "a");
}

#[test]
fn the_options_choose_the_keys() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("ACL SETUSER narrow on nopass +@all ~user:1");
    for (options, requests, told) in [
        ("OPTIN", &["GET user:1", "CLIENT CACHING YES", "GET user:2", "GET other"][..], "user:2"),
        ("OPTOUT", &["GET user:1", "CLIENT CACHING NO", "MULTI", "GET user:2", "EXEC"], "user:1"),
        ("NOLOOP", &["GET other", "SET other 2"], "other"),
        ("BCAST PREFIX user:", &["GET other"], "user:1 user:2"),
        ("BCAST NOLOOP", &["SET own 1", "AUTH narrow x"], "user:1"),
        ("", &["GET other", "RESET", "HELLO 3"], ""),
    ] {
        let mut client = tracking(&server, options);
        requests
            .iter()
            .for_each(|request| assert_eq!(told_before(&mut client, request), "", "{options}: {request}"));
        server.ok("MSET user:1 1 user:2 1 other 1");
        assert_eq!(told_before(&mut client, "PING"), told, "{options}");
    }
    eventually("closed connections leave nothing", || server.info("tracking_clients") == "0");
    assert_eq!(server.info("tracking_total_keys"), "0");
}

#[test]
fn a_resp2_client_is_told_through_a_subscriber() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let (mut client, mut subscriber) = (server.connect(), server.connect());
    let id = subscriber.say("CLIENT ID")[1..].to_owned();
    subscriber.run("SUBSCRIBE __redis__:invalidate");
    assert_eq!(client.say(&format!("CLIENT TRACKING ON REDIRECT {id}")), "+OK");
    assert_eq!(client.say("GET a"), "$-1");
    assert!(server.run("CLIENT LIST").contains(&format!(" redir={id} ")));
    server.ok("SET a 1");
    let message = subscriber.frame().expect("a message");
    assert_eq!(message.as_elements().and_then(|words| words[2].as_elements()), Some(&[Frame::bulk("a")][..]));
}

/// A client that caches what it reads must end up with the last value or with none.
#[test]
fn no_invalidation_overtakes_the_reply_that_it_is_about() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "2"]);
    let (mut reader, mut writer, done) = (tracking(&server, ""), server.connect(), AtomicBool::new(false));
    thread::scope(|threads| {
        threads.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                writer.run_pipeline(&vec![vec!["INCR", "a"]; 8]);
            }
        });
        // A value is read again only after its invalidation, so one that came early leaves the reader waiting.
        let is_live = (0..2000).all(|_| {
            told_before(&mut reader, "GET a");
            reader.frame().is_ok_and(|frame| invalidated(&frame).is_some())
        });
        done.store(true, Ordering::Relaxed);
        assert!(is_live, "a stale value was never invalidated");
    });
}

#[test]
fn a_slot_that_leaves_invalidates_even_its_absent_keys() {
    simulate!();
    let [source, target] = join(blank(&[]));
    let (mut client, mut listener) = (tracking(&source, ""), tracking(&source, "BCAST"));
    source.await_reply("EXISTS a", "0");
    told_before(&mut client, "GET a");
    source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 15495 15495 NODE {}", target.id()));
    await_told(&mut client, "a");
    await_told(&mut listener, "*");
}

#[test]
fn a_replica_tells_of_writes_and_a_former_primary_of_its_failover() {
    simulate!();
    let [primary, replica, _voter] = shard::<3>(&[]);
    let (mut on_primary, mut on_replica) = (tracking(&primary, ""), tracking(&replica, ""));
    told_before(&mut on_replica, "READONLY");
    eventually("the replica serves reads", || {
        on_replica.ask("EXISTS a").is_ok_and(|reply| reply == Frame::Integer(0))
    });
    primary.await_reply("SET a 1", "OK");
    await_told(&mut on_replica, "a");
    told_before(&mut on_primary, "GET a");
    replica.take_over();
    await_told(&mut on_primary, "a");
}
