//! The planner: which slots should begin to move now, so that in the end every shard owns what the ring gives it.
//!
//! It compares the map as it will be when all that is under way is done with what the ring asks for ([`goal`]), cuts the
//! difference into units, and says which of them may begin ([`next`]). It has no memory: a leader that has just been elected
//! works out the same from the topology. What has failed stands there too, and is tried again later and later.
//!
//! It only says what should be; `StartMigration` begins it, and that is refused if the topology has changed since.
//!
//! Invariants: nothing moves from or to a shard that nobody serves; a shard takes part in so many migrations only; once
//! nothing is under way and [`goal`] is empty, it stays so until members or weights change.

mod loads;
mod order;
mod retry;

use std::collections::{BTreeMap, BTreeSet};

use nuthatch_proto::ids::{NodeId, ShardId};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};

use crate::ring::{self, Member};
use crate::topology::{Grant, Migration, MigrationId, NodeState, Shard, SlotRange, Topology};
use loads::Loads;
use retry::patience;

pub use order::Order;
pub use retry::resumed;

/// The most slots of a planned unit. A node may merge units that have little data.
pub const UNIT_SLOTS: usize = 64;

/// The cluster's setting for moving slots whenever the ring asks for it: `yes` or `no`. A cluster without it does not.
pub const AUTOMATIC: &str = "cluster-auto-rebalance";

/// What may be moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Whatever the ring asks for.
    All,
    /// The slots of shards that are to have none.
    Drained,
}

impl Scope {
    /// What the cluster has agreed on.
    pub fn agreed(topology: &Topology) -> Self {
        match Order::agreed(topology) {
            Some(Order::Once) => Self::All,
            None if topology.setting(AUTOMATIC) == Some("yes") => Self::All,
            Some(Order::Halt(_)) | None => Self::Drained,
        }
    }
}

/// Slots that should go from one shard to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unit {
    /// Which, ascending and merged.
    pub slots: Vec<SlotRange>,
    /// The shard that owns them.
    pub from: ShardId,
    /// The shard that should.
    pub to: ShardId,
}

impl Unit {
    /// How many slots.
    pub fn len(&self) -> usize {
        self.slots.iter().map(|range| range.len()).sum()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// What to do now.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Step {
    /// What should begin.
    pub begin: Vec<Unit>,
    /// When there may be more to begin although nothing else happens: something failed and is tried again then.
    pub again: Option<u64>,
}

/// All that should move, in one piece for each pair of shards, beside what is under way.
pub fn goal(topology: &Topology, scope: Scope) -> Vec<Unit> {
    let is_drained = |shard: &Shard| shard.weight == 0 && topology.has_slots(shard.id);
    if scope == Scope::Drained && !topology.shards().iter().any(is_drained) {
        return Vec::new();
    }
    let mut coming: Vec<Option<&ShardId>> = vec![None; SLOT_COUNT.into()];
    for migration in topology.migrations().iter().filter(|one| one.is_syncing()) {
        for range in &migration.slots {
            coming[range.first().index()..=range.last().index()].fill(Some(&migration.to));
        }
    }
    let members = members(topology);
    let owner = |slot: Slot| coming[slot.index()].or_else(|| Some(&topology.owner(slot)?.id)).copied();
    let plan = match scope {
        Scope::All => ring::resume(&members, &growing(topology), owner),
        Scope::Drained => {
            let keeps = |shard: &ShardId| members.iter().any(|one| one.shard == *shard && one.weight > 0);
            // What nobody owned before is not to be migrated.
            ring::fill(&members, |slot| owner(slot).filter(keeps))
        }
    };
    let mut pairs: BTreeMap<(ShardId, ShardId), Vec<Slot>> = BTreeMap::new();
    for step in &plan.moves {
        let slots: Vec<Slot> = step.slots.slots().filter(|slot| coming[slot.index()].is_none()).collect();
        for run in slots.chunk_by(|one, next| owner(*one) == owner(*next)) {
            if let Some(from) = owner(run[0]).filter(|from| *from != step.to) {
                pairs.entry((from, step.to)).or_default().extend(run);
            }
        }
    }
    let unit = |((from, to), slots): ((ShardId, ShardId), Vec<Slot>)| Unit {
        slots: SlotRange::collapse(slots),
        from,
        to,
    };
    pairs.into_iter().map(unit).collect()
}

/// What should begin now. `ended` says when a migration ended; times are in milliseconds of any clock.
pub fn next(topology: &Topology, scope: Scope, now: u64, ended: impl Fn(MigrationId) -> u64) -> Step {
    let mut step = Step::default();
    let mut loads = Loads::new(topology);
    let mut waiting = Vec::new();
    for unit in goal(topology, scope) {
        let patience = patience(topology, &unit, &ended).filter(|until| *until > now);
        step.again = step.again.into_iter().chain(patience).min();
        if is_possible(topology, &unit) && patience.is_none() {
            let slots: Vec<Slot> = unit.slots.iter().flat_map(|range| range.slots()).collect();
            waiting.push((unit.from, unit.to, slots));
        }
    }
    // Each entry of the group's log is work for all nodes at the same moment: units begin together, when a source is about to run out.
    if waiting.iter().all(|(from, to, _)| loads.has_queue(*from) || loads.of(*from, *to).is_none()) {
        return step;
    }
    // The pair with the least to do first, so that all shards have something.
    while let Some((_, (from, to, slots))) = waiting
        .iter_mut()
        .filter(|(.., slots)| !slots.is_empty())
        .filter_map(|pair| Some((loads.of(pair.0, pair.1)?, pair)))
        .min_by_key(|(load, _)| *load)
    {
        loads.take(*from, *to);
        let piece = slots.drain(..slots.len().min(UNIT_SLOTS));
        step.begin.push(Unit { slots: SlotRange::collapse(piece), from: *from, to: *to });
    }
    step
}

/// Whether both sides are served.
fn is_possible(topology: &Topology, unit: &Unit) -> bool {
    [unit.from, unit.to].iter().all(|id| topology.shard(*id).is_some_and(|shard| is_served(topology, shard)))
}

/// The shards that take part. One that cannot be served keeps its part, or its slots would be given to others; but if it has none it
/// gets none, or they would wait for it.
pub fn takers(topology: &Topology) -> impl Iterator<Item = &Shard> {
    let is_witness = |node: NodeId| topology.node(node).is_some_and(|node| node.witness);
    let counts = |shard: &&Shard| is_served(topology, shard) || topology.has_slots(shard.id);
    topology.shards().iter().filter(move |shard| !is_witness(shard.primary.node)).filter(counts)
}

fn members(topology: &Topology) -> Vec<Member> {
    takers(topology).map(|shard| Member { shard: shard.id, weight: shard.weight }).collect()
}

/// The shards that slots go to: the ring would have them stop when they have most of their share.
///
/// Taking slots of a drained shard does not count, nor does what a shard took before it gave any. It would be filled to the last slot, at
/// the cost of the others, as often as there is a new plan.
fn growing(topology: &Topology) -> Vec<ShardId> {
    let migrations = topology.migrations();
    let under_way = migrations.iter().filter(|migration| !migration.has_ended());
    let mut growing = BTreeSet::new();
    for &Migration { from, to, .. } in under_way.chain(migrations.last()) {
        growing.remove(&from);
        if topology.shard(from).is_some_and(|source| source.weight > 0) {
            growing.insert(to);
        }
    }
    growing.into_iter().collect()
}

/// Whether a shard has a primary that is there.
pub fn is_served(topology: &Topology, shard: &Shard) -> bool {
    let Some(node) = topology.node(shard.primary.node) else { return false };
    let lives = shard.primary == Grant { node: node.id, incarnation: node.incarnation };
    lives && !shard.is_offline() && node.state == NodeState::Active
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::subsequence;

    use super::*;
    use crate::migration::AT_ONCE;
    use crate::topology::arbitrary::{after, alone, joiner, node_id, shard_id};
    use crate::topology::{AbortReason, MigrationState, Role, TopologyChange};

    /// So many nodes, each a shard; the slots are given out as the ring says.
    pub(super) fn cluster(nodes: u8) -> Topology {
        cluster_of(2..=nodes)
    }

    /// The same of node 1 and those.
    fn cluster_of(numbers: impl Iterator<Item = u8>) -> Topology {
        let joined = numbers.fold(alone(), |topology, number| join(&topology, number));
        after(&joined, &TopologyChange::AssignByRing).expect("there are shards")
    }

    pub(super) fn join(topology: &Topology, number: u8) -> Topology {
        let change = TopologyChange::Join { joiner: joiner(number, Vec::new()), role: Role::Watcher };
        after(topology, &change).expect("joins")
    }

    pub(super) fn weigh(topology: &Topology, number: u8, weight: u32) -> Topology {
        after(topology, &TopologyChange::SetWeight { node: node_id(number), weight }).expect("it is a member")
    }

    pub(super) fn begin(topology: &Topology, unit: &Unit) -> Topology {
        let primary = |id| topology.shard(id).expect("it is there").primary.node;
        let (from, to) = (primary(unit.from), primary(unit.to));
        let change = TopologyChange::StartMigration { slots: unit.slots.clone(), from, to };
        after(topology, &change).expect("the planner knows the rules")
    }

    pub(super) fn end(topology: &Topology, id: MigrationId, fails: bool) -> Topology {
        let migration = topology.migration(id).expect("it is under way");
        let &Migration { from_epoch, to_epoch, .. } = migration;
        let commit = TopologyChange::CommitMigration { id, from_epoch, to_epoch };
        let abort = TopologyChange::AbortMigration { id, reason: AbortReason::LinkLost };
        after(topology, if fails { &abort } else { &commit }).expect("it is syncing")
    }

    fn load(topology: &Topology, shard: ShardId) -> usize {
        topology.ranges_of(shard).iter().map(|range| range.len()).sum()
    }

    fn loads(topology: &Topology) -> Vec<usize> {
        topology.shards().iter().map(|shard| load(topology, shard.id)).collect()
    }

    /// Checks that a unit which is about to begin overloads neither side.
    #[track_caller]
    fn check_room(topology: &Topology, unit: &Unit) {
        let syncing = || topology.migrations().iter().filter(|one| one.is_syncing());
        let has_failed = |from| {
            let mut decided = topology.migrations().iter().filter(|one| !one.is_syncing());
            let last = decided.rfind(|one| (one.from, one.to) == (from, unit.to));
            last.is_some_and(|one| matches!(one.state, MigrationState::Aborted(_)))
        };
        assert!(unit.len() <= UNIT_SLOTS);
        assert!(syncing().filter(|one| one.from == unit.from).count() < loads::PER_SOURCE);
        let givers: Vec<_> = syncing().filter(|one| one.to == unit.to).map(|one| one.from).collect();
        match has_failed(unit.from) {
            true => assert!(givers.iter().filter(|from| **from == unit.from).count() < AT_ONCE, "{givers:?}"),
            false => {
                let others: BTreeSet<_> = givers.into_iter().filter(|from| *from != unit.from).collect();
                assert!(others.iter().filter(|from| !has_failed(**from)).count() < loads::SOURCES_PER_TARGET);
            }
        }
    }

    /// Follows the planner until there is nothing more to do; every so many-th migration fails. How many slots moved.
    fn follow(topology: &mut Topology, scope: Scope, failing: usize) -> usize {
        follow_with(topology, scope, failing, |topology, id| {
            after(topology, &TopologyChange::FinishMigration { id }).expect("it is committed")
        })
    }

    /// The same; `finish` is called with each migration that is committed.
    fn follow_with(
        topology: &mut Topology,
        scope: Scope,
        failing: usize,
        finish: impl Fn(&Topology, MigrationId) -> Topology,
    ) -> usize {
        let (mut now, mut moved, mut ended) = (0, 0, BTreeMap::new());
        for round in 1.. {
            assert!(round < 5_000, "it comes to no end: {:?}", loads(topology));
            let step = next(topology, scope, now, |id| ended.get(&id).copied().unwrap_or(0));
            for unit in &step.begin {
                check_room(topology, unit);
                *topology = begin(topology, unit);
            }
            let syncing = topology.migrations().iter().filter(|one| one.is_syncing());
            let first = syncing.map(|one| (one.id, one.slot_count())).next();
            match (first, step.again) {
                (Some((id, slots)), _) => {
                    // Counted by what ends: rounds in which nothing does could fall between every time.
                    let fails = failing > 0 && (ended.len() + 1).is_multiple_of(failing);
                    *topology = end(topology, id, fails);
                    ended.insert(id, now);
                    moved += if fails { 0 } else { slots };
                    if !fails {
                        *topology = finish(topology, id);
                    }
                }
                (None, Some(again)) => now = again,
                (None, None) => break,
            }
            now += 1;
        }
        assert_eq!(goal(topology, scope), []);
        assert_eq!(topology.broken_invariant(), None);
        moved
    }

    #[track_caller]
    fn check_balance(topology: &Topology) {
        let loads: Vec<_> = loads(topology).into_iter().filter(|load| *load > 0).collect();
        let mean = 16384.0 / loads.len() as f64;
        let most = loads.iter().copied().max().expect("somebody has slots") as f64;
        assert!(most <= mean * 1.05, "{most} slots where the mean is {mean}");
    }

    /// Drains that shard, and checks that no other gives a slot.
    #[track_caller]
    fn check_drain(topology: &mut Topology, number: u8) {
        let own = load(topology, shard_id(number));
        *topology = weigh(topology, number, 0);
        assert_eq!(follow(topology, Scope::All, 0), own, "{:?}", loads(topology));
        check_balance(topology);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4))]

        #[test]
        fn a_shard_that_leaves_or_is_replaced_moves_its_own_slots_only(
            numbers in subsequence(Vec::from_iter(4..=u8::MAX), 4).prop_shuffle(),
        ) {
            let mut topology = cluster(3);
            for number in &numbers[1..] {
                topology = join(&topology, *number);
                follow(&mut topology, Scope::All, 0);
            }
            check_drain(&mut join(&topology, numbers[0]), 1);
            for number in &numbers[1..] {
                check_drain(&mut topology, *number);
            }
        }

        #[test]
        fn one_shard_more_takes_its_share_and_no_more_moves_than_must(nodes in 1..9u8) {
            let mut topology = join(&cluster(nodes), nodes + 1);
            let moved = follow(&mut topology, Scope::All, 0) as f64;
            let allowed = 1.15 * 16384.0 / f64::from(nodes + 1);
            prop_assert!(moved <= allowed, "{moved} slots moved, {allowed} allowed");
            check_balance(&topology);
            let ranges = topology.shards().iter().map(|shard| topology.ranges_of(shard.id).len()).max();
            prop_assert!(ranges <= Some(32), "{ranges:?} ranges");
        }

        #[test]
        fn weights_are_followed_and_a_shard_without_any_is_emptied(weights in vec(0..4u32, 2..7)) {
            let nodes = u8::try_from(weights.len()).expect("few");
            let mut topology = cluster(nodes);
            for (number, weight) in (1..).zip(&weights) {
                topology = weigh(&topology, number, weight * 50);
            }
            follow(&mut topology, Scope::All, 0);
            let total: u32 = weights.iter().sum();
            for (number, weight) in (1..).zip(&weights).filter(|_| total > 0) {
                let fair = 16384.0 * f64::from(*weight) / f64::from(total);
                let load = loads(&topology)[usize::from(number - 1_u8)] as f64;
                prop_assert!(load <= (fair * 1.05).max(fair.ceil()), "{load} where {fair} is fair");
            }
        }
    }

    /// The shards may end with more ranges than they would have had.
    #[test]
    fn migrations_that_fail_do_not_keep_it_from_its_end() {
        for failing in [2, 5] {
            let mut topology = join(&cluster(3), 4);
            follow(&mut topology, Scope::All, failing);
            assert!(loads(&topology).iter().all(|load| *load > 3000), "{:?}", loads(&topology));
        }
    }

    #[test]
    fn from_three_to_six_and_back_to_three() {
        let mut topology = cluster(3);
        for number in 4..=6 {
            topology = join(&topology, number);
        }
        assert!(follow(&mut topology, Scope::All, 0) <= 9420);
        check_balance(&topology);
        for number in 4..=6 {
            topology = weigh(&topology, number, 0);
        }
        // Nobody has asked for more than that.
        follow(&mut topology, Scope::Drained, 0);
        assert_eq!(loads(&topology)[3..], [0, 0, 0]);
        check_balance(&topology);
    }

    /// Has those join, and checks that what moves stays with them. Migrations are left unfinished, as they are for some seconds.
    #[track_caller]
    fn check_join(topology: &mut Topology, numbers: &[u8]) {
        *topology = numbers.iter().fold(topology.clone(), |topology, number| join(&topology, *number));
        let moved = follow_with(topology, Scope::All, 0, |unfinished, _| unfinished.clone());
        let kept: usize = numbers.iter().map(|number| load(topology, shard_id(*number))).sum();
        assert_eq!(moved, kept, "{numbers:?}: {:?}", loads(topology));
        check_balance(topology);
    }

    #[test]
    fn shards_that_join_together_take_nothing_from_each_other() {
        check_join(&mut cluster_of(100..102), &[2, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn a_shard_that_has_just_joined_is_not_refilled_when_it_gives_to_the_next() {
        let mut topology = cluster_of(100..107);
        (2..8).for_each(|number| check_join(&mut topology, &[number]));
    }

    #[test]
    fn without_being_asked_only_shards_of_no_weight_give_anything() {
        let topology = join(&cluster(3), 4);
        assert_eq!(Scope::agreed(&topology), Scope::Drained);
        assert_eq!(next(&topology, Scope::Drained, 0, |_| 0), Step::default());
        let config = TopologyChange::Config { key: AUTOMATIC.to_owned(), value: Some("yes".to_owned()) };
        let automatic = after(&topology, &config).expect("it is a setting");
        assert_eq!(Scope::agreed(&automatic), Scope::All);
        let drained = weigh(&topology, 1, 0);
        let sources: BTreeSet<_> = goal(&drained, Scope::Drained).iter().map(|unit| unit.from).collect();
        assert_eq!(sources, BTreeSet::from([shard_id(1)]));
    }

    #[test]
    fn a_shard_that_nobody_serves_neither_gives_nor_takes() {
        let topology = join(&cluster(3), 4);
        let begins = |topology: &Topology| {
            let begin = next(topology, Scope::All, 0, |_| 0).begin;
            begin.iter().flat_map(|unit| [unit.from, unit.to]).collect::<BTreeSet<_>>()
        };
        let fail = |topology: &Topology, number| {
            let node = topology.node(node_id(number)).expect("a member");
            let (node, incarnation, state) = (node.id, node.incarnation, NodeState::Failed);
            after(topology, &TopologyChange::SetState { node, incarnation, state }).expect("it is a member")
        };
        assert!(begins(&topology).contains(&shard_id(1)));
        let one_gone = fail(&topology, 1);
        assert!(!begins(&one_gone).contains(&shard_id(1)) && begins(&one_gone).contains(&shard_id(4)));
        assert_eq!(begins(&fail(&topology, 4)), BTreeSet::new());
        let mut drained = weigh(&fail(&topology, 4), 1, 0);
        follow(&mut drained, Scope::Drained, 0);
        assert_eq!(loads(&drained)[0], 0, "nothing waits for it");
    }

    #[test]
    fn a_source_gets_its_next_units_together_before_it_runs_out() {
        for mut topology in [weigh(&cluster(4), 4, 0), join(&cluster(1), 2)] {
            let mut together = Vec::new();
            for _ in 0..9 {
                let units = next(&topology, Scope::All, 0, |_| 0).begin;
                together.push(units.len());
                topology = units.iter().fold(topology, |topology, unit| begin(&topology, unit));
                let first = topology.migrations().iter().find(|one| one.is_syncing()).expect("it goes on").id;
                topology = end(&topology, first, false);
            }
            assert_eq!(together, [16, 0, 0, 0, 0, 0, 0, 0, 8]);
        }
    }

    #[test]
    fn a_slow_source_does_not_hold_up_the_others() {
        let (mut topology, slow) = (join(&cluster(3), 4), shard_id(1));
        loop {
            let units = next(&topology, Scope::All, 0, |_| 0).begin;
            topology = units.iter().fold(topology, |topology, unit| begin(&topology, unit));
            let mut moving = topology.migrations().iter().filter(|one| one.is_syncing());
            let Some(id) = moving.find(|one| one.from != slow).map(|one| one.id) else { break };
            topology = end(&topology, id, false);
        }
        assert!(goal(&topology, Scope::All).iter().all(|unit| unit.from == slow));
        assert!(load(&topology, shard_id(4)) > 2_400, "{:?}", loads(&topology));
    }

    #[test]
    fn all_sources_give_at_once_where_there_are_targets_enough() {
        let topology = (4..=6).fold(cluster(3), |topology, number| join(&topology, number));
        let units = next(&topology, Scope::All, 0, |_| 0).begin;
        let sides: BTreeSet<_> = units.iter().flat_map(|unit| [unit.from, unit.to]).collect();
        assert_eq!(sides.len(), 6, "{units:?}");
    }

    /// A cluster that a shard has joined, whose first unit has failed while more wait; and where that came from.
    fn after_a_failure() -> (Topology, ShardId) {
        let topology = join(&cluster(3), 4);
        let units = next(&topology, Scope::All, 0, |_| 0).begin;
        let begun = units.iter().fold(topology, |topology, unit| begin(&topology, unit));
        (end(&begun, begun.migrations()[0].id, true), units[0].from)
    }

    #[test]
    fn a_target_does_not_wait_for_a_source_that_fails() {
        let (topology, failing) = after_a_failure();
        let others = topology.migrations().iter().filter(|one| one.from != failing);
        let topology = others.fold(topology.clone(), |topology, one| end(&topology, one.id, false));
        let units = next(&topology, Scope::All, u64::MAX, |_| 0).begin;
        assert!(!units.is_empty() && units.iter().all(|unit| unit.from != failing), "{units:?}");
    }

    #[test]
    fn what_fails_gets_no_queue_until_it_has_succeeded() {
        let mut topology = join(&cluster(1), 2);
        let mut together = Vec::new();
        for fails in [true, true, false, false] {
            let units = next(&topology, Scope::All, u64::MAX, |_| 0).begin;
            together.push(units.len());
            for unit in &units {
                topology = begin(&topology, unit);
                topology = end(&topology, topology.migrations().last().expect("it has begun").id, fails);
            }
        }
        assert_eq!(together, [16, 2, 2, 16]);
    }
}
