//! Changing the number of shards and replicas, and what nodes report meanwhile.

use nuthatch_harness::{Server, eventually, free_port};

use super::{checks, done, expect, nuthatch};
use crate::{SERVER, blank, shard};

#[test]
fn an_abandoned_removal_finishes_and_leaves_a_complete_shard() {
    simulate!();
    let [first, its_replica, second, other_replica] = shard(&[]);
    // The slot of `foo`.
    first.ok(&format!("CLUSTER SETSLOT 12182 NODE {}", second.id()));
    other_replica.replicate(&second);
    eventually("both shards have a key", || {
        first.answers("SET bar 2", "OK") && second.answers("SET foo 1", "OK")
    });
    first.ok("CONFIG SET cluster-announce-hostname cache-3.example");
    let leaving = format!("cache-3 {} --shards", other_replica.address());
    let remove = |rest: &str| nuthatch(&format!("remove {} {leaving} {rest}", second.address()));
    eventually("a dry run finds the smaller shard", || remove("1 --dry-run").1.contains("1 slot would move"));
    for rest in ["3 --dry-run", "3"] {
        let (status, text) = remove(rest);
        assert!(status == 1 && text.contains("Cannot keep 3 shards"), "{text}");
    }
    assert_eq!([first.info("node_removing"), second.info("shard_weight")], ["0", "100"]);

    let (_, text) = remove("1 --timeout 0");
    assert!(text.contains("slots"), "{text}");
    eventually("the removal is pending", || first.info("node_removing") == "1");
    assert!(checks(&second, "").1.contains("removal-pending"));
    eventually("two nodes are left", || second.signature().len() == 2);
    [&its_replica, &second].iter().for_each(|node| node.await_reply("DBSIZE", "2"));
    assert_eq!(remove("1").0, 0);
    eventually("a removed node is blank", || {
        first.signature().len() == 1 && first.info("node_readiness") == "joining"
    });
    done("remove", &first, "");
    assert_eq!(nuthatch(&format!("remove {} cache-9", second.address())).0, 1);
}

#[test]
fn nodes_that_ask_for_more_replicas_found_no_shard_and_are_ready_with_the_data() {
    simulate!();
    let [primary, _replica] = shard(&[]);
    primary.ok("CONFIG SET cluster-replicas 1");
    primary.await_reply("SET key value", "OK");
    let options = ["--join", &primary.address().to_string(), "--cluster-replicas", "3"];
    for node in &blank::<2>(&options) {
        eventually("it is ready", || node.info("node_readiness") == "ready");
        assert_eq!(node.run("DBSIZE"), "1");
    }
    primary.ok("CONFIG SET cluster-replicas 4");
    eventually("doctor names the shortfall", || checks(&primary, "").1.contains("few-replicas"));
}

#[test]
fn a_failing_join_is_named() {
    simulate!();
    let node = Server::start(SERVER, &["--join", &format!("127.0.0.1:{}", free_port())]);
    eventually("doctor names it", || checks(&node, "").1.contains("join-failing"));
    assert!(!checks(&node, "").1.contains("unassigned-slots"));
    expect(&format!("status -p {} -h 127.0.0.1", node.port), 3, "has not joined: no answer");
    assert_eq!(nuthatch(&format!("status -h -p {}", node.port)).0, 1);
    assert!(matches!(nuthatch("status -h"), (0, text) if text.contains("Usage")));
}
