//! One request's memory, from its first attempt to its reply.
//!
//! A thread is promised a large amount before it allocates, and its allocations use the promise up. [`OnShortage`] says what happens if
//! the memory is not free. A request that has changed nothing waits for a reservation and runs again, with a larger [`Demand`] each time.

use std::task::Waker;
use std::time::Duration;

use crate::budget::{Budget, Process};
use crate::controller::{Admission, ProcessState};
use crate::limits::{LARGE, RESERVED_FROM, SHORT_REPLY, STALL_TIMEOUT, Share};
use crate::reservation::{Lane, Load, Reservation};

/// How long a thread blocks at most.
pub const BLOCK_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it waits for other threads to evict what it cannot.
pub const EVICTION_TIMEOUT: Duration = Duration::from_millis(200);

/// How long it queues behind another thread, which may be waiting for one of its slots.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a request waits for memory that it could do without. Stalled clients have lost their buffers by then.
const OPTIONAL_WAIT: Duration = STALL_TIMEOUT.saturating_mul(2);

/// The thread that runs a request. Sizes are in bytes.
pub trait Thread {
    /// What it was promised and has yet to allocate.
    fn promised(&self) -> usize;
    fn set_promised(&mut self, bytes: usize);
    /// By how much it has grown in this time slice of the request.
    fn growth(&self) -> isize;
    /// Whether the system has the memory, whatever `memory-limit` says.
    fn system_has(&self, bytes: usize) -> bool;
    /// Evicts for a while. Returns false if no key that must go is within its reach.
    fn evict(&mut self, has_written: bool) -> bool;
    /// Lets other threads free memory for a moment.
    fn pause(&mut self);
    fn now(&self) -> Duration;
}

/// What [`RequestMemory::reserve`] does if the memory is not free. A thread that holds a slot's lock must not block: eviction and
/// compaction need that lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnShortage {
    /// Fails at once. For memory that the caller can do without.
    Fail,
    /// Fails at once, and also if other requests are ahead in the queue. The caller has changed nothing, and runs again.
    Retry,
    /// Blocks for at most so long, while other threads evict.
    Wait(Duration),
    /// Blocks and evicts. A request that has written finally overdraws.
    Evict,
    /// Exceeds `memory-limit` at once, but never the container's limit. For work under a slot's lock whose failure would lose data.
    Overdraw,
    /// Fails only if the system lacks the memory. For what `memory-limit` has admitted already, or must not refuse.
    Exceed,
}

impl OnShortage {
    /// Smaller amounts are always granted.
    #[inline]
    pub const fn threshold(self) -> usize {
        // Small replies add up too if their clients are slow.
        if matches!(self, Self::Retry) { 2 * SHORT_REPLY } else { LARGE }
    }
}

/// Memory that a request has not got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    /// What the request would have taken in all.
    pub needed: usize,
}

#[derive(Debug, Clone, Copy)]
struct CutReply {
    len: usize,
    may_wait: bool,
}

/// A buffer doubles up to this size, and then grows by a quarter.
const DOUBLES_UP_TO: usize = 4 * LARGE;

/// What a read allocates beside its reply, as a divisor of that reply's length.
const BESIDE_REPLY: usize = 32;

fn with_spare_capacity(bytes: usize) -> usize {
    bytes.saturating_add(bytes / 4).max(DOUBLES_UP_TO.min(bytes.saturating_mul(2)))
}

/// The reservation that a request waits for between two attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Demand {
    /// It waits at most for the controller's next step.
    None,
    Asked(usize),
    Granted(usize),
    /// The next attempt is the last, and takes what is free.
    Refused,
}

/// See the module.
#[derive(Debug)]
pub struct RequestMemory<'b, P: Process> {
    budget: &'b Budget<P>,
    demand: Demand,
    /// The length of the reply that the demand is for.
    reply_len: Option<usize>,
    waiting_since: Option<Duration>,
    /// The last one of this attempt that eviction has not removed.
    shortage: Option<Shortage>,
    /// Its growth in earlier time slices.
    earlier_growth: usize,
    has_written: bool,
    /// Nothing more could be freed for it.
    has_blocked_in_vain: bool,
    /// A script or transaction keeps its place in the queue, so that it finishes before others grow.
    place: Option<Reservation<'b, P>>,
}

impl<'b, P: Process> RequestMemory<'b, P> {
    pub const fn new(budget: &'b Budget<P>) -> Self {
        Self {
            budget,
            demand: Demand::None,
            reply_len: None,
            waiting_since: None,
            shortage: None,
            earlier_growth: 0,
            has_written: false,
            has_blocked_in_vain: false,
            place: None,
        }
    }

    /// Has the thread promised so many bytes. Callers ask for their whole remaining need, so a promise includes the thread's last one.
    pub fn reserve(
        &mut self,
        bytes: usize,
        on_shortage: OnShortage,
        thread: &mut impl Thread,
    ) -> Result<(), Shortage> {
        let budget = self.budget;
        let needed = self.growth(thread).saturating_add(bytes);
        let is_granted = match on_shortage {
            _ if bytes < on_shortage.threshold() || bytes <= thread.promised() => true,
            OnShortage::Retry if self.must_queue(needed) => false,
            OnShortage::Retry if bytes < LARGE => true,
            OnShortage::Fail | OnShortage::Retry => self.promise(bytes, thread, || budget.unreserved()),
            OnShortage::Wait(timeout) => self.wait(bytes, timeout, thread),
            OnShortage::Evict => {
                self.evict(bytes, thread) || (self.has_written && self.overdraw(bytes, thread))
            }
            OnShortage::Overdraw => self.overdraw(bytes, thread),
            OnShortage::Exceed => self.promise(bytes, thread, || u64::MAX),
        };
        if is_granted {
            return Ok(());
        }
        let shortage = Shortage { needed };
        if on_shortage == OnShortage::Evict {
            self.shortage = Some(shortage);
        }
        Err(shortage)
    }

    /// By how much the request has grown.
    pub fn growth(&self, thread: &impl Thread) -> usize {
        self.earlier_growth.saturating_add_signed(thread.growth())
    }

    /// What a suspended request has, or has waited for.
    pub fn held(&self) -> usize {
        match self.demand {
            Demand::Granted(bytes) => bytes.max(self.earlier_growth),
            Demand::None | Demand::Asked(_) | Demand::Refused => self.earlier_growth,
        }
    }

    fn promise(&self, bytes: usize, thread: &mut impl Thread, free: impl Fn() -> u64) -> bool {
        let more = bytes.saturating_sub(thread.promised());
        let _one = self.budget.promising.lock();
        self.budget.measure();
        let fits = more as u64 <= free() && thread.system_has(bytes);
        if fits {
            thread.set_promised(bytes);
        }
        fits
    }

    fn overdraw(&self, bytes: usize, thread: &mut impl Thread) -> bool {
        self.promise(bytes, thread, || self.budget.overdraft())
    }

    /// Whether the request has to take its turn with others before it grows to that size.
    fn must_queue(&self, size: usize) -> bool {
        let admitted = match self.demand {
            Demand::None | Demand::Asked(_) => 0,
            Demand::Granted(bytes) => bytes,
            Demand::Refused => return false,
        };
        let outgrows_share = (admitted..size).contains(&self.budget.share(Share::SmallRequests));
        (admitted == 0 && self.budget.limits_replies()) || (outgrows_share && self.budget.has_load(Load::Led))
    }

    /// What a running request leaves free if it can. The kernel's figure misses buffers that are allocated and not yet written.
    fn margin(&self) -> u64 {
        self.budget.process_limit().map_or(0, |limit| 2 * Share::Step.of(limit))
    }

    fn evict(&mut self, bytes: usize, thread: &mut impl Thread) -> bool {
        let budget = self.budget;
        if self.promise(bytes, thread, || budget.available().saturating_sub(self.margin())) {
            return true;
        }
        // Estimates are up to twice the need.
        let growth = self.growth(thread);
        let is_too_large =
            bytes / 2 > budget.share(Share::Request) || growth + bytes / 2 > budget.share(Share::Estimate);
        // Only a primary's eviction or the end of a pause can help otherwise, and a request that can run again waits for those.
        let may_succeed = budget.process_limit().is_some() && (self.has_written || budget.can_evict());
        if !is_too_large && may_succeed && !self.has_blocked_in_vain {
            let mut place = self.place.take().unwrap_or_else(|| budget.reservation(Lane::Running));
            if self.block(&mut place, bytes, OnShortage::Evict, thread) {
                self.place = self.has_written.then_some(place);
                return true;
            }
            self.has_blocked_in_vain = true;
        }
        self.promise(bytes, thread, || budget.available())
    }

    fn wait(&self, bytes: usize, timeout: Duration, thread: &mut impl Thread) -> bool {
        let budget = self.budget;
        if self.promise(bytes, thread, || budget.available()) {
            return true;
        }
        if budget.process_limit().is_none() || bytes > budget.share(Share::Estimate) {
            return false;
        }
        let mut place = budget.reservation(Lane::Running);
        // It does not queue, because the leader may be this very thread.
        place.hold(bytes as u64 + self.margin());
        self.block(&mut place, bytes, OnShortage::Wait(timeout), thread)
    }

    fn block(
        &self,
        place: &mut Reservation<'b, P>,
        bytes: usize,
        on_shortage: OnShortage,
        thread: &mut impl Thread,
    ) -> bool {
        let budget = self.budget;
        let (held, timeout) = if let OnShortage::Wait(timeout) = on_shortage {
            (0, timeout)
        } else {
            (self.growth(thread) as u64, BLOCK_TIMEOUT)
        };
        let began = thread.now();
        let mut last_progress = began;
        let mut least_data = u64::MAX;
        while thread.now() < began + timeout && thread.now() < last_progress + EVICTION_TIMEOUT {
            // Each wait may take a compaction, so a request that keeps growing asks for longer steps.
            let more = (bytes.saturating_sub(thread.promised()) as u64).max(held / 4) + self.margin();
            match place.poll(held, more, thread.now(), Waker::noop()) {
                Admission::Run if self.promise(bytes, thread, || budget.available()) => {
                    place.spend(more);
                    return true;
                }
                Admission::Run if !thread.system_has(bytes) => return false,
                Admission::Refuse => return false,
                Admission::Run | Admission::Wait => {}
            }
            let is_queued = place.is_queued();
            if is_queued && thread.now() > began + QUEUE_TIMEOUT {
                place.hold(held + more);
            }
            let state = budget.process_state();
            let is_reclaiming = state != ProcessState::Evicting && !state.is_stalled();
            let has_evicted = on_shortage == OnShortage::Evict && thread.evict(self.has_written);
            let has_less_data = budget.data() < least_data;
            // A round also ends at a busy slot, which is no reason to tear a request that has written.
            let tries_again = has_evicted || (self.has_written && budget.limits().evicts);
            if tries_again && has_less_data {
                place.note_eviction(thread.now() + EVICTION_TIMEOUT);
            }
            if has_evicted || is_queued || is_reclaiming || has_less_data {
                least_data = least_data.min(budget.data().saturating_sub(RESERVED_FROM as u64));
                last_progress = thread.now();
            }
            thread.pause();
        }
        false
    }

    /// From here on the request cannot be repeated.
    #[inline]
    pub fn note_write(&mut self) {
        self.has_written = true;
    }

    /// Its script is suspended, and the thread runs other requests.
    pub fn end_slice(&mut self, thread: &impl Thread) {
        self.earlier_growth = self.growth(thread);
        self.place = None;
    }

    /// Precedes a write that is going to need so many bytes. Fails only if a later attempt can have them.
    pub fn announce(&mut self, bytes: usize, thread: &mut impl Thread) -> Result<(), Shortage> {
        // One that needs more frees memory as it goes, or overdraws the rest.
        let bytes = bytes.min(self.budget.share(Share::Request));
        let Err(shortage) = self.reserve(bytes, OnShortage::Retry, thread) else { return Ok(()) };
        let is_worthwhile = !self.has_blocked_in_vain && self.next_demand(shortage, None).is_some();
        if is_worthwhile { Err(shortage) } else { Ok(()) }
    }

    /// What a script or transaction has been refused before its first write, if it is going to run again for that.
    pub fn restart_cause(&self) -> Option<Shortage> {
        self.shortage.filter(|&shortage| !self.has_written && self.next_demand(shortage, None).is_some())
    }

    /// After an attempt that has failed for a shortage and changed nothing: whether the request waits for its [`Demand`] and runs again.
    /// `cut_reply` is the whole length of the reply, if that is what could not grow.
    pub fn plan_retry(&mut self, shortage: Shortage, cut_reply: Option<usize>, now: Duration) -> bool {
        self.shortage = None;
        let cut_reply = cut_reply.map(|len| CutReply { len, may_wait: !self.has_waited_enough(now) });
        let Some(bytes) = self.next_demand(shortage, cut_reply).filter(|_| !self.has_written) else {
            return false;
        };
        self.reply_len = cut_reply.map(|reply| reply.len);
        self.set_demand(Demand::Asked(bytes), now);
        true
    }

    /// The whole need may still be unknown, so the demand grows with each attempt. `None` if the request is too large.
    fn next_demand(&self, Shortage { needed }: Shortage, cut_reply: Option<CutReply>) -> Option<usize> {
        let budget = self.budget;
        // Otherwise the system lacks the memory, and nothing is evicted for that.
        budget.process_limit()?;
        let bound = budget.share(Share::Request);
        if cut_reply.is_some_and(|reply| reply.len > bound) {
            return None;
        }
        // What exceeds the bound is then spare capacity, which `longest_reply` leaves out.
        let cut_reply = cut_reply.filter(|_| needed <= with_spare_capacity(bound));
        let needed = needed.max(cut_reply.map_or(0, |reply| reply.len + reply.len / BESIDE_REPLY));
        let demand = match self.demand {
            // Long replies would each evict for an attempt beside the leader, so they wait for its place.
            Demand::None if cut_reply.is_some() && needed > LARGE && budget.has_load(Load::Led) => {
                needed.max(budget.share(Share::SmallRequests)).min(bound)
            }
            Demand::None | Demand::Asked(_) if cut_reply.is_some() => needed.min(bound),
            Demand::None | Demand::Asked(_) => needed,
            // Another request has taken the memory first. The demand was not too low.
            Demand::Granted(before) if needed <= before && cut_reply.is_some_and(|reply| reply.may_wait) => {
                before
            }
            Demand::Granted(before) if cut_reply.is_some_and(|reply| before < bound || reply.may_wait) => {
                needed.max(with_spare_capacity(before)).min(bound)
            }
            Demand::Granted(before) => needed.max(with_spare_capacity(before)),
            Demand::Refused => return None,
        };
        (demand <= budget.share(Share::Estimate)).then_some(demand)
    }

    /// The longest reply of a read in this attempt. A cache evicts no more than the share of a request for it.
    pub fn longest_reply(&self) -> usize {
        let Demand::Granted(bytes) = self.demand else { return usize::MAX };
        let bound = self.budget.share(Share::Request);
        let is_bounded = (self.budget.share(Share::SmallRequests)..=bound).contains(&bytes)
            && self.budget.spare() < bound as u64;
        if is_bounded { bound } else { usize::MAX }
    }

    /// Whether it waits for the memory of a read's reply.
    pub fn awaits_reply(&self) -> bool {
        self.reply_len.is_some()
    }

    /// The capacity for the reply that this attempt was promised.
    pub fn promised_reply(&self, thread: &impl Thread) -> usize {
        // A writer asks for a little more than it writes.
        let capacity = self.reply_len.map_or(0, |len| len + len / BESIDE_REPLY / 2);
        if capacity <= thread.promised() { capacity } else { 0 }
    }

    pub fn demand(&self) -> Demand {
        self.demand
    }

    /// The request begins to wait, or a wait has ended with that outcome.
    pub fn set_demand(&mut self, demand: Demand, now: Duration) {
        self.waiting_since.get_or_insert(now);
        self.demand = demand;
    }

    pub fn has_waited(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Whether it should no longer wait for memory that it can do without.
    pub fn has_waited_enough(&self, now: Duration) -> bool {
        self.waiting_since.is_some_and(|since| now >= since + OPTIONAL_WAIT)
    }

    /// Begins the next attempt, which takes the memory that the request has waited for.
    pub fn begin_attempt(&mut self, thread: &mut impl Thread) {
        let Self { budget, demand, reply_len, waiting_since, .. } = *self;
        *self = Self { demand, reply_len, waiting_since, ..Self::new(budget) };
        if let Demand::Granted(bytes) = self.demand {
            self.promise(bytes, thread, || self.budget.available());
        }
    }
}
