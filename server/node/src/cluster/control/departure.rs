//! Waiting until a node that was forgotten may be ended.
//!
//! It is out of the cluster at once, and out of the metadata group some steps later (`nuthatch_cluster::metadata`'s `membership`), for
//! which its vote may be needed. Whoever ends nodes as fast as they are forgotten would leave the group without a majority.
//!
//! Not waited for: a node that does not answer, or was forgotten before this process began. The first is of no use to the group as it is.

use std::sync::Arc;

use nuthatch_cluster::topology::Topology;
use tokio::time::Instant;

use super::MetadataHandle;
use crate::cluster::metadata::membership::DISMISSAL;
use crate::cluster::metadata::propose::ProposeError;
use crate::cluster::metadata::{Members, Retry};
use crate::transport::outbox::Reports;

impl MetadataHandle {
    /// Waits until no forgotten node that runs is a voter. `before` is a topology that still had the one that is meant.
    pub(crate) async fn await_departures(&self, before: Arc<Topology>) -> Result<(), ProposeError> {
        let (shared, begun) = (Arc::clone(&self.shared), Instant::now());
        let waiting = async move {
            let mut retry = Retry::new(&shared.views);
            while is_any_needed(&shared.members, &before).await {
                if begun.elapsed() >= DISMISSAL {
                    return Err(ProposeError::VoteNeeded);
                }
                retry.wait().await;
            }
            Ok(())
        };
        self.shared.runtime.spawn(waiting).await.unwrap_or(Err(ProposeError::Unavailable))
    }
}

async fn is_any_needed(members: &Members, before: &Topology) -> bool {
    let topology = Arc::clone(&members.views.get().topology);
    for &voter in topology.departing() {
        let known = before.node_by_raft_id(voter).map(|node| members.address_of(node));
        let Some(address) = known.or_else(|| members.address(voter)) else { continue };
        let Ok(answer) = members.probe(&address).await else { continue };
        // A replacement may have joined at the same address.
        let is_member = topology.nodes().any(|node| answer.node_id[..] == node.id.0);
        if answer.group_id[..] == topology.group().0 && !is_member {
            return true;
        }
    }
    false
}
