//! A node's part in a shard: which role it has, and what stays with it when the role changes.
//!
//! The metadata's word decides the role. Whoever it names as primary, by this very life, leads; everybody else follows.
//! The log, the commit offset, the fence and the promise belong to the node and outlast a role: a primary that is
//! deposed follows with the log that it has, and a replica that is promoted waits until its own promise to the one
//! before it is over.
//!
//! Only the data and its [`Label`] can outlast the process. A new process is a new incarnation: it starts with [`Member::new`],
//! after it has registered and learned the shard's epoch (R8).
//!
//! Invariants: the epoch of the view rises, the fence is not below it, the commit offset does not fall while a history
//! lasts. Inputs that do not fit the role are late and change nothing.
//!
//! Neighbours: `primary` and `replica` are the roles; a driver performs the outputs in their order.

use nuthatch_proto::ids::{Epoch, NodeId, ReplicationOffset};

use super::disk::{DiskCopy, DiskState, Label, Synced};
use super::message::{
    Ack, Append, Fence, Fenced, Hello, Message, Proposed, Session, Suspect, Sync, SyncKind,
};
use super::position::{History, Log};
use super::primary::{HandoverBlocker, Primary, Standing};
use super::replica::Replica;
use super::timing::{Promise, Time, Timings};
use crate::mutation::{Mutation, Rules};
use crate::topology::{Grant, Priorities, Shard};

/// What a member is told about its surroundings.
#[derive(Debug, Default, Clone, Copy)]
pub struct Settings {
    /// How long things take.
    pub timings: Timings,
    /// How many members must hold a write before an `insync` write is answered, the primary included.
    pub min_insync: usize,
    /// What tests break.
    pub rules: Rules,
}

/// What became of a proposal, when the metadata group has decided it. Silence, a lost connection or a new leader decide
/// nothing: then the same proposal goes on under the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It was applied; a view that shows it is on its way.
    Applied,
    /// It was refused, and will not be applied however long one waits.
    Refused,
}

/// What happens to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// Time has passed: every 10 ms or so.
    Tick,
    /// The metadata's word, newer than the one before or not.
    View(Shard),
    /// To a primary: its log ends there now, and holds the effects from `backlog_start` on.
    Log {
        /// The end.
        end: ReplicationOffset,
        /// Where the oldest effect that is kept begins.
        backlog_start: ReplicationOffset,
    },
    /// From a replica or a primary.
    Message(Message),
    /// To a replica: the copy that was asked for is whole, and is the primary's log up to there.
    Copied {
        /// The conversation that it belongs to.
        session: Session,
        /// Where it ends.
        end: ReplicationOffset,
    },
    /// To a replica: the connection to the primary is gone, or a copy came to nothing.
    LinkLost {
        /// The conversation that it belongs to.
        session: Session,
    },
    /// The metadata leader has just answered this node; or this node leads, and a majority has.
    Answered,
    /// From the metadata leader.
    Fence(Fence),
    /// A proposal is decided.
    Decided {
        /// Its number.
        number: u64,
        /// The decision.
        outcome: Outcome,
    },
    /// To a primary: let another member take over, any if none is named.
    HandOver {
        /// Who.
        to: Option<NodeId>,
    },
    /// To a primary: what [`Output::Pause`] asked for is so. No command runs any more, and [`Input::Log`] has said where the log ends.
    Paused,
    /// This life is about to end: a primary lets another member take over, and a replica asks not to be waited for.
    Leave,
    /// The cluster's setting has changed.
    MinInsync(usize),
    /// The state of this member's append log has changed.
    Disk(DiskState),
    /// To a primary: have every in-sync member sync the log as it is now. [`Member::durable`] shows the progress.
    SyncLog,
}

/// Which part a member has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// It serves, or will when its log is on the whole in-sync set.
    Primary,
    /// It follows.
    Replica,
}

/// What a driver is to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send to that life, or drop it.
    Send {
        /// To whom.
        to: Grant,
        /// What.
        message: Message,
    },
    /// Send that replica the effects from there on, as they are appended.
    Stream {
        /// To whom.
        to: Grant,
        /// The conversation.
        session: Session,
        /// From where.
        from: ReplicationOffset,
    },
    /// Send that replica what it has not been sent, or nothing, behind what [`Member::header`] says: from where the last
    /// effects ended, in order with them. So what was lost before shows as a gap.
    Ping {
        /// To whom.
        to: Grant,
        /// The conversation.
        session: Session,
    },
    /// Have that replica's copies made as it asks for them, then stream from where they end.
    Serve {
        /// To whom.
        to: Grant,
        /// The conversation.
        session: Session,
    },
    /// Fetch slots from the primary; what is held counts for nothing until it is whole. [`Input::Copied`] ends it.
    Copy {
        /// The conversation.
        session: Session,
        /// Which slots.
        kind: SyncKind,
    },
    /// Take the effects of the append, from `start` on, before the answer that follows is sent. They may be applied later, in their order:
    /// before anybody reads them here as a primary's, and before any [`Output::Copy`], [`Output::Clear`] or [`Output::Became`].
    Apply {
        /// Where what is held ends.
        start: ReplicationOffset,
        /// Where the effects end.
        end: ReplicationOffset,
    },
    /// Drop all that is held: the shard begins from nothing.
    Clear,
    /// Store this with the data, before any further effect. After [`Output::Copy`] or [`Output::Clear`] it also says that
    /// the data is whole again.
    Label(Label),
    /// The role has changed. Who stops being primary answers all writes that wait with `-UNCERTAIN`; who becomes it
    /// appends from the log's end on, but serves only when its [`Standing`] says so.
    Became(Role),
    /// Every member of the in-sync set holds the log up to there: reads that waited for it may be answered.
    Committed(ReplicationOffset),
    /// And there were enough of them: `insync` writes up to there may be answered.
    Released(ReplicationOffset),
    /// Run no more commands, because another member is about to take over, and say [`Input::Paused`] when the last one that runs
    /// has ended.
    Pause,
    /// It did not come to that: take writes again.
    Resume,
    /// To the metadata leader.
    Suspect(Suspect),
    /// To the metadata leader.
    Fenced(Fenced),
    /// To the metadata group, until it is decided.
    Propose(Proposed),
}

/// What a node has of a shard whatever its role is.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) me: Grant,
    pub(super) settings: Settings,
    pub(super) shard: Shard,
    pub(super) log: Log,
    pub(super) commit: ReplicationOffset,
    /// It follows nobody of an epoch below.
    pub(super) fence: Epoch,
    /// The version of the in-sync set by which it was fenced beyond the view's epoch.
    pub(super) fenced_at: Option<u64>,
    pub(super) promise: Promise,
    /// When the metadata leader last answered.
    pub(super) answered: Time,
    /// Its last conversation as a replica.
    pub(super) session: Session,
    /// Its last proposal.
    pub(super) proposals: u64,
    /// This life is about to end: it is to be in no in-sync set any more.
    pub(super) leaves: bool,
    pub(super) priorities: Priorities,
    pub(super) disk: DiskState,
    /// Up to where the primary wants the log synced.
    pub(super) sync_to: ReplicationOffset,
    /// The most that any primary has wanted synced. It outlasts the epoch, because migrated slots depend on it.
    pub(super) must_store: ReplicationOffset,
    /// How much it acknowledged before its base snapshot was written. The base counts once that much is synced.
    pub(super) baseless: ReplicationOffset,
    /// See [`DiskCopy::resumable`].
    pub(super) resumable: bool,
}

impl Own {
    /// How much of the log this member vouches for.
    pub(super) fn held(&self) -> ReplicationOffset {
        let strict = self.disk.strict && !self.rules().broken(Mutation::AckUnsynced);
        match self.disk.synced {
            Synced::UpTo(synced) if strict => synced.min(self.log.end()),
            // Waiting for a base snapshot would stall the stream until the backlog overflows.
            Synced::UpTo(_) | Synced::NoBase | Synced::Unlogged | Synced::Saved(_) => self.log.end(),
        }
    }

    /// The data is about to be replaced, so what was known about it no longer holds.
    pub(super) fn discard(&mut self) {
        self.log = Log::blank();
        (self.commit, self.sync_to, self.must_store, self.baseless) = Default::default();
        self.resumable = true;
        self.disk.synced = match self.disk.synced {
            Synced::Unlogged => Synced::Unlogged,
            Synced::Saved(_) => Synced::Saved(ReplicationOffset(0)),
            Synced::NoBase | Synced::UpTo(_) => Synced::NoBase,
        };
    }

    pub(super) fn label(&self) -> Output {
        Output::Label(Label {
            shard: self.shard.id,
            incarnation: self.me.incarnation,
            history: History(self.shard.history),
            epochs: self.log.table().to_vec(),
            resumable: !self.shard.replicas.is_empty(),
        })
    }

    pub(super) fn timings(&self) -> &Timings {
        &self.settings.timings
    }

    /// Whether the metadata group has answered lately.
    pub(super) fn hears_group(&self, now: Time) -> bool {
        now.since(self.answered) < self.timings().answer_ms
    }

    pub(super) fn has_member(&self, node: NodeId) -> bool {
        self.shard.members().any(|member| member == node)
    }

    pub(super) fn rules(&self) -> Rules {
        self.settings.rules
    }

    /// Ends a fence that no promotion can come of any more: the metadata has removed this member from the in-sync set
    /// since. It may be of an epoch beyond the next one, if the view was late.
    fn end_fence(&mut self) {
        self.fence = self.fence.max(self.shard.epoch);
        let over = self.fenced_at.is_some_and(|version| self.shard.isr_version > version);
        if over && !self.shard.is_in_sync(self.me) {
            self.fenced_at = None;
            self.fence = self.shard.epoch;
        }
    }
}

/// The numbers that no step may lower.
#[cfg(debug_assertions)]
#[derive(Clone, Copy)]
struct Progress {
    epoch: Epoch,
    history: Option<History>,
    end: ReplicationOffset,
    commit: ReplicationOffset,
}

#[cfg(debug_assertions)]
impl Own {
    fn progress(&self) -> Progress {
        Progress {
            epoch: self.shard.epoch,
            history: self.log.history(),
            end: self.log.end(),
            commit: self.commit,
        }
    }

    fn assert_follows(&self, before: Progress) {
        assert!(self.shard.epoch >= before.epoch, "a member's epoch never falls");
        assert!(self.fence >= self.shard.epoch, "a member follows no primary of an earlier epoch");
        assert!(
            self.commit <= self.log.end() || self.rules().broken(Mutation::Majority),
            "a member's log holds all that it counts as committed"
        );
        if before.history.is_some() && before.history == self.log.history() {
            assert!(self.log.end() >= before.end, "a log never shrinks within a history");
            assert!(self.commit >= before.commit, "the commit offset never falls within a history");
        }
    }
}

#[derive(Debug)]
enum Part {
    Primary(Box<Primary>),
    Replica(Replica),
}

/// A life's part in a shard.
#[derive(Debug)]
pub struct Member {
    own: Own,
    part: Part,
}

impl Member {
    /// The member that a registered process begins as, with the first view that knows of its registration.
    /// A loaded copy that is not of the shard is treated as none.
    pub fn new(
        now: Time,
        me: Grant,
        settings: Settings,
        shard: Shard,
        copy: Option<DiskCopy>,
        out: &mut Vec<Output>,
    ) -> Self {
        let mut own = Own {
            me,
            settings,
            fence: shard.epoch,
            fenced_at: None,
            shard,
            log: Log::blank(),
            commit: ReplicationOffset(0),
            promise: Promise::default(),
            answered: now,
            session: Session(0),
            proposals: 0,
            leaves: false,
            priorities: Priorities::default(),
            disk: DiskState::default(),
            sync_to: ReplicationOffset(0),
            must_store: ReplicationOffset(0),
            baseless: ReplicationOffset(0),
            resumable: true,
        };
        if let Some(copy) = copy.filter(|copy| copy.is_of(&own.shard)) {
            let has_peers = !own.shard.replicas.is_empty();
            (own.log, own.resumable) = (copy.log, copy.resumable && has_peers);
            // The files do not say which part was asked for.
            own.must_store = own.log.end();
            if has_peers {
                // A primary's lease may still rest on a promise of the previous process.
                own.promise.give(now, Epoch(0), Time(0), &settings.timings);
            }
        }
        let mut member = Self { own, part: Part::Replica(Replica::new(now)) };
        member.take_part(now, out);
        member
    }

    /// One step. Outputs are added to `out`, which a driver empties and hands in again.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        #[cfg(debug_assertions)]
        let before = self.own.progress();
        match input {
            Input::View(shard) => self.view(now, shard, out),
            Input::MinInsync(members) => {
                self.own.settings.min_insync = members;
                self.input(now, Input::Tick, out);
            }
            Input::Tick
            | Input::Log { .. }
            | Input::Message(_)
            | Input::Copied { .. }
            | Input::LinkLost { .. }
            | Input::Fence(_)
            | Input::Decided { .. }
            | Input::HandOver { .. }
            | Input::Paused
            | Input::Disk(_)
            | Input::SyncLog
            | Input::Leave => self.input(now, input, out),
            // The next tick makes use of it.
            Input::Answered => self.own.answered = now,
        }
        #[cfg(debug_assertions)]
        self.own.assert_follows(before);
    }

    /// The step for an acknowledgement whose sender had a lease of `lease_ms` in its [`Self::timings`]. [`Self::step`] assumes this
    /// member's own, which is safe only if the timers never change.
    pub fn step_ack(&mut self, now: Time, ack: Ack, lease_ms: u64, out: &mut Vec<Output>) {
        #[cfg(debug_assertions)]
        let before = self.own.progress();
        if let Part::Primary(part) = &mut self.part {
            part.ack(&mut self.own, now, ack, lease_ms, out);
        }
        #[cfg(debug_assertions)]
        self.own.assert_follows(before);
    }

    /// Tells a primary, just before a tick, what [`Flow::is_stalled`](super::flow::Flow::is_stalled) says of a replica.
    pub fn set_stalled(&mut self, replica: Grant, is_stalled: bool) {
        if let Part::Primary(part) = &mut self.part {
            part.set_stalled(replica, is_stalled);
        }
    }

    /// Tells a replica, just before a tick, that the primary has neither answered nor refused that handshake.
    /// A new attempt would discard the connection, so one that is slower than the backoff would never complete.
    pub fn await_handshake(&mut self, now: Time, session: Session) {
        if let Part::Replica(part) = &mut self.part
            && session == self.own.session
        {
            part.await_handshake(now);
        }
    }

    /// Its timers.
    pub fn timings(&self) -> &Timings {
        self.own.timings()
    }

    /// Changes its timers. Open promises keep their length, including the one that [`Self::new`] assumes.
    pub fn set_timings(&mut self, timings: Timings) {
        self.own.settings.timings = timings;
    }

    fn input(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        let own = &mut self.own;
        match (&mut self.part, input) {
            (Part::Primary(part), Input::Tick) => part.tick(own, now, out),
            (Part::Primary(part), Input::Log { end, backlog_start }) => {
                part.appended(own, now, end, backlog_start, out);
            }
            (Part::Primary(part), Input::Message(Message::Hello(hello))) => part.hello(own, now, hello, out),
            (Part::Primary(part), Input::Message(Message::Ack(ack))) => {
                let lease_ms = own.timings().lease_ms;
                part.ack(own, now, ack, lease_ms, out);
            }
            (Part::Primary(part), Input::Decided { number, outcome }) => {
                part.decided(own, now, number, outcome, out);
            }
            (Part::Primary(part), Input::HandOver { to }) => part.hand_over(own, now, to, out),
            (Part::Primary(part), Input::Paused) => part.paused(own, now, out),
            (Part::Primary(part), Input::Leave) => {
                own.leaves = true;
                part.hand_over(own, now, None, out);
            }
            (Part::Primary(part), Input::Disk(disk)) => {
                own.disk = disk;
                part.advance(own, now, out);
            }
            (Part::Primary(part), Input::SyncLog) => part.sync_log(own, now, out),
            (Part::Replica(part), Input::Disk(disk)) => part.disk(own, now, disk, out),
            (Part::Replica(part), Input::Leave) => part.leave(own, now, out),
            (Part::Replica(part), Input::Tick) => part.tick(own, now, out),
            (Part::Replica(part), Input::Message(Message::Sync(sync))) => part.sync(own, now, sync, out),
            (Part::Replica(part), Input::Message(Message::Append(append))) => {
                part.append(own, now, append, out);
            }
            (Part::Replica(part), Input::Copied { session, end }) => part.copied(own, now, session, end, out),
            (Part::Replica(part), Input::LinkLost { session }) => part.link_lost(own, now, session, out),
            (Part::Replica(part), Input::Fence(fence)) => part.fence(own, now, fence, out),
            (_, Input::View(_) | Input::MinInsync(_) | Input::Answered) => unreachable!("`step` keeps them"),
            // They are for the role that this member had, or is about to have.
            (
                Part::Primary(_),
                Input::Message(Message::Sync(_) | Message::Append(_))
                | Input::Copied { .. }
                | Input::LinkLost { .. }
                | Input::Fence(_),
            )
            | (
                Part::Replica(_),
                Input::Message(Message::Hello(_) | Message::Ack(_))
                | Input::Log { .. }
                | Input::Decided { .. }
                | Input::HandOver { .. }
                | Input::SyncLog
                | Input::Paused,
            ) => {}
        }
    }

    fn view(&mut self, now: Time, shard: Shard, out: &mut Vec<Output>) {
        let version = |shard: &Shard| (shard.epoch, shard.isr_version);
        let (known, new) = (version(&self.own.shard), version(&shard));
        if new < known {
            return;
        }
        let relabel = self.own.shard.replicas.is_empty() != shard.replicas.is_empty();
        self.own.shard = shard;
        self.own.end_fence();
        if new.0 > known.0 {
            self.take_part(now, out);
            return;
        }
        match &mut self.part {
            Part::Primary(part) => {
                out.extend(relabel.then(|| self.own.label()));
                part.view(&mut self.own, now, out);
            }
            Part::Replica(_) => {}
        }
    }

    /// Begins the epoch of the view in the part that it gives.
    fn take_part(&mut self, now: Time, out: &mut Vec<Output>) {
        self.own.sync_to = ReplicationOffset(0);
        self.own.must_store = self.own.must_store.min(self.own.log.end());
        // R1: a grant is to a life, and a process that came back is another.
        if self.own.shard.primary == self.own.me {
            if self.own.log.history() != Some(History(self.own.shard.history)) {
                self.own.discard();
                out.push(Output::Clear);
            }
            self.part = Part::Primary(Box::new(Primary::new(&mut self.own, now)));
            if !std::mem::replace(&mut self.own.resumable, true) {
                self.own.log.forget_earlier_epochs();
            }
            out.extend([self.own.label(), Output::Became(Role::Primary)]);
        } else {
            if self.role() == Role::Primary {
                out.push(Output::Became(Role::Replica));
            }
            self.part = Part::Replica(Replica::new(now));
        }
        self.input(now, Input::Tick, out);
    }

    /// Sets the priorities by which a primary that shuts down chooses its successor.
    pub fn set_priorities(&mut self, priorities: Priorities) {
        self.own.priorities = priorities;
    }

    /// Its life.
    pub fn me(&self) -> Grant {
        self.own.me
    }

    /// Its role.
    pub fn role(&self) -> Role {
        match self.part {
            Part::Primary(_) => Role::Primary,
            Part::Replica(_) => Role::Replica,
        }
    }

    /// The metadata's word as it knows it.
    pub fn shard(&self) -> &Shard {
        &self.own.shard
    }

    /// What it holds.
    pub fn log(&self) -> &Log {
        &self.own.log
    }

    /// Up to where it knows the log to be committed.
    pub fn commit(&self) -> ReplicationOffset {
        self.own.commit
    }

    /// How much of what [`Input::SyncLog`] asked for is committed, and on the disk of every in-sync member that has persistence.
    pub fn durable(&self) -> ReplicationOffset {
        match &self.part {
            Part::Primary(part) => part.durable(),
            Part::Replica(_) => ReplicationOffset(0),
        }
    }

    /// The state of its append log, as it was last told.
    pub fn disk(&self) -> DiskState {
        self.own.disk
    }

    /// Whether the driver is to sync the append log, or take a snapshot, now.
    pub fn wants_sync(&self) -> bool {
        let Own { disk, log, sync_to, .. } = &self.own;
        // On a primary, waiting clients decide when a group commit starts.
        let wanted =
            if disk.strict && self.role() == Role::Replica { log.end() } else { log.end().min(*sync_to) };
        matches!(disk.synced, Synced::UpTo(synced) | Synced::Saved(synced) if synced < wanted)
    }

    /// The epoch below which it follows nobody.
    #[cfg(test)]
    pub(crate) fn fence(&self) -> Epoch {
        self.own.fence
    }

    /// Whether to send heartbeats to the metadata leader. A healthy shard needs none: the leader looks at them only when a
    /// replica suspects the primary, and the primary misses that replica first. [`Input::HandOver`] needs one beforehand.
    pub fn needs_leader(&self, now: Time) -> bool {
        matches!(&self.part, Part::Primary(part) if part.needs_leader(&self.own, now))
    }

    /// What stands in the way of a planned failover to that node; none if one can begin now.
    pub fn handover_blocker(&self, now: Time, to: NodeId) -> Option<HandoverBlocker> {
        match &self.part {
            Part::Primary(part) => part.handover_blocker(&self.own, now, to),
            Part::Replica(_) => Some(HandoverBlocker::NotPrimary),
        }
    }

    /// Whether that view completes this primary's planned failover, so that the new in-sync set has its whole log.
    /// Every reply of the ending epoch may then be sent.
    pub fn hands_over_in(&self, next: &Shard) -> bool {
        matches!(&self.part, Part::Primary(part) if part.hands_over_in(&self.own, next))
    }

    /// What a primary may serve; none for a replica.
    pub fn standing(&self) -> Option<Standing> {
        match &self.part {
            Part::Primary(part) => Some(part.standing(&self.own)),
            Part::Replica(_) => None,
        }
    }

    /// What goes before the effects from `start` to `end` that a primary sends to a replica in that conversation; none
    /// if the replica is not to have them by it.
    pub fn header(
        &self,
        now: Time,
        to: Grant,
        session: Session,
        start: ReplicationOffset,
        end: ReplicationOffset,
    ) -> Option<Append> {
        match &self.part {
            Part::Primary(part) => part.header(&self.own, now, to, session, start, end),
            Part::Replica(_) => None,
        }
    }

    /// Milliseconds since a replica last heard from its primary that the primary hears it; none for a primary.
    pub fn silence_ms(&self, now: Time) -> Option<u64> {
        match &self.part {
            Part::Primary(_) => None,
            Part::Replica(part) => Some(part.silence_ms(now)),
        }
    }
}

/// A greeting that begins the next conversation.
pub(super) fn greeting(own: &mut Own) -> Hello {
    own.session = Session(own.session.0.saturating_add(1));
    let log = if own.resumable { own.log.clone() } else { Log::blank() };
    Hello { member: own.me, session: own.session, epoch: own.shard.epoch, log }
}

/// Whether what a primary says of its log can be so.
pub(super) fn is_sound(own: &Own, sync: &Sync) -> bool {
    sync.log.history() == Some(History(own.shard.history))
        && sync.log.position().is_some_and(|position| position.epoch <= sync.epoch)
}
