//! `cluster-layout single`: one replicated shard that behaves as a standalone server.

mod moving_in;
mod transfers;

use nuthatch_client::{Client, cmd};
use nuthatch_harness::{Cluster, Server, Shape, eventually};

use crate::SERVER;
use crate::subcommands::{report, succeed};

/// Starts nodes, and waits until all are in sync. The primary comes first.
pub(crate) fn start<const N: usize>(options: &[&str]) -> [Server; N] {
    Cluster::start(SERVER, Shape::Single(N), options).into_array()
}

/// Waits until one of the nodes serves and the others are in sync with it, and puts it first.
fn settle(nodes: &mut [Server]) {
    eventually("the shard serves", || {
        nodes.sort_by_cached_key(|node| node.info("role"));
        let is_ready = |node: &Server| {
            node.run("CLUSTER SHARDS").matches("online").count() >= nodes.len()
                && node.connect().try_say("EXISTS absent").is_some_and(|reply| reply == ":0")
        };
        nodes[0].info("role") == "master"
            && nodes[1..].iter().all(Server::is_linked)
            && nodes.iter().all(is_ready)
    });
}

const READONLY: &str = "-READONLY You can't write against a read only replica.";

#[test]
fn plain_clients_see_a_standalone_primary_and_its_replica() {
    simulate!();
    let [primary, replica] = start(&[]);
    for (node, role) in [(&primary, "master"), (&replica, "replica")] {
        let mut client = node.connect();
        let said = format!("{:?}", ["HELLO", "INFO", "CLUSTER NODES"].map(|line| client.ask(line).unwrap()));
        for expected in [
            "\"standalone\"",
            &format!("{role:?}"),
            "redis_mode:standalone",
            "cluster_enabled:0",
            "cluster support disabled",
        ] {
            assert!(said.contains(expected), "{expected} is not in {said}");
        }
        assert_eq!(node.info("redis_mode"), "cluster");
    }
    let lines =
        ["MSET a 1 b 2", "SADD s a", "SORT s BY * GET * STORE l", "SELECT 15", "SWAPDB 0 15", "MOVE a 0"];
    assert_eq!(primary.converse(&lines), ["+OK", ":1", ":1", "+OK", "+OK", ":1"]);
    assert_eq!(primary.info("cross_slot_requests"), "2");
    eventually("the replica serves reads", || replica.last_reply(&["SELECT 15", "EXISTS a b s l"]) == ":3");

    assert_eq!(replica.converse(&["MSET a 1 b 2", "FLUSHALL", "BLPOP l 0"]), [READONLY; 3]);
    assert_eq!(replica.last_reply(&["MULTI", "SET a 1"]), READONLY);
    assert_eq!(replica.run("EVAL return(redis.call('EXISTS','a','b')) 1 a"), "1");
    for keys in ["0", "1 a"] {
        let reply = replica.error(&format!("EVAL redis.call('SET','a',2) {keys}"));
        assert!(reply.starts_with("READONLY"), "{reply}");
    }
    let redirect = &format!("-REDIRECT {}", primary.address());
    let lines = ["CLIENT CAPA redirect", "EXISTS a", "READONLY", "EXISTS a", "SET a 1"];
    assert_eq!(replica.converse(&lines), ["+OK", redirect, "+OK", ":1", redirect]);
    assert_eq!(
        replica.last_reply(&["CLIENT CAPA cluster", "MGET a b"]),
        format!("-MOVED 15495 {}", primary.address())
    );
}

#[test]
fn a_role_change_or_a_lost_lease_closes_plain_connections() {
    simulate!();
    let mut nodes = start::<3>(&[]);
    let listen = |node: &Server| {
        let mut subscriber = node.connect();
        subscriber.run("SUBSCRIBE news");
        subscriber
    };
    let ([mut demoted, mut promoted, mut bystander], mut tool) =
        (nodes.each_ref().map(listen), nodes[0].connect());
    assert_eq!(tool.say("CLIENT CAPA cluster"), "+OK");
    assert_eq!(report("failover", &nodes[1], "").0, 0);
    demoted.expect_closed();
    promoted.expect_closed();
    assert_eq!([tool.say("PING"), bystander.say("PING")], ["+PONG", "*2"]);

    settle(&mut nodes);
    let mut subscriber = listen(&nodes[0]);
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    subscriber.expect_closed();
    for (line, code) in [
        ("SET a 1", "-READONLY"),
        (r#"EVAL "redis.call('SET','a',1)" 0"#, "-READONLY"),
        ("GET a", "-MASTERDOWN"),
    ] {
        let mut client = nodes[0].connect();
        let reply = client.say(line);
        assert!(reply.starts_with(code), "{line}: {reply}");
        client.expect_closed();
    }
}

#[test]
fn the_tools_work_through_a_replica() {
    simulate!();
    let [primary, replica] = start(&[]);
    assert_eq!(report("status", &replica, "").1["shards"][0]["nodes"].as_array().map(Vec::len), Some(2));
    assert_eq!(primary.converse(&["SELECT 7", "MSET a 1 b 2"]), ["+OK"; 2]);
    for subcommand in ["backup", "restore"] {
        succeed(&format!("{subcommand} {} {}/backup", replica.address(), primary.dir().display()));
        assert_eq!(primary.last_reply(&["SELECT 7", "DEL a b"]), ":2");
    }
}

#[tokio::test]
async fn the_rust_client_finds_the_primary_and_crosses_slots() {
    simulate!();
    let [_primary, replica] = start(&[]);
    let client = Client::builder([replica.address().to_string()]).database(2).connect().await.unwrap();
    assert_eq!(client.atomic(["a", "b"].map(cmd::incr)).await.unwrap(), [1, 1]);
}

#[test]
fn slots_move_only_after_the_layout_is_left() {
    simulate!();
    let [primary] = start(&[]);
    let other = Server::start(SERVER, &["--cluster-databases", "16"]);
    other.refuses(&format!("CLUSTER MEET 127.0.0.1 {}", primary.port), "cluster-layout single");
    primary.refuses("CLUSTER DELSLOTS 5", "cluster-layout single");
    assert_eq!(primary.converse(&["SELECT 3", "MSET a 1 b 2"]), ["+OK"; 2]);

    primary.ok("CONFIG SET cluster-layout sharded");
    assert!(primary.error("MGET a b").starts_with("CROSSSLOT"));
    other.meet(&primary);
    primary.ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE 15495 15495 NODE {}", other.id()));
    other.run_after(&["SELECT is not allowed"], "SELECT 3");
    eventually("the key arrives", || other.last_reply(&["SELECT 3", "EXISTS a"]) == ":1");
    primary.refuses("CONFIG SET cluster-layout single", "one shard owns all slots");
}
