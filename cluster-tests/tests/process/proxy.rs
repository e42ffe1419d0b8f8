//! The proxy port: commands over two shards. [`faults`] has migrations, failovers and slow clients.
//!
//! The keys `b` and `c` belong to the first shard, `a` and `d` to the second.

mod clients;
mod config;
mod edits;
mod entry;
mod faults;
mod gaps;
mod leaving;
mod links;
mod maintenance;
mod messages;
mod moving;
mod network;
mod outages;
mod receipts;
mod resharding;
mod split;

use std::collections::BTreeSet;

use nuthatch_harness::{Cluster, Connection, Server, Shape, eventually};
use nuthatch_proto::resp::Frame;

use crate::{SERVER, form};

fn start(options: &[&str]) -> Server {
    Server::start_with_listeners(SERVER, &[&["--io-threads", "1"], options].concat())
}

fn two_shards(options: &[&str]) -> [Server; 2] {
    form([start(options), start(options)], 2, 0)
}

/// The single layout, with the first node as its primary.
fn trio(options: &[&str]) -> Cluster {
    let common = ["--cluster-durability", "insync"];
    let nodes = Cluster::start(SERVER, Shape::Single(3), &[&common, options].concat());
    if nodes.owner(0) != 0 {
        nodes.fail_over(0);
    }
    nodes
}

fn await_blocked(node: &Server, count: usize) {
    eventually("the number of blocked clients", || node.number("blocked_clients") == count as u64);
}

/// The values of a reply, in order.
pub(crate) fn flatten(frame: &Frame) -> Vec<String> {
    if let Some(elements) = frame.as_elements() {
        return elements.iter().flat_map(flatten).collect();
    }
    let text = frame.as_error().or(frame.as_text()).unwrap_or("nil");
    vec![frame.as_integer().map_or_else(|| text.to_owned(), |number| number.to_string())]
}

#[track_caller]
fn next(client: &mut Connection) -> String {
    flatten(&client.frame().expect("the server answers")).join(" ")
}

/// Sends commands, separated by `; `, as one pipeline. Returns their replies in the same form.
#[track_caller]
#[must_use = "check the replies, or use `run_all`"]
pub(crate) fn run(client: &mut Connection, commands: &str) -> String {
    client.send_line(&commands.replace("; ", "\r\n"));
    commands.split("; ").map(|_| next(client)).collect::<Vec<_>>().join("; ")
}

/// Like [`run`], for commands of which none may fail.
#[track_caller]
pub(crate) fn run_all(client: &mut Connection, commands: &str) {
    client.run_pipeline(&Vec::from_iter(commands.split("; ").map(|line| line.split(' ').collect())));
}

/// All keys of a SCAN. `between` runs after each page.
fn scan(client: &mut Connection, mut between: impl FnMut()) -> BTreeSet<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
    loop {
        let page = run(client, &format!("SCAN {cursor} COUNT 20"));
        let mut words = page.split_whitespace().map(str::to_owned);
        cursor = words.next().filter(|cursor| cursor.parse::<u64>().is_ok()).expect("a cursor");
        keys.extend(words);
        if cursor == "0" {
            return keys;
        }
        between();
    }
}

#[test]
fn commands_reach_every_shard_and_replies_keep_their_order() {
    simulate!();
    let nodes = two_shards(&["--rename-command", "STRLEN", "size", "--proxy-split-transactions", "yes"]);
    let client = &mut nodes[0].connect_proxy();
    for order in ["slot", "writes", "strict"] {
        assert_eq!(
            run(client, &format!("CONFIG SET proxy-order {order}; FLUSHALL; RANDOMKEY")),
            "OK; OK; nil"
        );
        assert!(nodes[1].run("CONFIG GET proxy-order").contains(order));
        assert_eq!(
            run(client, "SET a 1; SET b 22; PING; INCR a; CLIENT SETNAME x; size b; size a"),
            "OK; OK; PONG; 2; OK; 2; 1"
        );
        assert_eq!(
            run(client, "GET a; GET; GET b"),
            "2; ERR wrong number of arguments for 'get' command; 22"
        );
        assert_eq!(
            run(client, "MSET a 1 b 2 c 3 a 4; MGET c a d b a; EXISTS a a b d; DBSIZE"),
            "OK; 3 4 nil 2 4; 3; 3"
        );
        assert_eq!(run(client, "DEL b c d; KEYS *; RANDOMKEY; WAIT 0 0"), "2; a; a; 0");
    }
    client.check("CLIENT REPLY SKIP\r\nINCR a\r\nGET a\r\n", "$1\r\n5\r\n");
    assert!(run(client, "RENAME a b").ends_with("cluster-layout single"));
    assert!(run(client, "SELECT 1").contains("cluster-databases"));
    assert!(run(client, "MSET a 1 b").starts_with("ERR wrong number"));
    assert!(run(client, "PROXY session default 0 3").starts_with("ERR unknown command"));
    assert!(run(client, "SHUTDOWN").contains("not available on the proxy port"));
    assert_eq!(run(client, "CLIENT LIST").matches(" name=x ").count(), 1);

    // Several windows in each direction.
    let large = "x".repeat(3 << 20);
    for key in ["a", "b"] {
        client.run_words(&["SET", key, &large]);
    }
    assert!(run(client, "MGET a b; GET a") == format!("{large} {large}; {large}"));
    client.check("DEL a\r\nQUIT\r\n", ":1\r\n+OK\r\n");
    client.expect_closed();
}

#[test]
fn transactions_and_scripts_are_atomic_or_name_the_remedy() {
    simulate!();
    let nodes = two_shards(&[]);
    let client = &mut nodes[0].connect_proxy();
    assert_eq!(
        run(client, "MULTI; INCR a; INCR a; EXEC; MULTI; INCR b; EXEC"),
        "OK; QUEUED; QUEUED; 1 2; OK; QUEUED; 1"
    );
    assert_eq!(run(client, "WATCH a; INCR a; MULTI; INCR a; EXEC"), "OK; 3; OK; QUEUED; nil");
    assert_eq!(
        run(client, "WATCH a; INCR a; UNWATCH; WATCH a; MULTI; INCR a; EXEC"),
        "OK; 4; OK; OK; OK; QUEUED; 5"
    );
    assert!(run(client, "MULTI; INCR a; INCR b; EXEC").contains("proxy-split-transactions"));
    assert!(run(client, "MULTI; FLUSHDB; EXEC").contains("cluster-layout single"));
    assert!(run(client, "EVAL \"return redis.call('KEYS', '*')\" 0").contains("cluster-layout single"));
    nodes[0].ok("CONFIG SET proxy-split-transactions yes");
    assert!(run(client, "MULTI; INCR a; INCR b; PING; INCR a; EXEC").ends_with("; 6 2 PONG 7"));
    assert!(run(client, "WATCH a; MULTI; INCR b; EXEC").contains("CROSSSLOT"));

    assert_eq!(
        run(client, "EVAL \"return 1\" 1 b; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 a"),
        "1; 1"
    );
    assert!(
        run(client, "SCRIPT FLUSH; EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 a")
            .contains("NOSCRIPT")
    );
    client.check(
        "CLIENT REPLY SKIP\r\nEVAL \"redis.call('SET', 'a', redis.call('GET', 'a') + 1)\" 1 a\r\nGET a\r\n",
        "$1\r\n8\r\n",
    );

    nodes[1].ok("CONFIG SET maxmemory-policy noeviction maxmemory 1");
    assert!(run(client, "MULTI; INCR a; EXEC").contains("because of: OOM"));
    assert!(run(client, "MSET a 1 b 2").starts_with("UNCERTAIN"));
}

#[test]
fn subscribers_and_caches_hear_from_every_shard_once() {
    simulate!();
    let nodes = two_shards(&["--notify-keyspace-events", "E$"]);
    let [mut writer, mut cache] = [0, 0].map(|index| nodes[index].connect_proxy());
    let mut subscribers = nodes.each_ref().map(Server::connect_proxy);
    for subscriber in &mut subscribers {
        run_all(subscriber, "SUBSCRIBE news; SSUBSCRIBE a; PSUBSCRIBE __key*");
    }
    for (command, reply, message) in [
        ("PUBLISH news 1; PUBSUB NUMSUB news", "2; news 2", "message news 1"),
        ("SPUBLISH a 2", "2", "smessage a 2"),
        ("SET a 1", "OK", "pmessage __key* __keyevent@0__:set a"),
        ("SET b 1", "OK", "pmessage __key* __keyevent@0__:set b"),
    ] {
        assert_eq!(run(&mut writer, command), reply);
        subscribers.iter_mut().for_each(|subscriber| assert_eq!(next(subscriber), message));
    }
    subscribers.iter_mut().for_each(|subscriber| subscriber.talk(&[("RESET", "+RESET"), ("GET d", "$-1")]));
    assert_eq!(run(&mut writer, "PUBLISH news 1"), "0");

    run_all(&mut cache, "HELLO 3; CLIENT TRACKING ON OPTIN; GET b; CLIENT CACHING YES; GET a");
    run_all(&mut writer, "SET b 2; PING; SET a 2");
    assert_eq!(next(&mut cache), "invalidate a");
    assert_eq!(run(&mut cache, "CLIENT TRACKING OFF; CLIENT TRACKING ON BCAST"), "OK; OK");
    assert_eq!(run(&mut subscribers[0], "MONITOR"), "OK");
    for key in ["c", "d"] {
        run_all(&mut writer, &format!("SET {key} 1"));
        assert_eq!(next(&mut cache), format!("invalidate {key}"));
        assert!(next(&mut subscribers[0]).ends_with(&format!("\"SET\" \"{key}\" \"1\"")));
    }
}

#[test]
fn a_user_keeps_its_rules_and_is_counted_once() {
    simulate!();
    let nodes = two_shards(&["--user-max-connections", "app 1", "--cluster-secret", "a-secret-of-the-test"]);
    nodes[0].ok("ACL SETUSER app on >pw ~a ~b +@read +@write +eval");
    let client = &mut nodes[0].connect_proxy();
    assert_eq!(run(client, "SET {a}x 1; AUTH app pw; SET a 1; SET b 2"), "OK; OK; OK; OK");
    assert!(run(client, "DEL a c; GET a").starts_with("NOPERM"));
    assert!(run(client, "EVAL \"return redis.call('GET', '{a}x')\" 1 a").contains("ACL failure in script"));
    assert!(run(&mut nodes[0].connect_proxy(), "AUTH app pw").contains("user-max-connections"));
    assert_eq!(run(&mut nodes[1].connect_proxy(), "AUTH app pw; MGET a b"), "OK; 1 2");
    assert_eq!(nodes[1].run("ACL DELUSER app"), "1");
    client.expect_closed();
}
