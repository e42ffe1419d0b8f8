//! How a proxy-only node finds its cluster, stays in it and leaves it.
//!
//! It stores nothing, so each process is a new node. It first adopts a member's topology, which holds the member key and the
//! users, and then proposes itself. It repeats both steps whenever it is forgotten or hears no leader. That covers a pause,
//! a partition, a forced recovery and members with new addresses, and its clients stay connected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{
    ClusterVersion, Joiner, Node, NodeState, Proposal, Role, Topology, TopologyChange,
};
use nuthatch_proto::rpc::{AccessRequest, ProbeResponse, SurveyRequest};
use nuthatch_proto::slot::SLOT_COUNT;
use tokio::time::{sleep, timeout};

use super::floor::OlderPeer;
use super::join::{resolve, without_code};
use super::members::SURVEY_TIMEOUT;
use super::seeds::ask_seed;
use super::{Event, Members, Retry, Shared, View, identity};
use crate::transport::credentials::with_logins;
use crate::transport::peers::CallError;
use crate::transport::peers::{Client, PeerAddress};
use tonic::Code;

/// The error for a command that would give this node a role, or another cluster.
pub(crate) const REFUSAL: &str =
    "ERR This is a proxy-only node: it has no data or vote, and finds its cluster by 'join'";

/// The first delay between two attempts.
const RETRY: Duration = Duration::from_millis(400);

/// How often the node checks that it still hears a leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How soon a change to the members' local users applies here.
const ACCESS_INTERVAL: Duration = Duration::from_secs(2);

/// How many members are asked besides the seeds.
const MEMBERS_ASKED: usize = 8;

/// Shorter than one attempt at a proposal, which includes it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that cannot leave in this time is forgotten later.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps this node in its cluster until it leaves.
pub(crate) async fn stay_joined(shared: Arc<Shared>, seeds: Vec<PeerAddress>) {
    let mut retry = Retry::after(RETRY, &shared.views);
    shared.membership.founding.begin();
    loop {
        let view = shared.view();
        if view.is_proxy_node() && shared.raft.contact(&view) == MetadataContact::Valid {
            retry.reset();
            shared.membership.founding.set_error(None);
            let is_forgotten = |view: &View| (!view.is_proxy_node()).then_some(());
            let _ = timeout(CHECK_INTERVAL, shared.views.until(is_forgotten)).await;
            continue;
        }
        let error = join(&shared, &seeds).await.err();
        if error.is_some() && error != shared.membership.founding.error() {
            tracing::warn!(error, "Cannot join the cluster yet; retrying");
        }
        shared.membership.founding.set_error(error);
        retry.wait().await;
    }
}

async fn join(shared: &Shared, seeds: &[PeerAddress]) -> Result<(), String> {
    let (member, answer) = find_member(&shared.members, seeds).await?;
    let own = Arc::clone(&shared.view().topology);
    if answer.group_id[..] != own.group().0 || answer.changed > Some(own.changed().0) {
        let topology = fetch(shared, &member).await.map_err(|reason| format!("{member}: {reason}"))?;
        // Clients are served as soon as the topology is adopted.
        shared.peers.credentials.set_membership(&topology, true);
        fetch_access(shared, &topology, 0).await?;
        let adopted = shared.raft.ask(|done| Event::Adopt(Box::new(topology), done)).await;
        adopted.map_err(|error| error.to_string())?;
    }
    let _turn = shared.membership.changing.lock().await;
    let view = shared.view();
    if view.is_proxy_node() {
        return Ok(());
    }
    let joiner = Joiner {
        id: view.me,
        shard: identity::shard_id().map_err(|error| error.to_string())?,
        storage: view.storage,
        process: view.process,
        address: shared.members.own_address(resolve(&member).await),
        slots: Vec::new(),
    };
    let joined = shared.proposer.propose(vec![TopologyChange::JoinProxy { joiner }]).await;
    joined.map_err(|error| without_code(&error.to_string()).to_owned())?;
    tracing::info!(via = %member, "Joined the cluster as a proxy-only node");
    Ok(())
}

/// The best informed node of this node's cluster. Only if none answers, a seed of another cluster will do.
async fn find_member(
    members: &Members,
    seeds: &[PeerAddress],
) -> Result<(PeerAddress, ProbeResponse), String> {
    let view = members.views.get();
    let own = &view.topology;
    let is_of_own_cluster = |answer: &ProbeResponse| {
        answer.group_id[..] == own.group().0
            || (answer.generation > own.generation()
                && own.nodes().any(|node| answer.node_id[..] == node.id.0))
    };
    let mut known: Vec<_> = own.nodes().filter(|node| node.id != view.me).collect();
    known.sort_by_key(|node| node.role != Role::Voter);
    let known = known.into_iter().take(MEMBERS_ASKED).map(|node| PeerAddress::from(&node.address));
    // Another program may have a member's address by now, so only seeds are sent passwords.
    let known = known.filter(|address| !seeds.contains(address));
    let of_members = join_all(known.map(async |address| (members.probe_member(&address).await, address)));
    let (of_members, of_seeds) =
        tokio::join!(of_members, join_all(seeds.iter().map(|seed| ask_seed(members, seed))));
    let mut answers = Vec::new();
    let mut errors = Vec::new();
    for (answer, address) in of_members {
        answers.extend(answer.ok().filter(is_of_own_cluster).map(|answer| (address, answer)));
    }
    for result in of_seeds {
        match result {
            Ok(found) => answers.extend(found),
            Err(error) => errors.push(error.to_string()),
        }
    }
    for (address, _) in answers.extract_if(.., |(_, answer)| answer.node_id[..] == view.me.0) {
        errors.push(format!("{address} is this node"));
    }
    let best = answers.into_iter().max_by_key(|(_, answer)| {
        (is_of_own_cluster(answer), answer.generation, answer.known_nodes > 1, answer.changed)
    });
    best.ok_or_else(|| errors.join("; "))
}

/// A member's topology, if this node can serve that cluster.
async fn fetch(shared: &Shared, member: &PeerAddress) -> Result<Topology, String> {
    let call = |mut client: Client| async move { client.survey(with_logins(SurveyRequest::default())).await };
    let report = shared.peers.call(member, SURVEY_TIMEOUT, call).await.map_err(|error| error.cause())?;
    let topology = Topology::decode(&report.topology).map_err(|error| error.to_string())?;
    if topology.version() < ClusterVersion::OLDEST {
        return Err(OlderPeer(member.to_string()).to_string());
    }
    let own = &shared.view().topology;
    if topology.origin() == own.origin() {
        let is_current = topology.generation() >= own.generation();
        return is_current
            .then_some(topology)
            .ok_or_else(|| "it was left out of a forced recovery".to_owned());
    }
    // Tools give each node its slots before the nodes meet.
    let slots_needed = if topology.nodes().len() == 1 { usize::from(SLOT_COUNT) } else { 1 };
    if topology.assigned() < slots_needed {
        return Err("the cluster has not formed yet".to_owned());
    }
    shared.proposer.layout.check_capacity(&topology)?;
    Ok(topology)
}

/// Keeps the members' local users and renames in force on this node.
pub(crate) async fn follow_access(shared: Arc<Shared>) {
    let mut revision = 0;
    loop {
        sleep(ACCESS_INTERVAL).await;
        let view = shared.view();
        if view.is_proxy_node() {
            revision = fetch_access(&shared, &view.topology, revision).await.unwrap_or(revision);
        }
    }
}

/// Applies those of the first member that has data and answers, and returns their revision.
async fn fetch_access(shared: &Shared, topology: &Topology, revision: u64) -> Result<u64, String> {
    let mut members = Vec::from_iter(topology.nodes().filter(|node| !node.witness));
    let has_slots =
        |node: &Node| topology.shard_of(node.id).is_some_and(|shard| topology.has_slots(shard.id));
    members.sort_by_key(|node| (node.state == NodeState::Failed, !has_slots(node)));
    let mut outcome = Err("the cluster has no member with data".to_owned());
    for member in members.into_iter().take(MEMBERS_ASKED) {
        let call = |mut client: Client| async move { client.access(AccessRequest { revision }).await };
        match shared.peers.call(&shared.members.address_of(member), PROBE_TIMEOUT, call).await {
            Ok(access) if access.revision == revision => return Ok(revision),
            Ok(access) => return shared.users.follow_member(&access).map(|()| access.revision),
            // A member of the previous release. `cluster-max-version` must not open a sidecar, so the version is not checked.
            Err(CallError::Status { status, .. }) if status.code() == Code::Unimplemented => {
                outcome = Ok(revision)
            }
            Err(cause) => outcome = outcome.map_err(|_| format!("cannot get the members' users: {cause}")),
        }
    }
    outcome
}

/// Takes this node out of the topology for good.
pub(crate) async fn leave(shared: &Shared) {
    let leaving = async {
        // Never unlocked, so that the node does not join again.
        std::mem::forget(shared.membership.changing.lock().await);
        let view = shared.view();
        !view.is_proxy_node()
            || shared.proposer.propose_and_leave(vec![TopologyChange::Leave { node: view.me }]).await.is_ok()
    };
    if timeout(LEAVE_TIMEOUT, leaving).await != Ok(true) {
        tracing::warn!("Cannot leave the cluster; it forgets this node after cluster-node-timeout");
    }
}

impl Members {
    /// On the leader: why a proxy-only node may not join. It retries for ever, so a refusal must cost no log entry.
    pub(super) async fn refuse_proxy_node(&self, proposal: &Proposal) -> Option<String> {
        let [change @ TopologyChange::JoinProxy { joiner }] = &proposal.changes[..] else { return None };
        if let Some(Err(rejected)) = self.views.get().topology.rehearse([change]).pop() {
            return Some(rejected.to_string());
        }
        // Its subscribers would miss messages, and it could displace the node that is at this address.
        let address = PeerAddress::from(&joiner.address);
        let cause = match timeout(PROBE_TIMEOUT, self.probe_member(&address)).await {
            Ok(Ok(answer)) if answer.node_id[..] == joiner.id.0 => {
                // Its earlier silence must not count again.
                self.presence.forget(joiner.id);
                return None;
            }
            Ok(Ok(_)) => "another node answers".to_owned(),
            Ok(Err(error)) => error.cause(),
            Err(_) => "timed out".to_owned(),
        };
        Some(format!(
            "ERR The cluster cannot reach this node at {address}: {cause}. Check bind, cluster-announce-ip and firewalls"
        ))
    }
}
