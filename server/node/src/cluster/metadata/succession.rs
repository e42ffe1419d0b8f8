//! How a node learns that its cluster was recovered by force.
//!
//! The coordinator of a recovery tells no one. Its answers to probes show a new group, and whichever node sees that
//! fetches the topology. The same path serves a survivor a second later and a former member a month later.

use nuthatch_cluster::topology::Topology;
use nuthatch_proto::rpc::{ProbeResponse, SurveyRequest};

use super::{Event, Members};
use crate::transport::peers::PeerAddress;

/// Hands the topology of a member to the metadata thread, if its answer to a probe shows a recovery.
pub(super) async fn follow(members: &Members, address: &PeerAddress, answer: &ProbeResponse) {
    let own = &members.views.get().topology;
    if answer.group_id[..] == own.group().0 || answer.generation < own.generation().max(1) {
        return;
    }
    // A former member may have run a recovery of its own.
    if !own.nodes().any(|node| answer.node_id[..] == node.id.0) {
        return;
    }
    // After any failure, the next probe leads here again.
    if let Ok(report) = members.survey(address, SurveyRequest::default()).await
        && let Ok(topology) = Topology::decode(&report.topology)
    {
        let _ = members.raft.tell(Event::Recovered(Box::new(topology)));
    }
}
