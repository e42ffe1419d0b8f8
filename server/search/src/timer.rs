//! When a step ends, and why.

use std::cell::Cell;
use std::time::Duration;

use crate::error::Error;

/// The clock is read once for so many units of work. A unit takes a few nanoseconds.
const WORK_PER_READING: usize = 1 << 16;

/// Why a step has ended before the work is done. Unless it has failed, another step continues it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Halt {
    /// Its time slice is over.
    Yield,
    /// A script has reserved a slot that it must read.
    Reserved,
    /// The index must grow, and the memory limit is exceeded.
    Full,
    /// The index was dropped or the served slots have changed, so the request begins again.
    Outdated,
    /// The request ends with this error.
    Failed(Error),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The limits of one step. All times count from the start of the request.
pub struct Timer<'a> {
    elapsed: &'a dyn Fn() -> Duration,
    slice_end: Duration,
    timeout: Duration,
    work: Cell<usize>,
    next_reading: Cell<usize>,
    has_timed_out: Cell<bool>,
    reserve: Option<&'a dyn Fn(usize) -> bool>,
}

impl<'a> Timer<'a> {
    /// A step that yields after `slice`.
    pub fn new(elapsed: &'a dyn Fn() -> Duration, slice: Duration, timeout: Duration) -> Self {
        let slice_end = elapsed().saturating_add(slice);
        Self {
            elapsed,
            slice_end,
            timeout,
            work: Cell::new(0),
            next_reading: Cell::new(WORK_PER_READING),
            has_timed_out: Cell::new(false),
            reserve: None,
        }
    }

    /// Has `reserve` asked before a result grows, for the request's whole need.
    #[must_use]
    pub fn reserving(self, reserve: &'a dyn Fn(usize) -> bool) -> Self {
        Self { reserve: Some(reserve), ..self }
    }

    #[inline]
    pub(crate) fn reserve(&self, bytes: usize) -> bool {
        self.reserve.is_none_or(|reserve| reserve(bytes))
    }

    /// The work of this step so far.
    #[inline]
    pub(crate) fn spent(&self) -> usize {
        self.work.get()
    }

    pub(crate) fn elapsed(&self) -> Duration {
        (self.elapsed)()
    }

    /// Follows a piece of work, so that every step makes progress.
    pub fn check(&self) -> Result<(), Halt> {
        let elapsed = self.elapsed();
        if elapsed >= self.timeout {
            Err(Error::Timeout.into())
        } else if elapsed >= self.slice_end {
            Err(Halt::Yield)
        } else {
            Ok(())
        }
    }

    /// For loops that hold a lock and cannot yield. After `false` they may return anything, because [`Self::check_spent`] fails.
    #[inline]
    pub(crate) fn spend(&self, work: usize) -> bool {
        self.work.set(self.work.get().saturating_add(work));
        if self.work.get() >= self.next_reading.get() {
            self.next_reading.set(self.work.get().saturating_add(WORK_PER_READING));
            self.has_timed_out.set(self.elapsed() >= self.timeout);
        }
        !self.has_timed_out.get()
    }

    pub(crate) fn check_spent(&self) -> Result<(), Error> {
        if self.has_timed_out.get() { Err(Error::Timeout) } else { Ok(()) }
    }
}
