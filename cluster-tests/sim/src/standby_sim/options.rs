//! The options and results of the simulation.

use std::ops::AddAssign;

use super::world;
use crate::sim::seeds::Runs;

/// Runs seeds.
pub const RUNS: Runs<Options, Report> = Runs {
    test: "protocols standby::",
    run: world::run,
    traced: |options| Options { trace: true, ..options },
};

/// What may happen besides writes and delays.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Every fault and command, with a short backlog.
    #[default]
    Everything,
    /// Failovers, cut links and migrations. No slot may be copied twice.
    Resumption,
    /// Switchovers and their aborts. No slot may be copied twice.
    Switchovers,
    /// Every fault, and sources that often return from old snapshots or disk images.
    Rollbacks,
    /// Every fault but a source's loss of data, so no slot may need an operator. Writes also delete, and a standby's
    /// memory is short.
    FullStandby,
}

impl Scenario {
    pub(super) fn allows_recopies(self) -> bool {
        !matches!(self, Self::Resumption | Self::Switchovers)
    }
}

/// A mistake in a driver, which the checks must notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mistake {
    /// A source reads its log beyond the commit offset.
    SendsUncommitted,
    /// A shard drops a migrated slot without a note.
    NoRemovalNote,
    /// A switchover waits for complete slots, but not for the demotion.
    IgnoresDemotion,
    /// A batch's records and note are logged separately.
    SeparateNote,
    /// A shard that restarts empty keeps its checkpoints and its history.
    KeepsCheckpoints,
    /// A source's time covers only what it has sent.
    EarlyMark,
    /// A standby empties a slot when its replacement begins.
    NoStaging,
    /// A full standby takes no deletions.
    PausesDeletions,
    /// A shard stores no ancestry.
    NoAncestry,
    /// All primaries have the same run ID.
    SameRunId,
}

/// The parameters of a run.
#[derive(Debug, Default, Clone, Copy)]
pub struct Options {
    /// What may happen.
    pub scenario: Scenario,
    /// What the drivers do wrong.
    pub mistake: Option<Mistake>,
    /// Whether to record events.
    pub trace: bool,
}

/// What happened in a run.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Report {
    /// Acknowledged writes.
    pub writes: usize,
    /// Committed migrations.
    pub migrations: usize,
    /// Finished switchovers.
    pub switchovers: usize,
    /// Forced promotions.
    pub promotions: usize,
    /// Complete slots that were copied again.
    pub recopies: usize,
    /// How often an operator replaced copies that had survived their source.
    pub replacements: usize,
    /// Slots that did not fit in a standby's memory.
    pub pauses: usize,
    /// Copies that were discarded because their replacement did not fit beside them.
    pub discards: usize,
}

impl AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.writes += other.writes;
        self.migrations += other.migrations;
        self.switchovers += other.switchovers;
        self.promotions += other.promotions;
        self.recopies += other.recopies;
        self.replacements += other.replacements;
        self.pauses += other.pauses;
        self.discards += other.discards;
    }
}
