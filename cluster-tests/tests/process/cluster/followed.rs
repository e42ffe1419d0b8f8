//! Standalone servers that follow cluster primaries by `REPLICAOF` while slots move.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use nuthatch_harness::data::text;
use nuthatch_harness::{Server, eventually, first_error, wait_for};
use nuthatch_proto::resp::Frame;

use super::SERVER;
use super::moving::{send, send_slowly};
use crate::{blank, join};

const DATABASES: [&str; 2] = ["SELECT 0", "SELECT 3"];

/// Their slots are 3300, 7365, 11298 and 15495.
const TAGS: [&str; 4] = ["b", "c", "d", "a"];

const VALUES: [&str; 11] = [
    "SET {#}expires 1 EX 9000",
    "RPUSH {#}list first last",
    "SADD {#}set a b",
    "ZADD {#}sorted 1 a",
    "HSET {#}hash a 1 b 2",
    "HEXPIRE {#}hash 9000 FIELDS 1 a",
    "XADD {#}stream * a 1",
    "XGROUP CREATE {#}stream group 0",
    "JSON.SET {#}json $ {\"a\":[1]}",
    "BF.ADD {#}filter a",
    "SETRANGE {#}large 299999 x",
];

/// Each fails or gives another result on a replica that lacks its key, or gets it twice.
const WRITES: [&str; 7] = [
    "INCR {#}counter",
    "LINSERT {#}list BEFORE last more",
    "LSET {#}list 0 changed",
    "HINCRBY {#}hash b 1",
    "JSON.ARRAPPEND {#}json $.a 2",
    "JSON.NUMINCRBY {#}json $..a[0] 1",
    "APPEND {#}large x",
];

/// The first has all slots.
fn two_shards() -> [Server; 2] {
    join(blank(&["--enable-debug-command", "yes", "--cluster-databases", "4"]))
}

fn follower_of(primary: &Server) -> Server {
    let follower = Server::standalone(SERVER, &["--enable-debug-command", "yes"]);
    follower.follow(primary);
    follower
}

/// By database and key, the digest of the value and its expiry time.
fn digests(server: &Server) -> BTreeMap<(&'static str, String), String> {
    let mut connection = server.connect();
    let mut digests = BTreeMap::new();
    for select in DATABASES {
        connection.run(select);
        let keys = connection.ask("KEYS *").expect("a reply to KEYS");
        for key in keys.as_elements().into_iter().flatten().filter_map(Frame::as_text) {
            let replies = connection.ask_all(&[vec!["DEBUG", "DIGEST-VALUE", key], vec!["PEXPIRETIME", key]]);
            digests.insert((select, key.to_owned()), format!("{:?}", replies.expect("replies")));
        }
    }
    digests
}

#[track_caller]
fn await_equal(follower: &Server, primary: &Server) {
    let compare = || {
        let (copy, original) = (digests(follower), digests(primary));
        let differing = copy.keys().chain(original.keys()).find(|key| copy.get(*key) != original.get(*key));
        differing.cloned().map_or(Ok(()), Err)
    };
    wait_for(compare).expect("the follower has its primary's keys");
}

/// Sends each write to both nodes, of which one owns its slot.
fn write_everywhere(nodes: &[Server]) {
    for mut connection in nodes.iter().map(Server::connect) {
        for (select, tag) in DATABASES.into_iter().cycle().zip(TAGS) {
            connection.run(select);
            for write in WRITES {
                let reply = [connection.ask(&write.replace('#', tag)).expect("a reply to a write")];
                let error = first_error(&reply);
                assert!(error.is_none_or(|error| error.starts_with("MOVED")), "{write}: {error:?}");
            }
        }
    }
}

#[test]
fn followers_need_no_resync_while_slots_that_are_written_to_move_there_and_back() {
    simulate!();
    let nodes = two_shards();
    let [first, second] = &nodes;
    first.await_reply("DEL a", "0");
    for (select, tag) in DATABASES.into_iter().flat_map(|select| TAGS.map(|tag| (select, tag))) {
        let mut connection = first.connect();
        connection.run(select);
        for value in VALUES {
            let reply = connection.ask(&value.replace('#', tag)).unwrap();
            assert_eq!(first_error(&[reply]), None, "{value}");
        }
    }
    let followers = nodes.each_ref().map(follower_of);
    // The second follower of that node joins while the first is still getting slots.
    let link = second.link_to(&followers[1]);
    link.shape(Duration::from_millis(1), Some(1_000_000));
    let late = thread::scope(|threads| {
        let moving = threads.spawn(|| {
            first.start_migration(3000..=11_999, second);
            second.await_reply("EXISTS {d}list", "1");
            let late = follower_of(second);
            second.start_migration(7000..=7999, first);
            first.await_reply("EXISTS {c}list", "1");
            late
        });
        while !moving.is_finished() {
            write_everywhere(&nodes);
            thread::sleep(Duration::from_millis(30));
        }
        write_everywhere(&nodes);
        moving.join().unwrap()
    });
    for (follower, primary) in [(&followers[0], first), (&followers[1], second), (&late, second)] {
        await_equal(follower, primary);
        assert!(!digests(follower).is_empty());
    }
    assert_eq!(nodes.each_ref().map(|node| node.number("sync_full")), [1, 2]);
}

#[test]
fn followers_see_nothing_of_an_aborted_migration() {
    simulate!();
    let [source, target] = two_shards();
    let early = follower_of(&target);
    send_slowly(&source, &target);
    let late = follower_of(&target);
    source.ok("CLUSTER CANCELSLOTMIGRATIONS");
    source.await_text("CLUSTER GETSLOTMIGRATIONS", "cancelled");
    assert_eq!([&early, &late].map(|follower| follower.run("DBSIZE")), ["0", "0"]);
    source.ok("RENAME {a}0 {a}renamed");
    source.ok("CONFIG SET cluster-migration-max-rate 0");
    send(&source, &target);
    target.await_reply("EXISTS {a}renamed", "1");
    for follower in [&early, &late] {
        await_equal(follower, &target);
    }
    assert_eq!(target.number("sync_full"), 2);
}

#[test]
fn a_slot_far_above_the_output_limit_comes_and_goes_at_the_pace_of_slow_followers() {
    simulate!();
    const KEYS: usize = 2000;
    let nodes = two_shards();
    let [source, target] = &nodes;
    source.await_reply("DEL a", "0");
    let mut connection = source.connect();
    for key in 0..KEYS {
        // Long names make the deletions large too.
        connection.run_words(&["SET", &format!("{{a}}{}", text(key, 4000)), "v"]);
    }
    connection.run_words(&["SET", "{a}large", &text(0, 6_000_000)]);
    let filled = source.number("used_memory_dataset");
    let followers = nodes.each_ref().map(follower_of);
    let links = [source.link_to(&followers[0]), target.link_to(&followers[1])];
    // The deletions outlast the time for which the source keeps its copy.
    links[0].shape(Duration::from_millis(1), Some(300_000));
    links[1].shape(Duration::from_millis(1), Some(2_000_000));
    for node in &nodes {
        node.ok("CONFIG SET repl-backlog-size 1mb");
        node.connect().run_words(&["CONFIG", "SET", "client-output-buffer-limit", "replica 3mb 0 0"]);
    }
    send(source, target);
    followers[0].await_reply("DBSIZE", "0");
    followers[1].await_reply("DBSIZE", &(KEYS + 1).to_string());
    assert_eq!(followers[1].run("STRLEN {a}large"), "6000000");
    assert_eq!(nodes.each_ref().map(|node| node.number("sync_full")), [1, 1]);
    eventually("the source frees the keys", || source.number("used_memory_dataset") < filled - 10_000_000);
}

#[test]
fn a_stopped_follower_does_not_keep_a_full_target_from_taking_writes() {
    simulate!();
    let [source, target] = join(blank(&["--memory-limit", "116mb", "--repl-timeout", "600"]));
    let mut client = source.connect();
    for key in 0..600 {
        client.run_words(&["SET", &format!("{{b}}{key}"), &text(key, 100_000)]);
    }
    source.start_migration(0..=0, &target);
    let id = target.id();
    eventually("the target has a slot", || target.run("CLUSTER SLOTS").contains(&id));
    let follower = follower_of(&target);
    follower.signal("STOP");
    source.start_migration(3300..=3300, &target);
    target.await_reply("EXISTS {b}0", "1");
    let mut client = target.connect();
    let mut refused = 0;
    for write in 0..1_500 {
        let reply = client.call(&["SET", "{b}0", &text(write, 50_000)]).expect("the write is answered");
        refused += usize::from(matches!(reply, Frame::Error(_)));
        thread::sleep(Duration::from_millis(2));
    }
    assert!(refused < 100, "{refused} writes were refused");
    assert_eq!(target.number("connected_slaves"), 0);
}
