//! Who breaks the cluster, and mends it.
//!
//! Each strike begins with a whole cluster, and chooses its victim by the seed among those who have the role at that moment.
//! It returns when the cause is removed; whether the cluster has become whole is for others to see. Two nemeses may strike at a time, each
//! another shard. All that they do is noted as they do it ([`blows`]). Links are changed in [`shapes`] and [`groups`], slots moved in [`moves`], [`bulk`], [`watched`] and [`growth`], those of Redis in [`reshard`] and [`churn`], while an [`operator`] is at work; disks are harmed in [`disks`], memory is filled in
//! [`pressure`], votes in the metadata group change hands in [`voters`].

use std::time::Duration;

use super::cluster::Cluster;
use super::health::{self, Holders, Patience};
use super::history::{Blow, Fault, Means, Measure};
use super::interruption;
use super::journal::Journal;
use super::links::Grip;
use super::run::Own;
use super::scenario::{Act, Mishap, Shape};
use super::target::Target;
use crate::conformance::Trouble;
use crate::sim::random::Random;

mod blackout;
mod blows;
mod bulk;
mod churn;
mod disks;
mod groups;
mod growth;
mod in_flight;
mod leader;
mod moves;
mod operator;
mod pressure;
mod reshard;
mod shapes;
mod steps;
mod voters;
mod watched;

/// How long a killed node stays away if nobody takes over.
const TAKEOVER_LIMIT: Duration = Duration::from_secs(20);

/// How long after a node the next one is killed.
const KILLS_APART: Duration = Duration::from_millis(200);

/// By how many seconds a clock jumps.
const JUMP: i64 = 3600;

/// How long the metadata group may take until somebody knows who leads it.
const LEADER_LIMIT: Duration = Duration::from_secs(20);

/// See the module.
#[derive(Debug)]
pub struct Nemesis<'run> {
    /// What is broken.
    pub cluster: &'run Cluster,
    /// What connects its nodes: all changes of it end with the strike.
    pub links: Grip,
    /// What is done in place of what it is told to do.
    pub own: Option<Own>,
    journal: &'run Journal,
    random: Random,
    strikes: usize,
    circles: groups::Circles,
    /// Who led the metadata group before the strike, if anybody knew.
    leader: Option<usize>,
    /// What only some strikes have to tell of themselves.
    noted: Fault,
    blows: blows::Blows,
}

/// Who is hit.
#[derive(Debug, Clone, Copy)]
struct Victims {
    shard: usize,
    primary: usize,
    replica: usize,
}

/// What a strike did, if it came to anything, and how it ended.
pub type Struck = (Option<Fault>, Result<(), Trouble>);

impl<'run> Nemesis<'run> {
    /// One with a seed.
    pub fn new(cluster: &'run Cluster, journal: &'run Journal, seed: u64) -> Self {
        let (links, random) = (cluster.links.grip(), Random::new(seed));
        let (noted, blows, circles) = Default::default();
        let (own, leader) = (None, None);
        Self { cluster, links, own, journal, random, strikes: 0, circles, leader, noted, blows }
    }

    /// A time within the range, in milliseconds, by the seed.
    pub fn wait(&mut self, millis: std::ops::Range<u64>) {
        interruption::sleep(Duration::from_millis(self.random.within(millis)));
    }

    /// Breaks something and mends it, in that shard if it is about one. `holders` is who holds each shard now.
    pub fn strike(&mut self, act: Act, hold: Duration, holders: &[Holders], shard: usize) -> Struck {
        let begun = self.journal.now();
        let moving = (shard, (shard + 1) % holders.len());
        self.blows.moving = matches!(act, Act::Move(_)).then_some(moving);
        let done = match self.own {
            Some(own) => own(self, &holders[shard]),
            None => self.carry_out(act, hold, holders, shard),
        };
        self.strikes += 1;
        // Whatever went wrong may have left them.
        self.links.mend();
        let (to, noted) = (self.journal.now(), std::mem::take(&mut self.noted));
        let blows = self.blows.take(to);
        if blows.is_empty() && done.is_err() {
            return (None, done.map(|_| ()));
        }
        if !act.stops_all() {
            self.measure_succession(act, &blows);
        }
        let is_move = matches!(act, Act::Move(_));
        // The source of slots comes first.
        let shards =
            if is_move && !act.stops_all() { vec![moving.0, moving.1] } else { blows::shards_of(&blows) };
        let from = blows.first().map_or(begun, |blow| blow.from);
        let what = match &done {
            Ok(what) => what.clone(),
            Err(trouble) => format!("begun and not ended: {trouble}"),
        };
        (Some(Fault { what, shards, from, to, blows, ..noted }), done.map(|_| ()))
    }

    /// What was done.
    fn carry_out(
        &mut self,
        act: Act,
        hold: Duration,
        holders: &[Holders],
        shard: usize,
    ) -> Result<String, Trouble> {
        let Holders { primary, replicas } = &holders[shard];
        let victims =
            Victims { shard, primary: *primary, replica: self.random.pick(replicas).unwrap_or(*primary) };
        let Victims { primary, replica, .. } = victims;
        match act {
            Act::Kill => match self.entry_node(victims) {
                Some(entry) => self.kill_in_flight(victims, entry),
                None => self.kill(&[primary], shard),
            },
            Act::KillTwo => self.kill_two(victims, replicas.len() == 2, hold),
            Act::LoseAll => self.lose(shard, &holders[shard], hold),
            Act::Blackout(kind) => self.black_out(kind),
            Act::KillLeader => self.kill_leader(holders),
            Act::Rolling => {
                let node = self.strikes % self.cluster.len();
                self.kill(&[node], self.cluster.home(node))
            }
            Act::Retire => self.retire(self.strikes % self.cluster.len()),
            Act::Switch => self.switch(primary, replica),
            Act::Restart => {
                self.down(primary);
                self.wait(0..50);
                self.up(primary)?;
                Ok(format!("kill -9 of node {primary} and start at once"))
            }
            Act::Regroup => self.regroup(shard, holders, hold),
            Act::Stop | Act::StopDrifting(_) => {
                let hold = hold.mul_f64(self.random.within(700..1300) as f64 / 1000.0);
                Ok(self.stop(&[primary], hold))
            }
            Act::StopReplica => Ok(self.stop(&[replica], hold)),
            Act::StopLeader => {
                let (leader, home) = self.leader_and_other(holders)?;
                Ok(self.stop(&[leader, holders[home].replicas.first().copied().unwrap_or(leader)], hold))
            }
            Act::Starve => self.starve(victims, hold),
            Act::Cut(shape) => self.cut(shape, victims, holders, hold),
            // That slots move is no fault yet. Others than this server have one of these mishaps only.
            Act::Move(mishap) => match self.cluster.layout.target {
                Target::Nuthatch => self.disturb_move(mishap, shard, holders, hold),
                Target::Redis | Target::Valkey => self.stop_reshard(shard, holders, hold),
            },
            Act::Grow => match self.cluster.layout.target {
                Target::Nuthatch => self.grow(),
                Target::Redis | Target::Valkey => self.churn(),
            },
            Act::Disk(harm) => self.harm(harm, victims, holders, hold),
            Act::Clock => self.jump(victims, hold),
        }
    }

    /// The shard that the next strike is to hit, by the seed: not the one that somebody else strikes meanwhile. Nodes are asked now, not when
    /// some of them may not answer.
    pub fn aim(&mut self, act: Act, holders: &[Holders], spared: Option<usize>) -> usize {
        self.leader = self.cluster.leader();
        let all = 0..reshard::victims(self.cluster.layout.target, act, holders.len());
        let shards: Vec<usize> = all.filter(|&shard| Some(shard) != spared).collect();
        let shard = self.random.pick(&shards).unwrap_or(0);
        if act == Act::Move(Mishap::Watch) {
            // Each shard in turn: something else is looked at in the first one.
            return self.strikes % holders.len();
        }
        let is_apart = act == Act::Move(Mishap::Cut);
        if is_apart { self.far_from_leader(shard, holders) } else { shard }
    }

    /// Notes how long it took the metadata group to have another leader, if it lost the one it had.
    fn measure_succession(&self, act: Act, blows: &[Blow]) {
        let takes_away = |blow: &&Blow| match blow.means {
            Means::Kill | Means::End | Means::Stop => true,
            Means::Cut => act == Act::Cut(Shape::Minority),
            Means::Term
            | Means::Impair
            | Means::Disk
            | Means::Clock
            | Means::Memory
            | Means::Load
            | Means::Order => false,
        };
        let hits_leader = |blow: &&Blow| self.leader.is_some_and(|leader| blow.nodes.contains(&leader));
        let lost = blows.iter().filter(takes_away).find(hits_leader);
        if let Some(moved) = lost.and_then(|blow| Some(self.journal.new_term_since(blow.from)? - blow.from)) {
            self.journal.measure(Measure::LEAD_MOVED, moved / 1000);
        }
    }

    /// Who leads the metadata group.
    fn leader(&self) -> Result<usize, Trouble> {
        let mut leader = None;
        let known = Patience::new(LEADER_LIMIT).wait("somebody knows who leads the metadata group", || {
            leader = self.cluster.leader();
            leader.is_some()
        });
        leader.ok_or_else(|| known.err().unwrap_or_else(|| Trouble("nobody leads".to_owned())))
    }

    /// Who leads the metadata group, and a shard that has no copy there: two of one shard are more than it bears.
    fn leader_and_other(&self, holders: &[Holders]) -> Result<(usize, usize), Trouble> {
        let leader = self.leader()?;
        Ok((leader, (self.cluster.home(leader) + 1) % holders.len()))
    }

    /// A shard from which on two primaries follow of which none leads the metadata group: else a cut between them is one from the
    /// group too.
    fn far_from_leader(&self, shard: usize, holders: &[Holders]) -> usize {
        let is_far = |shard: &usize| {
            [*shard, shard + 1]
                .iter()
                .all(|shard| Some(holders[shard % holders.len()].primary) != self.leader)
        };
        let mut all = (shard..shard + holders.len()).map(|shard| shard % holders.len());
        all.find(is_far).unwrap_or(shard)
    }

    /// One of these, by the seed.
    pub fn choose<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        self.random.pick(from)
    }

    /// Kills nodes, and starts them again when the shard takes writes.
    fn kill(&mut self, nodes: &[usize], shard: usize) -> Result<String, Trouble> {
        nodes.iter().for_each(|&node| self.down(node));
        self.await_writes(shard);
        self.wait(0..500);
        nodes.iter().try_for_each(|&node| self.up(node))?;
        Ok(format!("kill -9 of node {}", list(nodes)))
    }

    /// Kills all who hold a shard, and starts them again. While nobody has given up what they held, nobody may serve: an operator
    /// does, and when that was is told.
    fn lose(&mut self, shard: usize, of: &Holders, hold: Duration) -> Result<String, Trouble> {
        let all: Vec<usize> = [of.primary].into_iter().chain(of.replicas.iter().copied()).collect();
        all.iter().for_each(|&node| self.down(node));
        let then = self.journal.now();
        all.iter().try_for_each(|&node| self.up(node))?;
        interruption::sleep(hold);
        if self.journal.has_written_since(shard, then) {
            return Err(Trouble(format!("shard {shard} took a write although no copy of it was left")));
        }
        self.noted.given_up = Some(self.journal.now());
        Patience::new(TAKEOVER_LIMIT).wait("an operator gives up what a shard held", || {
            let name = health::text(self.cluster.ask(of.primary, "CLUSTER MYID"));
            self.cluster.command(of.primary, &format!("CLUSTER FORCE-EMPTY {name}")).is_ok()
        })?;
        Ok(format!("kill -9 of node {}, which is all of a shard", list(&all)))
    }

    /// Kills a primary and a replica. If one copy `is_left`, it takes no writes alone.
    fn kill_two(&mut self, victims: Victims, is_left: bool, hold: Duration) -> Result<String, Trouble> {
        let nodes = [victims.primary, victims.replica];
        for node in nodes {
            self.down(node);
            interruption::sleep(KILLS_APART);
        }
        let from = self.journal.now();
        interruption::sleep(hold);
        self.noted.alone = is_left.then_some((from, self.journal.now()));
        nodes.into_iter().try_for_each(|node| self.up(node))?;
        Ok(format!("kill -9 of node {}", list(&nodes)))
    }

    /// Waits until a write of that shard is acknowledged that is asked for from now on.
    fn await_writes(&self, shard: usize) {
        let then = self.journal.now();
        // If that never happens, it shows as an outage.
        let _ = Patience::new(TAKEOVER_LIMIT)
            .wait("the shard takes writes", || self.journal.has_written_since(shard, then));
    }

    fn retire(&mut self, node: usize) -> Result<String, Trouble> {
        self.begin(Means::Term, &[node]);
        self.cluster.terminate(node, TAKEOVER_LIMIT)?;
        self.cluster.run(node)?;
        self.end(Means::Term, &[node]);
        self.noted.retired = Some(node);
        Ok(format!("SIGTERM of node {node} and a new start"))
    }

    /// Stops the processes of nodes for so long.
    pub fn stop(&mut self, nodes: &[usize], hold: Duration) -> String {
        for &node in nodes {
            self.begin(Means::Stop, &[node]);
            self.cluster.pause(node);
        }
        interruption::sleep(hold);
        for &node in nodes {
            self.cluster.resume(node);
            self.end(Means::Stop, &[node]);
        }
        format!("SIGSTOP of node {}", list(nodes))
    }

    /// Every other time it is the replica's clock that jumps, and then its primary is killed. A server that runs follows its wall clock
    /// slowly, so the replica starts anew with the wrong one.
    fn jump(&mut self, victims: Victims, hold: Duration) -> Result<String, Trouble> {
        let Victims { shard, primary, replica } = victims;
        let (node, fails_over) =
            if self.strikes.is_multiple_of(2) { (primary, false) } else { (replica, true) };
        let seconds = if self.random.chance(500) { JUMP } else { -JUMP };
        self.begin(Means::Clock, &[node]);
        self.cluster.set_clock(node, seconds)?;
        if fails_over {
            self.down(node);
            self.up(node)?;
            Patience::new(TAKEOVER_LIMIT)
                .wait_for("the replica is in sync", || health::is_staffed(self.cluster))?;
            self.kill(&[primary], shard)?;
        } else {
            interruption::sleep(hold);
        }
        self.cluster.set_clock(node, 0)?;
        self.end(Means::Clock, &[node]);
        let then = if fails_over { ", which starts with that time and takes over" } else { "" };
        Ok(format!("the wall clock of node {node} jumps by {seconds} s{then}"))
    }

    /// Who owns a slot, as the first node tells that answers.
    fn owner(&self, slot: usize) -> Option<usize> {
        (0..self.cluster.len()).find_map(|node| health::owner(self.cluster, node, slot))
    }
}

fn list(nodes: &[usize]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
}
