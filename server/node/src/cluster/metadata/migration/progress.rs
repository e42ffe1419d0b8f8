//! What is told of migrations beside what the cluster has agreed: times, and how far this node's side is.
//!
//! The topology says that a migration is there and what came of it. It has no clock and knows no bytes: those are noted here,
//! by who moves the data and by [`watch`], and read by `CLUSTER GETSLOTMIGRATIONS` and INFO. Nothing is decided by them.
//!
//! Invariant: there are notes on migrations of the topology only, whose number is bounded.

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_cluster::topology::{Migration, MigrationId, MigrationState, Topology};
use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

use crate::cluster::metadata::shared::Shared;
use crate::sys::clock;

/// How far a side is with a migration that is syncing.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// It has not begun here, or this node is neither side.
    #[default]
    Syncing,
    /// Nothing has been heard of the other side.
    Waiting,
    /// Keys are being copied.
    Copying,
    /// All keys are copied; changes are.
    Following,
    /// The gates are shut.
    Pausing,
    /// The source has given the slots up.
    Granted,
}

impl Stage {
    /// Its word for administrators.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Syncing => "syncing",
            Self::Waiting => "waiting",
            Self::Copying => "copying",
            Self::Following => "following",
            Self::Pausing => "pausing",
            Self::Granted => "granted",
        }
    }
}

/// The notes on one migration. Whoever moves its data writes the second part.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// When this node learnt of it; 0: not yet.
    pub begun: Timestamp,
    /// When its state was last another one, as this node learnt it.
    pub changed: Timestamp,
    /// The state that was last seen.
    pub state: Option<MigrationState>,

    /// How far this node's side is.
    pub stage: Stage,
    /// When the other side was last heard; 0: never.
    pub heard: Timestamp,
    /// How many bytes were sent, or have arrived.
    pub sent: u64,
    /// How many of them the target's whole in-sync set holds.
    pub held: u64,
    /// How many keys were copied.
    pub keys: u64,
    /// For how many milliseconds commands about the slots waited at the end.
    pub waited: u64,
}

/// The notes on all migrations.
#[derive(Debug, Default)]
pub(crate) struct Migrations(Mutex<BTreeMap<MigrationId, Progress>>);

impl Migrations {
    /// Changes the notes on a migration. To be called as often as one likes, not for each key.
    pub(crate) fn note(&self, id: MigrationId, change: impl FnOnce(&mut Progress)) {
        change(self.0.lock().entry(id).or_default());
    }

    /// The notes on a migration; blank if there are none.
    pub(crate) fn get(&self, id: MigrationId) -> Progress {
        self.0.lock().get(&id).copied().unwrap_or_default()
    }

    /// Notes when migrations begin and change, and forgets those that the topology has forgotten.
    fn follow(&self, topology: &Topology, now: Timestamp) {
        let mut notes = self.0.lock();
        let stamp = |progress: &mut Progress, migration: &Migration| {
            if progress.begun == Timestamp(0) {
                progress.begun = now;
            }
            if progress.state != Some(migration.state) {
                (progress.state, progress.changed) = (Some(migration.state), now);
            }
        };
        // One pass over both, which ascend: this runs twice for each slot that redis-cli moves.
        let (mut migrations, mut new) = (topology.migrations().iter().peekable(), Vec::new());
        notes.retain(|id, progress| {
            new.extend(std::iter::from_fn(|| migrations.next_if(|one| one.id < *id)));
            migrations.next_if(|one| one.id == *id).map(|one| stamp(progress, one)).is_some()
        });
        for migration in new.into_iter().chain(migrations) {
            stamp(notes.entry(migration.id).or_default(), migration);
        }
    }
}

/// Follows the topology for as long as the process lives.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut views = shared.views.subscribe();
    loop {
        let topology = Arc::clone(&views.borrow_and_update().topology);
        shared.migrations.follow(&topology, clock::now());
        shared.moves.forget_kept_promises();
        if views.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::{
        AbortReason, Address, GroupId, Joiner, ProcessId, Role, SlotRange, StorageId, TopologyChange,
    };
    use nuthatch_proto::ids::{LogIndex, NodeId, ShardId};

    use super::*;

    fn joiner(number: u8, slots: Vec<SlotRange>) -> Joiner {
        Joiner {
            id: NodeId([number; 20]),
            shard: ShardId([number; 20]),
            storage: StorageId([number; 16]),
            process: ProcessId([number; 16]),
            address: Address { host: "h".to_owned(), port: 1, bus_port: 2, hostname: String::new() },
            slots,
        }
    }

    #[test]
    fn times_are_noted_as_states_change_and_notes_go_with_their_migration() {
        let after = |topology: &Topology, change| {
            topology.apply(LogIndex(topology.applied().0 + 1), &change).expect("it is legal")
        };
        let one = Topology::singleton(GroupId([1; 16]), LogIndex(1), joiner(1, vec![SlotRange::ALL]));
        let two = after(&one, TopologyChange::Join { joiner: joiner(2, Vec::new()), role: Role::Watcher });
        let (from, to) = (NodeId([1; 20]), NodeId([2; 20]));
        let started = after(&two, TopologyChange::StartMigration { slots: vec![SlotRange::ALL], from, to });
        let id = started.migrations()[0].id;

        let notes = Migrations::default();
        // Its driver may come first.
        notes.note(id, |progress| progress.sent += 5);
        notes.follow(&started, Timestamp(100));
        notes.follow(&started, Timestamp(200));
        assert_eq!((notes.get(id).begun.0, notes.get(id).changed.0, notes.get(id).sent), (100, 100, 5));
        let aborted = after(&started, TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled });
        notes.follow(&aborted, Timestamp(300));
        assert_eq!((notes.get(id).begun.0, notes.get(id).changed.0), (100, 300));
        notes.follow(&two, Timestamp(400));
        assert_eq!(notes.get(id), Progress::default());
    }
}
