//! How this node's reign over its shard stands, for the threads that run commands: they look, and are woken when they wait.
//!
//! Whoever has stepped the machine publishes it afterwards ([`Reign::publish`]). A thread that holds replies back
//! says up to where the log must be confirmed ([`Bell`]), and is woken once when it is, however many connections wait.
//!
//! A reign is one epoch of one primary that has replicas; its number is odd, and even between two of them. So offsets of one
//! log are never compared with another one's: who reads them reads the number last, and who publishes writes it first when a
//! reign ends and last when one begins.
//!
//! Neighbours: `nuthatch_cluster::replication::answer` decides, `shard/waiting` waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use nuthatch_cluster::forwarding::receipts::{Floor, ShardEpoch};
use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::Standing;
use nuthatch_cluster::replication::answer::{Patience, Seen, Stake, UNKNOWN, Verdict};
use nuthatch_cluster::replication::durability::{Durability, Policy};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::floors::{Floors, Report};
use super::pacing::Pacing;
use crate::sys::clock;
use crate::sys::mutation::is_broken;

/// Nobody waits.
const NOTHING: u64 = u64::MAX;

/// What moves with every batch, on a line of memory of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Confirmed {
    commit: AtomicU64,
    released: AtomicU64,
    sent: AtomicU64,
}

/// See the module.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct Reign {
    number: AtomicU64,
    /// The last number that ended in a planned failover.
    handed_over: AtomicU64,
    /// Until when reads are good, by the lease clock.
    lease_until: AtomicU64,
    /// Until when `async` writes need no acknowledgement.
    async_until: AtomicU64,
    /// `async` connections are served without a lease.
    serves_on: AtomicBool,
    /// `insync` is what the cluster has for its connections.
    insync: AtomicBool,
    /// Too few members are in sync for `insync` writes.
    is_short: AtomicBool,
    /// Its lease has been over for too long.
    is_cut_off: AtomicBool,
    confirmed: Confirmed,
    /// How often all who wait had to look, whatever they wait for.
    alarms: AtomicU64,
    /// Somebody has begun to wait for replicas since the machine last heard where the log ends.
    hurried: AtomicBool,
    /// One of those waits only for its records to be sent, so they must not wait for an acknowledgement.
    awaits_sending: AtomicBool,
    haste: Notify,
    bells: Mutex<Vec<Arc<Bell>>>,
    publisher: Mutex<Publisher>,
    pub(crate) floors: Floors,
    pub(crate) pacing: Pacing,
}

/// What the thread that publishes remembers.
#[derive(Debug, Default)]
struct Publisher {
    ruled: Option<(ShardId, Epoch)>,
    patience: Patience,
}

/// An offset of the log that replies wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Threshold {
    Commit,
    Sent,
}

impl Threshold {
    pub(super) const ALL: [Self; 2] = [Self::Commit, Self::Sent];
}

/// What wakes a thread that holds replies back.
#[derive(Debug)]
pub(crate) struct Bell {
    /// The least offset that somebody there waits for, by [`Threshold`].
    wanted: [AtomicU64; 2],
    rung: Notify,
}

impl Bell {
    /// Somebody waits for that offset. To be followed by another look.
    pub(super) fn want(&self, threshold: Threshold, offset: ReplicationOffset) {
        self.wanted[threshold as usize].fetch_min(offset.0, Ordering::SeqCst);
    }

    /// Waits until something that is wanted may be there. Then all must be looked at, and the rest be wanted again.
    pub(crate) async fn rung(&self) {
        self.rung.notified().await;
    }

    fn ring(&self, threshold: Threshold, reached: u64) {
        let wanted = self.wanted[threshold as usize].load(Ordering::SeqCst);
        if wanted != NOTHING && wanted <= reached {
            self.wanted[threshold as usize].store(NOTHING, Ordering::SeqCst);
            self.rung.notify_one();
        }
    }
}

/// What is published of a shard's primary.
pub(in crate::cluster) struct Rule {
    pub(in crate::cluster) shard: ShardId,
    pub(in crate::cluster) history: LogIndex,
    /// How many bytes a backlog keeps before its committed end, at least.
    pub(in crate::cluster) backlog: usize,
    pub(in crate::cluster) standing: Standing,
    /// As in [`Seen::sent`].
    pub(in crate::cluster) sent: ReplicationOffset,
    /// It keeps a log for replicas.
    pub(in crate::cluster) has_replicas: bool,
}

impl Default for Reign {
    fn default() -> Self {
        let never = || AtomicU64::new(u64::MAX);
        Self {
            number: AtomicU64::new(0),
            handed_over: AtomicU64::new(0),
            lease_until: never(),
            async_until: never(),
            serves_on: AtomicBool::new(false),
            insync: AtomicBool::new(Durability::default() == Durability::Insync),
            is_short: AtomicBool::new(false),
            is_cut_off: AtomicBool::new(false),
            confirmed: Confirmed::default(),
            alarms: AtomicU64::new(0),
            hurried: AtomicBool::new(false),
            awaits_sending: AtomicBool::new(false),
            haste: Notify::new(),
            bells: Mutex::default(),
            publisher: Mutex::default(),
            floors: Floors::default(),
            pacing: Pacing::default(),
        }
    }
}

impl Reign {
    /// Whether the writes of a connection that asked for that are answered when they are on the in-sync set.
    #[inline]
    pub(crate) fn is_insync(&self, asked: Option<Durability>) -> bool {
        match asked {
            Some(level) => level == Durability::Insync,
            None => self.insync.load(Ordering::Relaxed),
        }
    }

    /// What replies rest on that are made from now on; nothing where nobody else could have become the primary.
    #[inline]
    pub(crate) fn stake(&self, insync: bool) -> Option<Stake> {
        let reign = self.number.load(Ordering::Acquire);
        let offset = if insync { ReplicationOffset(0) } else { UNKNOWN };
        (reign & 1 == 1).then_some(Stake { reign, insync, wrote: false, offset })
    }

    /// Whether too few members are in sync for `insync` writes.
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        self.is_short.load(Ordering::Relaxed)
    }

    /// Whether the lease has been over for so long that such a connection is served nothing: another primary may have been made.
    /// This is as old as the machine's last step; [`Self::judge`] is not.
    #[inline]
    pub(crate) fn has_lost_lease(&self, insync: bool) -> bool {
        self.is_cut_off.load(Ordering::Relaxed) && self.needs_lease(insync)
    }

    #[inline]
    fn needs_lease(&self, insync: bool) -> bool {
        insync || !self.serves_on.load(Ordering::Relaxed)
    }

    /// Whether no other node can have become the primary yet.
    pub(crate) fn has_lease(&self) -> bool {
        clock::lease() < self.lease_until.load(Ordering::SeqCst)
    }

    /// Up to where the log was last known to be on the whole in-sync set.
    pub(crate) fn confirmed(&self) -> ReplicationOffset {
        ReplicationOffset(self.confirmed.commit.load(Ordering::SeqCst))
    }

    /// The same, if the reign is that one still.
    pub(crate) fn commit(&self, reign: u64) -> Option<ReplicationOffset> {
        let commit = self.confirmed();
        (self.number.load(Ordering::SeqCst) == reign).then_some(commit)
    }

    /// What is to become of replies that rest on that.
    #[inline]
    pub(crate) fn judge(&self, stake: &Stake) -> Verdict {
        let waits = stake.wrote || !is_broken(Mutation::DirtyReads);
        let stake = &Stake { insync: stake.insync && waits, ..*stake };
        let needs_lease = self.needs_lease(stake.insync);
        let until =
            |time: &AtomicU64| if needs_lease { Time(time.load(Ordering::SeqCst)) } else { Time::NEVER };
        let seen = Seen {
            lease_until: until(&self.lease_until),
            async_until: until(&self.async_until),
            commit: self.confirmed(),
            released: ReplicationOffset(self.confirmed.released.load(Ordering::SeqCst)),
            sent: self.offset_of(Threshold::Sent),
            is_enough: !self.is_short(),
            is_cut_off: self.is_cut_off.load(Ordering::SeqCst),
            // Last: then what was read before is of this reign.
            reign: self.number.load(Ordering::SeqCst),
        };
        if seen.reign == stake.reign + 1 && self.was_handed_over(stake.reign) {
            return Verdict::Send;
        }
        stake.judge(&seen, || if is_broken(Mutation::NoLook) { Time(0) } else { Time(clock::lease()) })
    }

    #[inline]
    pub(super) fn offset_of(&self, threshold: Threshold) -> ReplicationOffset {
        match threshold {
            Threshold::Commit => self.confirmed(),
            Threshold::Sent => ReplicationOffset(self.confirmed.sent.load(Ordering::SeqCst)),
        }
    }

    pub(crate) fn was_handed_over(&self, number: u64) -> bool {
        self.handed_over.load(Ordering::SeqCst) == number
    }

    /// The successor has every write of this epoch, so its pending replies hold. Call it before the epoch's end is published.
    pub(in crate::cluster) fn note_handover(&self) {
        self.handed_over.store(self.number.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Somebody waits for replicas: the replication thread is to send them the log at once.
    pub(crate) fn hurry(&self) {
        if !self.hurried.swap(true, Ordering::SeqCst) {
            self.haste.notify_one();
        }
    }

    /// The same for a thread that sends the log itself.
    pub(in crate::cluster) fn note_hurry(&self) {
        self.hurried.store(true, Ordering::SeqCst);
    }

    /// Has the replication thread do what an IO thread could not.
    pub(in crate::cluster) fn wake_sender(&self) {
        self.haste.notify_one();
    }

    /// Waits until somebody does. Then [`Self::take_hurry`] is to be asked, or nobody says so again.
    pub(in crate::cluster) async fn hurried(&self) {
        self.haste.notified().await;
    }

    /// Whether somebody has begun to wait since this was last asked. To be followed by a look at the log.
    pub(in crate::cluster) fn take_hurry(&self) -> bool {
        self.hurried.load(Ordering::Relaxed) && self.hurried.swap(false, Ordering::SeqCst)
    }

    pub(super) fn note_awaits_sending(&self) {
        self.awaits_sending.store(true, Ordering::SeqCst);
    }

    /// Whether a reply has begun to wait for [`Threshold::Sent`] since this was last asked.
    pub(in crate::cluster) fn take_awaits_sending(&self) -> bool {
        self.awaits_sending.load(Ordering::Relaxed) && self.awaits_sending.swap(false, Ordering::SeqCst)
    }

    /// How often all who wait had to look.
    pub(crate) fn alarms(&self) -> u64 {
        self.alarms.load(Ordering::SeqCst)
    }

    /// One more thread that holds replies back.
    pub(crate) fn bell(&self) -> Arc<Bell> {
        let bell = Arc::new(Bell { wanted: [NOTHING; 2].map(AtomicU64::new), rung: Notify::new() });
        let mut bells = self.bells.lock();
        // One that nobody else has is of a thread that has ended.
        bells.retain(|bell| Arc::strong_count(bell) > 1);
        bells.push(Arc::clone(&bell));
        bell
    }

    /// Says how things stand, and wakes who waited for that. `serves_on`: `async` connections are served without a lease.
    pub(in crate::cluster) fn publish(&self, rule: Option<Rule>, policy: Policy, serves_on: bool, now: Time) {
        let mut publisher = self.publisher.lock();
        let set = |flag: &AtomicBool, on: bool| {
            flag.load(Ordering::Relaxed) != on && flag.swap(on, Ordering::SeqCst) != on
        };
        self.insync.store(policy.durability == Durability::Insync, Ordering::Relaxed);
        let is_short = rule.as_ref().is_some_and(|rule| rule.standing.in_sync < policy.min_insync);
        let mut alarm = set(&self.is_short, is_short);
        let ruled =
            rule.as_ref().filter(|rule| rule.has_replicas).map(|rule| (rule.shard, rule.standing.epoch));
        if ruled != publisher.ruled && publisher.ruled.is_some() {
            self.number.fetch_add(1, Ordering::SeqCst);
            alarm = true;
        }
        let (lease_until, async_until) = match &rule {
            Some(rule) => (rule.standing.lease_until, rule.standing.async_until),
            None => (Time::NEVER, Time::NEVER),
        };
        alarm |= set(&self.serves_on, serves_on);
        alarm |= set(&self.is_cut_off, publisher.patience.is_over(now, lease_until));
        self.lease_until.store(lease_until.0, Ordering::SeqCst);
        self.async_until.store(async_until.0, Ordering::SeqCst);
        if let Some(rule) = &rule {
            self.confirmed.commit.store(rule.standing.commit.0, Ordering::SeqCst);
            self.confirmed.released.store(rule.standing.released.0, Ordering::SeqCst);
            self.confirmed.sent.store(rule.sent.0, Ordering::SeqCst);
        }
        if ruled != publisher.ruled && ruled.is_some() {
            self.number.fetch_or(1, Ordering::SeqCst);
        }
        publisher.ruled = ruled;
        let report = rule.as_ref().filter(|rule| rule.has_replicas).map(|rule| {
            let primary = ShardEpoch { shard: rule.shard, history: rule.history, epoch: rule.standing.epoch };
            let floor = Floor { primary, offset: rule.standing.commit };
            Report { floor, epoch_number: self.number.load(Ordering::SeqCst), in_sync: rule.standing.in_sync }
        });
        self.floors.publish(report, rule.as_ref().map_or(0, |rule| rule.backlog));
        drop(publisher);
        self.ring(alarm);
    }

    fn ring(&self, alarm: bool) {
        if alarm {
            self.alarms.fetch_add(1, Ordering::SeqCst);
        }
        let reached = Threshold::ALL.map(|threshold| self.offset_of(threshold).0);
        for bell in self.bells.lock().iter() {
            for threshold in Threshold::ALL {
                bell.ring(threshold, if alarm { NOTHING } else { reached[threshold as usize] });
            }
        }
    }
}

#[cfg(test)]
impl Reign {
    /// The next one begins, as if another node had led meanwhile. Of a node that has no replicas nobody else says so.
    pub(crate) fn begin_next(&self) {
        self.number.store((self.number.load(Ordering::SeqCst) + 1) | 1, Ordering::SeqCst);
    }
}

/// What a client is told whose write may be kept or lost.
pub(crate) const UNCERTAIN: &str =
    "UNCERTAIN The in-sync replicas did not confirm the write: it may be kept or lost";
