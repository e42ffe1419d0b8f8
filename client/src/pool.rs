//! The connections to one node that callers share, and the choice among them.
//!
//! A server answers the commands of one connection in order, on one thread. Filling one connection makes the largest
//! batches, so a call joins the first that suits it. Another is opened when all carry other [`Traffic`], have a full
//! batch, or are blocked by a call that takes long.
//!
//! A call can follow its task's earlier ones onto their connection.

mod access;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

pub(crate) use self::access::Access;
use self::access::Traffic;
use crate::connection::{Connection, Health, Status};
use crate::lock;
use crate::order::{Caller, Turn};

/// With this many calls, the system calls of a batch cost little, and further calls are better served by another thread.
const BATCH: usize = 32;
/// How many connections that are not blocked may carry one kind of traffic.
const ACTIVE_MAX: usize = 8;
/// How many may carry it, blocked ones included. So no kind leaves the others without a connection.
const CARRYING_MAX: usize = 16;

#[derive(Debug)]
struct Member {
    id: u64,
    connection: Arc<Connection>,
    health: Arc<Health>,
    /// The unanswered calls of each kind of traffic.
    calls: [usize; Traffic::ALL.len()],
    /// How many of those calls were cancelled or timed out. They count until the connection is idle.
    abandoned: usize,
    /// The caller of all of them, if there is only one.
    sole_caller: Option<Caller>,
    /// The kind of the call that ended its idleness.
    first_traffic: Traffic,
    /// Whether it has had a call since the pool last shrank.
    is_used: bool,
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

    /// Whether a call may follow its caller's earlier ones here. A quick call must not wait behind slower ones of others.
    fn suits(&self, caller: Caller, access: Access) -> bool {
        self.sole_caller == Some(caller)
            || self.traffic() <= Some(access.traffic)
            || self.first_traffic >= Traffic::Mixed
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
}

impl Members {
    /// Forgets closed connections, and abandoned calls that are over.
    fn prune(&mut self) {
        self.all.retain_mut(|member| {
            if member.has_drained() {
                member.calls = Default::default();
                member.abandoned = 0;
            }
            member.health.is_open()
        });
    }

    fn position(&self, id: u64) -> Option<usize> {
        self.all.iter().position(|member| member.id == id)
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
            member.load() == 0 && !member.is_blocked() && !(has_written && access.is_query())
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
        self.all.push(Member {
            id: connection.id,
            connection,
            health,
            calls: Default::default(),
            abandoned: 0,
            sole_caller: None,
            first_traffic: Traffic::Write,
            is_used: true,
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
    /// Chooses the connection for a call. There is none if the call must follow others onto one that does not suit it.
    pub(crate) fn assign(
        &self,
        caller: Caller,
        mut access: Access,
        turn: &Turn,
        open: Open<'_>,
    ) -> Option<Assignment<'_>> {
        let mut members = lock(&self.0);
        members.prune();
        let followed =
            turn.link.as_ref().and_then(|link| members.position(link.connection)).filter(|&index| {
                let member = &members.all[index];
                member.suits(caller, access) && (turn.must_follow || !member.is_blocked())
            });
        if turn.leads_crowd {
            access.traffic = access.traffic.max(Traffic::Mixed);
        }
        let index = match followed {
            Some(index) => index,
            None if turn.must_follow => return None,
            None => members.choose(access, open),
        };
        let member = &mut members.all[index];
        if member.load() == 0 {
            member.sole_caller = Some(caller);
            member.first_traffic = access.traffic;
        }
        member.sole_caller.take_if(|sole| *sole != caller);
        member.calls[access.traffic as usize] += 1;
        member.is_used = true;
        Some(Assignment {
            pool: self,
            connection: Arc::clone(&member.connection),
            traffic: access.traffic,
            may_run: true,
        })
    }

    /// A connection for the client's own small commands, which need no order.
    pub(crate) fn any(&self, open: Open<'_>) -> Arc<Connection> {
        let mut members = lock(&self.0);
        members.prune();
        let index = match members.all.iter().position(Member::is_quick) {
            Some(index) => index,
            None => members.choose(Access::READ, open),
        };
        members.all[index].is_used = true;
        Arc::clone(&members.all[index].connection)
    }

    /// Removes the connections that had no call since the last time, but not the last one.
    pub(crate) fn shrink(&self) -> Vec<Arc<Connection>> {
        let mut members = lock(&self.0);
        members.prune();
        let mut unused = Vec::new();
        for index in (0..members.all.len()).rev() {
            let member = &mut members.all[index];
            let is_used = std::mem::take(&mut member.is_used) || member.load() > 0;
            if !is_used && members.all.len() > 1 {
                unused.push(members.all.remove(index).connection);
            }
        }
        unused
    }

    pub(crate) fn has_established(&self) -> bool {
        lock(&self.0).all.iter().any(|member| member.connection.is_open() && !member.is_connecting())
    }
}

/// A call on a connection of the pool. Unless it is finished, dropping it marks the call as abandoned.
#[derive(Debug)]
pub(crate) struct Assignment<'a> {
    pool: &'a Pool,
    pub(crate) connection: Arc<Connection>,
    traffic: Traffic,
    /// Whether the server may yet run the call.
    may_run: bool,
}

impl Assignment<'_> {
    pub(crate) fn finish(&mut self, may_run: bool) {
        self.may_run = may_run;
    }
}

impl Drop for Assignment<'_> {
    fn drop(&mut self) {
        let mut members = lock(&self.pool.0);
        let Some(index) = members.position(self.connection.id) else { return };
        let member = &mut members.all[index];
        if self.may_run {
            member.abandoned += 1;
        } else {
            member.calls[self.traffic as usize] -= 1;
        }
    }
}
