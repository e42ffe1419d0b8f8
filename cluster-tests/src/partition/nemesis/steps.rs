//! Kills one side of a migration at each step of either side, and checks that the migration still completes.

use nuthatch_node::failpoints::Place;
use nuthatch_proto::resp::Frame;

use super::Nemesis;
use super::moves::{LIMIT, STOP_UNNOTICED};
use crate::conformance::Trouble;
use crate::partition::health::{self, Holders, Patience};
use crate::partition::history::Means;
use crate::partition::keys::slots_of;
use crate::partition::scenario::Mishap;
use crate::partition::target::Target;

/// After this many faults, each one waits until the source has dropped its copy, which takes 10 seconds.
/// Before that the slots move back at once, so that short runs reach more steps.
const QUICK_FAULTS: usize = 7;

fn is_at_source(place: Place) -> bool {
    place.name().starts_with("source")
}

impl Nemesis<'_> {
    /// Returns `None` if the migration ended without reaching the step.
    pub(super) fn kill_at_step(
        &mut self,
        kills_source: bool,
        shard: usize,
        holders: &[Holders],
    ) -> Result<Option<String>, Trouble> {
        let mut places = Place::ALL.to_vec();
        places.sort_by_key(|&place| is_at_source(place) != kills_source);
        places.push(Place::SourceOverdue);
        let place = places[self.strikes % places.len()];

        let cluster = self.cluster;
        let [source, target, third] = [0, 1, 2].map(|next| holders[(shard + next) % holders.len()].primary);
        let (victim, survivor) = if kills_source { (source, target) } else { (target, source) };
        let (armed, other) = if is_at_source(place) { (source, target) } else { (target, source) };
        // The survivor stops at its step until the victim is dead.
        cluster
            .order(armed, &format!("{} {}", place.name(), if armed == victim { "kill" } else { "stop 0" }))?;
        let is_overdue = place == Place::SourceOverdue;
        if is_overdue {
            // The source times out only if the target does not commit.
            cluster.order(target, &format!("{} stop 0", Place::TargetGranted.name()))?;
            self.begin(Means::Stop, &[target]);
        }
        let (begun, witness) = (self.journal.now(), if is_overdue { third } else { other });
        self.start_move(STOP_UNNOTICED / 2, witness, shard, target)?;
        let reached = self.await_order(armed, witness, begun)?;
        if let Some(then) = reached {
            self.begin_at(if armed == victim { Means::Kill } else { Means::Stop }, &[armed], then);
            Patience::new(LIMIT).wait("the node stops", || cluster.is_paused(armed))?;
            self.down(victim);
        }
        for node in [survivor, victim] {
            cluster.take_order_back(node);
            cluster.resume(node);
            self.end(Means::Stop, &[node]);
        }
        if reached.is_none() {
            return Ok(None);
        }
        let killed = self.kill(&[victim], cluster.home(victim))?;
        Ok(Some(format!("slots move from node {source} to {target}: {killed} at {}", place.name())))
    }

    /// After a side was killed or stopped, waits until every node reports that the slots of `shard` have moved.
    pub(crate) fn await_arrival(&self, mishap: Mishap, shard: usize) -> Result<(), Trouble> {
        let (cluster, layout) = (self.cluster, &self.cluster.layout);
        let completes = matches!(mishap, Mishap::KillSource | Mishap::KillTarget | Mishap::StopSource);
        if !completes || layout.target != Target::Nuthatch || self.own.is_some() {
            return Ok(());
        }
        let everywhere = |what, holds: &dyn Fn(usize) -> bool| {
            Patience::new(LIMIT).wait(what, || (0..cluster.len()).all(holds))
        };
        let latest = |node| health::moves(cluster, node).ok()?.into_iter().next();
        everywhere("the migration succeeds", &|node| {
            let owner = health::owner(cluster, node, slots_of(shard, layout.shards).1);
            owner.is_some_and(|owner| cluster.home(owner) == (shard + 1) % layout.shards)
                && latest(node).is_some_and(|latest| latest.state == "success")
        })?;
        if self.strikes <= QUICK_FAULTS {
            return Ok(());
        }
        everywhere("the source drops its copy", &|node| {
            latest(node).is_some_and(|latest| latest.reason.is_empty())
                && cluster.ask(node, "DEBUG HIDDEN-KEYS").is_ok_and(|keys| keys == Frame::Integer(0))
        })
    }
}
