//! A cluster with `preset cache` needs no operator.

use nuthatch_harness::{Cluster, Kind, Server, Shape, eventually, first_error};

use crate::SERVER;
use crate::subcommands::nuthatch;

/// Writes through the proxy port. Returns whether all writes succeeded.
fn write(node: &Server, round: usize) -> bool {
    let value = "v".repeat(10_000);
    let keys = Vec::from_iter((0..200).map(|number| format!("{round}:{number}")));
    let requests = Vec::from_iter(keys.iter().map(|key| vec!["SET", key, &value]));
    first_error(&node.connect_proxy().run_pipeline(&requests)).is_none()
}

#[test]
fn a_full_cluster_shrinks_and_serves_again_after_all_nodes_were_killed() {
    simulate!();
    let mut nodes = Cluster::start_with(Shape::Sharded { shards: 3, replicas: 3 }, |_| {
        let mut node = Server::stopped(Kind::Node, SERVER, &["--preset", "cache", "--memory-limit", "96mb"]);
        node.add_listeners();
        node
    });
    let mut round = 0;
    while nodes.primaries().any(|node| node.number("evicted_keys") == 0) {
        round += 1;
        assert!(write(&nodes[0], round));
    }
    let drain = format!("CLUSTER NODE DRAIN {} SHARD", nodes[2].id());
    eventually("the shard is drained", || {
        round += 1;
        assert!(write(&nodes[0], round));
        nodes[0].try_run(&drain).as_deref() == Ok("OK")
    });
    assert!(nodes.iter().all(|node| node.peak_resident() <= 96 << 20));

    for node in nodes.iter_mut() {
        node.kill();
    }
    for node in nodes.iter_mut() {
        node.restart();
    }
    eventually("every shard serves", || write(&nodes[0], 0));
}

#[test]
fn doctor_suggests_it_to_an_evicting_cluster_without_persistence() {
    simulate!();
    for (option, value, is_suggested) in
        [("--maxmemory-policy", "allkeys-lru", true), ("--preset", "cache", false)]
    {
        let options = [option, value, "--save", "", "--maxmemory", "50mb", "--cluster-layout", "single"];
        let node = Server::start(SERVER, &options);
        eventually("the node serves", || node.try_run("SET k v").is_ok());
        let (_, report) = nuthatch(&format!("doctor {}", node.address()));
        assert_eq!(report.contains("no-cache-preset"), is_suggested, "{report}");
    }
}
