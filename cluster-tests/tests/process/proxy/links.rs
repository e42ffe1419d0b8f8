//! What crosses between an entry node and a primary, and on how many links.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Instant;
use std::{fs, thread};

use nuthatch_harness::{Cluster, Kind, Relay, Server, Shape, Shaper, eventually};

use super::entry::{lone_primary, sidecar, subscribe};
use super::{next, run, run_all};
use crate::SERVER;

/// Counts the bytes that a node sends on the connections that it has accepted.
struct Counter(Option<Arc<AtomicUsize>>);

impl Shaper for Counter {
    async fn hold(&self, len: usize, _: Instant) -> bool {
        if let Some(sent) = &self.0 {
            sent.fetch_add(len, SeqCst);
        }
        true
    }
}

#[test]
fn a_message_crosses_once_for_all_subscribers_of_an_entry_node() {
    simulate!();
    const SIZE: usize = 400_000;
    let sent = Arc::new(AtomicUsize::new(0));
    let mut relays = Vec::new();
    let nodes = Cluster::start_with(Shape::Single(1), |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, &["--notify-keyspace-events", "E$"]);
        let ip = node.address().ip();
        let sent = Arc::clone(&sent);
        let shapers = move |_| [Counter(None), Counter(Some(Arc::clone(&sent)))];
        let relay =
            Relay::shaped((ip, 0).into(), (ip, node.port + 10_000).into(), shapers).expect("a port is free");
        node.add_listeners();
        node.add_options(&["--cluster-announce-bus-port", &relay.address().port().to_string()]);
        relays.push(relay);
        node
    });
    let entry = sidecar(&nodes, &["--io-threads", "4"]);
    let mut subscribers = Vec::from_iter((0..20).map(|_| entry.connect_proxy()));
    for subscriber in &mut subscribers {
        run_all(subscriber, "HELLO 3; GET a; SUBSCRIBE news; SUBSCRIBE __keyevent@0__:set");
    }
    let publisher = &mut nodes[0].connect_proxy();
    let large = "x".repeat(SIZE);
    let before = sent.load(SeqCst);
    run_all(publisher, &format!("PUBLISH news first; SET a 1; PUBLISH news {large}; PUBLISH news last"));
    for subscriber in &mut subscribers {
        subscriber.send_line("GET a");
        for expected in [
            "message news first",
            "message __keyevent@0__:set a",
            &format!("message news {large}"),
            "message news last",
            "1",
        ] {
            assert!(next(subscriber) == expected, "{expected:.30}");
        }
    }
    // The first subscriber's request may have come before the large message was sent.
    assert!(sent.load(SeqCst) - before < 3 * SIZE, "{} bytes", sent.load(SeqCst) - before);
}

/// Publishes ascending numbers while `listen` runs.
fn while_publishing(node: &Server, listen: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let listener = scope.spawn(listen);
        let publisher = &mut node.connect_proxy();
        let mut number = 0;
        while !listener.is_finished() {
            run_all(publisher, &format!("PUBLISH news {number}; PUBLISH news {}", number + 1));
            number += 2;
        }
    });
}

#[test]
fn a_message_never_lands_inside_a_reply() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(1), &["--io-threads", "3"]);
    let entry = sidecar(&nodes, &[]);
    let value = "v".repeat(300_000);
    run_all(&mut nodes[0].connect_proxy(), &format!("SET large {value}"));
    let mut reader = entry.connect_proxy();
    run_all(&mut reader, "HELLO 3; SUBSCRIBE news");
    // The primary serves them between finding the reader idle and queueing its message.
    let _others = Vec::from_iter((0..100).map(|_| subscribe(&nodes[0])));
    while_publishing(&nodes[0], || {
        for _ in 0..100 {
            let mut reply = run(&mut reader, "GET large");
            while reply.starts_with("message news ") {
                reply = next(&mut reader);
            }
            assert!(reply == value, "the reply is damaged");
        }
    });
}

#[test]
fn a_subscriber_keeps_its_link_when_it_stops_tracking_keys() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(1), &[]);
    let entry = sidecar(&nodes, &[]);
    while_publishing(&nodes[0], || {
        for _ in 0..10 {
            let subscriber = &mut entry.connect_proxy();
            run_all(subscriber, "HELLO 3; CLIENT TRACKING ON; SUBSCRIBE news");
            subscriber.send_line("CLIENT TRACKING OFF");
            // Any number of messages may precede the reply.
            let mut values = vec![next(subscriber)];
            while values[values.len() - 1].starts_with("message ") {
                values.push(next(subscriber));
            }
            assert_eq!(values.pop().as_deref(), Some("OK"));
            values.extend((0..50).map(|_| next(subscriber)));
            let number = |value: &String| value.strip_prefix("message news ")?.parse::<u64>().ok();
            let numbers = Vec::from_iter(values.iter().map(|value| number(value).expect("a message")));
            assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
        }
    });
}

#[test]
fn a_slow_subscriber_meets_its_own_limit_and_delays_no_other() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(1), &[]);
    let entry = sidecar(&nodes, &["--client-output-buffer-limit", "pubsub 2mb 0 0"]);
    let [mut fast, _slow] = [(); 2].map(|()| subscribe(&entry));
    let publisher = &mut nodes[0].connect_proxy();
    let message = "x".repeat(60_000);
    eventually("the slow one is disconnected", || {
        let mut receivers = String::new();
        for _ in 0..20 {
            receivers = run(publisher, &format!("PUBLISH news {message}"));
            assert!(next(&mut fast).ends_with(&message));
        }
        receivers == "1"
    });
}

#[test]
fn the_threads_of_a_large_machine_share_their_links() {
    simulate!();
    const THREADS: usize = 200;
    let mut nodes = lone_primary(&[]);
    let entry = sidecar(&nodes, &["--io-threads", &THREADS.to_string()]);
    let descriptors = format!("/proc/{}/fd", nodes[0].process().id());
    let count = || fs::read_dir(&descriptors).expect("the process runs").count();
    let before = count();
    let mut clients = Vec::from_iter((0..THREADS).map(|_| entry.connect_proxy()));
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(run(client, "INCR n"), (number + 1).to_string());
    }
    assert!(count() < before + THREADS / 2, "{} descriptors, from {before}", count());
}
