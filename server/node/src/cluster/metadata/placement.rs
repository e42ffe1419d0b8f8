//! Publishes this node's zone and failover options, and on the leader assigns replicas and spreads them over the zones.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::intent::{Step, next_steps};
use nuthatch_cluster::placement::{self, Swap, assign_replicas};
use nuthatch_cluster::topology::{Property, TopologyChange, property};
use tokio::time::sleep;

use super::propose::Proposer;
use super::{MemberOptions, Members, Shared, View, Views, presence};

/// How long the topology must be unchanged before a swap, so that tools which assign replicas can finish.
const QUIET: Duration = Duration::from_secs(3);

/// Keeps this node's profile, ports and databases in the topology equal to its configuration.
pub(crate) async fn publish_profile(proposer: Arc<Proposer>) {
    let due = |view: &View| {
        let MemberOptions { profile, ports, machine, .. } = proposer.views.options.lock().clone();
        let node = view.topology.node(view.me).filter(|_| view.is_registered() && !view.joining)?;
        let mut changes = TopologyChange::publish_ports(&view.topology, view.me, ports);
        changes.extend(
            (node.profile != profile).then_some(TopologyChange::SetProfile { node: view.me, profile }),
        );
        if property::machine(&view.topology, view.me) != machine.as_deref() {
            changes.push(Property::Machine(view.me, machine).into());
        }
        changes.extend(proposer.layout.unpublished(view));
        (!changes.is_empty()).then_some(changes)
    };
    proposer.reconcile("this node's zone, ports and failover options", due).await;
}

/// The cluster's `cluster-replicas`, or the higher one of a node that awaits its role. New nodes get a raised count
/// before the old ones restart, and must not found a shard meanwhile.
pub(crate) fn wanted_replicas(views: &Views, view: &View) -> usize {
    let (topology, own) = (&view.topology, views.options.lock().replicas);
    let agreed = topology.setting(placement::REPLICAS).and_then(|number| number.parse().ok()).unwrap_or(own);
    let spares = nuthatch_cluster::rebalance::takers(topology)
        .filter(|shard| shard.replicas.is_empty() && shard.weight > 0 && !topology.has_slots(shard.id));
    let counts = spares.filter_map(|shard| match shard.primary.node {
        node if node == view.me => Some(own),
        node => topology.configured(node, placement::REPLICAS)?.parse().ok(),
    });
    counts.fold(agreed, usize::max)
}

/// What the leader can do now for the stored drains and removals.
pub(crate) fn removal_steps(shared: &Shared, view: &View) -> Vec<Step> {
    let min_copies = shared.views.rules().policy.agreed(&view.topology).min_insync;
    let copies = wanted_replicas(&shared.views, view).max(1).saturating_add(1).max(min_copies);
    next_steps(&view.topology, copies, |node| !shared.members.presence.is_missing(node))
}

/// The changes that give every shard `cluster-replicas` replicas. The planner makes them before it hands out slots.
pub(super) fn missing_replicas(shared: &Shared, view: &View) -> Vec<TopologyChange> {
    let wanted = wanted_replicas(&shared.views, view);
    let min_copies = shared.views.rules().policy.agreed(&view.topology).min_insync;
    assign_replicas(&view.topology, wanted, min_copies, |node| !shared.members.presence.is_missing(node))
}

/// Runs on every node and acts on the metadata leader.
pub(crate) async fn spread_replicas(shared: Arc<Shared>) {
    let mut views = shared.views.subscribe();
    loop {
        shared.views.until_leader().await;
        let changed = shared.view().topology.changed();
        sleep(QUIET).await;
        let view = Arc::clone(&views.borrow_and_update());
        if !view.leads {
            continue;
        }
        let min_copies = shared.views.rules().policy.agreed(&view.topology).min_insync;
        let Some(swap) = placement::next_swap(&view.topology, min_copies) else {
            let _ = views.changed().await;
            continue;
        };
        if !primaries_answer(&shared.members, swap).await || shared.view().topology.changed() != changed {
            continue;
        }
        let [first, second] = swap.replicas.map(|(replica, _)| replica.id);
        match shared.proposer.propose(TopologyChange::swap(&swap)).await {
            Ok(_) => {
                tracing::info!(%first, %second, "Swapped two replicas to spread their shards over zones or machines")
            }
            Err(error) => tracing::debug!(%first, %second, %error, "Replicas not swapped"),
        }
    }
}

/// The topology shows a failure only after a timeout, and the replica of a dead primary must keep its data.
async fn primaries_answer(members: &Arc<Members>, swap: Swap<'_>) -> bool {
    for (_, shard) in swap.replicas {
        let Some(primary) = members.views.get().topology.node(shard.primary.node).cloned() else {
            return false;
        };
        let answer = members.probe_member(&members.address_of(&primary)).await;
        if !answer.is_ok_and(|answer| presence::process_of(&answer) == Some(primary.process)) {
            return false;
        }
    }
    true
}
