//! Slots that move while something happens to one of the sides.
//!
//! The last slots of a shard go to the next one. Where a step of the migration matters, the server itself carries the fault out
//! when it comes by (`nuthatch_node::failpoints`); each strike takes the next step. What moved goes back before the next strike: so a key is always looked for
//! with the shard that had it at first.

use std::time::{Duration, Instant};

use nuthatch_cluster::topology::AbortReason;
use nuthatch_node::failpoints::Place;
use nuthatch_proto::resp::Frame;

use super::{Nemesis, TAKEOVER_LIMIT};
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Move, Patience};
use crate::partition::history::{Means, Measure, Micros};
use crate::partition::interruption;
use crate::partition::keys::{MOVING, slots_of};
use crate::partition::scenario::Mishap;

/// How long a migration may take to come by a place, or to end.
pub(super) const LIMIT: Duration = Duration::from_secs(30);

/// For how long a primary may stand still without anybody acting on it.
pub(super) const STOP_UNNOTICED: Duration = Duration::from_millis(200);

/// How many of them may end without coming by: a small one can be over before there was anything to wait for.
const TRIES: usize = 5;

/// How long after the commit the last place may still be ahead: the source keeps its copy for ten seconds.
const AFTERMATH: Duration = Duration::from_secs(20);

/// Where blackouts strike, in turn.
const AROUND_COMMIT: [Place; 6] = [
    Place::TargetCommitted,
    Place::TargetTaking,
    Place::TargetCommitting,
    Place::SourceCommitted,
    Place::SourceGranted,
    Place::TargetFinishing,
];

impl Nemesis<'_> {
    /// Begins to move slots and disturbs it; returns when the cause is removed.
    pub(super) fn disturb_move(
        &mut self,
        mishap: Mishap,
        shard: usize,
        holders: &[Holders],
        hold: Duration,
    ) -> Result<String, Trouble> {
        for attempt in 0..TRIES {
            if let Some(done) = self.try_to_disturb(mishap, shard, holders, hold, attempt)? {
                return Ok(done);
            }
            self.bring_home(holders)?;
        }
        Err(Trouble(format!("slots moved {TRIES} times, and nothing of {mishap:?} came about")))
    }

    /// The same once; nothing if the migration was over before it came by the place, or before anybody could meddle with it.
    fn try_to_disturb(
        &mut self,
        mishap: Mishap,
        shard: usize,
        holders: &[Holders],
        hold: Duration,
        attempt: usize,
    ) -> Result<Option<String>, Trouble> {
        let next = (shard + 1) % holders.len();
        let (source, target) = (holders[shard].primary, holders[next].primary);
        let of_source: Vec<_> =
            Place::ALL.into_iter().filter(|place| place.name().starts_with("source")).collect();
        let (order, victim) = match mishap {
            Mishap::KillSource | Mishap::KillTarget => {
                return self.kill_at_step(mishap == Mishap::KillSource, shard, holders);
            }
            Mishap::KillWinner => (Some((Place::TargetCommitted, "kill")), target),
            Mishap::StopSource => {
                (Some((Place::SourceGranted, ["stop 500", "stop 0", "stop 3000"][self.strikes % 3])), source)
            }
            // Until the links are cut. Every other time all is granted by then, and nothing but the commit is missing.
            Mishap::Quorum if self.strikes.is_multiple_of(2) => {
                (Some((Place::TargetGranted, "stop 0")), target)
            }
            Mishap::Quorum => (Some((Place::SourceShut, "stop 0")), source),
            Mishap::Cut => (Some((of_source[self.strikes % of_source.len()], "stop 0")), source),
            Mishap::Blackout => {
                let place = AROUND_COMMIT[self.strikes % AROUND_COMMIT.len()];
                (Some((place, "stop 0")), if place.name().starts_with("source") { source } else { target })
            }
            Mishap::Bulk => return self.move_bulk(shard, holders).map(Some),
            Mishap::Watch => return self.watch_move(shard, holders).map(Some),
            Mishap::Meddle => (None, source),
            Mishap::Full => {
                // Before the first key arrives.
                self.begin(Means::Memory, &[target]);
                self.cluster.command(target, "CONFIG SET maxmemory 1")?;
                (None, target)
            }
        };
        if let Some((place, act)) = order {
            self.cluster.order(victim, &format!("{} {act}", place.name()))?;
        }
        let begun = self.journal.now();
        // Any primary takes the order. The victim may stand still before it has answered, and then be replaced while it is waited for.
        let spared = if victim == source && order.is_some() { target } else { source };
        let limit = if order.is_some() { STOP_UNNOTICED / 2 } else { LIMIT };
        self.start_move(limit, spared, shard, target)?;
        let Some((place, act)) = order else {
            // Sooner if it was too late before.
            self.wait(0..60 >> attempt);
            let how = if mishap == Mishap::Full {
                self.end_shortage(source, target, hold)?
            } else {
                self.meddle(shard, holders)?
            };
            return Ok(how.map(|how| format!("slots move from node {source} to {target}: {how}")));
        };
        let Some(then) = self.await_order(victim, spared, begun)? else { return Ok(None) };
        if act.starts_with("stop") {
            // It has taken the order, and carries it out in a moment: what has it go on must not come before.
            Patience::new(LIMIT).wait("it stops", || self.cluster.is_paused(victim))?;
        }
        let more = self.follow_up(mishap, [source, target], victim, then, hold)?;
        let what = more.map_or_else(|| format!("{act} of node {victim}"), str::to_owned);
        Ok(Some(format!("slots move from node {source} to {target}: {what} at {}", place.name())))
    }

    /// Asks `spared` to start the migration.
    pub(super) fn start_move(
        &self,
        limit: Duration,
        spared: usize,
        shard: usize,
        target: usize,
    ) -> Result<(), Trouble> {
        let answer = self.cluster.ask_within(limit, spared, &self.words_to_send(shard, target));
        // There may be none in time where the victim leads the metadata group.
        if let Some(error) = answer.as_ref().ok().and_then(Frame::as_error) {
            return Err(Trouble(format!("slots do not begin to move: {error}")));
        }
        Ok(())
    }

    /// Does the rest when the victim has ended or stopped itself, as it did then, and mends it; what that was, if it was more.
    fn follow_up(
        &mut self,
        mishap: Mishap,
        [source, target]: [usize; 2],
        victim: usize,
        then: Micros,
        hold: Duration,
    ) -> Result<Option<&'static str>, Trouble> {
        let mut what = None;
        match mishap {
            Mishap::StopSource => {
                self.begin_at(Means::Stop, &[victim], then);
                interruption::sleep(hold);
                self.cluster.resume(victim);
                self.end(Means::Stop, &[victim]);
            }
            Mishap::Blackout => {
                self.begin_at(Means::Kill, &[victim], then);
                self.cut_all_power()?;
                what = Some("all nodes lose power");
            }
            Mishap::Quorum | Mishap::Cut => {
                self.begin_at(Means::Stop, &[victim], then);
                let (links, shards) = (&self.links, self.cluster.layout.shards);
                what = if mishap == Mishap::Cut {
                    links.part(source, target);
                    Some("they lose one another")
                } else {
                    links.split(|node| node % shards);
                    Some("there is no majority")
                };
                self.cluster.resume(victim);
                self.end(Means::Stop, &[victim]);
                self.journal.measure(Measure::STOPPED_BEFORE_CUT, (self.journal.now() - then) / 1000);
                self.hold_cut(Means::Cut, &[source, target], hold);
            }
            Mishap::KillSource
            | Mishap::KillTarget
            | Mishap::KillWinner
            | Mishap::Bulk
            | Mishap::Watch
            | Mishap::Meddle
            | Mishap::Full => {
                // It did it itself.
                self.begin_at(Means::Kill, &[victim], then);
                self.kill(&[victim], self.cluster.home(victim))?;
            }
        }
        Ok(what)
    }

    /// Waits until a node carries out its order, which it does when the migration comes by that was asked for at that time; when it
    /// still had the order, unless the migration has ended first.
    pub(super) fn await_order(
        &self,
        victim: usize,
        spared: usize,
        begun: Micros,
    ) -> Result<Option<Micros>, Trouble> {
        // It may have stopped before it could answer who asked.
        let mut then = begun;
        let mut over_since = None;
        let is_reached = || {
            let looked = self.journal.now();
            let waits = self.cluster.has_order(victim);
            then = if waits { looked } else { then };
            if waits && !health::is_moving(self.cluster, spared) {
                over_since.get_or_insert_with(Instant::now);
            }
            !waits || over_since.is_some_and(|since: Instant| since.elapsed() > AFTERMATH)
        };
        Patience::new(LIMIT).wait("the migration comes by, or ends", is_reached)?;
        Ok((!self.cluster.take_order_back(victim)).then_some(then))
    }

    /// Has the target have memory again, when the migration has ended; nothing if that was not because there was none.
    fn end_shortage(
        &mut self,
        source: usize,
        target: usize,
        hold: Duration,
    ) -> Result<Option<String>, Trouble> {
        interruption::sleep(hold);
        let ended = self.await_end(source);
        self.cluster.command(target, "CONFIG SET maxmemory 0")?;
        self.end(Means::Memory, &[target]);
        let is_refused = ended?.reason == AbortReason::TargetFull.to_string();
        Ok(is_refused.then(|| "there is no memory for them".to_owned()))
    }

    /// Waits until no migration is under way, as that node tells it; what became of the latest one.
    pub(super) fn await_end(&self, node: usize) -> Result<Move, Trouble> {
        let mut latest = None;
        Patience::new(LIMIT).wait("the migration ends", || {
            let moves = health::moves(self.cluster, node).unwrap_or_default();
            latest = moves.first().filter(|_| moves.iter().all(Move::is_over)).cloned();
            latest.is_some()
        })?;
        latest.ok_or_else(|| Trouble("there was no migration".to_owned()))
    }

    pub(super) fn send_slots(&self, shard: usize, owner: usize, target: usize) -> Result<(), Trouble> {
        self.cluster.command(owner, &self.words_to_send(shard, target))
    }

    fn words_to_send(&self, shard: usize, target: usize) -> String {
        let last = slots_of(shard, self.cluster.layout.shards).1;
        let name = health::text(self.cluster.ask(target, "CLUSTER MYID"));
        format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} {last} NODE {name}", last + 1 - MOVING)
    }

    /// Waits until what a fault has interrupted has gone on to its end, and has slots go back where they were.
    ///
    /// # Errors
    /// If they do not.
    pub fn bring_home(&self, holders: &[Holders]) -> Result<(), Trouble> {
        let shards = self.cluster.layout.shards;
        let patience = Patience::new(LIMIT + TAKEOVER_LIMIT);
        for (shard, Holders { primary, .. }) in holders.iter().enumerate() {
            let last = slots_of(shard, shards).1;
            patience.wait(&format!("the slots of shard {shard} are at home"), || {
                // In this order, and both by one node: another one may not have heard yet that they have moved.
                if !health::will_move(self.cluster, *primary)
                    && health::owner(self.cluster, *primary, last) == Some(*primary)
                {
                    return true;
                }
                if let Some(owner) = self
                    .owner(last)
                    .filter(|owner| owner != primary && !health::will_move(self.cluster, *owner))
                {
                    // Refused while the last migration is not quite over: then again.
                    let _ = self.send_slots(shard, owner, *primary);
                }
                false
            })?;
        }
        Ok(())
    }
}
