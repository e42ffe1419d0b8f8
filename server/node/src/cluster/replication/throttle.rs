//! Sets the write limit, and has the log keep what replicas lack.
//!
//! An in-sync replica may lack the window of its link. For a joining one, its session's [`Flow`](nuthatch_cluster::replication::flow::Flow) decides.

use nuthatch_cluster::replication::Role;
use nuthatch_cluster::replication::pacing::Limit;
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::ReplicationOffset;

use super::driver::{Core, now};
use crate::sys::memory::BUDGET;
use crate::telemetry::totals::Total;

/// Records that nobody waits for are sent once they fill this part of the window, so that their writers do not reach the limit.
const GATHERED_PART: u64 = 4;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The time of the last update, if writes had to wait then.
    delaying_at: Option<Time>,
}

impl Throttle {
    pub(super) fn is_delaying(&self) -> bool {
        self.delaying_at.is_some()
    }
}

impl Core {
    /// Pins the log, and publishes the write limit.
    pub(super) fn throttle_writers(&mut self) {
        let end = self.effects.log.tip();
        let window_max = self.window_max();
        let mut pinned = self.uncommitted_from();
        let mut limit = Limit::NONE;
        let mut send_from = u64::MAX;
        let reign = &self.shared.replication.reign;
        if let Some((_, member)) = self.member.as_ref().filter(|(_, member)| member.role() == Role::Primary) {
            // A replica whose link is down has no window of its own.
            let mut window = None::<u64>;
            let in_sync_from = pinned;
            let may_wait = !self.shared.views.rules().writes_when_cut_off;
            for (replica, session) in &mut self.conversations {
                limit.round_trip_ms = limit.round_trip_ms.max(session.flow.round_trip_ms());
                let mut lag = None;
                if member.shard().is_in_sync(*replica) {
                    window = Some(session.flow.window(window_max).min(window.unwrap_or(u64::MAX)));
                } else if may_wait {
                    lag = session.lag(end.0, BUDGET.joining_lag().max(self.effects.log.capacity() as u64));
                }
                let (Some(joining_limit), Some(lag)) = (session.flow.write_limit(now(), lag), lag) else {
                    continue;
                };
                limit.all = limit.all.min(joining_limit);
                // Writes do not wait for a joining replica for ever, so its pin has a bound.
                if end.0.saturating_sub(lag.needed) <= lag.capacity + BUDGET.joining_lag() {
                    let needed = ReplicationOffset(lag.needed);
                    pinned = Some(pinned.map_or(needed, |offset| offset.min(needed)));
                }
            }
            if let Some(commit) = in_sync_from {
                let window = window.unwrap_or(window_max);
                limit.in_sync = commit.0.saturating_add(window);
                limit.all = limit.all.min(limit.in_sync);
                send_from = member.log().end().0.saturating_add(window / GATHERED_PART);
            }
        }
        if reign.has_lost_lease(true) {
            // The replies become errors, and further writes are refused.
            limit = Limit::NONE;
        }
        self.effects.log.pin(pinned);
        reign.pacing.update(now(), end, limit, send_from);
        if let Some(since) = self.throttle.delaying_at {
            Total::WritesThrottledMilliseconds.add(now().since(since));
        }
        self.throttle.delaying_at = reign.pacing.is_on(end).then(now);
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
