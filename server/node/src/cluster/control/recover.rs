//! Coordinates a forced recovery: surveys the members, plans, and founds the new metadata group on this node.
//!
//! Planning changes nothing. Applying surveys again, this time reserving each survivor, and goes ahead only if the
//! result is still the plan that the operator saw.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::metadata::membership::voters_for;
use nuthatch_cluster::topology::change::rebuild::Survivor;
use nuthatch_cluster::topology::{Address, Node, ProcessId, Rejected, Role, Topology};
use nuthatch_proto::ids::NodeId;
use nuthatch_proto::rpc::{SurveyRequest, SurveyResponse};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use self::plan::Plan;
use super::MetadataHandle;
use crate::cluster::metadata::{Event, Members, Retry, Shared, identity};
use crate::cluster::replication::wire;
use crate::cluster::shard;

/// How long to wait for the survivors to move to the new group.
const REGROUP_TIMEOUT: Duration = Duration::from_secs(25);

/// Why a recovery did not complete. `Display` is the error for the client.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error("ERR Nothing to recover: node {0} has a metadata leader")]
    HasLeader(Address),
    #[error(
        "ERR Nothing to recover: a majority of the voters is running. If they elect no leader, check the network between them"
    )]
    HasMajority,
    #[error("ERR Node {0} is running but cannot take part: {1}. Nothing was changed")]
    Unfit(Address, String),
    #[error("ERR The cluster no longer matches the plan. Nothing was changed: plan again")]
    PlanChanged,
    #[error(
        "ERR The metadata group was rebuilt, but not all survivors have joined it yet. Check CLUSTER NODES"
    )]
    Incomplete,
    #[error(transparent)]
    Rejected(#[from] Rejected),
    #[error("ERR Recovery failed: {0}")]
    Internal(String),
}

fn internal(error: impl std::fmt::Display) -> RecoverError {
    RecoverError::Internal(error.to_string())
}

impl MetadataHandle {
    /// What a recovery would do now.
    pub(crate) async fn plan_recovery(&self) -> Result<Plan, RecoverError> {
        let shared = Arc::clone(&self.shared);
        let planning = async move { make_plan(&shared, SurveyRequest::default()).await };
        self.shared.runtime.spawn(planning).await.map_err(internal)?
    }

    /// Carries out the plan with that id, and waits until the new group is complete.
    pub(crate) async fn recover(&self, plan_id: String) -> Result<(), RecoverError> {
        self.shared.runtime.spawn(apply(Arc::clone(&self.shared), plan_id)).await.map_err(internal)?
    }
}

async fn apply(shared: Arc<Shared>, plan_id: String) -> Result<(), RecoverError> {
    let _membership = shared.membership.changing.lock().await;
    // Checked first without a reservation, which would stall a healthy group.
    if make_plan(&shared, SurveyRequest::default()).await?.id() != plan_id {
        return Err(RecoverError::PlanChanged);
    }
    let view = shared.view();
    let reserving = SurveyRequest {
        coordinator: view.me.0.to_vec().into(),
        group_id: view.topology.group().0.to_vec().into(),
    };
    let plan = make_plan(&shared, reserving).await?;
    let found = |done| Event::Rebuild(Box::new(plan.topology.clone()), done);
    if plan.id() != plan_id || !shared.raft.ask(found).await.map_err(internal)? {
        return Err(RecoverError::PlanChanged);
    }
    for step in &plan.lines {
        tracing::warn!(step, "Forced recovery");
    }
    let complete = regrouped(&shared.members, &plan.topology);
    timeout(REGROUP_TIMEOUT, complete).await.map_err(|_| RecoverError::Incomplete)
}

async fn regrouped(members: &Members, topology: &Topology) {
    let mut retry = Retry::new(&members.views);
    for node in topology.nodes().filter(|node| node.id != members.views.get().me) {
        while !members
            .probe(&members.address_of(node))
            .await
            .is_ok_and(|answer| answer.group_id[..] == topology.group().0)
        {
            retry.wait().await;
        }
    }
    let voters = voters_for(topology.nodes().len());
    members
        .views
        .until(|view| (view.topology.nodes_in_role(Role::Voter).count() >= voters).then_some(()))
        .await;
}

async fn make_plan(shared: &Arc<Shared>, request: SurveyRequest) -> Result<Plan, RecoverError> {
    let view = shared.view();
    let mut base = Topology::clone(&view.topology);
    let (mut asked, mut survivors, mut pending) = (BTreeSet::new(), BTreeMap::new(), JoinSet::new());
    loop {
        // A newer topology may name members and addresses that this node has not heard of.
        for node in base.nodes().filter(|node| asked.insert((node.id, node.address.clone()))) {
            pending.spawn(survey(Arc::clone(shared), node.clone(), request.clone()));
        }
        let Some(answer) = pending.join_next().await else { break };
        if let Some((node, survivor, topology)) = answer.map_err(internal)?? {
            survivors.insert(node, survivor);
            base = std::cmp::max_by_key(base, topology, Topology::applied);
        }
    }
    let voters = base.nodes_in_role(Role::Voter);
    let running = voters.clone().filter(|node| survivors.contains_key(&node.id)).count();
    if running > (voters.count() + base.departing().len()) / 2 {
        return Err(RecoverError::HasMajority);
    }
    let rebuilt = base.rebuild(identity::group_id().map_err(internal)?, view.me, &survivors)?;
    Ok(Plan::new(&base, rebuilt))
}

/// What a member reports, or `None` if it is lost.
async fn survey(
    shared: Arc<Shared>,
    node: Node,
    request: SurveyRequest,
) -> Result<Option<(NodeId, Survivor, Topology)>, RecoverError> {
    let (view, address) = (shared.view(), shared.members.address_of(&node));
    let unfit =
        |reason: &dyn std::fmt::Display| RecoverError::Unfit(node.address.clone(), reason.to_string());
    let report = if node.id == view.me {
        report(&shared, request).await.map_err(|status| unfit(&status.message()))?
    } else {
        match shared.members.probe(&address).await {
            Err(error) if error.is_denied() => return Err(unfit(&error.cause())),
            Err(error) if error.is_unauthenticated() => return Err(unfit(&"it has another cluster-secret")),
            Ok(probe) if probe.node_id[..] == node.id.0 => {}
            Ok(_) | Err(_) => return Ok(None),
        }
        shared.members.survey(&address, request).await.map_err(|error| unfit(&error.cause()))?
    };
    let topology = Topology::decode(&report.topology).map_err(|error| unfit(&error))?;
    if topology.origin() != view.topology.origin() {
        return Ok(None);
    }
    if topology.group() != view.topology.group() {
        return Err(unfit(&"an earlier recovery has yet to reach all nodes"));
    }
    if report.has_leader {
        return Err(RecoverError::HasLeader(node.address));
    }
    if report.log.is_none() {
        return Err(unfit(&"it is still loading its data"));
    }
    let survivor = Survivor {
        process: ProcessId(report.process[..].try_into().map_err(|error| unfit(&error))?),
        shard: wire::shard(&report.shard).map_err(|error| unfit(&error))?,
        log: wire::log(report.log).map_err(|error| unfit(&error))?,
    };
    Ok(Some((node.id, survivor, topology)))
}

/// This node's answer to a survey.
pub(super) async fn report(shared: &Shared, request: SurveyRequest) -> Result<SurveyResponse, Status> {
    if request.group_id[..] == shared.view().topology.group().0
        && let Ok(coordinator) = wire::node(&request.coordinator)
        && shared.raft.ask(|answer| Event::Reserve(coordinator, answer)).await != Ok(true)
    {
        return Err(Status::aborted("another node is coordinating a recovery; retry in 30 seconds"));
    }
    let (answer, copy) = oneshot::channel();
    shared.replication.tell(shard::Event::Inspect(answer)).await;
    let copy = copy.await.map_err(|_| Status::unavailable("it is shutting down"))?;
    let view = shared.view();
    Ok(SurveyResponse {
        process: view.process.0.to_vec().into(),
        topology: view.topology.encode().into(),
        has_leader: view.applies_log(),
        shard: copy.as_ref().map(|(shard, _)| shard.0.to_vec().into()).unwrap_or_default(),
        log: copy.and_then(|(_, log)| wire::log_out(&log)),
    })
}
