//! A node: a machine, the driver that does what the machine says, and an engine whose effects are numbers.
//!
//! An effect sets a key to a value and takes one place in the log, so offsets count effects. Beside what an engine holds
//! (the state of each key, and a bounded backlog) a node here keeps the whole log that its state came from, for the
//! ledger to compare: the state itself changes by effects and copies only, as an engine's would.
//!
//! `written` is where in the log each key was last written to *by this primary*: a replica does not keep it, so what a new
//! primary inherited looks settled. That is right because it serves only when it is (R7).

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_cluster::mutation::{Mutation, Rules};
use nuthatch_cluster::replication::answer::{Patience, Seen, Stake, UNKNOWN, Verdict};
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_cluster::replication::message::{
    Ack, Append, Fenced, Message, Proposed, Session, Suspect, SyncKind,
};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::replication::{Input, Member, Outcome, Output, Role, Settings};
use nuthatch_cluster::topology::{Grant, Topology, TopologyChange};
use nuthatch_proto::ids::ReplicationOffset;

use super::clients::{Answer, Ask, Asker, KEYS};
use super::disk::Disk;
use super::history::Value;
use super::metadata::{View, node_id, place_of};
use super::world::Naive;
use super::{NODES, keeps_life};

/// After how long a copy that has not arrived is given up.
const COPY_MS: u64 = 400;
/// After how long an undecided proposal is sent again.
const PROPOSE_AGAIN_MS: u64 = 200;

/// A node's lease clock: it began anywhere and runs a little fast or slow.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// Its reading when the world began.
    pub base_ms: u64,
    /// Its rate, in millionths.
    pub rate_ppm: u64,
}

impl Clock {
    /// Its reading at that moment of the world.
    pub fn at(&self, world_ms: u64) -> Time {
        Time(self.base_ms + world_ms * self.rate_ppm / 1_000_000)
    }
}

/// An effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Effect {
    /// The key.
    pub key: usize,
    /// Its value from now on.
    pub value: Value,
}

/// What an engine holds, and the log that it came from.
#[derive(Debug, Clone, Default)]
pub struct Data {
    /// Each key's value and the place of its write.
    pub state: [(Value, u64); KEYS],
    /// All effects.
    pub log: Vec<Effect>,
    /// What the log is up to each place, as a number: equal numbers are equal logs.
    hashes: Vec<u64>,
}

impl Data {
    /// The log's end.
    pub fn end(&self) -> u64 {
        self.log.len() as u64
    }

    /// The number of the log up to there, if it goes so far.
    pub fn hash_at(&self, end: u64) -> Option<u64> {
        match end {
            0 => Some(0),
            _ => self.hashes.get(usize::try_from(end).ok()? - 1).copied(),
        }
    }

    fn note(&mut self, effect: Effect) {
        let last = self.hashes.last().copied().unwrap_or(0);
        let mixed = (last ^ effect.value.wrapping_mul(KEYS as u64 + 1) ^ effect.key as u64)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.log.push(effect);
        self.hashes.push(mixed ^ (mixed >> 29));
    }

    /// One more effect.
    pub fn apply(&mut self, effect: Effect) {
        self.note(effect);
        self.state[effect.key] = (effect.value, self.end());
    }

    /// What the log says that the state should be.
    pub fn replayed(&self) -> [(Value, u64); KEYS] {
        let mut state = [(0, 0); KEYS];
        for (place, effect) in self.log.iter().enumerate() {
            state[effect.key] = (effect.value, place as u64 + 1);
        }
        state
    }
}

/// A copy of some keys' values, and the effects beside.
#[derive(Debug, Clone)]
pub struct Copied {
    /// The conversation.
    pub session: Session,
    /// What was asked for.
    pub kind: SyncKind,
    /// The keys that were.
    pub keys: [bool; KEYS],
    /// The sender's data when it made the copy.
    pub data: Data,
}

/// What a node sends to a node.
#[derive(Debug, Clone)]
pub enum Parcel {
    /// Between machines, with the effects of an append.
    Peer(Grant, Message, Vec<Effect>),
    /// An acknowledgement, and how long a lease its promise covers.
    Ack(Grant, Ack, u64),
    /// A replica wants keys.
    Want {
        /// From whom.
        to: Grant,
        /// Who.
        from: Grant,
        /// In which conversation.
        session: Session,
        /// How.
        kind: SyncKind,
        /// Which.
        keys: [bool; KEYS],
    },
    /// A replica gets them.
    Copied(Grant, Box<Copied>),
}

/// What a node tells the metadata group.
#[derive(Debug, Clone)]
pub enum Report {
    /// A process begins a life.
    Register(u64),
    /// A process lives, and whether it needs the metadata leader.
    Heartbeat(Grant, bool),
    /// A process proposes.
    Propose(u64, Proposed),
    /// A member's promises under a former timeout have ended.
    ClearTimeout(TopologyChange),
    /// A replica suspects its primary.
    Suspect(Suspect),
    /// A member answers a fence.
    Fenced(Fenced),
}

/// What comes of a step, beside parcels.
#[derive(Debug, Clone)]
pub enum Effected {
    /// Send it to the node of that place.
    Send(usize, Parcel),
    /// Tell the metadata group.
    Tell(Report),
    /// Tell a client.
    Answer(Asker, Answer),
    /// The primary commits its log up to there.
    Committed(u64),
    /// A write of that value is answered, at that place of the log.
    Acknowledged(Durability, Value, u64),
    /// What is held was replaced or begun.
    Replaced,
    /// It leads.
    Leads,
    /// A copy is being made.
    Copies(SyncKind),
}

/// What a client is told when that is good.
#[derive(Debug, Clone, Copy)]
enum Says {
    /// The value, and the place of its write.
    Value(Value, u64),
    /// That the value is written, at that place.
    Wrote(Value, u64),
}

/// A reply to a command that ran a moment ago. Whether it is good is looked at after that.
#[derive(Debug, Clone, Copy)]
pub struct Reply {
    asker: Asker,
    says: Says,
    stake: Stake,
}

/// How processes are in a run.
#[derive(Debug, Clone, Copy)]
pub struct Manner {
    /// How many effects a stream to each place takes between two ticks.
    pub windows: [usize; NODES],
    /// How many effects are kept for partial syncs.
    pub backlog: u64,
    /// How many members must hold an `insync` write.
    pub min_insync: usize,
    /// A rule that is taken away.
    pub broken: Option<Mutation>,
    /// A shortcut in changes of the failover timeout.
    pub naive: Option<Naive>,
}

/// A process.
#[derive(Debug)]
pub struct Process {
    /// Its number, higher than of any before.
    pub number: u64,
    /// The last view's index.
    pub view: u64,
    /// Its machine, when it is registered.
    pub member: Option<Member>,
    /// Its engine.
    pub data: Data,
    /// Its files, unless it is memory-only.
    pub disk: Option<Disk>,
    pub(super) topology: Option<Arc<Topology>>,
    /// Where its log ended when it last started or resynced: no backlog reaches further back.
    pub(super) log_start: u64,
    /// What its replies were last checked against.
    pub(super) seen: Option<Seen>,
    manner: Manner,
    streams: BTreeMap<Grant, (Session, u64)>,
    serves: BTreeMap<Grant, Session>,
    copying: Option<(Session, SyncKind, u64)>,
    written: [u64; KEYS],
    held: Vec<Reply>,
    /// The last epoch that ended in a planned failover.
    pub(super) handed_over: Option<u64>,
    patience: Patience,
    proposals: BTreeMap<u64, (Proposed, u64)>,
    /// The machine has asked for a pause, and is to hear at the next tick that there is one.
    pausing: bool,
    /// The change that clears its former failover timeout, and when that is due.
    clearing: Option<(TopologyChange, Time)>,
    outputs: Vec<Output>,
}

/// A place where processes run.
#[derive(Debug)]
pub struct Node {
    /// Its place.
    pub place: usize,
    /// Its clock.
    pub clock: Clock,
    /// Counts its processes.
    pub life: u64,
    /// Whether it is stopped.
    pub stopped: bool,
    /// Its process.
    pub process: Option<Process>,
    /// What its dead processes held.
    pub late: Vec<Data>,
    /// Its files, while no process has them open.
    pub disk: Option<Disk>,
}

impl Process {
    /// A process that has only what is on its disk.
    pub fn new(number: u64, manner: Manner, disk: Option<Disk>) -> Self {
        Self {
            number,
            view: 0,
            member: None,
            data: disk.as_ref().map(|disk| disk.data.clone()).unwrap_or_default(),
            topology: None,
            log_start: disk.as_ref().map_or(0, |disk| disk.data.end()),
            seen: None,
            disk,
            manner,
            streams: BTreeMap::new(),
            serves: BTreeMap::new(),
            copying: None,
            written: [0; KEYS],
            held: Vec::new(),
            handed_over: None,
            patience: Patience::default(),
            proposals: BTreeMap::new(),
            pausing: false,
            clearing: None,
            outputs: Vec::new(),
        }
    }

    /// A view arrives; the first that knows of this process begins its life.
    pub fn view(&mut self, place: usize, world_ms: u64, now: Time, view: &View, done: &mut Vec<Effected>) {
        if view.index <= self.view {
            return;
        }
        self.view = view.index;
        self.topology = Some(Arc::clone(&view.topology));
        let (current, longest) = (view.topology.timings(), view.topology.longest_timings(node_id(place)));
        if let Some(member) = &mut self.member {
            member.set_timings(current);
            if self.clearing.is_none() {
                let change = TopologyChange::clear_former_timeout(&view.topology, node_id(place));
                self.clearing = change.map(|change| (change, now.after(longest.promise_ms())));
            }
            if member.hands_over_in(&view.shard) {
                self.handed_over = Some(member.shard().epoch.0);
                done.push(Effected::Committed(member.log().end().0));
            }
            return self.step(world_ms, now, Input::View(view.shard.clone()), &[], done);
        }
        let Manner { min_insync, broken, .. } = self.manner;
        if view.registered[place].process != self.number && !keeps_life(broken) {
            return;
        }
        let rules = Rules::without(broken);
        let timings = if self.manner.naive == Some(Naive::NoFormerTimeout) { current } else { longest };
        let settings = Settings { timings, min_insync, rules };
        let (shard, copy) = (view.shard.clone(), self.disk.as_ref().and_then(Disk::copy));
        let member = Member::new(now, view.grant(place), settings, shard, copy, &mut self.outputs);
        self.member.insert(member).set_timings(current);
        self.perform(world_ms, now, &[], done);
        if let Some(disk) = &self.disk {
            self.step(world_ms, now, Input::Disk(disk.state()), &[], done);
        }
    }

    fn apply(&mut self, effect: Effect) {
        self.data.apply(effect);
        self.disk.iter_mut().for_each(|disk| disk.append(effect));
    }

    /// One step of the machine, and what it asks for.
    pub fn step(
        &mut self,
        world_ms: u64,
        now: Time,
        input: Input,
        effects: &[Effect],
        done: &mut Vec<Effected>,
    ) {
        let Some(member) = &mut self.member else { return };
        member.step(now, input, &mut self.outputs);
        self.perform(world_ms, now, effects, done);
    }

    /// A replica acknowledges.
    pub fn ack(&mut self, world_ms: u64, now: Time, ack: Ack, lease_ms: u64, done: &mut Vec<Effected>) {
        let Some(member) = &mut self.member else { return };
        match self.manner.naive == Some(Naive::SameTimeout) {
            true => member.step(now, Input::Message(Message::Ack(ack)), &mut self.outputs),
            false => member.step_ack(now, ack, lease_ms, &mut self.outputs),
        }
        self.perform(world_ms, now, &[], done);
    }

    /// The clock has moved on.
    pub fn tick(&mut self, world_ms: u64, now: Time, done: &mut Vec<Effected>) {
        self.step(world_ms, now, Input::Tick, &[], done);
        if std::mem::take(&mut self.pausing) {
            self.step(world_ms, now, Input::Paused, &[], done);
        }
        self.stream(now, done);
        if let Some((change, _)) = self.clearing.take_if(|(_, due)| now >= *due) {
            done.push(Effected::Tell(Report::ClearTimeout(change)));
        }
        if let Some((session, _, since)) = self.copying
            && world_ms >= since + COPY_MS
        {
            self.copying = None;
            self.step(world_ms, now, Input::LinkLost { session }, &[], done);
        }
        for (proposed, sent) in self.proposals.values_mut() {
            if world_ms >= *sent + PROPOSE_AGAIN_MS {
                *sent = world_ms;
                done.push(Effected::Tell(Report::Propose(self.number, proposed.clone())));
            }
        }
    }

    fn perform(&mut self, world_ms: u64, now: Time, effects: &[Effect], done: &mut Vec<Effected>) {
        let mut outputs = std::mem::take(&mut self.outputs);
        for output in outputs.drain(..) {
            self.perform_one(world_ms, now, output, effects, done);
        }
        self.outputs = outputs;
        self.look(now, done);
    }

    fn perform_one(
        &mut self,
        world_ms: u64,
        now: Time,
        output: Output,
        effects: &[Effect],
        done: &mut Vec<Effected>,
    ) {
        match output {
            Output::Send { to, message } => done.push(send(to, self.parcel(to, message))),
            Output::Stream { to, session, from } => {
                self.streams.retain(|grant, _| grant.node != to.node);
                self.serves.remove(&to);
                self.streams.insert(to, (session, from.0));
            }
            Output::Ping { to, session } => {
                let sent = self.streams.get(&to).filter(|(known, _)| *known == session).map_or(0, |s| s.1);
                let sent = ReplicationOffset(sent);
                let header = self.member.as_ref().and_then(|m| m.header(now, to, session, sent, sent));
                if let Some(append) = header {
                    done.push(send(to, Parcel::Peer(to, Message::Append(append), Vec::new())));
                }
            }
            Output::Serve { to, session } => {
                self.streams.retain(|grant, _| grant.node != to.node);
                self.serves.insert(to, session);
            }
            Output::Copy { session, kind } => {
                done.push(Effected::Copies(kind));
                self.disk.iter_mut().for_each(Disk::begin_resync);
                self.copying = Some((session, kind, world_ms));
                self.want(session, kind, done);
            }
            Output::Apply { start, end } => {
                let count = usize::try_from(end.0 - start.0).expect("few effects");
                let missing = &effects[effects.len() - count..];
                missing.iter().for_each(|effect| self.apply(*effect));
            }
            Output::Became(role) => {
                self.streams.clear();
                self.serves.clear();
                self.proposals.clear();
                self.copying = None;
                self.written = [0; KEYS];
                match role {
                    Role::Primary => done.push(Effected::Leads),
                    Role::Replica => {}
                }
            }
            Output::Committed(offset) => done.push(Effected::Committed(offset.0)),
            // The replies that wait look at the standing.
            Output::Released(_) => {}
            Output::Clear => {
                self.disk.iter_mut().for_each(Disk::begin_resync);
                self.data = Data::default();
                self.log_start = 0;
            }
            Output::Label(label) => {
                if let Some(disk) = &mut self.disk {
                    disk.set_label(label, &self.data);
                }
            }
            // Writes are refused by the standing.
            Output::Pause => self.pausing = true,
            Output::Resume => self.pausing = false,
            Output::Suspect(suspect) => done.push(Effected::Tell(Report::Suspect(suspect))),
            Output::Fenced(fenced) => done.push(Effected::Tell(Report::Fenced(fenced))),
            Output::Propose(proposed) => {
                self.proposals.insert(proposed.number, (proposed.clone(), world_ms));
                done.push(Effected::Tell(Report::Propose(self.number, proposed)));
            }
        }
    }

    fn parcel(&self, to: Grant, message: Message) -> Parcel {
        match (message, &self.member) {
            (Message::Ack(ack), Some(member)) => Parcel::Ack(to, ack, member.timings().lease_ms),
            (message, _) => Parcel::Peer(to, message, Vec::new()),
        }
    }

    /// Asks the primary for keys: those that were written to beyond the divergence point, or all.
    fn want(&mut self, session: Session, kind: SyncKind, done: &mut Vec<Effected>) {
        let Some(member) = &self.member else { return };
        let (to, from) = (member.shard().primary, member.me());
        let mut keys = [false; KEYS];
        match kind {
            SyncKind::Partial => {}
            SyncKind::Slots { after } => {
                let after = usize::try_from(after.0).expect("below the end of a log");
                self.data.log.iter().skip(after).for_each(|effect| keys[effect.key] = true);
            }
            SyncKind::Full => keys = [true; KEYS],
        }
        done.push(send(to, Parcel::Want { to, from, session, kind, keys }));
    }

    /// A replica wants keys: it gets them as they are now, and then what follows.
    pub fn serve(
        &mut self,
        from: Grant,
        session: Session,
        kind: SyncKind,
        keys: [bool; KEYS],
        done: &mut Vec<Effected>,
    ) {
        if self.serves.get(&from) == Some(&session) {
            let copied = Copied { session, kind, keys, data: self.data.clone() };
            done.push(send(from, Parcel::Copied(from, Box::new(copied))));
            self.streams.retain(|grant, _| grant.node != from.node);
            self.streams.insert(from, (session, self.data.end()));
        }
    }

    /// The keys arrive.
    pub fn copied(&mut self, world_ms: u64, now: Time, copied: Copied, done: &mut Vec<Effected>) {
        let Copied { session, kind, keys, data } = copied;
        if self.copying.take_if(|(waits, wants, _)| (*waits, *wants) == (session, kind)).is_none() {
            return;
        }
        let after = match kind {
            SyncKind::Slots { after } => usize::try_from(after.0).expect("below the end of a log"),
            SyncKind::Partial | SyncKind::Full => 0,
        };
        let mut state = std::mem::take(&mut self.data.state);
        for (place, effect) in data.log.iter().enumerate().skip(after) {
            state[effect.key] = (effect.value, place as u64 + 1);
        }
        for key in (0..KEYS).filter(|key| keys[*key]) {
            state[key] = data.state[key];
        }
        self.data = Data { state, ..data };
        self.log_start = self.data.end();
        done.push(Effected::Replaced);
        let end = ReplicationOffset(self.data.end());
        self.step(world_ms, now, Input::Copied { session, end }, &[], done);
    }

    /// Sends the replicas what they have not been sent, as much as their connections take: a replica lags, and what a
    /// primary does when one does is seldom seen where none lags.
    fn stream(&mut self, now: Time, done: &mut Vec<Effected>) {
        let Some(member) = &self.member else { return };
        let (log, windows) = (&self.data.log, self.manner.windows);
        self.streams.retain(|to, (session, sent)| {
            let start = usize::try_from(*sent).expect("in memory");
            let end = log.len().min(start + windows[place_of(to.node)]);
            let (from, until) = (ReplicationOffset(*sent), ReplicationOffset(end as u64));
            let Some(append) = member.header(now, *to, *session, from, until) else { return false };
            if start < end {
                let effects = log[start..end].to_vec();
                done.push(send(*to, Parcel::Peer(*to, Message::Append(append), effects)));
            }
            *sent = until.0;
            true
        });
    }

    /// A message of another machine.
    pub fn message(
        &mut self,
        world_ms: u64,
        now: Time,
        message: Message,
        effects: &[Effect],
        done: &mut Vec<Effected>,
    ) {
        // What was sent beyond the append's range by a sender that lies would be the driver's to refuse.
        if let Message::Append(Append { start, end, .. }) = &message {
            assert_eq!(effects.len() as u64, end.0 - start.0, "an append has its effects");
        }
        self.step(world_ms, now, Input::Message(message), effects, done);
    }

    /// The metadata group has decided.
    pub fn decided(
        &mut self,
        world_ms: u64,
        now: Time,
        number: u64,
        outcome: Outcome,
        done: &mut Vec<Effected>,
    ) {
        if self.proposals.remove(&number).is_some() {
            self.step(world_ms, now, Input::Decided { number, outcome }, &[], done);
        }
    }

    /// A client asks. Whether the answer is good is looked at a little later, as a thread of a server would.
    pub fn ask(
        &mut self,
        world_ms: u64,
        now: Time,
        asker: Asker,
        key: usize,
        ask: Ask,
        done: &mut Vec<Effected>,
    ) -> Option<Reply> {
        let standing = self.member.as_ref().and_then(Member::standing).filter(|standing| standing.serving);
        let Some(standing) = standing else {
            done.push(Effected::Answer(asker, Answer::Refused));
            return None;
        };
        let cut_off = now >= standing.lease_until && self.manner.broken != Some(Mutation::CutOffWrites);
        let short =
            |durability| durability == Durability::Insync && standing.in_sync < self.manner.min_insync;
        let reign = standing.epoch.0;
        match ask {
            Ask::Read => {
                let (value, at) = self.data.state[key];
                let insync = self.manner.broken != Some(Mutation::DirtyReads);
                let offset = ReplicationOffset(self.written[key]);
                let stake = Stake { reign, insync, wrote: false, offset };
                Some(Reply { asker, says: Says::Value(value, at), stake })
            }
            Ask::Write(_, durability) if standing.paused || cut_off || short(durability) => {
                done.push(Effected::Answer(asker, Answer::Refused));
                None
            }
            Ask::Write(value, durability) => {
                self.apply(Effect { key, value });
                let end = self.data.end();
                self.written[key] = end;
                let (offset, backlog) = (ReplicationOffset(end), self.manner.backlog);
                let backlog_start = ReplicationOffset(end.saturating_sub(backlog));
                self.step(world_ms, now, Input::Log { end: offset, backlog_start }, &[], done);
                let insync = durability == Durability::Insync;
                Some(Reply {
                    asker,
                    says: Says::Wrote(value, end),
                    stake: Stake { reign, insync, wrote: true, offset },
                })
            }
        }
    }

    /// A reply is ready to be sent, if what it rests on holds.
    pub fn finish(&mut self, now: Time, reply: Reply, done: &mut Vec<Effected>) {
        self.held.push(reply);
        self.look(now, done);
    }

    /// Sends the replies that are good, and gives up those that may never be.
    fn look(&mut self, now: Time, done: &mut Vec<Effected>) {
        let standing = self.member.as_ref().and_then(Member::standing);
        let is_unbounded = self.manner.broken == Some(Mutation::CutOffWrites);
        let seen = standing.map(|standing| Seen {
            reign: standing.epoch.0,
            commit: standing.commit,
            released: standing.released,
            sent: UNKNOWN,
            async_until: if is_unbounded { standing.lease_until } else { standing.async_until },
            lease_until: standing.lease_until,
            is_enough: standing.in_sync >= self.manner.min_insync,
            is_cut_off: self.patience.is_over(now, standing.lease_until),
        });
        self.seen = seen;
        let looked = if self.manner.broken == Some(Mutation::NoLook) { Time(0) } else { now };
        self.held.retain(|reply| {
            let as_replica =
                if self.handed_over == Some(reply.stake.reign) { Verdict::Send } else { Verdict::Doubt };
            let verdict = seen.map_or(as_replica, |seen| reply.stake.judge(&seen, || looked));
            let answer = match (verdict, reply.says) {
                (Verdict::Wait, _) => return true,
                (Verdict::Doubt, Says::Value(..)) => Answer::Refused,
                (Verdict::Doubt, Says::Wrote(..)) => Answer::Uncertain,
                (Verdict::Send, Says::Value(value, at)) => Answer::Value(value, at),
                (Verdict::Send, Says::Wrote(value, at)) => {
                    let durability = if reply.stake.insync { Durability::Insync } else { Durability::Async };
                    done.push(Effected::Acknowledged(durability, value, at));
                    Answer::Done
                }
            };
            done.push(Effected::Answer(reply.asker, answer));
            false
        });
    }
}

fn send(to: Grant, parcel: Parcel) -> Effected {
    Effected::Send(place_of(to.node), parcel)
}
