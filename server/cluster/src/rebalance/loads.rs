//! How many more migrations the planner may begin, for each shard and in all. Which they are is not decided here.
//!
//! A target takes from one source at a time. It is the source that sets the pace and works on [`AT_ONCE`] units, so that both hold for the
//! target as well, however many units wait there.

use std::collections::BTreeMap;

use nuthatch_proto::ids::ShardId;

use super::is_served;
use crate::migration::AT_ONCE;
use crate::topology::migration::MAX_MIGRATIONS;
use crate::topology::{Migration, Topology};

/// How many migrations a shard is the source of, those that wait included.
pub(super) const PER_SOURCE: usize = 6;

/// How many migrations each shard takes part in.
pub(super) struct Loads {
    sources: BTreeMap<ShardId, usize>,
    /// With their sources.
    targets: BTreeMap<ShardId, Vec<ShardId>>,
    /// How many more there may be. Half of all is left to administrators.
    room: usize,
}

impl Loads {
    pub(super) fn new(topology: &Topology) -> Self {
        let unfinished = topology.migrations().iter().filter(|one| !one.has_ended()).count();
        let room = (MAX_MIGRATIONS / 2).saturating_sub(unfinished);
        let mut loads = Self { sources: BTreeMap::new(), targets: BTreeMap::new(), room };
        // A source that is gone keeps nobody busy.
        let is_sent =
            |one: &&Migration| topology.shard(one.from).is_some_and(|from| is_served(topology, from));
        for migration in topology.migrations().iter().filter(|one| one.is_syncing()).filter(is_sent) {
            loads.count(migration.from, migration.to);
        }
        loads
    }

    fn count(&mut self, from: ShardId, to: ShardId) {
        *self.sources.entry(from).or_default() += 1;
        self.targets.entry(to).or_default().push(from);
    }

    /// How many the source and the target have, if there may be one more between them.
    pub(super) fn of(&self, from: ShardId, to: ShardId) -> Option<(usize, usize)> {
        let source = self.sources.get(&from).copied().unwrap_or(0);
        let givers = self.targets.get(&to).map_or(&[][..], Vec::as_slice);
        let has_room = self.room > 0 && source < PER_SOURCE && givers.iter().all(|giver| *giver == from);
        has_room.then_some((source, givers.len()))
    }

    /// Counts one more, for which [`Loads::of`] has found room.
    pub(super) fn take(&mut self, from: ShardId, to: ShardId) {
        self.count(from, to);
        self.room -= 1;
    }

    /// Whether that source has one to go on with when the next is over.
    pub(super) fn has_queue(&self, source: ShardId) -> bool {
        self.sources.get(&source).is_some_and(|count| *count > AT_ONCE)
    }
}
