//! Cluster-wide options: the configured value against the stored one.

use std::time::Duration;

use nuthatch_harness::{Server, eventually};

use crate::subcommands::nuthatch;
use crate::{ELECTION, SERVER, blank, join, shard};

fn value(node: &Server, option: &str) -> String {
    let reply = node.try_command(&["CONFIG", "GET", option]).expect("a reply");
    reply.as_elements().and_then(|pair| pair.get(1)?.as_text()).expect("a value").to_owned()
}

fn restart(node: &mut Server, options: &[&str]) {
    node.kill();
    node.set_options(options);
    node.restart();
}

#[test]
fn an_edit_is_named_until_all_nodes_have_it_and_config_set_outlasts_a_restart() {
    simulate!();
    let first = ["--cluster-min-insync", "2", "--cluster-failover-timeout", "600"];
    let mut nodes = join(blank::<2>(&first));
    eventually("the first values are stored", || value(&nodes[0], "cluster-failover-timeout") == "600");
    let edited = ["--cluster-min-insync", "3", "--cluster-databases", "4"];
    let differences = |node: &Server| node.info("cluster_options_overridden");
    restart(&mut nodes[1], &edited);
    for remedy in ["CONFIG SET cluster-min-insync 3", "restart every node with `--cluster-databases 4`"] {
        eventually("the log names the remedy", || nodes[1].log().contains(remedy));
        let (_, report) = nuthatch(&format!("doctor {}", nodes[0].address()));
        assert!(report.contains("WARNING option-overridden") && report.contains(remedy), "{report}");
    }
    assert_eq!(value(&nodes[1], "cluster-min-insync"), "2");

    restart(&mut nodes[0], &edited);
    eventually("the edit applies", || nodes.iter().all(|node| differences(node) == "0"));
    assert_eq!(value(&nodes[0], "cluster-min-insync"), "3");

    nodes[1].ok("CONFIG SET cluster-min-insync 4");
    restart(&mut nodes[1], &edited[2..]);
    eventually("the omission is logged", || nodes[1].log().contains("CONFIG SET cluster-min-insync 1"));
    assert_eq!([value(&nodes[1], "cluster-min-insync"), differences(&nodes[0])], ["4", "1"]);
}

const OVERRIDDEN: &str = "overrides this node's configuration";

#[test]
fn only_a_value_that_another_member_lacks_is_reported() {
    simulate!();
    let equal =
        ["--cluster-failover-timeout", "4000", "--cluster-replicas", "1", "--cluster-min-insync", "2"];
    let nodes = blank::<2>(&equal);
    // The second node publishes its values well after the first.
    let link = nodes[1].link_to(&nodes[0]);
    link.shape(Duration::from_millis(200), None);
    nodes[1].meet(&nodes[0]);
    nodes[0].ok("CLUSTER ADDSLOTSRANGE 0 16383");
    for node in &nodes {
        eventually("the values are stored", || value(node, "cluster-failover-timeout") == "4000");
        assert!(!node.log().contains(OVERRIDDEN), "{}", node.log());
    }

    let odd = [Server::start(SERVER, &[]), Server::start(SERVER, &equal[..2])];
    let odd = join(odd);
    eventually("the difference is logged", || odd[1].log().contains(OVERRIDDEN));
}

#[test]
fn a_long_failover_timeout_tolerates_pauses_and_can_be_lowered() {
    simulate!();
    let mut nodes = shard::<3>(&["--cluster-failover-timeout", "30000", "--cluster-durability", "async"]);
    eventually("the timeout applies", || {
        nodes.iter().all(|node| value(node, "cluster-failover-timeout") == "30000")
    });
    let write = |node: &Server| node.converse(&["SET key value", "WAIT 1 5000"]) == ["+OK", ":1"];
    eventually("the replica follows", || write(&nodes[0]));
    // The replica's promise outlasts the default lease, so the primary serves without any other node.
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    assert_eq!(nodes[0].converse(&["SET key value", "WAIT 1 1200", "SET key value"]), ["+OK", ":0", "+OK"]);
    nodes[1..].iter().for_each(|node| node.signal("CONT"));

    nodes[0].run_after(ELECTION, "CONFIG SET cluster-failover-timeout 500");
    nodes[1..].iter_mut().for_each(Server::kill);
    nodes[0].await_error("GET key", "CLUSTERDOWN");
}
