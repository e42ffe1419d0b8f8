//! The connections of one thread that hold their replies back until replicas have confirmed the log, or whose next write
//! waits for the replicas to catch up.
//!
//! They are woken together: the thread that replicates rings once, however many of them may go on ([`Bell`]), and the rest is
//! between tasks of one thread. A connection is here once for each offset that it waits for, so the list is as long as there
//! are connections.
//!
//! They ask for replicas together too ([`Waiting::hasten`]): whoever has a request to run at that moment runs it first, and all go with
//! the same message. Each message costs as much as some hundred writes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use nuthatch_cluster::replication::answer::{Stake, Verdict};
use nuthatch_cluster::replication::flow::DELAY_MAX_MS;
use nuthatch_proto::ids::ReplicationOffset;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Replication;
use super::reign::{Bell, Reign, Threshold};
use crate::effects::Effects;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// None on a node that is in no cluster.
    bell: Option<Arc<Bell>>,
    effects: Arc<Effects>,
    /// For each [`Threshold`], by the offset that is waited for and the client.
    connections: [RefCell<BTreeMap<(ReplicationOffset, u64), Waker>>; 3],
    alarms: Cell<u64>,
    /// One of them has begun to wait.
    began: Notify,
}

impl Waiting {
    /// For a thread with connections.
    pub(crate) fn new(replication: Option<&Replication>, effects: Arc<Effects>) -> Self {
        let bell = replication.map(|replication| replication.reign.bell());
        Self { bell, effects, ..Self::default() }
    }

    /// What is to become of a client's replies; if they wait, its task is woken when there may be more to say.
    pub(crate) fn poll(&self, reign: &Reign, client: u64, stake: &Stake, waker: &Waker) -> Poll<Verdict> {
        let decided = || match reign.judge(stake, self.effects.log.tip()) {
            Verdict::Wait => Poll::Pending,
            verdict @ (Verdict::Send | Verdict::Doubt) => Poll::Ready(verdict),
        };
        if let ready @ Poll::Ready(_) = decided() {
            return ready;
        }
        self.register(Threshold::Commit, (stake.offset, client), stake.offset, waker);
        // It may have come true between the look and the wish.
        decided()
    }

    /// Waits until a client's write may run. Writes go in the order in which they began to wait.
    pub(crate) async fn await_write_limit(&self, reign: &Reign, client: u64) {
        let place = (self.effects.log.tip(), client);
        let below = |limit| {
            poll_fn(move |cx| {
                let end = self.effects.log.tip();
                if reign.is_throttled(limit, end) {
                    self.register(limit, place, end, cx.waker());
                }
                if reign.is_throttled(limit, end) { Poll::Pending } else { Poll::Ready(()) }
            })
        };
        if timeout(Duration::from_millis(DELAY_MAX_MS), below(Threshold::WriteLimit)).await.is_err() {
            below(Threshold::InSyncLimit).await;
        }
    }

    fn register(
        &self,
        threshold: Threshold,
        place: (ReplicationOffset, u64),
        wanted: ReplicationOffset,
        waker: &Waker,
    ) {
        self.connections[threshold as usize].borrow_mut().insert(place, waker.clone());
        if let Some(bell) = &self.bell {
            bell.want(threshold, wanted);
            self.began.notify_one();
        }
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

    /// Has replicas sent what connections wait for. This task comes behind those that were ready when the first began to wait, so it
    /// speaks for them too.
    pub(crate) async fn hasten(&self, reign: &Reign) {
        loop {
            self.began.notified().await;
            reign.hurry();
        }
    }
}
