//! The event queue and the trace that the simulations share. Times are virtual milliseconds.

use std::collections::{BTreeMap, VecDeque};

use crate::sim::Violation;

/// Future events. Events with the same time keep the order in which they were scheduled, so a seed determines the run.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    events: BTreeMap<(u64, u64), E>,
    scheduled: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self { events: BTreeMap::new(), scheduled: 0 }
    }
}

impl<E> Queue<E> {
    pub(crate) fn schedule(&mut self, at: u64, event: E) {
        self.scheduled += 1;
        self.events.insert((at, self.scheduled), event);
    }

    /// Removes the earliest event, and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(u64, E)> {
        self.pop_due(u64::MAX)
    }

    /// Like [`pop`](Self::pop), for a simulation that advances its clock in fixed steps.
    pub(crate) fn pop_due(&mut self, now: u64) -> Option<(u64, E)> {
        let first = self.events.first_entry()?;
        let (at, _) = *first.key();
        (at <= now).then(|| (at, first.remove()))
    }

    pub(crate) fn cancel(&mut self, is_cancelled: impl Fn(&E) -> bool) {
        self.events.retain(|_, event| !is_cancelled(event));
    }
}

/// The last events of a run, as text.
#[derive(Debug)]
pub(crate) struct Trace {
    lines: VecDeque<String>,
    max_lines: usize,
    is_enabled: bool,
}

impl Trace {
    pub(crate) fn new(is_enabled: bool, max_lines: usize) -> Self {
        Self { lines: VecDeque::new(), max_lines, is_enabled }
    }

    pub(crate) fn record(&mut self, now: u64, line: impl FnOnce() -> String) {
        if self.is_enabled {
            if self.lines.len() >= self.max_lines {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{now:>6} {}", line()));
        }
    }

    pub(crate) fn violation(&self, seed: u64, test: &'static str, at_ms: u64, what: String) -> Violation {
        Violation { seed, test, at_ms, what, trace: self.lines.clone().into() }
    }
}
