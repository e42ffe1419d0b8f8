//! Commands for looking around: CLUSTERSCAN, ZSCAN NOSCORES, COMMANDLOG and the filters of CLIENT LIST and KILL.

use nuthatch_harness::Server;
use nuthatch_proto::resp::Frame;
use nuthatch_proto::slot::Slot;

use crate::proxy::flatten;
use crate::{SERVER, blank, join};

/// Scans as a cluster client does. `between` runs after each page.
fn scan(nodes: &[Server], options: &str, mut between: impl FnMut(usize)) -> Vec<String> {
    let (mut cursor, mut node, mut keys) = ("0".to_owned(), 0, Vec::new());
    loop {
        let reply = nodes[node].connect().ask(&format!("CLUSTERSCAN {cursor} {options}")).expect("a reply");
        if matches!(&reply, Frame::Error(error) if error.starts_with("MOVED") || error.starts_with("TRYAGAIN"))
        {
            node = (node + 1) % nodes.len();
            continue;
        }
        let page = reply.as_elements().unwrap_or_else(|| panic!("{reply:?}"));
        keys.extend(flatten(&page[1]));
        cursor = page[0].as_text().expect("a cursor").to_owned();
        between(keys.len());
        if cursor == "0" {
            keys.sort();
            keys.dedup();
            return keys;
        }
    }
}

#[test]
fn a_cluster_scan_finds_every_key_although_its_slot_moves() {
    simulate!();
    let nodes = join(blank::<2>(&["--enable-debug-command", "yes"]));
    nodes[0].await_reply("SET a 1", "OK");
    nodes[0].ok("DEBUG POPULATE 300");
    nodes[0].ok("DEBUG POPULATE 300 {tag}");
    assert_eq!(scan(&nodes, "COUNT 7", |_| {}).len(), 601);
    let (slot, mut has_moved) = (Slot::of_key(b"tag"), false);
    let tagged = scan(&nodes, "MATCH {tag}*", |found| {
        if found >= 100 && !std::mem::replace(&mut has_moved, true) {
            nodes[0].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", nodes[1].id()));
            nodes[1].await_reply("EXISTS {tag}:0", "1");
        }
    });
    assert_eq!((tagged.len(), has_moved), (300, true));
    assert_eq!(scan(&nodes, "TYPE string", |_| {}).len(), 601);
    assert_eq!(scan(&nodes, &format!("SLOT {}", Slot::of_key(b"a")), |_| {}), ["a"]);
    assert_eq!(nodes[0].error("CLUSTERSCAN 5"), "ERR Invalid cursor");
}

#[test]
fn zscan_can_leave_out_the_scores() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&["ZADD z 1 a 2 b", "SADD s a"]);
    assert_eq!(
        flatten(&server.connect().run("ZSCAN z 0 NOSCORES").as_elements().expect("a page")[1]),
        ["a", "b"]
    );
    assert_eq!(server.error("SSCAN s 0 NOSCORES"), "ERR NOSCORES option can only be used in ZSCAN");
}

#[test]
fn large_requests_and_replies_are_logged() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.ok("CONFIG SET commandlog-request-larger-than 129 commandlog-reply-larger-than 109");
    server.ok("COMMANDLOG RESET large-request");
    for len in [100, 101] {
        server.run_all(&[&format!("SET k {}", "x".repeat(len)), "GET k"]);
    }
    for (log, bytes, name) in [("large-reply", 109, "GET"), ("large-request", 129, "SET")] {
        assert_eq!(server.run(&format!("COMMANDLOG LEN {log}")), "1");
        let entries = server.connect().run(&format!("COMMANDLOG GET -1 {log}"));
        let entry = entries.as_elements().and_then(|entries| entries[0].as_elements()).expect("an entry");
        assert_eq!((&entry[2], flatten(&entry[3])[0].as_str()), (&Frame::Integer(bytes), name));
        server.ok(&format!("COMMANDLOG RESET {log}"));
        assert_eq!(server.run(&format!("COMMANDLOG LEN {log}")), "0");
    }
    server.ok("CONFIG SET commandlog-execution-slower-than 0");
    assert!(server.last_reply(&["PING", "PING", "COMMANDLOG LEN slow"])[1..].parse::<u64>().unwrap() > 0);
}

#[test]
fn clients_are_selected_by_filters() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let (mut a, mut b) = (server.connect(), server.connect());
    for line in ["CLIENT SETNAME a", "CLIENT SETINFO LIB-NAME x", "CLIENT CAPA redirect", "SELECT 2"] {
        assert_eq!(a.say(line), "+OK");
    }
    assert_eq!([b.say("CLIENT SETNAME b"), b.say("CLIENT NO-EVICT on")], ["+OK"; 2]);
    let ids = [a.say("CLIENT ID"), b.say("CLIENT ID")].map(|id| id[1..].to_owned()).join(" ");
    for (filters, expected) in [
        ("IP 127.0.0.1 TYPE normal USER default", "ab"),
        ("NAME a", "a"),
        ("NOT-NAME a", "b"),
        ("LIB-NAME x DB 2 CAPA r", "a"),
        ("FLAGS e", "b"),
        ("NOT-FLAGS e NOT-TYPE primary", "a"),
        ("MAXAGE 100000", ""),
        ("IDLE 100000", ""),
        (&format!("ID {ids} NOT-DB 2"), "b"),
        (&format!("NOT-ID {ids}"), ""),
    ] {
        let list = server.run(&format!("CLIENT LIST {filters}"));
        let mut names: Vec<_> = list.split(' ').filter_map(|field| field.strip_prefix("name=")).collect();
        // Two IO threads may register their clients in either order.
        names.sort_unstable();
        assert_eq!(names.concat(), expected, "{filters}: {list}");
    }
    for (filters, expected) in [
        ("ID 0", "ERR client-id should be greater than 0"),
        ("ID 1 ADDR", "ERR syntax error"),
        ("TYPE x", "ERR Unknown client type 'x'"),
        ("USER x", "ERR No such user 'x'"),
        ("SKIPME x", "ERR syntax error"),
        ("MAXAGE 0", "ERR maxage should be greater than 0"),
        ("NOT-IDLE 1", "ERR syntax error"),
        ("DB 16", "ERR DB number should be between 0 and 15"),
    ] {
        assert_eq!(server.error(&format!("CLIENT KILL {filters}")), expected);
    }
    assert_eq!(server.run("CLIENT KILL LIB-NAME x"), "1");
    a.expect_closed();
    assert_eq!(b.say("PING"), "+PONG");
}
