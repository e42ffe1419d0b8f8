//! The connections of one thread that hold their replies back until the log is confirmed, or sent.
//!
//! They are woken together: whoever reads the acknowledgement rings once, however many of them may go on ([`Bell`]), and the rest is
//! between tasks of one thread. A connection is here once for each offset that it waits for, so the list is as long as there
//! are connections.
//!
//! They ask for replicas together too ([`Demand`]): whoever has a request to run at that moment runs it first, and all go with
//! the same message. Each message costs as much as some hundred writes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Poll, Waker};

use nuthatch_cluster::replication::answer::{Stake, Verdict};
use nuthatch_proto::ids::ReplicationOffset;

use super::Replication;
use super::reign::{Bell, Reign, Threshold};

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// None on a node that is in no cluster.
    bell: Option<Arc<Bell>>,
    /// For each [`Threshold`].
    connections: [RefCell<Queue>; 2],
    alarms: Cell<u64>,
    demand: Cell<Demand>,
    /// The task that sends the log.
    sender: RefCell<Option<Waker>>,
}

/// How soon a thread's connections need the log to be sent.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cluster) enum Demand {
    #[default]
    None,
    /// Requests that have arrived may run first.
    Soon,
    /// Much has gathered.
    Now,
}

/// Sorted by the offset that is waited for and the client. Nearly every new entry is the last.
#[derive(Debug, Default)]
struct Queue(VecDeque<((ReplicationOffset, u64), Waker)>);

impl Queue {
    fn insert(&mut self, key: (ReplicationOffset, u64), waker: &Waker) {
        if self.0.back().is_none_or(|(last, _)| *last < key) {
            return self.0.push_back((key, waker.clone()));
        }
        match self.0.binary_search_by_key(&key, |(key, _)| *key) {
            Ok(index) => self.0[index].1.clone_from(waker),
            Err(index) => self.0.insert(index, (key, waker.clone())),
        }
    }
}

impl Waiting {
    /// For a thread with connections.
    pub(crate) fn new(replication: Option<&Replication>) -> Self {
        let bell = replication.map(|replication| replication.reign.bell());
        Self { bell, ..Self::default() }
    }

    /// What is to become of a client's replies; if they wait, its task is woken when there may be more to say.
    pub(crate) fn poll(&self, reign: &Reign, client: u64, stake: &Stake, waker: &Waker) -> Poll<Verdict> {
        let decided = || match reign.judge(stake) {
            Verdict::Wait => Poll::Pending,
            verdict @ (Verdict::Send | Verdict::Doubt) => Poll::Ready(verdict),
        };
        if let ready @ Poll::Ready(_) = decided() {
            return ready;
        }
        let is_unsent = !stake.insync && stake.wrote && stake.offset > reign.offset_of(Threshold::Sent);
        let threshold = if is_unsent { Threshold::Sent } else { Threshold::Commit };
        if is_unsent {
            reign.note_awaits_sending();
        }
        self.connections[threshold as usize].borrow_mut().insert((stake.offset, client), waker);
        if let Some(bell) = &self.bell {
            bell.want(threshold, stake.offset);
        }
        self.raise_demand(Demand::Soon);
        // It may have come true between the look and the wish.
        decided()
    }

    /// Has the thread send the log, after the tasks that are ready now.
    pub(crate) fn hurry(&self) {
        self.raise_demand(Demand::Now);
    }

    fn raise_demand(&self, demand: Demand) {
        if self.demand.replace(self.demand.get().max(demand)) == Demand::None
            && let Some(sender) = &*self.sender.borrow()
        {
            sender.wake_by_ref();
        }
    }

    /// The highest demand since this was last asked. Only the task of that waker asks.
    pub(in crate::cluster) fn take_demand(&self, waker: &Waker) -> Demand {
        self.sender.borrow_mut().get_or_insert_with(|| waker.clone());
        self.demand.take()
    }

    /// How many connections wait.
    pub(in crate::cluster) fn len(&self) -> usize {
        self.connections.iter().map(|connections| connections.borrow().0.len()).sum()
    }

    /// Wakes those who waited for an offset that is confirmed, or all if something else has changed.
    fn wake(&self, reign: &Reign, bell: &Bell) {
        let alarms = reign.alarms();
        let is_alarm = self.alarms.replace(alarms) != alarms;
        for threshold in Threshold::ALL {
            let Queue(connections) = &mut *self.connections[threshold as usize].borrow_mut();
            while let Some(&((offset, _), _)) = connections.front() {
                if !is_alarm && offset > reign.offset_of(threshold) {
                    bell.want(threshold, offset);
                    // As above.
                    if offset > reign.offset_of(threshold) {
                        break;
                    }
                }
                if let Some((_, waker)) = connections.pop_front() {
                    waker.wake();
                }
            }
        }
    }

    /// Wakes connections of the thread when they may send what they held back.
    pub(crate) async fn attend(&self, reign: &Reign) {
        let Some(bell) = &self.bell else { return };
        loop {
            bell.rung().await;
            self.wake(reign, bell);
        }
    }
}
