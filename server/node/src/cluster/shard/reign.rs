//! How this node's reign over its shard stands, for the threads that run commands: they look, and are woken when they wait.
//!
//! The thread that replicates publishes it after what it did together ([`Reign::publish`]). A thread that holds replies back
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
    /// The same for connections that are `async`: always, if they are to be served all the same.
    async_until: AtomicU64,
    /// `insync` is what the cluster has for its connections.
    insync: AtomicBool,
    /// Too few members are in sync for `insync` writes.
    is_short: AtomicBool,
    /// The primary takes no `async` writes, because too much of its log is unconfirmed for too long.
    takes_none: AtomicBool,
    /// Replicas in sync do not keep up.
    is_outrun: AtomicBool,
    /// Writes wait before they run while the log ends beyond this offset.
    write_limit: AtomicU64,
    /// The same without regard to joining replicas.
    in_sync_limit: AtomicU64,
    /// Its lease has been over for too long.
    is_cut_off: AtomicBool,
    confirmed: Confirmed,
    /// How often all who wait had to look, whatever they wait for.
    alarms: AtomicU64,
    /// Somebody has begun to wait for replicas since the thread that replicates last looked. It need not be told twice, and not
    /// at all while it could do nothing.
    hurried: AtomicBool,
    haste: Notify,
    bells: Mutex<Vec<Arc<Bell>>>,
    publisher: Mutex<Publisher>,
    pub(crate) floors: Floors,
}

/// What the thread that publishes remembers.
#[derive(Debug, Default)]
struct Publisher {
    ruled: Option<(ShardId, Epoch)>,
    patience: Patience,
    /// The same for `async` writes. They wait for their replies meanwhile, so that a moment in which this machine had no time for
    /// its replicas costs clients that moment, and no error.
    hope: Patience,
}

/// An offset of the log that replies or writes wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Threshold {
    Commit,
    WriteLimit,
    InSyncLimit,
}

impl Threshold {
    pub(super) const ALL: [Self; 3] = [Self::Commit, Self::WriteLimit, Self::InSyncLimit];
}

/// What wakes a thread that holds replies back.
#[derive(Debug)]
pub(crate) struct Bell {
    /// The least offset that somebody there waits for, by [`Threshold`].
    wanted: [AtomicU64; 3],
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
            insync: AtomicBool::new(false),
            is_short: AtomicBool::new(false),
            takes_none: AtomicBool::new(false),
            is_outrun: AtomicBool::new(false),
            write_limit: never(),
            in_sync_limit: never(),
            is_cut_off: AtomicBool::new(false),
            confirmed: Confirmed::default(),
            alarms: AtomicU64::new(0),
            hurried: AtomicBool::new(false),
            haste: Notify::new(),
            bells: Mutex::default(),
            publisher: Mutex::default(),
            floors: Floors::default(),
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

    /// Whether the primary takes no writes now, because its replicas do not hear it or it does not hear them: another one
    /// may have been made. This is as old as the last step of the thread that replicates; [`Self::judge`] is not.
    #[inline]
    pub(crate) fn is_shut(&self, insync: bool) -> bool {
        self.takes_none.load(Ordering::Relaxed) || (insync && self.is_cut_off.load(Ordering::Relaxed))
    }

    /// Whether the lease has been over for so long that such a connection is served nothing.
    #[inline]
    pub(crate) fn has_lost_lease(&self, insync: bool) -> bool {
        self.is_cut_off.load(Ordering::Relaxed)
            && (insync || self.async_until.load(Ordering::Relaxed) != Time::NEVER.0)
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

    /// What is to become of replies that rest on that. `end`: where the log ends.
    #[inline]
    pub(crate) fn judge(&self, stake: &Stake, end: ReplicationOffset) -> Verdict {
        let waits = stake.wrote || !is_broken(Mutation::DirtyReads);
        let stake = &Stake { insync: stake.insync && waits, ..*stake };
        let lease = if stake.insync { &self.lease_until } else { &self.async_until };
        let lease_until = Time(lease.load(Ordering::SeqCst));
        let seen = Seen {
            commit: ReplicationOffset(self.confirmed.commit.load(Ordering::SeqCst)),
            end: (lease_until != Time::NEVER).then_some(end),
            released: ReplicationOffset(self.confirmed.released.load(Ordering::SeqCst)),
            lease_until,
            is_enough: !self.is_short(),
            is_outrun: self.is_outrun.load(Ordering::SeqCst),
            is_cut_off: self.is_cut_off.load(Ordering::SeqCst),
            // Last: then what was read before is of this reign.
            reign: self.number.load(Ordering::SeqCst),
        };
        if seen.reign == stake.reign + 1 && self.was_handed_over(stake.reign) {
            return Verdict::Send;
        }
        stake.judge(&seen, || if is_broken(Mutation::NoLook) { Time(0) } else { Time(clock::lease()) })
    }

    /// Whether writes wait for that limit while the log ends at `end`. A primary that is cut off refuses them instead.
    #[inline]
    pub(crate) fn is_throttled(&self, limit: Threshold, end: ReplicationOffset) -> bool {
        end > self.offset_of(limit) && !self.is_shut(false)
    }

    /// How far the log may grow before its writers wait for a replica.
    #[inline]
    pub(crate) fn write_limit(&self) -> ReplicationOffset {
        ReplicationOffset(self.write_limit.load(Ordering::SeqCst))
    }

    /// Sets both limits. The next [`Self::publish`] wakes the writers.
    pub(in crate::cluster) fn limit_writes(&self, limit: u64, in_sync_limit: u64) {
        self.write_limit.store(limit, Ordering::SeqCst);
        self.in_sync_limit.store(in_sync_limit, Ordering::SeqCst);
    }

    #[inline]
    pub(super) fn offset_of(&self, threshold: Threshold) -> ReplicationOffset {
        match threshold {
            Threshold::Commit => self.confirmed(),
            Threshold::WriteLimit => self.write_limit(),
            Threshold::InSyncLimit => ReplicationOffset(self.in_sync_limit.load(Ordering::SeqCst)),
        }
    }

    pub(crate) fn was_handed_over(&self, number: u64) -> bool {
        self.handed_over.load(Ordering::SeqCst) == number
    }

    /// The successor has every write of this epoch, so its pending replies hold. Call it before the epoch's end is published.
    pub(in crate::cluster) fn note_handover(&self) {
        self.handed_over.store(self.number.load(Ordering::SeqCst), Ordering::SeqCst);
    }

    /// Somebody waits for replicas: they are to have the log at once.
    pub(crate) fn hurry(&self) {
        if !self.hurried.swap(true, Ordering::SeqCst) {
            self.haste.notify_one();
        }
    }

    /// Waits until somebody does. Then [`Self::is_hurried`] is to be asked, or nobody says so again.
    pub(in crate::cluster) async fn hurried(&self) {
        self.haste.notified().await;
    }

    /// Whether somebody has begun to wait since this was last asked. To be followed by a look at the log.
    pub(in crate::cluster) fn is_hurried(&self) -> bool {
        self.hurried.load(Ordering::Relaxed) && self.hurried.swap(false, Ordering::SeqCst)
    }

    /// Whether any reply waits for a replica.
    pub(in crate::cluster) fn has_waiters(&self) -> bool {
        let bells = self.bells.lock();
        bells.iter().flat_map(|bell| &bell.wanted).any(|wanted| wanted.load(Ordering::Relaxed) != NOTHING)
    }

    /// How often all who wait had to look.
    pub(crate) fn alarms(&self) -> u64 {
        self.alarms.load(Ordering::SeqCst)
    }

    /// One more thread that holds replies back.
    pub(crate) fn bell(&self) -> Arc<Bell> {
        let bell = Arc::new(Bell { wanted: [NOTHING; 3].map(AtomicU64::new), rung: Notify::new() });
        let mut bells = self.bells.lock();
        // One that nobody else has is of a thread that has ended.
        bells.retain(|bell| Arc::strong_count(bell) > 1);
        bells.push(Arc::clone(&bell));
        bell
    }

    /// Says how things stand, and wakes who waited for that. `serves_on`: `async` connections are served without a lease.
    pub(in crate::cluster) fn publish(&self, rule: Option<Rule>, policy: Policy, serves_on: bool, now: Time) {
        let mut publisher = self.publisher.lock();
        let set = |flag: &AtomicBool, on: bool| flag.swap(on, Ordering::SeqCst) != on;
        self.insync.store(policy.durability == Durability::Insync, Ordering::Relaxed);
        let is_short = rule.as_ref().is_some_and(|rule| rule.standing.in_sync < policy.min_insync);
        let mut alarm = set(&self.is_short, is_short);
        let ruled =
            rule.as_ref().filter(|rule| rule.has_replicas).map(|rule| (rule.shard, rule.standing.epoch));
        if ruled != publisher.ruled && publisher.ruled.is_some() {
            self.number.fetch_add(1, Ordering::SeqCst);
            alarm = true;
        }
        let (lease_until, writable_until) = match &rule {
            Some(rule) => (rule.standing.lease_until, rule.standing.writable_until()),
            None => (Time::NEVER, Time::NEVER),
        };
        let allowed = |until: Time| if serves_on { Time::NEVER } else { until };
        let is_outrun = rule.as_ref().is_some_and(|rule| rule.standing.holds_back(now)) && !serves_on;
        alarm |= set(&self.is_outrun, is_outrun);
        alarm |= set(&self.is_cut_off, publisher.patience.is_over(now, lease_until));
        alarm |= set(&self.takes_none, publisher.hope.is_over(now, allowed(writable_until)));
        self.lease_until.store(lease_until.0, Ordering::SeqCst);
        self.async_until.store(allowed(lease_until).0, Ordering::SeqCst);
        if let Some(rule) = &rule {
            self.confirmed.commit.store(rule.standing.commit.0, Ordering::SeqCst);
            self.confirmed.released.store(rule.standing.released.0, Ordering::SeqCst);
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
        self.ring(alarm, rule.map_or(0, |rule| rule.standing.commit.0));
    }

    fn ring(&self, alarm: bool, commit: u64) {
        if alarm {
            self.alarms.fetch_add(1, Ordering::SeqCst);
        }
        let reached = [commit, self.write_limit().0, self.offset_of(Threshold::InSyncLimit).0];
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
