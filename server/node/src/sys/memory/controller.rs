//! What to do about memory: a pure function from the node's usage to its next state, and from that to a command's admission.
//!
//! Two things can run short, and each has its states. The *data* can exceed its limit: then compression goes first, and eviction or
//! refusal follows ([`DataState`]). The *process* can approach `memory-limit`, because of holes, buffers or code: then it returns
//! free pages, compacts, and only last lowers the data's limit ([`ProcessState`]).
//!
//! ```text
//! memory-limit ┬ margin for growth between two measurements
//! ceiling      ┼ reads wait above this, and large requests must fit below it
//! gate         ┼ writes wait above this
//! target       ┼ reclaiming starts above this; a large request lowers it
//! planned      ┼ data + backlog + buffers + overhead + allowed holes
//! ```

pub(super) const MIB: u64 = 1 << 20;

/// Stands for the absence of a limit.
pub(crate) const UNLIMITED: u64 = u64::MAX;

/// Writers may add this part of a limit while compression works.
const OVERSHOOT: u64 = 64;

/// The buffers of clients may take this part of `memory-limit`.
const BUFFER_SHARE: u64 = 8;

/// Eviction holds the data this close to its limit.
const EVICTION_SLACK: u64 = MIB / 4;

/// mimalloc reuses the holes of a full page only once this part of it is free.
const UNUSABLE_SHARE: u64 = 8;

/// Compaction is not started for less.
const COMPACTION_MIN: u64 = MIB / 4;

/// The limits, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) maxmemory: u64,
    pub(crate) process: u64,
    /// False with an explicit `activedefrag no`.
    pub(crate) may_compact: bool,
    /// False with an explicit `repl-backlog-size`.
    pub(crate) has_default_backlog: bool,
    /// Whether any policy evicts.
    pub(crate) evicts: bool,
}

impl Limits {
    pub(crate) const NONE: Self = Self {
        maxmemory: UNLIMITED,
        process: UNLIMITED,
        may_compact: true,
        has_default_backlog: true,
        evicts: true,
    };

    pub(crate) fn lowest(self) -> u64 {
        self.maxmemory.min(self.process)
    }

    /// The demand that is always kept free. A node that cannot evict for its buffers needs their share in advance, unless
    /// `maxmemory` says how much it may hold.
    pub(crate) fn least_demand(self) -> u64 {
        let is_needed = self.process != UNLIMITED && self.maxmemory == UNLIMITED && !self.evicts;
        if is_needed { self.process / BUFFER_SHARE } else { 0 }
    }

    /// The holes that are not worth a walk over all keys.
    pub(crate) fn allowed_holes(self) -> u64 {
        (self.lowest() / 96).max(MIB)
    }

    /// A smaller change between two measurements counts as none.
    fn noise(self) -> u64 {
        self.allowed_holes() / 2
    }
}

/// The marks below `memory-limit`. Without that limit, all are far above any usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Marks {
    pub(crate) ceiling: u64,
    pub(crate) gate: u64,
    pub(crate) target: u64,
    planned: u64,
    /// The buffers that a full node allows before it disconnects their clients.
    pub(crate) buffer_share: u64,
    /// The buffers for which keys are evicted, which include those of snapshots and scripts.
    pub(crate) buffers_max: u64,
    demand: u64,
}

impl Marks {
    /// `demand` is the memory that a recent large request asked for.
    pub(crate) fn new(limit: u64, demand: u64) -> Self {
        let step = (limit / 96).max(2 * MIB);
        let ceiling = limit.saturating_sub((limit / 256).max(4 * MIB));
        let gate = ceiling.saturating_sub(step);
        let target = gate.saturating_sub(step.max(demand));
        Self {
            ceiling,
            gate,
            target,
            planned: target.saturating_sub(step),
            buffer_share: (limit / BUFFER_SHARE).max(demand),
            buffers_max: limit / 4,
            demand,
        }
    }

    /// The most that the data may take, of a `budget` for all allocations.
    #[inline]
    pub(crate) fn data_limit(self, budget: u64, backlog: u64, buffers: u64) -> u64 {
        // The budget already leaves the demand free, which becomes a buffer when it is met.
        budget.saturating_sub(backlog + buffers.min(self.buffers_max).saturating_sub(self.demand))
    }
}

/// One measurement, in bytes.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Usage {
    /// The allocations that eviction answers for.
    pub(crate) data: u64,
    pub(crate) backlog: u64,
    /// All other allocations.
    pub(crate) buffers: u64,
    /// The kernel's figure.
    pub(crate) resident: u64,
    /// Empty slabs that are resident, and slabs that compaction would empty.
    pub(crate) idle: u64,
    pub(crate) sparse: u64,
    pub(crate) demand: u64,
    /// The node is loading, or is a replica.
    pub(crate) is_loading: bool,
    /// The lowest limit that is exceeded while compression may still free memory.
    pub(crate) compressing_for: Option<u64>,
    /// The background work of compression has not paused.
    pub(crate) is_compressing: bool,
    pub(crate) can_evict: bool,
}

impl Usage {
    fn allocated(&self) -> u64 {
        self.data + self.backlog + self.buffers
    }
}

/// What has happened since the last measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// Only commands and a part of the state's work.
    Progress,
    /// Free pages were returned to the system, as they are once a second.
    Released,
    /// A compaction has ended, and left so many bytes of its slabs in use.
    Compacted {
        stuck: u64,
    },
    Defragmented,
}

/// How the node treats data above a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DataState {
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
pub(crate) enum ProcessState {
    Steady,
    /// Free pages are returned to the system.
    Releasing,
    /// Entries move out of sparse slabs.
    Compacting,
    /// Collections and large values move out of sparse pages.
    Defragmenting,
    /// Keys are evicted until the data is within its limit.
    Evicting,
    /// The process is above the target, and nothing can be reclaimed.
    Tight,
    /// The same above the gate, so writes that need memory are refused.
    Exhausted,
}

/// What a command may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Run,
    /// Until the controller has taken its next step.
    Wait,
    Refuse,
}

impl DataState {
    /// For a write that finds a limit exceeded while compression may still free memory. Otherwise it evicts.
    pub(crate) fn admit(self, data: u64) -> Admission {
        match self {
            Self::Loading => Admission::Run,
            Self::Settling { ceiling } | Self::Compressing { ceiling } if data <= ceiling => Admission::Run,
            Self::Settling { .. } | Self::Compressing { .. } | Self::Serving => Admission::Wait,
        }
    }

    fn next(self, usage: &Usage) -> Self {
        // The ceiling follows the data down, so writers go on as fast as compression frees memory.
        let ceiling_for = |limit: u64| usage.data.saturating_add(limit / OVERSHOOT);
        match (self, usage.compressing_for) {
            _ if usage.is_loading => Self::Loading,
            (Self::Loading, _) => Self::Settling { ceiling: ceiling_for(usage.data) },
            (Self::Settling { ceiling }, _) if usage.is_compressing && usage.data <= ceiling => {
                Self::Settling { ceiling: ceiling.min(ceiling_for(usage.data)) }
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
            Self::Steady
            | Self::Releasing
            | Self::Compacting
            | Self::Defragmenting
            | Self::Evicting
            | Self::Tight => Admission::Wait,
        }
    }

    /// As INFO shows it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Steady => "steady",
            Self::Releasing => "releasing",
            Self::Compacting => "compacting",
            Self::Defragmenting => "defragmenting",
            Self::Evicting => "evicting",
            Self::Tight => "tight",
            Self::Exhausted => "exhausted",
        }
    }
}

/// The last remedy for overhead, with the resident memory at that time. Each is repeated only once that has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Remedy {
    None,
    Evicted(u64),
    Defragmented(u64),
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
    /// The resident memory that is neither allocated nor reclaimable: code, stacks, rounding, and holes that stay.
    pub(crate) overhead: u64,
    /// The overhead that the last defragmentation left.
    defragmented: u64,
    /// Kept free for holes that neither writes nor defragmentation can use yet, as scattered evictions of collections leave them.
    unusable: u64,
    /// The sparse slabs that the last compaction could not empty.
    stuck: u64,
    remedy: Remedy,
    stall: Stall,
}

impl Controller {
    pub(crate) const NEW: Self = Self {
        data: DataState::Loading,
        process: ProcessState::Steady,
        overhead: 0,
        // About what code, stacks and partly filled slabs take.
        defragmented: 24 * MIB,
        unusable: 0,
        stuck: 0,
        remedy: Remedy::None,
        stall: Stall { resident: 0, allocated: 0, demand: 0 },
    };

    /// The memory for all allocations.
    pub(crate) fn budget(&self, limits: Limits, demand: u64) -> u64 {
        Marks::new(limits.process, demand)
            .planned
            .saturating_sub(self.overhead + self.unusable + limits.allowed_holes())
    }

    /// Whether the controller has found that it cannot make room for a request of so many bytes.
    pub(crate) fn refuses_demand(&self, bytes: u64) -> bool {
        matches!(self.process, ProcessState::Tight | ProcessState::Exhausted) && self.stall.demand >= bytes
    }

    pub(crate) fn next(mut self, limits: Limits, usage: &Usage, event: Event) -> Self {
        use ProcessState::{Compacting, Defragmenting, Evicting, Exhausted, Releasing, Steady, Tight};
        let marks = Marks::new(limits.process, usage.demand);
        let limit = marks.data_limit(self.budget(limits, usage.demand), usage.backlog, usage.buffers);
        let sparse = if limits.may_compact { usage.sparse } else { 0 };
        let overhead = usage.resident.saturating_sub(usage.allocated() + usage.idle + sparse);
        // Buffers that are allocated and not yet touched are not resident, but soon will be.
        let footprint = usage.resident.max(usage.allocated() + self.overhead);
        let is_above_target = footprint > marks.target;
        let must_evict = usage.can_evict && usage.data > limit.saturating_add(EVICTION_SLACK);
        let noise = limits.noise();
        self.data = self.data.next(usage);
        self.stuck = self.stuck.min(sparse);
        let movable = sparse - self.stuck;
        if usage.data < self.unusable {
            self.unusable = 0;
        }

        let stalled = if footprint > marks.gate { Exhausted } else { Tight };
        self.process = match (self.process, event) {
            (Compacting, Event::Compacted { stuck }) => {
                self.stuck = stuck;
                if is_above_target { Releasing } else { Steady }
            }
            (Defragmenting, Event::Defragmented) => {
                self.defragmented = overhead;
                Releasing
            }
            (busy @ (Compacting | Defragmenting), _) => busy,
            _ if !is_above_target => {
                self.remedy = Remedy::None;
                if event == Event::Released {
                    // Holes beyond this are defragmented when their memory is needed.
                    let lasting =
                        if limits.may_compact { self.overhead.max(self.tolerated(limits)) } else { u64::MAX };
                    self.follow_overhead(overhead.min(lasting), limit.saturating_sub(usage.data), noise);
                }
                if movable > limits.allowed_holes() { Compacting } else { Steady }
            }
            // Holes are returned as they form, because eviction may take memory meanwhile.
            (Evicting, _) if must_evict && (footprint <= marks.gate || movable + usage.idle < noise) => {
                Evicting
            }
            // Only now is the measurement free of pages that are about to be returned.
            (Releasing, Event::Released) => {
                self.follow_overhead(overhead, 0, noise);
                if movable >= COMPACTION_MIN.max(noise / 2) {
                    Compacting
                } else if must_evict {
                    Evicting
                } else {
                    self.stall = Stall {
                        resident: usage.resident,
                        allocated: usage.allocated(),
                        demand: usage.demand,
                    };
                    self.next_remedy(limits, usage, overhead).unwrap_or(stalled)
                }
            }
            (Tight | Exhausted, _) => {
                let has_changed = self.stall.resident.abs_diff(usage.resident) > noise
                    || self.stall.allocated.abs_diff(usage.allocated()) > noise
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
        if event == Event::Released && self.process != Compacting {
            // Blocks that threads or snapshots held may have been freed since.
            self.stuck -= self.stuck / 8;
        }
        self
    }

    /// The overhead that is not worth a defragmentation.
    fn tolerated(&self, limits: Limits) -> u64 {
        self.defragmented + 2 * limits.allowed_holes()
    }

    /// What is left to try when the measured `overhead` keeps the process above its target.
    fn next_remedy(&mut self, limits: Limits, usage: &Usage, overhead: u64) -> Option<ProcessState> {
        let noise = limits.noise();
        if limits.may_compact && overhead > self.tolerated(limits) {
            return Some(ProcessState::Defragmenting);
        }
        if overhead <= self.overhead {
            return None;
        }
        let is_eviction_useful = match self.remedy {
            Remedy::None => true,
            // Without compaction, only further eviction empties a sparse slab.
            _ if !limits.may_compact && usage.sparse > noise => true,
            Remedy::Evicted(then) | Remedy::Defragmented(then) => then.abs_diff(usage.resident) > noise,
        };
        if is_eviction_useful {
            self.remedy = Remedy::Evicted(usage.resident);
            self.overhead = overhead;
            Some(ProcessState::Evicting)
        } else if let Remedy::Evicted(then) = self.remedy
            && limits.may_compact
        {
            self.remedy = Remedy::Defragmented(then);
            Some(ProcessState::Defragmenting)
        } else if limits.may_compact
            && usage.can_evict
            && usage.resident > Marks::new(limits.process, usage.demand).gate
            && self.unusable < usage.data / 4
        {
            // A cache that refused writes would never fill its holes, so it makes them large enough to be moved into.
            self.unusable += usage.data / UNUSABLE_SHARE;
            self.remedy = Remedy::Evicted(usage.resident);
            Some(ProcessState::Evicting)
        } else {
            None
        }
    }

    /// Follows the overhead as far as that evicts nothing. Eviction leaves holes, which would otherwise cause more eviction.
    fn follow_overhead(&mut self, measured: u64, free: u64, noise: u64) {
        if measured > self.overhead {
            self.overhead += (measured - self.overhead).min(free);
        } else if measured + noise < self.overhead {
            self.overhead = measured;
            self.defragmented = self.defragmented.min(measured.max(Self::NEW.defragmented));
        }
    }
}

#[cfg(test)]
mod tests;
