//! When to probe, and whom. Failover does not depend on probes, so they are frequent only while they may show something new.
//!
//! Other periodic checks of the control plane run after each turn, instead of on timers of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nuthatch_cluster::metadata::pacing::leader_probes;
use nuthatch_cluster::routing::MetadataContact;
use nuthatch_cluster::topology::{Node, NodeState, Role};
use nuthatch_proto::ids::{NodeId, ReplicationOffset};
use nuthatch_proto::splitmix::mix;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

use super::{INTERVAL, TURNS_PER_ROUND};
use crate::cluster::metadata::{Members, View};
use crate::sys::clock;

/// How often the leader of an idle cluster probes each member, unless `cluster-node-timeout` is short.
const IDLE_ROUND: Duration = Duration::from_secs(3);

/// Up to this size, all nodes probe each other.
const MESH_NODES: usize = 9;

/// What other tasks tell the probing task, and hear from it.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    hurried: Notify,
    is_observed: AtomicBool,
    turned: Notify,
}

impl Schedule {
    /// A member may have failed.
    pub(crate) fn hurry(&self) {
        self.hurried.notify_one();
    }

    /// A client looks at the results, and may do so again.
    pub(crate) fn refresh(&self) {
        self.is_observed.store(true, Ordering::Relaxed);
        self.hurry();
    }

    /// Waits for the end of the current turn.
    pub(crate) async fn next_turn(&self) {
        self.turned.notified().await;
    }
}

/// The probing task's own state.
pub(super) struct Turns {
    views: watch::Receiver<Arc<View>>,
    offset: ReplicationOffset,
    /// How many more turns are short.
    fast: usize,
}

/// Whether this node leaves most members to the leader. All pairs of a large cluster would be too many connections.
pub(super) fn is_sparse(view: &View) -> bool {
    view.topology.nodes().len() > MESH_NODES && !view.leads
}

impl Turns {
    pub(super) fn new(members: &Members) -> Self {
        Self { views: members.views.subscribe(), offset: ReplicationOffset(0), fast: TURNS_PER_ROUND }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.fast == 0
    }

    /// The members to probe in this turn.
    pub(super) fn targets(members: &Members, view: &View, next: &mut usize) -> Vec<NodeId> {
        let proxy_nodes = view.topology.proxy_nodes().filter(|_| view.leads);
        let others = view.topology.nodes().chain(proxy_nodes).filter(|node| node.id != view.me);
        if members.probes.is_observed.swap(false, Ordering::Relaxed) || !is_sparse(view) {
            let others: Vec<_> = others.map(|node| node.id).collect();
            return members.presence.choose(&others, next, view.leads);
        }
        let shard = view.topology.node(view.me).map(|node| node.shard);
        let (is_lost, unanswered) =
            (members.raft.contact(view) == MetadataContact::Lost, members.presence.unanswered());
        // About two random members, who may know of a recovery or of new addresses.
        let seed = mix(clock::lease() ^ mix(view.raft_id().map_or(0, |id| id.0)));
        let is_drawn = |node: &Node| mix(seed ^ node.raft_id.0) % (view.topology.nodes().len() as u64) < 2;
        let matters = |node: &&Node| {
            Some(node.shard) == shard
                || (node.state == NodeState::Active && unanswered.contains(&node.id))
                || (is_lost && (node.role == Role::Voter || is_drawn(node)))
        };
        let chosen: Vec<_> = others.filter(matters).map(|node| node.id).collect();
        members.presence.choose(&chosen, &mut (seed as usize), true)
    }

    /// Waits for the end of the turn that `began` then.
    pub(super) async fn finish(&mut self, members: &Members, view: Arc<View>, began: Instant) {
        let is_sparse = is_sparse(&view);
        let is_alone = view.is_alone() && view.topology.proxy_nodes().len() == 0;
        let is_lost = members.raft.contact(&view) == MetadataContact::Lost;
        let has_writes = std::mem::replace(&mut self.offset, view.replication.offset()) != self.offset;
        let has_failed = || view.topology.nodes().any(|node| node.state == NodeState::Failed);
        let is_active = match is_sparse {
            true => view
                .topology
                .shard_of(view.me)
                .is_some_and(|own| own.members().any(|id| members.presence.is_missing(id))),
            false => is_lost || has_failed(),
        };
        let round = IDLE_ROUND.min(members.views.rules().node_timeout / 5);
        let others = view.topology.all_nodes().count().saturating_sub(1).max(1);
        let length = match () {
            () if is_active || (self.fast > 0 && !is_sparse) => INTERVAL,
            () if view.leads => round / others.div_ceil(leader_probes(others)) as u32,
            () if is_lost => round,
            // Writes outdate the offsets that CLUSTER SHARDS shows.
            () if has_writes && !is_sparse => round / 2,
            () => 2 * round,
        };
        drop(view);
        let has_news = tokio::select! {
            () = sleep_until(began + length.max(INTERVAL)) => is_active,
            () = members.probes.hurried.notified() => true,
            () = members.callers.closed() => true,
            _ = self.views.changed(), if !is_sparse => true,
            () = members.views.until_leader(), if is_sparse => true,
        };
        if has_news && !is_alone {
            sleep_until(began + INTERVAL).await;
        }
        self.fast = if has_news { TURNS_PER_ROUND } else { self.fast.saturating_sub(1) };
        members.probes.turned.notify_waiters();
    }
}
