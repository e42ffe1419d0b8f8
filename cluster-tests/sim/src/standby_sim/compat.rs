//! The released options and results, which cannot grow.

use std::ops::AddAssign;

use super::{internal, world};
use crate::sim::seeds::Runs;

/// Runs seeds.
pub const RUNS: Runs<Options, Report> = Runs {
    test: internal::RUNS.test,
    run: |seed, options| world::run(seed, options.current()).map(Report::of),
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
    /// A shard that restarts empty keeps its checkpoints.
    KeepsCheckpoints,
    /// A source's time covers only what it has sent.
    EarlyMark,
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
}

impl AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.writes += other.writes;
        self.migrations += other.migrations;
        self.switchovers += other.switchovers;
        self.promotions += other.promotions;
        self.recopies += other.recopies;
        self.replacements += other.replacements;
    }
}

impl Options {
    fn current(self) -> internal::Options {
        let scenario = match self.scenario {
            Scenario::Everything => internal::Scenario::Everything,
            Scenario::Resumption => internal::Scenario::Resumption,
            Scenario::Switchovers => internal::Scenario::Switchovers,
        };
        let mistake = self.mistake.map(|mistake| match mistake {
            Mistake::SendsUncommitted => internal::Mistake::SendsUncommitted,
            Mistake::NoRemovalNote => internal::Mistake::NoRemovalNote,
            Mistake::IgnoresDemotion => internal::Mistake::IgnoresDemotion,
            Mistake::SeparateNote => internal::Mistake::SeparateNote,
            Mistake::KeepsCheckpoints => internal::Mistake::KeepsCheckpoints,
            Mistake::EarlyMark => internal::Mistake::EarlyMark,
        });
        internal::Options { scenario, mistake, trace: self.trace }
    }
}

impl Report {
    fn of(current: internal::Report) -> Self {
        let internal::Report { writes, migrations, switchovers, promotions, recopies, replacements, .. } =
            current;
        Self { writes, migrations, switchovers, promotions, recopies, replacements }
    }
}
