//! A rolling upgrade as the metadata log sees it, and the rules that keep old nodes safe meanwhile.
//!
//! A node joins on the old release and is upgraded by its first restart.

use nuthatch_cluster::topology::{ClusterVersion, Node, ProcessId, Profile, Topology, TopologyChange};

use super::copies;
use super::random::Random;

/// A joiner's process id repeats one byte, and a restart draws a random one.
fn supported(process: ProcessId) -> ClusterVersion {
    if process.0 == [process.0[0]; 16] { ClusterVersion::V1 } else { ClusterVersion::LATEST }
}

fn is_old(node: &Node) -> bool {
    supported(node.process) == ClusterVersion::V1
}

/// The next step according to a topology that may be stale.
pub fn change(topology: &Topology, random: &mut Random) -> Option<TopologyChange> {
    if topology.version() >= ClusterVersion::V2 {
        let node = topology.nodes().nth(random.below(topology.nodes().len()))?.id;
        let profile = Profile { zone: format!("zone-{}", node.0[0] / 3), ..Profile::default() };
        return Some(TopologyChange::SetProfile { node, profile });
    }
    let raise = TopologyChange::next_version(topology, |process| Some(supported(process)));
    raise.or_else(|| copies::restart(topology, topology.nodes().find(|node| is_old(node))?.id, random))
}

/// Checks one committed entry.
pub fn check(before: &Topology, after: &Topology) -> Result<(), String> {
    if after.version() < before.version() || (after.version() > before.version() && after.nodes().any(is_old))
    {
        return Err(format!(
            "versions: the cluster must not go to {} at {}",
            after.version(),
            after.applied()
        ));
    }
    Ok(())
}
