//! A primary and its replica, and no third node: the primary has the vote, so it outlives the replica.

use std::time::Duration;

use nuthatch_harness::simulation::Stall;
use nuthatch_harness::{Cluster, Server, Shape, eventually};

use crate::{SERVER, await_everywhere, blank, shard};

const LAYOUTS: [Shape; 2] = [Shape::Sharded { shards: 1, replicas: 1 }, Shape::Single(2)];

/// The write waits until a commit has taken a dead replica out of the in-sync set.
#[track_caller]
fn assert_serves_alone(primary: &Server) {
    assert_eq!(primary.converse(&["CLIENT DURABILITY INSYNC", "SET key value"]), ["+OK", "+OK"]);
    assert_eq!(primary.run("GET key"), "value");
    primary.ok("ACL SETUSER alone");
}

/// Slow links keep the vote on its way for longer than a test takes to strike.
fn slow_down(nodes: &[Server]) -> impl Sized + use<> {
    let links = [nodes[0].link_to(&nodes[1]), nodes[1].link_to(&nodes[0])];
    for link in &links {
        link.shape(Duration::from_millis(20), None);
    }
    links
}

fn primary_of(nodes: &[Server]) -> usize {
    usize::from(nodes[1].info("role") == "master")
}

#[test]
fn the_former_primary_may_die_as_soon_as_a_failover_has_replied() {
    simulate!();
    for shape in LAYOUTS {
        let mut nodes = Cluster::start(SERVER, shape, &[]);
        let _links = slow_down(&nodes);
        for _ in 0..3 {
            let former = primary_of(&nodes);
            nodes[1 - former].ok("CLUSTER FAILOVER");
            nodes[former].kill();
            assert_serves_alone(&nodes[1 - former]);
            nodes[former].restart();
            nodes[1 - former].await_in_sync(&nodes[former]);
            nodes.settle();
        }
    }
}

#[test]
fn a_sentinel_failover_replies_when_the_vote_has_followed() {
    simulate!();
    let mut nodes = Cluster::start(SERVER, Shape::Single(2), &[]);
    let _links = slow_down(&nodes);
    let former = primary_of(&nodes);
    assert_eq!(nodes[former].connect_sentinel().say("SENTINEL FAILOVER mymaster"), "+OK");
    nodes[former].kill();
    assert_serves_alone(&nodes[1 - former]);
}

#[test]
fn failovers_in_a_row_log_no_lost_leader() {
    simulate!();
    let nodes = shard::<2>(&[]);
    for next in [1, 0, 1, 0] {
        nodes[next].ok("CLUSTER FAILOVER");
        await_everywhere(&nodes, "cluster_metadata_leader", &nodes[next].id());
    }
    // This outlasts an election timeout.
    assert_eq!(nodes[0].run("BLPOP nothing 2"), "Null");
    for node in &nodes {
        assert!(!node.log().contains("Lost the Raft leader"), "{}", node.log());
    }
}

#[test]
fn a_proxy_only_node_never_misses_a_leader_after_the_vote_has_moved() {
    simulate!();
    let nodes = Cluster::start(SERVER, LAYOUTS[0], &[]);
    let entry = Server::proxy_only(SERVER, &nodes[..1], &[]);
    entry.await_ready();
    nodes.fail_over(1);
    let leader = nodes[1].id();
    entry.await_text("CLUSTER INFO", &format!("cluster_metadata_leader:{leader}"));
    // It followed the former voter, which forgets the leader meanwhile.
    for _ in 0..50 {
        nodes[1].run("BLPOP nothing 0.1");
        assert_eq!(entry.cluster_info("cluster_metadata_leader"), leader);
    }
}

#[test]
fn a_stopping_primary_passes_the_vote_on() {
    simulate!();
    let mut nodes = shard::<2>(&["--appendonly", "yes"]);
    let _links = slow_down(&nodes);
    nodes[0].stop();
    assert_serves_alone(&nodes[1]);
    // Like a cluster of one, it needs no other node to restart.
    nodes[1].stop();
    nodes[1].restart();
    nodes[1].await_reply("GET key", "value");
    nodes[0].restart();
    nodes[1].await_in_sync(&nodes[0]);
}

#[test]
fn both_nodes_stop_at_once_and_return() {
    simulate!();
    let mut nodes = shard::<2>(&["--appendonly", "yes"]);
    nodes[0].ok("SET key value");
    for _ in 0..3 {
        nodes.iter().for_each(|node| node.signal("TERM"));
        nodes.iter_mut().for_each(Server::wait);
        nodes.iter_mut().for_each(Server::restart);
        eventually("a node serves", || nodes.iter().any(|node| node.answers("GET key", "value")));
        let primary = primary_of(&nodes);
        nodes[primary].await_in_sync(&nodes[1 - primary]);
        await_everywhere(&nodes, "cluster_metadata_leader", &nodes[primary].id());
    }
}

#[test]
fn a_voter_that_becomes_a_replica_is_in_sync_only_without_its_vote() {
    simulate!();
    let mut nodes = blank::<2>(&[]);
    nodes[1].ok("CLUSTER ADDSLOTSRANGE 0 16383");
    nodes[1].meet(&nodes[0]);
    await_everywhere(&nodes, "cluster_state", "ok");
    assert_eq!(nodes[0].cluster_info("cluster_metadata_leader"), nodes[0].id());
    let _links = slow_down(&nodes);
    nodes[0].ok(&format!("CLUSTER REPLICATE {}", nodes[1].id()));
    // The vote cannot move without this disk, but the data can.
    nodes[0].stall(Stall::Disk, Duration::from_secs(60));
    nodes[1].ok("SET key 1");
    nodes[0].await_reply("DBSIZE", "1");
    assert_eq!(nodes[1].last_reply(&["SET key 1", "WAIT 1 1000"]), ":0");
    nodes[0].kill();
    assert_eq!(nodes[1].converse(&["CLIENT DURABILITY INSYNC", "INCR key"]), ["+OK", ":2"]);

    // It returns as a voter, like the replica of a cluster that is upgraded.
    nodes[0].restart();
    nodes[1].await_in_sync(&nodes[0]);
    nodes[0].kill();
    assert_serves_alone(&nodes[1]);
}

#[test]
fn the_vote_follows_the_replica_of_a_primary_that_returns_empty() {
    simulate!();
    let mut nodes = shard::<2>(&[]);
    nodes[0].run_all(&["SET old value", "WAIT 1 0"]);
    nodes[0].kill();
    nodes[0].restart();
    nodes[1].await_reply("GET old", "value");
    nodes[1].await_in_sync(&nodes[0]);
    nodes[0].kill();
    assert_serves_alone(&nodes[1]);
}

#[test]
fn a_third_node_brings_automatic_failover_after_the_vote_has_moved() {
    simulate!();
    let [first, mut second] = shard::<2>(&[]);
    second.ok("CLUSTER FAILOVER");
    let witness = Server::start(SERVER, &["--witness", "yes"]);
    witness.meet(&first);
    let others = [first, witness];
    await_everywhere(&others, "cluster_metadata_voters", "3");
    second.kill();
    others[0].await_reply("SET key value", "OK");
}
