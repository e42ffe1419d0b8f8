//! A cluster of up to 1,024 nodes in three zones forms, idles, changes a setting and loses the leader's zone.
//!
//! Raft, topologies, replica placement, the failover machines, deltas and pacing are the product's. The tasks that connect
//! them in a node are modelled here, and replicas only suspect and accept fences. To save time, one watcher applies its
//! stream and the others keep an index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nuthatch_cluster::metadata::pacing::{self, Backoff, PROBE_INTERVAL_MS, Pacer, STREAM_HEARTBEAT_MS};
use nuthatch_cluster::metadata::{Machine, TICK_MS, Trail};
use nuthatch_cluster::placement::assign_replicas;
use nuthatch_cluster::replication::message::{FenceAnswer, Fenced, Suspect};
use nuthatch_cluster::replication::position::Position;
use nuthatch_cluster::replication::timing::{Time, Timings};
use nuthatch_cluster::replication::{Failover, FailoverInput, FailoverOutput};
use nuthatch_cluster::topology::{
    Grant, NodeState, Outcome, Profile, Proposal, ProposalId, RaftId, Role, Shard, Topology, TopologyChange,
};
use nuthatch_proto::ids::{LogIndex, NodeId, ReplicationOffset, ShardId};
use prost::Message as _;

use super::network::Place;
use super::node::{Asker, Effect, Input, Node};
use super::random::Random;
use crate::events::Queue;

const ZONES: usize = 3;
/// What a message counts beside its variable part.
const HEADER_BYTES: usize = 64;
const NODE_TIMEOUT_MS: u64 = 15_000;
/// The nodes start within this time.
const START_MS: u64 = 5_000;

/// What leaders sent and received in one phase.
#[derive(Debug, Default, Clone, Copy)]
pub struct Cost {
    /// Messages.
    pub messages: usize,
    /// Their bytes.
    pub bytes: usize,
    /// The topology changes that were proposed.
    pub changes: usize,
    /// The duration of the phase.
    pub ms: u64,
}

/// The phases of a run.
#[derive(Debug, Clone, Copy)]
pub struct Costs {
    /// Until all nodes have joined, and know their roles and slots.
    pub forming: Cost,
    /// Five seconds without a change.
    pub idle: Cost,
    /// Until one change has reached all nodes.
    pub change: Cost,
    /// From the loss of a zone until every shard has only live copies, and all survivors know.
    pub failover: Cost,
    /// From then until the lost nodes are declared failed and replaced as voters.
    pub repair: Cost,
}

struct Watcher {
    source: Option<Place>,
    index: LogIndex,
    due: u64,
    pacer: Pacer,
    backoff: Backoff,
}

struct World {
    random: Random,
    now: u64,
    nodes: Vec<Node>,
    places: BTreeMap<RaftId, Place>,
    /// No input stands for a finished sync.
    queue: Queue<(Place, Option<Input>)>,
    leader: Place,
    watchers: BTreeMap<Place, Watcher>,
    /// The topology of the watcher that applies its stream.
    sample: Option<(Place, Topology)>,
    failovers: BTreeMap<ShardId, Failover>,
    shrinking: BTreeSet<ShardId>,
    proposals: BTreeMap<NodeId, u64>,
    probed: usize,
    cost: Cost,
}

fn place_of(id: NodeId) -> Place {
    u16::from_le_bytes([id.0[0], id.0[1]]).into()
}

/// Runs all phases. Panics if one does not end, or a change is rejected.
pub fn run(seed: u64, size: u16) -> Costs {
    let mut world = World::new(seed, size);
    let forming = world.measure(World::form);
    let idle = world.measure(|world| world.wait(5_000));
    let setting = TopologyChange::Config { key: "key".to_owned(), value: Some("value".to_owned()) };
    let change = world.measure(|world| world.commit(vec![setting]));
    let failover = world.measure(World::lose_zone);
    let repair = world.measure(World::repair);
    let topology = world.topology();
    assert_eq!((topology.broken_invariant(), topology.assigned()), (None, 16384));
    assert!(world.sample.is_some_and(|(_, sample)| sample == *topology), "a watcher has another topology");
    Costs { forming, idle, change, failover, repair }
}

impl World {
    fn new(seed: u64, size: u16) -> Self {
        let mut random = Random::new(seed);
        let node = |place: u16| {
            let mut node = Node { place: place.into(), ..Node::new(0, &mut random) };
            node.id.0[..2].copy_from_slice(&place.to_le_bytes());
            node.sync_ms_max = 2;
            node
        };
        let mut nodes: Vec<_> = (0..size).map(node).collect();
        nodes[0].start(&mut random).expect("a blank disk");
        let places = [(nodes[0].raft_id, 0)].into();
        let (now, queue, leader, watchers, sample, failovers, shrinking, proposals, probed, cost) =
            Default::default();
        Self {
            random,
            now,
            nodes,
            places,
            queue,
            leader,
            watchers,
            sample,
            failovers,
            shrinking,
            proposals,
            probed,
            cost,
        }
    }

    fn measure(&mut self, phase: impl FnOnce(&mut Self)) -> Cost {
        phase(self);
        self.until("all watchers are up to date", |world| {
            let applied = world.topology().applied();
            world.watchers.values().all(|watcher| watcher.index == applied)
        });
        std::mem::take(&mut self.cost)
    }

    fn form(&mut self) {
        let profile = |node: &Node| {
            let profile = Profile { zone: (node.place % ZONES).to_string(), ..Profile::default() };
            TopologyChange::SetProfile { node: node.id, profile }
        };
        self.wait(TICK_MS);
        self.commit(vec![profile(&self.nodes[0])]);
        while self.places.len() < self.nodes.len() {
            self.wait(pacing::batch_ms(self.places.len()) / 2);
            let started = self.nodes.len() * self.now.min(START_MS) as usize / START_MS as usize;
            let batch = self.places.len()..started.max(self.places.len() + 1);
            let join = |node: &Node| {
                [TopologyChange::Join { joiner: node.joiner(), role: Role::Watcher }, profile(node)]
            };
            self.commit(self.nodes[batch.clone()].iter().flat_map(join).collect());
            let topology = self.topology();
            // At worst, the leader is everyone's seed.
            self.count(2 * batch.len(), batch.len() * topology.encode().len());
            batch.for_each(|place| self.start(place, &topology));
        }
        self.commit(assign_replicas(&self.topology(), ZONES - 1, 1, |_| true));
        let (topology, mut changes) = (self.topology(), vec![TopologyChange::AssignByRing]);
        for shard in topology.shards() {
            for (isr_version, &node) in (shard.isr_version..).zip(&shard.replicas) {
                let member = Grant { node, incarnation: topology.node(node).expect("a member").incarnation };
                let (epoch, by) = (shard.epoch, shard.primary);
                changes.push(TopologyChange::GrowIsr { shard: shard.id, epoch, isr_version, by, member });
            }
        }
        self.commit(changes);
    }

    fn start(&mut self, place: Place, topology: &Topology) {
        let node = &mut self.nodes[place];
        node.become_member(topology.group(), topology.node(node.id).expect("it has joined").raft_id);
        node.start(&mut self.random).expect("a member's disk");
        self.places.insert(node.raft_id, place);
        let (pacer, backoff) = (Pacer::default(), Backoff::new(200, self.random.bits()));
        self.watchers.insert(place, Watcher { source: None, index: LogIndex(0), due: 0, pacer, backoff });
        if place % ZONES != self.leader % ZONES {
            self.sample = Some((place, topology.clone()));
        }
    }

    fn lose_zone(&mut self) {
        let (lost_at, timings) = (self.now, Timings::default());
        for place in (self.leader % ZONES..self.nodes.len()).step_by(ZONES) {
            self.nodes[place].crash(&mut self.random);
            self.watchers.remove(&place);
        }
        self.until("a leader is elected", |world| world.machine(world.leader).is_some());
        self.until("all copies are alive", |world| {
            let topology = world.topology();
            let is_hit = |shard: &&Shard| shard.isr.iter().any(|copy| !world.is_up(copy.node));
            let hit: Vec<_> = topology.shards().iter().filter(is_hit).collect();
            if world.now >= lost_at + timings.promise_ms() && world.now.is_multiple_of(timings.retry_ms) {
                hit.iter().for_each(|shard| world.heal(shard, world.now - lost_at));
            }
            hit.is_empty()
        });
    }

    /// What the survivors of a shard tell the leader, and what it does then.
    fn heal(&mut self, shard: &Shard, silence_ms: u64) {
        let &Shard { id, epoch, isr_version, primary: by, .. } = shard;
        let (alive, lost): (Vec<Grant>, Vec<_>) = shard.isr.iter().partition(|copy| self.is_up(copy.node));
        if self.is_up(by.node) {
            self.call(by.node);
            if self.shrinking.insert(id) {
                let shrink =
                    |(isr_version, out)| TopologyChange::ShrinkIsr { shard: id, epoch, isr_version, by, out };
                self.propose(by.node, (isr_version..).zip(lost).map(shrink).collect());
            }
            return;
        }
        alive.iter().for_each(|member| self.call(member.node));
        let suspect = |member| FailoverInput::Suspect(Suspect { member, epoch, silence_ms });
        let (now, mut inputs) = (Time(self.now), Vec::from_iter(alive.into_iter().map(suspect)));
        while let Some(input) = inputs.pop() {
            let (new, mut outputs) =
                (|| Failover::new(now, Timings::default(), shard.clone(), true), Vec::new());
            self.failovers.entry(id).or_insert_with(new).step(now, input, &mut outputs);
            for output in outputs {
                match output {
                    FailoverOutput::Fence(fence) => {
                        self.count(2, 0);
                        let answer = FenceAnswer::Fenced(Position { epoch, offset: ReplicationOffset(0) });
                        let fenced = Fenced { member: fence.member, epoch: fence.epoch, answer };
                        inputs.extend(self.is_up(fence.member.node).then_some(FailoverInput::Fenced(fenced)));
                    }
                    FailoverOutput::Propose(one) => {
                        _ = self.propose(
                            self.nodes[self.leader].id,
                            vec![TopologyChange::of_shard(id, one.change)],
                        )
                    }
                }
            }
        }
    }

    fn repair(&mut self) {
        self.wait(NODE_TIMEOUT_MS);
        let (topology, state) = (self.topology(), NodeState::Failed);
        for probed in Vec::from_iter(topology.nodes()).chunks(pacing::leader_probes(self.nodes.len())) {
            let lost = probed.iter().filter(|node| !self.is_up(node.id));
            self.commit(
                lost.map(|node| TopologyChange::SetState {
                    node: node.id,
                    incarnation: node.incarnation,
                    state,
                })
                .collect(),
            );
            self.wait(PROBE_INTERVAL_MS);
        }
        self.until("five live nodes vote", |world| {
            world.topology().nodes_in_role(Role::Voter).map(|node| world.is_up(node.id)).eq([true; 5])
        });
    }

    fn machine(&self, place: Place) -> Option<&Machine> {
        self.nodes[place].process.as_ref().map(|process| &process.machine)
    }

    fn is_up(&self, id: NodeId) -> bool {
        self.machine(place_of(id)).is_some()
    }

    fn topology(&self) -> Arc<Topology> {
        Arc::clone(self.machine(self.leader).and_then(Machine::topology).expect("a leader"))
    }

    fn count(&mut self, messages: usize, bytes: usize) {
        self.cost.messages += messages;
        self.cost.bytes += messages * HEADER_BYTES + bytes;
    }

    /// A call to the leader, whose response has the changes that the caller lacks.
    fn call(&mut self, from: NodeId) {
        let (topology, has) = (self.topology(), self.watchers[&place_of(from)].index);
        let leader = self.machine(self.leader).filter(|_| has < topology.applied());
        self.count(2, leader.map_or(0, |leader| leader.trail().encode_update(&topology, has).len()));
    }

    fn propose(&mut self, node: NodeId, changes: Vec<TopologyChange>) -> ProposalId {
        self.cost.changes += changes.len();
        let id =
            ProposalId { node, seq: *self.proposals.entry(node).and_modify(|seq| *seq += 1).or_default() };
        let (asker, proposal) = (Asker { client: 0, attempt: 0 }, Arc::new(Proposal { id, changes }));
        self.deliver(self.leader, Some(Input::Request(asker, self.topology().group(), proposal)));
        id
    }

    fn commit(&mut self, changes: Vec<TopologyChange>) {
        let id = self.propose(self.nodes[self.leader].id, changes);
        self.until("a proposal is applied", |world| world.topology().outcome(id).is_some());
    }

    fn wait(&mut self, ms: u64) {
        (0..ms.div_ceil(TICK_MS)).for_each(|_| self.tick());
    }

    fn until(&mut self, what: &str, mut is_so: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now + 60_000;
        while !is_so(self) {
            assert!(self.now < deadline, "{} nodes: timed out waiting until {what}", self.nodes.len());
            self.tick();
        }
    }

    fn tick(&mut self) {
        for _ in 0..TICK_MS {
            self.now += 1;
            while let Some((_, (place, input))) = self.queue.pop_due(self.now) {
                self.deliver(place, input);
            }
        }
        self.cost.ms += TICK_MS;
        let votes = |place: &Place| self.machine(*place).and_then(Machine::ticks_until_due).is_some();
        let voters: Vec<_> = (0..self.nodes.len()).filter(votes).collect();
        voters.iter().for_each(|voter| self.deliver(*voter, Some(Input::Tick)));
        if self.now.is_multiple_of(PROBE_INTERVAL_MS) {
            for _ in 0..pacing::leader_probes(self.places.len()) {
                self.probed = (self.probed + 1) % self.places.len();
                self.count(2, 0);
                if self.machine(self.probed).is_some() {
                    self.deliver(self.leader, Some(Input::Heard(self.nodes[self.probed].raft_id)));
                }
            }
        }
        self.stream(&voters);
    }

    fn deliver(&mut self, place: Place, input: Option<Input>) {
        let effects = match input {
            Some(input) => self.nodes[place].input(input, &mut self.random, None),
            None => self.nodes[place].synced(&mut self.random, None),
        };
        if self.machine(place).is_some_and(Machine::is_leader) {
            self.leader = place;
        }
        for effect in effects {
            match effect {
                Effect::Send(message) => {
                    let Some(&to) = self.places.get(&RaftId(message.to)) else { continue };
                    if [place, to].contains(&self.leader) {
                        self.count(1, message.encoded_len());
                    }
                    self.queue.schedule(self.now + 1, (to, Some(Input::Raft(message))));
                }
                Effect::Sync(ms) => self.queue.schedule(self.now + ms, (place, None)),
                Effect::Decided(_, outcome) => assert!(matches!(outcome, Outcome::Applied(_)), "{outcome:?}"),
                Effect::Wrote(_) | Effect::Published(_) | Effect::Answer(..) | Effect::Read { .. } => {}
            }
        }
    }

    /// Serves each watcher from a voter. A new stream starts with the whole topology.
    fn stream(&mut self, voters: &[Place]) {
        let (size, mut updates, mut sent) = (self.places.len(), BTreeMap::new(), Vec::new());
        for (&place, watcher) in &mut self.watchers {
            if watcher.source.take_if(|source| !voters.contains(source)).is_some() {
                watcher.due = self.now + watcher.backoff.next_ms(size);
            }
            let after = watcher.source.map_or(LogIndex(0), |_| watcher.index);
            let source = watcher.source.unwrap_or(voters[place / ZONES % voters.len()]);
            let machine = &self.nodes[source].process.as_ref().expect("a live voter").machine;
            let topology = machine.topology().expect("a voter has one");
            if self.now >= watcher.due && topology.applied() > after {
                let update = updates
                    .entry((source, after))
                    .or_insert_with(|| machine.trail().encode_update(topology, after));
                if let Some((_, own)) = self.sample.as_mut().filter(|(sample, _)| *sample == place) {
                    *own = Trail::decode_update(own, update).expect("a valid update").expect("it is newer");
                }
                (watcher.source, watcher.index) = (Some(source), topology.applied());
                watcher.due = self.now + watcher.pacer.sent(self.now, size);
                sent.extend((source == self.leader).then_some(update.len()));
            } else if source == self.leader && self.now.is_multiple_of(STREAM_HEARTBEAT_MS) {
                sent.push(0);
            }
        }
        self.count(sent.len(), sent.iter().sum());
    }
}
