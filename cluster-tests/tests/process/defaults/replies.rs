//! The proxy port acts as one server, and replies are right.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::Duration;

use nuthatch_harness::{Cluster, Connection, Server, Shape, eventually};

use crate::SERVER;
use crate::proxy::{flatten, run};

/// The key `b` is in the first shard, and `a` in the second.
fn two_shards(options: &[&str]) -> Cluster {
    Cluster::start_with(Shape::Sharded { shards: 2, replicas: 0 }, |_| {
        Server::start_with_listeners(SERVER, options)
    })
}

fn pipeline(client: &mut Connection, lines: impl IntoIterator<Item = String>) {
    let requests =
        Vec::from_iter(lines.into_iter().map(|line| Vec::from_iter(line.split(' ').map(str::to_owned))));
    client.run_pipeline(&requests);
}

#[test]
fn a_cursor_in_a_collection_holds_through_a_migration() {
    simulate!();
    let nodes = two_shards(&[]);
    let client = &mut nodes[0].connect_proxy();
    for (add, scan, width) in [
        ("HSET {b}h # 1", "HSCAN {b}h", 2),
        ("SADD {b}s #", "SSCAN {b}s", 1),
        ("ZADD {b}z 1 #", "ZSCAN {b}z", 2),
    ] {
        pipeline(client, (0..2000).map(|n| add.replace('#', &format!("m{n}"))));
        let mut seen = BTreeSet::new();
        let mut cursor = "0".to_owned();
        for page in 0.. {
            let words = flatten(&client.ask(&format!("{scan} {cursor} COUNT 100")).unwrap());
            seen.extend(words[1..].iter().step_by(width).cloned());
            cursor.clone_from(&words[0]);
            assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
            if cursor == "0" {
                break;
            }
            if page == 10 {
                nodes.migrate(3300..=3300, 1 - nodes.owner(3300));
            }
        }
        assert_eq!(seen.len(), 2000, "{scan}");
    }
}

#[test]
fn a_pipeline_holds_a_write_back_behind_an_earlier_one() {
    simulate!();
    for (options, is_held) in [(&[][..], true), (&["--preset", "cache"], false)] {
        let nodes = two_shards(options);
        nodes[1].ok("CLIENT PAUSE 2000 WRITE");
        let mut producer = nodes[0].connect_proxy();
        thread::scope(|scope| {
            scope.spawn(|| pipeline(&mut producer, ["SET a payload", "LPUSH b a"].map(str::to_owned)));
            sleep(Duration::from_secs(1));
            assert_eq!(nodes[0].run("LLEN b") == "0", is_held);
        });
        assert_eq!(nodes[0].run("LLEN b"), "1");
    }
}

#[test]
fn mset_is_split_only_by_consent() {
    simulate!();
    let nodes = two_shards(&[]);
    let client = &mut nodes[0].connect_proxy();
    for command in ["MSET a 1 b 1", "JSON.MSET a $ 1 b $ 1"] {
        let refusal = client.say(command);
        assert!(
            refusal.starts_with("-CROSSSLOT")
                && refusal.contains("proxy-split-transactions yes or preset cache")
        );
    }
    assert_eq!([client.say("EXISTS a b"), client.say("MSET {a}1 1 {a}2 2")], [":0", "+OK"]);
    for consent in [["--proxy-split-transactions", "yes"], ["--preset", "cache"]] {
        assert_eq!(two_shards(&consent)[0].connect_proxy().say("MSET a 1 b 1"), "+OK");
    }
}

#[test]
fn keys_and_dbsize_describe_one_moment() {
    // Real time: the renames must run on another thread, and between the steps of KEYS.
    let server = Server::standalone(SERVER, &["--io-threads", "2", "--save", ""]);
    server.ok("DEBUG POPULATE 50000");
    let (mut reader, mut worker) = (server.connect(), server.connect());
    pipeline(&mut worker, (0..20).map(|job| format!("SET job:{job}:a 1")));
    let is_done = AtomicBool::new(false);
    let seen = thread::scope(|scope| {
        scope.spawn(|| {
            for [from, to] in
                [["a", "b"], ["b", "a"]].into_iter().cycle().take_while(|_| !is_done.load(Relaxed))
            {
                pipeline(&mut worker, (0..20).map(|job| format!("RENAME job:{job}:{from} job:{job}:{to}")));
            }
        });
        let seen = Vec::from_iter(
            (0..30).map(|_| (flatten(&reader.ask("KEYS job:*").unwrap()), reader.say("DBSIZE"))),
        );
        is_done.store(true, Relaxed);
        seen
    });
    for (keys, size) in seen {
        let jobs = BTreeSet::from_iter(keys.iter().map(|key| key.split(':').nth(1)));
        assert_eq!((keys.len(), jobs.len(), &*size), (20, 20, ":50020"), "{keys:?}");
    }
}

#[test]
fn a_library_and_the_settings_of_cjson_have_one_state() {
    simulate!();
    let server = Server::standalone(SERVER, &["--io-threads", "4"]);
    let mut clients = [(); 4].map(|()| server.connect());
    for (name, state, step) in [
        ("number", "local n = 0", "n = n + 1 return n"),
        (
            "table",
            "local t = {} local function add() t[#t + 1] = 1 end local function size() return #t end",
            "add() return size()",
        ),
    ] {
        let code =
            format!("#!lua name={name}\n{state} redis.register_function('{name}', function() {step} end)");
        clients[0].run_words(&["FUNCTION", "LOAD", &code]);
        for count in 1..=8 {
            assert_eq!(run(&mut clients[count % 4], &format!("FCALL {name} 0")), count.to_string());
        }
        assert_eq!(run(&mut clients[0], &format!("MULTI; FCALL {name} 0; EXEC")), "OK; QUEUED; 9");
        clients[0].run_words(&["FUNCTION", "LOAD", "REPLACE", &code]);
        assert_eq!(run(&mut clients[1], &format!("FCALL {name} 0")), "1");
    }
    let encoded = |clients: &mut [Connection; 4]| {
        clients
            .each_mut()
            .map(|client| flatten(&client.run_words(&["EVAL", "return cjson.encode(1 / 3)", "0"])).concat())
    };
    clients[0].run_words(&["EVAL", "cjson.encode_number_precision(2)", "0"]);
    assert_eq!(encoded(&mut clients), ["0.33"; 4]);
    server.ok("SCRIPT FLUSH");
    assert_eq!(encoded(&mut clients), ["0.33333333333333"; 4]);
}

#[test]
fn the_state_of_a_library_displaces_no_other_script_and_is_freed_with_it() {
    simulate!();
    let server = Server::standalone(SERVER, &["--lua-memory-limit", "32mb"]);
    let client = &mut server.connect();
    for code in [
        "#!lua name=hoard\nlocal t = {} redis.register_function('add', function() t[#t + 1] = string.rep('x', 1e5) .. #t end)",
        "#!lua name=pure\nredis.register_function('pure', function() return #string.rep('y', 2e6) end)",
    ] {
        client.run_words(&["FUNCTION", "LOAD", code]);
    }
    assert!((0..400).any(|_| client.say("FCALL add 0").starts_with('-')));
    assert_eq!(run(client, "MULTI; FCALL pure 0; EXEC"), "OK; QUEUED; 2000000");
    assert!(server.number("used_memory_lua") > 20_000_000);
    server.ok("FUNCTION DELETE hoard");
    assert!(server.number("used_memory_lua") < 10_000_000);
}

#[test]
fn a_search_finds_documents_of_any_size() {
    simulate!();
    let server = Server::standalone(SERVER, &["--search-timeout", "60000"]);
    let client = &mut server.connect();
    server.ok("FT.CREATE files PREFIX 1 file: SCHEMA owner TAG body TEXT");
    let long = "b ".repeat(4_200_000) + "last";
    let varied = (0..70_000).map(|n| format!("w{n} ")).collect::<String>() + "last";
    for (key, body) in [("file:long", &long), ("file:varied", &varied)] {
        client.run_words(&["HSET", key, "owner", "ann", "body", body]);
    }
    for query in ["@owner:{ann}", "last"] {
        assert_eq!(run(client, &format!("FT.SEARCH files {query} LIMIT 0 0")), "2");
    }
    // The first write leaves the indexed values as they are.
    for (write, count) in [("HINCRBY file:varied views 1", "2"), ("HSET file:varied owner bob", "1")] {
        server.run(write);
        assert_eq!(run(client, "FT.SEARCH files @owner:{ann} LIMIT 0 0"), count);
    }
    server.ok("FT.DROPINDEX files DD");
    assert_eq!(server.run("DBSIZE"), "0");
}

const TEMPORARY: &str = "FT.CREATE visit PREFIX 2 {a}: {b}: TEMPORARY 5 SCHEMA page TEXT";

fn check_temporary_index(client: &mut Connection) {
    pipeline(client, ["HSET {a}:1 page x", "HSET {b}:1 page x", "HSET other page x"].map(str::to_owned));
    // A write reaches only the second of two shards.
    for command in ["HINCRBY {a}:1 n 1", "FT.SEARCH visit x"] {
        for _ in 0..5 {
            sleep(Duration::from_secs(2));
            client.run(command);
        }
        assert_eq!(run(client, "DBSIZE"), "3");
    }
    eventually("the index expires", || run(client, "FT._LIST").is_empty());
    assert_eq!(run(client, "KEYS *"), "other");
}

#[test]
fn a_temporary_index_expires_with_its_documents_also_after_a_restart() {
    simulate!();
    let mut server = Server::standalone(SERVER, &[]);
    server.ok(TEMPORARY);
    server.stop();
    server.restart();
    check_temporary_index(&mut server.connect());
}

#[test]
fn a_temporary_index_that_is_created_again_has_its_whole_timeout() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    server.run("HSET {a}:1 page x");
    for pause in [2, 0] {
        server.ok(TEMPORARY);
        sleep(Duration::from_secs(2));
        server.ok("FT.DROPINDEX visit");
        sleep(Duration::from_secs(3 * pause));
    }
    assert_eq!(server.run("DBSIZE"), "1");
}

#[test]
fn a_temporary_index_of_a_cluster_expires_when_no_shard_uses_it() {
    simulate!();
    let nodes = two_shards(&[]);
    nodes[0].ok(TEMPORARY);
    let client = &mut nodes[0].connect_proxy();
    // The nodes need no user for that.
    nodes[0].ok("ACL SETUSER app on nopass ~* +@all");
    client.run("AUTH app any");
    client.run("ACL SETUSER default -@search");
    check_temporary_index(client);
}
