//! The [`Floor`] that this node reports to entry nodes while it is a primary and logs for replicas.
//!
//! Every link and every blocked command passes a new floor on. So it rises only when a successor's backlog might not reach it.

use nuthatch_cluster::forwarding::receipts::{Floor, ShardEpoch};
use tokio::sync::watch;

/// The floor rises so many times while the backlog fills once.
const STEPS: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Report {
    pub(crate) floor: Floor,
    /// This node's number for the epoch, as in a commit condition.
    pub(crate) epoch_number: u64,
    /// The size of the in-sync set. A new member's backlog may begin with its resync.
    pub(super) in_sync: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Floors(watch::Sender<Option<Report>>);

impl Floors {
    pub(super) fn publish(&self, new: Option<Report>, backlog: usize) {
        let is_due = match (self.get(), new) {
            (Some(old), Some(new)) => {
                (old.epoch_number, old.in_sync) != (new.epoch_number, new.in_sync)
                    || new.floor.offset.0.saturating_sub(old.floor.offset.0) > (backlog / STEPS) as u64
            }
            (old, new) => old.is_some() || new.is_some(),
        };
        if is_due {
            self.0.send_replace(new);
        }
    }

    pub(crate) fn get(&self) -> Option<Report> {
        *self.0.borrow()
    }

    /// 0 unless this node reports floors for that epoch.
    pub(crate) fn epoch_number(&self, primary: &ShardEpoch) -> u64 {
        self.get().filter(|report| report.floor.primary == *primary).map_or(0, |report| report.epoch_number)
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Report>> {
        self.0.subscribe()
    }
}
