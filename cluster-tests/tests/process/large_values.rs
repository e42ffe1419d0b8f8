//! Large strings, which requests and replies share with the store: every byte arrives, whatever happens meanwhile.

use nuthatch_harness::{Server, eventually};
use nuthatch_proto::resp::encode_request;

use crate::{SERVER, shard};

/// Text in which every position differs from its neighbours.
fn value(seed: usize, len: usize) -> String {
    let period: String = (0..1009).map(|index| format!("{:x}", seed + index * 7919)).collect();
    period.repeat(len / period.len() + 1)[..len].to_owned()
}

fn request(words: &[&str]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_request(&mut bytes, words);
    bytes
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

#[test]
fn values_of_every_size_survive_pipelines_and_edits() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let mut client = server.connect();
    for len in [16_383, 16_384, 20_000, 65_500, 65_536, 100_000, 262_144, 3_000_000] {
        let (old, new) = (value(len, len), value(len + 1, len));
        let steps = [
            (request(&["SET", "k", &old, "EX", "1000"]), "+OK\r\n".to_owned()),
            (request(&["GET", "k"]), bulk(&old)),
            (request(&["APPEND", "k", "end"]), format!(":{}\r\n", len + 3)),
            (request(&["SETRANGE", "k", "0", "!"]), format!(":{}\r\n", len + 3)),
            (request(&["GETRANGE", "k", "1", "-2"]), bulk(&format!("{}en", &old[1..]))),
            (
                request(&["GETEX", "k", "EX", "0"]),
                "-ERR invalid expire time in 'getex' command\r\n".to_owned(),
            ),
            (request(&["SET", "k", &new, "GET"]), bulk(&format!("!{}end", &old[1..]))),
            (request(&["MSET", "a", &old, "b", &new]), "+OK\r\n".to_owned()),
            (request(&["MGET", "a", "none", "b"]), format!("*3\r\n{}$-1\r\n{}", bulk(&old), bulk(&new))),
            (b"CLIENT REPLY SKIP\r\nGET k\r\n".to_vec(), String::new()),
            (b"MULTI\r\nGET k\r\nEXEC\r\n".to_vec(), format!("+OK\r\n+QUEUED\r\n*1\r\n{}", bulk(&new))),
            (request(&["GETDEL", "k"]), bulk(&new)),
        ];
        for (request, reply) in &steps {
            client.send(request);
            client.expect(reply);
        }
        let (requests, replies): (Vec<_>, String) = steps.into_iter().unzip();
        client.send(requests.concat());
        client.expect(&replies);
    }
}

#[test]
fn one_reply_carries_more_values_than_one_write() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let (mut client, text) = (server.connect(), value(1, 50_001));
    client.check(request(&["SET", "k", &text]), "+OK\r\n");
    client.send(format!("MGET{}\r\nPING\r\n", " k".repeat(300)));
    client.expect(format!("*300\r\n{}+PONG\r\n", bulk(&text).repeat(300)));
}

#[test]
fn slow_readers_share_one_value_and_get_it_as_it_was() {
    simulate!();
    const LEN: u64 = 20_000_000;
    let server = Server::standalone(SERVER, &["--maxmemory", "35mb", "--maxmemory-policy", "allkeys-lru"]);
    let (mut writer, old) = (server.connect(), value(1, LEN as usize));
    writer.check(request(&["SET", "k", &old]), "+OK\r\n");
    let mut readers = [(); 4].map(|()| server.connect());
    readers.iter_mut().for_each(|reader| reader.check("GET k\r\n", format!("${LEN}\r\n")));
    assert!(server.number("used_memory") < 2 * LEN, "replies are copies");
    assert!(server.number("mem_not_counted_for_evict") < LEN / 10, "a stored value is exempt");
    eventually("the readers are charged", || server.number("mem_clients_normal") > 2 * LEN);

    // The old bytes now belong to the readers, and evict nothing.
    writer.talk(&[("SETRANGE k 19999999 !", ":20000000"), ("SET other 1", "+OK"), ("DBSIZE", ":2")]);
    assert!(server.number("mem_not_counted_for_evict") >= LEN);
    readers.iter_mut().for_each(|reader| reader.expect(format!("{old}\r\n")));
    eventually("the old bytes are freed", || server.number("used_memory") < LEN * 3 / 2);
    assert!(server.number("mem_not_counted_for_evict") < LEN / 10);
}

#[test]
fn a_reply_that_waits_for_the_replica_keeps_its_values() {
    simulate!();
    let [primary, replica, _voter] = shard(&["--cluster-durability", "insync"]);
    let (mut client, old, new) = (primary.connect(), value(1, 100_000), value(2, 100_000));
    primary.await_reply("SET k 0", "OK");
    client.send(
        [request(&["SET", "k", &old]), request(&["GETSET", "k", &new]), request(&["GET", "k"])].concat(),
    );
    client.expect(format!("+OK\r\n{}{}", bulk(&old), bulk(&new)));
    let mut reader = replica.connect();
    reader.talk(&[("READONLY", "+OK")]);
    eventually("the replica has the value", || reader.query("GET k") == new);
}
