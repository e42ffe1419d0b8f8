//! When defragmentation runs, and how much CPU it takes. The engine does the work ([`Defrag`]).
//!
//! Resident memory beyond what is used starts a cycle. Some of that excess is not fragmentation (code, stacks, size classes),
//! so a cycle moves nothing unless the pages it counted are sparse too. After a cycle that gained little, the next waits until
//! the excess has grown. `MEMORY PURGE` asks for one cycle whatever the options say.
//!
//! [`reclaim`](super::reclaim) drives it, in slices with pauses between them. Entries lie in slabs, so a cycle for the whole process begins with their compaction.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_config::DefragSettings;
use nuthatch_engine::{Defrag, DefragCounts, DefragStep, Engine};
use parking_lot::Mutex;

use super::slabs::SLABS;
use super::{allocator, clock, memory};

/// How often fragmentation is measured between cycles.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// How long the other threads get to hand in the pages that a cycle has emptied.
const SETTLE: Duration = Duration::from_millis(150);

/// How long a locked slot is left alone.
const LOCKED_PAUSE: Duration = Duration::from_millis(1);

/// A node with a memory limit starts a cycle at this percentage of waste.
const AUTOMATIC_THRESHOLD: u64 = 3;

/// What starts a cycle, besides `MEMORY PURGE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Only the options.
    Configured,
    /// Also more than `allowed` bytes of waste outside the slabs.
    Automatic { allowed: u64 },
    /// The process is near `memory-limit`, so a cycle runs now and without pauses.
    Urgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Idle,
    /// The cycle goes on after this time.
    Paused(Duration),
    Finished,
}

/// What INFO shows.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) counts: DefragCounts,
    /// The percentage of a core that the running cycle may use; 0 without one.
    pub(crate) cpu: u32,
    /// How long the running cycle has lasted.
    pub(crate) current: Duration,
    /// How long all cycles have lasted.
    pub(crate) total: Duration,
}

#[derive(Debug, Default)]
struct State {
    progress: Progress,
    /// How many purges were asked for, and how many of them are done.
    asked: u64,
    purged: u64,
}

/// What other threads see of defragmentation.
#[derive(Debug, Default, Clone)]
pub(crate) struct Control(Arc<Mutex<State>>);

impl Control {
    pub(super) fn count_moved_keys(&self, keys: u64) {
        self.0.lock().progress.counts.add(DefragCounts {
            hits: keys,
            key_hits: keys,
            ..DefragCounts::default()
        });
    }

    pub(crate) fn progress(&self) -> Progress {
        self.0.lock().progress
    }

    pub(crate) fn reset_stats(&self) {
        let progress = &mut self.0.lock().progress;
        (progress.counts, progress.total) = Default::default();
    }

    /// Asks for a cycle that begins after this call.
    pub(super) fn purge(&self) {
        self.0.lock().asked += 1;
    }

    /// A condition that holds once the purges asked for so far are done.
    pub(crate) fn purged(&self) -> impl Fn() -> bool {
        let asked = self.0.lock().asked;
        move || self.0.lock().purged >= asked
    }
}

/// What a cycle answers for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Process,
    /// Under a memory limit, the controller looks after the slabs.
    OutsideSlabs,
}

#[derive(Debug, Clone, Copy)]
struct Fragmentation {
    bytes: u64,
    used: u64,
}

impl Fragmentation {
    fn now(scope: Scope) -> Self {
        let used = memory::used();
        let mut bytes = memory::resident().saturating_sub(used);
        if scope == Scope::OutsideSlabs {
            let slabs = SLABS.stats();
            bytes = bytes.saturating_sub(memory::resident_files() + slabs.sparse + slabs.idle);
        }
        Self { bytes, used }
    }

    fn percent(self) -> u64 {
        self.bytes * 100 / self.used.max(1)
    }

    fn is_high(self, settings: &DefragSettings) -> bool {
        self.bytes >= settings.ignore_bytes && self.percent() >= settings.thresholds[0]
    }

    /// The percentage of a core to spend: linear between the two thresholds.
    fn cpu(self, settings: &DefragSettings) -> u32 {
        let ([lower, upper], [least, most]) = (settings.thresholds, settings.cpu);
        let span = upper.saturating_sub(lower).max(1);
        let above = self.percent().saturating_sub(lower).min(span);
        least + (u64::from(most.saturating_sub(least)) * above / span) as u32
    }
}

#[derive(Debug)]
struct Cycle {
    /// None once the data is walked.
    walk: Option<Defrag>,
    scope: Scope,
    /// The purges that it answers, counted from the start of the process.
    purges: u64,
    /// The excess when it began, and the latest.
    before: u64,
    fragmentation: Fragmentation,
    measured: Instant,
    began: Instant,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    control: Control,
    cycle: Option<Cycle>,
    /// The excess that defragmentation could not remove.
    floor: u64,
    due: Instant,
    wants_compaction: bool,
}

impl Scheduler {
    pub(super) fn new(control: Control) -> Self {
        Self { control, cycle: None, floor: 0, due: clock::monotonic(), wants_compaction: false }
    }

    /// Whether a cycle for the whole process has begun since the last call.
    pub(super) fn take_wants_compaction(&mut self) -> bool {
        std::mem::take(&mut self.wants_compaction)
    }

    /// Has the running cycle move nothing more.
    pub(super) fn stop_moving(&mut self) {
        if let Some(cycle) = &mut self.cycle {
            cycle.walk = None;
        }
    }

    pub(super) fn is_moving(&self) -> bool {
        self.cycle.as_ref().is_some_and(|cycle| cycle.walk.is_some())
    }

    /// Does what is due.
    pub(super) fn run(&mut self, engine: &Engine, settings: DefragSettings, pace: Pace) -> Step {
        let now = clock::monotonic();
        let (asked, is_purging) = {
            let state = self.control.0.lock();
            (state.asked, state.asked > state.purged)
        };
        let is_forced = is_purging || pace == Pace::Urgent;
        let is_enabled = settings.enabled || pace != Pace::Configured;
        let Some(cycle) = &mut self.cycle else {
            if is_forced || (is_enabled && now >= self.due) {
                let scope =
                    if is_purging || pace == Pace::Configured { Scope::Process } else { Scope::OutsideSlabs };
                self.begin(&settings, pace, scope, asked, is_forced);
            }
            return if self.cycle.is_some() { Step::Paused(Duration::ZERO) } else { Step::Idle };
        };
        if now < self.due && (pace != Pace::Urgent || cycle.walk.is_none()) {
            return Step::Paused(self.due - now);
        }
        let lasted = now - cycle.began;
        if cycle.walk.is_none() || !(is_enabled || is_purging) {
            self.finish(lasted);
            return Step::Finished;
        }
        if now - cycle.measured >= MEASURE_EVERY {
            (cycle.fragmentation, cycle.measured) = (Fragmentation::now(cycle.scope), now);
        }
        let cpu = match pace {
            Pace::Urgent => 100,
            Pace::Configured | Pace::Automatic { .. } if is_purging => settings.cpu[1],
            Pace::Configured | Pace::Automatic { .. } => cycle.fragmentation.cpu(&settings),
        };
        let cpu_before = clock::thread_cpu();
        let (counts, least) = cycle.work(engine, &settings, is_forced);
        let pause = (clock::thread_cpu().saturating_sub(cpu_before) * (100 - cpu) / cpu).max(least);
        self.due = clock::monotonic() + pause;

        let progress = &mut self.control.0.lock().progress;
        progress.total += lasted.saturating_sub(progress.current);
        (progress.cpu, progress.current) = (cpu, lasted);
        progress.counts.add(counts);
        Step::Paused(pause)
    }

    fn begin(&mut self, settings: &DefragSettings, pace: Pace, scope: Scope, purges: u64, is_forced: bool) {
        let now = clock::monotonic();
        let fragmentation = Fragmentation::now(scope);
        let before = fragmentation.bytes;
        self.floor = self.floor.min(before);
        let mut is_high = settings.enabled && fragmentation.is_high(settings);
        if let Pace::Automatic { allowed } = pace {
            is_high |= before > allowed && fragmentation.percent() >= AUTOMATIC_THRESHOLD;
        }
        if is_forced || (is_high && before > self.floor + self.floor / 4) {
            self.wants_compaction = scope == Scope::Process;
            let walk = Some(Defrag::default());
            self.cycle =
                Some(Cycle { walk, scope, purges, before, fragmentation, measured: now, began: now });
            self.due = now;
        } else {
            self.due = now + MEASURE_EVERY / 2;
        }
    }

    fn finish(&mut self, lasted: Duration) {
        let Some(Cycle { walk, scope, purges, before, .. }) = self.cycle.take() else { return };
        if scope == Scope::Process {
            SLABS.release_idle(0);
        }
        allocator::give_back();
        let after = Fragmentation::now(scope).bytes;
        // An excess that has changed much says nothing of what is left to gain: the cycle worked, or the data changed.
        let is_futile = walk.is_none() && after.abs_diff(before) <= before / 8;
        self.floor = if is_futile { after } else { 0 };
        tracing::debug!(before, after, ms = lasted.as_millis(), "Defragmentation finished");

        let state = &mut *self.control.0.lock();
        state.purged = purges;
        state.progress.total += lasted.saturating_sub(state.progress.current);
        (state.progress.cpu, state.progress.current) = (0, Duration::ZERO);
    }
}

impl Cycle {
    /// Works for one slice. Returns what it did, and the shortest pause that may follow.
    fn work(
        &mut self,
        engine: &Engine,
        settings: &DefragSettings,
        is_forced: bool,
    ) -> (DefragCounts, Duration) {
        let Some(walk) = &mut self.walk else { return Default::default() };
        let began = clock::monotonic();
        loop {
            match walk.step(engine, settings.effort) {
                DefragStep::More if began.elapsed() < settings.slice => {}
                DefragStep::More => return (walk.take_counts(), Duration::ZERO),
                DefragStep::Locked => return (walk.take_counts(), LOCKED_PAUSE),
                DefragStep::Counted { sparse_bytes } if is_forced || sparse_bytes > self.before / 8 => {}
                DefragStep::Counted { .. } | DefragStep::Done => break,
            }
        }
        let counts = walk.take_counts();
        self.walk = None;
        allocator::ask_threads_to_collect();
        (counts, SETTLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_grows_from_the_lower_threshold_to_the_upper() {
        let settings = DefragSettings {
            enabled: true,
            ignore_bytes: 200,
            thresholds: [10, 100],
            cpu: [1, 25],
            slice: Duration::ZERO,
            effort: 1,
        };
        let at = |bytes| Fragmentation { bytes, used: 1000 };
        assert_eq!([0, 100, 550, 1000, 9000].map(|bytes| at(bytes).cpu(&settings)), [1, 1, 13, 25, 25]);
        assert!(!at(199).is_high(&settings) && at(200).is_high(&settings));
        assert!(!Fragmentation { bytes: 900, used: 10_000 }.is_high(&settings));
        // Redis accepts bounds in the wrong order.
        assert_eq!(at(9000).cpu(&DefragSettings { thresholds: [50, 20], cpu: [30, 5], ..settings }), 30);
    }
}
