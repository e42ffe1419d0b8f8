//! When what has failed is tried again: later and later, by the failures that stand in the topology.
//!
//! Whether there is room for it is not decided here ([`loads`](super::loads)).

use super::{Unit, is_possible};
use crate::topology::{AbortReason, Migration, MigrationId, MigrationState, Topology};

/// How long to wait after a first failure, and at most, in milliseconds.
const PATIENCE_MIN: u64 = 1_000;
const PATIENCE_MAX: u64 = 60_000;

/// What a fault has interrupted and should begin again now, whoever had asked for it. The times are those of [`next`](super::next).
pub fn resumed(topology: &Topology, now: u64, ended: impl Fn(MigrationId) -> u64) -> Vec<Unit> {
    let unit = |one: &Migration| Unit { slots: one.slots.clone(), from: one.from, to: one.to };
    let is_due = |unit: &Unit| {
        is_possible(topology, unit) && patience(topology, unit, &ended).is_none_or(|until| until <= now)
    };
    topology.interrupted().map(unit).filter(is_due).collect()
}

/// Until when to wait because the last migrations between these shards have failed.
pub(super) fn patience(topology: &Topology, unit: &Unit, ended: impl Fn(MigrationId) -> u64) -> Option<u64> {
    let of_pair = |one: &&Migration| (one.from, one.to) == (unit.from, unit.to) && !one.is_syncing();
    let failure = |one: &Migration| match one.state {
        MigrationState::Aborted(reason) => Some((one.id, reason, one.slots.first().copied())),
        MigrationState::Syncing | MigrationState::Committed | MigrationState::Done => None,
    };
    let mut failures = topology.migrations().iter().rev().filter(of_pair).map_while(failure);
    let (last, reason, slots) = failures.next()?;
    // Many that one fault has ended count as one.
    let again = failures.filter(|(.., others)| *others == slots).count();
    let doubled = u32::try_from(again).unwrap_or(u32::MAX).min(6);
    let wait = match reason {
        // Somebody does not want it, or it would fail again.
        AbortReason::Cancelled | AbortReason::TargetFull => PATIENCE_MAX,
        AbortReason::SourceChanged
        | AbortReason::TargetChanged
        | AbortReason::SlotsReassigned
        | AbortReason::LinkLost
        | AbortReason::FellBehind
        | AbortReason::PauseOverrun
        | AbortReason::CopyDiffers
        | AbortReason::Flushed => (PATIENCE_MIN << doubled).min(PATIENCE_MAX),
    };
    Some(ended(last).saturating_add(wait))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{begin, cluster, end, join, weigh};
    use super::super::{Scope, next};
    use super::*;
    use crate::topology::TopologyChange;
    use crate::topology::arbitrary::after;

    #[test]
    fn what_fails_is_tried_again_later_and_later() {
        let mut topology = join(&cluster(1), 2);
        let mut waits = Vec::new();
        for _ in 0..9 {
            let step = next(&topology, Scope::All, u64::MAX, |_| 0);
            topology = begin(&topology, &step.begin[0]);
            let id = topology.migrations().last().expect("it has begun").id;
            topology = end(&topology, id, true);
            let step = next(&topology, Scope::All, 0, |_| 0);
            assert_eq!(step.begin, []);
            waits.push(step.again.expect("it is tried again"));
        }
        assert_eq!(waits, [1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 60_000, 60_000, 60_000]);
    }

    #[test]
    fn what_a_fault_has_ended_begins_again_once_unless_it_is_cancelled() {
        let mut topology = join(&cluster(1), 2);
        let mut units = next(&topology, Scope::All, 0, |_| 0).begin;
        let last = |topology: &Topology| topology.migrations().last().expect("it has begun").id;
        for unit in &units {
            topology = begin(&topology, unit);
            topology = end(&topology, last(&topology), true);
        }
        units.reverse();
        let due = |topology: &Topology, now| resumed(topology, now, |_| 0);
        assert_eq!(due(&topology, PATIENCE_MIN - 1), []);
        assert_eq!(due(&topology, PATIENCE_MIN), units);
        assert_eq!(due(&begin(&topology, &units[0]), u64::MAX), units[1..]);
        assert_eq!(due(&weigh(&weigh(&topology, 2, 0), 2, 100), u64::MAX), [], "the target was drained");
        let cancel = TopologyChange::AbortMigration { id: last(&topology), reason: AbortReason::Cancelled };
        assert_eq!(due(&after(&topology, &cancel).expect("it is known"), u64::MAX), units[1..]);
    }
}
