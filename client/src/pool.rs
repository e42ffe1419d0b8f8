//! The connections to one node that callers share, and the choice among them.
//!
//! A server answers the commands of one connection in order, on one thread. Filling one connection makes the largest
//! batches, so a call joins the first that suits it. Another is opened when all carry other [`Traffic`], have a full
//! batch, or are blocked by a call that takes long.
//!
//! A caller's calls keep their order, because each follows the caller's unanswered ones onto their connection. [`Order`]
//! has the exceptions.

mod access;

use std::collections::hash_map::Entry;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use foldhash::HashMap;
use smallvec::SmallVec;

pub(crate) use self::access::Access;
use self::access::{Order, Traffic};
use crate::connection::{Caller, Connection, Exchange, Health, Status, lock};

/// With this many calls, the system calls of a batch cost little, and further calls are better served by another thread.
const BATCH: usize = 32;
/// How many connections that are not blocked may carry one kind of traffic.
const ACTIVE_MAX: usize = 8;
/// How many may carry it, blocked ones included. So no kind leaves the others without a connection.
const CARRYING_MAX: usize = 16;

/// A caller's unanswered calls on one connection.
#[derive(Debug)]
struct Pending {
    member: u64,
    calls: usize,
    /// The strictest of them.
    order: Order,
}

#[derive(Debug)]
struct Member {
    id: u64,
    connection: Arc<Connection>,
    health: Arc<Health>,
    /// The unanswered calls of each kind of traffic.
    calls: [usize; Traffic::ALL.len()],
    /// How many of those calls were cancelled or timed out. They count until the connection is idle.
    abandoned: usize,
}

impl Member {
    fn load(&self) -> usize {
        self.calls.iter().sum()
    }

    /// The kind of its calls that can delay others the most.
    fn traffic(&self) -> Option<Traffic> {
        Traffic::ALL.into_iter().rfind(|&kind| self.calls[kind as usize] > 0)
    }

    fn is_blocked(&self) -> bool {
        self.health.status() == Status::Blocked
    }

    fn is_connecting(&self) -> bool {
        self.health.status() == Status::Connecting
    }

    /// Whether a small call would get its reply soon.
    fn is_quick(&self) -> bool {
        !self.is_blocked() && self.traffic() <= Some(Traffic::Read)
    }

    /// A connection with abandoned calls takes no new callers, so that it becomes idle.
    fn takes_callers(&self) -> bool {
        !self.is_blocked() && (self.abandoned == 0 || self.is_connecting())
    }

    /// Whether all its calls are abandoned ones that have been answered.
    fn has_drained(&self) -> bool {
        self.abandoned > 0 && self.abandoned == self.load() && self.health.status() == Status::Idle
    }
}

/// Why the pool wants a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    First,
    /// All its connections are blocked, carry slow calls, or are not established.
    Replacement,
    /// It could also use one that it has.
    Growth,
}

/// Opens a connection. Except for the first, it may decline.
type Open<'a> = &'a dyn Fn(Need) -> Option<Arc<Connection>>;

#[derive(Debug, Default)]
struct Members {
    all: Vec<Member>,
    callers: HashMap<Caller, SmallVec<[Pending; 1]>>,
    next_id: u64,
}

impl Members {
    /// Forgets closed connections, and abandoned calls that are over.
    fn prune(&mut self) {
        self.all.retain_mut(|member| {
            let is_open = member.health.is_open();
            if !is_open || member.has_drained() {
                member.calls = Default::default();
                member.abandoned = 0;
                self.callers.retain(|_, pending| {
                    pending.retain(|pending| pending.member != member.id);
                    !pending.is_empty()
                });
            }
            is_open
        });
    }

    fn position(&self, id: u64) -> Option<usize> {
        self.all.iter().position(|member| member.id == id)
    }

    /// The connection that the caller's order requires, if any.
    fn follow(&self, caller: Caller, access: Access) -> Option<usize> {
        let mut followed = None;
        for earlier in self.callers.get(&caller)? {
            let Some(index) = self.position(earlier.member) else { continue };
            let is_blocked = self.all[index].is_blocked();
            let may_overtake = match earlier.order {
                Order::Query => true,
                Order::Read => is_blocked && access.only_reads(),
                Order::Effect => false,
            };
            if !may_overtake {
                followed = followed.max(Some((earlier.order, is_blocked, index)));
            }
        }
        followed.map(|(_, _, index)| index)
    }

    fn add_pending(&mut self, caller: Caller, member: u64, order: Order) {
        let all = self.callers.entry(caller).or_default();
        match all.iter_mut().find(|pending| pending.member == member) {
            Some(pending) => {
                pending.calls += 1;
                pending.order = pending.order.max(order);
            }
            None => all.push(Pending { member, calls: 1, order }),
        }
    }

    fn remove_pending(&mut self, caller: Caller, member: u64) {
        let Entry::Occupied(mut all) = self.callers.entry(caller) else { return };
        all.get_mut().retain(|pending| {
            pending.calls -= usize::from(pending.member == member);
            pending.calls > 0
        });
        if all.get().is_empty() {
            all.remove();
        }
    }

    /// The connection for a call that follows no other.
    fn choose(&mut self, access: Access, open: Open<'_>) -> usize {
        let is_quick = access.traffic <= Traffic::Read;
        let batch = if is_quick { BATCH } else { 1 };
        let mut carrying = 0;
        let mut active = 0;
        let mut least_loaded: Option<usize> = None;
        for (index, member) in self.all.iter().enumerate() {
            if member.traffic() != Some(access.traffic) {
                continue;
            }
            carrying += 1;
            if !member.takes_callers() {
                continue;
            }
            if member.load() < batch && !member.is_connecting() {
                return index;
            }
            active += 1;
            if least_loaded.is_none_or(|least| member.load() < self.all[least].load()) {
                least_loaded = Some(index);
            }
        }
        if active < ACTIVE_MAX && carrying < CARRYING_MAX {
            // A quick call does better to join a full batch than to wait for a handshake.
            let can_join = is_quick && least_loaded.is_some();
            let mut idle = self.idle(access);
            if idle.is_none() && !(can_join && self.all.iter().any(Member::is_connecting)) {
                idle = self.add(open);
            }
            if let Some(index) = idle
                && !(can_join && self.all[index].is_connecting())
            {
                return index;
            }
        }
        least_loaded.unwrap_or_else(|| self.last_resort(access.traffic, carrying >= CARRYING_MAX))
    }

    /// A query leaves a connection that has written free for `WAIT`.
    fn idle(&self, access: Access) -> Option<usize> {
        self.all.iter().position(|member| {
            let has_written = member.connection.writes.load(Ordering::Relaxed) > 0;
            member.load() == 0 && !member.is_blocked() && !(has_written && access.order == Order::Query)
        })
    }

    fn add(&mut self, open: Open<'_>) -> Option<usize> {
        let need = if self.all.is_empty() {
            Need::First
        } else if self.all.len() == Traffic::ALL.len() * CARRYING_MAX {
            return None;
        } else if self.all.iter().any(|member| member.is_quick() && !member.is_connecting()) {
            Need::Growth
        } else {
            Need::Replacement
        };
        let connection = open(need)?;
        let health = Arc::clone(connection.health());
        self.next_id += 1;
        self.all.push(Member {
            id: self.next_id,
            connection,
            health,
            calls: Default::default(),
            abandoned: 0,
        });
        Some(self.all.len() - 1)
    }

    /// A kind of traffic that has all its connections stays on them. Otherwise the server has refused another.
    fn last_resort(&self, traffic: Traffic, has_all: bool) -> usize {
        let cost = |&index: &usize| {
            let member = &self.all[index];
            (
                has_all && member.traffic() != Some(traffic),
                member.is_blocked(),
                !member.is_quick(),
                member.load(),
            )
        };
        (0..self.all.len()).min_by_key(cost).unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pool(Mutex<Members>);

impl Pool {
    /// Chooses the connection for a call.
    pub(crate) fn assign(&self, caller: Caller, access: Access, open: Open<'_>) -> Assignment<'_> {
        let mut members = lock(&self.0);
        members.prune();
        let index = match members.follow(caller, access) {
            Some(index) => index,
            None => members.choose(access, open),
        };
        let member = &mut members.all[index];
        member.calls[access.traffic as usize] += 1;
        let connection = Arc::clone(&member.connection);
        let member = member.id;
        members.add_pending(caller, member, access.order);
        Assignment { pool: self, member, connection, caller, access, may_run: true }
    }

    /// A connection for the client's own small commands, which need no order.
    pub(crate) fn any(&self, open: Open<'_>) -> Arc<Connection> {
        let mut members = lock(&self.0);
        members.prune();
        let index = match members.all.iter().position(Member::is_quick) {
            Some(index) => index,
            None => members.choose(Access::READ, open),
        };
        Arc::clone(&members.all[index].connection)
    }

    pub(crate) fn has_established(&self) -> bool {
        lock(&self.0).all.iter().any(|member| member.connection.is_open() && !member.is_connecting())
    }
}

/// A call on a connection of the pool. Unless it is finished, dropping it marks the call as abandoned.
#[derive(Debug)]
pub(crate) struct Assignment<'a> {
    pool: &'a Pool,
    member: u64,
    pub(crate) connection: Arc<Connection>,
    caller: Caller,
    access: Access,
    /// Whether the server may yet run the call.
    may_run: bool,
}

impl Assignment<'_> {
    pub(crate) fn finish(mut self, exchange: &Exchange) {
        self.may_run = exchange.last.as_ref().is_err_and(|failure| !failure.unsent);
    }
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        let mut members = lock(&self.pool.0);
        let Some(index) = members.position(self.member) else { return };
        let member = &mut members.all[index];
        if self.may_run {
            member.abandoned += 1;
        } else {
            member.calls[self.access.traffic as usize] -= 1;
        }
        // Nobody sees the result of an abandoned read, so its order no longer matters.
        let keeps_order = self.may_run && !self.access.only_reads();
        if !keeps_order {
            members.remove_pending(self.caller, self.member);
        }
    }
}
