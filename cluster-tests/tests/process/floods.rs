//! Everything that clients can grow has a share of `memory-limit`. A flood of it leaves a full cache within its limit and at work.

use std::io::{Read, Write};
use std::thread;

use nuthatch_harness::{Connection, Server, eventually};
use nuthatch_proto::resp::encode_request;

use crate::request_memory::{LIMIT, fill, full_cache, store};

/// Returns the clients that still hold memory.
type Flood = fn(&Server) -> Vec<Connection>;

/// Each test floods one thing.
macro_rules! floods {
    ($($name:ident: $flood:expr,)*) => {$(
        #[test]
        fn $name() {
            simulate!();
            check($flood);
        }
    )*};
}

floods! {
    short_messages: |server| publish(server, Reader::Fast, 5_000, 100),
    long_messages: |server| publish(server, Reader::Fast, 100, 5_000),
    huge_messages: |server| publish(server, Reader::Fast, 2, 1_000_000),
    unread_short_messages: |server| publish(server, Reader::Stalled, 10_000, 100),
    unread_long_messages: |server| publish(server, Reader::Stalled, 3_000, 20_000),
    waiting_readers: waiting_readers_of_a_stream,
    keyspace_events: |server| {
        server.ok("CONFIG SET notify-keyspace-events KEA");
        let subscribers = clients(server, 50, "PSUBSCRIBE __key*");
        store(server, "new:", 0..20_000, 1000);
        subscribers
    },
    monitors: |server| {
        let monitors = clients(server, 100, "MONITOR");
        repeat(server, 10_000, |number| format!("ECHO {number}{}", "e".repeat(10_000)));
        monitors
    },
    tracking: |server| names(server, &["HELLO 3", "CLIENT TRACKING ON"], "MGET"),
    watched_keys: |server| names(server, &[], "WATCH"),
    channels: |server| names(server, &[], "SUBSCRIBE"),
    cursors: |server| {
        create_index(server);
        repeat(server, 1_000, |_| "FT.AGGREGATE index * LOAD * WITHCURSOR COUNT 1".to_owned())
    },
    scripts: |server| repeat(server, 1_000, |number| format!("EVAL return'{number}{}' 0", "s".repeat(100_000))),
    loaded_scripts: |server| repeat(server, 1_000, |number| format!("SCRIPT LOAD return'{number}{}'", "s".repeat(100_000))),
    query_texts: |server| {
        create_index(server);
        let tags = Vec::from_iter((0..60_000).map(|tag| tag.to_string())).join("|");
        let mut clients = Vec::from_iter((0..40).map(|_| server.connect()));
        for client in &mut clients {
            send(client, &["FT.SEARCH", "index", &format!("@tag:{{{tags}}}"), "LIMIT", "0", "0"]);
        }
        for client in &mut clients {
            assert_eq!(client.frame().expect("a reply").as_error(), None);
        }
        clients
    },
    logs: |server| {
        server.ok("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 1000000 acllog-max-len 1000000");
        let keys = format!(" {}", "k".repeat(200)).repeat(31);
        repeat(server, 20_000, |_| format!("EXISTS{keys}"));
        repeat(server, 10_000, |number| format!("AUTH {number}{} wrong", "u".repeat(10_000)))
    },
    unread_sockets: |server| {
        server.run(&format!("RPUSH page{}", format!(" {}", "v".repeat(1000)).repeat(100)));
        let mut clients = Vec::from_iter((0..500).map(|_| server.connect()));
        for client in &mut clients {
            client.send("LRANGE page 0 -1\r\n".repeat(100));
        }
        thread::sleep(std::time::Duration::from_secs(2));
        clients
    },
}

#[test]
fn loaded_scripts_may_exceed_their_share_while_memory_is_free() {
    simulate!();
    let server = full_cache(&[]);
    let mut client = server.connect();
    for number in 0..400 {
        client.run_words(&["SCRIPT", "LOAD", &format!("return '{number}{}'", "s".repeat(100_000))]);
    }
    assert_eq!(server.number("number_of_cached_scripts"), 400);
}

fn check(flood: Flood) {
    let server = full_cache(&[]);
    fill(&server, "key:");
    let keys = || server.run("DBSIZE").parse::<usize>().expect("a number");
    let before = keys();
    let holders = flood(&server);
    let left = keys();
    store(&server, "after:", 0..2_000, 1000);
    let memory = server.run("INFO memory");
    assert!(server.peak_resident() <= LIMIT, "the process took {} bytes: {memory}", server.peak_resident());
    assert!(2 * left.min(keys()) >= before, "{left} of {before} keys are left: {memory}");
    drop(holders);
}

fn send(client: &mut Connection, words: &[&str]) {
    let mut request = Vec::new();
    encode_request(&mut request, words);
    client.send(request);
}

/// So many clients that have run a command.
fn clients(server: &Server, count: usize, line: &str) -> Vec<Connection> {
    let mut clients = Vec::from_iter((0..count).map(|_| server.connect()));
    for client in &mut clients {
        client.run(line);
    }
    clients
}

/// Runs commands whose replies do not matter.
fn repeat(server: &Server, count: usize, line: impl Fn(usize) -> String) -> Vec<Connection> {
    let mut client = server.connect();
    for number in 0..count {
        send(&mut client, &Vec::from_iter(line(number).split(' ')));
        client.frame().expect("a reply");
    }
    vec![client]
}

#[derive(Clone, Copy, PartialEq)]
enum Reader {
    Fast,
    Stalled,
}

/// Sends messages to 250 subscribers in one pipeline. Those that read get all of them.
fn publish(server: &Server, reader: Reader, count: usize, len: usize) -> Vec<Connection> {
    let subscribers = clients(server, 250, "SUBSCRIBE news");
    let message = "m".repeat(len);
    let mut delivery = Vec::new();
    encode_request(&mut delivery, &["message", "news", &message]);
    let expected = (count * delivery.len()) as u64;
    thread::scope(|scope| {
        for subscriber in subscribers.iter().filter(|_| reader == Reader::Fast) {
            let mut messages = subscriber.stream().take(expected);
            scope.spawn(move || {
                assert_eq!(std::io::copy(&mut messages, &mut std::io::sink()).ok(), Some(expected))
            });
        }
        server.connect().run_pipeline(&vec![vec!["PUBLISH", "news", &message]; count]);
    });
    subscribers
}

fn waiting_readers_of_a_stream(server: &Server) -> Vec<Connection> {
    let mut readers = Vec::from_iter((0..250).map(|_| server.connect()));
    for reader in &mut readers {
        reader.send_line("XREAD BLOCK 0 STREAMS events $");
    }
    eventually("they wait", || server.number("blocked_clients") == 250);
    let value = "v".repeat(500_000);
    server.connect().run_words(&["XADD", "events", "*", "field", &value]);
    for reader in &mut readers {
        assert!(format!("{:?}", reader.frame().expect("a reply")).len() > value.len());
    }
    readers
}

/// One client names 500,000 keys or channels, and reads what it is sent. It may be disconnected for that.
fn names(server: &Server, setup: &[&str], command: &str) -> Vec<Connection> {
    let mut client = server.connect();
    for line in setup {
        client.run(line);
    }
    let mut stream = client.stream();
    thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            let mut has_ended = false;
            while !has_ended && let Ok(len @ 1..) = stream.read(&mut buffer) {
                has_ended = buffer[..len].windows(4).any(|bytes| bytes == b"last");
            }
        });
        for batch in 0..5_000 {
            let names = String::from_iter((0..100).map(|name| format!(" name:{batch}:{name}")));
            if stream.write_all(format!("{command}{names}\r\n").as_bytes()).is_err() {
                return;
            }
        }
        let _ = stream.write_all(b"PING last\r\n");
    });
    vec![client]
}

fn create_index(server: &Server) {
    server.ok("FT.CREATE index PREFIX 1 doc: SCHEMA tag TAG");
    let text = "t".repeat(500);
    let write = |number| format!("HSET doc:{number} tag {number} text {text}");
    repeat(server, 1_000, write);
}
