//! Slows the writers for the slowest joining replica, as each session's [`Flow`](nuthatch_cluster::internal::Flow) decides.

use nuthatch_cluster::replication::timing::Time;

use super::driver::{Core, now};
use crate::telemetry::totals::Total;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The time of the last update, if replies were waiting then.
    delaying_at: Option<Time>,
}

impl Core {
    /// Publishes the write limit.
    pub(super) fn throttle_writers(&mut self) {
        let end = self.effects.log.tip().0;
        let limit = self.write_limit(end);
        self.shared.replication.reign.limit_writes(limit);
        if let Some(since) = self.throttle.delaying_at {
            Total::WritesThrottledMilliseconds.add(now().since(since));
        }
        self.throttle.delaying_at = limit.is_some_and(|limit| limit < end).then(now);
    }

    fn write_limit(&mut self, end: u64) -> Option<u64> {
        let shard = self.member.as_ref()?.1.shard();
        // That option puts the writers before the replicas, also before those in sync.
        let may_wait = !self.shared.views.rules().writes_when_cut_off;
        let log = &self.effects.log;
        let limits = self.conversations.iter_mut().filter_map(|(replica, session)| {
            let is_joining = may_wait && !shard.is_in_sync(*replica);
            let lag = if is_joining { session.lag(end, log.capacity() as u64) } else { None };
            session.flow.write_limit(now(), lag)
        });
        limits.min()
    }
}
