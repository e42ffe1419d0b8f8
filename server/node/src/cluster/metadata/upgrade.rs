//! Raises the cluster version once every member has reported support for it in a probe.

use std::sync::Arc;

use nuthatch_cluster::topology::TopologyChange;

use super::{Retry, Shared, View};

/// Runs on every node and acts on the metadata leader.
pub(crate) async fn raise_version(shared: Arc<Shared>) {
    let due = |view: &View| {
        let own = shared.views.options.lock().max_version;
        (view.leads && !view.joining && view.topology.version() < own).then_some(own)
    };
    let mut retry = Retry::new(&shared.views);
    while shared.views.until(due).await.is_some() {
        // The reports arrive with the probes, which change no view.
        retry.wait().await;
        let view = shared.view();
        let Some(own) = due(&view) else { continue };
        let mut supported = shared.members.presence.versions();
        supported.insert(view.process, own);
        if let Some(raise) =
            TopologyChange::next_version(&view.topology, |process| supported.get(&process).copied())
            && let Err(error) = shared.proposer.propose(vec![raise]).await
        {
            tracing::debug!(%error, "Cluster version not raised yet");
        }
    }
}
