//! When defragmentation runs, and how much CPU it takes. The engine does the work ([`Defrag`]).
//!
//! Resident memory beyond what is used starts a cycle. Some of that excess is not fragmentation (code, stacks, size classes),
//! so a cycle moves nothing unless the pages it counted are sparse too. After a cycle that gained little, the next waits until
//! the excess has grown. `MEMORY PURGE` asks for one cycle whatever the options say.
//!
//! The [freeing thread](super::freeing) drives it, in slices with pauses between them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_config::DefragSettings;
use nuthatch_engine::{Defrag, DefragCounts, DefragStep, Engine};
use parking_lot::Mutex;

use super::{allocator, clock, memory};

/// How often fragmentation is measured between cycles.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

/// How long the other threads get to hand in the pages that a cycle has emptied.
const SETTLE: Duration = Duration::from_millis(150);

/// How long a locked slot is left alone.
const LOCKED_PAUSE: Duration = Duration::from_millis(1);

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

#[derive(Debug)]
struct State {
    settings: DefragSettings,
    progress: Progress,
    /// How many purges were asked for, and how many of them are done.
    asked: u64,
    purged: u64,
}

/// What other threads see of defragmentation.
#[derive(Debug, Clone)]
pub(crate) struct Control(Arc<Mutex<State>>);

impl Control {
    pub(super) fn new(settings: DefragSettings) -> Self {
        Self(Arc::new(Mutex::new(State { settings, progress: Progress::default(), asked: 0, purged: 0 })))
    }

    pub(crate) fn configure(&self, settings: DefragSettings) {
        self.0.lock().settings = settings;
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

#[derive(Debug, Clone, Copy)]
struct Fragmentation {
    bytes: u64,
    used: u64,
}

impl Fragmentation {
    fn now() -> Self {
        let used = memory::used();
        Self { bytes: memory::resident().saturating_sub(used), used }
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
}

impl Scheduler {
    pub(super) fn new(control: Control) -> Self {
        Self { control, cycle: None, floor: 0, due: clock::monotonic() }
    }

    /// Does what is due. Returns when to call again, if that is sooner than [`MEASURE_EVERY`].
    pub(super) fn run(&mut self, engine: &Engine) -> Option<Duration> {
        let now = clock::monotonic();
        let (settings, asked, is_purging) = {
            let state = self.control.0.lock();
            (state.settings, state.asked, state.asked > state.purged)
        };
        if self.cycle.is_none() && (is_purging || (settings.enabled && now >= self.due)) {
            self.begin(&settings, asked, is_purging, now);
        }
        let cycle = self.cycle.as_mut()?;
        if now < self.due {
            return Some(self.due - now);
        }
        let lasted = now - cycle.began;
        if cycle.walk.is_none() || !(settings.enabled || is_purging) {
            self.finish(lasted);
            return Some(Duration::ZERO);
        }
        if now - cycle.measured >= MEASURE_EVERY {
            (cycle.fragmentation, cycle.measured) = (Fragmentation::now(), now);
        }
        let cpu = if is_purging { settings.cpu[1] } else { cycle.fragmentation.cpu(&settings) };
        let cpu_before = clock::thread_cpu();
        let (counts, least) = cycle.work(engine, &settings, is_purging);
        let pause = (clock::thread_cpu().saturating_sub(cpu_before) * (100 - cpu) / cpu).max(least);
        self.due = clock::monotonic() + pause;

        let progress = &mut self.control.0.lock().progress;
        progress.total += lasted.saturating_sub(progress.current);
        (progress.cpu, progress.current) = (cpu, lasted);
        progress.counts.add(counts);
        Some(pause)
    }

    fn begin(&mut self, settings: &DefragSettings, purges: u64, is_purging: bool, now: Instant) {
        let fragmentation = Fragmentation::now();
        let before = fragmentation.bytes;
        self.floor = self.floor.min(before);
        if is_purging || (fragmentation.is_high(settings) && before > self.floor + self.floor / 4) {
            let walk = Some(Defrag::default());
            self.cycle = Some(Cycle { walk, purges, before, fragmentation, measured: now, began: now });
            self.due = now;
        } else {
            self.due = now + MEASURE_EVERY / 2;
        }
    }

    fn finish(&mut self, lasted: Duration) {
        let Some(Cycle { walk, purges, before, .. }) = self.cycle.take() else { return };
        allocator::give_back();
        let after = Fragmentation::now().bytes;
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
        is_purging: bool,
    ) -> (DefragCounts, Duration) {
        let Some(walk) = &mut self.walk else { return Default::default() };
        let began = clock::monotonic();
        loop {
            match walk.step(engine, settings.effort) {
                DefragStep::More if began.elapsed() < settings.slice => {}
                DefragStep::More => return (walk.take_counts(), Duration::ZERO),
                DefragStep::Locked => return (walk.take_counts(), LOCKED_PAUSE),
                DefragStep::Counted { sparse_bytes } if is_purging || sparse_bytes > self.before / 8 => {}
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
