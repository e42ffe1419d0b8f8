//! The report on a whole cluster, as JSON for `MEMORY INSIGHT` and `/api/v1/insight`. A figure that is not known is null.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nuthatch_engine::insight::{CAUSES, REAL_SIZE};
use nuthatch_proto::rpc::{InsightReport, InspectRequest, KeyGroup};
use serde_json::{Value, json};

use super::NO_KEYS;
use super::curve::{Curve, explain};
use crate::ops::inspect::answers::Answers;
use crate::ops::inspect::key_groups;
use crate::state::Node;
use crate::telemetry::escape::text;

/// The fewest reads or misses from which a share is given.
const SAMPLES_MIN: u64 = 200;
/// The fewest keys from which the unread share is given, in tenths.
const KEYS_MIN: u64 = 20;

/// The estimates for a group, each `None` if there are too few samples.
pub(crate) struct GroupShares {
    pub(crate) unread: Option<f64>,
    pub(crate) hit_ratio: Option<f64>,
}

impl GroupShares {
    pub(crate) fn of(group: &KeyGroup) -> Self {
        // The keys that are known first are those in use.
        let is_representative =
            group.known_keys >= KEYS_MIN && group.known_keys >= group.sampled_keys / 10 * 9;
        let unread = share(group.unread_bytes, group.known_bytes).filter(|_| is_representative);
        Self {
            unread: unread.map(|share| (share * 10.0).round() / 10.0),
            hit_ratio: share(group.hits, group.reads).filter(|_| group.read_samples >= SAMPLES_MIN),
        }
    }
}

fn round(value: f64) -> f64 {
    (value * 10_000.0).round() / 10_000.0
}

fn share(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| round(part as f64 / whole as f64))
}

/// Asks all members. Patterns are parts of key names, so `with_groups` needs read access to all keys.
pub(crate) async fn gather(node: &Node, with_groups: bool) -> Value {
    let request = InspectRequest { insight: true, key_groups: with_groups, ..InspectRequest::default() };
    let mut answers = Answers::gather(node, request).await;
    for answer in &mut answers.0 {
        if answer.report.as_ref().is_ok_and(|report| report.insight.is_none()) {
            answer.report = Err("its release does not have this report".to_owned());
        }
    }
    let all: Vec<_> =
        answers.reports().filter_map(|(answer, report)| Some((answer, report.insight.as_ref()?))).collect();
    let owners: Vec<_> =
        all.iter().map(|(_, report)| *report).filter(|report| report.reason != NO_KEYS).collect();
    let mut curve = Curve::of(&owners);
    if owners.is_empty() {
        curve.reason = Some(NO_KEYS);
    }
    if all.len() < answers.0.len() {
        for size in &mut curve.sizes {
            size.is_safe = false;
        }
    }
    let note = curve.reason.map(|code| {
        let nodes = all.iter().filter(|(_, report)| report.reason == code && node.in_cluster());
        let nodes: Value = nodes.map(|(answer, _)| answer.address.as_str()).collect();
        json!({ "code": code, "text": explain(code), "nodes": nodes })
    });
    let reports: Vec<_> = all.iter().map(|(_, report)| *report).collect();
    let scan_age = reports.iter().filter_map(|report| report.scan_age_milliseconds).max();
    json!({
        "seconds": curve.milliseconds as f64 / 1000.0,
        "reads": owners.iter().map(|report| report.reads).fold(0, u64::saturating_add),
        "reads_per_second": round(curve.reads_per_second),
        "sizes": sizes(&curve),
        "unknown": note,
        "groups": with_groups.then(|| groups(&reports)),
        "scanning": reports.iter().any(|report| report.scanning),
        "scan_age_seconds": scan_age.map(|age| age / 1000),
        "unreachable": answers.unreachable(),
    })
}

fn sizes(curve: &Curve<'_>) -> Value {
    let real = curve.sizes[REAL_SIZE].misses_per_second.filter(|&misses| misses > 0.0);
    let sizes = curve.sizes.iter().map(|size| {
        json!({
            "factor": size.factor,
            "memory_bytes": (size.bytes > 0).then_some(size.bytes),
            "status": size.status.name(),
            "safe": size.is_safe,
            "hit_ratio": curve.hit_ratio(size).map(round),
            "misses_per_second": size.misses_per_second.map(round),
            "relative_misses": size.misses_per_second.zip(real).map(|(misses, real)| round(misses / real)),
        })
    });
    sizes.collect()
}

/// Largest first. Empty until every node has scanned its keys once.
fn groups(reports: &[&InsightReport]) -> Value {
    if reports.iter().any(|report| report.scanning && report.scan_age_milliseconds.is_none()) {
        return json!([]);
    }
    let mut by_pattern = BTreeMap::<&[u8], KeyGroup>::new();
    let mut total = KeyGroup::default();
    for group in reports.iter().flat_map(|report| &report.groups) {
        key_groups::add(by_pattern.entry(&group.pattern).or_default(), group);
        key_groups::add(&mut total, group);
    }
    let mut groups: Vec<_> = by_pattern.into_iter().collect();
    groups.sort_by_key(|(_, group)| Reverse((group.bytes, group.reads)));
    let groups = groups.iter().map(|(pattern, group)| {
        let GroupShares { unread, hit_ratio } = GroupShares::of(group);
        let misses = group.causes.iter().copied().fold(0, u64::saturating_add);
        let causes = CAUSES.into_iter().zip(group.causes.iter().map(|&count| share(count, misses)));
        json!({
            "pattern": text(pattern),
            "keys": group.keys,
            "bytes": group.bytes,
            "memory_share": share(group.bytes, total.bytes),
            "no_ttl_share": share(group.permanent_bytes, group.bytes),
            "unread_share": unread,
            "read_share": share(group.reads, total.reads).filter(|_| total.read_samples >= SAMPLES_MIN),
            "hit_ratio": hit_ratio,
            "miss_causes": (group.miss_samples >= SAMPLES_MIN).then(|| causes.collect::<Value>()),
        })
    });
    groups.collect()
}
