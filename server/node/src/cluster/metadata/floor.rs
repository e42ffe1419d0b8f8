//! Keeps this release out of clusters that run below [`ClusterVersion::OLDEST`].
//!
//! Files of a lower version are accepted only after a full stop. The leader then raises the version, and no node registers before.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::topology::{ClusterVersion, Role, Topology, TopologyChange};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::{ProbeRequest, ProbeResponse, SurveyRequest};
use tonic::Request;

use super::members::SURVEY_TIMEOUT;
use super::{Retry, Shared};
use crate::transport::peers::{Client, PeerAddress, Peers};

/// How many members are asked. The voters come first, and no cluster runs without them.
const ASKED_MAX: usize = 16;

/// How often a node that waits for the leader looks for older peers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A running node that this release cannot work with.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "the node at {0} runs a cluster version below {oldest}. Upgrade all nodes to release {release} first, and remove \
     cluster-max-version. Or stop all nodes, and then start them with this release",
    oldest = ClusterVersion::OLDEST,
    release = ClusterVersion::OLDEST_RELEASE
)]
pub(crate) struct OlderPeer(pub(super) String);

#[derive(Debug, Clone)]
pub(super) enum PeerVersion {
    Supported,
    /// It has started on old files, and waits for the version to rise.
    Rising,
    Older(OlderPeer),
}

/// The status of the node that has answered a probe. `survey` carries the credentials, in case its release does not name its version.
pub(super) async fn version_of(
    peers: &Peers,
    address: &PeerAddress,
    answer: &ProbeResponse,
    survey: Request<SurveyRequest>,
) -> PeerVersion {
    let mut version = answer.version.map(ClusterVersion);
    if version.is_none() {
        let call = |mut client: Client| async move { client.survey(survey).await };
        let report = peers.call(address, SURVEY_TIMEOUT, call).await.ok();
        version = report.and_then(|report| Some(Topology::decode(&report.topology).ok()?.version()));
    }
    if version.unwrap_or(ClusterVersion::from_wire(answer.max_version)) >= ClusterVersion::OLDEST {
        PeerVersion::Supported
    } else if answer.min_version >= Some(ClusterVersion::OLDEST.0) {
        PeerVersion::Rising
    } else {
        PeerVersion::Older(OlderPeer(address.to_string()))
    }
}

/// Fails if another member runs below the oldest version. If the version has risen elsewhere, that member is shut out instead.
pub(crate) async fn check_members(peers: &Peers, topology: &Topology, me: NodeId) -> Result<(), OlderPeer> {
    let mut others = Vec::from_iter(topology.nodes().filter(|node| node.id != me));
    others.sort_by_key(|node| node.role != Role::Voter);
    let addresses = others.into_iter().take(ASKED_MAX).map(|node| PeerAddress::from(&node.address));
    let versions = join_all(addresses.map(async |address| {
        let call = |mut client: Client| async move { client.probe(ProbeRequest::default()).await };
        let answer = peers.call(&address, SURVEY_TIMEOUT, call).await.ok()?;
        if answer.group_id[..] != topology.group().0 {
            return None;
        }
        Some(version_of(peers, &address, &answer, Request::new(SurveyRequest::default())).await)
    }));
    let mut result = Ok(());
    for version in versions.await.into_iter().flatten() {
        match version {
            PeerVersion::Supported => return Ok(()),
            PeerVersion::Rising => {}
            PeerVersion::Older(peer) => result = Err(peer),
        }
    }
    result
}

/// Returns once the cluster has the oldest version. Exits if an older peer has started meanwhile: nothing was served yet.
pub(crate) async fn raise(shared: Arc<Shared>) {
    let mut retry = Retry::after(CHECK_INTERVAL, &shared.views);
    while shared.view().topology.version() < ClusterVersion::OLDEST {
        let view = shared.view();
        if let Err(error) = check_members(&shared.peers, &view.topology, view.me).await {
            tracing::error!(%error, "Exiting: an older release is running");
            std::process::exit(1);
        }
        let view = shared.view();
        if view.leads
            && let Err(error) =
                shared.proposer.propose(vec![TopologyChange::oldest_version(&view.topology)]).await
        {
            tracing::debug!(%error, "Cluster version not raised yet");
        }
        retry.wait().await;
    }
}
