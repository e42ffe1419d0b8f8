//! The metadata thread's part in a forced recovery: it holds still for the plan, and then changes groups.

use std::time::{Duration, Instant};

use nuthatch_cluster::topology::change::rebuild::Succession;
use nuthatch_cluster::topology::{Migration, Topology};
use nuthatch_proto::ids::{LogIndex, NodeId};

use super::{Driver, Fatal};
use crate::cluster::metadata::View;
use crate::cluster::metadata::raft_log::RaftLog;
use crate::sys::allocator::exempt_growth;
use crate::sys::clock;

/// Long enough for a survey and for all survivors to notice the new group.
const RESERVATION: Duration = Duration::from_secs(30);

/// A promise to one coordinator to take part in no other recovery, and to ignore the old group should it come back.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reservation {
    coordinator: NodeId,
    until: Instant,
}

/// How long the newest topology may be missing from the disk.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(1);
/// The same while slots move: clients wait for this thread at each handover. Also for the many watchers of a large cluster.
const CHECKPOINT_DELAY_LONG: Duration = Duration::from_secs(10);

/// Saves the topology soon after it changes, because a recovery may have to start from a node that has restarted.
/// The log is not enough: a non-voter has none, and a voter stores its commit index only with the next entry.
#[derive(Debug, Default)]
pub(super) struct Checkpoint {
    saved: LogIndex,
    unsaved_since: Option<Instant>,
}

impl Checkpoint {
    /// Returns when it must be called again.
    pub(super) fn update(&mut self, log: &RaftLog, view: &View) -> Result<Option<Instant>, Fatal> {
        if view.topology.changed() == self.saved || view.is_alone() {
            return Ok(None);
        }
        let now = clock::monotonic();
        let delay = match () {
            () if view.is_large() && view.is_watcher() => {
                CHECKPOINT_DELAY_LONG * (256 + u32::from(view.me.0[0])) / 512
            }
            () if view.topology.migrations().iter().any(Migration::is_syncing) => CHECKPOINT_DELAY_LONG,
            () => CHECKPOINT_DELAY,
        };
        let due = *self.unsaved_since.get_or_insert(now) + delay;
        if now < due {
            return Ok(Some(due));
        }
        let _copies = exempt_growth();
        log.set_followed(&view.topology)?;
        *self = Self { saved: view.topology.changed(), unsaved_since: None };
        Ok(None)
    }
}

impl Driver {
    pub(super) fn reserved_by(&self) -> Option<NodeId> {
        self.reservation.filter(|held| clock::monotonic() < held.until).map(|held| held.coordinator)
    }

    /// Returns whether the node is now reserved for `coordinator`.
    pub(super) fn reserve(&mut self, coordinator: NodeId) -> Result<bool, Fatal> {
        if self.reserved_by().is_some_and(|holder| holder != coordinator) {
            return Ok(false);
        }
        // What has arrived so far belongs in the topology that is reported.
        self.rounds()?;
        self.reservation = Some(Reservation { coordinator, until: clock::monotonic() + RESERVATION });
        Ok(true)
    }

    /// Founds the new group, unless the reservation for the plan has lapsed.
    pub(super) fn found_rebuilt(&mut self, topology: &Topology) -> Result<bool, Fatal> {
        let me = self.identity.node;
        let Some(node) = topology.node(me).filter(|_| self.reserved_by() == Some(me)) else {
            return Ok(false);
        };
        self.log.bootstrap(node.raft_id, topology)?;
        tracing::warn!(nodes = topology.nodes().len(), "Rebuilt the metadata group by forced recovery");
        self.start_over()?;
        Ok(true)
    }

    /// Acts on the topology of a member that is in a recovered group.
    pub(super) fn follow_rebuilt(&mut self, topology: &Topology) -> Result<(), Fatal> {
        let (me, storage) = (self.identity.node, self.identity.storage);
        match self.shared.view().topology.succession(topology, me, storage) {
            Succession::Unrelated => Ok(()),
            Succession::Included => {
                tracing::warn!("Moving to the metadata group that a forced recovery has rebuilt");
                self.change_group(topology)
            }
            Succession::Excluded => Err(self.log.exclude().into()),
        }
    }
}
