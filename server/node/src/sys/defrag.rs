//! When compaction runs, and how much CPU it takes. The engine does the work ([`Compaction`]).
//!
//! The memory controller, `activedefrag` and `MEMORY PURGE` start a cycle. [`reclaim`](super::reclaim) drives it, in slices with
//! pauses between them.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::Once;
use std::time::{Duration, Instant};

use nuthatch_budget::LARGE;
use nuthatch_config::DefragSettings;
use nuthatch_engine::{Compaction, DefragCounts, Engine};
use nuthatch_slab::{Drain, Draining, SLAB};
use parking_lot::Mutex;

use super::duty_cycle::DutyCycle;
use super::slabs::{self, SLABS};
use super::workers::yield_to_requests;
use super::{allocator, clock, memory};

/// A cycle goes on to the next walk if more than this part of its slabs is left. Threads' caches alone may keep many.
const LEFT_PART: u64 = 2;

/// If it empties less than this part, the rest counts as stuck.
const EMPTIED_PART: u64 = 4;

/// A routine slice, and the blocks that it looks at under one lock. A request whose thread needs the same core waits for that long.
const ROUTINE_SLICE: Duration = Duration::from_micros(50);
const ROUTINE_EFFORT: usize = 128;

/// What the controller asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Nothing, so the options decide.
    Configured,
    /// A cycle in slices that requests hardly notice.
    Routine,
    /// A cycle that takes half of a core, because holes form faster than that removes them.
    Lagging,
    /// A cycle without pauses, because the process is near `memory-limit`.
    Urgent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Idle,
    /// The cycle goes on after this time.
    Paused(Duration),
    /// Another cycle would not empty so many bytes of slabs either.
    Finished {
        stuck: u64,
    },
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
        Self { bytes: memory::anonymous().saturating_sub(used), used }
    }

    fn percent(self) -> u64 {
        self.bytes * 100 / self.used.max(1)
    }

    fn is_high(self, settings: &DefragSettings) -> bool {
        self.bytes >= settings.ignore_bytes && self.percent() >= settings.threshold_lower
    }

    /// The percentage of a core to spend: linear between the two thresholds.
    fn cpu(self, settings: &DefragSettings) -> u32 {
        let DefragSettings {
            threshold_lower: lower,
            threshold_upper: upper,
            cpu_min: least,
            cpu_max: most,
            ..
        } = *settings;
        let span = upper.saturating_sub(lower).max(1);
        let above = self.percent().saturating_sub(lower).min(span);
        least + (u64::from(most.saturating_sub(least)) * above / span) as u32
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Walk {
    Slabs,
    Tables,
    Values,
    Done,
}

#[derive(Debug)]
struct Cycle {
    compaction: Compaction,
    walk: Walk,
    drain: Drain,
    slab: Option<Draining>,
    /// The kernel copies blocks from here. Reading them directly would race with their owners, and with the unmapping of an empty slab.
    memory: Option<File>,
    /// The bytes of the slabs that it is to empty.
    drained: u64,
    /// The purges that it answers, counted from the start of the process.
    purges: u64,
    fragmentation: Fragmentation,
    began: Instant,
    due: Instant,
}

#[derive(Debug)]
pub(super) struct Scheduler {
    control: Control,
    cycle: Option<Cycle>,
    stuck: u64,
}

impl Scheduler {
    pub(super) fn new(control: Control) -> Self {
        Self { control, cycle: None, stuck: 0 }
    }

    /// Code, stacks and rounding count as fragmentation too, so the slabs must hold a fair part of it.
    fn is_worthwhile(&mut self, settings: &DefragSettings) -> bool {
        let fragmentation = Fragmentation::now();
        let sparse = SLABS.stats().sparse;
        self.stuck = self.stuck.min(sparse);
        fragmentation.is_high(settings) && sparse - self.stuck > fragmentation.bytes / 8
    }

    /// Does what is due.
    pub(super) fn run(&mut self, engine: &Engine, mut settings: DefragSettings, pace: Pace) -> Step {
        let now = clock::monotonic();
        let State { asked, purged, .. } = *self.control.0.lock();
        let is_purging = asked > purged;
        let is_forced = is_purging || pace != Pace::Configured;
        if self.cycle.is_none() && !is_forced && !(settings.enabled && self.is_worthwhile(&settings)) {
            return Step::Idle;
        }
        let cycle = self.cycle.get_or_insert_with(|| Cycle::begin(engine, asked, now));
        if now < cycle.due && pace != Pace::Urgent {
            return Step::Paused(cycle.due - now);
        }
        let cpu = match pace {
            Pace::Urgent => 100,
            Pace::Routine | Pace::Lagging => 50,
            Pace::Configured if is_purging => settings.cpu_max,
            Pace::Configured => cycle.fragmentation.cpu(&settings),
        };
        let releases = pace == Pace::Configured || is_purging;
        if pace == Pace::Routine && !is_purging {
            settings.slice = ROUTINE_SLICE;
            settings.effort = settings.effort.min(ROUTINE_EFFORT);
        }
        let cpu_before = clock::thread_cpu();
        cycle.work(engine, &settings, is_purging);
        if releases {
            SLABS.release_some(u64::MAX);
        }
        let pause = DutyCycle::percent(cpu).pause_after(clock::thread_cpu().saturating_sub(cpu_before));
        cycle.due = clock::monotonic() + pause;

        let is_over = cycle.walk == Walk::Done || !(is_forced || settings.enabled);
        if is_over {
            // The threads' caches and locked slots keep a few slabs, which the next cycle empties.
            let left = SLABS.end_drain();
            self.stuck = if cycle.walk == Walk::Done && left > cycle.drained - cycle.drained / EMPTIED_PART {
                left
            } else {
                0
            };
            if releases {
                SLABS.release_idle(0);
                allocator::give_back();
            }
        }
        let State { progress, purged, .. } = &mut *self.control.0.lock();
        let lasted = cycle.began.elapsed();
        progress.total += lasted.saturating_sub(progress.current);
        progress.counts.add(cycle.compaction.take_counts());
        progress.cpu = if is_over { 0 } else { cpu };
        progress.current = if is_over { Duration::ZERO } else { lasted };
        if !is_over {
            return Step::Paused(pause);
        }
        *purged = cycle.purges;
        self.cycle = None;
        Step::Finished { stuck: self.stuck }
    }
}

/// Where the key of a block in a slab can be read without a race.
const OWN_MEMORY: &str = "/proc/self/mem";

fn warn_of_slow_walk(error: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(%error, "Cannot read {OWN_MEMORY}, so compaction walks all keys and takes more CPU time");
    });
}

impl Cycle {
    fn begin(engine: &Engine, purges: u64, now: Instant) -> Self {
        // A block that leaves mimalloc takes its memory twice for a while.
        let is_stray = |address| !slabs::contains(address) && memory::BUDGET.available() > LARGE as u64;
        let compaction = Compaction::new(engine, is_stray);
        allocator::ask_threads_to_collect();
        let fragmentation = Fragmentation::now();
        Self {
            compaction,
            walk: Walk::Slabs,
            drain: Drain::default(),
            slab: None,
            memory: File::open(OWN_MEMORY).inspect_err(warn_of_slow_walk).ok(),
            drained: 0,
            purges,
            fragmentation,
            began: now,
            due: now,
        }
    }

    /// Works for one slice.
    fn work(&mut self, engine: &Engine, settings: &DefragSettings, is_thorough: bool) {
        let began = clock::monotonic();
        while self.walk != Walk::Done && began.elapsed() < settings.slice {
            yield_to_requests();
            let walk = self.walk;
            self.walk = match walk {
                Walk::Slabs if self.move_entries(engine) => Walk::Slabs,
                Walk::Tables if self.compaction.move_tables(engine, settings.effort) => Walk::Tables,
                Walk::Values if self.compaction.move_values(engine, settings.effort) => Walk::Values,
                _ if !is_thorough && SLABS.draining() <= self.drained / LEFT_PART => Walk::Done,
                Walk::Slabs => Walk::Tables,
                Walk::Tables => Walk::Values,
                Walk::Values | Walk::Done => Walk::Done,
            };
        }
    }

    /// Returns false once no sparse slab is left.
    fn move_entries(&mut self, engine: &Engine) -> bool {
        if self.slab.is_none() {
            self.slab = SLABS.drain_next(&mut self.drain);
            self.drained += if self.slab.is_some() { SLAB as u64 } else { 0 };
        }
        let Some(slab) = &mut self.slab else { return false };
        let copy = |address, bytes: &mut [u8]| {
            self.memory.as_ref().is_some_and(|memory| {
                memory.read_exact_at(bytes, address as u64).inspect_err(warn_of_slow_walk).is_ok()
            })
        };
        if !self.compaction.move_entries(engine, slab, copy) {
            self.slab = None;
        }
        true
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
            threshold_lower: 10,
            threshold_upper: 100,
            cpu_min: 1,
            cpu_max: 25,
            ..DefragSettings::default()
        };
        let at = |bytes| Fragmentation { bytes, used: 1000 };
        assert_eq!([0, 100, 550, 1000, 9000].map(|bytes| at(bytes).cpu(&settings)), [1, 1, 13, 25, 25]);
        assert!(!at(199).is_high(&settings) && at(200).is_high(&settings));
        assert!(!Fragmentation { bytes: 900, used: 10_000 }.is_high(&settings));
        // Redis accepts bounds in the wrong order.
        let reversed =
            DefragSettings { threshold_lower: 50, threshold_upper: 20, cpu_min: 30, cpu_max: 5, ..settings };
        assert_eq!(at(9000).cpu(&reversed), 30);
    }
}
