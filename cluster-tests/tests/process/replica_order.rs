//! A replica's clients see writes in the order that Redis gives them: before the messages that follow, and once WAIT has answered.

use std::time::Duration;

use nuthatch_harness::data::text;
use nuthatch_harness::{Connection, Server};

use crate::{shard, single_layout};

fn subscriber(node: &Server, command: &str) -> Connection {
    let mut subscriber = node.connect();
    subscriber.run(&format!("{command} changed"));
    subscriber
}

#[track_caller]
fn assert_read(reader: &mut Connection, version: usize) {
    let reply = reader.ask("GETRANGE settings 0 7").expect("the read is answered");
    assert_eq!(reply.as_text(), Some(&*format!("{version:08}")));
}

#[test]
fn a_subscriber_finds_the_write_that_preceded_the_message() {
    simulate!([1, 2, 3]);
    let [primary, replica, other] = single_layout::start(&[]);
    let mut reader = replica.connect();
    let script =
        "redis.call('PUBLISH','changed','') for i = 1, 2e5 do end redis.call('SET','settings',ARGV[1])";
    let mut version = 0;
    for mut writer in [primary.connect(), other.connect_proxy(), replica.connect_proxy()] {
        for (subscribe, publish) in
            [("SUBSCRIBE", "PUBLISH"), ("PSUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")]
        {
            let mut subscriber = subscriber(&replica, subscribe);
            for form in 0..12 {
                version += 1;
                let value = format!("{version:08}{}", text(version, if form < 8 { 10 } else { 600_000 }));
                let write = vec!["SET", "settings", &value];
                let message = vec![publish, "changed", ""];
                let script = script.replace("PUBLISH", publish);
                let requests = match form % 4 {
                    0 => vec![write, message],
                    1 => vec![vec!["MULTI"], write, message, vec!["EXEC"]],
                    2 => vec![vec!["MULTI"], message, write, vec!["EXEC"]],
                    _ => vec![vec!["EVAL", &script, "1", "settings", &value]],
                };
                std::thread::scope(|threads| {
                    threads.spawn(|| writer.run_pipeline(&requests));
                    subscriber.frame().expect("the message arrives");
                    assert_read(&mut reader, version);
                });
            }
        }
    }
}

#[test]
fn a_replica_that_has_lost_its_primary_disconnects_the_subscriber() {
    simulate!();
    let [primary, replica, other] = single_layout::start(&[]);
    let mut subscriber = subscriber(&replica, "SUBSCRIBE");
    let link = primary.link_to(&replica);
    link.cut();
    other.run("PUBLISH changed late");
    assert_eq!(subscriber.hear(), "");
}

#[test]
fn messages_wait_up_to_a_bound_and_none_comes_early() {
    simulate!();
    for (sizes, fits) in [(&[100_000; 100][..], true), (&[20_000_000, 1], true), (&[100_000; 200], false)] {
        let [primary, replica, other] = single_layout::start(&["--enable-debug-command", "yes"]);
        let mut subscriber = subscriber(&replica, "SUBSCRIBE");
        let mut publisher = other.connect();
        std::thread::scope(|threads| {
            threads.spawn(|| replica.ok("DEBUG SLEEP 3"));
            std::thread::sleep(Duration::from_millis(100));
            primary.run("SET a 1");
            for (number, size) in sizes.iter().enumerate() {
                publisher.run_words(&["PUBLISH", "changed", &format!("{number:03}{}", text(number, *size))]);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        if fits {
            for number in 0..sizes.len() {
                let message = subscriber.frame().expect("the subscriber stays connected");
                assert!(crate::proxy::flatten(&message)[2].starts_with(&format!("{number:03}")));
            }
        } else {
            assert_eq!(subscriber.hear(), "");
        }
    }
}

#[test]
fn a_busy_replica_delays_wait_but_no_insync_write() {
    simulate!();
    let [primary, replica] = shard(&["--enable-debug-command", "yes"]);
    std::thread::scope(|threads| {
        let sleeper = threads.spawn(|| replica.ok("DEBUG SLEEP 3"));
        std::thread::sleep(Duration::from_millis(500));
        assert_eq!(
            primary.converse(&["CLIENT DURABILITY insync", "SET a 1", "WAIT 1 200"]),
            ["+OK", "+OK", ":0"]
        );
        assert!(!sleeper.is_finished());
        assert_eq!(primary.converse(&["SET a 22", "WAIT 1 0"]), ["+OK", ":1"]);
        assert_eq!(replica.last_reply(&["READONLY", "STRLEN a"]), ":2");
    });
}
