//! Drives the memory [controller](super::memory::controller): measures the process, and does the work of each state.
//!
//! It runs on the [freeing thread](super::freeing), in slices of about a millisecond, and publishes the [`plan`] after each.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use nuthatch_config::{Config, MemoryRules, Settings, SystemMemory};
use nuthatch_engine::Engine;
use nuthatch_engine::internal::{Compaction, Compressor};
use parking_lot::Mutex;

use super::allocator::Purging;
use super::defrag::{self, Pace, Scheduler};
use super::memory::controller::{Controller, Event, Limits, Marks, ProcessState, UNLIMITED, Usage};
use super::memory::plan;
use super::slabs::SLABS;
use super::{allocator, clock, compression, headroom, memory};

/// How often free pages return to the system, and the cgroup's limit is read.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The periods whose work a node still does after it has become idle, while the other threads hand in their pages.
const SETTLING_PERIODS: u64 = 3;

/// After those, it does the work once in this number of periods.
const IDLE_PERIODS: u64 = 8;

/// How often a node that is changing its data looks at its holes.
const BUSY_POLL: Duration = Duration::from_millis(100);

/// How often the progress of eviction is checked.
const EVICTION_POLL: Duration = Duration::from_millis(2);

/// The keys that compaction looks at in one slice.
const COMPACTION_EFFORT: usize = 20_000;

/// Near `memory-limit`, a defragmentation pauses when the process has grown by so much, and ends if it does not shrink in time.
const DEFRAG_GROWTH: u64 = 512 * 1024;
const DEFRAG_TIMEOUT: Duration = Duration::from_millis(300);

/// [`Purging::ByBlock`] is worth its page faults once the overhead beside the code exceeds these bytes plus this part of `memory-limit`.
const OVERHEAD_MIN: u64 = 10 << 20;
const HOLES_SHARE: u64 = 32;

/// The options that the work follows.
#[derive(Clone)]
struct Options {
    settings: Arc<Settings>,
    rules: Arc<MemoryRules>,
    system: SystemMemory,
}

impl Options {
    fn of(config: &Config) -> Self {
        Self {
            settings: Arc::clone(&config.settings()),
            rules: config.memory_rules(),
            system: SystemMemory::read(),
        }
    }

    fn limits(&self) -> Limits {
        let process = self.rules.process();
        Limits {
            maxmemory: if self.settings.maxmemory == 0 { UNLIMITED } else { self.settings.maxmemory },
            process: process.limit.bytes(self.system).unwrap_or(UNLIMITED),
            may_compact: process.defrag != Some(false),
            has_default_backlog: process.has_default_backlog,
            evicts: self.settings.service.evicts,
        }
    }
}

/// What other threads tell the work.
pub(crate) struct Control {
    options: Mutex<Options>,
    is_loading: AtomicBool,
    is_paused: AtomicBool,
    /// The node has had requests or changes in this period.
    was_active: AtomicBool,
    pub(crate) compression: compression::Control,
    pub(crate) defrag: defrag::Control,
}

impl Control {
    pub(super) fn new(config: &Config) -> Self {
        let control = Self {
            options: Mutex::new(Options::of(config)),
            is_loading: AtomicBool::new(true),
            is_paused: AtomicBool::new(false),
            was_active: AtomicBool::new(true),
            compression: compression::Control::default(),
            defrag: defrag::Control::default(),
        };
        control.configure(config);
        control
    }

    /// A new `memory-limit` holds for the next command.
    pub(crate) fn configure(&self, config: &Config) {
        let new = Options::of(config);
        let mut options = self.options.lock();
        plan::publish(plan::controller(), new.limits(), plan::demand());
        headroom::follow(new.system);
        *options = new;
    }

    pub(crate) fn note_activity(&self) {
        self.was_active.store(true, Relaxed);
    }

    /// Sets whether writes are paused, and with them eviction.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Relaxed);
    }

    /// Sets whether the node's data comes from a file or another node.
    pub(crate) fn set_loading(&self, is_loading: bool) {
        if self.is_loading.swap(is_loading, Relaxed) != is_loading {
            plan::wake();
        }
    }
}

/// The resident memory up to which a defragmentation moves values.
struct DefragGrowth {
    most: u64,
    last_within: Instant,
}

pub(super) struct Reclaimer {
    control: Arc<Control>,
    controller: Controller,
    compressor: Compressor,
    compaction: Option<Compaction>,
    defrag: Scheduler,
    defrag_growth: Option<DefragGrowth>,
    /// When routine compaction may go on.
    compaction_due: Instant,
    /// The allocated bytes at the last step. While they stay the same, no holes form.
    allocated: u64,
    /// For how many periods the node has been idle, with the same allocated bytes.
    idle_periods: u64,
    purging: Purging,
}

impl Reclaimer {
    pub(super) fn new(control: Arc<Control>) -> Self {
        Self {
            defrag: Scheduler::new(control.defrag.clone()),
            control,
            controller: Controller::NEW,
            compressor: Compressor::default(),
            compaction: None,
            defrag_growth: None,
            compaction_due: clock::monotonic(),
            allocated: 0,
            idle_periods: 0,
            purging: Purging::OnRequest,
        }
    }

    /// Takes one step. `is_period_over` is set once per [`PERIOD`]. Returns when to call again.
    pub(super) fn step(&mut self, engine: &Engine, is_period_over: bool) -> Duration {
        let began = clock::monotonic();
        let is_due = is_period_over && self.end_period();
        // A limit that is in force may be lowered, and must be followed at once.
        if is_due || (is_period_over && plan::process_limit().is_some()) {
            let system = SystemMemory::read();
            self.control.options.lock().system = system;
            headroom::follow(system);
            plan::fade_demand();
        }
        let options = self.control.options.lock().clone();
        let limits = options.limits();
        if is_period_over || self.purging != Purging::ByBlock {
            self.choose_purging(limits);
        }
        let compressed = self.control.compression.step(
            engine,
            &mut self.compressor,
            options.settings.maxmemory,
            &options.rules,
        );
        // Compression takes half of a core, unless waiting writers wake the thread.
        let compression_pause = match engine.compresses() {
            true if compressed.has_worked => began.elapsed().min(compression::POLL_EVERY),
            true => compression::POLL_EVERY,
            false => PERIOD,
        };

        let (mut event, work_pause) = self.work(engine, &options);
        let is_releasing = self.controller.process == ProcessState::Releasing;
        if event == Event::Progress && (is_releasing || is_due) {
            SLABS.release_idle(idle_slabs_to_keep(limits));
            allocator::give_back();
            allocator::ask_threads_to_collect();
            event = Event::Released;
        }

        let usage = self.measure(&options, compressed);
        self.controller = self.controller.next(limits, &usage, event);
        let is_changing = std::mem::replace(&mut self.allocated, memory::used()) != memory::used();
        if is_changing {
            self.idle_periods = 0;
        }
        let current = self.control.options.lock();
        plan::publish(self.controller, current.limits(), usage.demand);
        let pause = match self.controller.process {
            ProcessState::Releasing => Duration::ZERO,
            ProcessState::Compacting if self.compaction.is_none() => Duration::ZERO,
            ProcessState::Evicting | ProcessState::Defragmenting => EVICTION_POLL,
            _ if is_changing && limits.lowest() != UNLIMITED => BUSY_POLL,
            ProcessState::Steady
            | ProcessState::Compacting
            | ProcessState::Tight
            | ProcessState::Exhausted => PERIOD,
        };
        pause.min(work_pause).min(compression_pause)
    }

    /// Returns whether the period's work is due.
    fn end_period(&mut self) -> bool {
        let is_idle =
            !self.control.was_active.swap(false, Relaxed) && self.controller.process == ProcessState::Steady;
        self.idle_periods = if is_idle { self.idle_periods + 1 } else { 0 };
        self.idle_periods <= SETTLING_PERIODS || self.idle_periods.is_multiple_of(IDLE_PERIODS)
    }

    /// Freed memory may stay resident only while the process is far from its limit.
    fn choose_purging(&mut self, limits: Limits) {
        let has_holes = || {
            let overhead = memory::Parts::of(memory::used(), memory::resident()).overhead;
            overhead.saturating_sub(memory::resident_files()) > OVERHEAD_MIN + limits.process / HOLES_SHARE
        };
        let purging = if memory::used() <= limits.process / 8 {
            Purging::OnRequest
        } else if has_holes() {
            Purging::ByBlock
        } else if memory::used() > limits.process / 4 {
            Purging::AtOnce
        } else {
            Purging::OnRequest
        };
        if self.purging != purging {
            self.purging = purging;
            allocator::set_purging(purging);
        }
    }

    fn measure(&self, options: &Options, compressed: compression::Outcome) -> Usage {
        let slabs = SLABS.stats();
        let is_loading = self.control.is_loading.load(Relaxed);
        let backlog = memory::backlog();
        Usage {
            data: memory::counted(),
            backlog,
            buffers: memory::exempted().saturating_sub(backlog),
            resident: if plan::process_limit().is_some() { plan::measure() } else { 0 },
            idle: slabs.idle,
            sparse: slabs.sparse,
            demand: plan::demand(),
            is_loading,
            compressing_for: compressed.pending_limit,
            is_compressing: compressed.has_worked,
            can_evict: options.settings.service.evicts
                && !is_loading
                && !self.control.is_paused.load(Relaxed)
                && !memory::is_exhausted(),
        }
    }

    /// Works for one slice on compaction, or else on defragmentation. Returns the pause that should follow.
    fn work(&mut self, engine: &Engine, options: &Options) -> (Event, Duration) {
        let is_compacting = self.controller.process == ProcessState::Compacting;
        if self.compaction.is_none() && (is_compacting || self.defrag.take_wants_compaction()) {
            self.compaction = Some(Compaction::new(SLABS.begin_drain()));
            allocator::ask_threads_to_collect();
        }
        let Some(compaction) = &mut self.compaction else { return self.defragment(engine, options) };
        let began = clock::monotonic();
        let is_urgent = plan::is_above_target();
        if began < self.compaction_due && !is_urgent {
            return (Event::Progress, self.compaction_due - began);
        }
        let has_more = compaction.step(engine, COMPACTION_EFFORT);
        self.control.defrag.count_moved_keys(compaction.take_moved());
        if !has_more {
            self.compaction = None;
            return (Event::Compacted { stuck: SLABS.end_drain() }, Duration::ZERO);
        }
        let pause = if is_urgent { Duration::ZERO } else { began.elapsed() };
        self.compaction_due = clock::monotonic() + pause;
        (Event::Progress, pause)
    }

    /// A moved value takes memory twice, until the thread that owns its old page has released that.
    fn must_pause_defragmenting(&mut self) -> bool {
        let Some(limit) = plan::process_limit().filter(|_| self.defrag.is_moving()) else {
            self.defrag_growth = None;
            return false;
        };
        let resident = plan::measure();
        let now = clock::monotonic();
        // A process that is above its gate already may grow a little, or it could never shrink.
        let most = Marks::new(limit, 0).gate.max(resident + DEFRAG_GROWTH);
        let growth = self.defrag_growth.get_or_insert(DefragGrowth { most, last_within: now });
        if resident <= growth.most {
            growth.last_within = now;
            return false;
        }
        if now - growth.last_within > DEFRAG_TIMEOUT {
            self.defrag.stop_moving();
        }
        allocator::ask_threads_to_collect();
        allocator::give_back();
        SLABS.release_idle(0);
        true
    }

    fn defragment(&mut self, engine: &Engine, options: &Options) -> (Event, Duration) {
        if self.must_pause_defragmenting() {
            return (Event::Progress, EVICTION_POLL);
        }
        let limits = options.limits();
        let pace = if self.controller.process == ProcessState::Defragmenting {
            Pace::Urgent
        } else if limits.may_compact && limits.lowest() != UNLIMITED {
            Pace::Automatic { allowed: 2 * limits.allowed_holes() }
        } else {
            Pace::Configured
        };
        match self.defrag.run(engine, options.settings.defrag, pace) {
            defrag::Step::Idle => (Event::Progress, PERIOD),
            defrag::Step::Paused(pause) => (Event::Progress, pause),
            defrag::Step::Finished => (Event::Defragmented, Duration::ZERO),
        }
    }
}

/// A full cache keeps the slabs that a compaction empties, as far as its target allows, because it will soon need them.
fn idle_slabs_to_keep(limits: Limits) -> u64 {
    if memory::counted() < limits.lowest() / 2 {
        return 0;
    }
    let wanted = limits.allowed_holes() / 4 * 5;
    if limits.process == UNLIMITED {
        return wanted;
    }
    let target = Marks::new(limits.process, plan::demand()).target.saturating_sub(limits.allowed_holes() / 4);
    let without_idle = plan::measure().saturating_sub(SLABS.stats().idle);
    wanted.min(target.saturating_sub(without_idle))
}
