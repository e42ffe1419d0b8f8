//! The verdicts on a run with a standby.

use super::verdicts::Verdicts;
use crate::partition::checkers::owners;
use crate::partition::history::{Action, Answer, History, Operation};

impl Verdicts<'_> {
    /// Checks the sides as two owners of one shard.
    pub(super) fn of_sides(&mut self) {
        let History { operations, faults, epochs, .. } = self.history;
        let side_len = operations.iter().map(|one| one.node / 2 + 1).max().unwrap_or(1);
        let writes = operations.iter().filter(|one| one.action == Action::Write);
        let writes =
            Vec::from_iter(writes.map(|one| Operation { node: one.node - one.node % side_len, ..*one }));
        let duals = owners::check(&writes, faults, epochs, 1, false);
        let evidence =
            format!("{} times, in {} switchovers", duals.len(), epochs.last().map_or(0, |last| last.epoch));
        self.promise("the two sides never take writes at a time", duals.is_empty(), evidence);
        self.show("acknowledged by the wrong side", duals.into_iter().map(|dual| dual.write));

        let is_at_standby = |write: &&Operation| {
            epochs.iter().rfind(|epoch| epoch.at < write.from).is_some_and(|epoch| epoch.owner != write.node)
        };
        let refused =
            writes.iter().filter(is_at_standby).filter(|write| write.answer == Answer::Down).count();
        self.promise("the standby was asked to write", refused > 0, format!("{refused} refusals"));

        let reads = Vec::from_iter(operations.iter().filter(|one| one.action == Action::Read));
        let failed = reads.iter().filter(|read| read.answer != Answer::Ok).count();
        let evidence = format!("{failed} of {} reads failed", reads.len());
        self.promise("a side that has caught up serves reads", failed == 0, evidence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::checkers::testing::{read, setting, write};
    use crate::partition::history::{Setting, Sight};
    use crate::partition::judgement::testing::is_kept;
    use crate::partition::keys::Key;
    use crate::partition::target::Mode;

    fn history(operations: &[Operation]) -> History {
        let epochs = vec![
            Sight { at: 0, group: 0, owner: 0, epoch: 0 },
            Sight { at: 25, group: 0, owner: 2, epoch: 1 },
        ];
        let setting = Setting { scenario: "standby-switch".to_owned(), mode: Mode::InSync, ..setting("") };
        History { operations: operations.to_vec(), epochs, ..History::new(setting) }
    }

    #[test]
    fn the_old_side_takes_no_write_after_the_new_one() {
        let at = |node, from| Operation { node, ..write(from, from, from + 1) };
        let ordered = history(&[at(0, 10), at(1, 20), at(3, 30)]);
        assert_eq!(is_kept(&ordered, "the two sides"), Some(true));
        assert_eq!(is_kept(&ordered, "the standby was asked"), Some(false));
        assert_eq!(is_kept(&history(&[at(0, 10), at(3, 20), at(1, 22)]), "the two sides"), Some(false));
    }

    #[test]
    fn the_active_side_cannot_hide_a_record_that_the_standby_lacked() {
        let operations = [write(1, 10, 11), read(None, 20, 21), read(Some(1), 30, 31)];
        let operations = operations.map(|one| Operation { key: Key::record(1, 1), ..one });
        assert_eq!(is_kept(&history(&operations), "no read misses"), Some(false));
    }
}
