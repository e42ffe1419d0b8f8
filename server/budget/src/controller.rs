//! What to do about memory: a pure function from the node's usage to its next state, and from that to a command's admission.
//!
//! Two things can run short, and each has its states. The *data* can exceed its limit: then compression goes first, and eviction or
//! refusal follows ([`DataState`]). The *process* can approach `memory-limit`, because of holes or buffers: then it returns
//! free pages, compacts, and only last lowers the data's limit ([`ProcessState`]).

use std::time::Duration;

use crate::limits::{Limits, MIB, REFUSAL_TIMEOUT, Share};

/// Eviction holds the data this close to its limit.
const EVICTION_SLACK: u64 = MIB / 4;

/// What the thread that does the work has found.
#[derive(Debug, Default, Clone, Copy)]
pub struct Report {
    pub now: Duration,
    /// Free pages that are resident, and slabs that compaction would empty.
    pub idle: u64,
    pub sparse: u64,
    /// The node is loading, or is a replica.
    pub is_loading: bool,
    /// Writes are paused, and with them eviction.
    pub is_paused: bool,
    /// The lowest limit that is exceeded while compression may still free memory.
    pub compressing_for: Option<u64>,
    /// The background work of compression has not paused.
    pub is_compressing: bool,
}

/// One measurement, in bytes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    pub(crate) allocated: u64,
    /// The part of that which eviction answers for.
    pub(crate) data: u64,
    pub(crate) data_limit: u64,
    /// The kernel's figure. While a request waits, at least the allocator's pages.
    pub(crate) resident: u64,
    /// The size of all reservations, and what they have yet to allocate.
    pub(crate) reserved: u64,
    pub(crate) demand: u64,
    pub(crate) can_evict: bool,
}

/// What has happened since the last measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// Only commands and a part of the state's work.
    Progress,
    /// Free pages were returned to the system, as they are once a second.
    Released,
    /// A compaction has ended, and found so many bytes of slabs that it cannot empty.
    Compacted { stuck: u64 },
}

/// How the node treats data above a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataState {
    /// The data comes from a file or another node. It fitted there, so it is worth the slower level of compression.
    Loading,
    /// Loading has ended, and compression has not. Writers evict nothing until they have taken the data above `ceiling`.
    Settling { ceiling: u64 },
    /// Writers evict, or are refused.
    Serving,
    /// Compression is freeing memory. Writers evict nothing, and wait above `ceiling`.
    Compressing { ceiling: u64 },
}

/// How the node keeps the process within `memory-limit`, and its holes small.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessState {
    Steady,
    /// Free pages are returned to the system.
    Releasing,
    /// Blocks move out of sparse slabs.
    Compacting,

    /// Keys are evicted until the data is within its limit.
    Evicting,
    /// The process is above the target, and nothing can be reclaimed.
    Tight,
    /// The same above the gate, so writes that need memory are refused.
    Exhausted,
}

/// What a command may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    Run,
    /// Until the controller has taken its next step.
    Wait,
    Refuse,
}

impl DataState {
    /// For a write that finds a limit exceeded while compression may still free memory. Otherwise it evicts.
    pub fn admit(self, data: u64, has_waited: bool) -> Admission {
        match self {
            Self::Loading => Admission::Run,
            // The excess is so small that the controller does not see it while the write waits.
            Self::Serving if has_waited => Admission::Run,
            Self::Settling { ceiling } | Self::Compressing { ceiling } if data <= ceiling => Admission::Run,
            Self::Settling { .. } | Self::Compressing { .. } | Self::Serving => Admission::Wait,
        }
    }

    pub(crate) fn next(self, data: u64, report: &Report) -> Self {
        // The ceiling follows the data down, so writers go on as fast as compression frees memory.
        let ceiling_for = |limit: u64| data.saturating_add(Share::Overshoot.of(limit));
        match (self, report.compressing_for) {
            _ if report.is_loading => Self::Loading,
            (Self::Loading, _) => Self::Settling { ceiling: ceiling_for(data) },
            (Self::Settling { ceiling }, _) if report.is_compressing && data <= ceiling => {
                Self::Settling { ceiling: ceiling.min(ceiling_for(data)) }
            }
            (Self::Compressing { ceiling }, Some(limit)) => {
                Self::Compressing { ceiling: ceiling.min(ceiling_for(limit)) }
            }
            (Self::Settling { .. } | Self::Serving, Some(limit)) => {
                Self::Compressing { ceiling: ceiling_for(limit) }
            }
            (Self::Settling { .. } | Self::Serving | Self::Compressing { .. }, None) => Self::Serving,
        }
    }
}

impl ProcessState {
    /// For a command that finds the process above its mark: the gate for a write that needs memory, the ceiling for a read.
    pub(crate) fn admit(self, needs_memory: bool) -> Admission {
        match self {
            Self::Exhausted if needs_memory => Admission::Refuse,
            Self::Exhausted => Admission::Run,
            Self::Steady | Self::Releasing | Self::Compacting | Self::Evicting | Self::Tight => {
                Admission::Wait
            }
        }
    }

    /// Whether nothing more can be reclaimed.
    pub(crate) fn is_stalled(self) -> bool {
        matches!(self, Self::Tight | Self::Exhausted)
    }

    /// As INFO shows it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Releasing => "releasing",
            Self::Compacting => "compacting",

            Self::Evicting => "evicting",
            Self::Tight => "tight",
            Self::Exhausted => "exhausted",
        }
    }
}

/// The process when keys were last evicted for its overhead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Eviction {
    resident: u64,
    /// All allocations that are not data.
    buffers: u64,
}

/// The figures with which the state became tight or exhausted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stall {
    resident: u64,
    allocated: u64,
    demand: u64,
}

/// The states, and what the controller has learned about the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Controller {
    pub(crate) data: DataState,
    pub(crate) process: ProcessState,
    /// The resident memory that is neither allocated nor reclaimable: stacks, rounding, and holes that stay.
    pub(crate) overhead: u64,
    last_measured: u64,
    /// The sparse slabs that the last compaction could not empty.
    stuck: u64,
    /// Eviction for overhead is repeated only once one of these figures has changed.
    evicted_at: Option<Eviction>,
    stall: Stall,
    /// When memory was last freed or plentiful, and how long ago that was.
    progressed_at: Duration,
    stalled_for: Duration,
    /// Since when the process has been above the gate, and for how long.
    closed_since: Option<Duration>,
    pub(crate) closed_for: Duration,
    /// Whether requests should wait through a stall, which eviction may yet resolve.
    pub(crate) may_recover: bool,
    /// A pause of writes keeps a cache from evicting.
    pub(crate) is_paused: bool,
}

impl Controller {
    pub(crate) const NEW: Self = Self {
        data: DataState::Loading,
        process: ProcessState::Steady,
        overhead: 0,
        last_measured: 0,
        stuck: 0,
        evicted_at: None,
        stall: Stall { resident: 0, allocated: 0, demand: 0 },
        progressed_at: Duration::ZERO,
        stalled_for: Duration::ZERO,
        closed_since: None,
        closed_for: Duration::ZERO,
        may_recover: false,
        is_paused: false,
    };

    /// Whether a request for so many bytes should stop waiting. Memory that was freed since the stall gets a moment to return.
    pub(crate) fn refuses(&self, bytes: u64, allocated: u64, waited: Duration, expects_help: bool) -> bool {
        let is_outdated = allocated + MIB < self.stall.allocated && waited < REFUSAL_TIMEOUT / 50;
        let is_stalled = self.process.is_stalled() && self.stall.demand >= bytes && !is_outdated;
        let is_hopeless = !self.may_recover && !expects_help;
        (is_stalled && (is_hopeless || waited.min(self.stalled_for) > REFUSAL_TIMEOUT))
            || waited > 6 * REFUSAL_TIMEOUT
    }

    fn movable(&self, report: &Report) -> u64 {
        report.sparse.saturating_sub(self.stuck)
    }

    /// What is resident once all allocations have been written.
    pub(crate) fn expected(&self, usage: &Usage, report: &Report) -> u64 {
        usage.allocated + self.overhead + report.idle + self.movable(report)
    }

    pub(crate) fn next(mut self, limits: Limits, usage: &Usage, report: &Report, event: Event) -> Self {
        use ProcessState::{Compacting, Evicting, Exhausted, Releasing, Steady, Tight};
        let marks = limits.marks(usage.demand);
        let movable = self.movable(report);
        // Blocks that are not written yet hide as much overhead.
        let overhead = usage.resident.saturating_sub(usage.allocated + report.idle + movable);
        let footprint = usage.resident.max(self.expected(usage, report));
        let is_above_target = footprint > marks.target;
        let must_evict = usage.can_evict && usage.data > usage.data_limit.saturating_add(EVICTION_SLACK);
        let noise = limits.noise();
        let error = noise + usage.reserved;
        // The figures are read one after the other, and what other threads free or allocate in between looks like overhead.
        let is_confirmed = overhead <= self.last_measured.max(self.overhead) + noise;
        // Buffers that come and go may have taken what eviction freed, so the resident memory no longer shows its effect.
        let buffers = usage.allocated.saturating_sub(usage.data);
        self.evicted_at = self.evicted_at.filter(|then| then.buffers.abs_diff(buffers) <= noise);
        self.data = self.data.next(usage.data, report);
        self.stuck = self.stuck.min(report.sparse);
        self.may_recover = usage.can_evict;
        self.is_paused = report.is_paused && limits.evicts;
        self.closed_since = (footprint > marks.gate).then(|| self.closed_since.unwrap_or(report.now));
        self.closed_for = report.now.saturating_sub(self.closed_since.unwrap_or(report.now));

        let may_wait = usage.can_evict || (limits.evicts && !report.is_loading && usage.reserved > 0);
        let stalled = match self.closed_since {
            Some(_) if !may_wait || self.closed_for > REFUSAL_TIMEOUT => Exhausted,
            Some(_) | None => Tight,
        };
        self.process = match (self.process, event) {
            (Compacting, Event::Compacted { stuck }) => {
                self.stuck = stuck;
                if is_above_target { Releasing } else { Steady }
            }
            (Compacting, _) => Compacting,
            _ if !is_above_target => {
                self.evicted_at = None;
                if event == Event::Released {
                    self.follow_overhead(overhead, usage.data_limit.saturating_sub(usage.data), error);
                }
                if limits.compacts_routinely && movable > limits.allowed_holes() {
                    Compacting
                } else {
                    Steady
                }
            }
            // Holes are returned as they form if anything waits for them.
            (Evicting, _)
                if must_evict
                    && (footprint + usage.demand <= marks.gate || movable + report.idle < noise) =>
            {
                Evicting
            }
            // Only now is the measurement free of pages that are about to be returned.
            (Releasing, Event::Released) => {
                self.follow_overhead(overhead, 0, error);
                let is_eviction_useful =
                    self.evicted_at.is_none_or(|then| then.resident.abs_diff(usage.resident) > noise);
                if movable >= noise {
                    Compacting
                } else if must_evict {
                    Evicting
                } else if !is_confirmed {
                    Releasing
                } else if overhead > self.overhead && is_eviction_useful {
                    self.evicted_at = Some(Eviction { resident: usage.resident, buffers });
                    self.overhead = overhead;
                    Evicting
                } else {
                    self.stall =
                        Stall { resident: usage.resident, allocated: usage.allocated, demand: usage.demand };
                    stalled
                }
            }
            (Tight | Exhausted, _) => {
                let has_changed = self.stall.resident.abs_diff(usage.resident) > noise
                    || self.stall.allocated.abs_diff(usage.allocated) > noise
                    || usage.demand > self.stall.demand
                    || must_evict;
                let is_about_to_refuse = (self.process, stalled) == (Tight, Exhausted);
                if has_changed || is_about_to_refuse || event == Event::Released {
                    Releasing
                } else {
                    stalled
                }
            }
            (Steady | Releasing | Evicting, _) => Releasing,
        };
        if matches!(self.process, Steady | Compacting | Evicting) {
            self.progressed_at = report.now;
        }
        self.stalled_for = report.now.saturating_sub(self.progressed_at);
        if event == Event::Released && self.process != Compacting {
            // Blocks that threads or snapshots held may have been freed since.
            self.stuck -= self.stuck / 8;
        }
        self
    }

    /// Follows the overhead as far as that evicts nothing. Eviction leaves holes, which would otherwise cause more eviction.
    /// The measurement may be too low by the `error`, because buffers are not resident until they are written.
    fn follow_overhead(&mut self, measured: u64, free: u64, error: u64) {
        if measured > self.overhead {
            self.overhead += (measured - self.overhead).min(free);
        } else if measured + error < self.overhead {
            // Only a second measurement shows that the first did not fall between an allocation and its use.
            self.overhead = self.overhead.min(measured.max(self.last_measured));
        }
        self.last_measured = measured;
    }
}
