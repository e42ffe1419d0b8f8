//! A migration's connection has a preface only from cluster version 9 on.

use nuthatch_harness::eventually;

use super::has_latest_version;
use crate::request_memory::store;
use crate::{blank, join};

#[test]
fn slots_move_before_and_after_the_version_rises() {
    simulate!();
    let nodes = join(blank::<2>(&["--cluster-max-version", "8"]));
    let [source, target] = &nodes;
    // More than a connection's window.
    store(source, "{b}", 0..100, 100_000);
    source.start_migration(3300..=3300, target);
    target.await_reply("EXISTS {b}0 {b}99", "2");

    for node in &nodes {
        node.ok("CONFIG SET cluster-max-version 0");
    }
    eventually("the version rises", || nodes.iter().all(has_latest_version));
    store(source, "{c}", 0..100, 100_000);
    source.start_migration(7365..=7365, target);
    target.await_reply("EXISTS {c}0 {c}99", "2");
    assert_eq!(target.run("DBSIZE"), "200");
}
