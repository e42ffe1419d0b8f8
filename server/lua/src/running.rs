//! The scripts that run now: one at most for each interpreter.
//!
//! Other threads see how long each has been running and whether it has written, and may ask it to end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use nuthatch_proto::ids::Timestamp;
use parking_lot::Mutex;

/// SCRIPT KILL spares a script that has run for fewer milliseconds, unless it is busy.
const KILLABLE_FROM: u64 = 10;

/// What became of the wish that the script end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kill {
    /// It will.
    Done,
    /// There is none.
    NotRunning,
    /// It has written: to end it would leave half of what it does.
    HasWritten,
    /// It is a function and SCRIPT KILL was sent, or the other way round.
    OtherKind,
}

const READING: u8 = 0;
const WRITTEN: u8 = 1;
const KILLED: u8 = 2;

/// What one interpreter is doing. On a cache line of its own, because every script writes it.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Progress {
    /// When its script began, in milliseconds since the epoch; 0 if there is none.
    since: AtomicU64,
    phase: AtomicU8,
    is_function: AtomicBool,
    /// The request of the last function that outlasted its first time slice, and when it began.
    request: Mutex<(u64, Vec<Vec<u8>>)>,
}

impl Progress {
    /// A script begins.
    pub fn begin(&self, now: Timestamp) {
        self.phase.store(READING, Ordering::Relaxed);
        self.since.store(now.0.max(1), Ordering::Release);
    }

    /// Says whether the script that is about to begin is a function.
    pub fn set_function(&self, is_function: bool) {
        self.is_function.store(is_function, Ordering::Relaxed);
    }

    /// Keeps the request of the running function for FUNCTION STATS.
    pub fn describe(&self, request: Vec<Vec<u8>>) {
        *self.request.lock() = (self.since.load(Ordering::Relaxed), request);
    }

    /// It is done.
    pub fn end(&self) {
        self.since.store(0, Ordering::Release);
    }

    /// It is about to write, and cannot be killed from now on. `false` if it has been.
    pub fn begin_write(&self) -> bool {
        self.has_written() || self.leave_reading(WRITTEN)
    }

    /// Whether it has written.
    pub fn has_written(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == WRITTEN
    }

    /// Whether it was asked to end.
    pub fn is_killed(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == KILLED
    }

    fn leave_reading(&self, phase: u8) -> bool {
        self.phase.compare_exchange(READING, phase, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// For how many milliseconds its script has been running.
    fn age(&self, now: Timestamp) -> Option<u64> {
        Some(self.since.load(Ordering::Acquire))
            .filter(|&since| since != 0)
            .map(|since| now.0.saturating_sub(since))
    }
}

/// The scripts that run.
#[derive(Debug, Default)]
pub struct Running {
    interpreters: Mutex<Vec<Arc<Progress>>>,
    /// What [`Self::is_busy`] found last.
    was_busy: AtomicBool,
    /// The node is ending: no script is to run on.
    stopped: AtomicBool,
}

impl Running {
    /// The entry for a new interpreter.
    pub fn register(&self) -> Arc<Progress> {
        let (progress, mut interpreters) = (Arc::default(), self.interpreters.lock());
        interpreters.retain(|progress| Arc::strong_count(progress) > 1);
        interpreters.push(Arc::clone(&progress));
        progress
    }

    /// Whether one has been running for that many milliseconds.
    pub fn has_run_for(&self, now: Timestamp, milliseconds: u64) -> bool {
        self.interpreters.lock().iter().any(|progress| progress.age(now) >= Some(milliseconds))
    }

    /// The same for `busy-reply-threshold`, where 0 means never. The answer is remembered for [`Self::was_busy`].
    pub fn is_busy(&self, now: Timestamp, threshold: u64) -> bool {
        let is_busy = threshold != 0 && self.has_run_for(now, threshold);
        if is_busy != self.was_busy() {
            self.was_busy.store(is_busy, Ordering::Relaxed);
        }
        is_busy
    }

    /// A hint that costs one load.
    #[inline]
    pub fn was_busy(&self) -> bool {
        self.was_busy.load(Ordering::Relaxed)
    }

    /// Asks the scripts that are busy to end, or else the one that has run longest.
    pub fn kill(&self, now: Timestamp, threshold: u64) -> Kill {
        self.kill_of_kind(now, threshold, false)
    }

    /// The same for functions.
    pub fn kill_function(&self, now: Timestamp, threshold: u64) -> Kill {
        self.kill_of_kind(now, threshold, true)
    }

    /// Whether the script that has run longest is a function.
    pub fn oldest_is_function(&self, now: Timestamp) -> bool {
        let interpreters = self.interpreters.lock();
        let oldest = interpreters.iter().max_by_key(|progress| progress.age(now));
        oldest.is_some_and(|progress| progress.is_function.load(Ordering::Relaxed))
    }

    /// For how many milliseconds the oldest function has run, and its request.
    pub fn oldest_function(&self, now: Timestamp) -> Option<(u64, Vec<Vec<u8>>)> {
        let described = |progress: &Arc<Progress>| {
            let (since, request) = &*progress.request.lock();
            let age = progress.age(now).filter(|_| *since == progress.since.load(Ordering::Relaxed))?;
            Some((age, request.clone()))
        };
        self.interpreters.lock().iter().filter_map(described).max()
    }

    fn kill_of_kind(&self, now: Timestamp, threshold: u64, is_function: bool) -> Kill {
        let interpreters = self.interpreters.lock();
        let oldest = interpreters.iter().filter_map(|progress| progress.age(now)).max().unwrap_or(0);
        let busy_from = if threshold == 0 { u64::MAX } else { threshold };
        let from = oldest.max(KILLABLE_FROM).min(busy_from);
        let targets = interpreters.iter().filter(|progress| progress.age(now) >= Some(from));
        let targets = targets.filter(|progress| progress.is_function.load(Ordering::Relaxed) == is_function);
        let killed = targets.map(|progress| progress.leave_reading(KILLED) || progress.is_killed());
        match killed.reduce(|any, this| any | this) {
            Some(true) => Kill::Done,
            Some(false) => Kill::HasWritten,
            None if oldest >= from => Kill::OtherKind,
            None => Kill::NotRunning,
        }
    }

    /// Ends them, whatever they have done, and all that come after them: the node ends.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    /// Whether the node ends, and may have cut them short.
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_script_that_has_not_written_is_ended() {
        let running = Running::default();
        let script = running.register();
        assert_eq!(running.kill(Timestamp(1000), 10), Kill::NotRunning);
        script.begin(Timestamp(1000));
        assert!(!running.is_busy(Timestamp(9000), 0));
        assert!(!running.is_busy(Timestamp(1009), 10) && running.is_busy(Timestamp(1010), 10));
        assert_eq!((running.kill(Timestamp(1010), 10), script.is_killed()), (Kill::Done, true));
        assert!(!script.begin_write());
        script.begin(Timestamp(2000));
        assert!(!script.is_killed() && script.begin_write());
        assert_eq!((running.kill(Timestamp(2010), 10), script.is_killed()), (Kill::HasWritten, false));
        script.end();
        assert!(!running.is_busy(Timestamp(9000), 10) && !running.was_busy());
    }

    #[test]
    fn a_kill_spares_the_scripts_that_run_beside_a_long_one() {
        let running = Running::default();
        let scripts = [1000, 1500, 1995].map(|since| {
            let script = running.register();
            script.begin(Timestamp(since));
            script
        });
        let killed = |threshold| {
            assert_eq!(running.kill(Timestamp(2000), threshold), Kill::Done);
            scripts.each_ref().map(|script| script.is_killed())
        };
        assert_eq!(killed(0), [true, false, false]);
        assert_eq!(killed(5000), [true, false, false]);
        assert_eq!(killed(100), [true, true, false]);
    }
}
