//! Migrations: slots that are on their way from one shard to another, as the cluster has agreed.
//!
//! ```text
//! Syncing --commit--> Committed --finish--> Done
//!    \----abort----> Aborted
//! ```
//!
//! While it is syncing the slots belong to the shard that they leave, and the other one holds a copy that nobody sees. The
//! commit gives them to the other shard, in one entry of the log and only if neither shard's epoch has changed since the
//! migration began: so a failover of either side and a commit cannot both happen, whichever comes first. From then on the
//! former owner keeps what it had, unused, until the new one says that it is safe. After an abort the target says when it has dropped
//! what had come.
//!
//! What it is not: the copying and the hand-over are [`crate::migration`]'s; how a migration changes is in
//! `change/migration.rs`.
//!
//! Invariants, checked by [`Topology::broken_invariant`]: a syncing migration's slots are all its source's, in the epochs
//! that it began with, and no slot is in two of them.

use nuthatch_proto::ids::{Epoch, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use super::slots::{NOBODY, SlotRange};
use super::{Shard, Topology};
use crate::mutation::Mutation;

/// How many migrations may be under way or not be done yet. Where there would be more, the oldest of those that are committed
/// is done early.
pub const MAX_MIGRATIONS: usize = 512;
/// How many that have ended are remembered, the newest: as many as move all slots, for all may have to begin again.
pub const MAX_ENDED: usize = 256;

/// Which migration; later ones have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MigrationId(pub u64);

/// How far a migration is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MigrationState {
    /// The slots are being copied, and served by the shard that they leave.
    Syncing,
    /// They belong to the other shard; the one that they left keeps its copy still.
    Committed,
    /// That copy is not needed any more.
    Done,
    /// All is as it was before.
    Aborted(AbortReason),
}

/// Why a migration was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum AbortReason {
    /// Somebody asked for it.
    #[error("cancelled")]
    Cancelled,
    /// The shard that the slots leave has another primary, or another life of it.
    #[error("the source's primary changed")]
    SourceChanged,
    /// The shard that they go to has.
    #[error("the target's primary changed")]
    TargetChanged,
    /// A slot was given to somebody else meanwhile.
    #[error("slots were reassigned")]
    SlotsReassigned,
    /// One side has not heard the other for too long, or was told what makes no sense.
    #[error("the connection between source and target was lost")]
    LinkLost,
    /// The target has no memory for them.
    #[error("the target is out of memory")]
    TargetFull,
    /// Writes would have been paused for longer than they may be.
    #[error("the handover timed out")]
    PauseOverrun,
    /// What arrived is not what was sent.
    #[error("the target's copy differs from the source")]
    CopyDiffers,
    /// FLUSHALL or the like: there is something else to copy now.
    #[error("the data was flushed")]
    Flushed,
    /// Changes left the source's log before they were passed on.
    #[error("the target fell further behind than the source's repl-backlog-size")]
    FellBehind,
}

impl AbortReason {
    /// Whether a node or a link was at fault, so that the same migration is still wanted, and may go well the next time.
    pub fn is_fault(self) -> bool {
        match self {
            Self::SourceChanged
            | Self::TargetChanged
            | Self::LinkLost
            | Self::PauseOverrun
            | Self::FellBehind => true,
            Self::Cancelled
            | Self::SlotsReassigned
            | Self::TargetFull
            | Self::CopyDiffers
            | Self::Flushed => false,
        }
    }
}

/// Slots on their way from one shard to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migration {
    /// Its identity.
    pub id: MigrationId,
    /// The slots, ascending and merged.
    pub slots: Vec<SlotRange>,
    /// The shard that they leave.
    pub from: ShardId,
    /// Its epoch when the migration began.
    pub from_epoch: Epoch,
    /// The shard that they go to.
    pub to: ShardId,
    /// Its epoch when the migration began.
    pub to_epoch: Epoch,
    /// How far it is.
    pub state: MigrationState,
    /// Of one that was aborted: whether the target has dropped what had come.
    pub is_dropped: bool,
}

impl Migration {
    /// Whether that slot is one of its.
    pub fn has(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| (range.first()..=range.last()).contains(&slot))
    }

    /// How many slots it moves.
    pub fn slot_count(&self) -> usize {
        self.slots.iter().map(|range| range.len()).sum()
    }

    /// Whether nothing will come of it any more.
    pub fn has_ended(&self) -> bool {
        match self.state {
            MigrationState::Syncing | MigrationState::Committed => false,
            MigrationState::Done | MigrationState::Aborted(_) => true,
        }
    }

    /// Whether the slots are still being copied.
    pub fn is_syncing(&self) -> bool {
        self.state == MigrationState::Syncing
    }

    /// The shard that has a copy of the slots which is of no use any more, and has not been told or has not said that it is gone.
    pub fn keeper(&self) -> Option<ShardId> {
        match self.state {
            MigrationState::Committed => Some(self.from),
            MigrationState::Aborted(_) if !self.is_dropped => Some(self.to),
            MigrationState::Syncing | MigrationState::Done | MigrationState::Aborted(_) => None,
        }
    }

    pub(super) fn overlaps(&self, ranges: &[SlotRange]) -> Option<Slot> {
        ranges.iter().flat_map(|range| range.slots()).find(|slot| self.has(*slot))
    }

    fn are_slots_at_source(&self, topology: &Topology) -> bool {
        let is_sources = |slot: Slot| topology.owner(slot).is_some_and(|owner| owner.id == self.from);
        self.slots.iter().flat_map(|range| range.slots()).all(is_sources)
    }

    /// Why one that was interrupted is not to begin again, if it is not.
    pub(super) fn lapse(&self, topology: &Topology) -> Option<AbortReason> {
        if !self.are_slots_at_source(topology) {
            return Some(AbortReason::SlotsReassigned);
        }
        topology.shard(self.to).is_none_or(|target| target.weight == 0).then_some(AbortReason::Cancelled)
    }

    /// Why a syncing migration cannot go on in that topology, if it cannot.
    pub(super) fn obstacle(&self, topology: &Topology) -> Option<AbortReason> {
        let is_at = |shard, epoch| {
            let is_same = |now| now == epoch || topology.rules.broken(Mutation::StaleEpochs);
            topology.shard(shard).is_some_and(|shard| is_same(shard.epoch) && !shard.is_offline())
        };
        let has_failed = |shard: &Shard| topology.has_failed(shard.primary.node);
        if !is_at(self.from, self.from_epoch) {
            Some(AbortReason::SourceChanged)
        } else if !is_at(self.to, self.to_epoch) {
            Some(AbortReason::TargetChanged)
        } else if [self.from, self.to].into_iter().filter_map(|id| topology.shard(id)).any(has_failed) {
            // A source that is gone cannot say so, and the target waits for its greeting.
            Some(AbortReason::LinkLost)
        } else {
            (!self.are_slots_at_source(topology)).then_some(AbortReason::SlotsReassigned)
        }
    }
}

/// What the members of a shard hold of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holding {
    /// Its keys: the slot is the shard's.
    Own,
    /// What they had when it lost its owner, as in Redis.
    Unowned,
    /// The copy that is being sent to them.
    Arriving,
    /// What they had before it went to another shard, until that one is safe.
    Kept,
    /// Nothing: what lies there is left over.
    Nothing,
}

impl Topology {
    /// The migrations that are under way, and the last that have ended; ascending by id.
    pub fn migrations(&self) -> &[Migration] {
        &self.migrations
    }

    /// A migration by its id, if it is remembered.
    pub fn migration(&self, id: MigrationId) -> Option<&Migration> {
        let place = self.migrations.binary_search_by_key(&id, |migration| migration.id).ok()?;
        self.migrations.get(place)
    }

    /// The migrations that a fault has ended and that are to begin again, the newest first: no later one has any of their slots.
    pub fn interrupted(&self) -> impl Iterator<Item = &Migration> {
        let has_failed =
            |one: &Migration| matches!(one.state, MigrationState::Aborted(reason) if reason.is_fault());
        let oldest = self.migrations.iter().position(has_failed);
        let mut named_later = vec![false; oldest.map_or(0, |_| usize::from(SLOT_COUNT))];
        self.migrations[oldest.unwrap_or(self.migrations.len())..].iter().rev().filter(move |one| {
            let is_due = has_failed(one)
                && one.slots.iter().flat_map(|range| range.slots()).all(|slot| !named_later[slot.index()]);
            for range in &one.slots {
                named_later[range.first().index()..=range.last().index()].fill(true);
            }
            is_due
        })
    }

    /// The migrations that are syncing, and those that are to begin again: what can be cancelled.
    pub fn pending(&self) -> impl Iterator<Item = &Migration> {
        self.migrations.iter().filter(|one| one.is_syncing()).chain(self.interrupted())
    }

    /// Whether a shard that the slot has left, or did not come to, still has its copy. Only a migration may bring the slot there then: it replaces
    /// the copy, in which are keys that were deleted since.
    pub fn is_kept(&self, slot: Slot, shard: ShardId) -> bool {
        self.migrations.iter().any(|one| one.keeper() == Some(shard) && one.has(slot))
    }

    /// The same, or it was told to drop a copy and may have been too busy so far.
    pub fn may_have_copy(&self, slot: Slot, shard: ShardId) -> bool {
        let has_left_one = |one: &&Migration| match one.state {
            MigrationState::Committed | MigrationState::Done => one.from == shard,
            MigrationState::Aborted(_) => one.to == shard,
            MigrationState::Syncing => false,
        };
        self.migrations.iter().filter(has_left_one).any(|one| one.has(slot))
    }

    /// What the members of a shard hold of each slot, or have left over, by the slot's number.
    pub fn holdings(&self, shard: ShardId) -> Vec<Holding> {
        let place = self.place(shard);
        let own = place.unwrap_or(NOBODY);
        let holding = |&owner| match owner {
            NOBODY => Holding::Unowned,
            owner if owner == own => Holding::Own,
            _ => Holding::Nothing,
        };
        let mut holdings: Vec<Holding> = self.slots.owners().iter().map(holding).collect();
        for migration in &self.migrations {
            let (instead_of, holding) = match migration.state {
                MigrationState::Syncing if migration.to == shard => (Holding::Nothing, Holding::Arriving),
                MigrationState::Committed if migration.from == shard => (Holding::Nothing, Holding::Kept),
                MigrationState::Aborted(_) if migration.keeper() == Some(shard) => {
                    (Holding::Unowned, Holding::Nothing)
                }
                MigrationState::Syncing
                | MigrationState::Committed
                | MigrationState::Done
                | MigrationState::Aborted(_) => continue,
            };
            for slot in migration.slots.iter().flat_map(|range| range.slots()) {
                // It may have come back since.
                if holdings[slot.index()] == instead_of {
                    holdings[slot.index()] = holding;
                }
            }
        }
        holdings
    }

    /// The slots that may have another owner than in that earlier topology, or that somebody else holds in part; none if all may,
    /// or who serves a shard has changed. So whoever followed a change needs not look at every slot at the next one.
    pub fn slots_changed_since(&self, before: &Self) -> Option<Vec<Slot>> {
        let served = |topology: &Self| {
            let shards = topology.shards.iter();
            shards.map(|one| (one.id, one.epoch, one.primary, one.state, one.replicas.clone())).collect()
        };
        let (now, then): (Vec<_>, Vec<_>) = (served(self), served(before));
        if self.group != before.group || now != then {
            return None;
        }
        let mut changed = self.slots.differences(&before.slots);
        // Both lists ascend, and nearly all of a long one is the same.
        let mut earlier = before.migrations.iter().peekable();
        let mut differing = Vec::new();
        for one in &self.migrations {
            differing.extend(std::iter::from_fn(|| earlier.next_if(|was| was.id < one.id)));
            if earlier.next_if(|was| was.id == one.id).is_none_or(|was| was.state != one.state) {
                differing.push(one);
            }
        }
        let ranges = differing.into_iter().chain(earlier).flat_map(|one| &one.slots);
        changed.extend(ranges.flat_map(|range| range.slots()));
        Some(changed)
    }

    /// The first rule of migrations that does not hold, in words.
    pub(super) fn broken_migration(&self) -> Option<&'static str> {
        let syncing = || self.migrations.iter().filter(|migration| migration.is_syncing());
        let mut moving = vec![false; usize::from(SLOT_COUNT)];
        let mut slots = syncing().flat_map(|one| &one.slots).flat_map(|range| range.slots());
        let once = slots.all(|slot| !std::mem::replace(&mut moving[slot.index()], true));
        let ended = self.migrations.iter().filter(|migration| migration.has_ended()).count();
        [
            (self.migrations.is_sorted_by(|a, b| a.id < b.id), "migration ids are unique and ascend"),
            (syncing().all(|one| one.from != one.to), "a migration goes to another shard"),
            (
                self.migrations.iter().all(|one| !one.slots.is_empty() && is_merged(&one.slots)),
                "a migration's slots ascend and are merged",
            ),
            (syncing().all(|one| one.obstacle(self).is_none()), "slots that move are their source's"),
            (once, "a slot is in one migration"),
            (ended <= MAX_ENDED, "migrations that have ended are bounded"),
            (self.migrations.len() - ended <= MAX_MIGRATIONS, "migrations are bounded"),
        ]
        .into_iter()
        .find_map(|(holds, rule)| (!holds).then_some(rule))
    }
}

fn is_merged(ranges: &[SlotRange]) -> bool {
    ranges.is_sorted_by(|a, b| a.last().number() + 1 < b.first().number())
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::ids::LogIndex;
    use proptest::prelude::*;

    use super::super::arbitrary::{any_step, any_topology};
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn what_is_not_named_as_changed_is_as_it_was(before in any_topology(), step in any_step()) {
            let index = LogIndex(before.applied().0 + 1);
            let (after, _) = before.apply_proposal(index, &step.proposal(&before));
            let Some(changed) = after.slots_changed_since(&before) else { return Ok(()) };
            for shard in after.shards() {
                let (now, then) = (after.holdings(shard.id), before.holdings(shard.id));
                let silent = Slot::all().find(|slot| now[slot.index()] != then[slot.index()] && !changed.contains(slot));
                prop_assert_eq!(silent, None);
            }
        }
    }
}
