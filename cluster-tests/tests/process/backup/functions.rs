//! Function libraries in backups.

use nuthatch_harness::{Server, eventually};

use super::{succeeds, tool};
use crate::functions::{load, results};
use crate::{SERVER, join};

#[test]
fn libraries_go_from_a_server_to_a_cluster_and_back() {
    let server = Server::standalone(SERVER, &[]);
    let [node] = join([Server::start(SERVER, &[])]);
    eventually("the cluster serves", || node.command("EXISTS k") == "0");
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
