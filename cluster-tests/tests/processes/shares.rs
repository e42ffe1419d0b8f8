//! Who gets which slots, who says so, and how nodes go.

use nuthatch_cluster_tests::process::{Server, eventually};

use super::moving::{SLOT, id, send, send_slowly};
use super::{SERVER, all_and_nothing};

/// One more member, without slots.
fn member_of(cluster: &Server, options: &[&str]) -> Server {
    let node = Server::start(SERVER, options);
    node.ok(&format!("CLUSTER MEET 127.0.0.1 {}", cluster.port));
    eventually("it is a member", || cluster.command("CLUSTER NODES").contains(&id(&node)));
    node
}

/// They were answered before their votes were given to others, and the last node could decide nothing any more.
#[test]
fn nodes_may_be_ended_as_soon_as_they_are_forgotten() {
    let first = Server::start(SERVER, &[]);
    let [second, last] = [(); 2].map(|()| member_of(&first, &[]));
    eventually("three nodes vote", || last.command("CLUSTER INFO").contains("cluster_metadata_voters:3"));
    for mut node in [first, second] {
        last.ok(&format!("CLUSTER FORGET {}", id(&node)));
        node.kill();
    }
    last.ok("CLUSTER ADDSLOTS 0");
}
