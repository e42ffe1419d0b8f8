//! A cluster that grows and shrinks again, while any of its nodes is killed.
//!
//! As many shards come as there are, with as many replicas, and take their part of the slots; then they are drained, and go. Slots move by
//! themselves, all that the ring asks for. In the end there are as many shards as before, but each has other slots.

use std::time::{Duration, Instant};

use super::Nemesis;
use crate::conformance::Trouble;
use crate::partition::health::{self, Patience};
use crate::partition::history::Means;
use crate::partition::interruption;

/// How long slots may take to be where they should be.
const LIMIT: Duration = Duration::from_secs(300);

/// How long copies may take to be in sync after a kill.
const COPY_LIMIT: Duration = Duration::from_secs(60);

/// How long after one kill the next one comes, in even and in odd rounds,
const KILLS_APART: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(3)];

/// and the first one after slots have begun to move, in milliseconds.
const FIRST_KILL: std::ops::Range<u64> = 0..1500;

/// How often it is looked whether slots are where they should be: to tell of them takes a node as long as many writes.
const PAUSE: Duration = Duration::from_millis(500);

/// Slots that moved, and how long that took.
#[derive(Debug, Clone, Copy)]
struct Course {
    slots: usize,
    time: Duration,
    kills: usize,
}

impl Nemesis<'_> {
    /// One step out and one in. What was done.
    pub(super) fn grow(&mut self) -> Result<String, Trouble> {
        let shards = self.cluster.shards();
        // Nothing is to move before all have come.
        self.cluster.command(0, "CONFIG SET cluster-auto-rebalance no")?;
        let primaries = (0..shards).map(|_| self.add_shard()).collect::<Result<Vec<_>, _>>()?;
        self.cluster.command(0, "CONFIG SET cluster-auto-rebalance yes")?;
        let out = self.kill_until("all shards have their part of the slots", |nemesis| {
            // 2,500 slots each for six shards.
            (0..2 * shards)
                .all(|shard| nemesis.share(shard).is_some_and(|slots| slots > 15_000 / (2 * shards)))
                && nemesis.is_in_order()
        })?;
        // Every other round empties the shards by weight before it drains them.
        let by_weight = self.strikes % 2 == 1;
        for &node in primaries.iter().filter(|_| by_weight) {
            let id = health::text(self.cluster.ask(node, "CLUSTER MYID"));
            self.cluster.command(0, &format!("CLUSTER NODE WEIGHT {id} 0"))?;
        }
        let back = self.kill_until("the shards that came have no slots left", |nemesis| {
            if by_weight && (shards..2 * shards).any(|shard| nemesis.share(shard) != Some(0)) {
                return false;
            }
            // Each has to be told.
            primaries.iter().filter(|&&node| nemesis.is_drained(node)).count() == shards
        })?;
        while self.cluster.shards() > shards {
            self.cluster.remove()?;
        }
        let told = |Course { slots, time, kills }| {
            format!("{slots} slots moved in {:.1} s with {kills} kills", time.as_secs_f64())
        };
        Ok(format!("{shards} shards more: {}; and away: {}", told(out), told(back)))
    }

    /// A primary and its replicas; the primary.
    fn add_shard(&mut self) -> Result<usize, Trouble> {
        let primary = self.cluster.add(None)?;
        (0..self.cluster.layout.replicas).try_for_each(|_| self.cluster.add(Some(primary)).map(|_| ()))?;
        Ok(primary)
    }

    /// Whether nothing moves, and nothing is to.
    fn is_in_order(&self) -> bool {
        let planned = self.cluster.ask(0, "CLUSTER REBALANCE DRYRUN");
        let is_still = |node| !health::is_moving(self.cluster, node);
        planned.is_ok_and(|planned| planned.as_elements().is_some_and(<[_]>::is_empty))
            && (0..self.cluster.len()).all(is_still)
    }

    /// Has a node's shard give its slots away; whether all are gone.
    fn is_drained(&self, node: usize) -> bool {
        let name = health::text(self.cluster.ask(node, "CLUSTER MYID"));
        let answer = self.cluster.ask(0, &format!("CLUSTER NODE DRAIN {name} SHARD"));
        health::text(answer) == "OK"
    }

    /// Kills one node after the other until slots are where they should be.
    fn kill_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<Course, Trouble> {
        let (begun, patience, before) = (Instant::now(), Patience::new(LIMIT), self.homes()?);
        let mut next = Patience::new(Duration::from_millis(self.random.within(FIRST_KILL)));
        let mut kills = 0;
        while !is_done(self) {
            if patience.is_over() {
                return Err(Trouble(format!("waited {LIMIT:?} in vain: {what}")));
            }
            if next.is_over() {
                next = Patience::new(KILLS_APART[self.strikes % 2]);
                self.kill_any()?;
                kills += 1;
            }
            interruption::sleep(PAUSE);
        }
        let after = self.homes()?;
        let slots = before.iter().zip(&after).filter(|(before, after)| before != after).count();
        let time = begun.elapsed();
        self.journal.measure("slots moved in a second", (slots as f64 / time.as_secs_f64()) as u64);
        Ok(Course { slots, time, kills })
    }

    /// Kills a node, starts it again, and waits until all copies are in sync: the next one may be the other of its shard.
    fn kill_any(&mut self) -> Result<(), Trouble> {
        let node = self.stop_spare()?;
        self.down(node);
        self.end(Means::Stop, &[node]);
        self.wait(0..1000);
        self.up(node)?;
        let patience = Patience::new(COPY_LIMIT);
        while let Err(missing) = health::is_staffed(self.cluster) {
            if patience.is_over() {
                return Err(Trouble(format!("{COPY_LIMIT:?} after node {node} was killed: {missing}")));
            }
            interruption::sleep(PAUSE);
        }
        Ok(())
    }

    /// Stops a node that is not its shard's last copy. On a busy machine the others may have been left out since the last kill, or are in
    /// the moment in which somebody looks: so it is looked when the node stands still, for then it leaves nobody out.
    fn stop_spare(&mut self) -> Result<usize, Trouble> {
        let patience = Patience::new(COPY_LIMIT);
        while !patience.is_over() {
            let node = self.random.below(self.cluster.len());
            self.begin(Means::Stop, &[node]);
            self.cluster.pause(node);
            let members = self.cluster.members(self.cluster.home(node));
            if members.into_iter().any(|other| other != node && health::is_in_sync(self.cluster, other)) {
                return Ok(node);
            }
            self.cluster.resume(node);
            self.end(Means::Stop, &[node]);
            interruption::sleep(PAUSE);
        }
        Err(Trouble(format!("waited {COPY_LIMIT:?} in vain for a node that is not a last copy")))
    }

    /// How many slots a shard has.
    fn share(&self, shard: usize) -> Option<usize> {
        Some(self.homes().ok()?.into_iter().filter(|&home| home == shard).count())
    }

    /// Which shard has each slot.
    fn homes(&self) -> Result<Vec<usize>, Trouble> {
        let owners = health::owners(self.cluster, 0).map_err(Trouble)?;
        Ok(owners.into_iter().map(|owner| self.cluster.home(owner)).collect())
    }
}
