//! Time, messages, clients and faults.

pub(crate) mod entries;

use std::collections::BTreeMap;
use std::sync::Arc;

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::position::EpochStart;
use nuthatch_cluster::topology::{AbortReason, MigrationId, Topology, TopologyChange};
use nuthatch_proto::ids::{Epoch, ReplicationOffset};

use super::Report;
use super::group::{Agreed, Group};
use super::moves::Message;
use super::shards::{Entry, Node, content, key};
use crate::events::{Queue, Trace};
use crate::sim::Violation;
use crate::sim::network::Connections;
use crate::sim::random::Random;
use crate::sim::seeds::Runs;

/// How long there are faults, in virtual milliseconds, and how long it may take then until all is well.
const RESTLESS: u64 = 8_000;
const CALM: u64 = 12_000;

/// For how long gates are shut at most, where the group can be heard: as long as they may be, and until the abort is known.
const PAUSE: u64 = 1_000;

/// How many events a violation shows.
const TRACE: usize = 80;

/// How a run is made.
#[derive(Debug, Default, Clone, Copy)]
pub struct Options {
    /// A rule that is not kept.
    pub broken: Option<Mutation>,
    /// Whether to remember what happened.
    pub trace: bool,
}

#[derive(Debug, Clone)]
struct Frame {
    from: usize,
    to: usize,
    /// The process that it is for.
    life: u64,
    /// The migration that it is about.
    id: MigrationId,
    message: Message,
}

/// A write that is not acknowledged yet.
#[derive(Debug)]
struct Pending {
    write: u32,
    is_flush: bool,
    node: usize,
    life: u64,
    epoch: Epoch,
    /// Where the node's log ended with it.
    end: usize,
}

/// See the module.
#[derive(Debug)]
pub(super) struct World {
    pub(super) now: u64,
    pub(super) random: Random,
    pub(super) options: Options,
    pub(super) group: Group,
    /// What came of each entry of its log that changed something.
    pub(super) agreed: Vec<Agreed>,
    /// The topology of each.
    pub(super) topologies: Vec<Arc<Topology>>,
    /// Where each shard's epochs began.
    pub(super) epochs: [Vec<EpochStart>; 2],
    /// Whether a source concludes only when its log is committed.
    pub(super) awaits_receipts: bool,
    /// The writes that were acknowledged or read, and that entry nodes have not checked yet.
    newly_committed: Vec<u32>,
    /// A rule of the topology that does not hold.
    pub(super) flaw: Option<&'static str>,
    pub(super) nodes: [Node; 4],
    pub(super) report: Report,
    /// Until when the metadata group agrees on nothing.
    silent: u64,
    wire: Queue<Frame>,
    connections: Connections,
    writes: u32,
    pending: Vec<Pending>,
    /// Each key's last write that was acknowledged.
    acked: BTreeMap<u32, u32>,
    /// The last FLUSHALL that ran, and the last that was acknowledged: they are numbered with the writes.
    flushed: (u32, u32),
    pub(super) trace: Trace,
}

/// For whoever runs many seeds.
pub const RUNS: Runs<Options, Report> =
    Runs { test: "protocols handover::", run, traced: |options| Options { trace: true, ..options } };

/// Runs a seed.
pub fn run(seed: u64, options: Options) -> Result<Report, Violation> {
    let mut world = World::new(seed, options);
    world
        .run_to_rest(&mut |_| Ok(()))
        .map_err(|what| world.trace.violation(seed, RUNS.test, world.now, what))?;
    Ok(world.report)
}

impl World {
    fn run_to_rest(
        &mut self,
        after_step: &mut dyn FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        loop {
            let is_over = self.step()?;
            after_step(self)?;
            if is_over {
                return Ok(());
            }
        }
    }

    fn new(seed: u64, options: Options) -> Self {
        let group = Group::new(options.broken);
        Self {
            now: 0,
            random: Random::new(seed),
            options,
            agreed: vec![group.agreed()],
            topologies: vec![Arc::clone(&group.topology)],
            epochs: group
                .agreed()
                .epochs
                .map(|epoch| vec![EpochStart { epoch, start: ReplicationOffset(0) }]),
            awaits_receipts: false,
            newly_committed: Vec::new(),
            group,
            flaw: None,
            nodes: Default::default(),
            report: Report::default(),
            silent: 0,
            wire: Queue::default(),
            connections: Connections::default(),
            writes: 0,
            pending: Vec::new(),
            acked: BTreeMap::new(),
            flushed: (0, 0),
            trace: Trace::new(options.trace, TRACE),
        }
    }

    /// Whether there are faults still.
    pub(super) fn is_restless(&self) -> bool {
        self.now < RESTLESS
    }

    /// Whether the metadata group agrees on anything.
    pub(super) fn is_governed(&self) -> bool {
        self.now >= self.silent
    }

    pub(super) fn send(&mut self, from: usize, to: usize, id: MigrationId, message: Message) {
        self.trace.record(self.now, || format!("{from} to {to}, migration {}: {message:?}", id.0));
        let at = self.connections.arrival(from, to, self.now + self.random.within(1..10));
        let frame = Frame { from, to, life: self.nodes[to].life, id, message };
        if self.is_restless() && self.random.chance(5) {
            // It comes once more, out of its turn.
            let again = at + self.random.within(1..60);
            self.wire.schedule(again, frame.clone());
        }
        // It leaves a gap in the stream.
        let is_lost =
            matches!(frame.message, Message::Records(..)) && self.is_restless() && self.random.chance(10);
        if !is_lost {
            self.wire.schedule(at, frame);
        }
    }

    /// A millisecond. True: all is well, and there will be no more faults.
    fn step(&mut self) -> Result<bool, String> {
        self.now += 1;
        if self.is_restless() && self.random.chance(3) {
            self.strike();
        }
        if self.is_governed() {
            self.govern();
        }
        self.deliver();
        for node in 0..4 {
            self.revive(node);
            if !self.runs(node) {
                continue;
            }
            let is_behind = self.nodes[node].view + 1 < self.agreed.len();
            if is_behind && self.is_governed() && self.is_heard(node) && self.random.chance(100) {
                self.nodes[node].view += 1;
                self.see(node);
            }
            self.replicate(node);
            self.check_pause(node)?;
            if self.random.chance(500) {
                self.give(node);
                self.take(node);
            }
        }
        self.write();
        self.acknowledge();
        self.read()?;
        if let Some(rule) = self.flaw {
            return Err(format!("it does not hold that {rule}"));
        }
        let is_well =
            !self.is_restless() && self.top().moving.is_none() && (0..4).any(|node| self.answers(node));
        match is_well || self.now < RESTLESS + CALM {
            true => Ok(is_well),
            false => Err(format!("it does not come to rest: {:?}", self.top())),
        }
    }

    fn deliver(&mut self) {
        let mut waiting = Vec::new();
        while let Some((at, frame)) = self.wire.pop_due(self.now) {
            if frame.life != self.nodes[frame.to].life {
                continue;
            }
            let takes =
                self.is_heard(frame.to) && self.receive(frame.to, frame.from, frame.id, &frame.message);
            if !takes {
                waiting.push((at, frame));
            }
        }
        for (at, frame) in waiting {
            self.wire.schedule(at, frame);
        }
    }

    fn strike(&mut self) {
        let (node, until) = (self.random.below(4), self.now + self.random.within(20..1_500));
        let what = self.random.below(9);
        self.trace.record(self.now, || format!("strike {what} at {node} until {until}"));
        match what {
            0 => self.crash(node),
            1 => self.nodes[node].stopped = until,
            2 => self.nodes[node].cut = until,
            3 => self.part(),
            4 => self.nodes[node].full = until,
            // An operator has thought better of it.
            5 => {
                if let Some(moving) = self.top().moving {
                    let reason = AbortReason::Cancelled;
                    self.agree(&TopologyChange::AbortMigration { id: moving.id, reason });
                }
            }
            // What is on its way is lost, and nobody is told.
            6 => self.wire.cancel(|_| true),
            7 => self.flush(node),
            _ => self.silent = until,
        }
    }

    /// A shard is not to lose its last copy.
    fn crash(&mut self, node: usize) {
        if !self.nodes[node ^ 1].dead && self.top().in_sync[node / 2] {
            let life = self.nodes[node].life + 1;
            self.nodes[node] = Node { dead: true, life, heard: self.now, ..Node::default() };
            self.part();
        }
    }

    /// The connection between the two sides is lost.
    fn part(&mut self) {
        self.wire.cancel(|_| true);
        for node in &mut self.nodes {
            if let Some(outgoing) = &mut node.outgoing {
                outgoing.machine.lose();
            }
            if let Some(incoming) = &mut node.incoming {
                incoming.machine.fail(AbortReason::LinkLost);
            }
        }
    }

    /// A process that has ended is started again, with nothing, when its shard counts on others.
    fn revive(&mut self, node: usize) {
        let top = self.top();
        let is_needed = top.in_sync[node / 2] || top.primaries[node / 2] == node;
        if self.nodes[node].dead && !is_needed && self.is_governed() && self.random.chance(5) {
            self.agree(&Group::register(node, self.nodes[node].life));
            self.nodes[node].dead = false;
            self.nodes[node].view = self.agreed.len() - 1;
        }
    }

    /// Clients wait behind shut gates, and not for long.
    fn check_pause(&mut self, node: usize) -> Result<(), String> {
        let hears = self.is_governed() && self.is_heard(node);
        let one = &mut self.nodes[node];
        one.paused = if one.shut.is_some() { one.paused + u64::from(hears) } else { 0 };
        match one.paused <= PAUSE {
            true => Ok(()),
            false => Err(format!("node {node} keeps its gates shut")),
        }
    }

    fn write(&mut self) {
        let node = self.random.below(4);
        if self.random.chance(120) && self.serves(node) {
            self.change(node, false);
        }
    }

    /// FLUSHALL waits behind shut gates, leaves alone what arrives, and ends the migration of either side.
    fn flush(&mut self, node: usize) {
        if !self.runs(node) || !self.leads(node) || self.nodes[node].shut.is_some() {
            return;
        }
        if self.serves(node) {
            self.change(node, true);
            self.flushed.0 = self.writes;
        }
        if let Some(moving) = self.view(node).moving {
            self.report.flushes += 1;
            let abort = TopologyChange::AbortMigration { id: moving.id, reason: AbortReason::Flushed };
            self.nodes[node].proposals.push(abort);
        }
    }

    fn change(&mut self, node: usize, is_flush: bool) {
        self.writes += 1;
        let epoch = self.view(node).epochs[node / 2];
        let one = &mut self.nodes[node];
        one.log.push(if is_flush { Entry::Emptied } else { Entry::Write(self.writes) });
        let (write, life, end) = (self.writes, one.life, one.log.len());
        self.pending.push(Pending { write, is_flush, node, life, epoch, end });
    }

    fn acknowledge(&mut self) {
        for pending in std::mem::take(&mut self.pending) {
            let node = pending.node;
            let is_same = self.nodes[node].life == pending.life
                && self.leads(node)
                && self.view(node).epochs[node / 2] == pending.epoch;
            if is_same && self.runs(node) && self.nodes[node].committed >= pending.end {
                self.report.writes += 1;
                self.newly_committed.push(pending.write);
                let last = match pending.is_flush {
                    true => &mut self.flushed.1,
                    false => self.acked.entry(key(pending.write)).or_default(),
                };
                *last = pending.write.max(*last);
            } else if is_same {
                self.pending.push(pending);
            }
        }
    }

    fn read(&mut self) -> Result<(), String> {
        let node = self.random.below(4);
        if !self.random.chance(200) || !self.answers(node) {
            return Ok(());
        }
        self.report.reads += 1;
        let shown = content(&self.nodes[node].log);
        self.newly_committed.extend(shown.values());
        let (flush_run, flush_acked) = self.flushed;
        if let Some(old) = shown.values().find(|write| **write < flush_acked) {
            return Err(format!("node {node} shows write {old}, which FLUSHALL has removed"));
        }
        let is_lost =
            |(key, write): &(&u32, &u32)| shown.get(key).map_or(**write > flush_run, |shown| shown < write);
        match self.acked.iter().find(is_lost) {
            Some((_, lost)) => Err(format!("node {node} does not show write {lost}, which was acknowledged")),
            None => Ok(()),
        }
    }
}
