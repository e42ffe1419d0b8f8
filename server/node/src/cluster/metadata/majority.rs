//! Notices that most voters are out of reach, so that errors and the log can name the cause and the remedy.

use std::sync::Arc;

use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::Role;

use super::Members;

const REMEDY: &str = "Start the missing nodes, use CLUSTER MEET if their addresses changed, or run `nuthatch recover` if \
                      they are lost for good";

/// This node reaches too few voters for the metadata group to decide anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("The metadata group has no majority: {reachable} of {voters} voters are reachable. {REMEDY}")]
pub(crate) struct NoMajority {
    reachable: usize,
    voters: usize,
}

impl Members {
    /// Whether this node has no leader because too few voters answer its probes.
    pub(crate) fn missing_majority(&self) -> Option<NoMajority> {
        let view = self.views.get();
        let members = view.topology.nodes_in_role(Role::Voter);
        let voters = members.clone().count() + view.topology.departing().len();
        let reachable = members.filter(|node| !self.presence.is_missing(node.id)).count();
        (self.raft.contact(&view) == MetadataContact::Lost && reachable <= voters / 2)
            .then_some(NoMajority { reachable, voters })
    }
}

/// Logs each loss of the majority.
pub(crate) async fn log_losses(members: Arc<Members>) {
    let mut logged = None;
    loop {
        members.probes.next_turn().await;
        let missing = members.missing_majority();
        if let Some(NoMajority { reachable, voters }) = missing.filter(|_| missing != logged) {
            tracing::warn!(reachable, voters, "The metadata group has no majority. {REMEDY}");
        }
        logged = missing;
    }
}
