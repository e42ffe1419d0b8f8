//! The metadata thread's part when the group has lost changes that this node has applied. `rollback` reports the loss.

use std::sync::Arc;

use nuthatch_cluster::topology::Topology;

use super::{Driver, Fatal, restore};
use crate::cluster::metadata::rollback;

impl Driver {
    /// Reports a rollback, once, if the published topology contradicts `other`.
    pub(super) fn check_lineage(&mut self, other: &Topology) {
        let own = &self.shared.view().topology;
        let position = Some((own.group(), own.applied()));
        if self.reported_rollback != position && own.contradicts(other) {
            self.reported_rollback = position;
            rollback::log(&own.applied().to_string());
            self.shared.runtime.spawn(rollback::report(Arc::clone(&self.shared.proposer), own.applied()));
        }
    }

    /// Discards the log if it has diverged from that of the leader of `term`, which then sends a snapshot.
    pub(super) fn compare_with_leader(&mut self, term: u64, topology: &Topology) -> Result<(), Fatal> {
        let status = self.machine.status();
        if (status.group, status.term) != (topology.group(), term) || self.reserved_by().is_some() {
            return Ok(());
        }
        self.check_lineage(topology);
        if !self.machine.has_diverged(topology) {
            return Ok(());
        }
        let Some(batch) = self.machine.discard_log(topology) else {
            tracing::error!(
                "The Raft leader lacks committed entries and has other voters than this node. If it was restored from an \
                 old disk image, stop it; otherwise start this node with an empty directory"
            );
            return Ok(());
        };
        tracing::warn!("Discarding the metadata log: it has entries that the group has lost");
        self.log.set_followed(&self.shared.view().topology)?;
        self.log.write(&batch)?;
        let stored = self.log.load()?.ok_or_else(|| self.log.damaged("it is empty"))?;
        (self.machine, self.followed) = restore(&self.log, stored)?;
        self.machine.expect_entries(topology.applied());
        Ok(())
    }
}
