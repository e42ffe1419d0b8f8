//! Logs elections, role changes, membership changes and migration outcomes.
//!
//! Events are derived by comparing consecutive views, so a change is logged whatever caused it. A node that catches up
//! from a snapshot logs only the net change.

use nuthatch_cluster::metadata::vote;
use nuthatch_cluster::topology::{MigrationState, NodeState, Role, Shard, Topology, property};
use nuthatch_proto::ids::NodeId;
use tracing::{info, warn};

use super::{View, rollback};

/// Logs what changed between two views of this node.
pub(super) fn log(before: &View, now: &View) {
    log_raft(before, now);
    if !std::sync::Arc::ptr_eq(&before.topology, &now.topology) {
        log_topology(&before.topology, &now.topology, now.me);
    }
}

fn log_raft(before: &View, now: &View) {
    if before.part != now.part {
        let role = match now.part {
            Role::Voter => "voter",
            Role::Learner => "learner",
            Role::Watcher => "watcher",
        };
        info!(role, "This node's Raft role changed");
    }
    let term = now.term;
    // A former voter hears no more of its leader, and a vote that moves takes an election.
    let expects_leader = before.part == now.part && !now.is_watcher() && !vote::is_moving(&now.topology);
    match now.leader {
        Some(_) if (before.leader, before.term, before.leads) == (now.leader, term, now.leads) => {}
        Some(_) if now.leads => info!(term, "This node was elected Raft leader"),
        Some(leader) => {
            let leader = now.topology.node_by_raft_id(leader).map(|node| node.id.to_string());
            info!(leader, term, "Following a new Raft leader");
        }
        None if before.leader.is_some() && expects_leader => warn!(term, "Lost the Raft leader"),
        None => {}
    }
}

fn log_topology(before: &Topology, now: &Topology, me: NodeId) {
    if let Some(index) =
        property::rolled_back(now).filter(|index| property::rolled_back(before) != Some(*index))
    {
        rollback::log(&index.to_string());
    }
    let same_group = before.group() == now.group();
    if same_group {
        log_members(before, now);
        now.shards().iter().for_each(|shard| log_recovery(before, now, shard));
    }
    let Some(shard) = now.shard_of(me) else { return };
    let previous = before.shard_of(me).filter(|previous| same_group && previous.id == shard.id);
    if previous.is_none_or(|previous| previous.primary != shard.primary) {
        let (id, epoch, primary) = (shard.id, shard.epoch.0, shard.primary.node);
        match primary == me {
            true => info!(shard = %id, epoch, "This node is now the primary"),
            false => info!(shard = %id, epoch, %primary, "This node is now a replica"),
        }
    }
    if let Some(previous) = previous {
        log_in_sync_set(previous, shard);
    }
    log_migrations(before, now, shard);
}

fn log_members(before: &Topology, now: &Topology) {
    for member in now.nodes() {
        let (node, address) = (member.id, &member.address);
        match (before.node(node).map(|previous| previous.state), member.state) {
            (None, _) => info!(%node, %address, "Node joined the cluster"),
            (Some(previous), state) if previous == state => {}
            (Some(_), NodeState::Failed) => {
                warn!(%node, %address, "Node failed: silent for cluster-node-timeout")
            }
            (Some(_), NodeState::Active) => info!(%node, %address, "Node is reachable again"),
        }
    }
    for member in before.nodes().filter(|member| now.node(member.id).is_none()) {
        info!(node = %member.id, address = %member.address, "Node left the cluster");
    }
}

fn log_recovery(before: &Topology, now: &Topology, shard: &Shard) {
    let Some(previous) = before.shard(shard.id).filter(|previous| previous.history == shard.history) else {
        return;
    };
    let primary = shard.primary.node;
    if now.awaits_copies(shard) && !before.awaits_copies(previous) {
        let missing = shard.unreported().map(|node| node.to_string()).collect::<Vec<_>>().join(",");
        warn!(shard = %shard.id, missing, "Shard is waiting for nodes that may have newer data on disk. Start them, or run \
            CLUSTER ACCEPT-COPY on another of its nodes");
    } else if shard.epoch.0 == previous.epoch.0 + 1
        && previous.isr.iter().any(|member| member.node == primary && *member != shard.primary)
    {
        info!(shard = %shard.id, %primary, "Shard recovered from a disk copy");
    }
}

fn log_in_sync_set(before: &Shard, now: &Shard) {
    for member in before.isr.iter().filter(|&&member| !now.is_in_sync(member)) {
        info!(node = %member.node, "Node left the in-sync set");
    }
    for member in now.isr.iter().filter(|&&member| !before.is_in_sync(member)) {
        info!(node = %member.node, "Node joined the in-sync set");
    }
}

fn log_migrations(before: &Topology, now: &Topology, shard: &Shard) {
    for current in now.migrations().iter().filter(|current| [current.from, current.to].contains(&shard.id)) {
        if before.migration(current.id).is_some_and(|previous| !previous.is_syncing()) {
            continue;
        }
        let (migration, slots, from, to) = (current.id.0, current.slot_count(), current.from, current.to);
        match current.state {
            MigrationState::Syncing => {}
            MigrationState::Committed | MigrationState::Done => {
                info!(migration, slots, %from, %to, "Migration committed");
            }
            MigrationState::Aborted(reason) => {
                warn!(migration, slots, %from, %to, %reason, "Migration aborted")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::{AbortReason, SlotRange, TopologyChange};

    use super::super::gates::tests::{after, two_nodes};
    use super::*;
    use crate::telemetry::log::capture;

    const ONE: NodeId = NodeId([1; 20]);
    const TWO: NodeId = NodeId([2; 20]);

    /// Asserts that node `me` logs exactly one line for each expected prefix.
    #[track_caller]
    fn check(before: &Topology, now: &Topology, me: NodeId, expected: &[&str]) {
        let lines = capture(|| log_topology(before, now, me));
        assert_eq!(lines.len(), expected.len(), "{lines:?}");
        assert!(lines.iter().zip(expected).all(|(line, prefix)| line.starts_with(prefix)), "{lines:?}");
    }

    #[test]
    fn a_role_change_is_logged_by_the_node_it_concerns() {
        let apart = two_nodes();
        let paired = after(&apart, TopologyChange::Replicate { node: TWO, primary: ONE });
        check(&apart, &paired, TWO, &["notice This node is now a replica"]);
        check(&apart, &paired, ONE, &[]);
        check(&paired, &apart, TWO, &["notice This node is now the primary"]);
    }

    #[test]
    fn both_sides_log_a_migration_outcome_once() {
        let idle = two_nodes();
        let started =
            after(&idle, TopologyChange::StartMigration { slots: vec![SlotRange::ALL], from: ONE, to: TWO });
        let migration = &started.migrations()[0];
        let (id, from_epoch, to_epoch) = (migration.id, migration.from_epoch, migration.to_epoch);
        for (change, expected) in [
            (TopologyChange::CommitMigration { id, from_epoch, to_epoch }, "notice Migration committed"),
            (
                TopologyChange::AbortMigration { id, reason: AbortReason::LinkLost },
                "warning Migration aborted",
            ),
        ] {
            let ended = after(&started, change);
            for me in [ONE, TWO] {
                check(&started, &ended, me, &[expected]);
                check(&idle, &ended, me, &[expected]);
                check(&ended, &ended, me, &[]);
            }
        }
    }
}
