//! The `FT.*` commands where they meet the rest of the server. `clients/search` runs the libraries that use them.

mod cluster;
mod edits;
mod libraries;
mod memory;
mod model;
mod moving;
mod queries;
mod syntax;

use std::io::{Read, Write};
use std::path::Path;
use std::{fs, thread};

use nuthatch_harness::{Connection, Kind, Server, eventually};
use nuthatch_proto::resp::Frame;

use crate::SERVER;

const CREATE: &str = "FT.CREATE i PREFIX 1 doc: SCHEMA n NUMERIC t TAG body TEXT";
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/fixtures/indexes-v1");

/// A reply on one line, with arrays and maps in brackets.
pub(crate) fn show(reply: &Frame) -> String {
    let list = |frames: &mut dyn Iterator<Item = &Frame>| {
        format!("[{}]", Vec::from_iter(frames.map(show)).join(" "))
    };
    if let Frame::Map(pairs) = reply {
        list(&mut pairs.iter().flat_map(|(name, value)| [name, value]))
    } else if let Frame::Array(elements) | Frame::Set(elements) = reply {
        list(&mut elements.iter())
    } else if let Frame::Integer(number) = reply {
        number.to_string()
    } else if let Some(error) = reply.as_error() {
        format!("-{error}")
    } else {
        reply
            .as_bytes()
            .map_or_else(|| format!("{reply:?}"), |bytes| String::from_utf8_lossy(bytes).into_owned())
    }
}

#[track_caller]
fn ask(client: &mut Connection<impl Read + Write>, line: &str) -> String {
    client.send_line(line);
    show(&client.frame().expect("the server answers"))
}

/// An expected error need only begin the reply.
#[track_caller]
fn check(client: &mut Connection, transcript: &[(&str, &str)]) {
    for (line, expected) in transcript {
        let reply = ask(client, line);
        assert!(
            reply == *expected || (expected.starts_with('-') && reply.starts_with(expected)),
            "{line}: {reply}"
        );
    }
}

/// Stores `doc:0` and so on, each with its number.
fn store(client: &mut Connection, count: usize) {
    let request = |n: usize| {
        Vec::from_iter(format!("HSET doc:{n} n {n} t x body word{n}").split(' ').map(str::to_owned))
    };
    for requests in Vec::from_iter((0..count).map(request)).chunks(1000) {
        client.run_pipeline(requests);
    }
}

fn info(client: &mut Connection, index: &str, name: &str) -> String {
    let reply = client.run(&format!("FT.INFO {index}"));
    let pair =
        reply.as_elements().into_iter().flat_map(|all| all.chunks(2)).find(|pair| show(&pair[0]) == name);
    show(&pair.expect("FT.INFO has the field")[1])
}

#[test]
fn definitions_last_through_restarts_and_end_with_a_flush() {
    simulate!();
    for persistence in [["--appendonly", "yes"], ["--save", "3600 1"]] {
        let mut server = Server::standalone(SERVER, &persistence);
        let mut restart = |transcript: &[(&str, &str)]| {
            server.stop();
            server.restart();
            check(&mut server.connect(), transcript);
        };
        restart(&[
            (CREATE, "OK"),
            ("HSET doc:1 n 1", "1"),
            ("SELECT 2", "OK"),
            ("FT._LIST", "[]"),
            (CREATE, "OK"),
        ]);
        restart(&[
            ("FT.SEARCH i *", "[1 doc:1 [n 1]]"),
            (CREATE, "-Index already exists"),
            ("FT.CREATE \"a b%\\xff\" ON JSON SCHEMA $.n NUMERIC", "OK"),
            ("FT.DROPINDEX i", "OK"),
        ]);
        restart(&[
            ("FT._LIST", "[a b%\u{fffd}]"),
            ("EXISTS doc:1", "1"),
            ("FLUSHDB", "OK"),
            ("FT._LIST", "[]"),
        ]);
        restart(&[("FT._LIST", "[]"), ("SELECT 2", "OK"), ("FT._LIST", "[i]"), ("FLUSHALL", "OK")]);
        restart(&[("SELECT 2", "OK"), ("FT.SEARCH i *", "-Unknown index name")]);
    }
}

/// Every later release must read these files, so never regenerate them.
#[test]
fn stored_definitions_of_version_1_are_loaded() {
    simulate!();
    for (appendonly, folder) in [("no", ""), ("yes", "appendonlydir")] {
        let mut server = Server::stopped(Kind::Standalone, SERVER, &["--appendonly", appendonly]);
        fs::create_dir_all(server.dir().join(folder)).unwrap();
        for file in fs::read_dir(Path::new(FIXTURES).join(folder))
            .unwrap()
            .flatten()
            .filter(|file| file.path().is_file())
        {
            fs::copy(file.path(), server.dir().join(folder).join(file.file_name())).unwrap();
        }
        server.restart();
        check(
            &mut server.connect(),
            &[
                ("FT.SEARCH i '@t:{x} run'", "[1 doc:1 [n 1 t x body running]]"),
                ("SELECT 1", "OK"),
                ("FT.SEARCH 'a b' '@n:[2 2]' NOCONTENT", "[1 json]"),
            ],
        );
    }
}

#[test]
fn a_replica_gets_definitions_from_the_snapshot_and_from_the_stream() {
    simulate!();
    for load in ["disabled", "swapdb"] {
        let primary = Server::standalone(SERVER, &["--repl-diskless-sync-delay", "0"]);
        let replica = Server::standalone(SERVER, &["--repl-diskless-load", load]);
        replica.ok("FT.CREATE own SCHEMA n NUMERIC");
        primary.run_all(&[CREATE, "HSET doc:1 n 1", "HSET doc:2 n text"]);
        replica.follow(&primary);
        let (writer, reader) = (&mut primary.connect(), &mut replica.connect());
        check(
            reader,
            &[("FT._LIST", "[i]"), ("FT.SEARCH i * NOCONTENT", "[1 doc:1]"), ("FT.DROPINDEX i", "-READONLY")],
        );
        check(
            writer,
            &[("FT.CREATE j SCHEMA t TAG", "OK"), ("FT.DROPINDEX i DD", "OK"), ("WAIT 1 60000", "1")],
        );
        check(reader, &[("FT._LIST", "[j]"), ("KEYS *", "[doc:2]")]);
        check(writer, &[("FLUSHALL", "OK"), (CREATE, "OK"), ("WAIT 1 60000", "1")]);
        check(reader, &[("FT._LIST", "[i]")]);
    }
}

#[test]
fn transactions_and_scripts_see_their_own_writes() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let script = "redis.call('HSET', 'doc:2', 'n', 2) return redis.call('FT.SEARCH', 'i', '*', 'NOCONTENT')";
    check(
        &mut server.connect(),
        &[
            ("MULTI", "OK"),
            (CREATE, "QUEUED"),
            ("HSET doc:1 n 1", "QUEUED"),
            ("FT.SEARCH i *", "QUEUED"),
            ("EXEC", "[OK 1 [1 doc:1 [n 1]]]"),
            (&format!("EVAL \"{script}\" 0"), "[2 doc:1 doc:2]"),
            ("MULTI", "OK"),
            ("FT.DROPINDEX i DD", "QUEUED"),
            ("DBSIZE", "QUEUED"),
            ("EXEC", "[OK 0]"),
        ],
    );
}

#[test]
fn a_query_shows_no_part_of_a_script_and_ends_at_its_timeout() {
    simulate!();
    let server = Server::standalone(SERVER, &["--busy-reply-threshold", "600000"]);
    let client = &mut server.connect();
    server.run_all(&[CREATE, "HSET doc:1 n 1", "SET stop 0"]);
    let mut script = server.connect();
    let endless = "redis.call('HSET', KEYS[1], 'n', 2) while true do end";
    script.send_line(&format!("EVAL \"{endless}\" 1 doc:1"));
    eventually("the query times out", || {
        let reply = ask(client, "FT.SEARCH i * TIMEOUT 50");
        assert!(reply == "[1 doc:1 [n 1]]" || reply.starts_with("-ERR Timeout limit"), "{reply}");
        reply.starts_with('-')
    });
}

#[test]
fn expensive_queries_end_with_errors() {
    // Real time: only computing makes the queries time out.
    let server = Server::standalone(SERVER, &["--search-timeout", "600000"]);
    let client = &mut server.connect();
    server.ok(CREATE);
    store(client, 5000);
    client.run_words(&["HSET", "doc:long", "body", &"ab ".repeat(500_000)]);
    assert_eq!(ask(client, "FT.SEARCH i * LIMIT 0 0"), "[5001]");
    for query in [
        Vec::from_iter((0..2000).map(|n| format!("%%%word{n}%%%"))).join("|"),
        format!("\"{}\"", "ab ".repeat(2000)),
    ] {
        let reply = client.call(&["FT.SEARCH", "i", &query, "TIMEOUT", "20"]).unwrap();
        assert!(show(&reply).starts_with("-ERR Timeout limit"), "{}", show(&reply));
    }
    for (query, limit) in
        [("(".repeat(100_000), "levels"), ("a1 ".repeat(100_000), "operands"), ("x".repeat(2 << 20), "bytes")]
    {
        assert!(show(&client.call(&["FT.SEARCH", "i", &query]).unwrap()).ends_with(limit));
    }
    check(
        client,
        &[
            ("CONFIG SET search-max-result-size 100kb", "OK"),
            ("FT.SEARCH i ab", "-ERR The result exceeds"),
            ("FT.SEARCH i ab NOCONTENT", "[1 doc:long]"),
            ("FT.AGGREGATE i * LOAD 1 n", "-ERR The result exceeds"),
            (
                &format!("FT.AGGREGATE i * LIMIT 0 10 SORTBY 2000{}", " @n".repeat(2000)),
                "-ERR The result exceeds",
            ),
            ("FT.AGGREGATE i * LOAD 1 n LIMIT 1 1", "[1 [n 1]]"),
        ],
    );
}

#[test]
fn the_work_on_one_document_is_bounded() {
    // Real time: only computing makes the query time out.
    let server = Server::standalone(SERVER, &["--search-timeout", "600000"]);
    let client = &mut server.connect();
    server.ok("FT.CREATE j ON JSON SCHEMA $.n NUMERIC");
    client.run_words(&["JSON.SET", "json", "$", &format!("[{}0]", r#"{"a":1},"#.repeat(50_000))]);
    let paths = Vec::from_iter((0..2000).map(|n| format!("$..z{n}"))).join(" ");
    check(client, &[(&format!("FT.SEARCH j * RETURN 2000 {paths}"), "-ERR The query's JSON paths exceed")]);

    server.ok(CREATE);
    let words = Vec::from_iter((0..70_000).map(|n| format!("w{n}"))).join(" ");
    client.run_words(&["HSET", "doc:words", "body", &words]);
    client.run_words(&["HSET", "doc:digits", "b", &"1".repeat(3 << 20)]);
    eventually("the index is built", || info(client, "i", "indexing") == "0");
    assert_eq!(info(client, "i", "hash_indexing_failures"), "0");
    let apply =
        |term: &str| format!("FT.AGGREGATE i * LOAD 1 b APPLY {} AS x TIMEOUT 20", [term; 1500].join("+"));
    check(
        client,
        &[
            (&apply("(@b==@b)"), "-ERR Timeout limit"),
            ("FT.AGGREGATE i * LOAD 1 b APPLY @b+1 AS x", "-ERR Cannot convert"),
        ],
    );
}

#[test]
fn a_user_needs_every_key_under_every_prefix() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run_all(&[
        CREATE,
        "FT.CREATE two PREFIX 2 doc: secret: SCHEMA n NUMERIC",
        "HSET doc:1 n 1",
        "HSET doc:2 n 2",
    ]);
    let cursor = show(&server.connect().run("FT.AGGREGATE i * WITHCURSOR COUNT 1").as_elements().unwrap()[1]);
    let found = "[2]";
    for (rules, index, expected) in [
        ("+@read ~doc:*", "i", found),
        ("+@search %R~d?c*", "i", found),
        ("+@read ~doc:*", "two", "-NOPERM"),
        ("+@read ~doc:1*", "i", "-NOPERM"),
        ("+@read ~doc:", "i", "-NOPERM"),
        ("+@read %W~*", "i", "-NOPERM"),
        ("+@all -@search ~*", "i", "-NOPERM"),
        ("+@read ~x (+get ~*)", "i", "-NOPERM"),
        ("+get (+ft.search ~*)", "two", found),
    ] {
        server.ok(&format!("ACL SETUSER u reset on nopass {rules}"));
        check(
            &mut server.connect(),
            &[("AUTH u x", "OK"), (&format!("FT.SEARCH {index} * LIMIT 0 0"), expected)],
        );
    }
    server.ok("ACL SETUSER u reset on nopass +@all %R~doc:*");
    check(
        &mut server.connect(),
        &[
            ("AUTH u x", "OK"),
            ("FT.CREATE all SCHEMA n NUMERIC", "-NOPERM"),
            ("FT.INFO two", "-NOPERM"),
            ("EVAL \"return redis.pcall('FT.AGGREGATE', 'two', '*')\" 0", "-NOPERM"),
            (&format!("FT.CURSOR READ i {cursor}"), "-Cursor not found"),
            ("FT.DROPINDEX i DD", "-NOPERM"),
            ("FT.ALTER i SCHEMA ADD x TAG", "-NOPERM"),
            ("FT.ALIASADD a i", "-NOPERM"),
            ("FT.SEARCH two @missing:(", "-NOPERM"),
            ("FT.DROPINDEX i", "-NOPERM"),
        ],
    );
}

#[test]
fn a_user_who_has_filled_the_cursors_loses_the_oldest_to_another() {
    simulate!();
    const OPEN: &str = "FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 1";
    let server = Server::standalone(SERVER, &["--search-timeout", "600000"]);
    server.run_all(&[CREATE, "HSET doc:1 n 1", "HSET doc:2 n 2", "ACL SETUSER u on nopass +@all ~*"]);
    let (greedy, other) = (&mut server.connect(), &mut server.connect());
    let opened = greedy.ask_all(&vec![Vec::from_iter(OPEN.split(' ')); 1024]).unwrap();
    assert!(opened.iter().all(|reply| reply.as_error().is_none()));
    check(greedy, &[(OPEN, "-ERR A node keeps at most 1024 cursors")]);
    check(other, &[("AUTH u x", "OK")]);
    assert!(ask(other, OPEN).starts_with('['));
    check(greedy, &[(OPEN, "-ERR A node keeps at most 1024 cursors")]);
    let read = |reply: &Frame| format!("FT.CURSOR READ i {}", show(&reply.as_elements().unwrap()[1]));
    assert_eq!(opened.iter().filter(|reply| ask(greedy, &read(reply)).starts_with('-')).count(), 1);
}

#[test]
fn indexes_that_share_a_scan_get_their_own_documents() {
    simulate!();
    let mut server = Server::standalone(SERVER, &["--search-timeout", "600000"]);
    let indexes = [
        ("a", "HASH PREFIX 1 a", 2),
        ("ab", "HASH PREFIX 2 ab b", 2),
        ("all", "HASH", 4),
        ("json", "JSON", 1),
    ];
    server.run_all(&["HSET a n 1", "HSET ab n 1", "HSET b n 1", "HSET c n 1", "JSON.SET abc $ {}"]);
    for (name, keys, _) in indexes {
        server.ok(&format!("FT.CREATE {name} ON {keys} TEMPORARY 60 SCHEMA $.n AS n NUMERIC"));
    }
    server.ok("SAVE");
    server.restart();
    // A query would read the slots for its own index.
    eventually("the indexes are built", || {
        indexes.iter().all(|(name, ..)| info(&mut server.connect(), name, "indexing") == "0")
    });
    for (name, _, count) in indexes {
        check(&mut server.connect(), &[(&format!("FT.SEARCH {name} * LIMIT 0 0"), &format!("[{count}]"))]);
    }
}

#[test]
fn concurrent_writers_and_drops_never_show_a_hit_that_fails_its_filter() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "3", "--search-timeout", "600000"]);
    server.ok(CREATE);
    store(&mut server.connect(), 500);
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let client = &mut server.connect();
            for round in 0..4000 {
                client.run(&format!(
                    "HSET doc:moving{} n {} t {}",
                    round % 7,
                    -1 - round % 5,
                    ["x", "y"][round as usize % 2]
                ));
                client.run(&format!("PEXPIRE doc:moving{} {}", round % 11, round % 3));
                if round % 500 == 0 {
                    client.run_pipeline(&[
                        vec!["MULTI"],
                        vec!["FT.DROPINDEX", "i"],
                        CREATE.split(' ').collect(),
                        vec!["EXEC"],
                    ]);
                }
            }
        });
        let client = &mut server.connect();
        while !writer.is_finished() {
            let reply = ask(client, "FT.SEARCH i @t:{x} SORTBY n RETURN 1 t LIMIT 0 20");
            assert_eq!(reply.matches("[t x]").count(), 20, "{reply}");
            assert!(reply.contains(" doc:12 "), "{reply}");
        }
    });
}
