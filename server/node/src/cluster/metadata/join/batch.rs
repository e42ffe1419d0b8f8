//! Admits nodes that join a large cluster together in one log entry, because every member processes every entry.

use std::future::pending;
use std::time::Duration;

use nuthatch_cluster::metadata::pacing::batch_ms;
use nuthatch_cluster::topology::TopologyChange;
use nuthatch_proto::ids::LogIndex;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::cluster::metadata::membership::Membership;
use crate::cluster::metadata::propose::ProposeError;

type Outcome = Result<LogIndex, ProposeError>;

/// The joins that wait at this node. One of their calls at a time proposes them all.
#[derive(Default)]
pub(crate) struct JoinBatch {
    waiting: Mutex<Vec<(TopologyChange, oneshot::Sender<Outcome>)>>,
    proposer: tokio::sync::Mutex<()>,
}

impl Membership {
    pub(super) async fn propose_in_batch(&self, join: TopologyChange) -> Outcome {
        let (sender, answer) = oneshot::channel();
        self.joins.waiting.lock().retain(|(_, caller)| !caller.is_closed());
        self.joins.waiting.lock().push((join.clone(), sender));
        let propose_all = async {
            let _turn = self.joins.proposer.lock().await;
            sleep(Duration::from_millis(batch_ms(self.views.get().topology.nodes().len()) / 2)).await;
            let (changes, callers): (Vec<_>, Vec<_>) = self.joins.waiting.lock().drain(..).unzip();
            let outcome = self.proposer.propose(changes).await;
            callers.into_iter().for_each(|caller| drop(caller.send(outcome.clone())));
            pending().await
        };
        let answer = tokio::select! {
            biased;
            answer = answer => answer,
            never = propose_all => never,
        };
        match answer {
            // Another join may be at fault, or the proposing call was cancelled. Joining twice is harmless.
            Ok(Err(ProposeError::Rejected(_))) | Err(_) => self.proposer.propose(vec![join]).await,
            Ok(outcome) => outcome,
        }
    }
}
