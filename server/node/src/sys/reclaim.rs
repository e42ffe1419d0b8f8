//! Drives the controller of the [`BUDGET`]: measures the process and its container, and does the work of each state.
//!
//! It runs on the [freeing thread](super::freeing), in slices of up to about a millisecond.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use nuthatch_budget::{CODE_MARGIN, CONSOLE_MARGIN, Event, Limits, ProcessState, Report, Share, UNLIMITED};
use nuthatch_config::{CgroupUsage, Config, MemoryLimit, Reading, Settings, SystemMemory};
use nuthatch_engine::{Among, Compressor, Engine, Rng};
use parking_lot::Mutex;

use super::defrag::{self, Pace, Scheduler};
use super::memory::{self, BUDGET};
use super::slabs::SLABS;
use super::{allocator, clock, compression, os};

/// How often free pages return to the system, and the cgroup's limit is read.
pub(super) const PERIOD: Duration = Duration::from_secs(1);

/// The periods whose work a node still does after it has become idle, while the other threads hand in their pages.
const SETTLING_PERIODS: u64 = 3;

/// After those, it does the work once in this number of periods.
const IDLE_PERIODS: u64 = 8;

/// How often a node that is changing its data looks at its holes, and a full one at its container.
const BUSY_POLL: Duration = Duration::from_millis(100);

/// How often the progress of eviction is checked.
const EVICTION_POLL: Duration = Duration::from_millis(2);

/// How often the process is measured during a routine compaction.
const ROUTINE_POLL: Duration = Duration::from_millis(1);

/// The most free memory that is kept resident beside fresh pages.
const IDLE_MAX: u64 = 256 << 20;

/// The options that the work follows.
#[derive(Clone)]
struct Options {
    settings: Arc<Settings>,
    system: SystemMemory,
}

impl Options {
    fn of(config: &Config) -> Self {
        Self { settings: Arc::clone(&config.settings()), system: SystemMemory::read() }
    }

    /// Whether some keys may be out of eviction's reach.
    fn spares_keys(&self) -> bool {
        !self.settings.memory.databases.is_empty()
            || self.settings.memory.policy(None).is_some_and(|policy| policy.among == Among::Expiring)
    }

    /// The last measurements are as in [`Limits`].
    fn apply(&self, Limits { external, evictable, is_inspected, .. }: Limits) {
        // Until the next measurement, new keys do not count as evictable.
        let evictable = if self.spares_keys() { evictable.min(BUDGET.data()) } else { UNLIMITED };
        let limits = Limits {
            maxmemory: if self.settings.maxmemory == 0 { UNLIMITED } else { self.settings.maxmemory },
            process: self.settings.memory_limit.bytes(self.system).unwrap_or(UNLIMITED),
            compacts_routinely: !self.settings.defrag.is_turned_off,
            has_default_backlog: self.settings.replication.has_default_backlog,
            evicts: self.settings.evicts,
            container: MemoryLimit::Auto.bytes(self.system).unwrap_or(UNLIMITED),
            external,
            evictable,
            threads: self.settings.io_threads as u64,
            console: if self.settings.http_port == 0 { 0 } else { CONSOLE_MARGIN },
            is_inspected,
        };
        BUDGET.configure(limits);
        BUDGET.process.system.follow(self.system);
        SLABS.set_idle_max(limits.allowed_holes().min(IDLE_MAX) as usize);
        SLABS.set_cache_growth(limits.cache_growth() as usize);
    }
}

/// Says at startup which limit holds, and where it is set.
pub(crate) fn log_limit(config: &Config) {
    let Reading { memory, limit_file } = Reading::current();
    let option = config.settings().memory_limit;
    match (option.bytes(memory), limit_file.filter(|_| option == MemoryLimit::Auto)) {
        (Some(bytes), Some(file)) => tracing::info!(bytes, source = %file.display(), "Memory limit"),
        (Some(bytes), None) => tracing::info!(bytes, source = %"memory-limit", "Memory limit"),
        (None, _) if option == MemoryLimit::Auto => {
            tracing::info!(
                "Memory limit: none was found in the cgroup. Set `memory-limit` to bound the process."
            );
        }
        (None, _) => tracing::info!("Memory limit: none, as `memory-limit` is 0"),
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
        new.apply(BUDGET.limits());
        *options = new;
    }

    /// The quota of data files. One in memory can grow faster than the container is measured, so it is counted in advance.
    pub(super) fn charge_file(&self, file: &File, bytes: u64) -> io::Result<()> {
        let Limits { process, container, .. } = BUDGET.limits();
        if container == UNLIMITED || !os::is_in_memory(file)? {
            return Ok(());
        }
        // An older measurement must not replace the charge.
        let _options = self.options.lock();
        // With a higher `memory-limit`, or none, the budget does not follow the container.
        let fits = if process > container {
            charged_to_cgroup() + bytes <= container
        } else {
            BUDGET.charge_file(bytes)
        };
        if fits {
            return Ok(());
        }
        let reason = "the file is on a tmpfs, and does not fit in the container's memory beside the data";
        Err(io::Error::new(io::ErrorKind::StorageFull, reason))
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
            memory::wake();
        }
    }
}

pub(super) struct Reclaimer {
    control: Arc<Control>,
    compressor: Compressor,
    compressed: compression::Outcome,
    defrag: Scheduler,
    /// The directory of the container's cgroup, and when its usage was last read.
    cgroup: Option<PathBuf>,
    cgroup_read: Instant,
    /// When the controller last took a step.
    measured: Instant,
    /// The allocated bytes at the last step.
    allocated: u64,
    /// For how many periods the node has been idle, with the same allocated bytes.
    idle_periods: u64,
    /// The bytes of sparse slabs at the last step, and before the running compaction.
    sparse: u64,
    sparse_before: u64,
    /// When they last grew. In a full cache they do although the allocated bytes stay the same.
    holes_formed: Option<Instant>,
    /// The free bytes that the running release has yet to return.
    unreleased: Option<u64>,
    rng: Rng,
}

impl Reclaimer {
    pub(super) fn new(control: Arc<Control>) -> Self {
        Self {
            defrag: Scheduler::new(control.defrag.clone()),
            control,
            compressor: Compressor::default(),
            compressed: compression::Outcome::default(),
            cgroup: CgroupUsage::directory(),
            cgroup_read: clock::monotonic(),
            measured: clock::monotonic(),
            allocated: 0,
            idle_periods: 0,
            sparse: 0,
            sparse_before: 0,
            holes_formed: None,
            unreleased: None,
            rng: Rng::new(1),
        }
    }

    /// Takes one step. `is_period_over` is set once per [`PERIOD`]. Returns when to call again.
    ///
    /// While it `is_freeing`, the garbage would pass for data that must be compressed, for slabs that cannot be emptied, or for a reason
    /// to refuse writes. So the controller only measures and returns pages.
    pub(super) fn step(&mut self, engine: &Arc<Engine>, is_period_over: bool, is_freeing: bool) -> Duration {
        let began = clock::monotonic();
        let is_due = is_period_over && self.end_period();
        // A limit that is in force may be lowered, and must be followed at once.
        self.follow_limits(engine, is_due || (is_period_over && BUDGET.process_limit().is_some()));
        let options = self.control.options.lock().clone();
        let limits = BUDGET.limits();
        // A request that waits for compaction may hold the slot at which compression stands.
        let awaits_compaction =
            BUDGET.has_unmet_demand() && BUDGET.process_state() == ProcessState::Compacting;
        if !awaits_compaction && !is_freeing {
            self.compressed = self.control.compression.step(
                engine,
                &mut self.compressor,
                options.settings.maxmemory,
                &options.settings.memory,
            );
        }
        let compressed = self.compressed;
        let compression_pause = match engine.compresses() {
            true if self.compressor.is_training() => compression::TRAINING_POLL,
            true if compressed.has_worked => compression::pause_after(began.elapsed()),
            true => compression::POLL_EVERY,
            false => PERIOD,
        };

        let state = BUDGET.process_state();
        let pace = self.pace(state, limits);
        let step = if is_freeing {
            defrag::Step::Idle
        } else {
            self.defrag.run(engine, options.settings.defrag, pace)
        };
        let (mut event, work_pause) = match step {
            defrag::Step::Idle => (Event::Progress, PERIOD),
            defrag::Step::Paused(pause) => (Event::Progress, pause),
            defrag::Step::Finished { stuck } => (Event::Compacted { stuck }, Duration::ZERO),
        };
        // A measurement locks every size class and asks the kernel, which is much beside a routine slice.
        let is_routine = pace == Pace::Routine && matches!(step, defrag::Step::Paused(_));
        let is_needed = is_due || engine.compresses() || BUDGET.has_unmet_demand();
        if is_routine && !is_needed && began < self.measured + ROUTINE_POLL {
            return work_pause;
        }
        self.measured = began;
        if pace == Pace::Urgent {
            SLABS.release_some(excess_idle(limits));
        }
        let is_releasing = state == ProcessState::Releasing || is_due || self.unreleased.is_some();
        if event == Event::Progress && is_releasing && self.release(limits) && !is_freeing {
            allocator::give_back();
            allocator::ask_threads_to_collect();
            event = Event::Released;
        }

        let slabs = SLABS.stats();
        if std::mem::replace(&mut self.sparse, slabs.sparse) < slabs.sparse {
            self.holes_formed = Some(began);
        }
        if state != ProcessState::Compacting {
            self.sparse_before = slabs.sparse;
        }
        let report = Report {
            now: clock::since_epoch(),
            idle: slabs.idle,
            sparse: slabs.sparse,
            is_loading: self.control.is_loading.load(Relaxed),
            is_paused: self.control.is_paused.load(Relaxed),
            compressing_for: compressed.pending_limit,
            is_compressing: compressed.has_worked,
        };
        let next = BUDGET.step(&report, event);
        BUDGET.process.stepped.notify_waiters();
        let is_awaited = next == ProcessState::Evicting || BUDGET.has_unmet_demand();
        if is_awaited && BUDGET.is_above_limit(0, 0) {
            BUDGET.process.eviction_due.notify_waiters();
        }
        let is_changing = std::mem::replace(&mut self.allocated, memory::used()) != memory::used();
        if is_changing {
            self.idle_periods = 0;
        }
        let fills_container =
            limits.process != UNLIMITED && self.allocated + limits.external > limits.container / 2;
        let forms_holes = is_changing || self.holes_formed.is_some_and(|time| began < time + PERIOD);
        let has_work = next == ProcessState::Releasing
            || (next == ProcessState::Compacting && next != state)
            || self.unreleased.is_some();
        let pause = if has_work {
            Duration::ZERO
        } else if is_awaited {
            EVICTION_POLL
        } else if fills_container || (forms_holes && limits.lowest() != UNLIMITED) {
            BUSY_POLL
        } else {
            PERIOD
        };
        pause.min(work_pause).min(compression_pause)
    }

    fn pace(&self, state: ProcessState, limits: Limits) -> Pace {
        match (state == ProcessState::Compacting, BUDGET.above_target(0)) {
            (true, 1..) => Pace::Urgent,
            (true, 0) if self.sparse > self.sparse_before.max(2 * limits.allowed_holes()) => Pace::Lagging,
            (true, 0) => Pace::Routine,
            (false, _) => Pace::Configured,
        }
    }

    /// Returns some free pages to the system, and whether those were the last. Pages that are freed meanwhile do not prolong it.
    fn release(&mut self, limits: Limits) -> bool {
        let left = SLABS.release_some(excess_idle(limits).min(self.unreleased.unwrap_or(u64::MAX)));
        self.unreleased = (left > 0).then_some(left);
        left == 0
    }

    /// Measures what can be evicted and what else the container holds, and if `with_limit` also its limit.
    fn follow_limits(&mut self, engine: &Engine, with_limit: bool) {
        let limits = BUDGET.limits();
        let is_shared = limits.process.max(limits.container) != UNLIMITED;
        if !with_limit && (!is_shared || self.cgroup_read.elapsed() < BUSY_POLL / 2) {
            return;
        }
        self.cgroup_read = clock::monotonic();
        // It locks slots, whose holder may be changing the options.
        let current = self.control.options.lock().clone();
        let evictable = self.evictable(engine, &current, limits);
        let mut options = self.control.options.lock();
        if with_limit {
            let before = std::mem::replace(&mut options.system, SystemMemory::read());
            if before != options.system || (is_shared && self.cgroup.is_none()) {
                self.cgroup = CgroupUsage::directory();
            }
        }
        let external = self.cgroup.as_ref().filter(|_| is_shared).map_or(0, |directory| {
            let before = memory::anonymous();
            let usage = CgroupUsage::read(directory);
            usage.other.saturating_add(usage.anonymous.saturating_sub(before.max(memory::anonymous())))
        });
        options.apply(Limits { external, evictable, ..limits });
    }

    /// It matters only for the reserve of a node that is nearly full.
    fn evictable(&mut self, engine: &Engine, options: &Options, limits: Limits) -> u64 {
        if limits.maxmemory != UNLIMITED || !limits.evicts || !options.spares_keys() {
            UNLIMITED
        } else if BUDGET.data() < Share::Request.of(limits.process) {
            0
        } else if options.settings.memory.databases.is_empty() {
            engine.expiring_bytes(&mut self.rng)
        } else {
            memory::borrowers(&options.settings.memory, engine).map(|(_, bytes)| bytes).sum()
        }
    }

    /// Returns whether the period's work is due.
    fn end_period(&mut self) -> bool {
        let is_idle =
            !self.control.was_active.swap(false, Relaxed) && BUDGET.process_state() == ProcessState::Steady;
        self.idle_periods = if is_idle { self.idle_periods + 1 } else { 0 };
        self.idle_periods <= SETTLING_PERIODS || self.idle_periods.is_multiple_of(IDLE_PERIODS)
    }
}

/// What the container needs now: what the kernel cannot reclaim, and the running code.
fn charged_to_cgroup() -> u64 {
    let Some(directory) = CgroupUsage::directory() else { return 0 };
    let usage = CgroupUsage::read(&directory);
    usage.anonymous + usage.other + CODE_MARGIN
}

/// The free bytes to return. A full cache keeps some, as far as its target allows, because it will soon need them.
fn excess_idle(limits: Limits) -> u64 {
    if BUDGET.data() < limits.lowest() / 2 {
        return u64::MAX;
    }
    BUDGET.measure();
    let idle = SLABS.stats().idle;
    idle - idle
        .saturating_sub(BUDGET.above_target(limits.allowed_holes() / 4))
        .min(limits.allowed_holes() / 4 * 5)
}
