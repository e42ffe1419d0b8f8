//! When former owners may drop what they kept of slots that have come to a shard: once it has been safe for long enough (step M8).
//!
//! That takes an entry in the group's log, which is work for all nodes at the same moment. So while slots keep coming, those whose time is
//! over are gathered.

use std::collections::BTreeMap;

use super::Limits;
use crate::mutation::Mutation;
use crate::replication::timing::Time;
use crate::topology::MigrationId;

/// For how many milliseconds at most one waits for others.
const GATHER_MS: u64 = 9_000;

/// See the module.
#[derive(Debug, Default, Clone)]
pub struct Keeping {
    safe_since: BTreeMap<MigrationId, Time>,
}

impl Keeping {
    /// Which of the `committed` migrations into this shard are to be finished now; `safe`: as many members are in sync as there should
    /// be. If nothing comes of it, their time begins anew.
    pub fn over(
        &mut self,
        now: Time,
        committed: impl Iterator<Item = MigrationId>,
        safe: bool,
        limits: &Limits,
    ) -> Vec<MigrationId> {
        if limits.rules.broken(Mutation::EarlyDrop) {
            return committed.collect();
        }
        let since = |id| (id, self.safe_since.get(&id).copied().unwrap_or(now));
        self.safe_since = committed.filter(|_| safe).map(since).collect();
        let has_kept = |more, since: &Time| now.since(*since) >= limits.keep_ms + more;
        let is_due = self.safe_since.values().all(|since| has_kept(0, since))
            || self.safe_since.values().any(|since| has_kept(GATHER_MS, since));
        let over = self.safe_since.iter().filter(|(_, since)| is_due && has_kept(0, since));
        let over: Vec<_> = over.map(|(id, _)| *id).collect();
        self.safe_since.retain(|id, _| !over.contains(id));
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn over(keeping: &mut Keeping, seconds: u64, committed: &[u64], safe: bool) -> Vec<u64> {
        let committed = committed.iter().copied().map(MigrationId);
        keeping
            .over(Time(seconds * 1_000), committed, safe, &Limits::default())
            .iter()
            .map(|id| id.0)
            .collect()
    }

    #[test]
    fn the_old_copy_is_kept_until_the_new_one_has_been_safe_for_a_while() {
        let keeping = &mut Keeping::default();
        for (second, safe) in [(0, true), (9, false), (10, true), (19, true)] {
            assert!(over(keeping, second, &[1], safe).is_empty(), "after {second} s");
        }
        assert_eq!(over(keeping, 20, &[1], true), [1]);
        assert!(over(keeping, 21, &[1], true).is_empty());
        assert_eq!(over(keeping, 31, &[1], true), [1], "nothing came of it");
    }

    #[test]
    fn while_slots_keep_coming_several_are_dropped_together() {
        let (keeping, mut committed, mut finished) = (&mut Keeping::default(), Vec::new(), Vec::new());
        for second in 0..30 {
            committed.extend((second < 12).then_some(second));
            let over = over(keeping, second, &committed, true);
            committed.retain(|id| !over.contains(id));
            finished.extend((!over.is_empty()).then_some((second, over)));
        }
        assert_eq!(finished, [(19, Vec::from_iter(0..10)), (21, vec![10, 11])]);
    }
}
