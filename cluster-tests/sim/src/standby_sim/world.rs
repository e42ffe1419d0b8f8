//! Time, clients, operators and faults. Each step lets one random primary work, so all delays vary.

use std::collections::BTreeMap;
use std::rc::Rc;

use nuthatch_cluster::standby::Primary;
use nuthatch_cluster::standby::checkpoint::{Note, State};
use nuthatch_cluster::standby::pair::{Pair, Role, Step};
use nuthatch_cluster::standby::position::shard_key;
use nuthatch_cluster::topology::{AbortReason, Property, TopologyChange};
use nuthatch_proto::slot::Slot;

use super::checks::Checker;
use super::cluster::Cluster;
use super::link::{Follower, Limits};
use super::options::{Mistake, Options, Report, Scenario};
use super::shard::{Entry, Shard};
use super::{RUNS, SLOTS, slots};
use crate::events::Trace;
use crate::sim::Violation;
use crate::sim::random::Random;

const FAULTS_MS: u64 = 4_000;
const HEALING_MS: u64 = 20_000;
/// After so long, a demotion is aborted.
const DEMOTION_MS: u64 = 2_000;
/// How many batches fit in a socket.
const IN_FLIGHT: usize = 4;
/// Each primary's cluster and shard.
const PRIMARIES: [(usize, usize); 5] = [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)];

struct World {
    options: Options,
    random: Random,
    now: u64,
    last_write: u64,
    backlog: u64,
    limits: Limits,
    clusters: [Cluster; 2],
    followers: BTreeMap<(usize, usize), Follower>,
    /// The cluster that became active last.
    active: usize,
    /// The cluster that a running switchover command makes active.
    goal: Option<usize>,
    /// Steps of commands that are on their way to a metadata group.
    proposals: Vec<(usize, Pair)>,
    has_lost_data: bool,
    checker: Checker,
    report: Report,
    trace: Trace,
}

pub(super) fn run(seed: u64, options: Options) -> Result<Report, Violation> {
    let mut random = Random::new(seed);
    let mut world = World {
        options,
        now: 1,
        last_write: 0,
        backlog: if options.scenario.allows_recopies() { 4 << random.below(6) } else { u64::MAX },
        limits: match options.scenario == Scenario::FullStandby {
            true => Limits { data: 2 * SLOTS + random.below(40), staged: random.below(30) },
            false => Limits { data: usize::MAX, staged: usize::MAX },
        },
        random,
        clusters: [0..2, 2..5].map(|nodes| Cluster::new(nodes, options.mistake)),
        followers: BTreeMap::new(),
        active: 0,
        goal: None,
        proposals: Vec::new(),
        has_lost_data: false,
        checker: Checker::default(),
        report: Report::default(),
        trace: Trace::new(options.trace, usize::MAX),
    };
    world.run().map_err(|what| world.trace.violation(seed, RUNS.test, world.now, what))?;
    Ok(world.report)
}

impl World {
    fn run(&mut self) -> Result<(), String> {
        self.follow(false);
        (0..3).for_each(|shard| self.clusters[1].learn(shard, usize::MAX));
        if !self.options.scenario.allows_recopies() {
            self.heal()?;
        }
        let rate = self.random.within(10..60);
        for _ in 0..FAULTS_MS {
            self.step(true)?;
            if self.random.chance(rate) {
                self.disturb();
            }
        }
        self.heal()
    }

    /// The roles of the active cluster and of the other.
    fn pairs(&self) -> [Pair; 2] {
        [self.active, 1 - self.active].map(|side| self.clusters[side].view().pair)
    }

    fn pick(&mut self) -> (usize, usize, Slot) {
        let (side, shard) = PRIMARIES[self.random.below(PRIMARIES.len())];
        (side, shard, slots().nth(self.random.below(SLOTS)).expect("it is below the count"))
    }

    /// Runs without writes and faults until the standby is current, and compares the two sides.
    fn heal(&mut self) -> Result<(), String> {
        let since = self.now;
        while self.now < since + HEALING_MS {
            self.step(false)?;
            self.repair();
            let [active, standby] = self.pairs();
            let is_settled = active.role == Role::Active
                && self.clusters.iter().flat_map(|cluster| &cluster.shards).all(|shard| {
                    shard.committed.end == shard.end() && [active, standby].contains(&shard.view.pair)
                });
            let is_current = |slot| {
                let held = self.clusters[1 - self.active].owner(slot).checkpoint(slot);
                held.is_complete(&standby)
                    && held.generation == active.generation
                    && held.time > since.max(self.last_write)
            };
            if is_settled && slots().all(is_current) {
                let keys = |side: usize, slot| self.clusters[side].owner(slot).keys(slot);
                let differing = slots().find(|&slot| keys(0, slot) != keys(1, slot));
                return differing.map_or(Ok(()), |slot| Err(format!("slot {slot} differs after healing")));
            }
        }
        Err(format!("the standby never catches up: {:?}", self.pairs()))
    }

    fn step(&mut self, has_clients: bool) -> Result<(), String> {
        self.now += 1;
        let (side, index, slot) = self.pick();
        let shard = &mut self.clusters[side].shards[index];
        let is_limited = self.options.scenario == Scenario::FullStandby;
        match self.random.below(16) {
            // Higher slots are written less often, so some stay unchanged or empty for long.
            0..4 if has_clients
                && shard.is_writable(slot)
                && self.random.chance(2000 >> (2 * slot.index())) =>
            {
                let deletes = is_limited && self.random.chance(20);
                self.write(side, index, slot, deletes);
            }
            // Once the source's data fits again, the standby must catch up by itself.
            0..4 if !has_clients && is_limited && shard.is_writable(slot) && shard.keys(slot).len() > 1 => {
                self.write(side, index, slot, true);
            }
            4..8 => {
                let end = shard.end().min(shard.committed.end + self.random.within(1..10));
                self.report.writes += self.checker.commit(shard, end, self.now);
                shard.start = shard.start.max(end.saturating_sub(self.backlog));
            }
            8..10 => self.clusters[side].learn(index, 1 + self.random.below(3)),
            10..12 => {
                if let Some(slot) = self.clusters[side].migrate(!self.options.scenario.allows_recopies()) {
                    self.report.migrations += 1;
                    self.checker.note_migrated(self.clusters[side].owner(slot), slot);
                    self.trace.record(self.now, || format!("cluster {side} has moved slot {slot}"));
                }
            }
            12..14 => clean_up(shard, slot, self.options.mistake),
            14 => self.switch_over(),
            15 if !self.proposals.is_empty() => {
                let (side, pair) = self.proposals.swap_remove(self.random.below(self.proposals.len()));
                self.commit(side, pair);
            }
            _ => {}
        }
        self.replicate(side, index)?;
        if self.report.recopies > 0 && !self.options.scenario.allows_recopies() {
            return Err("a slot is copied needlessly".into());
        }
        if !self.has_lost_data && self.has_lost_slots() {
            return Err("a slot needs an operator although no source has lost data".into());
        }
        self.checker.check(&self.clusters[side].shards[index], side == self.active)
    }

    /// Appends a number to a slot, perhaps in place of all others.
    fn write(&mut self, side: usize, index: usize, slot: Slot, deletes: bool) {
        let shard = &mut self.clusters[side].shards[index];
        self.checker.parents.extend(shard.last(slot).map(|last| (self.now, last)));
        let records = deletes.then_some((slot, None)).into_iter().chain([(slot, Some(self.now))]).collect();
        shard.push(Entry { note: Note::default(), records, generation: Some(shard.view.pair.generation) });
        self.last_write = self.now;
    }

    /// Moves one of a standby primary's links on.
    fn replicate(&mut self, side: usize, index: usize) -> Result<(), String> {
        let [own, peer] = self.clusters.get_disjoint_mut([side, 1 - side]).expect("they differ");
        let from = self.random.below(peer.shards.len());
        let (shard, source) = (&mut own.shards[index], &mut peer.shards[from]);
        let (pair, key, mistake) = (shard.view.pair, shard_key(source.id), self.options.mistake);
        let follower =
            self.followers.entry((side, index)).or_insert_with(|| Follower::new(pair, self.limits));
        if follower.pair != pair {
            *follower = Follower::new(pair, self.limits);
        }
        // A promotion is forced because the peer is unreachable.
        if pair.role != Role::Standby || pair.generation < self.checker.forced {
            return Ok(());
        }
        let link = follower.links.entry(key).or_default();
        link.is_closed |= source.view.pair.id != pair.id || !source.view.pair.sends_to(pair.generation);
        if !link.is_closed && link.messages.len() < IN_FLIGHT && self.random.chance(700) {
            link.send(source, self.now, &mut self.random, mistake);
            if self.random.chance(300) {
                follower.receiver.set_map(source.view.map.clone());
            }
        }
        if link.stalled_until <= self.now && self.random.chance(800) {
            if let Some(message) = link.messages.pop_front() {
                self.trace.record(self.now, || format!("{side}.{index} from {from}: {message:?}"));
                self.report += follower.receive(shard, self.now, key, message, mistake, &mut self.checker)?;
            } else if link.is_closed {
                follower.disconnect(key);
            }
        }
        if self.random.chance(500) {
            follower.request(shard, self.now);
        }
        Ok(())
    }

    fn disturb(&mut self) {
        let (side, index, slot) = self.pick();
        let ([active, standby], other) = (self.pairs(), 1 - self.active);
        let events = match self.options.scenario {
            Scenario::Everything | Scenario::FullStandby => 0..30,
            Scenario::Rollbacks => 0..35,
            Scenario::Resumption => 0..18,
            Scenario::Switchovers => 18..23,
        };
        let event = self.random.within(events);
        self.trace.record(self.now, || format!("event {event} at {side}.{index}, slot {slot}"));
        match event {
            0..8 => {
                // A slot that moves twice before the standby has followed is copied.
                let source = self.clusters[other].owner(slot).committed.table.get(slot).source;
                let has_followed =
                    source.map(|at| at.shard) == Some(shard_key(self.clusters[side].owner(slot).id));
                if has_followed || side == other || self.options.scenario.allows_recopies() {
                    self.clusters[side].start_migration(slot, index);
                }
            }
            8..10 => {
                if let Some((id, _)) = self.clusters[side].view().moving {
                    self.clusters[side]
                        .propose(TopologyChange::AbortMigration { id, reason: AbortReason::Cancelled });
                }
            }
            10..16 => {
                let peers = &self.clusters[1 - side].shards;
                let source = shard_key(peers[self.random.below(peers.len())].id);
                if let Some(follower) = self.followers.get_mut(&(side, index)) {
                    if self.random.chance(500) {
                        follower.disconnect(source);
                    }
                    follower.links.entry(source).or_default().stalled_until =
                        self.now + self.random.within(0..500);
                }
            }
            16..18 => {
                let shard = &self.clusters[side].shards[index];
                let kept = self.random.within(shard.committed.end..shard.end() + 1);
                self.replace_primary(side, index).begin_epoch(kept);
            }
            18..21 => self.goal = Some(other),
            21 => self.goal = None,
            22 => self.proposals.extend(active.abort(self.now).map(|pair| (self.active, pair))),
            23 | 30.. => {
                let may_lose = side == self.active && self.options.scenario != Scenario::FullStandby;
                let lost = if may_lose { self.random.below(if event == 23 { 3 } else { 100 }) } else { 0 };
                self.replace_primary(side, index).load_snapshot(lost, event > 32);
                if lost > 0 {
                    self.allow_loss(side, index);
                }
            }
            24 if self.random.chance(400) && self.options.scenario != Scenario::FullStandby => {
                self.restart_empty(side, index)
            }
            25 if self.random.chance(400) && standby.role == Role::Standby => self.promote(),
            26 if active.must_fence => {
                self.proposals.extend(standby.fence(active.generation, self.now).map(|pair| (other, pair)));
            }
            27..30 if self.needs_follow() => self.follow(true),
            _ => {}
        }
    }

    fn replace_primary(&mut self, side: usize, index: usize) -> &mut Shard {
        let shard = self.clusters[side].replace_primary(index);
        self.followers.remove(&(side, index));
        for follower in self.followers.values_mut() {
            follower.links.entry(shard_key(shard.id)).and_modify(|link| link.is_closed = true);
        }
        shard
    }

    fn allow_loss(&mut self, side: usize, index: usize) {
        self.has_lost_data = true;
        let shard = &self.clusters[side].shards[index];
        slots().filter(|slot| shard.owns(*slot)).for_each(|slot| self.checker.allow_loss(slot, 0..self.now));
    }

    fn restart_empty(&mut self, side: usize, index: usize) {
        let mistake = self.options.mistake;
        let shard = self.replace_primary(side, index);
        if mistake == Some(Mistake::KeepsCheckpoints) {
            shard.begin_epoch(shard.end());
            (shard.live.keys, shard.start) = (Default::default(), shard.end());
        } else {
            *shard = Shard::new(shard.id, Rc::clone(&shard.view), mistake);
        }
        // The last step of a switchover may already be on its way.
        if side == self.active || self.pairs()[0].role == Role::Standby {
            self.allow_loss(side, index);
        }
    }

    fn commit(&mut self, side: usize, pair: Pair) {
        if self.clusters[side].propose(Property::Pair(pair).into()) {
            self.trace.record(self.now, || format!("cluster {side} commits {pair}"));
            if side != self.active && pair.role == Role::Active && pair.generation >= self.checker.forced {
                self.active = side;
                self.report.switchovers += usize::from(!pair.must_fence);
            }
        }
    }

    fn follow(&mut self, replace: bool) {
        let ([active, standby], other) = (self.pairs(), 1 - self.active);
        if let Some(attached) = active.attach(&standby, other as u64, self.now, self.now) {
            self.report.replacements += usize::from(self.has_lost_slots());
            self.commit(self.active, attached);
            self.commit(other, standby.follow(&attached, self.active as u64, replace, self.now));
        }
    }

    /// Plans a step from the views of two arbitrary nodes.
    fn switch_over(&mut self) {
        let Some(goal) = self.goal else { return };
        let [old, new] =
            [1 - goal, goal].map(|side| self.clusters[side].shards[self.random.below(2)].view.pair);
        let is_caught_up = slots().all(|slot| {
            let held = self.clusters[goal].owner(slot).committed.table.get(slot);
            let has_demotion = (held.generation, held.demotion) == (new.generation, old.demotion);
            held.is_complete(&new) && (has_demotion || self.options.mistake == Some(Mistake::IgnoresDemotion))
        });
        let step = Pair::switchover(&old, &new, is_caught_up, self.now);
        if let Some(Step::Old(pair)) = step {
            self.proposals.push((1 - goal, pair));
        } else if let Some(Step::New(pair)) = step {
            self.proposals.push((goal, pair));
        } else if step != Some(Step::Wait) {
            self.goal = None;
        }
    }

    /// Promotes by force. Only the loss that the checkpoints show is allowed.
    fn promote(&mut self) {
        let (standby, other) = (self.pairs()[1], 1 - self.active);
        let Some(promoted) = standby.promote(self.now).filter(|_| standby.generation >= self.checker.forced)
        else {
            return;
        };
        for slot in slots() {
            // A failover may keep any part of the uncommitted log.
            let owner = self.clusters[other].owner(slot);
            let pending =
                owner.log[owner.committed.end as usize..].iter().flat_map(|entry| entry.note.iter());
            let pending = pending.filter(|(noted, _)| *noted == slot).map(|(_, held)| *held);
            for held in pending.chain([owner.committed.table.get(slot)]) {
                let since = if held.is_complete(&standby) { held.time } else { 0 };
                self.checker.allow_loss(slot, since..self.now);
            }
        }
        self.checker.forced = promoted.generation;
        self.report.promotions += 1;
        self.commit(other, promoted);
    }

    fn has_lost_slots(&self) -> bool {
        let standby = self.pairs()[1];
        self.followers
            .values()
            .any(|follower| follower.pair == standby && follower.receiver.lost().next().is_some())
    }

    fn needs_follow(&self) -> bool {
        self.pairs()[0].must_fence || self.has_lost_slots()
    }

    /// Does what an operator would: finishes or aborts a switchover, fails back, or accepts a loss.
    fn repair(&mut self) {
        let [active, _] = self.pairs();
        self.goal = (active.role != Role::Active).then_some(1 - self.active);
        if let Some(aborted) = active.abort(self.now).filter(|_| self.now > active.since + DEMOTION_MS) {
            self.commit(self.active, aborted);
        } else if self.needs_follow() {
            self.follow(true);
        }
    }
}

/// Drops a slot that has moved away, or that was incomplete at a promotion.
fn clean_up(shard: &mut Shard, slot: Slot, mistake: Option<Mistake>) {
    let is_leftover = !shard.owns(slot) && shard.view.moving.is_none_or(|(_, moving)| moving != slot);
    let is_incomplete = shard.serves(slot) && shard.checkpoint(slot).state() == State::Incomplete;
    if is_leftover && mistake == Some(Mistake::NoRemovalNote) {
        shard.append(Note::default(), shard.flushes(&[slot]));
    } else if is_leftover || (is_incomplete && shard.view.pair.role.is_writable()) {
        shard.append(shard.live.table.removal(&[slot]), shard.flushes(&[slot]));
    }
}
