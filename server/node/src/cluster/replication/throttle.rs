//! Back-pressure: the log keeps what replicas lack, and writes wait before they run while that is too much.
//!
//! In-sync replicas may lack a fixed number of bytes. For a joining one, its session's [`Flow`](nuthatch_cluster::replication::flow::Flow) decides.

use nuthatch_cluster::replication::Role;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::ReplicationOffset;

use super::driver::{Core, now};
use crate::sys::memory::BUDGET;
use crate::telemetry::totals::Total;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The time of the last update, if writes had to wait then.
    delaying_at: Option<Time>,
}

impl Core {
    /// Pins the log, and publishes the write limits.
    pub(super) fn throttle_writers(&mut self) {
        let end = self.effects.log.tip().0;
        let in_sync_lag = BUDGET.in_sync_lag();
        let mut pinned = self.uncommitted_from();
        let mut in_sync_limit = u64::MAX;
        let mut limit = u64::MAX;
        if let Some((_, member)) = self.member.as_ref().filter(|(_, member)| member.role() == Role::Primary) {
            in_sync_limit = pinned.map_or(u64::MAX, |commit| commit.0.saturating_add(in_sync_lag));
            limit = in_sync_limit;
            let may_wait = !self.shared.views.rules().writes_when_cut_off;
            for (replica, session) in &mut self.conversations {
                let mut lag = None;
                if may_wait && !member.shard().is_in_sync(*replica) {
                    lag = session.lag(end, in_sync_lag.max(self.effects.log.capacity() as u64));
                }
                let (Some(joining_limit), Some(lag)) = (session.flow.write_limit(now(), lag), lag) else {
                    continue;
                };
                limit = limit.min(joining_limit);
                // Writes do not wait for a joining replica for ever, so its pin has a bound.
                if end.saturating_sub(lag.needed) <= lag.capacity + in_sync_lag {
                    let needed = ReplicationOffset(lag.needed);
                    pinned = Some(pinned.map_or(needed, |offset| offset.min(needed)));
                }
            }
        }
        self.effects.log.pin(pinned);
        self.shared.replication.reign.limit_writes(limit, in_sync_limit);
        if let Some(since) = self.throttle.delaying_at {
            Total::WritesThrottledMilliseconds.add(now().since(since));
        }
        self.throttle.delaying_at = (limit < end).then(now);
    }

    /// Where the records begin that another in-sync replica may lack. A replica keeps them too, because it may be promoted.
    pub(super) fn uncommitted_from(&self) -> Option<ReplicationOffset> {
        let (_, member) = self.member.as_ref()?;
        let has_other_replica = match member.standing() {
            // Exactly the replicas that the commit offset waits for grant the lease.
            Some(standing) => standing.lease_until != Time::NEVER,
            None => member.shard().isr.len() > 2 && member.shard().is_in_sync(member.me()),
        };
        // That option puts the writers before the replicas.
        let may_wait = !self.shared.views.rules().writes_when_cut_off;
        (has_other_replica && may_wait).then(|| member.commit())
    }
}
