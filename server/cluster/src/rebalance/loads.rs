//! How many more migrations the planner may begin, for each shard and in all. Which they are is not decided here.
//!
//! A target takes from up to [`SOURCES_PER_TARGET`] sources, so that a slow one holds up no other. Each source works on [`AT_ONCE`] units,
//! however many wait there. A source whose last one has failed does not count, and gets no queue for that target: each
//! unit of it might fail in turn. What a fault has interrupted begins again beside all this ([`resumed`](super::resumed)).

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::ids::ShardId;

use crate::migration::AT_ONCE;
use crate::topology::migration::MAX_MIGRATIONS;
use crate::topology::{Migration, MigrationState, Topology};

/// How many migrations a shard is the source of, those that wait included.
pub(super) const PER_SOURCE: usize = 16;

/// More streams would queue more at the target than a handover can wait for.
pub(super) const SOURCES_PER_TARGET: usize = 8;

/// How many migrations each shard takes part in.
pub(super) struct Loads {
    sources: BTreeMap<ShardId, usize>,
    /// With their sources.
    targets: BTreeMap<ShardId, Vec<ShardId>>,
    /// Sources and targets between which the last one that is decided has failed.
    failing: BTreeSet<(ShardId, ShardId)>,
    /// How many more there may be. Half of all is left to administrators.
    room: usize,
}

impl Loads {
    pub(super) fn new(topology: &Topology) -> Self {
        let unfinished = topology.migrations().iter().filter(|one| !one.has_ended()).count();
        let room = (MAX_MIGRATIONS / 2).saturating_sub(unfinished);
        let mut loads =
            Self { sources: BTreeMap::new(), targets: BTreeMap::new(), failing: BTreeSet::new(), room };
        for &Migration { from, to, state, .. } in topology.migrations() {
            match state {
                MigrationState::Syncing => loads.count(from, to),
                MigrationState::Aborted(_) => _ = loads.failing.insert((from, to)),
                MigrationState::Committed | MigrationState::Done => _ = loads.failing.remove(&(from, to)),
            }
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
        let is_free = match self.failing.contains(&(from, to)) {
            true => givers.iter().filter(|giver| **giver == from).count() < AT_ONCE,
            false => {
                let counts = |giver: &&ShardId| **giver != from && !self.failing.contains(&(**giver, to));
                givers.iter().filter(counts).collect::<BTreeSet<_>>().len() < SOURCES_PER_TARGET
            }
        };
        (is_free && source < PER_SOURCE && self.room > 0).then_some((source, givers.len()))
    }

    /// Counts one more, for which [`Loads::of`] has found room.
    pub(super) fn take(&mut self, from: ShardId, to: ShardId) {
        self.count(from, to);
        self.room -= 1;
    }

    /// Whether that source has enough to go on with until the planner looks again.
    pub(super) fn has_queue(&self, source: ShardId) -> bool {
        self.sources.get(&source).is_some_and(|count| *count > PER_SOURCE / 2)
    }
}
