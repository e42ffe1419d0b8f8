//! Reads that no order of the operations explains, for keys whose every write has a value of its own.
//!
//! All operations on one value, its write and the reads that returned it, form a *cluster*: in a correct order they stand
//! together, because a value that was overwritten never comes back. A value has certainly taken effect when the first of its
//! operations has ended (`settled`). It certainly held at some time after each of its operations began. So a read of `v` is
//! *stale* if another value had settled before it began, and one of that value's operations had begun after `v` settled: then
//! the other value came after `v`, and before the read.
//!
//! This is the test with zones of Gibbons and Korach ("Testing shared memories", 1997), done in the order of time so that it
//! names the reads and their age instead of only saying no: a history has no such read, and no impossible one, exactly if
//! it is linearizable. It takes O(n log n), for the sorting.
//!
//! The simulation of a shard and the fault scenarios share this checker. Its tests are in `partition/checkers/register.rs`.

use std::collections::HashMap;

/// A read that was answered, or a write that was not refused.
#[derive(Debug, Clone, Copy)]
pub struct Access {
    pub is_read: bool,
    /// `None` is what the register holds before its first write.
    pub value: Option<u64>,
    pub from: u64,
    /// `u64::MAX` for a write with an unknown outcome: only a read can show that it took effect.
    pub to: u64,
}

/// Why a read is not linearizable.
#[derive(Debug, Clone, Copy)]
pub enum Anomaly {
    /// No write of its value had begun when it ended.
    Impossible,
    /// Another value had certainly been the newer one for this long.
    Stale(u64),
}

/// What is known of a value; none is what a key holds before its first write.
#[derive(Debug, Clone, Copy)]
struct Value {
    /// When its write began.
    begun: u64,
    settled: u64,
    /// When the latest of its operations began, as far as time has come.
    latest: u64,
}

const INITIAL: Value = Value { begun: 0, settled: 0, latest: 0 };

/// Checks the history of one register, and returns the index of each read that is not linearizable.
pub fn check(history: &[Access]) -> Vec<(usize, Anomaly)> {
    let mut operations: Vec<_> = history.iter().enumerate().collect();
    operations.sort_by_key(|(_, operation)| operation.from);
    let mut values = HashMap::from([(None, INITIAL)]);
    for (_, write) in operations.iter().filter(|(_, operation)| !operation.is_read) {
        values.insert(write.value, Value { begun: write.from, settled: write.to, latest: write.from });
    }
    let mut anomalies = Vec::new();
    let mut possible = Vec::new();
    for (index, operation) in operations {
        if let Some(value) = values.get_mut(&operation.value).filter(|value| value.begun <= operation.to) {
            value.settled = value.settled.min(operation.to);
            possible.push((index, operation));
        } else if operation.is_read {
            anomalies.push((index, Anomaly::Impossible));
        }
    }
    anomalies.extend(find_stale(&possible, &mut values));
    anomalies
}

/// A settled value of which an operation had begun by then: whatever settled before that is older.
struct Step {
    time: u64,
    latest: u64,
    value: Option<u64>,
}

/// Goes through the operations in the order in which they began, and lets values settle in between.
fn find_stale(
    operations: &[(usize, &Access)],
    values: &mut HashMap<Option<u64>, Value>,
) -> Vec<(usize, Anomaly)> {
    let mut settling: Vec<_> = values.iter().map(|(value, known)| (known.settled, *value)).collect();
    settling.sort_unstable();
    let mut settling = settling.into_iter().peekable();
    let mut steps: Vec<Step> = Vec::new();
    // The two newest values by `latest`, for the newest may be the one that is read.
    let mut newest: [(u64, Option<Option<u64>>); 2] = [(0, None); 2];
    let mut advance = |time, latest, value, newest: &mut [(u64, Option<Option<u64>>); 2]| {
        steps.push(Step { time, latest, value });
        if newest[0].1 == Some(value) {
            newest[0].0 = newest[0].0.max(latest);
        } else if newest[0].1.is_none() || latest >= newest[0].0 {
            *newest = [(latest, Some(value)), newest[0]];
        } else if newest[1].1 == Some(value) || newest[1].1.is_none() || latest >= newest[1].0 {
            newest[1] = (latest.max(newest[1].0), Some(value));
        }
    };
    let mut found = Vec::new();
    for &(index, operation) in operations {
        while let Some((time, value)) = settling.next_if(|(settled, _)| *settled < operation.from) {
            advance(time, values[&value].latest, value, &mut newest);
        }
        let Some(known) = values.get_mut(&operation.value) else { continue };
        let other = newest.iter().find(|(_, value)| value.is_some_and(|value| value != operation.value));
        if operation.is_read && other.is_some_and(|(latest, _)| *latest > known.settled) {
            // It shows that this value came back, not that the other one is older.
            found.push((index, operation, known.settled));
            continue;
        }
        known.latest = known.latest.max(operation.from);
        if known.settled < operation.from {
            advance(operation.from, operation.from, operation.value, &mut newest);
        }
    }
    let mut stale = Vec::new();
    for (index, read, settled) in found {
        // The first moment at which another value was certainly newer.
        let first = steps.partition_point(|step| step.time <= settled);
        let newer = |step: &&Step| step.value != read.value && step.latest > settled;
        let since = steps[first..].iter().find(newer).map_or(read.from, |step| step.time);
        stale.push((index, Anomaly::Stale(read.from.saturating_sub(since))));
    }
    stale
}
