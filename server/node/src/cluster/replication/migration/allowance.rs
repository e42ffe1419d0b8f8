//! How far slots that come may take a node over its memory limit, without clients paying for it.
//!
//! What records take is known only when they are applied. So while they are, much is allowed; and if they were too much, what they
//! took is allowed until it has been dropped again. Several migrations may be at that at once.

use std::collections::BTreeMap;

use nuthatch_cluster::topology::MigrationId;

/// How many times their bytes records may take while a value grows by them.
const GROWTH: u64 = 4;

/// See the module. All is in bytes.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    applying: BTreeMap<MigrationId, u64>,
    in_vain: u64,
}

impl Allowance {
    pub(super) fn bytes(&self) -> u64 {
        self.in_vain + self.applying.values().sum::<u64>()
    }

    /// Records are about to be applied, of a migration of which so much has come.
    pub(super) fn begin(&mut self, id: MigrationId, taken: u64) {
        self.applying.insert(id, taken * GROWTH);
    }

    /// They are applied: memory has grown by so much meanwhile, and is so far over the limit.
    pub(super) fn end(&mut self, id: MigrationId, grown: u64, excess: u64) {
        self.applying.remove(&id);
        self.in_vain = (self.in_vain + grown).min(excess);
    }

    /// The same for migrations that were decided in the midst of it.
    pub(super) fn end_decided(&mut self, is_decided: impl Fn(&MigrationId) -> bool, excess: u64) {
        let most = self.bytes();
        self.applying.retain(|id, _| !is_decided(id));
        self.in_vain += (most - self.bytes()).min(excess.saturating_sub(self.in_vain));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_migration_does_not_end_what_another_is_allowed() {
        let (mut allowance, [slow, quick]) = (Allowance::default(), [1, 2].map(MigrationId));
        allowance.begin(slow, 100);
        allowance.begin(quick, 10);
        allowance.end(quick, 10, 50);
        assert_eq!(allowance.bytes(), 100 * GROWTH + 10);
        allowance.end(slow, 100, 105);
        assert_eq!(allowance.bytes(), 105);
    }

    #[test]
    fn one_that_is_cancelled_leaves_no_more_than_it_took() {
        let mut allowance = Allowance::default();
        allowance.begin(MigrationId(1), 100);
        allowance.end_decided(|_| true, 30);
        assert_eq!(allowance.bytes(), 30);
    }
}
