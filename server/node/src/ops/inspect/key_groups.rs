//! Sums memory, hits and misses by key [pattern](super::patterns).
//!
//! Memory comes from a scan of all keys, because a sample would overlook one huge key. The rest comes from the simulation's
//! logs of names, so a pattern needs no counter before it is learned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nuthatch_engine::ScannedKey;
use nuthatch_engine::insight::{CAUSES, KeyId};
use nuthatch_proto::rpc::{InsightReport, KeyGroup};

use super::insight::name_bytes;
use super::patterns::Patterns;
use crate::state::Node;
use crate::sys::clock;
use crate::sys::duty_cycle::DutyCycle;
use crate::sys::memory::BUDGET;

/// A pass is current for the pause that its work earns, and at least for `LIFETIME_MIN`.
const DUTY: DutyCycle = DutyCycle::percent(1);
const LIFETIME_MIN: Duration = Duration::from_secs(2);
/// A pass is also old once the data has changed by one part in this many, as after a flush.
const CHANGE_SHARE: u64 = 4;
/// How many names of missed keys join those of stored keys, so that keys that are never stored get a pattern too.
const MISSED_NAMES: usize = 256;

#[derive(Debug, Clone)]
struct Pass {
    patterns: Arc<Patterns>,
    /// By group. The patterns and the reads are left out.
    sums: BTreeMap<usize, KeyGroup>,
    began: Instant,
    work: Duration,
    /// The node's data at its last step, in bytes.
    data: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct KeyGroups {
    /// The value of `key-groups` for both passes; `None` with `key-sampling no`.
    options: Option<Vec<String>>,
    this_pass: Option<Pass>,
    last_pass: Option<Pass>,
    /// The sampled keys that were seen under the last slot lock, each with its group and its bytes.
    sampled: Vec<(KeyId, usize, u64)>,
    /// The last pass, with the reads at the end of the last step.
    result: Vec<KeyGroup>,
}

fn options(node: &Node) -> Option<Vec<String>> {
    let settings = node.config.settings();
    settings.key_sampling.then(|| settings.key_groups.clone())
}

fn learn(node: &Node) -> Patterns {
    let stored = node.engine.sample_names(name_bytes(node));
    let running = node.telemetry.insight.0.lock();
    let mut names: Vec<_> = stored.iter().map(|logged| logged.name).collect();
    if let Some(running) = &*running {
        let step = running.simulation.misses().count().div_ceil(MISSED_NAMES).max(1);
        names.extend(running.simulation.misses().step_by(step).map(|logged| logged.name));
    }
    Patterns::learn(names)
}

/// Adds one node's group to the same group of another.
pub(super) fn add(sum: &mut KeyGroup, other: &KeyGroup) {
    sum.causes.resize(CAUSES.len(), 0);
    let fields = [
        (&mut sum.keys, other.keys),
        (&mut sum.bytes, other.bytes),
        (&mut sum.permanent_bytes, other.permanent_bytes),
        (&mut sum.sampled_keys, other.sampled_keys),
        (&mut sum.known_keys, other.known_keys),
        (&mut sum.known_bytes, other.known_bytes),
        (&mut sum.unread_bytes, other.unread_bytes),
        (&mut sum.read_samples, other.read_samples),
        (&mut sum.reads, other.reads),
        (&mut sum.hits, other.hits),
        (&mut sum.miss_samples, other.miss_samples),
    ];
    for (sum, other) in fields.into_iter().chain(sum.causes.iter_mut().zip(other.causes.iter().copied())) {
        *sum = sum.saturating_add(other);
    }
}

impl KeyGroups {
    pub(super) fn has_other_options(&self, node: &Node) -> bool {
        self.options != options(node)
    }

    /// Whether the last pass is missing or old.
    pub(super) fn is_due(&self) -> bool {
        let is_current = |pass: &Pass| {
            let has_similar_data = BUDGET.data().abs_diff(pass.data) <= pass.data / CHANGE_SHARE;
            has_similar_data && pass.began.elapsed() < LIFETIME_MIN.max(DUTY.pause_after(pass.work))
        };
        self.options.is_some() && !self.last_pass.as_ref().is_some_and(is_current)
    }

    pub(super) fn begin_pass(&mut self, node: &Node) {
        if self.has_other_options(node) {
            *self = Self { options: options(node), ..Self::default() };
        }
        let began = clock::monotonic();
        let Some(named) = &self.options else { return };
        let patterns = if named.is_empty() { learn(node) } else { Patterns::Named(named.clone()) };
        // A named group has its metrics even without keys.
        let sums = (0..named.len()).map(|group| (group, KeyGroup::default())).collect();
        self.this_pass =
            Some(Pass { patterns: Arc::new(patterns), sums, began, work: Duration::ZERO, data: 0 });
    }

    /// Counts a key. Its slot is locked.
    pub(super) fn count(&mut self, key: ScannedKey<'_>) {
        let Some(pass) = &mut self.this_pass else { return };
        let group = pass.patterns.group_of(key.name());
        let bytes = key.bytes();
        let sum = pass.sums.entry(group).or_default();
        sum.keys += 1;
        sum.bytes += bytes;
        if !key.expires() {
            sum.permanent_bytes += bytes;
        }
        self.sampled.extend(key.sampled().map(|id| (id, group, bytes)));
    }

    /// Asks the simulation which of the last keys were read. No slot is locked.
    pub(super) fn count_sampled(&mut self, node: &Node) {
        let Some(pass) = self.this_pass.as_mut().filter(|_| !self.sampled.is_empty()) else { return };
        let running = node.telemetry.insight.0.lock();
        for (id, group, bytes) in self.sampled.drain(..) {
            let sum = pass.sums.entry(group).or_default();
            sum.sampled_keys += 1;
            if let Some(was_read) = running.as_ref().and_then(|running| running.simulation.was_read(id)) {
                sum.known_keys += 1;
                sum.known_bytes += bytes;
                sum.unread_bytes += if was_read { 0 } else { bytes };
            }
        }
    }

    pub(super) fn end_step(&mut self, node: &Node, work: Duration, ends_pass: bool) {
        if let Some(pass) = &mut self.this_pass {
            pass.work += work;
            pass.data = BUDGET.data();
        }
        if ends_pass {
            self.last_pass = self.this_pass.take();
        }
        let Some(Pass { patterns, sums, .. }) = &self.last_pass else { return };
        let mut sums = sums.clone();
        if let Some(running) = &*node.telemetry.insight.0.lock() {
            for read in running.simulation.reads() {
                let sum = sums.entry(patterns.group_of(read.name)).or_default();
                sum.read_samples += 1;
                sum.reads += read.weight;
                sum.hits += read.weight * u64::from(read.tag);
            }
            for miss in running.simulation.misses() {
                let sum = sums.entry(patterns.group_of(miss.name)).or_default();
                sum.miss_samples += 1;
                sum.causes.resize(CAUSES.len(), 0);
                sum.causes[usize::from(miss.tag)] += miss.weight;
            }
        }
        let mut by_pattern = BTreeMap::new();
        for (&group, sum) in &sums {
            add(by_pattern.entry(patterns.pattern(group)).or_default(), sum);
        }
        self.result = by_pattern
            .into_iter()
            .map(|(pattern, sum)| KeyGroup { pattern: pattern.into(), ..sum })
            .collect();
    }

    /// Adds the groups to a report, unless they are for other options than the present ones.
    pub(super) fn report(&self, node: &Node, report: &mut InsightReport) {
        if self.has_other_options(node) {
            return;
        }
        report.groups.clone_from(&self.result);
        report.scan_age_milliseconds =
            self.last_pass.as_ref().map(|pass| pass.began.elapsed().as_millis() as u64);
        report.scanning = self.is_due();
    }
}
