//! Copies of slots that nobody is to see: what is on its way, came in vain, or is kept after it has gone.

use nuthatch_cluster_tests::process::{Server, eventually};

use super::all_and_nothing;
use super::moving::{SLOT, id, replica_of, send, send_slowly};

fn used(node: &Server) -> u64 {
    node.info("used_memory").parse().expect("a number")
}

#[test]
fn what_came_in_vain_is_not_served_by_a_target_that_has_missed_the_end() {
    let [source, target] = all_and_nothing();
    let _voter = replica_of(&source);
    let give = format!("CLUSTER SETSLOT {SLOT} NODE {}", id(&target));
    send_slowly(&source, &target);
    eventually("a key has come", || target.command("DEBUG HIDDEN-KEYS") != "0");
    target.signal("STOP");
    eventually("it is cancelled", || source.command("CLUSTER CANCELSLOTMIGRATIONS") == "OK");
    let take = format!("CLUSTER DELSLOTS {SLOT}");
    assert!(source.command(&take).starts_with("TRYAGAIN"));
    target.signal("CONT");
    eventually("the slot can be taken away", || source.command(&take) == "OK");
    source.ok(&give);
    eventually("it serves the slot", || target.command("EXISTS a") == "0");
    assert_eq!(target.command("DBSIZE"), "0");
}
