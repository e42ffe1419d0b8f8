//! How many more migrations the planner may begin, for each shard and in all. Which they are is not decided here.

use std::collections::BTreeMap;

use nuthatch_proto::ids::ShardId;

use crate::topology::Topology;
use crate::topology::migration::MAX_MIGRATIONS;

/// How many migrations a shard takes part in: as the source, which works on two at a time, and as the target.
const PER_SOURCE: usize = 4;
pub(super) const PER_TARGET: usize = 2;

/// How many migrations each shard takes part in.
pub(super) struct Loads {
    sources: BTreeMap<ShardId, usize>,
    targets: BTreeMap<ShardId, usize>,
    /// How many more there may be. Half of all is left to administrators.
    room: usize,
}

impl Loads {
    pub(super) fn new(topology: &Topology) -> Self {
        let unfinished = topology.migrations().iter().filter(|one| !one.has_ended()).count();
        let room = (MAX_MIGRATIONS / 2).saturating_sub(unfinished);
        let mut loads = Self { sources: BTreeMap::new(), targets: BTreeMap::new(), room };
        for migration in topology.migrations().iter().filter(|one| one.is_syncing()) {
            *loads.sources.entry(migration.from).or_default() += 1;
            *loads.targets.entry(migration.to).or_default() += 1;
        }
        loads
    }

    /// Counts one more, unless there are enough.
    pub(super) fn take(&mut self, from: ShardId, to: ShardId) -> bool {
        let source = self.sources.entry(from).or_default();
        let target = self.targets.entry(to).or_default();
        if *source >= PER_SOURCE || *target >= PER_TARGET || self.room == 0 {
            return false;
        }
        (*source, *target, self.room) = (*source + 1, *target + 1, self.room - 1);
        true
    }

    /// Whether that shard is the source of as many as it may be.
    pub(super) fn is_full(&self, source: ShardId) -> bool {
        self.sources.get(&source) == Some(&PER_SOURCE)
    }
}
