//! Rotates the member key after a member has left, while this node is the metadata leader.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::topology::{Property, Topology, property};

use super::{Shared, View, identity};

/// The node that has left still hears from the leader for a moment, and must not learn the new key.
const DELAY: Duration = Duration::from_secs(3);

pub(crate) async fn rotate(shared: Arc<Shared>) {
    let is_due = |view: &View| view.leads && view.is_registered() && view.topology.needs_key_rotation();
    while shared.views.until(|view| is_due(view).then_some(())).await.is_some() {
        tokio::time::sleep(DELAY).await;
        let view = shared.view();
        if !is_due(&view) {
            continue;
        }
        let next = match property::member_keys(&view.topology).filter(|keys| keys.accepts_previous) {
            Some(keys) => all_have(&shared, &view.topology).await.then(|| keys.retired()),
            None => identity::group_id().ok().and_then(|key| view.topology.rotated_keys(key)),
        };
        // The next round tries again.
        if let Some(keys) = next {
            let _ = shared.proposer.propose(vec![Property::MemberKeys(keys).into()]).await;
        }
    }
}

/// Whether every member has this topology, or a later one.
async fn all_have(shared: &Shared, topology: &Topology) -> bool {
    let has = async |node: &nuthatch_cluster::topology::Node| {
        let answer = shared.members.probe_member(&shared.members.address_of(node)).await;
        answer.is_ok_and(|answer| {
            answer.node_id[..] == node.id.0 && answer.changed >= Some(topology.changed().0)
        })
    };
    let me = shared.view().me;
    join_all(topology.nodes().filter(|node| node.id != me).map(has)).await.into_iter().all(|has| has)
}
