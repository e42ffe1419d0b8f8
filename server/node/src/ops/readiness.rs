//! Whether this node should get traffic, and whether a rolling restart may go on to the next node.
//!
//! Only the node's own state counts. If readiness depended on other shards or on the Raft majority, one failure would take
//! every node out of a load balancer.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_cluster::rebalance::Scope;
use nuthatch_cluster::replication::Role;
use nuthatch_cluster::topology::{Layout, Shard};

use super::indexes;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::state::Node;
use crate::state::shutdown::Stage;
use crate::sys::headroom;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// It is reading a snapshot or the append log.
    Loading,
    /// Its cluster has not registered this process yet, or has yet to give it a role with data. Or it is asking the standby
    /// about a promotion.
    Joining,
    /// It may lack writes of its shard or its primary.
    CatchingUp,
    /// It has its data, and is rebuilding its search indexes.
    Indexing,
    /// An operator has drained it or its shard, or is removing it.
    Draining,
    Stopping,
}

/// A new member is in sync with an empty shard of its own. That counts only where roles and slots are given by hand.
fn awaits_data(cluster: &MetadataHandle, view: &View, shard: &Shard) -> bool {
    let topology = &view.topology;
    if topology.has_slots(shard.id) || topology.node(view.me).is_some_and(|node| node.witness) {
        return false;
    }
    topology.assigned() == 0
        || topology.layout() == Layout::Single
        || Scope::agreed(topology) == Scope::All
        || (shard.replicas.is_empty() && cluster.wanted_replicas(view) > 0)
}

impl Readiness {
    /// Only a build that follows another reason counts, because `FT.CREATE` would take all nodes out at once. Periodic work calls
    /// this too, so that the answer does not depend on when probes come.
    pub(crate) fn of(node: &Node) -> Self {
        let readiness = Self::of_data(node);
        let awaits_indexes = &node.role.awaits_indexes;
        if matches!(readiness, Self::Loading | Self::Joining | Self::CatchingUp) {
            awaits_indexes.store(true, Relaxed);
        } else if readiness == Self::Ready && awaits_indexes.load(Relaxed) {
            // A build that does not fit would keep the node out for good.
            let may_grow =
                |db, growth| indexes::has_capacity(node, db, growth) || headroom::must_pause_applying();
            if node.engine.is_building_indexes(&may_grow) {
                return Self::Indexing;
            }
            awaits_indexes.store(false, Relaxed);
        }
        readiness
    }

    fn of_data(node: &Node) -> Self {
        if node.is_ending() || node.ending.last().stage != Stage::Over {
            return Self::Stopping;
        }
        if node.role.is_loading() {
            return Self::Loading;
        }
        match &node.cluster {
            Some(_) if node.effects.standby.awaits_peer(&node.effects.standby.pair()) => Self::Joining,
            Some(cluster) => Self::of_member(cluster),
            None if node.role.is_replica() && !node.role.is_linked() => Self::CatchingUp,
            None => Self::Ready,
        }
    }

    fn of_member(cluster: &MetadataHandle) -> Self {
        let view = cluster.view();
        if view.is_proxy_node() && !cluster.will_join() {
            return Self::Ready;
        }
        let has_no_cluster = view.is_alone() && (cluster.will_join() || view.topology.assigned() == 0);
        let is_joining = view.joining || has_no_cluster;
        let member = view.standing.grant().zip(view.topology.shard_of(view.me));
        let Some((grant, shard)) = member.filter(|_| !is_joining) else {
            return Self::Joining;
        };
        let report = cluster.replication().report();
        if shard.is_drained(grant) || shard.weight == 0 || view.topology.is_being_removed(view.me) {
            Self::Draining
        } else if awaits_data(cluster, &view, shard) {
            Self::Joining
        } else if !shard.is_in_sync(grant) || (report.role == Some(Role::Replica) && report.copying) {
            Self::CatchingUp
        } else {
            Self::Ready
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Loading => "loading",
            Self::Joining => "joining",
            Self::CatchingUp => "catching up",
            Self::Indexing => "indexing",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
        }
    }
}
