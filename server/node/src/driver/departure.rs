//! Waiting until a node that was forgotten may be ended.
//!
//! It is out of the cluster at once, and out of the metadata group some steps later (`nuthatch_cluster::metadata`'s `membership`), for
//! which its vote may be needed. Whoever ends nodes as fast as they are forgotten would leave the group without a majority.
//!
//! Not waited for: a node that does not answer. It is of no use to the group as it is.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::MetadataHandle;
use super::propose::{DISMISSAL, ProposeError};
use super::shared::Shared;
use crate::rpc::outbox::Reports;

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(20);

impl MetadataHandle {
    /// Waits until no forgotten node that runs is a voter.
    pub(crate) async fn await_departures(&self) -> Result<(), ProposeError> {
        let (shared, begun) = (Arc::clone(&self.shared), Instant::now());
        let waiting = async move {
            while is_any_needed(&shared).await {
                if begun.elapsed() >= DISMISSAL {
                    return Err(ProposeError::VoteNeeded);
                }
                sleep(PAUSE).await;
            }
            Ok(())
        };
        self.shared.runtime.spawn(waiting).await.unwrap_or(Err(ProposeError::Unavailable))
    }
}

async fn is_any_needed(shared: &Shared) -> bool {
    let topology = Arc::clone(&shared.view().topology);
    for &voter in topology.departing() {
        let Some(address) = shared.address(voter) else { return true };
        if shared.probe(&address).await.is_ok_and(|answer| answer.group_id[..] == topology.group().0) {
            return true;
        }
    }
    false
}
