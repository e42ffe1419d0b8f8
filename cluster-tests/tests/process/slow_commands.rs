//! A slow command delays only its own thread and the requests that need its slots. KEYS runs in steps.

use std::collections::BTreeSet;
use std::time::Instant;

use nuthatch_harness::{Connection, Server, TIMEOUT, eventually};

use crate::SERVER;

/// LCS refuses texts whose table would exceed `proto-max-bulk-len`.
const LONGEST_LCS_TEXT: usize = 11_000;

/// Whether a reply has begun to arrive.
fn is_answered(connection: &Connection) -> bool {
    let socket = connection.stream();
    socket.set_nonblocking(true).expect("it is open");
    let has_bytes = socket.peek(&mut [0]).is_ok();
    socket.set_nonblocking(false).expect("it is open");
    has_bytes
}

/// Whether the observer sees that the client's request is deferred before it is answered.
fn is_deferred(observer: &mut Connection, client: &Connection) -> bool {
    let address = format!(" addr={} ", client.stream().local_addr().expect("it is open"));
    while !is_answered(client) {
        observer.send_line("CLIENT LIST");
        if observer.bulk().lines().any(|line| line.contains(&address) && !line.contains(" argv-mem=0 ")) {
            return true;
        }
    }
    false
}

#[test]
fn requests_for_a_busy_slot_are_deferred_and_then_run_once() {
    // Each connection gets a thread of its own.
    let server = Server::standalone(SERVER, &["--io-threads", "8"]);
    let [mut slow, mut client, mut observer] = [(); 3].map(|()| server.connect());
    let mut increments = 0;
    for request in [
        &["INCR {a}count"][..],
        &["MGET other {a}count"],
        &["RPUSH {a}list x", "BLPOP {a}list 0"],
        &["UNWATCH", "WATCH {a}watched"],
        &["MULTI", "INCR {a}count", "EXEC"],
        &["MULTI", "INFO server", "EXEC"],
        &["EVAL \"return redis.call('INCR', KEYS[1])\" 1 {a}count"],
        &["EVAL \"return redis.call('INCR', '{a}count')\" 0"],
        &["DBSIZE"],
        &["SCAN 0"],
        &["KEYS *"],
        &["INFO keyspace"],
    ] {
        let (last, queued) = request.split_last().expect("it has a command");
        let mut length = 2_000;
        eventually(last, || {
            // A request is deferred only after a short wait, which LCS must outlast on any machine.
            length = (length * 3 / 2).min(LONGEST_LCS_TEXT);
            slow.run(&format!("SET {{a}}text {}", "x".repeat(length)));
            for line in queued {
                client.run(line);
            }
            slow.send_line("LCS {a}text {a}text LEN");
            observer.run("PING");
            client.send_line(last);
            let was_deferred = is_deferred(&mut observer, &client);
            assert_eq!(client.frame().expect("it is answered").as_error(), None, "{last}");
            assert_eq!(slow.reply(), format!(":{length}"));
            increments += usize::from(request.concat().contains("INCR"));
            was_deferred
        });
    }
    assert_eq!(server.run("GET {a}count"), increments.to_string());
}

#[test]
fn a_series_of_slow_commands_starves_neither_their_slot_nor_the_global_lock() {
    let server = Server::standalone(SERVER, &["--io-threads", "4"]);
    let [mut slow, mut client] = [(); 2].map(|()| server.connect());
    slow.run("SETRANGE text 2000 x");
    for request in ["STRLEN text", "EVAL \"return redis.call('STRLEN', 'text')\" 0", "SAVE", "FLUSHALL"] {
        slow.send("LCS text text LEN\r\n".repeat(4));
        assert_eq!(slow.reply(), ":2001");
        client.send_line(request);
        let began = Instant::now();
        while !is_answered(&client) {
            slow.send_line("LCS text text LEN");
            assert!(slow.reply().starts_with(':'));
            assert!(began.elapsed() < TIMEOUT, "{request} is starved");
        }
        assert!(!client.reply().starts_with('-'), "{request}");
        for _ in 0..3 {
            assert!(slow.reply().starts_with(':'));
        }
    }
}

#[test]
fn keys_yields_and_lists_each_lasting_key_once_while_tables_change() {
    for prefix in ["key", "{tag}"] {
        let server = Server::standalone(SERVER, &["--io-threads", "1"]);
        let [mut client, mut writer] = [(); 2].map(|()| server.connect());
        writer.run(&format!("DEBUG POPULATE 50000 {prefix}"));
        let mut added = 0;
        eventually("the thread serves others during KEYS", || {
            client.send_line(&format!("KEYS {prefix}:*"));
            let has_yielded = is_deferred(&mut writer, &client);
            while !is_answered(&client) {
                let pairs = Vec::from_iter((added..added + 200).map(|n| format!("{prefix}-{n} v")));
                writer.run(&format!("MSET {}", pairs.join(" ")));
                added += 200;
            }
            assert_eq!(client.line().trim_end(), "*50000");
            let keys = BTreeSet::from_iter((0..50_000).map(|_| client.bulk()));
            assert_eq!(keys.len(), 50_000);
            has_yielded
        });
    }
}
