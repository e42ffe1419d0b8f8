//! The words of the transcripts about slots that move with their keys, and about who should have how many.
//!
//! A migration is called by the number that the log gave it; without one the last is meant.

use nuthatch_cluster::rebalance::{self, Scope, Unit};
use nuthatch_cluster::topology::{
    AbortReason, Migration, MigrationId, MigrationState, Topology, TopologyChange,
};

use super::{Said, id, ranges};

/// Whether these words are a change of migrations or weights.
pub(super) fn is_change(words: &[&str]) -> bool {
    matches!(words, ["migrate" | "commit" | "abort" | "finish" | "weigh", ..])
}

/// The change that these words are, going by that topology.
pub(super) fn change(topology: &Topology, words: &[&str]) -> Said<TopologyChange> {
    Ok(match words {
        // `migrate 0-63 from n1 to n2`
        ["migrate", slots @ .., "from", from, "to", to] => {
            TopologyChange::StartMigration { slots: ranges(slots)?, from: id(from)?, to: id(to)? }
        }
        // `commit`, `commit 7`: as the target's primary would propose it.
        ["commit", which @ ..] => {
            let &Migration { id, from_epoch, to_epoch, .. } = migration(topology, which)?;
            TopologyChange::CommitMigration { id, from_epoch, to_epoch }
        }
        ["abort", which @ ..] => {
            let id = migration(topology, which)?.id;
            TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled }
        }
        ["finish", which @ ..] => TopologyChange::FinishMigration { id: migration(topology, which)?.id },
        // `weigh n1 50`
        ["weigh", node, weight] => {
            let weight = weight.parse().map_err(|_| "not a weight")?;
            TopologyChange::SetWeight { node: id(node)?, weight }
        }
        _ => return Err(format!("no such command: {}", words.join(" "))),
    })
}

fn migration<'a>(topology: &'a Topology, which: &[&str]) -> Said<&'a Migration> {
    let found = match which {
        [] => topology.migrations().last(),
        [number, ..] => topology.migration(MigrationId(number.parse().map_err(|_| "not a number")?)),
    };
    found.ok_or("there is no such migration".to_owned())
}

/// The migrations, one a line.
pub(super) fn migrations(topology: &Topology) -> String {
    let line = |migration: &Migration| {
        let state = match migration.state {
            MigrationState::Syncing => "syncing".to_owned(),
            MigrationState::Committed => "committed".to_owned(),
            MigrationState::Done => "done".to_owned(),
            MigrationState::Aborted(reason) => format!("aborted: {reason}"),
        };
        let unit = Unit { slots: migration.slots.clone(), from: migration.from, to: migration.to };
        format!("{}: {}, {state}", migration.id.0, named(&unit))
    };
    topology.migrations().iter().map(line).collect::<Vec<_>>().join("\n")
}

/// All that should move, and what of it begins now.
pub(super) fn plan(topology: &Topology) -> String {
    let scope = Scope::agreed(topology);
    let goal = rebalance::goal(topology, scope);
    let step = rebalance::next(topology, scope, 0, |_| 0);
    let lines = goal.iter().map(|unit| format!("in all {} slots {}", unit.len(), named(unit)));
    lines.chain(step.begin.iter().map(|unit| format!("now {}", named(unit)))).collect::<Vec<_>>().join("\n")
}

fn named(unit: &Unit) -> String {
    let slots: Vec<_> = unit.slots.iter().map(ToString::to_string).collect();
    format!("{} from n{} to n{}", slots.join(" "), unit.from.0[0] & 0xf, unit.to.0[0] & 0xf)
}
