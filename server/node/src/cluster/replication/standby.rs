//! Connects the machines of `nuthatch_cluster::standby` to this node's engine and log.
//!
//! [`source`] makes the batches of an active primary, and [`ingest`] applies them on a standby. Neither runs on the
//! replication thread, pins the backlog or takes part in a lease. `net/connection/standby` and `ops/standby` have the sockets.

mod ingest;
pub(crate) mod source;
pub(crate) mod staging;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::ancestry::Ancestry;
use nuthatch_cluster::standby::checkpoint::{Checkpoint, Note};
use nuthatch_cluster::standby::position::Lineage;
use nuthatch_engine::Engine;
use nuthatch_proto::ids::{Epoch, ShardId};
use nuthatch_proto::slot::Slot;

use crate::cluster::metadata::View;
use crate::effects::Effects;
use crate::sys::clock;

/// This node as the primary of its shard, in one view.
pub(crate) struct LocalPrimary<'a> {
    engine: &'a Engine,
    effects: &'a Effects,
    view: &'a View,
    epoch: Epoch,
    lineage: Lineage,
}

/// The shard that this process is the primary of, and its epoch.
pub(crate) fn own_shard(view: &View) -> Option<(ShardId, Epoch)> {
    let (grant, shard) = view.standing.grant().zip(view.topology.shard_of(view.me))?;
    shard.is_served_by(grant).then_some((shard.id, shard.epoch))
}

impl<'a> LocalPrimary<'a> {
    /// `None` unless the node has taken that role.
    pub(crate) fn new(engine: &'a Engine, effects: &'a Effects, view: &'a View) -> Option<Self> {
        let (_, epoch) = own_shard(view)?;
        let mut lineage = view.replication.freshness.lineage(epoch)?;

        let run_id = u64::from_le_bytes(*view.topology.node(view.me)?.process.0.first_chunk()?);
        effects.log.checkpoints.read().ancestry().complete(&mut lineage, run_id);
        Some(Self { engine, effects, view, epoch, lineage }).filter(Self::is_current)
    }

    /// Whether the log is still that of its epoch. Check it after reading.
    fn is_current(&self) -> bool {
        let label = self.view.replication.freshness.label();
        !self.engine.is_passive() && label.as_ref().and_then(|label| label.epoch()) == Some(self.epoch)
    }

    /// How much of the log the in-sync set holds; `None` while this primary does not serve.
    pub(crate) fn commit(&self) -> Option<u64> {
        let replication = &self.view.replication;
        replication
            .is_ready(self.epoch)
            .then(|| replication.reign.confirmed().0)
            .filter(|_| self.is_current())
    }

    /// Runs work that appends to the log, while no gate shuts, no slot is copied and no snapshot begins. `None` during a
    /// failover or a change of the standby role. It may block.
    pub(crate) fn exclusively<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        let seat = self.engine.seat();
        let (_staging, _guard) = (self.effects.log.staging.lock(), seat.turn());
        let may_append = self.is_current()
            && !self.effects.is_closed()
            && !self.view.replication.pause.is_switching(clock::now())
            && self.effects.standby.pair() == self.view.topology.pair();
        may_append.then(work)
    }

    /// Adds this epoch to the shard's ancestry; `None` if that has to wait. It may block.
    pub(crate) fn store_epoch(&self) -> Option<()> {
        let Some(note) = Note::for_epoch(self) else { return Some(()) };
        let log = &self.effects.log;
        self.commit()?;
        self.exclusively(|| {
            if self.effects.is_logged() || self.effects.disk.is_logging() {
                log.append_note(&note);
            } else {
                // Only snapshots store it. A record would put the standby ahead of one that lacks no write.
                log.checkpoints.write().apply(&note, 0);
            }
        })
    }
}

impl Primary for LocalPrimary<'_> {
    fn serves(&self, slot: Slot) -> bool {
        self.view.served.has(slot) && self.engine.is_open(slot)
    }

    fn has_keys(&self, slot: Slot) -> bool {
        self.engine.used_databases().any(|db| self.engine.count_keys_in_slot(db, slot) > 0)
    }

    fn written(&self, slot: Slot) -> u64 {
        self.effects.log.written(slot).0
    }

    fn checkpoint(&self, slot: Slot) -> Checkpoint {
        self.effects.log.checkpoints.read().get(slot)
    }

    fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    fn end(&self) -> u64 {
        self.effects.log.end().0
    }

    fn ancestry(&self) -> Option<Ancestry> {
        Some(self.effects.log.checkpoints.read().ancestry().clone())
    }
}
