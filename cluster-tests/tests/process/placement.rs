//! Zones, and the options by which a replica influences failover.

use nuthatch_harness::{Server, eventually};

use crate::{blank, join, shard};

#[test]
fn replicas_trade_shards_to_leave_the_zone_of_their_primary() {
    simulate!();
    let nodes = join(blank::<4>(&[]));
    let [north, north_replica, south, south_replica] = &nodes;
    north.ok(&format!("CLUSTER SETSLOT 0 NODE {}", south.id()));
    north.ok("SET key value");
    north_replica.replicate(north);
    south_replica.replicate(south);
    for (node, zone) in nodes.iter().zip(["north", "north", "south", "south"]) {
        node.ok(&format!("CONFIG SET availability-zone {zone}"));
        assert_eq!(node.info("availability_zone"), zone);
    }
    let copies = |replica: &Server, primary: &Server| {
        ["CLUSTER MYSHARDID", "DBSIZE"].iter().all(|line| replica.answers(line, &primary.run(line)))
    };
    eventually("the replicas have traded", || copies(north_replica, south) && copies(south_replica, north));
    assert_eq!(north.run("GET key"), "value");
    assert!(
        north.try_command(&["CONFIG", "SET", "availability-zone", "a\r\nb"]).unwrap().as_error().is_some()
    );
}

#[test]
fn a_no_failover_replica_waits_for_the_operator() {
    simulate!();
    let options = ["--cluster-replica-no-failover", "yes", "--cluster-node-timeout", "1500"];
    let [mut primary, replica, other] = shard(&options);
    assert_eq!(primary.converse(&["SET key value", "WAIT 1 0"]), ["+OK", ":1"]);
    primary.await_text("CLUSTER NODES", "nofailover");
    primary.refuses(&format!("CLUSTER NODE DRAIN {}", primary.id()), "CLUSTER FAILOVER");

    primary.stop();
    eventually("the primary is declared failed", || other.cluster_info("cluster_slots_fail") == "16384");
    assert_eq!([replica.info("role"), other.cluster_info("cluster_state")], ["slave", "fail"]);
    replica.ok("CLUSTER FAILOVER FORCE");
    assert_eq!(replica.run("GET key"), "value");
}
