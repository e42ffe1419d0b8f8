//! What a seed draws, and which pairs of feature and step the seeds cover.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use nuthatch_engine::Rng;

use self::Feature::*;
use super::steps::{STEPS, Step};
use super::{pick, setting};

/// How many kinds of step a seed takes, beside writes and restarts.
const KINDS_PER_SEED: usize = 14;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    /// One standalone server.
    Lone,
    /// A standalone primary and its replica.
    Pair,
    /// Two shards with one replica each.
    Sharded,
    /// Three nodes with `cluster-layout single`.
    Single,
    Async,
    Insync,
    /// `appendonly yes`.
    Log,
    /// Save points.
    Saves,
    /// A cache at `maxmemory`.
    Full,
    /// Databases at their own limits.
    Quotas,
    Tls,
    /// Values that are sent by reference, and copied and saved in pieces.
    Large,
    Functions,
    Standby,
    /// Some nodes run the last release, until they are upgraded.
    Mixed,
    /// `proxy-uncertain close`.
    Closes,
    /// A proxy-only node.
    Sidecar,
    /// `value-compression yes`.
    Compressed,
    /// The full cache is at `memory-limit` instead of `maxmemory`.
    Limited,
}

const FEATURES: [Feature; 19] = [
    Lone, Pair, Sharded, Single, Async, Insync, Log, Saves, Full, Quotas, Tls, Large, Functions, Standby,
    Mixed, Closes, Sidecar, Compressed, Limited,
];

pub(super) type Features = BTreeSet<Feature>;

/// A cluster without either kind of file would need an operator after a restart.
pub(super) fn draw_persistence(is_cluster: bool, rng: &mut Rng) -> &'static [Feature] {
    let modes: [&[Feature]; 5] = [&[], &[Log], &[Log, Saves], &[Saves], &[Saves]];
    pick(rng, &modes[usize::from(is_cluster)..])
}

pub(super) struct Plan {
    pub(super) features: Features,
    pub(super) steps: Vec<&'static Step>,
}

impl Plan {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let layout = pick(rng, &[Lone, Pair, Sharded, Sharded, Single, Single]);
        let is_cluster = matches!(layout, Sharded | Single);
        let mut features = Features::from([layout, pick(rng, &[Async, Insync])]);
        features.extend(draw_persistence(is_cluster, rng));
        features.extend([Full, Quotas, Tls, Large, Functions, Standby].iter().filter(|_| rng.below(2) == 0));
        features.extend((rng.below(3) == 0).then_some(Mixed));
        // A second generator, so that a new feature changes no other draw of a seed.
        let mut second = Rng::new(rng.clone().next_u64());
        features.extend([Closes, Sidecar, Compressed].iter().filter(|_| second.below(2) == 0));
        if second.below(3) == 1 && features.contains(&Full) {
            features.insert(Limited);
        }
        features
            .retain(|feature| is_cluster || !matches!(feature, Async | Insync | Standby | Closes | Sidecar));

        let [write, restart, pause_sidecar, lose_primary, stop_cluster, others @ ..] = &STEPS;
        let applies =
            |step: &&Step| step.needs.is_empty() || step.needs.iter().any(|one| features.contains(one));
        let mut steps: Vec<_> = others.iter().filter(applies).collect();
        // Steps that few seeds can take are more likely to be kept.
        steps.sort_by_cached_key(|step| rng.below(if step.needs.len() == 1 { 400 } else { 1000 }));
        steps.truncate(KINDS_PER_SEED);
        steps.extend([write, restart, restart, restart, restart, pick(rng, &steps)]);
        steps.sort_by_cached_key(|_| rng.next_u64());
        // A standby is upgraded first, so an old cluster must not become one.
        let swap = steps.iter().position(|step| matches!(step.name, "switch_over" | "promote_standby"));
        if let Some(swap) = swap.filter(|_| features.contains(&Mixed)) {
            steps.splice(swap..swap, others.iter().filter(|step| step.needs == [Mixed]));
        }
        // Last, so that they follow any upgrade.
        steps.extend([pause_sidecar, lose_primary, stop_cluster].into_iter().filter(applies));

        if setting("OLD_BINARY").is_none() {
            features.remove(&Mixed);
        }
        Self { features, steps }
    }
}

/// How often each step is taken in a run that starts with each feature.
#[derive(Default)]
pub(super) struct Coverage(BTreeMap<(&'static str, Feature), usize>);

impl Coverage {
    pub(super) fn add(&mut self, plan: &Plan) {
        for step in &plan.steps {
            for &feature in &plan.features {
                *self.0.entry((step.name, feature)).or_default() += 1;
            }
        }
    }

    /// The steps and features that no seed has.
    pub(super) fn missing(&self) -> Vec<String> {
        let (steps, mut features): (BTreeSet<_>, Features) = self.0.keys().copied().unzip();
        features.extend(setting("OLD_BINARY").is_none().then_some(Mixed));
        let steps = STEPS.iter().map(|step| step.name).filter(|name| !steps.contains(name));
        let features = FEATURES.iter().filter(|feature| !features.contains(feature));
        steps.map(str::to_owned).chain(features.map(|feature| format!("{feature:?}"))).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = FEATURES.map(|feature| format!("{feature:?}"));
        writeln!(f, "The seeds cover {} pairs of step and feature:", self.0.len())?;
        write!(f, "{:20} {}", "", names.join(" "))?;
        for step in &STEPS {
            write!(f, "\n{:20}", step.name)?;
            for (feature, name) in FEATURES.into_iter().zip(&names) {
                let count = self.0.get(&(step.name, feature)).map_or(".".to_owned(), usize::to_string);
                write!(f, " {count:>0$}", name.len())?;
            }
        }
        Ok(())
    }
}
