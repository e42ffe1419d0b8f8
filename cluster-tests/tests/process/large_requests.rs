//! Short requests that ask for gigabytes, on a server with 2 GB of address space: it survives and keeps its keys.

use std::io::Write;

use nuthatch_harness::{Server, eventually};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::SERVER;

fn limit_memory(server: &mut Server, kilobytes: u64) {
    let pid = Pid::from_raw(server.process().id().cast_signed());
    let bytes = Some(kilobytes * 1024);
    prlimit(pid, Resource::As, Rlimit { current: bytes, maximum: bytes }).expect("limits can be lowered");
}

/// A server with a key `big` of 4 MB.
fn limited() -> Server {
    let options = ["--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru", "--io-threads", "2"];
    let mut server = Server::standalone(SERVER, &options);
    limit_memory(&mut server, 2_000_000);
    assert_eq!(server.run("SETRANGE big 3999999 x"), "4000000");
    server
}

fn eval(script: &str) -> String {
    format!("EVAL \"local s = redis.call('GET', 'big') {script}\" 0")
}

#[test]
fn huge_replies_and_results_are_refused_and_evict_nothing() {
    let server = limited();
    let (mut client, many) = (server.connect(), " big".repeat(1000));
    client.talk(&[(&format!("RPUSH list{many}"), ":1000")]);
    for (request, error) in [
        (format!("MGET{many}"), "-ERR reply too large"),
        ("SORT list BY nosort GET * STORE new".to_owned(), "-OOM"),
        (eval("redis.call('SORT', 'list', 'BY', 'nosort', 'GET', '*')"), "-ERR reply too large"),
        (eval("while true do s = s .. s end"), "-ERR not enough memory"),
    ] {
        let reply = client.say(&request);
        assert!(reply.starts_with(error), "{request:.80}: {reply}");
        client.talk(&[("SET after 1", "+OK"), ("DBSIZE", ":3")]);
    }
    client.talk(&[("MULTI", "+OK"), (&format!("MGET{many}"), "+QUEUED"), ("INCR after", "+QUEUED")]);
    assert!(client.say("EXEC").starts_with("-ERR reply too large"));
    assert_eq!(client.query("GET after"), "2");
}

#[test]
fn a_script_cannot_write_until_the_process_aborts() {
    let server = limited();
    let (mut client, mut replica) = (server.connect(), server.connect());
    // The first script copies gigabytes, which takes a minute on a busy machine.
    client.stream().set_read_timeout(Some(5 * nuthatch_harness::TIMEOUT)).unwrap();
    replica.send_line("SYNC");
    eventually("the replica is attached", || server.info("connected_slaves") == "1");
    assert_eq!(client.say(&eval("for i = 1, 600 do redis.call('SET', 'same', s) end return 1")), ":1");
    eventually("the replica is disconnected", || server.info("connected_slaves") == "0");
    let reply = client.say(&eval("for i = 1, 600 do redis.call('SET', i, s) end"));
    assert!(reply.starts_with("-OOM"), "{reply}");
    assert_eq!(client.say("PING"), "+PONG");
}

#[test]
fn lua_garbage_evicts_nothing() {
    // A heap with a low limit would be collected at once.
    let server =
        Server::standalone(SERVER, &["--maxmemory-policy", "allkeys-lru", "--lua-memory-limit", "1gb"]);
    assert_eq!(server.run("SETRANGE big 3999999 x"), "4000000");
    let mut client = server.connect();
    server.ok(&format!("CONFIG SET maxmemory {}", server.number("used_memory") + 3_000_000));
    client.talk(&[
        (&eval("local t = s .. 'x' collectgarbage() return #t"), ":4000001"),
        ("SET after 1", "+OK"),
        ("DBSIZE", ":2"),
    ]);
    assert!(server.number("used_memory_lua") > 3_000_000);
}

#[test]
fn large_writes_that_complete_together_are_stored_or_refused() {
    let mut server =
        Server::standalone(SERVER, &["--io-threads", "4", "--appendonly", "yes", "--appendfsync", "no"]);
    limit_memory(&mut server, 1_200_000);
    // It fits twice, but not with its copy for the append log.
    assert!(server.connect().say("SETRANGE padded 250000000 x").starts_with("-OOM"));
    let (value, mut clients) = (vec![b'x'; 80 << 20], [(); 4].map(|()| server.connect()));
    for (key, client) in clients.iter().enumerate() {
        write!(client.stream(), "*3\r\n$5\r\nRPUSH\r\n$1\r\n{key}\r\n${}\r\n", value.len()).unwrap();
        client.stream().write_all(&value).unwrap();
    }
    let received = || server.info("total_net_input_bytes").parse::<usize>().unwrap();
    eventually("the values have arrived", || received() > 4 * value.len());
    clients.iter().for_each(|client| client.stream().write_all(b"\r\n").unwrap());
    let replies = clients.each_mut().map(|client| client.line());
    let count = |prefix| replies.iter().filter(|reply| reply.starts_with(prefix)).count();
    assert!((1..4).contains(&count(":1")) && count(":1") + count("-OOM") == 4, "{replies:?}");
    assert_eq!(server.run("DBSIZE"), count(":1").to_string());
}

#[test]
fn a_save_that_lacks_memory_fails_and_keeps_the_last_snapshot() {
    let mut server = Server::standalone(SERVER, &["--io-threads", "1"]);
    server.ok("SET small 1");
    server.ok("SAVE");
    // A filter of 400 MB, which is copied whole.
    server.ok("CONFIG SET bf-max-filter-size 500000000");
    server.ok("BF.RESERVE large 0.01 290000000");
    limit_memory(&mut server, 1_200_000);
    assert!(server.error("SAVE").starts_with("ERR") && server.log().contains("free memory"));
    assert_eq!(server.run("DBSIZE"), "2");
    server.restart();
    assert_eq!(server.run("GET small"), "1");
}
