//! The accounts, and the controller's decisions as commands read them. Until a limit is near, those read only atomics.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use crate::controller::{Admission, Controller, DataState, Event, ProcessState, Report, Usage};
use crate::limits::{Limits, MIB, RESERVED_FROM, STALL_TIMEOUT, Share, UNLIMITED, scaled};
use crate::reservation::{Load, Reservations};

/// The least history that the default backlog keeps in a large node.
pub(crate) const HISTORY_MIN: u64 = 4 * MIB;

/// The most that the log keeps for a joining replica beyond the backlog. It fills the largest window twice.
const JOINING_LAG_MAX: u64 = 16 * MIB;

/// The most that a backlog keeps for replicas beyond its size. Only requests that are running, and eviction, can add so much.
const PINNED_MAX: u64 = 1024 * MIB;

/// How long the demand of a replica holds. It repeats it at least once a second.
const REPLICA_DEMAND_LIFETIME: Duration = Duration::from_millis(1500);

/// For how long writers wait before eviction's own events count as a flood.
const FLOOD_TIMEOUT: Duration = Duration::from_millis(500);

const PUBLISHER_DELAY_MAX: Duration = Duration::from_millis(20);

/// What a budget needs to know of its process, in bytes.
pub trait Process {
    /// The blocks in use.
    fn allocated(&self) -> u64;
    /// Those that are no data, and are in no [`Account`].
    fn exempt(&self) -> u64;
    /// The pages of slabs and large blocks, whether they have been written or not.
    fn committed(&self) -> u64;
    /// What running commands were admitted, and have yet to allocate.
    fn promised(&self) -> u64;
    /// The kernel's figure, without the program's clean pages. It is slow to read.
    fn resident(&self) -> u64;
    /// Whether the calling thread has allocated so many bytes since this last returned true.
    fn take_turnover(&self, bytes: u64) -> bool;
    /// Has [`Budget::step`] called soon.
    fn wake(&self);
}

/// Memory that does not count as data. Otherwise a node would evict its data for a slow replica, and have more to send it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account {
    /// The shard's backlog.
    Log,
    /// The backlog for Redis replicas.
    Stream,
    /// What those will be sent after their snapshots.
    Resyncs,
    /// Lua heaps and cached EVAL texts.
    Scripts,
    Buffers,
    /// The parts of the buffers that no reservation covers: messages for clients, their watched or awaited keys, and their channels.
    Pushes,
    Registrations,
    Subscriptions,
    /// How far arriving slots may take the data over its limit. They are dropped for that, and no other key is.
    Arriving,
}

/// How many bytes a backlog keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BacklogSize {
    /// Before the oldest record that a consumer needs.
    pub history: usize,
    /// In all.
    pub most: usize,
}

/// A number that every command reads, and that is therefore not written without need.
#[derive(Debug)]
pub(crate) struct Published(AtomicU64);

impl Published {
    pub(crate) const fn new(value: u64) -> Self {
        Self(AtomicU64::new(value))
    }

    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, value: u64) {
        if self.get() != value {
            self.0.store(value, Relaxed);
        }
    }
}

/// On a cache line apart from the counters.
#[derive(Debug)]
#[repr(align(64))]
struct Plan {
    limit: Published,
    ceiling: Published,
    gate: Published,
    target: Published,
    /// For all allocations, without any demand.
    allowance: Published,
    /// The demand that fits without eviction.
    slack: Published,
    reserve: Published,
    /// The expected resident memory beside the committed pages.
    uncommitted: Published,
}

/// See the crate.
#[derive(Debug)]
pub struct Budget<P> {
    pub process: P,
    state: Mutex<(Limits, Controller)>,
    plan: Plan,
    accounts: [AtomicU64; Account::Arriving as usize + 1],
    pub(crate) reservations: Reservations,
    /// Held while a thread takes free memory, so that two never count on the same.
    pub(crate) promising: Mutex<()>,
    /// The largest recent demand of a replica, and when it ends.
    replica_demand: (Published, Mutex<Duration>),
    /// Until when, in milliseconds, subscribers may still be reading what a blocked thread's evictions have queued. 0 afterwards.
    burst_until: Published,
    /// The last measurement.
    resident: Published,
    /// The data was above its limit, and no key was left to evict.
    has_nothing_to_evict: AtomicBool,
    /// Set by each step after which only eviction can help.
    may_evict_once: AtomicBool,
}

impl<P: Process> Budget<P> {
    /// One without limits.
    pub const fn new(process: P) -> Self {
        Self {
            process,
            state: Mutex::new((Limits::NONE, Controller::NEW)),
            plan: Plan {
                limit: Published::new(UNLIMITED),
                ceiling: Published::new(UNLIMITED),
                gate: Published::new(UNLIMITED),
                target: Published::new(UNLIMITED),
                allowance: Published::new(UNLIMITED),
                slack: Published::new(UNLIMITED),
                reserve: Published::new(0),
                uncommitted: Published::new(0),
            },
            accounts: [const { AtomicU64::new(0) }; _],
            reservations: Reservations::new(),
            promising: Mutex::new(()),
            replica_demand: (Published::new(0), Mutex::new(Duration::ZERO)),
            burst_until: Published::new(0),
            resident: Published::new(0),
            has_nothing_to_evict: AtomicBool::new(false),
            may_evict_once: AtomicBool::new(false),
        }
    }

    /// The limits hold for the next command.
    pub fn configure(&self, limits: Limits) {
        let state = &mut *self.state.lock();
        state.0 = limits;
        self.publish(limits, &state.1);
    }

    /// Lets the process take what was kept free for the console.
    pub fn note_inspection(&self) {
        let state = &mut *self.state.lock();
        state.0.is_inspected = true;
        self.publish(state.0, &state.1);
    }

    fn publish(&self, limits: Limits, controller: &Controller) {
        let marks = limits.marks(0);
        self.plan.ceiling.set(marks.ceiling);
        self.plan.gate.set(marks.gate);
        self.plan.target.set(marks.target);
        self.plan.allowance.set(marks.planned.saturating_sub(controller.overhead + limits.allowed_holes()));
        // A node that does not evict would only refuse writes for a demand.
        self.plan.slack.set(if limits.evicts { marks.ceiling - marks.target } else { UNLIMITED });
        self.plan.reserve.set(limits.reserve());
        self.plan.limit.set(limits.process);
    }

    /// Has the controller take a step. Returns the state whose work is due.
    pub fn step(&self, report: &Report, event: Event) -> ProcessState {
        self.note_replica_demand(0, report.now);
        if u128::from(self.burst_until.get()) < report.now.as_millis() {
            self.burst_until.set(0);
        }
        let committed = self.process.committed();
        // Admission counts unwritten pages too, so a request would wait in vain if the controller did not. Otherwise those are
        // left out, because a block that is being allocated has its pages before it is counted.
        let awaited = if self.has_unmet_demand() { committed } else { 0 };
        let usage = Usage {
            allocated: self.process.allocated(),
            data: self.data(),
            data_limit: self.data_limit(0),
            resident: self.measure().max(awaited),
            reserved: self.reservations.size.get(),
            demand: self.demand(),
            can_evict: self.limits().evicts
                && !report.is_loading
                && !report.is_paused
                && !self.has_nothing_to_evict(),
        };
        let mut state = self.state.lock();
        let limits = state.0;
        let next = state.1.next(limits, &usage, report, event);
        state.1 = next;
        self.publish(limits, &next);
        drop(state);
        self.plan.uncommitted.set(next.expected(&usage, report).saturating_sub(committed));
        self.may_evict_once
            .store(next.process == ProcessState::Evicting || next.process.is_stalled(), Relaxed);
        self.review_reservations(report.now);
        next.process
    }

    pub fn limits(&self) -> Limits {
        self.state.lock().0
    }

    pub(crate) fn controller(&self) -> Controller {
        self.state.lock().1
    }

    pub fn data_state(&self) -> DataState {
        self.controller().data
    }

    pub fn process_state(&self) -> ProcessState {
        self.controller().process
    }

    /// `memory-limit`, if there is one.
    #[inline]
    pub fn process_limit(&self) -> Option<u64> {
        Some(self.plan.limit.get()).filter(|&limit| limit != UNLIMITED)
    }

    /// A part of it. Without that limit, it is far above any usage.
    #[inline]
    pub fn share(&self, share: Share) -> usize {
        share.of(self.plan.limit.get()) as usize
    }

    #[inline]
    pub fn get(&self, account: Account) -> u64 {
        self.accounts[account as usize].load(Relaxed)
    }

    pub fn set(&self, account: Account, bytes: u64) {
        // Every write reads the accounts, and every batch sets that of the log.
        if self.get(account) != bytes {
            self.accounts[account as usize].store(bytes, Relaxed);
        }
    }

    /// Changes one part of an account.
    pub fn replace(&self, account: Account, old: u64, new: u64) {
        self.accounts[account as usize].fetch_add(new.wrapping_sub(old), Relaxed);
    }

    #[inline]
    pub fn backlog(&self) -> u64 {
        self.get(Account::Log) + self.get(Account::Stream)
    }

    /// The allocations that are neither data nor backlog.
    #[inline]
    pub fn buffers(&self) -> u64 {
        self.get(Account::Resyncs)
            + self.get(Account::Scripts)
            + self.get(Account::Buffers)
            + self.process.exempt()
    }

    /// The allocations that count towards [`Self::data_limit`].
    pub fn data(&self) -> u64 {
        self.process.allocated().saturating_sub(self.backlog() + self.buffers())
    }

    #[inline]
    fn demand(&self) -> u64 {
        self.reservations.wanted.get() + self.process.promised() + self.replica_demand.0.get()
    }

    /// What a replica asks its primary to evict for: its own clients, and whatever else has grown in its container.
    pub fn demand_for_primary(&self) -> u64 {
        let Some(limit) = self.process_limit() else { return 0 };
        let limits = self.limits();
        let alone = Limits { external: 0, ..limits }.within_container(limit);
        self.reserved_for_clients() + alone - limits.within_container(limit)
    }

    /// The primary's side of that.
    pub fn note_replica_demand(&self, bytes: u64, now: Duration) {
        let (demand, end) = &self.replica_demand;
        let bytes = self
            .process_limit()
            .filter(|_| self.limits().evicts)
            .map_or(0, |limit| bytes.min(Share::Estimate.of(limit)));
        let mut end = end.lock();
        if bytes > demand.get() {
            self.process.wake();
        }
        if bytes >= demand.get() || now > *end {
            demand.set(bytes);
            *end = now + REPLICA_DEMAND_LIFETIME;
        }
    }

    /// The effective limit: the lower of `maxmemory`, unless that is 0, and what `memory-limit` leaves. [`UNLIMITED`] without either.
    pub fn data_limit(&self, maxmemory: u64) -> u64 {
        self.limit_beside(maxmemory, self.backlog(), self.buffers())
    }

    #[inline]
    fn limit_beside(&self, maxmemory: u64, backlog: u64, buffers: u64) -> u64 {
        let maxmemory = if maxmemory == 0 { UNLIMITED } else { maxmemory };
        let Some(limit) = self.process_limit() else { return maxmemory };
        let buffers = buffers.min(Share::Buffers.of(limit) + self.reservations.size.get());
        let others = backlog
            + buffers.saturating_sub(self.plan.reserve.get())
            + self.demand().saturating_sub(self.plan.slack.get());
        self.plan.allowance.get().saturating_sub(others).min(maxmemory)
    }

    /// Whether the data, with so many bytes more, is above that limit.
    #[inline]
    pub fn is_above_limit(&self, maxmemory: u64, more: u64) -> bool {
        if maxmemory == 0 && self.process_limit().is_none() {
            return false;
        }
        let backlog = self.backlog();
        let buffers = self.buffers();
        let data =
            (self.process.allocated() + more).saturating_sub(backlog + buffers + self.get(Account::Arriving));
        data > self.limit_beside(maxmemory, backlog, buffers)
    }

    /// Whether keys must go although nobody writes. The console's reports count as data, but may use what is kept free for them.
    pub fn has_excess(&self, maxmemory: u64) -> bool {
        if !self.is_above_limit(maxmemory, 0) {
            return false;
        }
        let data = self.data();
        let limits = self.limits();
        let fits_margin = limits.is_inspected && data <= self.data_limit(0).saturating_add(limits.console);
        let fits_maxmemory = maxmemory == 0 || data <= maxmemory;
        let is_calm = self.demand() == 0 && self.above_target(0) == 0;
        !(fits_margin && fits_maxmemory && is_calm)
    }

    /// Whether a write that can evict nothing is refused. Reservations and spare backlog are worth evictions, but no refusal.
    pub fn is_full(&self, maxmemory: u64) -> bool {
        if !self.is_above_limit(maxmemory, 0) {
            return false;
        }
        let data = self.data().saturating_sub(self.get(Account::Arriving));
        let passing = if self.limits().evicts {
            self.reservations.size.get() + self.process.promised() + self.replica_demand.0.get()
        } else {
            0
        };
        data > self.data_limit(0).saturating_add(self.shrinkable_backlog() + passing)
            || (1..data).contains(&maxmemory)
    }

    pub fn has_nothing_to_evict(&self) -> bool {
        self.has_nothing_to_evict.load(Relaxed)
    }

    pub fn set_nothing_to_evict(&self, has_nothing: bool) {
        self.has_nothing_to_evict.store(has_nothing, Relaxed);
    }

    /// What the data does not need of its allowance.
    pub fn spare(&self) -> u64 {
        self.plan.allowance.get().saturating_sub(self.data() + self.backlog())
    }

    /// Counts a file in memory as [`Limits::external`] until the next measurement. Returns `false` if the data would have to give way.
    pub fn charge_file(&self, bytes: u64) -> bool {
        let before = self.limits();
        let after = Limits { external: before.external + bytes, ..before };
        let taken = before.within_container(before.process) - after.within_container(after.process);
        let displaces_data = taken > 0 && taken + self.buffers() + after.step() > self.spare();
        // The node does not shrink below its own share.
        let is_too_large = after.external + Share::Own.of(after.container) > after.container;
        if displaces_data || is_too_large {
            return false;
        }
        self.configure(after);
        true
    }

    /// What stalled clients may hold: their share, or more while the data does not need it.
    #[inline]
    pub fn client_limit(&self) -> u64 {
        self.process_limit().map_or(UNLIMITED, |limit| self.spare().max(Share::Clients.of(limit)))
    }

    /// By how much buffers exceed their `share`, as far as the data needs that memory.
    #[inline]
    fn excess(&self, buffers: u64, share: u64) -> u64 {
        if buffers <= share {
            return 0;
        }
        // What was evicted for buffers looks like spare memory.
        let lacking = (self.buffers() + self.share(Share::Step) as u64).saturating_sub(self.spare());
        lacking.min(buffers - share)
    }

    /// A node that cannot evict has only its reserve for them.
    #[inline]
    fn share_of_queues(&self) -> u64 {
        self.share(if self.plan.reserve.get() > 0 { Share::Clients } else { Share::Queues }) as u64
    }

    /// Whether clients have so many messages to read that publishers should slow down.
    #[inline]
    pub fn has_many_pushes(&self) -> bool {
        self.excess(self.get(Account::Pushes), self.share_of_queues() / 4 * 3) > 0
    }

    /// How long a publisher waits then. It grows as the queues near their share, so that a reader outlasts a short stall.
    pub fn publisher_delay(&self) -> Duration {
        let quarter = (self.share_of_queues() / 4).max(1);
        let excess = self.excess(self.get(Account::Pushes), 3 * quarter);
        PUBLISHER_DELAY_MAX.mul_f64(excess.min(quarter) as f64 / quarter as f64)
    }

    /// By how much pushes and registrations exceed their share.
    #[inline]
    pub fn excess_of_queues(&self) -> u64 {
        let mut share = self.share_of_queues();
        if self.is_burst() {
            share = share
                .max((self.share(Share::Buffers) as u64).saturating_sub(self.get(Account::Subscriptions)));
        }
        self.excess(self.get(Account::Pushes) + self.get(Account::Registrations), share)
    }

    /// A thread evicts in the middle of a request. Its subscribers get the events only afterwards, however promptly they read.
    pub fn note_burst(&self, now: Duration) {
        self.burst_until.set((now + STALL_TIMEOUT).as_millis() as u64);
    }

    #[inline]
    pub fn is_burst(&self) -> bool {
        self.burst_until.get() > 0
    }

    /// Whether subscriptions may take so many more bytes. A node that cannot evict shares its reserve between them and their messages.
    pub fn admits_subscriptions(&self, more: u64) -> bool {
        let share = if self.plan.reserve.get() > 0 {
            self.share(Share::Clients) / 2
        } else {
            self.share(Share::Request)
        };
        self.get(Account::Subscriptions) + more <= share as u64
            || self.buffers() + more + self.share(Share::Step) as u64 <= self.spare()
    }

    /// Whether messages pile up from a source that cannot slow down: a script, or eviction itself, whose events may exceed its keys.
    pub fn is_flooded(&self) -> bool {
        let least = self.share(Share::SmallRequests) as u64;
        if self.get(Account::Pushes) <= least {
            return false;
        }
        self.measure_if_due();
        let holds_up_writers =
            self.footprint() > self.plan.gate.get() && self.controller().closed_for > FLOOD_TIMEOUT;
        (holds_up_writers && !self.is_burst())
            || self.resident.get() > self.plan.ceiling.get()
            || self.excess_of_queues() > least
    }

    /// Whether a queue whose writer cannot wait holds so much that it is dropped, even if it is a replica's.
    pub fn is_excessive(&self, bytes: usize) -> bool {
        let queues = (self.get(Account::Buffers) + self.get(Account::Resyncs))
            .saturating_sub(self.reservations.size.get());
        let exceeds = |bytes: u64, share| bytes > self.share(share) as u64 && self.buffers() >= self.spare();
        bytes >= self.share(Share::SmallRequests)
            && (exceeds(bytes as u64, Share::Request) || exceeds(queues, Share::Buffers) || self.is_overrun())
    }

    fn is_overrun(&self) -> bool {
        self.available() == 0 && self.process_state() == ProcessState::Exhausted
    }

    /// Reads the kernel's figure, if it matters.
    pub fn measure(&self) -> u64 {
        let resident = self.process_limit().map_or(0, |_| self.process.resident());
        self.resident.set(resident);
        resident
    }

    /// Does that if this thread has allocated much since it last did.
    #[inline]
    pub fn measure_if_due(&self) {
        let free = self.plan.gate.get().saturating_sub(self.resident.get());
        if self.process.take_turnover(Share::Margin.of(free).max(RESERVED_FROM as u64)) {
            self.measure_for_command();
        }
    }

    #[cold]
    fn measure_for_command(&self) {
        self.measure();
        if self.footprint() > self.plan.target.get() && self.process_state() == ProcessState::Steady {
            self.process.wake();
        }
    }

    #[inline]
    fn footprint(&self) -> u64 {
        self.resident.get().max(self.process.committed() + self.plan.uncommitted.get())
    }

    /// How far the process would be above its target with so many bytes more.
    pub fn above_target(&self, more: u64) -> u64 {
        let target = self.plan.target.get().min(self.plan.ceiling.get().saturating_sub(self.demand()));
        (self.footprint() + more).saturating_sub(target)
    }

    /// How much more a request that is already running may allocate.
    #[inline]
    pub fn available(&self) -> u64 {
        self.plan.ceiling.get().saturating_sub(self.footprint() + self.process.promised())
    }

    /// The same for one that must not pass those with a reservation.
    pub fn unreserved(&self) -> u64 {
        self.available().saturating_sub(self.reservations.wanted.get())
    }

    /// The same for one that has written, if nothing can be freed. It may exceed `memory-limit`, but never the container's limit.
    pub fn overdraft(&self) -> u64 {
        let limits = self.limits();
        let most = limits.process.saturating_add(Share::Request.of(limits.process)).min(limits.container);
        limits.ceiling(most).saturating_sub(self.footprint() + self.process.promised())
    }

    /// Whether the process has the memory for a short read, or for a short write that `needs_memory`.
    #[inline]
    pub fn admit(&self, needs_memory: bool) -> Admission {
        if self.process_limit().is_none() {
            return Admission::Run;
        }
        self.measure_if_due();
        let footprint = self.footprint();
        if footprint + self.process.promised() > self.plan.ceiling.get()
            || (needs_memory && footprint > self.plan.gate.get())
        {
            return self.process_state().admit(needs_memory);
        }
        // A node that cannot evict would never get its reserve back, so its writers wait until the data's limit is corrected.
        let takes_reserve = needs_memory && self.plan.reserve.get() > 0 && footprint > self.plan.target.get();
        if takes_reserve && !self.process_state().is_stalled() { Admission::Wait } else { Admission::Run }
    }

    /// Whether replies beyond [`crate::SHORT_REPLY`] need a reservation.
    #[inline]
    pub fn limits_replies(&self) -> bool {
        self.process_limit().is_some() && (self.has_load(Load::Full) || self.admit(false) == Admission::Wait)
    }

    pub(crate) fn can_evict(&self) -> bool {
        self.controller().may_recover
    }

    /// Whether a cache was a replica, loading or paused at the controller's last step. Once that has ended, a refusal is outdated.
    pub fn was_eviction_suspended(&self) -> bool {
        let (limits, controller) = *self.state.lock();
        limits.evicts && (controller.is_paused || controller.data == DataState::Loading)
    }

    /// Whether such a write is refused, because nothing can bring the process below the gate.
    #[inline]
    pub fn refuses_writes(&self) -> bool {
        self.admit(true) == Admission::Refuse
    }

    /// Whether a round of eviction may run that first takes memory, as during a snapshot. The controller must keep up with it.
    pub fn may_evict_with_copies(&self) -> bool {
        self.admit(true) == Admission::Run || self.may_evict_once.swap(false, Relaxed)
    }

    /// How many backlogs are in use.
    fn backlogs(&self) -> u64 {
        if self.get(Account::Log).min(self.get(Account::Stream)) > MIB { 2 } else { 1 }
    }

    /// The least history of the default backlog. It holds one window of a replication stream.
    pub fn history_min(&self) -> u64 {
        scaled(HISTORY_MIN, self.plan.limit.get(), MIB)
    }

    /// The bounds of a backlog whose size is `configured`.
    pub fn backlog_size(&self, configured: usize) -> BacklogSize {
        let (limits, controller) = *self.state.lock();
        if !limits.has_default_backlog || limits.lowest() == UNLIMITED {
            return BacklogSize { history: configured, most: configured };
        }
        let least = self.history_min();
        let share = Share::Backlog.of(limits.process.saturating_sub(controller.overhead));
        // A small node takes less: a burst fills the backlog between two acknowledgements, and a full resync is short.
        let mut most = scaled(share, limits.process, least);
        let is_replica = controller.data == DataState::Loading;
        if limits.process != UNLIMITED && (is_replica || !limits.evicts || self.has_nothing_to_evict()) {
            // The data cannot give way, so the backlogs share what it leaves. A replica need not leave its copy any margin.
            let margin = if is_replica { limits.allowed_holes() + least } else { 0 };
            let free =
                self.data_limit(0).saturating_add(self.backlog() + margin).saturating_sub(self.data() + MIB);
            most = most.min(free / self.backlogs());
        }
        if controller.process == ProcessState::Exhausted {
            most = most.min(self.backlog() / self.backlogs() / 2);
        }
        let most = configured.min((most / MIB * MIB).max(least) as usize);
        BacklogSize { history: most.min(Share::History.of(limits.lowest()).max(least) as usize), most }
    }

    /// The same for a shard's backlog, which by default grows with the limit: a larger shard takes longer to copy again.
    pub fn shard_backlog_size(&self, configured: usize) -> BacklogSize {
        let limits = self.limits();
        let grows = limits.has_default_backlog && limits.lowest() != UNLIMITED;
        let share = if grows { Share::Lag.of(limits.lowest()) as usize } else { 0 };
        let size = self.backlog_size(configured.max(share));
        BacklogSize { history: size.history.min(configured), ..size }
    }

    /// How many bytes of the log a joining replica may lack, whatever the backlog's size.
    pub fn joining_lag(&self) -> u64 {
        let Some(limit) = self.process_limit() else { return JOINING_LAG_MAX };
        Share::Lag.of(limit).clamp(self.history_min(), JOINING_LAG_MAX)
    }

    /// How many bytes the log keeps for replicas at most.
    pub fn pinned_backlog(&self) -> u64 {
        self.process_limit().map_or(PINNED_MAX, |limit| Share::Backlog.of(limit).min(PINNED_MAX))
    }

    /// What the backlogs would drop for data that cannot be evicted.
    pub fn shrinkable_backlog(&self) -> u64 {
        let limits = self.limits();
        if limits.process == UNLIMITED || !limits.has_default_backlog {
            return 0;
        }
        self.backlog().saturating_sub((self.history_min() + 2 * MIB) * self.backlogs())
    }
}
