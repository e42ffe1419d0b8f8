//! A subscriber or a target of invalidations that has missed anything is disconnected.

use std::thread;
use std::time::Duration;

use nuthatch_harness::{Cluster, Shape, eventually};

use super::entry::{listed, lone_primary, sidecar, subscribe};
use super::network::{Network, Traffic};
use super::{next, run, run_all};
use crate::SERVER;

const NEVER_FORGOTTEN: [&str; 2] = ["--cluster-node-timeout", "600000"];

#[test]
fn only_the_subscribers_of_a_missed_message_are_disconnected() {
    simulate!();
    let nodes = lone_primary(&NEVER_FORGOTTEN);
    let entry = sidecar(&nodes, &[]);
    let mut affected = [subscribe(&entry), entry.connect_proxy(), entry.connect()];
    run_all(&mut affected[1], "PSUBSCRIBE n*");
    run_all(&mut affected[2], "SUBSCRIBE news");
    let mut other = entry.connect_proxy();
    run_all(&mut other, "SUBSCRIBE weather");
    entry.signal("STOP");
    nodes[0].run("PUBLISH news 1");
    eventually("the message is dropped", || nodes[0].number("pubsub_cluster_dropped") > 0);
    entry.signal("CONT");
    for subscriber in &mut affected {
        // The call that timed out may still arrive.
        while subscriber.frame().is_ok() {}
    }
    eventually("they are gone", || entry.run("CLIENT LIST TYPE pubsub").matches("id=").count() == 1);
    nodes[0].run("PUBLISH weather 2");
    assert_eq!(next(&mut other), "message weather 2");
}

#[test]
fn a_subscriber_whose_link_to_a_running_primary_breaks_is_disconnected() {
    simulate!();
    let options =
        [&NEVER_FORGOTTEN[..], &["--notify-keyspace-events", "KA", "--proxy-timeout", "1000"]].concat();
    let nodes = lone_primary(&options);
    let entry = sidecar(&nodes, &[]);
    let mut subscriber = entry.connect_proxy();
    run_all(&mut subscriber, "SUBSCRIBE __keyspace@0__:a");
    let mut unaffected = subscribe(&entry);
    entry.signal("STOP");
    eventually("the primary closes the link", || !nodes[0].run("PUBSUB CHANNELS").contains("__keyspace"));
    nodes[0].ok("SET a 1");
    entry.signal("CONT");
    subscriber.expect_closed();
    nodes[0].run("PUBLISH news 1");
    assert_eq!(next(&mut unaffected), "message news 1");
}

#[test]
fn a_subscriber_is_disconnected_if_a_new_primary_has_not_waited_for_it() {
    simulate!();
    let mut nodes = Cluster::start(
        SERVER,
        Shape::Single(3),
        &[&NEVER_FORGOTTEN[..], &["--proxy-timeout", "50000"]].concat(),
    );
    let entry = sidecar(&nodes, &[]);
    let mut subscriber = entry.connect_proxy();
    run_all(&mut subscriber, "CONFIG SET notify-keyspace-events KA; SUBSCRIBE __keyspace@0__:a");
    entry.signal("STOP");
    let primary = nodes.owner(0);
    nodes[primary].kill();
    run_all(&mut nodes[nodes.owner(0)].connect_proxy(), "SET a 1");
    entry.signal("CONT");
    subscriber.expect_closed();
}

#[test]
fn a_subscriber_is_disconnected_if_the_old_primary_has_closed_its_link() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(3), &NEVER_FORGOTTEN);
    let entry = sidecar(&nodes, &[]);
    let mut subscriber = entry.connect_proxy();
    run_all(&mut subscriber, "CONFIG SET notify-keyspace-events KA; SUBSCRIBE __keyspace@0__:a");
    entry.signal("STOP");
    eventually("the primary closes the link", || !nodes[0].run("PUBSUB CHANNELS").contains("keyspace"));
    nodes[0].ok("SET a 1");
    nodes.fail_over(1);
    // The new primary still holds writes.
    entry.signal("CONT");
    subscriber.expect_closed();
}

#[test]
fn an_earlier_pause_of_its_node_costs_a_subscriber_nothing_when_the_primary_restarts() {
    simulate!();
    let mut nodes = Cluster::start(SERVER, Shape::Single(3), &[]);
    // The first node leads the metadata group, and so can register the restart before the failover.
    nodes.fail_over(1);
    nodes.settle();
    let entry = sidecar(&nodes, &[]);
    let mut subscriber = entry.connect_proxy();
    run_all(&mut subscriber, "SET a 1");
    entry.signal("STOP");
    // Longer than the lease, but the link to the primary survives it.
    thread::sleep(Duration::from_secs(1));
    entry.signal("CONT");
    run_all(&mut subscriber, "SUBSCRIBE news");
    nodes[1].restart();
    run_all(&mut entry.connect_proxy(), "SET a 2; PUBLISH news 1");
    assert_eq!(next(&mut subscriber), "message news 1");
}

#[test]
fn a_subscriber_is_disconnected_if_it_was_cut_off_from_a_new_primary() {
    simulate!();
    let mut network = Network::start(Shape::Single(3), &NEVER_FORGOTTEN);
    let entry = sidecar(&network.nodes, &[]);
    let mut subscriber = entry.connect_proxy();
    run_all(&mut subscriber, "SUBSCRIBE __keyspace@0__:a");
    for replica in [1, 2] {
        network.hold(replica, Traffic::Subscriptions);
    }
    network.kill(0);
    let primary = network.nodes.owner(0);
    run_all(&mut network.nodes[primary].connect_proxy(), "SET a 1");
    network.await_held(primary);
    network.valves[primary].held.send_replace(None);
    subscriber.expect_closed();
}

#[test]
fn a_subscriber_stays_if_it_misses_only_the_copy_of_a_message() {
    simulate!();
    let nodes = Cluster::start(
        SERVER,
        Shape::Single(1),
        &[&NEVER_FORGOTTEN[..], &["--proxy-timeout", "50000"]].concat(),
    );
    let entry = sidecar(&nodes, &[]);
    let mut subscriber = subscribe(&entry);
    let mut own_port = entry.connect();
    run_all(&mut own_port, "SUBSCRIBE news");
    let publisher = &mut nodes[0].connect_proxy();
    entry.signal("STOP");
    run_all(publisher, "PUBLISH news 1");
    eventually("the copy is dropped", || nodes[0].number("pubsub_cluster_dropped") > 0);
    entry.signal("CONT");
    eventually("the own port's subscriber is disconnected", || {
        entry.run("CLIENT LIST TYPE pubsub").matches("id=").count() < 2
    });
    run_all(publisher, "PUBLISH news 2");
    assert_eq!([next(&mut subscriber), next(&mut subscriber)], ["message news 1", "message news 2"]);
}

#[test]
fn a_target_of_invalidations_is_disconnected_after_its_node_was_forgotten() {
    simulate!();
    let nodes = lone_primary(&[]);
    let entry = sidecar(&nodes, &[]);
    let mut target = entry.connect_proxy();
    run_all(&mut target, "HELLO 3");
    let id = run(&mut target, "CLIENT ID");
    let reader = &mut nodes[0].connect_proxy();
    run_all(reader, &format!("CLIENT TRACKING ON REDIRECT {id}; GET a; SET a 1"));
    assert_eq!(next(&mut target), "invalidate a");
    entry.signal("STOP");
    nodes[0].ok("CONFIG SET cluster-node-timeout 1000");
    eventually("it is forgotten", || listed(&nodes[0]) == 0);
    nodes[0].ok("CONFIG SET cluster-node-timeout 15000");
    entry.signal("CONT");
    // Its node may be reached again before it learns that it was forgotten, and then invalidates all keys.
    let mut rest = String::new();
    std::io::Read::read_to_string(&mut target, &mut rest).expect("the connection is closed");
    assert!(["", ">2\r\n$10\r\ninvalidate\r\n_\r\n"].contains(&rest.as_str()), "{rest:?}");
}
