//! Keeps a resync from destroying writes that the primary has lost.
//!
//! A shard that returns from an old disk copy does not wait for replicas outside its in-sync set, although one of them may
//! be further. Such a replica saves its keys before it resyncs. The uncommitted writes of a failover do not count.

use nuthatch_cluster::replication::position::{Log, Position};
use nuthatch_cluster::standby::pair::Role;
use nuthatch_cluster::topology::RESTART_EMPTY;
use nuthatch_proto::ids::ReplicationOffset;

use crate::cluster::replication::driver::Core;

/// Whether `own` has writes that `primary` lost. `loaded` is the end of the disk copy that the primary started from.
fn is_ahead(own: &Log, commit: ReplicationOffset, primary: &Log, loaded: Option<Position>) -> bool {
    // A replica that has restarted no longer knows its commit offset.
    let is_beyond_copy = own.position().zip(loaded).is_some_and(|(own, loaded)| {
        let next = primary.epochs().iter().find(|entry| entry.epoch > loaded.epoch);
        own > loaded && next.is_some_and(|next| next.start == loaded.offset && own.epoch < next.epoch)
    });
    let common = own.divergence(primary);
    common != Some(own.end()) && (is_beyond_copy || common.is_some_and(|common| common < commit))
}

impl Core {
    /// Whether this replica may take that log. If not, it asks for the snapshot that lets a later handshake succeed.
    pub(super) fn may_resync(&self, primary: &Log, loaded: Option<Position>) -> bool {
        let Some((_, member)) = &self.member else { return true };
        let Some(position) = member.log().position() else { return true };
        let must_save = if member.log().history() == primary.history() {
            is_ahead(member.log(), member.commit(), primary, loaded)
        } else {
            // Only a standby's shard restarts empty without an operator's consent.
            let topology = &self.shared.view().topology;
            topology.pair().role == Role::Standby
                && topology.setting(RESTART_EMPTY) != Some("yes")
                && topology.has_slots(member.shard().id)
        };
        !must_save || self.effects.disk.rollback.require(position)
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::replication::position::{EpochStart, History};
    use nuthatch_proto::ids::{Epoch, LogIndex};

    use super::*;

    fn log(epochs: &[(u64, u64)], end: u64) -> Log {
        let entry = |&(epoch, start)| EpochStart { epoch: Epoch(epoch), start: ReplicationOffset(start) };
        Log::from_parts(
            Some(History(LogIndex(1))),
            epochs.iter().map(entry).collect(),
            ReplicationOffset(end),
        )
        .unwrap()
    }

    #[test]
    fn only_writes_that_no_failover_may_lose_count() {
        let primary = log(&[(1, 0), (3, 100), (4, 200)], 900);
        for (own, commit, loaded, expected) in [
            (log(&[(1, 0)], 100), 100, 100, false),
            (log(&[(1, 0)], 150), 100, 50, false),
            (log(&[(1, 0)], 150), 101, 50, true),
            (log(&[(1, 0)], 150), 0, 100, true),
            (log(&[(1, 0), (2, 100)], 150), 0, 100, true),
            (log(&[(1, 0), (2, 100)], 100), 0, 100, false),
            (log(&[(1, 0), (3, 100)], 250), 0, 100, false),
        ] {
            let loaded = log(&[(1, 0)], loaded).position();
            assert_eq!(
                is_ahead(&own, ReplicationOffset(commit), &primary, loaded),
                expected,
                "{own:?} {commit}"
            );
        }
    }
}
