//! Requests for a shard without a primary, and for one whose primary changes.

use std::thread;

use nuthatch_harness::{Cluster, Shape, eventually};

use super::{next, run, run_all, trio, two_shards};
use crate::SERVER;

#[test]
fn a_lost_shard_fails_its_requests_without_waiting_until_it_is_back() {
    simulate!();
    let nodes = two_shards(&["--cluster-node-timeout", "600000", "--cluster-require-full-coverage", "no"]);
    let client = &mut nodes[0].connect_proxy();
    run_all(client, "SET a 1; SET b 2; CONFIG SET proxy-timeout 200");
    nodes[1].signal("STOP");
    assert!(run(client, "GET a").starts_with("CLUSTERDOWN"));
    eventually("no request waits", || {
        let retries = nodes[0].number("proxy_retries");
        let replies = run(client, "INCR a; GET b; BLPOP a 0; DBSIZE");
        let codes = Vec::from_iter(replies.split("; ").filter_map(|reply| reply.split(' ').next()));
        assert_eq!(codes, ["CLUSTERDOWN", "2", "CLUSTERDOWN", "CLUSTERDOWN"]);
        nodes[0].number("proxy_retries") == retries
    });
    nodes[1].signal("CONT");
    eventually("it is served again", || run(client, "GET a") == "1");
    assert_eq!(run(client, "INCR a; DBSIZE"), "2; 2");
}

#[test]
fn a_handshake_with_a_failed_primary_is_not_cut_short() {
    // In about four schedules of ten, the resumed primary finds the live dial before one that has timed out.
    simulate!([1, 2, 3, 5, 10, 13, 14, 318_698]);
    let options = ["--cluster-node-timeout", "3000", "--proxy-timeout", "50000"];
    let nodes = Cluster::start(SERVER, Shape::Sharded { shards: 3, replicas: 0 }, &options);
    let entry = &nodes[nodes.owner(0)];
    // The key `a` is in slot 15495.
    let primary = &nodes[nodes.owner(15495)];
    primary.signal("STOP");
    eventually("it is marked as failed", || entry.run("CLUSTER NODES").contains("master,fail "));
    let client = &mut entry.connect_proxy();
    client.send_line("INCR a");
    eventually("the request is retried", || entry.number("proxy_retries") > 0);
    assert!(!entry.log().contains("Closing a forwarding link"));
    primary.signal("CONT");
    assert_eq!(next(client), "1");
}

#[test]
fn commands_without_keys_do_not_end_the_outage_of_a_primary_without_a_lease() {
    simulate!();
    let mut nodes = Cluster::start(SERVER, Shape::Single(3), &["--proxy-timeout", "200"]);
    let primary = nodes.owner(0);
    let client = &mut nodes[primary].connect_proxy();
    for replica in (0..3).filter(|&index| index != primary) {
        nodes[replica].kill();
    }
    eventually("keys are refused", || run(client, "GET a").starts_with("CLUSTERDOWN"));
    for keyless in ["PING", "TIME", "PUBLISH news 1", "CONFIG GET maxmemory"] {
        run_all(client, keyless);
        let retries = nodes[primary].number("proxy_retries");
        assert!(run(client, "GET a").starts_with("CLUSTERDOWN"));
        assert_eq!(nodes[primary].number("proxy_retries"), retries, "after {keyless}");
    }
}

#[test]
fn a_change_of_functions_that_is_lost_with_the_primary_is_sent_again() {
    simulate!();
    let mut nodes = trio(&[]);
    let client = &mut nodes[1].connect_proxy();
    run_all(client, "GET a");
    let requests = nodes[1].number("proxy_requests");
    nodes[0].signal("STOP");
    client.send_line(
        "FUNCTION LOAD \"#!lua name=shop\\nredis.register_function('one', function() return 1 end)\"",
    );
    eventually("it is forwarded", || nodes[1].number("proxy_requests") > requests);
    nodes[0].kill();
    assert_eq!(next(client), "shop");
    assert_eq!(run(client, "FCALL one 0"), "1");
}

#[test]
fn min_replicas_to_write_refuses_nothing_in_a_planned_failover() {
    simulate!();
    let nodes = trio(&["--min-replicas-to-write", "1"]);
    thread::scope(|scope| {
        let failovers = scope.spawn(|| [1, 2, 0].repeat(4).into_iter().for_each(|to| nodes.fail_over(to)));
        let mut clients = [1, 2].map(|index| nodes[index].connect_proxy());
        while !failovers.is_finished() {
            for client in &mut clients {
                run_all(client, "INCR n");
            }
        }
    });
}
