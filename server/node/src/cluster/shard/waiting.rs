//! The connections of one thread that hold their replies back until the log is confirmed, or sent.
//!
//! They are woken together: whoever reads the acknowledgement rings once, however many of them may go on ([`Bell`]), and the rest is
//! between tasks of one thread. A connection is here once for each offset that it waits for, so the list is as long as there
//! are connections.
//!
//! They ask for replicas together too ([`Waiting::hurry`]): whoever has a request to run at that moment runs it first, and all go with
//! the same message. Each message costs as much as some hundred writes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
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
    /// For each [`Threshold`], by the offset that is waited for and the client.
    connections: [RefCell<BTreeMap<(ReplicationOffset, u64), Waker>>; 2],
    alarms: Cell<u64>,
    /// One of them needs the log to be sent.
    is_hurried: Cell<bool>,
    /// The task that sends it.
    sender: RefCell<Option<Waker>>,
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
        self.connections[threshold as usize].borrow_mut().insert((stake.offset, client), waker.clone());
        if let Some(bell) = &self.bell {
            bell.want(threshold, stake.offset);
        }
        self.hurry();
        // It may have come true between the look and the wish.
        decided()
    }

    /// Has the thread send the log, after the tasks that are ready now.
    pub(crate) fn hurry(&self) {
        if !self.is_hurried.replace(true)
            && let Some(sender) = &*self.sender.borrow()
        {
            sender.wake_by_ref();
        }
    }

    /// Whether [`Self::hurry`] was called since this was last asked. Only the task of that waker asks.
    pub(in crate::cluster) fn take_hurry(&self, waker: &Waker) -> bool {
        self.sender.borrow_mut().get_or_insert_with(|| waker.clone());
        self.is_hurried.take()
    }

    /// Whether no connection waits.
    pub(in crate::cluster) fn is_empty(&self) -> bool {
        self.connections.iter().all(|connections| connections.borrow().is_empty())
    }

    /// Wakes those who waited for an offset that is confirmed, or all if something else has changed.
    fn wake(&self, reign: &Reign, bell: &Bell) {
        let alarms = reign.alarms();
        let is_alarm = self.alarms.replace(alarms) != alarms;
        for threshold in Threshold::ALL {
            let mut connections = self.connections[threshold as usize].borrow_mut();
            while let Some(first) = connections.first_entry() {
                if !is_alarm && first.key().0 > reign.offset_of(threshold) {
                    bell.want(threshold, first.key().0);
                    // As above.
                    if first.key().0 > reign.offset_of(threshold) {
                        break;
                    }
                }
                first.remove().wake();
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
