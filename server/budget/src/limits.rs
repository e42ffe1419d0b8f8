//! The limits, and every fraction of them.
//!
//! ```text
//! memory-limit ┬ margin for growth between two measurements
//! ceiling      ┼ long replies wait above this, and large requests must fit below it
//! gate         ┼ writes wait above this
//! target       ┼ reclaiming starts above this; reservations lower it
//! planned      ┼ data + backlog + buffers + overhead + allowed holes
//! ```

use std::time::Duration;

pub(crate) const MIB: u64 = 1 << 20;

/// Stands for the absence of a limit.
pub const UNLIMITED: u64 = u64::MAX;

/// A smaller allocation is never refused; the margin covers it.
pub const LARGE: usize = 1 << 20;

/// A request with smaller buffers needs no reservation.
pub const RESERVED_FROM: usize = 64 * 1024;

/// A read with a reply up to this length never waits for memory.
pub const SHORT_REPLY: usize = 16 * 1024;

/// The least margin, step and holes of a large node. They shrink with a limit below this size.
const SMALL_NODE: u64 = 128 * MIB;
const MARGIN_MIN: u64 = 4 * MIB;
const STEP_MIN: u64 = 2 * MIB;
const HOLES_MIN: u64 = MIB;

/// What the console's threads and reports take while it is open.
pub const CONSOLE_MARGIN: u64 = 3 * MIB / 2;

/// What a thread may allocate unnoticed.
const THREAD_MARGIN: u64 = MIB / 4;

/// What a container keeps for the code that runs. The kernel could reclaim those pages, but would have to read them again at once.
pub const CODE_MARGIN: u64 = 6 * MIB;

/// A client that neither sends nor reads for this long may lose its buffers to others.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// For how long a cache that cannot free memory has requests wait, before it refuses them.
pub(crate) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    /// The most that a request or its reply may need, and still be sure to finish. Also all subscriptions together.
    Request,
    /// The most that is evicted for it. Estimates and spare capacity make that more than it needs.
    Estimate,
    /// The buffers of all clients in a full node.
    Clients,
    /// Their unread messages, and watched or awaited keys.
    Queues,
    /// The keys that tracking clients have read.
    Tracking,
    /// The open cursors of queries.
    Cursors,
    /// The cached EVAL texts, and again the scripts that were loaded.
    Scripts,
    /// Each of the logs of commands and denials.
    Log,
    /// The reservations that are admitted beside one of any size.
    SmallRequests,
    /// The buffers without a reservation for which keys are evicted.
    Buffers,
    /// The default backlog at its largest.
    Backlog,
    /// What a shard's default backlog may grow to for a replica that is behind, if that exceeds the option's default.
    Lag,
    /// What it keeps beyond the needs of its consumers.
    History,
    /// The same, if some consumers may be behind without its knowledge.
    DelayedHistory,
    /// The distance between two marks, and the holes that are not worth a walk over all keys.
    Step,
    /// The margin above the ceiling.
    Margin,
    /// What writers may add while compression works.
    Overshoot,
    /// What arriving slots leave to clients.
    BesideSlots,
    /// What the kernel may take before the data gives way: half of what `memory-limit auto` leaves it.
    Kernel,
    /// What the node keeps, whatever else runs in its container.
    Own,
    /// The growth of all IO threads' caches of free blocks.
    ThreadCaches,
    /// The unsent bytes in one client's socket.
    Socket,
}

impl Share {
    /// That part of so many bytes.
    #[inline]
    pub const fn of(self, bytes: u64) -> u64 {
        bytes
            / match self {
                Self::Estimate | Self::Buffers | Self::Backlog => 2,
                Self::Request | Self::Cursors => 3,
                Self::Own => 4,
                Self::Queues => 6,
                Self::Clients | Self::DelayedHistory | Self::Scripts => 8,
                Self::Tracking => 16,
                Self::Lag => 20,
                Self::SmallRequests | Self::BesideSlots | Self::Log => 32,
                Self::Overshoot | Self::Kernel => 64,
                Self::Step => 96,
                Self::History => 128,
                Self::Margin => 256,
                Self::ThreadCaches => 1024,
                Self::Socket => 16_384,
            }
    }
}

const _: () = assert!(
    Share::Estimate.of(MIB) + 2 * Share::Clients.of(MIB) < MIB,
    "the largest request fits beside the others"
);
const _: () = assert!(
    Share::Request.of(MIB) + Share::Queues.of(MIB) <= Share::Buffers.of(MIB),
    "a cache evicts for all subscriptions and messages"
);

/// A fixed size in a small node, where it is still at least `least`.
pub(crate) fn scaled(bytes: u64, limit: u64, least: u64) -> u64 {
    let size = if limit < SMALL_NODE { bytes * limit / SMALL_NODE } else { bytes };
    size.max(least)
}

/// The limits, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub maxmemory: u64,
    /// `memory-limit`.
    pub process: u64,
    /// What `memory-limit auto` would be.
    pub container: u64,
    /// What the container is charged beside this process's own pages.
    pub external: u64,
    pub threads: u64,
    /// False with an explicit `activedefrag no`. The node then compacts only when it is above its target.
    pub compacts_routinely: bool,
    /// False with an explicit `repl-backlog-size`.
    pub has_default_backlog: bool,
    /// Whether any policy evicts.
    pub evicts: bool,
    /// About how much of the data the policies may evict. [`UNLIMITED`] if that is any key.
    pub evictable: u64,
    /// What the console needs is kept free, so that opening it evicts nothing. 0 without an HTTP port.
    pub console: u64,
    /// The console has been opened, so the process may take that memory.
    pub is_inspected: bool,
}

impl Limits {
    pub(crate) const NONE: Self = Self {
        maxmemory: UNLIMITED,
        process: UNLIMITED,
        container: UNLIMITED,
        external: 0,
        threads: 1,
        compacts_routinely: true,
        has_default_backlog: true,
        evicts: true,
        evictable: UNLIMITED,
        console: 0,
        is_inspected: false,
    };

    pub fn lowest(self) -> u64 {
        self.maxmemory.min(self.process)
    }

    /// What is always kept free. A node that cannot evict for its buffers needs their share in advance, unless `maxmemory`
    /// says how much it may hold. Keys that it can evict may borrow that memory; half of them count, as their size is an estimate.
    pub(crate) fn reserve(self) -> u64 {
        let is_needed = self.process != UNLIMITED && self.maxmemory == UNLIMITED;
        let lent = if self.evicts { self.evictable / 2 } else { 0 };
        if is_needed { Share::Clients.of(self.process).saturating_sub(lent) } else { 0 }
    }

    /// The size of a buffer that has so many bytes in a large node. It shrinks with `memory-limit` in a small one.
    pub fn buffer(self, bytes: usize) -> usize {
        scaled(bytes as u64, self.process, 0) as usize
    }

    pub fn allowed_holes(self) -> u64 {
        Share::Step.of(self.lowest()).max(scaled(HOLES_MIN, self.lowest(), MIB / 2))
    }

    /// By how much a thread's cache of free blocks may grow.
    pub fn cache_growth(self) -> u64 {
        (Share::ThreadCaches.of(self.lowest()) / self.threads.max(1)).min(THREAD_MARGIN)
    }

    /// A smaller change between two measurements counts as none.
    pub(crate) fn noise(self) -> u64 {
        self.allowed_holes() / 2
    }

    /// What the container leaves of a limit for the process. A `memory-limit` above the container's is taken as it is.
    pub(crate) fn within_container(self, limit: u64) -> u64 {
        if self.container == UNLIMITED || self.process > self.container {
            return limit;
        }
        let taken = CODE_MARGIN + self.external.saturating_sub(Share::Kernel.of(self.container));
        limit.min(self.container.saturating_sub(taken).max(Share::Own.of(self.container)))
    }

    pub(crate) fn ceiling(self, limit: u64) -> u64 {
        let limit = self.within_container(limit);
        // An allocation below `LARGE` is not announced.
        let least = scaled(2 * MIB, limit, LARGE as u64);
        let threads = (least + self.threads * THREAD_MARGIN).min(Share::Clients.of(limit));
        limit.saturating_sub(Share::Margin.of(limit).max(threads).max(scaled(MARGIN_MIN, limit, 0)))
    }

    /// The distance between two marks.
    pub(crate) fn step(self) -> u64 {
        Share::Step.of(self.process).max(scaled(STEP_MIN, self.process, MIB / 2))
    }

    /// `demand` is the memory that requests have reserved, and not allocated yet.
    pub(crate) fn marks(self, demand: u64) -> Marks {
        let step = self.step();
        let ceiling = self.ceiling(self.process);
        let gate = ceiling.saturating_sub(step);
        let highest = gate.saturating_sub(step.max(self.reserve()));
        let without_console = highest.saturating_sub(self.console);
        let target = if self.is_inspected { highest } else { without_console };
        let target = target.min(ceiling.saturating_sub(demand));
        Marks { ceiling, gate, target, planned: target.min(without_console).saturating_sub(step) }
    }
}

/// Without `memory-limit`, all are far above any usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Marks {
    pub(crate) ceiling: u64,
    pub(crate) gate: u64,
    pub(crate) target: u64,
    pub(crate) planned: u64,
}
