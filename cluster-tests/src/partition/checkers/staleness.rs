//! Finds cache hits that return a counter's old value too long after a newer one was acknowledged, and increments that the
//! Rust client lost or repeated.

use std::collections::HashMap;

use crate::partition::cached::{Access, Party};
use crate::partition::history::{Fault, Micros};

/// What the hits of one kind of cache show.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Findings<'a> {
    /// How many hits there were.
    pub hits: usize,
    /// How many of them came late enough to show what the last fault left behind.
    pub after_faults: usize,
    /// Those that were stale for too long, and for how long.
    pub stale: Vec<(&'a Access, Micros)>,
}

/// Checks the hits of one party, which may lag by `limit`. The time from the start of one of the `excuses` until the cluster
/// was whole again restarts that allowance.
pub fn check<'a>(accesses: &'a [Access], party: Party, limit: Micros, excuses: &[Fault]) -> Findings<'a> {
    let mut sums: HashMap<&str, Vec<(u64, Micros)>> = HashMap::new();
    for write in accesses.iter().filter(|access| matches!(access.by, Party::Writer | Party::Source)) {
        sums.entry(&write.counter).or_default().extend(write.value.map(|sum| (sum, write.at)));
    }
    let due = |since: Micros| {
        let extend = |due: Micros, fault: &Fault| {
            let healed = fault.healthy.unwrap_or(Micros::MAX).saturating_add(limit);
            if fault.from <= due { due.max(healed) } else { due }
        };
        excuses.iter().fold(since + limit, extend)
    };
    let settled = excuses.last().map_or(0, |last| due(last.from));
    let mut findings = Findings::default();
    for hit in accesses.iter().filter(|access| access.by == party) {
        findings.hits += 1;
        findings.after_faults += usize::from(hit.at > settled);
        let mut sums = sums.get(hit.counter.as_str()).into_iter().flatten();
        if let Some(&(_, outdated)) = sums.find(|(sum, _)| Some(*sum) > hit.value)
            && hit.at > due(outdated)
        {
            findings.stale.push((hit, hit.at - outdated));
        }
    }
    findings
}

/// The acknowledged increments whose sum is impossible after the earlier ones, and how many were acknowledged. An increment
/// with an unknown outcome may take effect at any later time, once.
pub fn miscounted(accesses: &[Access]) -> (Vec<&Access>, usize) {
    let mut counters: HashMap<&str, (u64, u64)> = HashMap::new();
    let (mut wrong, mut acknowledged) = (Vec::new(), 0);
    for write in accesses.iter().filter(|access| access.by == Party::Writer) {
        let (last, attempts) = counters.entry(&write.counter).or_default();
        *attempts += 1;
        if let Some(sum) = write.value {
            acknowledged += 1;
            if sum <= *last || sum > *attempts {
                wrong.push(write);
            }
            *last = sum;
        }
    }
    (wrong, acknowledged)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(by: Party, value: Option<u64>, at: Micros) -> Access {
        Access { counter: "n".into(), by, value, at }
    }

    /// Whether a hit is stale, when 1 was acknowledged at 100, 2 at 200, and a hit may lag by 50.
    fn is_stale(value: u64, at: Micros, excuses: &[Fault]) -> bool {
        let write = |sum, at| access(Party::Writer, Some(sum), at);
        let history = [write(1, 100), write(2, 200), access(Party::Tracker, Some(value), at)];
        !check(&history, Party::Tracker, 50, excuses).stale.is_empty()
    }

    #[test]
    fn a_hit_may_lag_by_the_limit_and_no_more() {
        assert_eq!([(0, 150), (1, 250), (2, 9000)].map(|(value, at)| is_stale(value, at, &[])), [false; 3]);
        assert_eq!([(0, 151), (1, 251)].map(|(value, at)| is_stale(value, at, &[])), [true; 2]);
    }

    #[test]
    fn a_fault_excuses_only_what_it_overlaps_and_only_until_it_has_healed() {
        let fault = |from, healthy| Fault { from, healthy: Some(healthy), ..Fault::default() };
        assert_eq!([550, 551].map(|at| is_stale(1, at, &[fault(240, 500)])), [false, true]);
        assert!(is_stale(1, 400, &[fault(251, 500)]), "it was stale before the fault");
        assert!(is_stale(1, 251, &[fault(10, 150)]), "the fault was over");
    }

    #[test]
    fn lost_and_repeated_increments_are_found() {
        let wrong = |sums: &[Option<u64>]| {
            let history: Vec<_> = sums.iter().map(|&sum| access(Party::Writer, sum, 0)).collect();
            miscounted(&history).0.len()
        };
        assert_eq!(wrong(&[Some(1), None, Some(2), Some(4)]), 0);
        assert_eq!([wrong(&[Some(1), Some(1)]), wrong(&[Some(1), None, Some(4)])], [1, 1]);
    }
}
