//! The primary's rules: when it serves, what is committed, who is in sync, and how it makes way.
//!
//! - R7: it serves when its whole log is on its in-sync set, and its own promise to the primary before is over.
//! - R2: the commit offset is the least that any required member acknowledged in this epoch. Required are the members of
//!   the in-sync set, and from the moment of the proposal the one that is about to join it.
//! - R3: who is about to leave is required until the removal is seen committed. One proposal is open at a time: each
//!   names the version of the set that it changes, so a second one would be refused anyway.
//! - R6: reads are good until the lease ends: the least time at which a required member's promise was sent for, and `L`.
//!   Without any required member there is nobody else who could be elected, and so no end.
//! - An `async` write is answered as long as every required member held, less than `L` ago, all that was there then. What a
//!   failover loses is younger than that. Otherwise it is answered as late as the others, and is not refused.
//! - A member of the in-sync set that cannot go on from where it is starts anew, and holds nothing meanwhile: it is
//!   taken out of the set first, and greets again. So is one that says that its life is about to end.
//! - A resync discards the replica's data. So the last old copy stays until another replica is in sync, if one can be.
//! - With `appendfsync always` a member, the primary too, counts as holding only what it has synced. Under any policy a
//!   replica with an append log syncs before it joins the in-sync set. One with snapshots alone first stores what
//!   migrations have asked for.
//!
//! One pass over the members makes each step. Neighbours: `peers` what is known of each member, `handover` the planned
//! switch; `member` gives the role.

mod handover;
mod peers;

use nuthatch_proto::ids::{Epoch, NodeId, ReplicationOffset};

use super::member::{Outcome, Output, Own};
use super::message::{Ack, Append, Change, Hello, Message, Pledge, Proposed, Session, Sync, SyncKind};
use super::position::{History, Log};
use super::timing::{Marks, Time};
use crate::mutation::Mutation;
use crate::topology::{Grant, ShardState};
use handover::Handover;
pub use handover::HandoverBlocker;
use peers::{Peer, Peers, Stage};

/// What a primary may do, for the path of every command: a driver publishes it after each step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    /// Its epoch.
    pub epoch: Epoch,
    /// Whether it serves at all.
    pub serving: bool,
    /// Until when reads are good. It is looked at after the value was read, never before.
    pub lease_until: Time,
    /// Until when `async` writes are answered at once, unless they are to be taken always.
    pub async_until: Time,
    /// What of the log is on the whole in-sync set. A read of a slot that was written to beyond waits for it.
    pub commit: ReplicationOffset,
    /// Up to where `insync` writes are answered.
    pub released: ReplicationOffset,
    /// How many members are in sync. With fewer than `min_insync` an `insync` write is refused before it runs.
    pub in_sync: usize,
    /// Whether writes are to be held back because another member is about to take over.
    pub paused: bool,
}

/// A proposal that is not decided, or not seen decided.
#[derive(Debug)]
struct Pending {
    number: u64,
    change: Change,
}

/// The part of a primary in one epoch.
#[derive(Debug)]
pub(super) struct Primary {
    peers: Peers,
    pending: Option<Pending>,
    /// No proposal before: the last was refused, and the view that says why is on its way.
    propose_after: Time,
    backlog_start: ReplicationOffset,
    /// The log's end when the epoch began.
    barrier: ReplicationOffset,
    /// When its promise to the primary before ends.
    not_before: Time,
    serving: bool,
    released: ReplicationOffset,
    durable: ReplicationOffset,
    /// What earlier primaries may have counted as durable.
    durable_before: ReplicationOffset,
    marks: Marks,
    pinged: Option<Time>,
    /// Promises sent for up to here do not count: it has resigned since.
    lease_from: Option<Time>,
    handover: Option<Handover>,
}

impl Primary {
    pub(super) fn new(own: &mut Own, now: Time) -> Self {
        own.log.open(own.shard.epoch, History(own.shard.history));
        let mut primary = Self {
            peers: Peers::default(),
            pending: None,
            propose_after: now,
            backlog_start: ReplicationOffset(0),
            barrier: own.log.end(),
            not_before: own.promise.until(),
            serving: false,
            released: ReplicationOffset(0),
            durable: ReplicationOffset(0),
            durable_before: own.must_store,
            marks: Marks::default(),
            pinged: None,
            lease_from: None,
            handover: None,
        };
        if own.rules().broken(Mutation::IgnorePromise) {
            primary.not_before = now;
        }
        primary.review(own, now);
        primary
    }

    pub(super) fn standing(&self, own: &Own) -> Standing {
        let lease_ms = own.timings().lease_ms;
        let lease_until = match own.rules().broken(Mutation::LeaseByIsr) {
            true => Time::NEVER,
            false => self.peers.lease_until(lease_ms).unwrap_or_default(),
        };
        let resigned = self.has_resigned() && !own.rules().broken(Mutation::ServeResigned);
        let covered_until = self.peers.covered().map_or(Time(0), |sent| sent.after(lease_ms));
        Standing {
            epoch: own.shard.epoch,
            serving: self.serving && !resigned && own.shard.state == ShardState::Active,
            lease_until,
            async_until: lease_until.min(covered_until),
            commit: own.commit,
            released: self.released,
            in_sync: own.shard.isr.len(),
            paused: self.handover.is_some(),
        }
    }

    pub(super) fn durable(&self) -> ReplicationOffset {
        self.durable
    }

    pub(super) fn sync_log(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        (own.sync_to, own.must_store) = (own.log.end(), own.log.end());
        if self.peers.least_synced(own.sync_to) < own.sync_to {
            self.ping(out);
        }
        self.advance(own, now, out);
    }

    pub(super) fn tick(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let due = self.pinged.is_none_or(|pinged| now.since(pinged) >= own.timings().ping_ms);
        self.marks.set(now, own.log.end());
        if due {
            self.pinged = Some(now);
            self.ping(out);
        }
        self.tick_handover(own, now, out);
        self.propose(own, now, out);
        self.advance(own, now, out);
    }

    fn ping(&self, out: &mut Vec<Output>) {
        let talking = self.peers.iter().filter(|peer| peer.is_talking());
        out.extend(talking.map(|peer| Output::Ping { to: peer.grant, session: peer.session }));
    }

    pub(super) fn header(
        &self,
        own: &Own,
        now: Time,
        to: Grant,
        session: Session,
        start: ReplicationOffset,
        end: ReplicationOffset,
    ) -> Option<Append> {
        let peer = self.peers.get(to).filter(|peer| peer.session == session && peer.is_talking())?;
        let (epoch, commit) = (own.shard.epoch, own.commit);
        let resigned = self.has_resigned_to(to);
        let sync_to = own.must_store.max(peer.caught_up.unwrap_or_default());
        Some(Append {
            epoch,
            session,
            start,
            end,
            commit,
            sent: now,
            heard: peer.heard_sent,
            resigned,
            sync_to,
        })
    }

    /// The log has grown. Nothing here depends on how many effects that were.
    pub(super) fn appended(
        &mut self,
        own: &mut Own,
        now: Time,
        end: ReplicationOffset,
        backlog_start: ReplicationOffset,
        out: &mut Vec<Output>,
    ) {
        own.log.grow(end);
        self.backlog_start = backlog_start.min(own.log.end());
        self.advance(own, now, out);
    }

    pub(super) fn hello(&mut self, own: &mut Own, now: Time, hello: Hello, out: &mut Vec<Output>) {
        let node = hello.member.node;
        let stranger = hello.member == own.me || !own.has_member(node);
        if stranger || hello.epoch != own.shard.epoch || !self.peers.greeted(now, &hello) {
            return;
        }
        let kind = match own.rules().broken(Mutation::ByOffset) {
            true if hello.log.history() == own.log.history() && hello.log.end() <= own.log.end() => {
                SyncKind::Partial
            }
            true | false => kind_for(&own.log, &hello.log, self.backlog_start),
        };
        let in_sync = self.peers.get(hello.member).is_some_and(|peer| peer.required)
            && !own.rules().broken(Mutation::CopyInSync);
        let has_copy = hello.log.history() == own.log.history();
        let busy = self.peers.is_copying(now, own.timings().shrink_ms)
            || (has_copy && self.peers.needs_copy_of(hello.member, now, own.timings()));
        let Some(peer) = self.peers.get_mut(hello.member) else { return };
        let (to, session) = (hello.member, hello.session);
        peer.stage = match kind {
            SyncKind::Partial => Stage::Streaming,
            SyncKind::Slots { .. } | SyncKind::Full if in_sync => Stage::Leaving,
            // One copy at a time; the others greet again.
            SyncKind::Slots { .. } | SyncKind::Full if busy => Stage::Unknown,
            SyncKind::Slots { .. } | SyncKind::Full => Stage::Copying,
        };
        peer.note_handshake(now, has_copy);
        match peer.stage {
            Stage::Streaming => {
                out.push(sync(own, to, session, kind));
                out.push(Output::Stream { to, session, from: hello.log.end() });
                // What it has already is acknowledged at once, not with the next ping: a barrier may wait for it.
                out.push(Output::Ping { to, session });
            }
            Stage::Copying => {
                out.push(sync(own, to, session, kind));
                out.push(Output::Serve { to, session });
            }
            Stage::Unknown => {}
            Stage::Leaving => self.propose(own, now, out),
        }
    }

    pub(super) fn ack(&mut self, own: &mut Own, now: Time, ack: Ack, lease_ms: u64, out: &mut Vec<Output>) {
        let end = own.log.end();
        let Some(peer) = self.peers.get_mut(ack.member) else { return };
        let plausible = ack.offset.is_none_or(|offset| offset <= end);
        if ack.session != peer.session || ack.epoch != own.shard.epoch || !plausible {
            return;
        }
        match ack.pledge {
            Pledge::Refusal => {
                peer.promised = None;
                return;
            }
            Pledge::Promise(sent) if sent <= now && self.lease_from.is_none_or(|from| sent > from) => {
                let promised_at = peer.primary_clock.at_receipt(sent, ack.sent, now);
                peer.promised = peer.promised.max(Some((promised_at, lease_ms)));
            }
            Pledge::Promise(_) | Pledge::Nothing => {}
            Pledge::Release(sent) => peer.released = peer.released.max(Some(sent)),
            Pledge::Farewell => {
                peer.stage = Stage::Leaving;
                return self.propose(own, now, out);
            }
        }
        peer.heard = now;
        peer.heard_sent = peer.heard_sent.max(Some(ack.sent));
        if let (Some(offset), Stage::Copying | Stage::Streaming) = (ack.offset, peer.stage) {
            peer.note_acked(offset, end, &self.marks, own.timings());
            peer.synced = ack.synced;
        }
        self.tick_handover(own, now, out);
        self.advance(own, now, out);
    }

    pub(super) fn set_stalled(&mut self, member: Grant, is_stalled: bool) {
        if let Some(peer) = self.peers.get_mut(member) {
            peer.is_stalled = is_stalled;
        }
    }

    pub(super) fn decided(
        &mut self,
        own: &mut Own,
        now: Time,
        number: u64,
        outcome: Outcome,
        out: &mut Vec<Output>,
    ) {
        if self.pending.as_ref().is_none_or(|pending| pending.number != number) {
            return;
        }
        match outcome {
            // R3: what was applied counts when a view shows it.
            Outcome::Applied => {}
            Outcome::Refused => {
                let refused = self.pending.take();
                self.propose_after = now.after(own.timings().ping_ms);
                if refused.is_some_and(|refused| matches!(refused.change, Change::Promote { .. })) {
                    self.cancel_handover(now, out);
                }
                self.review(own, now);
                self.advance(own, now, out);
            }
        }
    }

    /// Another view of the same epoch.
    pub(super) fn view(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let seen = own.shard.isr_version;
        let overtaken = |pending: &Pending| match pending.change {
            Change::Shrink { isr_version, .. } | Change::Grow { isr_version, .. } => isr_version < seen,
            Change::Promote { .. } => false,
        };
        // A change of that version was applied: this one, or another with which this one is refused.
        self.pending.take_if(|pending| overtaken(pending));
        self.review(own, now);
        self.propose(own, now, out);
        self.advance(own, now, out);
    }

    /// Who is required, by the view and by the open proposal.
    fn review(&mut self, own: &Own, now: Time) {
        let rules = own.rules();
        let (mut joins, mut leaves) = (None, None);
        match self.pending.as_ref().map(|pending| &pending.change) {
            Some(Change::Grow { member, .. }) if !rules.broken(Mutation::PendingNotRequired) => {
                joins = Some(*member);
            }
            Some(Change::Shrink { out, .. }) if rules.broken(Mutation::EarlyShrink) => leaves = Some(*out),
            Some(Change::Grow { .. } | Change::Shrink { .. } | Change::Promote { .. }) | None => {}
        }
        let required = |grant: Grant| {
            grant != own.me && Some(grant) != leaves && (own.shard.is_in_sync(grant) || Some(grant) == joins)
        };
        self.peers.review(now, &own.shard, required);
    }

    /// Commit, barrier, and what may be answered.
    pub(super) fn advance(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        let acked = match own.rules().broken(Mutation::Majority) {
            true => self.peers.majority_acked(own.log.end()),
            false => self.peers.least_acked(own.held()),
        };
        let held = match own.rules().broken(Mutation::PendingNotRequired) {
            true => acked,
            false => self.peers.least_followed(acked, now, own.timings()),
        };
        if held > own.commit {
            own.commit = held;
            out.push(Output::Committed(held));
        }
        let synced = self.peers.least_synced(own.disk.synced.limit(own.commit.min(own.sync_to)));
        self.durable = self.durable.max(synced);
        let whole = acked >= self.barrier || own.rules().broken(Mutation::NoBarrier);
        if !self.serving && whole && now >= self.not_before {
            self.serving = true;
        }
        let enough =
            own.shard.isr.len() >= own.settings.min_insync || own.rules().broken(Mutation::NoMinimum);
        if self.serving && enough && own.commit > self.released {
            self.released = own.commit;
            out.push(Output::Released(own.commit));
        }
    }

    /// One change of the in-sync set, if one is due and none is open.
    fn propose(&mut self, own: &mut Own, now: Time, out: &mut Vec<Output>) {
        if self.pending.is_some() || now < self.propose_after || own.shard.is_offline() {
            return;
        }
        let timings = *own.timings();
        let kept = self.backlog_start..own.log.end();
        let (epoch, isr_version, by) = (own.shard.epoch, own.shard.isr_version, own.me);
        // A primary that sends and hears nothing would otherwise have all others removed, and be the only one left to serve.
        let hears = own.hears_group(now);
        // One that is about to end must not be left as the only one: what is held would end with it.
        let may_lose = !own.leaves || own.shard.isr.len() > 2;
        let gone = |peer: &&Peer| {
            let is_late = || hears && may_lose && peer.is_late(now, &kept, &timings);
            peer.required
                && (peer.stage == Stage::Leaving || own.shard.has_restarted(peer.grant.node) || is_late())
        };
        let gone = self.peers.iter().find(gone).map(|peer| peer.grant);
        let change = match gone {
            Some(out) => Change::Shrink { epoch, isr_version, by, out },
            None if !self.serving || self.handover.is_some() => return,
            None => {
                let durable = self.durable.max(self.durable_before);
                let joins = |peer: &mut Peer| {
                    let joins = !peer.required
                        && peer.may_join(now, own.commit, &timings)
                        && (peer.has_synced(durable) || own.rules().broken(Mutation::JoinUnsynced));
                    joins.then_some(peer.grant)
                };
                let Some(member) = self.peers.iter_mut().find_map(joins) else { return };
                Change::Grow { epoch, isr_version, by, member }
            }
        };
        self.ask(own, change, out);
        self.review(own, now);
    }

    fn ask(&mut self, own: &mut Own, change: Change, out: &mut Vec<Output>) {
        own.proposals = own.proposals.saturating_add(1);
        let number = own.proposals;
        self.pending = Some(Pending { number, change: change.clone() });
        out.push(Output::Propose(Proposed { number, change }));
    }

    pub(super) fn hand_over(&mut self, own: &mut Own, now: Time, to: Option<NodeId>, out: &mut Vec<Output>) {
        self.begin_handover(own, now, to, out);
    }
}

/// How a log gets what it lacks, from a primary that keeps its effects from `backlog_start` on.
fn kind_for(ours: &Log, theirs: &Log, backlog_start: ReplicationOffset) -> SyncKind {
    match ours.divergence(theirs) {
        Some(after) if after >= backlog_start => match theirs.end() <= after {
            true if theirs.end() >= backlog_start => SyncKind::Partial,
            true => SyncKind::Full,
            false => SyncKind::Slots { after },
        },
        Some(_) | None => SyncKind::Full,
    }
}

fn sync(own: &Own, to: Grant, session: Session, kind: SyncKind) -> Output {
    let message = Message::Sync(Sync { epoch: own.shard.epoch, session, log: own.log.clone(), kind });
    Output::Send { to, message }
}
