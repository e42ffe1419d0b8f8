//! The node's state as the admit phase reads it, once per batch.

use nuthatch_config::Settings;
use nuthatch_proto::slot::Slot;

use super::refusal::Refusal;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::state::Node;
use crate::state::session::Session;

/// The node's state as a batch found it. It does not change within a script or transaction.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Status {
    /// The node is loading, importing, a replica, or a primary without a lease.
    pub(super) limited: bool,
    /// The client's writes are answered when all in-sync replicas have them.
    pub(super) insync: bool,
    /// Why writes cannot be made durable.
    pub(super) unwritable: Option<&'static Refusal>,
}

impl Status {
    #[inline]
    pub(super) fn of(node: &Node, view: Option<&View>, settings: &Settings, session: &Session) -> Self {
        let reign =
            view.map(|view| &view.replication.reign).filter(|reign| reign.is_insync(session.durability));
        let insync = reign.is_some();
        let unwritable = if node.effects.disk.log.is_failing() {
            Some(&Refusal::LogFailed)
        } else if settings.persistence.stop_writes_on_save_error && node.persistence.has_failed() {
            Some(&Refusal::SaveFailed)
        } else {
            reign.is_some_and(|reign| reign.is_short()).then_some(&Refusal::TooFewReplicas)
        };
        let limited = has_anothers_data(node, view)
            || is_cut_off(node.cluster.as_ref(), insync)
            || node.role.is_loading()
            || view.is_some_and(|view| !node.is_sharded() && is_limited_in_single_layout(view, insync));
        Self { limited, insync, unwritable }
    }
}

#[inline]
pub(super) fn has_anothers_data(node: &Node, view: Option<&View>) -> bool {
    node.role.is_replica() || node.engine.is_passive() || node.engine.is_frozen() || has_part(view)
}

#[inline]
pub(super) fn has_part(view: Option<&View>) -> bool {
    view.is_some_and(|view| view.has_part)
}

#[inline]
pub(super) fn is_cut_off(cluster: Option<&MetadataHandle>, insync: bool) -> bool {
    cluster.is_some_and(|cluster| cluster.replication().reign.has_lost_lease(insync))
}

#[inline]
fn is_limited_in_single_layout(view: &View, insync: bool) -> bool {
    !view.serves_single_shard() || view.replication.reign.has_lost_lease(insync)
}

/// Whether this node is a replica of the slot's shard, with a copy that is whole and current.
pub(super) fn is_readable_replica(view: &View, slot: Slot) -> bool {
    let Some((me, shard)) = view.standing.grant().zip(view.topology.owner(slot)) else { return false };
    let is_replica = view.standing.serves() && !shard.is_offline() && shard.has_replica(me.node);
    let is_whole = !view.has_part && view.replication.is_readable();
    is_replica && is_whole && view.replication.alignment.holds(me, shard, view.topology.applied())
}
