//! Reservations: the memory of large requests, from their first byte to the last of their reply.
//!
//! A reservation first waits until it is *admitted*, oldest first, which bounds how much of a cache all requests displace. Its
//! demand then lowers the data's limit, and it waits until that memory is free.
//!
//! Requests grow, so half-finished ones could fill their share and wait for each other. Therefore one at a time, the *leader*, is
//! admitted at any size. While it waits for its client and all requests are within the clients' share, the role passes on at once. So a
//! slow client within that share delays only the replies that nearly fill it.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;

use crate::budget::{Budget, Process, Published};
use crate::controller::{Admission, DataState, ProcessState};
use crate::limits::{LARGE, RESERVED_FROM, STALL_TIMEOUT, Share};

/// A leader that keeps others waiting for this long is replaced. A stalled client has been disconnected by then.
const LEADER_TIMEOUT: Duration = STALL_TIMEOUT.saturating_add(Duration::from_secs(2));

/// Reservations up to this size have a share of their own, so that slow readers of large replies do not hold them up.
const SMALL: u64 = 2 * LARGE as u64;

fn if_small(size: u64) -> u64 {
    if size <= SMALL { size } else { 0 }
}

/// A request can depend on one in a later lane, so each lane has its own queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    Client,
    /// A client of a proxy port, on the node that runs its commands.
    Forwarded,
    /// A suspended script.
    Script,
    /// A thread that waits in the middle of its work. It gets free memory first.
    Running,
}

/// How full the lanes of clients are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Load {
    Light,
    /// A lane has a leader, so a reply beyond the share of small requests must wait its turn.
    Led,
    /// All replies must reserve their memory before they grow.
    Full,
    /// No request may begin that might have a large reply, and cannot be repeated.
    Overfull,
}

#[derive(Debug, Default)]
struct Entry {
    /// What it was admitted, and how much of that it has not allocated.
    size: u64,
    wanted: u64,
}

#[derive(Debug)]
struct Queue {
    /// What each waiting reservation asks for.
    waiting: BTreeMap<u64, Entry>,
    size: u64,
    small: u64,
    leader: Option<u64>,
    /// The leader, while it waits for its client to send or read.
    awaiting_client: Option<u64>,
    /// Since when this leader has kept others waiting.
    blocked_since: Option<Duration>,
}

#[derive(Debug)]
struct Table {
    last_id: u64,
    entries: BTreeMap<u64, Entry>,
    queues: [Queue; Lane::Running as usize + 1],
    wakers: BTreeMap<u64, Waker>,
    /// Those that are admitted, and wait for memory.
    unmet: BTreeSet<u64>,
    /// Those that ask for the memory of a read's reply.
    replies: BTreeSet<u64>,
}

#[derive(Debug)]
pub(crate) struct Reservations {
    table: Mutex<Table>,
    /// The sums of all entries.
    pub(crate) size: Published,
    pub(crate) wanted: Published,
    load: Published,
}

impl Reservations {
    pub(crate) const fn new() -> Self {
        let queues = [const {
            Queue {
                waiting: BTreeMap::new(),
                size: 0,
                small: 0,
                leader: None,
                awaiting_client: None,
                blocked_since: None,
            }
        }; _];
        let table = Table {
            last_id: 0,
            entries: BTreeMap::new(),
            queues,
            wakers: BTreeMap::new(),
            unmet: BTreeSet::new(),
            replies: BTreeSet::new(),
        };
        Self {
            table: Mutex::new(table),
            size: Published::new(0),
            wanted: Published::new(0),
            load: Published::new(0),
        }
    }

    /// Replaces an entry, which stops waiting.
    fn set(&self, table: &mut Table, lane: usize, id: u64, new: Entry) {
        let entry = table.entries.entry(id).or_default();
        let queue = &mut table.queues[lane];
        queue.waiting.remove(&id);
        queue.size = queue.size - entry.size + new.size;
        queue.small = queue.small - if_small(entry.size) + if_small(new.size);
        self.size.set(self.size.get() - entry.size + new.size);
        self.wanted.set(self.wanted.get() - entry.wanted + new.wanted);
        *entry = new;
    }
}

impl Table {
    fn size_of(&self, id: Option<u64>) -> u64 {
        id.and_then(|id| self.entries.get(&id)).map_or(0, |entry| entry.size)
    }

    fn set_leader(&mut self, lane: usize, leader: Option<u64>) {
        self.queues[lane].leader = leader;
        self.queues[lane].blocked_since = None;
    }
}

impl<P: Process> Budget<P> {
    /// An empty reservation, which is younger than all others.
    pub fn reservation(&self, lane: Lane) -> Reservation<'_, P> {
        let mut table = self.reservations.table.lock();
        table.last_id += 1;
        Reservation { budget: self, lane, id: table.last_id, unmet_since: None, evicts_until: Duration::ZERO }
    }

    #[inline]
    pub fn has_load(&self, load: Load) -> bool {
        self.reservations.load.get() >= load as u64
    }

    /// Whether a reservation waits for other clients.
    pub fn has_queued_clients(&self) -> bool {
        self.reservations.table.lock().queues[..=Lane::Forwarded as usize]
            .iter()
            .any(|queue| !queue.waiting.is_empty())
    }

    pub(crate) fn reserved_for_clients(&self) -> u64 {
        self.reservations.table.lock().queues[..Lane::Running as usize].iter().map(|queue| queue.size).sum()
    }

    /// Whether one waits for the controller.
    pub fn has_unmet_demand(&self) -> bool {
        !self.reservations.table.lock().unmet.is_empty()
    }

    /// Whether a lane may have so many more bytes beside its leader.
    fn fits(&self, table: &Table, lane: usize, more: u64) -> bool {
        let queue = &table.queues[lane];
        let all = queue.size + more;
        all - table.size_of(queue.leader) <= self.share(Share::SmallRequests) as u64
            || all <= self.spare() / 2
    }

    /// Has the leader give up the memory for its copies, if it waits for its client and the others then leave `next` its turn.
    fn suspend_leader(&self, table: &mut Table, lane: usize, next: u64) -> bool {
        let Queue { leader, awaiting_client, size: all, .. } = table.queues[lane];
        let Some(id) = leader.filter(|_| leader == awaiting_client && lane <= Lane::Forwarded as usize)
        else {
            return false;
        };
        let Some(&Entry { size, wanted }) = table.entries.get(&id) else { return false };
        let others = all.saturating_sub(wanted + table.size_of(Some(next)));
        // A crowd that asks for long replies and does not read would otherwise displace two at a time.
        let beside_small = self.share(Share::Clients).saturating_sub(self.share(Share::SmallRequests)) as u64;
        let is_long_reply =
            table.replies.contains(&next) && table.queues[lane].waiting[&next].wanted > beside_small;
        let share = if is_long_reply { Share::SmallRequests } else { Share::Clients };
        let is_within_share = id != next && others <= self.share(share) as u64;
        if is_within_share {
            self.reservations.set(table, lane, id, Entry { size: size.saturating_sub(wanted), wanted: 0 });
        }
        is_within_share
    }

    fn admit_waiting(&self, table: &mut Table, lane: usize) {
        let mut next = 0;
        while let Some((&id, &Entry { size, wanted })) = table.queues[lane].waiting.range(next..).next() {
            next = id + 1;
            let more = size.saturating_sub(table.size_of(Some(id)));
            let fits_as_small =
                size <= SMALL && table.queues[lane].small + more <= self.share(Share::SmallRequests) as u64;
            if !fits_as_small && !self.fits(table, lane, more) {
                if table.queues[lane].leader.is_none() || self.suspend_leader(table, lane, id) {
                    table.set_leader(lane, Some(id));
                } else if size > SMALL {
                    // It will lead in its turn, whatever smaller ones take meanwhile.
                    continue;
                } else {
                    break;
                }
            }
            self.reservations.set(table, lane, id, Entry { size, wanted });
            if let Some(waker) = table.wakers.remove(&id) {
                waker.wake();
            }
        }
        let load = |lane: usize| {
            let queue = &table.queues[lane];
            let has_capacity = self.fits(table, lane, RESERVED_FROM as u64);
            if queue.leader.is_none() && (has_capacity || queue.size <= self.share(Share::Clients) as u64) {
                Load::Light
            } else if has_capacity {
                Load::Led
            } else if queue.size <= self.share(Share::Estimate) as u64
                || queue.size - table.size_of(queue.leader) <= 2 * self.share(Share::Clients) as u64
            {
                Load::Full
            } else {
                Load::Overfull
            }
        };
        self.reservations.load.set(load(Lane::Client as usize).max(load(Lane::Forwarded as usize)) as u64);
    }

    /// After a step of the controller.
    pub(crate) fn review_reservations(&self, now: Duration) {
        let table = &mut *self.reservations.table.lock();
        for lane in 0..table.queues.len() {
            let queue = &mut table.queues[lane];
            queue.blocked_since = (!queue.waiting.is_empty()).then(|| queue.blocked_since.unwrap_or(now));
            // The leader may be a slow client, or may wait for a request in this queue on another node's behalf.
            let is_overdue = queue.blocked_since.is_some_and(|since| now > since + LEADER_TIMEOUT);
            if is_overdue
                && (lane >= Lane::Script as usize || queue.size <= self.share(Share::Request) as u64)
            {
                table.set_leader(lane, None);
            }
            self.admit_waiting(table, lane);
        }
        for id in &table.unmet {
            if let Some(waker) = table.wakers.remove(id) {
                waker.wake();
            }
        }
    }
}

/// One request's part of the budget, until it is dropped.
#[derive(Debug)]
pub struct Reservation<'b, P: Process> {
    budget: &'b Budget<P>,
    lane: Lane,
    id: u64,
    unmet_since: Option<Duration>,
    evicts_until: Duration,
}

impl<P: Process> Reservation<'_, P> {
    /// Asks for `more` bytes beside those that the request has. They are kept free until it [spends](Self::spend) them.
    pub fn poll(&mut self, held: u64, more: u64, now: Duration, waker: &Waker) -> Admission {
        let Self { budget, id, .. } = *self;
        let lane = self.lane as usize;
        if more >= LARGE as u64 {
            budget.measure();
        }
        let asked = Entry { size: held + more, wanted: more };
        let table = &mut *budget.reservations.table.lock();
        table.wakers.remove(&id);
        table.unmet.remove(&id);
        table.queues[lane].awaiting_client.take_if(|&mut other| other == id);
        if table.queues[lane].leader == Some(id) || asked.size <= table.size_of(Some(id)) {
            budget.reservations.set(table, lane, id, asked);
        } else {
            let size = held.min(table.size_of(Some(id)));
            budget.reservations.set(table, lane, id, Entry { size, wanted: 0 });
            table.queues[lane].waiting.insert(id, asked);
        }
        budget.admit_waiting(table, lane);

        if !table.queues[lane].waiting.contains_key(&id) {
            let available = budget.available();
            let older = || table.entries.range(..id).map(|(_, entry)| entry.wanted).sum::<u64>();
            // A small request takes too little to delay the older ones.
            let is_first = self.lane == Lane::Running || more < LARGE as u64;
            if more <= available && (is_first || more + older() <= available) {
                self.unmet_since = None;
                return Admission::Run;
            }
            let is_new = self.unmet_since.is_none();
            if is_new {
                budget.process.wake();
            }
            let waited = now.saturating_sub(*self.unmet_since.get_or_insert(now));
            // Other requests end, and a replica's primary evicts. A blocked thread may be holding up either.
            let controller = budget.controller();
            let has_primary = controller.data == DataState::Loading && budget.limits().evicts;
            let may_get_help = if controller.process == ProcessState::Exhausted {
                has_primary && more >= LARGE as u64
            } else {
                has_primary || table.entries.len() > 1
            };
            // A blocked thread begins to evict only once its demand is in place.
            let may_evict = is_new || now < self.evicts_until;
            let expects_help = if self.lane == Lane::Running { may_evict } else { may_get_help };
            if controller.is_paused && more >= LARGE as u64 {
                // Eviction goes on after the pause, and a blocked thread has a timeout of its own.
                self.unmet_since = Some(now);
            } else if controller.refuses(more, budget.process.allocated(), waited, expects_help) {
                budget.reservations.set(table, lane, id, Entry { size: held, wanted: 0 });
                return Admission::Refuse;
            }
            table.unmet.insert(id);
        }
        table.wakers.insert(id, waker.clone());
        Admission::Wait
    }

    /// Its thread has evicted keys. No other may reach those of its slots, so until then a stalled controller refuses it nothing.
    pub(crate) fn note_eviction(&mut self, until: Duration) {
        self.evicts_until = until;
    }

    /// Says whether the next polls ask for the memory of a read's reply.
    pub fn set_reply(&mut self, is_reply: bool) {
        let replies = &mut self.budget.reservations.table.lock().replies;
        if is_reply {
            replies.insert(self.id);
        } else {
            replies.remove(&self.id);
        }
    }

    /// Whether it waits for other requests, and not yet for memory.
    pub fn is_queued(&self) -> bool {
        self.budget.reservations.table.lock().queues[self.lane as usize].waiting.contains_key(&self.id)
    }

    /// The request allocates so many of the bytes that it has asked for.
    pub fn spend(&mut self, bytes: u64) {
        let reservations = &self.budget.reservations;
        let table = &mut *reservations.table.lock();
        if let Some(&Entry { size, wanted }) = table.entries.get(&self.id) {
            reservations.set(
                table,
                self.lane as usize,
                self.id,
                Entry { size, wanted: wanted.saturating_sub(bytes) },
            );
        }
    }

    /// The request has so many bytes, whether they were admitted or not, and asks for no more.
    pub fn hold(&mut self, bytes: u64) {
        let Self { budget, id, .. } = *self;
        let lane = self.lane as usize;
        let table = &mut *budget.reservations.table.lock();
        self.unmet_since = None;
        table.wakers.remove(&id);
        table.unmet.remove(&id);
        budget.reservations.set(table, lane, id, Entry { size: bytes, wanted: 0 });
        if bytes == 0 {
            table.entries.remove(&id);
            if table.queues[lane].leader == Some(id) {
                table.set_leader(lane, None);
            }
        } else if table.queues[lane].leader.is_none() && !budget.fits(table, lane, 0) {
            table.set_leader(lane, Some(id));
        }
        self.await_client_in(table);
    }

    /// The request waits for its client until it asks for more.
    pub fn await_client(&mut self) {
        self.await_client_in(&mut self.budget.reservations.table.lock());
    }

    fn await_client_in(&self, table: &mut Table) {
        let queue = &mut table.queues[self.lane as usize];
        if queue.leader == Some(self.id) {
            queue.awaiting_client = queue.leader;
        }
        self.budget.admit_waiting(table, self.lane as usize);
    }
}

impl<P: Process> Drop for Reservation<'_, P> {
    fn drop(&mut self) {
        self.set_reply(false);
        self.hold(0);
    }
}
