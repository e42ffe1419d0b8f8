//! Reports that the metadata group has lost committed changes, which a voter with a restored disk can cause.
//!
//! Only a node that had applied those changes can tell. The metadata thread compares its topology with each one that it
//! receives, and a voter also with that of each new leader. The finding goes into the log as a setting, so that every
//! node reports it until an operator dismisses it.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::topology::{Property, Topology};
use nuthatch_proto::ids::LogIndex;
use nuthatch_proto::rpc::SurveyRequest;
use tokio::time::sleep;

use super::propose::Proposer;
use super::{Event, Members, Retry, View};

/// Between attempts. It also keeps the comparison out of the way of a failover.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) fn log(index: &str) {
    tracing::error!(
        index,
        "The cluster's metadata was rolled back: committed changes are lost, probably because a voter was restored from \
         an old disk image. Check users, libraries, settings and slots, then run CLUSTER RECOVER DISMISS"
    );
}

/// Tells the group that it has lost a log which had reached `lost`.
pub(super) async fn report(proposer: Arc<Proposer>, lost: LogIndex) {
    let group = proposer.views.get().topology.group();
    let mut changes = vec![Property::RolledBack(Some(lost)).into()];
    let mut retry = Retry::after(PAUSE, &proposer.views);
    // A node never goes back to a lower index, so empty entries take the group's log past the lost one.
    while proposer.views.get().topology.group() == group {
        match proposer.decide_changes(std::mem::take(&mut changes)).await.index() {
            index if index > lost => return,
            LogIndex(0) => retry.wait().await,
            _ => {}
        }
    }
}

/// Hands the topology of each new leader to the metadata thread, while this node is a follower.
pub(crate) async fn compare_with_leaders(members: Arc<Members>) {
    let mut compared = None;
    let term_of = |view: &View| Some((view.topology.group(), view.term, view.other_leader()?.id));
    while let Some(term) =
        members.views.until(|view| term_of(view).filter(|term| Some(*term) != compared)).await
    {
        sleep(PAUSE).await;
        let view = members.views.get();
        let Some(leader) = view.other_leader().filter(|_| term_of(&view) == Some(term)) else { continue };
        if !view.is_watcher() {
            let Ok(survey) = members.survey(&members.address_of(leader), SurveyRequest::default()).await
            else {
                continue;
            };
            let Ok(topology) = Topology::decode(&survey.topology) else { continue };
            // A shorter log may show no difference yet.
            let is_conclusive = topology.applied() >= view.topology.applied();
            if members.raft.tell(Event::LeaderTopology(view.term, Box::new(topology))).is_err()
                || !is_conclusive
            {
                continue;
            }
        }
        compared = Some(term);
    }
}
