//! What becomes of subscriptions, watches and transactions in a slot that moves.

use nuthatch_harness::{Connection, Server, eventually};

use super::all_and_nothing;
use super::moving::{SLOT, replica_of, send};

/// The next push of three parts, without the lengths.
fn pushed(subscriber: &mut Connection) -> String {
    assert_eq!(subscriber.hear(), "*3");
    let mut part = || match subscriber.hear() {
        length if length.starts_with('$') => subscriber.hear(),
        number => number,
    };
    [part(), part(), part()].join(" ")
}

fn subscriber_of(node: &Server) -> Connection {
    let mut subscriber = node.connect();
    assert_eq!(subscriber.say("SSUBSCRIBE a"), "*3");
    assert_eq!([(); 5].map(|()| subscriber.hear()), ["$10", "ssubscribe", "$1", "a", ":1"]);
    subscriber
}

#[test]
fn all_nodes_of_a_shard_have_its_channels_until_they_move() {
    simulate!();
    let [source, target] = all_and_nothing();
    let replica = replica_of(&source);
    let mut subscribers = [&source, &replica].map(subscriber_of);
    source.ok(&format!("CLUSTER SETSLOT 3300 NODE {}", target.id()));
    let elsewhere = format!(":{}", target.port);
    replica.await_error("SPUBLISH b word", &elsewhere);
    for (publisher, word) in [(&source, "down"), (&replica, "up")] {
        assert_eq!(publisher.run(&format!("SPUBLISH a {word}")), "1");
        subscribers.iter_mut().for_each(|one| assert_eq!(pushed(one), format!("smessage a {word}")));
    }
    send(&source, &target);
    subscribers.iter_mut().for_each(|one| assert_eq!(pushed(one), "sunsubscribe a :0"));
    assert!(replica.error("SPUBLISH a word").ends_with(&elsewhere));
}

#[test]
fn transactions_and_scripts_are_sent_after_their_slot() {
    simulate!();
    let [source, target] = all_and_nothing();
    source.await_reply("SET a 1", "OK");
    let script = "EVAL return(redis.call([[incr]],KEYS[1])) 1 a";
    let begin = |lines: &[&str]| {
        let mut client = source.connect();
        lines.iter().for_each(|line| assert!(client.say(line).starts_with('+'), "{line}"));
        client
    };
    let mut watches = begin(&["WATCH a", "MULTI", "INCR b"]);
    let mut queues = [begin(&["MULTI", "INCR a"]), begin(&["MULTI", script])];
    send(&source, &target);
    let moved = format!("MOVED {SLOT} 127.0.0.1:{}", target.port);
    source.await_error("GET a", &moved);

    assert_eq!(watches.say("EXEC"), "*-1");
    queues.iter_mut().for_each(|client| assert_eq!(client.say("EXEC"), format!("-{moved}")));
    assert_eq!(source.error(script), moved);
    target.await_reply("GET a", "1");
    assert_eq!(target.run(script), "2");
}

/// DBSIZE got TRYAGAIN in the midst of a transaction if the slot of other keys was about to be shut.
#[test]
fn a_transaction_about_all_keys_runs_before_a_handover_or_after_it() {
    simulate!();
    let [source, target] = all_and_nothing();
    let mut client = source.connect();
    for slot in 0..32 {
        source.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id()));
        eventually("the slot has gone", || {
            // For most of the time one is running, and the gaps let the slot be read.
            for _ in 0..10 {
                let said = ["MULTI", "DEBUG SLEEP 0.005", "DBSIZE", "EXEC"].map(|line| client.say(line));
                assert_eq!([&said[3], &client.hear(), &client.hear()], ["*2", "+OK", ":0"]);
            }
            source.run("CLUSTER GETSLOTMIGRATIONS").matches("success").count() > slot
        });
    }
}

#[test]
fn channels_of_shards_are_served_while_a_slot_has_no_owner() {
    simulate!();
    let [primary, other] = all_and_nothing();
    let replica = replica_of(&primary);
    primary.ok("CLUSTER DELSLOTS 0");
    for node in [&replica, &other] {
        node.await_error("GET a", "CLUSTERDOWN");
    }
    let mut subscriber = subscriber_of(&replica);
    assert_eq!(replica.run("SPUBLISH a word"), "1");
    assert_eq!(pushed(&mut subscriber), "smessage a word");
    assert_eq!(other.error("SPUBLISH a word"), format!("MOVED {SLOT} 127.0.0.1:{}", primary.port));
}
