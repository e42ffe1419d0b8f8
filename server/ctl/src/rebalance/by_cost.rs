//! Plans slot moves that even out a measured cost, such as requests or bytes, instead of the number of slots.
//!
//! The fullest shard repeatedly gives to the emptiest. It gives runs of neighbouring slots, for two reasons: the slot map
//! stays short, and the errors of sampled costs cancel out, whereas the slots with the highest samples are mostly the lucky
//! ones. No slot moves twice, and no move makes the fuller of its two shards fuller.

use std::collections::BTreeMap;
use std::ops::Range;

/// A cluster whose fullest shard is within this ratio of its share is left alone.
const TOLERANCE: f64 = 1.05;
/// Once slots move anyway, shards are brought within this ratio.
const AIM: f64 = 1.02;
/// A move must lower the ratio by this much to be worth a migration.
const GAIN_MIN: f64 = 0.01;
/// A plan that ends above this ratio names the slot that is in the way.
const UNBALANCED: f64 = 1.15;
/// A run that has this much of the wanted cost is preferred to a longer one that has more.
const CLOSE_ENOUGH: f64 = 0.9;

/// A slot with its measured cost, in any unit. Shards are numbered by their place among the weights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlotCost {
    pub(super) slot: u16,
    pub(super) owner: usize,
    pub(super) cost: u64,
}

/// What to move, and what that achieves.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CostPlan {
    /// Slots by source and target.
    pub(super) moves: BTreeMap<(usize, usize), Vec<u16>>,
    /// The highest ratio of a shard's cost to its share. With equal weights that is max/mean.
    pub(super) before: f64,
    /// The same after the moves.
    pub(super) after: f64,
    /// If the result is still unbalanced: the costliest slot of the fullest shard, with its owner after the moves.
    pub(super) obstacle: Option<SlotCost>,
}

struct Shard {
    id: usize,
    share: f64,
    cost: f64,
    /// The slots that have not moved, ascending.
    slots: Vec<SlotCost>,
    received: Vec<SlotCost>,
}

impl Shard {
    fn ratio(&self) -> f64 {
        self.cost / self.share
    }
}

/// Shares are proportional to the weights. Shards of weight 0 neither give nor get slots.
pub(super) fn plan_by_cost(weights: &[u32], slots: &[SlotCost]) -> CostPlan {
    let mut shards = shards(weights, slots);
    let before = fullest(&shards).map_or(1.0, Shard::ratio);
    while before > TOLERANCE && move_some(&mut shards) {}
    let after = fullest(&shards).map_or(1.0, Shard::ratio);
    let obstacle = fullest(&shards).filter(|_| after > UNBALANCED).and_then(|shard| {
        let costliest = shard.slots.iter().chain(&shard.received).max_by_key(|slot| slot.cost)?;
        Some(SlotCost { owner: shard.id, ..*costliest })
    });
    let mut moves: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for shard in &shards {
        shard
            .received
            .iter()
            .for_each(|moved| moves.entry((moved.owner, shard.id)).or_default().push(moved.slot));
    }
    CostPlan { moves, before, after, obstacle }
}

/// None if nothing costs anything.
fn shards(weights: &[u32], slots: &[SlotCost]) -> Vec<Shard> {
    let shard = |(id, &weight): (usize, &u32)| {
        let mut slots: Vec<_> = slots.iter().filter(|slot| slot.owner == id).copied().collect();
        slots.sort_by_key(|slot| slot.slot);
        Shard { id, share: weight.into(), cost: cost(&slots), slots, received: Vec::new() }
    };
    let mut shards: Vec<_> =
        weights.iter().enumerate().filter(|(_, weight)| **weight > 0).map(shard).collect();
    let (total, weights) =
        shards.iter().fold((0.0, 0.0), |sums, one| (sums.0 + one.cost, sums.1 + one.share));
    shards.iter_mut().for_each(|shard| shard.share *= total / weights);
    if total > 0.0 { shards } else { Vec::new() }
}

fn cost(slots: &[SlotCost]) -> f64 {
    slots.iter().map(|slot| slot.cost as f64).sum()
}

fn fullest(shards: &[Shard]) -> Option<&Shard> {
    shards.iter().max_by(|a, b| a.ratio().total_cmp(&b.ratio()))
}

/// Makes one move; false if none helps.
fn move_some(shards: &mut [Shard]) -> bool {
    shards.sort_by(|a, b| b.ratio().total_cmp(&a.ratio()));
    let Some((to, sources)) = shards.split_last_mut() else { return false };
    let mut sources = sources.iter_mut().take_while(|from| from.ratio() > AIM);
    let Some((run, from)) = sources.find_map(|from| Some((best_move(from, to)?, from))) else { return false };
    let moved = cost(&from.slots[run.clone()]);
    to.received.extend(from.slots.drain(run));
    (from.cost, to.cost) = (from.cost - moved, to.cost + moved);
    true
}

/// A run that fits, or else a single slot that is too costly to fit but still helps.
fn best_move(from: &Shard, to: &Shard) -> Option<Range<usize>> {
    let peak = |run: &Range<usize>| {
        let moved = cost(&from.slots[run.clone()]);
        ((from.cost - moved) / from.share).max((to.cost + moved) / to.share)
    };
    let wanted = (from.cost - from.share).min(to.share - to.cost);
    let oversized = (0..from.slots.len()).filter(|&index| from.slots[index].cost as f64 > wanted);
    let candidates = best_run(&from.slots, wanted).into_iter().chain(oversized.map(|index| index..index + 1));
    let best = candidates.min_by(|a, b| peak(a).total_cmp(&peak(b)))?;
    (peak(&best) <= from.ratio() - GAIN_MIN).then_some(best)
}

/// The shortest run that costs nearly `wanted` and no more. If there is none, the costliest run below that.
fn best_run(slots: &[SlotCost], wanted: f64) -> Option<Range<usize>> {
    let (mut start, mut sum, mut best) = (0, 0.0, None::<(f64, Range<usize>)>);
    for (last, slot) in slots.iter().enumerate().filter(|(_, slot)| slot.cost > 0) {
        sum += slot.cost as f64;
        while start <= last && (sum > wanted || slots[start].cost == 0) {
            sum -= slots[start].cost as f64;
            start += 1;
        }
        let (score, run) = (sum.min(CLOSE_ENOUGH * wanted), start..last + 1);
        let is_better = |(top, shortest): &(f64, Range<usize>)| {
            score > *top || (score == *top && run.len() < shortest.len())
        };
        if !run.is_empty() && best.as_ref().is_none_or(is_better) {
            best = Some((score, run));
        }
    }
    best.map(|(_, run)| run)
}

#[cfg(test)]
mod tests {
    use nuthatch_proto::slot::SLOT_COUNT;
    use nuthatch_proto::splitmix;

    use super::*;
    use crate::slots::collapse;

    const EQUAL: &[u32] = &[100; 3];

    /// Each shard owns an equal range.
    fn costs(weights: &[u32], mut cost: impl FnMut(usize) -> u64) -> Vec<SlotCost> {
        let owner = |slot: u16| usize::from(slot) * weights.len() / usize::from(SLOT_COUNT);
        (0..SLOT_COUNT).map(|slot| SlotCost { slot, owner: owner(slot), cost: cost(slot.into()) }).collect()
    }

    /// Applies a plan to costs and returns the highest ratio.
    fn apply(plan: &CostPlan, weights: &[u32], mut slots: Vec<SlotCost>) -> f64 {
        let original = slots.clone();
        for (&(from, to), moved) in &plan.moves {
            for slot in moved.iter().map(|&slot| usize::from(slot)) {
                assert_eq!([slots[slot].owner, original[slot].owner], [from; 2]);
                slots[slot].owner = to;
            }
        }
        fullest(&shards(weights, &slots)).map_or(1.0, Shard::ratio)
    }

    #[test]
    fn a_plan_from_few_samples_balances_the_real_load() {
        let real = costs(EQUAL, |slot| if slot < 5462 { 70 } else { 15 });
        for mut seed in 0..20 {
            // About 5000 samples, so most slots have none.
            let sampled = costs(EQUAL, |slot| u64::from(splitmix::next(&mut seed) % 110 < real[slot].cost));
            let plan = plan_by_cost(EQUAL, &sampled);
            let ranges: usize = plan.moves.values().map(|slots| collapse(slots.clone()).len()).sum();
            assert!(plan.before > 2.0 && ranges <= 8 && plan.obstacle.is_none(), "{plan:?}");
            assert!(apply(&plan, EQUAL, real.clone()) < 1.1, "{plan:?}");
        }
    }

    #[test]
    fn a_slot_that_exceeds_a_share_is_named_and_stays() {
        let plan = plan_by_cost(EQUAL, &costs(EQUAL, |slot| if slot == 7 { 1_000_000 } else { 0 }));
        assert!(plan.moves.is_empty() && (plan.after - 3.0).abs() < 1e-9, "{plan:?}");
        assert_eq!(plan.obstacle.map(|hot| (hot.slot, hot.owner)), Some((7, 0)));
    }

    #[test]
    fn hot_slots_of_one_shard_are_separated() {
        let plan =
            plan_by_cost(EQUAL, &costs(EQUAL, |slot| if slot < 3 { 100_000 + slot as u64 } else { 1 }));
        assert!(plan.after < 1.01 && plan.moves.values().map(Vec::len).eq([1, 1]), "{plan:?}");
    }

    #[test]
    fn nothing_moves_without_cost_or_within_the_tolerance() {
        for cost in [|_| 0, |slot| 100 + 6 * u64::from(slot < 5462)] as [fn(usize) -> u64; 2] {
            assert_eq!(plan_by_cost(EQUAL, &costs(EQUAL, cost)).moves.len(), 0);
        }
        assert_eq!(plan_by_cost(&[], &costs(EQUAL, |_| 1)).moves.len(), 0);
    }

    #[test]
    fn random_plans_do_what_they_say_and_leave_only_coarse_slots_unbalanced() {
        for mut seed in 0..60 {
            let mut below = |bound: u64| splitmix::next(&mut seed) % bound;
            let weights: Vec<_> =
                (0..=below(12)).map(|_| [0, 50, 100, 100, 300][below(5) as usize]).collect();
            let spike = 1 << below(24);
            let slots =
                costs(&weights, |slot| if below(2000) == 0 { spike } else { below(2 + slot as u64 / 500) });
            let plan = plan_by_cost(&weights, &slots);
            assert!(plan.after <= plan.before, "{plan:?}");
            assert!((apply(&plan, &weights, slots) - plan.after).abs() < 1e-9, "{plan:?}");
            assert!(plan.obstacle.map_or(plan.after <= UNBALANCED, |slot| slot.cost > 100), "{plan:?}");
        }
    }
}
