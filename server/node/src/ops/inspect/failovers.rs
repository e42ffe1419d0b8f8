//! The changes of primary that this process has seen. The topology has no clock, so each node notes the time itself.

use std::collections::VecDeque;
use std::sync::Arc;

use nuthatch_cluster::topology::{Shard, Topology};
use nuthatch_proto::rpc::FailoverReport;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::metadata::View;
use crate::sys::clock;

const RECENT_MAX: usize = 32;

/// The most recent ones, newest first, and the number of all.
#[derive(Debug, Default)]
pub(super) struct Failovers(Mutex<(VecDeque<FailoverReport>, u64)>);

impl Failovers {
    pub(super) async fn watch(&self, mut views: watch::Receiver<Arc<View>>) {
        let mut before = Arc::clone(&views.borrow_and_update());
        while views.changed().await.is_ok() {
            let now = Arc::clone(&views.borrow_and_update());
            // Until it has registered, a restarted node is replaying changes of an unknown age.
            if before.is_registered() && !Arc::ptr_eq(&before.topology, &now.topology) {
                let (recent, total) = &mut *self.0.lock();
                for shard in now.topology.shards() {
                    if let Some(failover) = failover(&before.topology, &now.topology, shard) {
                        recent.push_front(failover);
                        *total += 1;
                    }
                }
                recent.truncate(RECENT_MAX);
            }
            before = now;
        }
    }

    pub(super) fn recent(&self) -> Vec<FailoverReport> {
        self.0.lock().0.iter().cloned().collect()
    }

    pub(super) fn total(&self) -> u64 {
        self.0.lock().1
    }
}

fn failover(before: &Topology, now: &Topology, shard: &Shard) -> Option<FailoverReport> {
    let former = before.shard(shard.id)?.primary;
    if former.node == shard.primary.node {
        return None;
    }
    Some(FailoverReport {
        time_ms: clock::to_wall(clock::now()).0,
        shard: shard.id.to_string(),
        epoch: shard.epoch.0,
        from: before.node(former.node)?.address.to_string(),
        to: now.node(shard.primary.node)?.address.to_string(),
        // A primary that fails is removed from the in-sync set by the entry that replaces it.
        planned: shard.is_in_sync(former),
    })
}
