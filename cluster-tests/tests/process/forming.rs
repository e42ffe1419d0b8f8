//! A replicated cluster from identical command lines (`cluster-replicas`).

use nuthatch_harness::{Kind, Server, eventually, wait_for};

use crate::subcommands::report;
use crate::{SERVER, await_everywhere};

/// For each shard, how many of its nodes are online. Empty while some slots are not served.
fn shape(node: &Server) -> Vec<usize> {
    let (_, status) = report("status", node, "");
    let online = |shard: &serde_json::Value| {
        shard["nodes"].as_array().expect("a list").iter().filter(|node| node["health"] == "online").count()
    };
    status["shards"]
        .as_array()
        .expect("a list")
        .iter()
        .filter(|_| status["state"] != "down")
        .map(online)
        .collect()
}

#[test]
fn nodes_form_pairs_and_a_later_node_replaces_a_lost_one() {
    simulate!();
    let mut nodes = [(); 5].map(|()| Server::stopped(Kind::Node, SERVER, &[]));
    let seeds = nodes[..3].iter().map(|node| node.address().to_string()).collect::<Vec<_>>().join(",");
    nodes.iter_mut().for_each(|node| node.set_options(&["--join", &seeds, "--cluster-replicas", "1"]));
    let [first @ .., later] = &mut nodes;
    first.iter_mut().for_each(Server::restart);
    eventually("slots are assigned", || first.iter().all(|node| node.cluster_info("cluster_state") == "ok"));
    eventually("two pairs serve", || shape(&first[0]) == [2, 2]);

    await_everywhere(first, "cluster_metadata_voters", "3");
    let has_copied = |node: &Server| node.converse(&["SET key value", "WAIT 1 100"]) == ["+OK", ":1"];
    let owner = wait_for(|| first.iter().position(has_copied).ok_or("no replica has a key")).unwrap();
    first[owner].kill();
    later.restart();
    eventually("the later node has the shard's data", || later.is_linked() && later.answers("DBSIZE", "1"));
    eventually("two pairs serve again", || shape(later) == [2, 2]);
}

/// Above 16 nodes, joins and updates are batched, and only the leader probes all members.
#[test]
fn a_large_cluster_admits_nodes_together_and_reports_a_lost_one() {
    simulate!();
    let options = ["--cluster-node-timeout", "2000", "--cluster-auto-rebalance", "no"];
    let mut nodes = [(); 20].map(|()| Server::stopped(Kind::Node, SERVER, &options));
    let [seed, others @ ..] = &mut nodes;
    seed.restart();
    let address = seed.address().to_string();
    others.iter_mut().for_each(|node| node.set_options(&[&options[..], &["--join", &address]].concat()));
    others[..16].iter_mut().for_each(Server::restart);
    eventually("17 nodes are members", || seed.cluster_info("cluster_known_nodes") == "17");
    std::thread::scope(|scope| others[16..].iter_mut().for_each(|node| _ = scope.spawn(|| node.restart())));

    let [rest @ .., last] = &mut nodes;
    eventually("the last node is a member", || last.cluster_info("cluster_known_nodes") == "20");
    last.run_after(&["has not registered"], "CLUSTER ADDSLOTS 0");
    last.kill();
    for node in rest {
        eventually("the slot has failed", || node.cluster_info("cluster_slots_fail") == "1");
        assert_eq!(node.cluster_info("cluster_known_nodes"), "20");
    }
}
