//! Finds stalls by counting: in debug builds, a step of background work panics if it visits too many entries.
//!
//! Tables, time wheels and the queue of garbage count what they visit. A step whose work grows with the data therefore fails in
//! a test with a few thousand keys under one hash tag, long before it would delay a request. Release builds count nothing.

use std::cell::Cell;

/// The most entries that one step may visit: a few table segments, or about two milliseconds of cache misses.
pub(crate) const STEP_MAX: usize = 16_384;

thread_local!(static VISITED: Cell<usize> = const { Cell::new(0) });

/// Counts keys, elements or hints that this thread has visited.
#[inline]
pub(crate) fn visit(entries: usize) {
    if cfg!(debug_assertions) {
        VISITED.set(VISITED.get().wrapping_add(entries));
    }
}

#[inline]
fn visited() -> usize {
    if cfg!(debug_assertions) { VISITED.get() } else { 0 }
}

/// Exempts work from the bound of the running step.
pub(crate) fn uncounted(work: impl FnOnce()) {
    let before = visited();
    work();
    VISITED.set(before);
}

/// Work under one lock or between two yields. It ends when it is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct Step {
    name: &'static str,
    start: usize,
    bound: usize,
}

impl Step {
    #[inline]
    pub(crate) fn begin(name: &'static str) -> Self {
        Self::with_budget(name, 0)
    }

    /// For work whose caller chooses its size. It may exceed that many entries by [`STEP_MAX`].
    #[inline]
    pub(crate) fn with_budget(name: &'static str, entries: usize) -> Self {
        Self { name, start: visited(), bound: entries.saturating_add(STEP_MAX) }
    }
}

impl Drop for Step {
    #[inline]
    fn drop(&mut self) {
        let entries = visited().wrapping_sub(self.start);
        debug_assert!(
            entries <= self.bound || std::thread::panicking(),
            "one step of {} visited {entries} entries, and may visit {}",
            self.name,
            self.bound
        );
    }
}

#[cfg(test)]
#[cfg(debug_assertions)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "one step of the second task visited 16385 entries")]
    fn a_step_beyond_the_bound_panics() {
        for (name, entries) in [("the first task", STEP_MAX), ("the second task", STEP_MAX + 1)] {
            let _step = Step::begin(name);
            visit(entries);
        }
    }
}
