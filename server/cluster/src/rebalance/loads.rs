//! How many more migrations the planner may begin, for each shard and in all. Which they are is not decided here.
//!
//! A target takes from one source at a time. It is the source that sets the pace and works on [`AT_ONCE`] units, so that both hold for the
//! target as well, however many units wait there. A source whose last one has failed is not waited for, and gets no queue for that target: each
//! unit of it might fail in turn. What a fault has interrupted begins again beside all this ([`resumed`](super::resumed)).

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::ids::ShardId;

use crate::migration::AT_ONCE;
use crate::topology::migration::MAX_MIGRATIONS;
use crate::topology::{Migration, MigrationState, Topology};

/// How many migrations a shard is the source of, those that wait included.
pub(super) const PER_SOURCE: usize = 6;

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
            true => givers.len() < AT_ONCE,
            false => givers.iter().all(|giver| *giver == from || self.failing.contains(&(*giver, to))),
        };
        (is_free && source < PER_SOURCE && self.room > 0).then_some((source, givers.len()))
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
