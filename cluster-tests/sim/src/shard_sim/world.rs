//! The world of a shard: a queue of events in virtual time, and the rules by which each leads to others.
//!
//! While faults last, clients ask and things go wrong. Then the network is healed and every process is started, and
//! within [`REST_MS_MAX`] all must be at rest; then everything is read once more.

mod disks;
pub(crate) mod entries;
mod events;
mod rest;
mod timeouts;

use std::collections::{BTreeMap, VecDeque};

use nuthatch_cluster::mutation::Mutation;
use nuthatch_cluster::replication::durability::Durability;
use nuthatch_cluster::replication::message::{Change, Fence, Proposed, SyncKind};
use nuthatch_cluster::replication::timing::Timings;
use nuthatch_cluster::replication::{Failover, FailoverInput, FailoverOutput, Outcome};
use nuthatch_cluster::topology::{Grant, Shard};
use nuthatch_proto::ids::Epoch;

pub use self::timeouts::{Direction, Naive};
use super::clients::{Answer, Ask, Asker, Client};
use super::disk::{Disk, Fsync};
use super::faults::{Character, Fault};
use super::ledger::Ledger;
use super::metadata::{Metadata, View, node_id, place_of};
use super::node::{self, Clock, Effected, Manner, Node, Parcel, Process, Reply};
use super::{NODES, Report};
use crate::events::{Queue, Trace};
use crate::sim::Violation;
use crate::sim::network::{Connections, Network, Place};
use crate::sim::random::Random;
use crate::sim::seeds::Runs;

/// How long faults last, in virtual milliseconds.
const FAULTS_MS: u64 = 8_000;
/// How long it may take after the faults until all is at rest.
const REST_MS_MAX: u64 = 20_000;
/// How long it may take at rest until a primary that lives is replaced on an operator's word. What was slow before still arrives, and
/// what comes after it on the same connection.
const ORDER_MS_MAX: u64 = 5_000;
/// How long a shard that has lost its last copy is watched before an operator gives it up.
const OFFLINE_MS: u64 = 1_500;
/// After how long a process that is to end does so, whether somebody has taken its place or not.
const RETIRE_MS: u64 = 2_000;
/// Between two ticks of a machine.
const TICK_MS: u64 = 10;
/// Between two heartbeats of a node, and two views of the metadata group that say nothing new.
const HEARTBEAT_MS: u64 = 100;
/// How many parcels a stopped process may have waiting: the rest is lost with its connections.
const WAITING_MAX: usize = 2_000;
/// How many lines of a trace are kept.
const TRACE_MAX: usize = 500;

/// How a run is made.
#[derive(Debug, Default, Clone, Copy)]
pub struct Options {
    /// A rule to be taken away.
    pub broken: Option<Mutation>,
    /// Whether the rates of clocks differ by more than one percent, which no lease bears: reads may be stale then, and
    /// nothing else may go wrong.
    pub wild_clocks: bool,
    /// The fsync policy of all nodes; none for a memory-only shard.
    pub disks: Option<Fsync>,
    /// How the failover timeout changes, if it does.
    pub timeouts: Option<Direction>,
    /// A shortcut that the nodes take when it does.
    pub naive: Option<Naive>,
    /// Whether to keep the last events as text.
    pub trace: bool,
}

/// What happens to a process.
#[derive(Debug, Clone)]
enum ToNode {
    Tick,
    Heartbeat,
    Parcel(Parcel),
    View(View),
    /// The leader of the metadata group answers a heartbeat.
    Answered,
    Fence(Fence),
    Decided {
        process: u64,
        number: u64,
        outcome: Outcome,
    },
    Finish(u64, Reply),
    HandOver(Option<Place>),
    Leave,
    Ask(Asker, usize, Ask),
}

/// What happens to the metadata group.
#[derive(Debug, Clone)]
enum ToMetadata {
    Tell(Place, node::Report),
    Tick,
    Publish,
    /// What that leader has proposed is committed.
    Apply(u64, Proposed),
    /// Another node leads it.
    Succeed,
    Quorum,
}

#[derive(Debug, Clone)]
enum Happening {
    Node(Place, ToNode),
    /// Again and again, as long as the process lives.
    Tick(Place, u64),
    Heartbeat(Place, u64),
    Crash(Place, u64),
    /// It ends when nothing waits for it any more, or at that time.
    Retire(Place, u64, u64),
    Restart(Place),
    Resume(Place, u64),
    Metadata(ToMetadata),
    Wake(usize, u64),
    Answer(Asker, Answer),
    Timeout(usize, u64),
    Fault,
    Depose,
    Heal,
}

/// A run.
pub struct World {
    options: Options,
    random: Random,
    now: u64,
    queue: Queue<Happening>,
    /// Counts events: the moments of the history.
    moment: u64,
    nodes: Vec<Node>,
    waiting: Vec<VecDeque<ToNode>>,
    processes: u64,
    metadata: Metadata,
    /// The shard before the metadata group's last entry.
    shard_before: Shard,
    /// When the metadata group last heard each node.
    heard_ms: [u64; NODES],
    /// Until when the primary sends heartbeats for a handover that it was asked for.
    handover_ms: u64,
    /// When each incarnation ended.
    ended_ms: BTreeMap<Grant, u64>,
    /// Counts the leaders of the metadata group.
    leaders: u64,
    network: Network,
    /// Whether messages of a link keep their order, as those of one connection do.
    in_order: bool,
    connections: Connections,
    manner: Manner,
    /// Chance in a thousand that a new primary dies in its first moments: what it did too early shows at no other time.
    heir_crash_permille: u64,
    /// Chance in a thousand that the metadata leader is replaced in the middle of what it does for a failover.
    leader_change_permille: u64,
    character: Character,
    clients: Vec<Client>,
    values: u64,
    ledger: Ledger,
    healed_at: Option<u64>,
    /// Since when nothing moves any more, as the last copy is lost.
    offline_at: Option<u64>,
    /// When an operator wanted another primary at rest, and the epoch that was to end.
    ordered: Option<(u64, Epoch)>,
    report: Report,
    trace: Trace,
}

/// For whoever runs many seeds.
pub const RUNS: Runs<Options, Report> =
    Runs { test: "protocols replication::", run, traced: |options| Options { trace: true, ..options } };

/// Runs a seed.
pub fn run(seed: u64, options: Options) -> Result<Report, Violation> {
    let mut world = World::new(seed, options);
    world
        .run_to_rest(&mut |_| Ok(()))
        .map_err(|what| world.trace.violation(seed, RUNS.test, world.now, what))?;
    Ok(world.report)
}

impl World {
    fn new(seed: u64, options: Options) -> Self {
        let mut random = Random::new(seed);
        // Rates within half a percent of the world's: within one of each other.
        let clock = |random: &mut Random| Clock {
            base_ms: random.within(0..1_000_000),
            rate_ppm: match options.wild_clocks {
                true => [600_000, 1_800_000][random.below(2)],
                false => random.within(995_000..1_005_001),
            },
        };
        let manner = Manner {
            windows: std::array::from_fn(|_| [1, 3, 1_000, 1_000][random.below(4)]),
            backlog: [8, 60][random.below(2)],
            min_insync: 1 + random.below(2),
            broken: options.broken,
            naive: options.naive,
        };
        let heir_crash_permille = [0, 500][random.below(2)];
        let leader_change_permille = [0, 100][random.below(2)];
        let node = |place: usize, random: &mut Random| Node {
            place,
            clock: clock(random),
            life: 1,
            stopped: false,
            process: Some(Process::new(place as u64 + 1, manner, options.disks.map(Disk::new))),
            disk: None,
            late: Vec::new(),
        };
        let nodes: Vec<_> = (0..NODES).map(|place| node(place, &mut random)).collect();
        let mut metadata = Metadata::new(clock(&mut random), Timings::default(), options.broken);
        if options.disks.is_some() && random.chance(700) {
            metadata.agree_on_insync();
        }
        let clients = (0..2 + random.below(4)).map(|_| Client::draw(&mut random)).collect();
        let (network, character) = (Network::draw(&mut random), Character::draw(&mut random));
        let in_order = random.chance(700);
        Self {
            options,
            random,
            now: 0,
            queue: Queue::default(),
            moment: 0,
            nodes,
            waiting: vec![VecDeque::new(); NODES],
            processes: NODES as u64,
            shard_before: metadata.now.shard.clone(),
            handover_ms: 0,
            heard_ms: [0; NODES],
            ended_ms: BTreeMap::new(),
            metadata,
            leaders: 1,
            network,
            in_order,
            connections: Connections::default(),
            manner,
            heir_crash_permille,
            leader_change_permille,
            character,
            clients,
            values: 0,
            ledger: Ledger::new(options.wild_clocks),
            healed_at: None,
            offline_at: None,
            ordered: None,
            report: Report::default(),
            trace: Trace::new(options.trace, TRACE_MAX),
        }
    }

    fn run_to_rest(
        &mut self,
        after_step: &mut dyn FnMut(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        self.set_first_timeout();
        let view = self.metadata.now.clone();
        for place in 0..NODES {
            self.at_node(place, ToNode::View(view.clone()))?;
            self.after(0, Happening::Tick(place, 1));
            self.after(1, Happening::Heartbeat(place, 1));
        }
        self.after(0, Happening::Metadata(ToMetadata::Tick));
        self.after(0, Happening::Metadata(ToMetadata::Publish));
        for client in 0..self.clients.len() {
            self.after(5, Happening::Wake(client, 0));
        }
        let pause_ms = 600 + self.character.pause_ms(&mut self.random);
        self.after(pause_ms, Happening::Fault);
        self.after(FAULTS_MS, Happening::Heal);
        while let Some((at, happening)) = self.queue.pop() {
            self.now = at;
            self.moment += 1;
            self.report.steps += 1;
            self.happen(happening)?;
            after_step(self)?;
            // Comparing all copies takes longer than an event.
            let look = self.healed_at.is_some() && self.report.steps.is_multiple_of(64);
            if look && self.is_over()? {
                return self.close();
            }
        }
        Err("nothing happens any more".to_owned())
    }

    fn after(&mut self, ms: u64, happening: Happening) {
        self.queue.schedule(self.now + ms, happening);
    }

    fn say(&mut self, line: impl FnOnce() -> String) {
        self.trace.record(self.now, line);
    }

    /// Puts something on the network.
    fn send(&mut self, from: Place, to: Place, happening: &Happening) {
        let mut arrivals = self.network.arrivals(&mut self.random, from, to);
        if self.in_order {
            // A connection neither repeats nor reorders; what it loses ends it, which the machines notice by the gap.
            arrivals.truncate(1);
        }
        for ms in arrivals {
            let at =
                if self.in_order { self.connections.arrival(from, to, self.now + ms) } else { self.now + ms };
            self.queue.schedule(at, happening.clone());
        }
    }

    /// One step at a node, unless it is stopped: then it waits.
    fn at_node(&mut self, place: Place, event: ToNode) -> Result<(), String> {
        if self.nodes[place].stopped {
            if self.waiting[place].len() < WAITING_MAX {
                self.waiting[place].push_back(event);
            }
            return Ok(());
        }
        let mut done = Vec::new();
        self.step_node(place, event, &mut done);
        self.take_effect(place, done)
    }

    fn take_effect(&mut self, place: Place, done: Vec<Effected>) -> Result<(), String> {
        for effected in done {
            if self.options.trace {
                self.trace_effected(place, &effected);
            }
            match effected {
                Effected::Send(to, parcel) => {
                    self.send(place, to, &Happening::Node(to, ToNode::Parcel(parcel)));
                }
                Effected::Tell(report) => {
                    let makes_way = matches!(&report, node::Report::Propose(_, proposed)
                        if matches!(proposed.change, Change::Promote { .. }));
                    self.send(place, NODES, &Happening::Metadata(ToMetadata::Tell(place, report)));
                    // It may be the last that is heard of it, and it hears nothing of what comes of it.
                    if makes_way && self.healed_at.is_none() && self.random.chance(150) {
                        self.cut_off(place);
                    }
                }
                Effected::Answer(asker, answer) => {
                    let ms = self.random.within(1..3);
                    self.after(ms, Happening::Answer(asker, answer));
                }
                Effected::Committed(end) => {
                    self.ledger.commit(&self.nodes, place, end, &self.metadata.now.shard, self.now)?;
                }
                Effected::Acknowledged(durability, value, offset) => {
                    let member = self.nodes[place].process.as_ref().and_then(|p| p.member.as_ref());
                    let epoch = member.map_or(0, |member| member.shard().epoch.0);
                    let by = (epoch, durability, self.manner.min_insync);
                    self.ledger.acknowledged(&self.nodes, by, value, offset, self.now)?;
                    match durability {
                        Durability::Async => self.report.async_writes += 1,
                        Durability::Insync => self.report.writes += 1,
                    }
                }
                Effected::Replaced => self.ledger.check_copy(&self.nodes[place])?,
                Effected::Leads => {
                    let process = self.nodes[place].process.as_ref();
                    let member = process.and_then(|process| process.member.as_ref());
                    if let (Some(process), Some(member)) = (process, member) {
                        let epoch = member.shard().epoch.0;
                        let planned = self.metadata.planned.contains(&epoch);
                        self.ledger.leads(process, epoch, planned)?;
                    }
                    if self.healed_at.is_none() && self.random.chance(self.heir_crash_permille) {
                        let (ms, life) = (self.random.within(5..120), self.nodes[place].life);
                        self.after(ms, Happening::Crash(place, life));
                    }
                }
                Effected::Copies(kind) => match kind {
                    SyncKind::Partial => {}
                    SyncKind::Slots { .. } => self.report.copies.1 += 1,
                    SyncKind::Full => self.report.copies.0 += 1,
                },
            }
        }
        self.ledger.check_node(&self.nodes[place], self.now)?;
        if self.options.timeouts.is_some() {
            self.check_one_primary()?;
        }
        self.ledger.check_in_sync(&self.nodes, &self.metadata.now.shard)
    }

    fn trace_effected(&mut self, place: Place, effected: &Effected) {
        if let Effected::Send(to, Parcel::Copied(_, copied)) = effected {
            let (session, end) = (copied.session, copied.data.end());
            self.say(|| format!("node {place} -> {to} copy {session:?} up to {end}"));
        } else if !matches!(effected, Effected::Tell(node::Report::Heartbeat(..))) {
            self.say(|| format!("node {place} {effected:?}"));
        }
    }

    /// The metadata leader's machine takes a step.
    fn at_leader(&mut self, input: FailoverInput) {
        let now = self.metadata.clock.at(self.now);
        let mut out = Vec::new();
        self.metadata.failover.step(now, input, &mut out);
        if !out.is_empty() && self.healed_at.is_none() && self.random.chance(self.leader_change_permille) {
            let ms = self.random.within(0..150);
            self.after(ms, Happening::Metadata(ToMetadata::Succeed));
        }
        for output in out {
            self.say(|| format!("leader {output:?}"));
            match output {
                FailoverOutput::Fence(fence) => {
                    let place = place_of(fence.member.node);
                    self.send(NODES, place, &Happening::Node(place, ToNode::Fence(fence)));
                }
                FailoverOutput::Propose(proposed) => {
                    let ms = self.random.within(1..8);
                    self.after(ms, Happening::Metadata(ToMetadata::Apply(self.leaders, proposed)));
                }
            }
        }
    }

    /// Something was applied: the leader knows, the nodes will.
    fn applied(&mut self) -> Result<(), String> {
        let before = std::mem::replace(&mut self.shard_before, self.metadata.now.shard.clone());
        self.check_recovery(&before)?;
        self.ledger.check_metadata(&self.nodes, &self.metadata)?;
        let (shard, primary_lives) = (self.metadata.now.shard.clone(), self.metadata.primary_lives());
        self.say(|| format!("metadata {shard:?}, primary lives: {primary_lives}"));
        self.at_leader(FailoverInput::View { shard, primary_lives });
        self.publish();
        Ok(())
    }

    fn publish(&mut self) {
        for place in 0..NODES {
            let view = self.metadata.now.clone();
            self.send(NODES, place, &Happening::Node(place, ToNode::View(view)));
        }
    }

    /// Who is the primary, by the metadata.
    fn primary(&self) -> Place {
        place_of(self.metadata.now.shard.primary.node)
    }

    fn strike(&mut self, fault: Fault) {
        self.say(|| format!("{fault:?}"));
        let primary = self.primary();
        match fault {
            Fault::Crash(place, ms) => self.crash(place.unwrap_or(primary), ms),
            Fault::Stop(place, ms) => {
                let place = place.unwrap_or(primary);
                if self.nodes[place].process.is_some() {
                    self.nodes[place].stopped = true;
                    self.after(ms, Happening::Resume(place, self.nodes[place].life));
                }
            }
            Fault::Island(place) => self.network.cut_node(place.unwrap_or(primary), NODES, true, true),
            Fault::Unled(place) => {
                let place = place.unwrap_or(primary);
                self.network.cut(place, NODES);
                self.network.cut(NODES, place);
            }
            Fault::OneWay { place, mute } => {
                self.network.cut_node(place.unwrap_or(primary), NODES + 1, mute, !mute);
            }
            Fault::Isolate(place) => self.network.cut_node(place.unwrap_or(primary), NODES + 1, true, true),
            Fault::CutLink(from, to) => self.network.cut(from, to),
            Fault::Mend => self.network.mend(),
            Fault::NoQuorum(ms) => {
                self.metadata.up = false;
                self.after(ms, Happening::Metadata(ToMetadata::Quorum));
            }
            Fault::NewLeader => self.new_leader(),
            Fault::HandOver(to) => {
                self.report.handovers.0 += 1;
                self.handover_ms = self.now + 2 * HEARTBEAT_MS;
                self.after(2 * HEARTBEAT_MS, Happening::Node(primary, ToNode::HandOver(to)));
            }
            Fault::Retire(place) => {
                let place = place.unwrap_or(primary);
                self.report.handovers.0 += u64::from(place == primary);
                self.after(0, Happening::Node(place, ToNode::Leave));
                let life = self.nodes[place].life;
                self.after(TICK_MS, Happening::Retire(place, life, self.now + RETIRE_MS));
            }
            Fault::Usurp => {
                self.cut_off(primary);
                self.at_leader(FailoverInput::Order { to: None });
            }
            Fault::Order(to) => {
                let to = to.map(node_id);
                self.at_leader(FailoverInput::Order { to });
            }
        }
    }

    /// A primary that is about to be replaced is left alone with its clients. Some ask whoever comes after it, the
    /// others go on asking it.
    fn cut_off(&mut self, place: Place) {
        self.network.split(|other| other == place, NODES + 1);
        for client in &mut self.clients {
            client.target = (place + self.random.below(NODES)) % NODES;
        }
    }

    /// A node that knows nothing of the failovers under way leads.
    fn new_leader(&mut self) {
        let now = self.metadata.clock.at(self.now);
        let (shard, lives) = (self.metadata.now.shard.clone(), self.metadata.primary_lives());
        self.leaders += 1;
        self.metadata.failover = Failover::new(now, self.metadata.now.topology.timings(), shard, lives);
    }

    /// A process dies. What was in memory is gone, so unless there are disks or the seed is reckless another in-sync life must be left.
    fn crash(&mut self, place: Place, ms: u64) {
        let lives = |grant: &Grant| {
            let process = self.nodes[place_of(grant.node)].process.as_ref();
            let member = process.and_then(|process| process.member.as_ref());
            member.is_some_and(|member| member.me() == *grant)
        };
        let others = self.metadata.now.shard.isr.iter().filter(|grant| grant.node != node_id(place));
        let survived = others.copied().any(|grant| lives(&grant));
        let may_die = survived || self.character.reckless || self.options.disks.is_some();
        if let Some(mut process) = self.nodes[place].process.take_if(|_| may_die) {
            if let Some(disk) = &mut process.disk {
                self.report.unsynced_lost += disk.lose_power(&mut self.random);
            }
            self.ended_ms.entry(self.metadata.now.grant(place)).or_insert(self.now);
            self.nodes[place].disk = process.disk;
            self.nodes[place].late.push(process.data);
            self.nodes[place].stopped = false;
            self.waiting[place].clear();
            self.report.crashes += 1;
            self.after(ms, Happening::Restart(place));
        }
    }

    fn start(&mut self, place: Place) {
        let node = &mut self.nodes[place];
        if node.process.is_none() {
            self.processes += 1;
            node.life += 1;
            node.stopped = false;
            self.waiting[place].clear();
            node.process = Some(Process::new(self.processes, self.manner, node.disk.take()));
            let life = node.life;
            self.after(0, Happening::Tick(place, life));
            self.after(0, Happening::Heartbeat(place, life));
        }
    }

    fn decide(&mut self, process: u64, proposed: &Proposed) -> Result<Outcome, String> {
        let before = self.metadata.now.index;
        let outcome = self.metadata.propose(process, proposed);
        if self.metadata.now.index > before {
            self.say(|| format!("metadata {proposed:?}: {outcome:?}"));
            self.applied()?;
        }
        Ok(outcome)
    }
}
