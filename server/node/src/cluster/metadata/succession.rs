//! How a node learns that its cluster was recovered by force.
//!
//! The coordinator of a recovery tells no one. Its answers to probes show a new group, and whichever node sees that
//! fetches the topology. The same path serves a survivor a second later and a former member a month later.

use std::time::Duration;

use nuthatch_cluster::topology::Topology;
use nuthatch_proto::internal::rpc::{ProbeResponse, SurveyRequest, SurveyResponse};

use super::shared::{Event, Shared};
use crate::transport::peers::{CallError, Client, PeerAddress};

pub(super) const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

impl Shared {
    /// Asks a node for its topology and the state of its copy.
    pub(crate) async fn survey(
        &self,
        address: &PeerAddress,
        request: SurveyRequest,
    ) -> Result<SurveyResponse, CallError> {
        let call = |mut client: Client| async move { client.survey(request).await };
        self.peers.call(address, SURVEY_TIMEOUT, call).await
    }
}

/// Hands the topology of a member to the metadata thread, if its answer to a probe shows a recovery.
pub(super) async fn follow(shared: &Shared, address: &PeerAddress, answer: &ProbeResponse) {
    let own = &shared.view().topology;
    if answer.group_id[..] == own.group().0 || answer.generation < own.generation().max(1) {
        return;
    }
    // A former member may have run a recovery of its own.
    if !own.nodes().any(|node| answer.node_id[..] == node.id.0) {
        return;
    }
    // After any failure, the next probe leads here again.
    if let Ok(report) = shared.survey(address, SurveyRequest::default()).await
        && let Ok(topology) = Topology::decode(&report.topology)
    {
        let _ = shared.tell(Event::Recovered(Box::new(topology)));
    }
}
