//! Reads that no order of the operations explains. `nuthatch_sim::register` checks the history of each key.

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_sim::register::{self, Access, Anomaly};

use crate::partition::history::{Action, Effect, Micros, Operation};
use crate::partition::keys::Key;

/// Who reads all keys at the end.
const LAST_LOOK: u32 = 0;

/// A read that missed something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale {
    /// The read.
    pub read: Operation,
    /// For how long another value had certainly been the newer one.
    pub age: Micros,
}

/// What was found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// How many reads were judged.
    pub reads: usize,
    /// Those that missed a newer value.
    pub stale: Vec<Stale>,
    /// Those of a value that nobody wrote, whose write was refused, or had not begun.
    pub impossible: Vec<Operation>,
}

impl Findings {
    /// The registers in which an acknowledged value was missing at the end: the last look, which is client 0's, missed it too.
    pub fn forgetful(&self) -> BTreeSet<Key> {
        self.stale.iter().filter(|stale| stale.read.client == LAST_LOOK).map(|stale| stale.read.key).collect()
    }

    /// Reads that missed a value which was there: what is lost is counted once, and not again by each read of it.
    pub fn of_what_lasted(&self) -> Vec<Stale> {
        let forgetful = self.forgetful();
        self.stale.iter().filter(|stale| !forgetful.contains(&stale.read.key)).copied().collect()
    }
}

/// How many registers hold something for certain, and how many of them nobody looked at in the end.
pub fn unread(operations: &[Operation]) -> (usize, usize) {
    let mut keys: BTreeMap<Key, (Micros, Micros)> = BTreeMap::new();
    let is_done = |one: &&Operation| !one.key.is_record() && one.answer.effect() == Effect::Happened;
    for one in operations.iter().filter(is_done) {
        let (written, read) = keys.entry(one.key).or_default();
        match one.action {
            Action::Write => *written = one.to.max(*written),
            Action::Read if one.client == LAST_LOOK => *read = one.from.max(*read),
            Action::Read => {}
        }
    }
    keys.retain(|_, (written, _)| *written > 0);
    (keys.values().filter(|(written, read)| read < written).count(), keys.len())
}

/// Judges all keys.
pub fn check(operations: &[Operation]) -> Findings {
    let mut keys: BTreeMap<Key, Vec<&Operation>> = BTreeMap::new();
    let is_relevant = |operation: &&Operation| match operation.action {
        Action::Read => operation.answer.effect() == Effect::Happened,
        Action::Write => operation.answer.effect() != Effect::None,
    };
    let mut findings = Findings::default();
    for operation in operations.iter().filter(is_relevant) {
        keys.entry(operation.key).or_default().push(operation);
        findings.reads += usize::from(operation.action == Action::Read);
    }
    for operations in keys.into_values() {
        let history: Vec<_> = operations.iter().copied().map(access).collect();
        for (index, anomaly) in register::check(&history) {
            let read = *operations[index];
            match anomaly {
                Anomaly::Impossible => findings.impossible.push(read),
                Anomaly::Stale(age) => findings.stale.push(Stale { read, age }),
            }
        }
    }
    findings.reads -= findings.impossible.len();
    findings
}

fn access(operation: &Operation) -> Access {
    let to = if operation.answer.effect() == Effect::Happened { operation.to } else { Micros::MAX };
    Access { is_read: operation.action == Action::Read, value: operation.value, from: operation.from, to }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::partition::checkers::testing::{is_linearizable, read, write, write_unknown};
    use crate::partition::checkers::trial::{correct_registers, falsify_registers};
    use crate::partition::history::Answer;
    use crate::sim::random::Random;

    #[track_caller]
    fn check_ages(operations: &[Operation], ages: &[Micros]) {
        let findings = check(operations);
        assert_eq!(findings.impossible, []);
        assert_eq!(findings.stale.iter().map(|stale| stale.age).collect::<Vec<_>>(), ages);
    }

    #[test]
    fn a_register_must_be_looked_at_when_it_was_written() {
        let look = |from| Operation { client: LAST_LOOK, ..read(Some(2), from, from + 5) };
        let unread =
            |last| unread(&[write(1, 0, 10), look(20), write(2, 30, 40), read(Some(2), 50, 60), last]);
        assert_eq!(unread(look(70)), (0, 1));
        assert_eq!(unread(look(35)), (1, 1), "it may have been earlier");
        assert_eq!(unread(Operation { answer: Answer::Timeout, ..look(70) }), (1, 1));
    }

    #[test]
    fn overlapping_operations_may_take_effect_in_any_order() {
        check_ages(&[write(1, 10, 20), write(2, 15, 25), read(Some(1), 26, 27), read(Some(1), 28, 29)], &[]);
        check_ages(&[write(1, 10, 20), read(None, 11, 12), read(Some(1), 13, 14)], &[]);
        check_ages(&[write_unknown(1, 10, 20), read(None, 30, 31), read(Some(1), 40, 41)], &[]);
    }

    #[test]
    fn a_read_that_misses_a_write_has_an_age() {
        check_ages(&[write(1, 10, 20), write(2, 30, 40), read(Some(1), 50, 51)], &[10]);
        check_ages(&[write(1, 10, 20), read(None, 120, 121)], &[100]);
    }

    #[test]
    fn a_value_does_not_come_back() {
        let writes = [write(1, 10, 20), write(2, 10, 20)];
        let reads = [read(Some(1), 30, 31), read(Some(2), 40, 41), read(Some(1), 50, 51)];
        check_ages(&[&writes[..], &reads].concat(), &[10]);
    }

    #[test]
    fn what_was_lost_is_not_counted_again_by_those_who_miss_it() {
        let of_client = |client, asked: Operation| Operation { client, ..asked };
        let asked =
            [write(1, 10, 20), write(2, 30, 40), read(Some(1), 50, 51)].map(|asked| of_client(7, asked));
        let counted = |last| {
            let findings = check(&[&asked[..], &[of_client(LAST_LOOK, last)]].concat());
            (findings.forgetful().len(), findings.of_what_lasted().len())
        };
        assert_eq!([Some(2), Some(1)].map(|value| counted(read(value, 90, 91))), [(0, 1), (1, 0)]);
    }

    #[test]
    fn what_was_not_written_cannot_be_read() {
        let refused = Operation { answer: Answer::Moved, ..write(1, 10, 20) };
        for operations in [[refused, read(Some(1), 30, 31)], [write(2, 40, 50), read(Some(2), 30, 31)]] {
            assert_eq!(check(&operations).impossible, operations[1..]);
        }
    }

    #[test]
    fn correct_histories_are_clean_and_every_falsified_one_is_found() {
        let mut falsified = 0;
        for seed in 0..1_000 {
            let mut operations = correct_registers(seed, 300);
            let findings = check(&operations);
            assert!(findings.stale.is_empty() && findings.impossible.is_empty(), "seed {seed}: {findings:?}");
            if falsify_registers(&mut operations, &mut Random::new(seed)) {
                falsified += 1;
                assert_ne!(check(&operations).stale, [], "seed {seed}");
            }
        }
        assert!(falsified > 900, "only {falsified}");
    }

    /// A few operations at random times; most of such histories are wrong.
    fn arbitrary(seed: u64) -> Vec<Operation> {
        let mut random = Random::new(seed);
        let (writes, reads) = (random.within(1..4), random.within(1..5));
        let mut time = || {
            let from = random.within(1..30);
            (from, from + random.within(1..12), random.bits())
        };
        let mut operations: Vec<_> = (1..=writes)
            .map(|value| match time() {
                (from, to, luck) if luck % 4 == 0 => write_unknown(value, from, to),
                (from, to, _) => write(value, from, to),
            })
            .collect();
        operations.extend((0..reads).map(|_| {
            let (from, to, luck) = time();
            let value = luck % (writes + 1);
            read((value > 0).then_some(value), from, to)
        }));
        operations
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn it_agrees_with_trying_every_order(seed: u64) {
            let operations = arbitrary(seed);
            let findings = check(&operations);
            let is_clean = findings.stale.is_empty() && findings.impossible.is_empty();
            prop_assert_eq!(is_clean, is_linearizable(&operations), "{:#?}", operations);
        }
    }
}
