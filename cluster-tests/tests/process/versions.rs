//! The cluster version. `clients/rolling_upgrade.py` covers the same with a real older release.

mod migrations;
mod older_peer;
mod released;

use nuthatch_cluster::topology::ClusterVersion;
use nuthatch_harness::{Kind, Server, eventually};

use crate::{SERVER, blank, join};

pub(crate) fn has_latest_version(node: &Server) -> bool {
    node.cluster_info("cluster_version") == ClusterVersion::LATEST.to_string()
}

#[test]
fn the_version_rises_when_the_last_member_agrees_and_never_falls() {
    simulate!();
    let oldest = ClusterVersion::OLDEST.to_string();
    let mut nodes = join(blank::<4>(&["--cluster-max-version", &oldest]));
    nodes[..3].iter().for_each(|node| node.ok("CONFIG SET cluster-max-version 0"));
    nodes[3].restart();
    eventually("the last node is back", || nodes[3].cluster_info("cluster_state") == "ok");
    assert!(nodes.iter().all(|node| node.cluster_info("cluster_version") == oldest));

    nodes[3].ok("CONFIG SET cluster-max-version 0");
    eventually("the latest version is in use", || nodes.iter().all(has_latest_version));
    nodes[3].restart();
    assert!(has_latest_version(&nodes[3]));
}

#[test]
fn a_limit_below_the_oldest_version_means_that_version() {
    simulate!();
    for node in join(blank::<2>(&["--cluster-max-version", "1"])) {
        assert_eq!(node.cluster_info("cluster_version"), ClusterVersion::OLDEST.to_string());
        node.ok("CONFIG SET timeout 700");
        assert_eq!(node.log().matches("cluster-max-version is below").count(), 1);
    }
}

/// Every later release must open these files.
#[test]
fn metadata_files_open_whole() {
    simulate!();
    for file in [
        &include_bytes!("../../../server/node/fixtures/metadata-v4.redb")[..],
        include_bytes!("../../../server/node/fixtures/metadata-v5.redb"),
        include_bytes!("../../../server/node/fixtures/metadata-v6.redb"),
        include_bytes!("../../../server/node/fixtures/metadata-v9.redb"),
    ] {
        let mut node = Server::stopped(Kind::Node, SERVER, &["--cluster-restart-empty", "yes"]);
        std::fs::write(node.dir().join("metadata.redb"), file).unwrap();
        node.restart();
        assert_eq!(node.run_after(&["Function not found", "LOADING", "CLUSTERDOWN"], "FCALL f 0"), "4");
        assert_eq!(node.id(), "69450ca63da6140dff43a35d1dd83a4b846af2cc");
        eventually("the version rises", || has_latest_version(&node));
        assert_eq!(node.cluster_info("cluster_slots_assigned"), "16384");
        node.ok("AUTH app secret");
    }
}
