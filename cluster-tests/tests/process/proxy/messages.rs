//! Messages through proxy ports arrive once and in order, at any size.

use std::thread;

use nuthatch_harness::{Connection, Server};

use super::{next, run, run_all, trio, two_shards};

/// Pipelines that publish `#`, and what a subscriber of `*` hears of each.
const PLAIN: (&str, &[&str]) = ("PUBLISH news #", &["#"]);
const MIXED: (&str, &[&str]) = (
    "PUBLISH news #a; MULTI; INCR a; PUBLISH news #b; EXEC; PUBLISH news #c; \
     EVAL \"redis.call('PUBLISH', 'news', ARGV[1])\" 1 a #d; EVAL \"redis.call('PUBLISH', 'news', ARGV[1])\" 1 b #e",
    &["#a", "#b", "#c", "#d", "#e"],
);
const WITH_EVENTS: (&str, &[&str]) = ("PUBLISH news #a; SET #b 1; SPUBLISH shard #c", &["#a", "#b", "#c"]);

fn subscribe(mut connection: Connection) -> Connection {
    run_all(&mut connection, "PSUBSCRIBE *");
    connection
}

/// Repeats the pipeline until `events` is over, and only then lets the subscribers read.
fn check_during(
    publisher: &mut Connection,
    subscribers: &mut [Connection],
    (pipeline, messages): (&str, &[&str]),
    events: impl FnOnce() + Send,
) {
    let mut rounds = 0;
    let mut publish = || {
        let replies = run(publisher, &pipeline.replace('#', &rounds.to_string()));
        assert!(replies.split("; ").all(|reply| reply.len() < 10), "{replies}");
        rounds += 1;
    };
    thread::scope(|scope| {
        let events = scope.spawn(events);
        while !events.is_finished() {
            publish();
        }
    });
    (0..100).for_each(|_| publish());
    for subscriber in subscribers {
        for expected in (0..rounds)
            .flat_map(|round| messages.iter().map(move |text| text.replace('#', &round.to_string())))
        {
            assert_eq!(next(subscriber).rsplit(' ').next(), Some(&*expected));
        }
    }
}

#[test]
fn the_single_layout_has_one_order_through_failovers() {
    simulate!();
    let mut nodes = trio(&[]);
    let publisher = &mut nodes[2].connect_proxy();
    let mut subscribers = [1, 2].map(|index| subscribe(nodes[index].connect_proxy()));
    subscribers.iter_mut().for_each(|subscriber| run_all(subscriber, "SSUBSCRIBE shard"));
    check_during(publisher, &mut subscribers, MIXED, || {
        [1, 0].into_iter().for_each(|to| nodes.fail_over(to))
    });
    run_all(publisher, "CONFIG SET notify-keyspace-events E$");
    check_during(publisher, &mut subscribers, WITH_EVENTS, || {
        [2, 1, 0].into_iter().for_each(|to| nodes.fail_over(to))
    });
    check_during(publisher, &mut subscribers, PLAIN, || {
        nodes.settle();
        nodes[0].kill();
    });
    assert_eq!(run(publisher, "PUBLISH news last"), "2");
    for subscriber in &mut subscribers {
        assert_eq!(run(subscriber, "PUNSUBSCRIBE"), "pmessage * news last");
    }
}

#[test]
fn a_connection_has_one_order_across_shards() {
    simulate!();
    let nodes = two_shards(&[]);
    let mut subscribers =
        [nodes[0].connect_proxy(), nodes[1].connect_proxy(), nodes[1].connect()].map(subscribe);
    check_during(&mut nodes[0].connect_proxy(), &mut subscribers, MIXED, || {});
}

#[test]
fn a_large_message_is_delivered() {
    simulate!();
    let large = "x".repeat(17 << 20);
    let unlimited = ["--client-output-buffer-limit", "pubsub 0 0 0"];
    let check = |entry: &Server, other: &Server| {
        let mut subscribers = [other.connect_proxy(), other.connect()].map(subscribe);
        let script = "return redis.call('PUBLISH', 'news', ARGV[1])";
        for request in [&["PUBLISH", "news", &large][..], &["EVAL", script, "1", "a", &large]] {
            entry.connect_proxy().run_words(request);
            assert!(subscribers.iter_mut().all(|subscriber| next(subscriber).ends_with(&large)));
        }
    };
    let nodes = trio(&unlimited);
    check(&nodes[1], &nodes[2]);
    let nodes = two_shards(&unlimited);
    check(&nodes[0], &nodes[1]);
}
