//! `CLUSTER FAILOVER` waits out transient obstacles and names lasting ones.

use std::time::Duration;

use nuthatch_harness::{Cluster, Server, Shape};

use crate::{SERVER, await_everywhere, blank, join, shard};

#[test]
fn a_healthy_shard_hands_over_at_once_and_back_again() {
    simulate!();
    let nodes = join(blank::<3>(&[]));
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    for next in [1, 0, 1, 0] {
        nodes[..2].iter().for_each(|node| node.await_in_sync(&nodes[next]));
        nodes[next].ok("CLUSTER FAILOVER");
        assert_eq!(nodes[next].info("role"), "master");
    }
}

#[test]
fn replies_that_wait_for_another_replica_are_sent_after_the_handover() {
    simulate!();
    let options = ["--cluster-durability", "insync", "--cluster-failover-timeout", "30000"];
    let nodes = Cluster::start(SERVER, Shape::Sharded { shards: 1, replicas: 2 }, &options);
    let [mut worker, mut producer] = [(); 2].map(|()| nodes[0].connect());
    worker.send_line("BLMOVE {q}jobs {q}taken LEFT LEFT 0");
    nodes[0].await_text("INFO clients", "blocked_clients:1");
    nodes[2].signal("STOP");
    producer.send_line("RPUSH {q}jobs job");
    nodes[1].await_reply("DBSIZE", "1");
    nodes.fail_over(1);
    assert_eq!([producer.reply(), worker.reply()], [":1", "job"]);
}

#[test]
fn replicas_wait_for_a_new_primary_whose_handshake_is_slow() {
    simulate!();
    let nodes = Cluster::start(SERVER, Shape::Single(3), &["--cluster-failover-timeout", "10000"]);
    // Two round trips take longer than the longest backoff between two handshakes.
    let links = [0, 2].map(|replica| nodes[replica].link_to(&nodes[1]));
    for link in &links {
        link.shape(Duration::from_millis(350), None);
    }
    nodes.fail_over(1);
    nodes[1].await_reply("SET key value", "OK");
    for replica in [0, 2] {
        nodes[replica].await_reply("DBSIZE", "1");
    }
    assert_eq!(nodes[1].info("role"), "master");
}

#[test]
fn a_refusal_names_the_missing_majority() {
    simulate!();
    let mut nodes = shard::<5>(&[]);
    await_everywhere(&nodes, "cluster_metadata_voters", "5");
    nodes[2..].iter_mut().for_each(Server::kill);
    await_everywhere(&nodes[..2], "cluster_state", "fail");
    nodes[1].refuses("CLUSTER FAILOVER", ": it cannot reach a majority of the cluster's voters");
    nodes[0].await_reply("SET k v", "OK");
}

#[test]
fn a_refusal_names_the_running_script() {
    simulate!();
    let nodes = shard::<3>(&["--busy-reply-threshold", "1"]);
    let mut script = nodes[0].connect();
    script.send_line("EVAL \"while true do end\" 0");
    nodes[0].await_error("PING", "BUSY ");
    nodes[1].refuses("CLUSTER FAILOVER", ": it is running a long command or script");
}
