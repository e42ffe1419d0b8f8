//! What a primary knows of the other members: which life, how far it is, what it promised, when it was heard.
//!
//! There is a peer for every life that is required, whether it was heard or not, and for at most one more life of each
//! node that is to have a copy: its latest. So the list is as long as the shard has members, twice at the worst.

use std::ops::Range;

use nuthatch_proto::ids::ReplicationOffset;

use super::super::disk::Synced;
use super::super::message::{Hello, Session};
use super::super::timing::{Marks, PrimaryClock, Time, Timings};
use crate::topology::{Grant, Shard};

/// After this many resyncs of one replica have failed, another one no longer waits for it.
const RESYNC_ATTEMPTS: u32 = 3;

/// What a peer's data is worth if the primary fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Data {
    /// Nothing. It has begun that many resyncs in a row.
    Missing { attempts: u32 },
    /// A whole copy that cannot be brought up to date.
    Stale,
    /// A whole copy that has followed the log since then.
    Following { since: Time },
}

/// How a peer gets the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// It has not greeted, or has to greet again.
    Unknown,
    /// It has to start anew, and before that to leave the in-sync set.
    Leaving,
    /// It fetches slots.
    Copying,
    /// It takes appends.
    Streaming,
}

/// One life of another member.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) grant: Grant,
    /// Whether nothing is committed without it.
    pub(super) required: bool,
    required_since: Time,
    /// Whether the metadata has it in the in-sync set. It is required from the proposal on.
    is_in_sync: bool,
    pub(super) session: Session,
    pub(super) stage: Stage,
    /// What it holds, as it said in this conversation.
    pub(super) acked: Option<ReplicationOffset>,
    /// How much of that is on its disk.
    pub(super) synced: Synced,
    /// Where it had caught up. It joins the in-sync set once that much is synced.
    pub(super) caught_up: Option<ReplicationOffset>,
    /// The last moment whose whole log it is known to hold.
    pub(super) covered: Option<Time>,
    /// The most bytes that it has lacked since it last kept up.
    peak_lag: u64,
    /// It answers, but has long been taking no records.
    pub(super) is_stalled: bool,
    data: Data,
    pub(super) primary_clock: PrimaryClock,
    /// When it last promised, at the earliest, and how long a lease that promise covers.
    pub(super) promised: Option<(Time, u64)>,
    /// When the resignation that it took note of was sent.
    pub(super) released: Option<Time>,
    pub(super) heard: Time,
    /// Its own time when it said so.
    pub(super) heard_sent: Option<Time>,
}

impl Peer {
    fn new(now: Time, grant: Grant) -> Self {
        Self {
            grant,
            required: false,
            required_since: now,
            is_in_sync: false,
            session: Session(0),
            stage: Stage::Unknown,
            acked: None,
            synced: Synced::NoBase,
            caught_up: None,
            covered: None,
            peak_lag: 0,
            is_stalled: false,
            data: Data::Stale,
            primary_clock: PrimaryClock::default(),
            promised: None,
            released: None,
            heard: now,
            heard_sent: None,
        }
    }

    /// Its handshake was answered, as `stage` says.
    pub(super) fn note_handshake(&mut self, now: Time, has_copy: bool) {
        let attempts = if let Data::Missing { attempts } = self.data { attempts } else { 0 };
        self.data = match self.stage {
            Stage::Streaming if matches!(self.data, Data::Following { .. }) && !self.required => self.data,
            Stage::Streaming => Data::Following { since: now },
            Stage::Copying => Data::Missing { attempts: attempts.saturating_add(1) },
            Stage::Unknown | Stage::Leaving if has_copy => Data::Stale,
            Stage::Unknown | Stage::Leaving => Data::Missing { attempts },
        };
    }

    /// It has just said that it holds the log up to `offset`. The log ends at `end`.
    pub(super) fn note_acked(
        &mut self,
        offset: ReplicationOffset,
        end: ReplicationOffset,
        marks: &Marks,
        timings: &Timings,
    ) {
        if self.stage == Stage::Copying || self.required {
            self.data = Data::Following { since: self.heard };
        }
        self.stage = Stage::Streaming;
        let lag = end.0.saturating_sub(self.acked.unwrap_or(offset).0);
        self.acked = self.acked.max(Some(offset));
        self.covered = self.covered.max(self.acked.and_then(|acked| marks.covered(acked)));
        self.peak_lag = if self.is_outrun(timings) { self.peak_lag.max(lag) } else { 0 };
    }

    /// Whether it is outside the in-sync set, and can be expected to join.
    fn is_recovering(&self, now: Time, timings: &Timings) -> bool {
        // It waits for up to `copy_ms` between two attempts.
        let is_present = now.since(self.heard) < timings.copy_ms.saturating_mul(2);
        let has_prospects = match self.data {
            Data::Missing { attempts } => {
                attempts < RESYNC_ATTEMPTS || (attempts == RESYNC_ATTEMPTS && self.stage == Stage::Copying)
            }
            Data::Stale => false,
            Data::Following { since } => self.stage == Stage::Streaming && now.since(since) < timings.slow_ms,
        };
        !self.is_in_sync && is_present && has_prospects
    }

    /// Whether it is in a conversation in which it can be sent something.
    pub(super) fn is_talking(&self) -> bool {
        match self.stage {
            Stage::Copying | Stage::Streaming => true,
            Stage::Unknown | Stage::Leaving => false,
        }
    }

    /// Whether it holds up what it is required for: it is silent, stalled or too far behind. `kept` is what the primary still has of its
    /// log: one record may be longer than all that a member may lack, and it is waited for as any other, for as long as that takes.
    pub(super) fn is_late(&self, now: Time, kept: &Range<ReplicationOffset>, timings: &Timings) -> bool {
        let acked = self.acked.unwrap_or(kept.end);
        let lacks = kept.end.0.saturating_sub(acked.0);
        let lacks_much = lacks > timings.lag_bytes_max && acked < kept.start;
        // The end of a burst is as old as the whole burst took to send.
        let transfer_ms = lacks.max(self.peak_lag) / timings.pace_bytes;
        let allowed_ms = 2 * timings.lease_ms + transfer_ms.min(timings.slow_ms);
        // A new primary serves only when its replicas have caught up, so a trickle must not hold it up either.
        let lacks_since = self.covered.or(self.acked.map(|_| self.required_since));
        let is_slow = lacks_since.is_some_and(|since| now.since(since) > allowed_ms);
        now.since(self.heard) >= timings.shrink_ms || self.is_stalled || lacks_much || is_slow
    }

    /// Whether it gets more than it can take: it was heard, and lacked what was old already. Silence is something else.
    fn is_outrun(&self, timings: &Timings) -> bool {
        self.covered.is_some_and(|covered| self.heard.since(covered) > timings.outrun_ms)
    }

    /// Whether it has caught up, and goes on doing so.
    pub(super) fn may_join(&self, now: Time, commit: ReplicationOffset, timings: &Timings) -> bool {
        self.keeps_up(now, timings) && self.acked.is_some_and(|acked| acked >= commit)
    }

    /// Whether it has synced what it caught up on, and `durable`. Those writes are old: a power failure must not take them.
    pub(super) fn has_synced(&mut self, durable: ReplicationOffset) -> bool {
        // A snapshot at every return would keep the member out of the set for long.
        if let Synced::Saved(saved) = self.synced {
            return saved >= durable;
        }
        let caught_up = *self.caught_up.get_or_insert(self.acked.unwrap_or_default());
        self.synced.covers(caught_up.max(durable))
    }

    /// Whether it is behind by no more than is on its way.
    pub(super) fn keeps_up(&self, now: Time, timings: &Timings) -> bool {
        let recent = |at: Option<Time>| at.is_some_and(|at| now.since(at) < timings.shrink_ms);
        self.stage == Stage::Streaming
            && !self.is_stalled
            && recent(self.covered)
            && recent(self.promised.map(|(sent, _)| sent))
    }
}

/// The other members.
#[derive(Debug, Default)]
pub(super) struct Peers(Vec<Peer>);

impl Peers {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Peer> {
        self.0.iter_mut()
    }

    pub(super) fn get(&self, grant: Grant) -> Option<&Peer> {
        self.0.iter().find(|peer| peer.grant == grant)
    }

    pub(super) fn get_mut(&mut self, grant: Grant) -> Option<&mut Peer> {
        self.0.iter_mut().find(|peer| peer.grant == grant)
    }

    fn required(&self) -> impl Iterator<Item = &Peer> {
        self.0.iter().filter(|peer| peer.required)
    }

    /// Makes room for who is required, and forgets who is neither that nor the latest life of a member.
    pub(super) fn review(&mut self, now: Time, shard: &Shard, required: impl Fn(Grant) -> bool) {
        for grant in shard.isr.iter().copied().filter(|grant| required(*grant)) {
            if self.get(grant).is_none() {
                self.0.push(Peer::new(now, grant));
            }
        }
        for peer in &mut self.0 {
            peer.is_in_sync = shard.is_in_sync(peer.grant);
            let before = std::mem::replace(&mut peer.required, required(peer.grant));
            if peer.required && !before {
                (peer.heard, peer.caught_up) = (now, None);
                peer.required_since = now;
            }
        }
        let latest: Vec<Grant> = self.0.iter().map(|peer| peer.grant).collect();
        let newer = |grant: Grant| {
            latest.iter().any(|other| other.node == grant.node && other.incarnation > grant.incarnation)
        };
        self.0.retain(|peer| peer.required || (shard.has_replica(peer.grant.node) && !newer(peer.grant)));
    }

    /// Notes a new conversation; false if it is an old one, or of a life that is over.
    pub(super) fn greeted(&mut self, now: Time, hello: &Hello) -> bool {
        let Hello { member, session, .. } = *hello;
        if self
            .0
            .iter()
            .any(|peer| peer.grant.node == member.node && peer.grant.incarnation > member.incarnation)
        {
            return false;
        }
        self.0.retain(|peer| peer.grant.node != member.node || peer.grant == member || peer.required);
        if self.get(member).is_none() {
            self.0.push(Peer::new(now, member));
        }
        let Some(peer) = self.get_mut(member).filter(|peer| session > peer.session) else { return false };
        (peer.session, peer.stage, peer.acked, peer.heard) = (session, Stage::Unknown, None, now);
        (peer.synced, peer.caught_up) = (Synced::NoBase, None);
        peer.is_stalled = false;
        true
    }

    /// Whether somebody fetches slots, and is not silent.
    pub(super) fn is_copying(&self, now: Time, silent_ms: u64) -> bool {
        self.0.iter().any(|peer| peer.stage == Stage::Copying && now.since(peer.heard) < silent_ms)
    }

    /// Whether that member's old copy is to stay, because no other replica is in sync yet and one is about to be.
    pub(super) fn needs_copy_of(&self, member: Grant, now: Time, timings: &Timings) -> bool {
        let others = || self.0.iter().filter(|peer| peer.grant.node != member.node);
        let has_replica_in_sync = others().any(|peer| peer.is_in_sync && peer.stage == Stage::Streaming);
        !has_replica_in_sync && others().any(|peer| peer.is_recovering(now, timings))
    }

    /// What every required member holds of a log with that end.
    pub(super) fn least_acked(&self, end: ReplicationOffset) -> ReplicationOffset {
        self.required().map(|peer| peer.acked.unwrap_or_default()).fold(end, ReplicationOffset::min)
    }

    /// What every required member has synced of a log with that end.
    pub(super) fn least_synced(&self, end: ReplicationOffset) -> ReplicationOffset {
        self.required().fold(end, |least, peer| peer.synced.limit(least))
    }

    /// What every member holds that keeps up without being required, of what the others hold. It could not join before it has all that
    /// is committed, and while clients go on writing it would be behind by a little for ever.
    pub(super) fn least_followed(
        &self,
        acked: ReplicationOffset,
        now: Time,
        timings: &Timings,
    ) -> ReplicationOffset {
        let near = self.0.iter().filter(|peer| !peer.required && peer.keeps_up(now, timings));
        near.filter_map(|peer| peer.acked).fold(acked, ReplicationOffset::min)
    }

    /// What a majority of the required members holds, the primary with them: less than a commit needs.
    pub(super) fn majority_acked(&self, end: ReplicationOffset) -> ReplicationOffset {
        let mut acked: Vec<_> = self.required().map(|peer| peer.acked.unwrap_or_default()).collect();
        acked.push(end);
        acked.sort_unstable();
        acked[(acked.len() - 1) / 2]
    }

    /// When a lease of at most `lease_ms` ends by the required members' promises; never if there is none to promise.
    pub(super) fn lease_until(&self, lease_ms: u64) -> Option<Time> {
        self.required().try_fold(Time::NEVER, |least, peer| {
            let (sent, covered_ms) = peer.promised?;
            Some(least.min(sent.after(covered_ms.min(lease_ms))))
        })
    }

    /// The moment whose whole log every required member holds.
    pub(super) fn covered(&self) -> Option<Time> {
        self.required().try_fold(Time::NEVER, |least, peer| Some(least.min(peer.covered?)))
    }
}
