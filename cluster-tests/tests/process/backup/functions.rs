//! Function libraries in backups.

use nuthatch_harness::Server;

use super::{succeeds, tool};
use crate::functions::{load, results};
use crate::{SERVER, blank, join};

#[test]
fn libraries_go_from_a_server_to_a_cluster_and_back() {
    simulate!();
    let server = Server::standalone(SERVER, &[]);
    let [node] = join(blank(&[]));
    load(&server, "a", "1");
    load(&node, "b", "2");
    succeeds(tool("backup", &server, server.dir().join("backup")));
    let summary = succeeds(tool("restore", &node, server.dir().join("backup")));
    assert!(summary.contains("function libraries: 1"), "{summary}");
    assert_eq!(results(&node, "a b"), "1 2");

    load(&server, "c", "3");
    succeeds(tool("backup", &node, node.dir().join("backup")));
    succeeds(tool("restore --flush", &server, node.dir().join("backup")));
    assert_eq!(results(&server, "a b c"), "1 2 -");
}
