//! The two sides of a migration at work: what the node's driver does with the machines, without sockets.
//!
//! The stream is of writes, each a byte long as far as the machines are told. The slots are read at one moment and sent in pieces;
//! what the log brings since then follows. In the end the source says how many keys there are, as the real one does.

use std::collections::VecDeque;

use nuthatch_cluster::migration::Limits;
use nuthatch_cluster::migration::source::{Facts, Said, Source, Step};
use nuthatch_cluster::migration::target::{self, Target};
use nuthatch_cluster::mutation::{Mutation, Rules};
use nuthatch_cluster::replication::timing::Time;
use nuthatch_cluster::topology::{AbortReason, MigrationId, TopologyChange};

use super::group::Move;
use super::shards::{Entry, content, key};
use super::world::World;

/// How many writes a message has at most.
const PIECE: usize = 16;

/// Slots that leave.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) moving: Move,
    pub(super) machine: Source,
    /// What is to be sent of the slots as they were; none before they were read.
    walk: Option<VecDeque<u32>>,
    /// Up to where the log has been passed on.
    cursor: usize,
    /// The gates are to be shut, and commands run still.
    is_shutting: bool,
    /// Where the log ended when the gates were shut.
    shut: Option<usize>,
    sent: u64,
}

/// Slots that arrive.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) moving: Move,
    pub(super) machine: Target,
    /// The group was asked to commit it.
    pub(super) is_proposed: bool,
    /// Where this shard's log ended when so much of the stream was in it.
    marks: Vec<(usize, u64)>,
}

/// What one side says to the other.
#[derive(Debug, Clone)]
pub(super) enum Message {
    /// With the entry of the metadata log that the source goes by.
    Greeting(Move, usize),
    Records(u64, Vec<Entry>),
    End(u64, usize),
    Answer(Said),
}

impl World {
    /// A node acts on what it knows to be agreed on.
    pub(super) fn see(&mut self, node: usize) {
        let (view, leads, limits) = (self.view(node), self.leads(node), self.limits());
        let goes_on = |moving: Move| leads && view.moving == Some(moving);
        let one = &mut self.nodes[node];
        one.outgoing.take_if(|outgoing| !goes_on(outgoing.moving));
        one.incoming.take_if(|incoming| !goes_on(incoming.moving));
        one.shut.take_if(|id| !leads || view.moving.is_none_or(|moving| moving.id != *id));
        let Some(moving) = view.moving.filter(|moving| leads && moving.from == node / 2) else { return };
        if one.outgoing.is_none() {
            one.outgoing = Some(Outgoing {
                moving,
                machine: Source::new(Time(self.now), limits),
                walk: None,
                cursor: 0,
                is_shutting: false,
                shut: None,
                sent: 0,
            });
            let entry = one.view;
            self.send(node, view.primaries[1 - node / 2], moving.id, Message::Greeting(moving, entry));
        }
    }

    /// A message arrives. False: not yet, because the node does not know enough.
    pub(super) fn receive(&mut self, node: usize, from: usize, id: MigrationId, message: &Message) -> bool {
        let now = Time(self.now);
        if let Message::Greeting(moving, entry) = message {
            return self.nodes[node].view >= *entry && {
                self.greet(node, from, *moving);
                true
            };
        }
        // A key that is sent is not applied.
        let misses = self.is_restless() && self.random.chance(3);
        let one = &mut self.nodes[node];
        if let Message::Answer(said) = message {
            if let Some(outgoing) = one.outgoing.as_mut().filter(|outgoing| outgoing.moving.id == id) {
                outgoing.machine.hear(now, *said);
            }
            return true;
        }
        let Some(incoming) = one.incoming.as_mut().filter(|incoming| incoming.moving.id == id) else {
            return true;
        };
        match message {
            Message::Records(_, writes) if self.now < one.full && !writes.is_empty() => {
                self.report.overflows += 1;
                incoming.machine.fail(AbortReason::TargetFull);
            }
            Message::Records(start, writes) => {
                if incoming.machine.take(now, *start, writes.len() as u64) {
                    let there = content(&one.log);
                    let is_new = |entry: &&Entry| matches!(entry, Entry::Write(write) if !there.contains_key(&key(*write)));
                    let missed = writes.iter().find(is_new).filter(|_| misses);
                    one.log.extend(writes.iter().filter(|write| Some(*write) != missed));
                    incoming.marks.push((one.log.len(), incoming.machine.taken()));
                }
            }
            Message::End(end, keys) => {
                incoming.machine.conclude(now, *end, content(&one.log).len() == *keys);
            }
            Message::Greeting(..) | Message::Answer(_) => {}
        }
        true
    }

    fn greet(&mut self, node: usize, from: usize, moving: Move) {
        let said = match self.leads(node) && self.view(node).moving == Some(moving) {
            true if self.nodes[node].incoming.is_some() => return,
            true => {
                self.nodes[node].log.push(Entry::Emptied);
                let machine = Target::new(Time(self.now), self.limits());
                let incoming = Incoming { moving, machine, is_proposed: false, marks: Vec::new() };
                self.nodes[node].incoming = Some(incoming);
                Said::Ready
            }
            false => Said::Failed(AbortReason::TargetChanged),
        };
        self.send(node, from, moving.id, Message::Answer(said));
    }

    /// The source does what its machine says.
    pub(super) fn give(&mut self, node: usize) {
        self.shut(node);
        let (now, rests, broken) = (Time(self.now), self.random.chance(100), self.options.broken);
        let one = &mut self.nodes[node];
        let Some(outgoing) = &mut one.outgoing else { return };
        let end = outgoing.shut.unwrap_or(one.log.len());
        let unread = if outgoing.walk.is_some() { end - outgoing.cursor } else { 0 };
        let facts = Facts {
            owed: 0,
            copied: outgoing.walk.as_ref().is_some_and(VecDeque::is_empty),
            unread: unread as u64,
            shut: outgoing.shut.is_some(),
            others_wait: false,
            rests,
            awaits_receipts: self.awaits_receipts && one.committed < end,
        };
        let moving = outgoing.moving;
        match outgoing.machine.step(now, &facts) {
            Step::Wait => {}
            Step::Read | Step::MakeUp | Step::Follow => self.read_on(node, end),
            Step::Ping => {
                let nothing = Message::Records(outgoing.sent, Vec::new());
                self.send_on(node, moving, nothing);
            }
            Step::Shut => outgoing.is_shutting = true,
            Step::Conclude => {
                let (sent, keys) = (outgoing.sent, content(&one.log[..end]).len());
                self.send_on(node, moving, Message::End(sent, keys));
            }
            Step::GiveUp(reason) => {
                one.proposals.push(TopologyChange::AbortMigration { id: moving.id, reason });
                if broken == Some(Mutation::OwnTimer) {
                    (outgoing.is_shutting, one.shut) = (false, None);
                }
            }
        }
    }

    /// Gates that are to be shut are when no command runs any more.
    fn shut(&mut self, node: usize) {
        let is_idle = self.random.chance(200);
        let one = &mut self.nodes[node];
        let is_shutting = |outgoing: &&mut Outgoing| outgoing.is_shutting && is_idle;
        if let Some(outgoing) = one.outgoing.as_mut().filter(is_shutting) {
            outgoing.is_shutting = false;
            outgoing.shut = Some(one.log.len());
            one.shut = Some(outgoing.moving.id).filter(|_| self.options.broken != Some(Mutation::OpenGates));
        }
    }

    /// How long things may take, and what the machines are to break.
    fn limits(&self) -> Limits {
        let rules = Rules::without(self.options.broken);
        Limits { rules, ..Limits::default() }
    }

    fn read_on(&mut self, node: usize, end: usize) {
        let count = 1 + self.random.below(PIECE);
        let one = &mut self.nodes[node];
        let Some(outgoing) = &mut one.outgoing else { return };
        let walk = outgoing.walk.get_or_insert_with(|| {
            outgoing.cursor = end;
            content(&one.log[..end]).into_values().collect()
        });
        let mut writes: Vec<Entry> = walk.drain(..count.min(walk.len())).map(Entry::Write).collect();
        if writes.is_empty() {
            let to = end.min(outgoing.cursor + count);
            let news = &one.log[outgoing.cursor..to];
            writes.extend(news.iter().find(|entry| **entry == Entry::Emptied));
            writes.extend(content(news).into_values().map(Entry::Write));
            outgoing.cursor = to;
        }
        let start = outgoing.sent;
        outgoing.sent += writes.len() as u64;
        outgoing.machine.note_sent(Time(self.now), writes.len() as u64);
        let moving = outgoing.moving;
        self.send_on(node, moving, Message::Records(start, writes));
    }

    /// Sends it to whom the source greeted.
    fn send_on(&mut self, node: usize, moving: Move, message: Message) {
        self.send(node, self.view(node).primaries[1 - moving.from], moving.id, message);
    }

    /// The target does what its machine says.
    pub(super) fn take(&mut self, node: usize) {
        let now = Time(self.now);
        let one = &mut self.nodes[node];
        let Some(incoming) = &mut one.incoming else { return };
        let is_held = |mark: &&(usize, u64)| mark.0 <= one.committed;
        let held = incoming.marks.iter().rev().find(is_held).map_or(0, |mark| mark.1);
        let moving = incoming.moving;
        let said = match incoming.machine.step(now, held) {
            target::Step::Wait => return,
            target::Step::Hold(end) => Said::Held(end),
            target::Step::Commit => {
                let Move { id, epochs: [from_epoch, to_epoch], .. } = moving;
                incoming.is_proposed = true;
                let commit = TopologyChange::CommitMigration { id, from_epoch, to_epoch };
                return one.proposals.push(commit);
            }
            target::Step::GiveUp(reason) => {
                one.proposals.push(TopologyChange::AbortMigration { id: moving.id, reason });
                Said::Failed(reason)
            }
        };
        self.send(node, self.view(node).primaries[moving.from], moving.id, Message::Answer(said));
    }
}
