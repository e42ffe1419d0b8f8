//! Which log this node's data belongs to and how old it can be, for the threads that run commands.
//!
//! The replication thread writes it. [`nuthatch_cluster::replication::freshness`] has the rules.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use arc_swap::{ArcSwapOption, Guard};
use nuthatch_cluster::replication::disk::Label;
use nuthatch_cluster::replication::freshness::Watermarks;
use nuthatch_cluster::replication::position::Log;
use nuthatch_cluster::standby::position::Lineage;
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::sys::clock;

#[derive(Debug, Default)]
pub(crate) struct Freshness {
    label: ArcSwapOption<Label>,
    /// The log of the disk copy that the data continues.
    pub(in crate::cluster) loaded: Mutex<Option<Log>>,
    pub(in crate::cluster) pending: Mutex<Watermarks>,
    /// The time of the newest watermark that is applied; 0 if none is.
    time: AtomicU64,
    /// Its topology. Written before the time and read after it.
    index: AtomicU64,
    /// Where the records end that the replica has acknowledged before it applied them.
    acknowledged: AtomicU64,
    /// Wakes the reads that wait for records.
    pub(crate) advanced: Notify,
}

impl Freshness {
    /// The log that the data is a prefix of. None during a resync.
    pub(crate) fn label(&self) -> Guard<Option<Arc<Label>>> {
        self.label.load()
    }

    /// That log as a standby knows it, if it is in that epoch.
    pub(in crate::cluster) fn lineage(&self, epoch: Epoch) -> Option<Lineage> {
        let label = self.label();
        let (shard, history, epochs) = label.as_ref().filter(|label| label.epoch() == Some(epoch))?.parts();
        let mut lineage = Lineage::new(shard, history, epochs);
        self.loaded.lock().iter().for_each(|loaded| lineage.continue_from(loaded));
        Some(lineage)
    }

    /// An upper bound on the age of a replica's data in milliseconds, for a reader that routes by the topology `index`.
    pub(crate) fn age(&self, index: LogIndex) -> Option<u64> {
        let time = self.time.load(Acquire);
        // The clock rounds down.
        (time > 0 && self.index.load(Acquire) <= index.0).then(|| clock::lease().saturating_sub(time) + 1)
    }

    #[inline]
    pub(crate) fn acknowledged(&self) -> ReplicationOffset {
        ReplicationOffset(self.acknowledged.load(Acquire))
    }

    /// Call it before that acknowledgement is sent, and with 0 before the log is cut.
    pub(in crate::cluster) fn set_acknowledged(&self, offset: ReplicationOffset) {
        self.acknowledged.store(offset.0, Release);
    }

    /// Call it before the data changes under the new label.
    pub(in crate::cluster) fn set_label(&self, label: Option<&Label>) {
        *self.pending.lock() = Watermarks::default();
        if label.is_none() {
            *self.loaded.lock() = None;
            self.time.store(0, Release);
        }
        self.label.store(label.cloned().map(Arc::new));
    }

    pub(in crate::cluster) fn advance(&self, applied: ReplicationOffset, index: LogIndex) {
        if let Some(reached) = self.pending.lock().reach(applied, index) {
            self.index.store(reached.index.0, Release);
            self.time.store(reached.time.0, Release);
        }
        self.advanced.notify_waiters();
    }
}
