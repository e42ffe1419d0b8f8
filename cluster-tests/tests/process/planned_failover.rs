//! `CLUSTER FAILOVER` waits out transient obstacles and names lasting ones.

use nuthatch_harness::{Server, eventually};

use crate::{SERVER, join, shard};

fn await_in_sync(primary: &Server, replica: &Server) {
    let id = replica.id();
    eventually("the replica is in sync", || {
        replica.is_linked()
            && [primary, replica].iter().all(|node| node.command("CLUSTER SLOTS").contains(&id))
    });
}

#[test]
fn a_healthy_shard_hands_over_at_once_and_back_again() {
    let nodes = join([(); 3].map(|()| Server::start(SERVER, &[])));
    nodes[1].ok(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    for next in [1, 0, 1, 0] {
        await_in_sync(&nodes[1 - next], &nodes[next]);
        nodes[next].ok("CLUSTER FAILOVER");
        assert_eq!(nodes[next].info("role"), "master");
    }
}

#[test]
fn a_refusal_names_the_missing_majority() {
    let mut nodes = shard::<5>(&[]);
    eventually("all nodes vote", || {
        nodes.iter().all(|node| node.cluster_info("cluster_metadata_voters") == "5")
    });
    await_in_sync(&nodes[0], &nodes[1]);
    nodes[2..].iter_mut().for_each(Server::kill);
    eventually("both have noticed", || {
        nodes[..2].iter().all(|node| node.cluster_info("cluster_state") == "fail")
    });
    let refusal = nodes[1].command("CLUSTER FAILOVER");
    assert!(refusal.contains(": it cannot reach a majority of the cluster's voters"), "{refusal}");
    eventually("the shard still serves", || nodes[0].command("SET k v") == "OK");
}

#[test]
fn a_refusal_names_the_running_script() {
    let nodes = shard::<3>(&["--busy-reply-threshold", "1"]);
    await_in_sync(&nodes[0], &nodes[1]);
    let mut script = nodes[0].connect();
    script.send_line("EVAL \"while true do end\" 0");
    eventually("the script runs", || nodes[0].command("PING").starts_with("BUSY "));
    let refusal = nodes[1].command("CLUSTER FAILOVER");
    assert!(refusal.contains(": it is running a long command or script"), "{refusal}");
}
