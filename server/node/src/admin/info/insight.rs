//! `INFO insight`: this node's curve and the causes of its misses. It has no key patterns, because any user may read INFO.

use nuthatch_engine::insight::CAUSES;

use super::{Page, Source};
use crate::ops::inspect::insight::{self, Curve};

const SIZES: [&str; 5] = ["quarter", "half", "now", "double", "quadruple"];

pub(super) fn section(page: &mut Page, source: &Source<'_>) {
    insight::tick(source.node);
    let report = insight::report(source.node);
    let curve = Curve::of(&[&report]);
    page.section("Insight");
    page.fields(&[
        ("insight_status", &curve.reason.unwrap_or("ok")),
        ("insight_seconds", &(report.milliseconds / 1000)),
        ("insight_reads", &report.reads),
        ("insight_misses", &report.misses),
        ("insight_sampled_keys", &report.sampled_keys),
        ("insight_lost_events", &report.lost_events),
    ]);
    for (cause, misses) in CAUSES.into_iter().zip(&report.causes) {
        page.field(&format!("insight_misses_{cause}"), misses);
    }
    for (name, size) in SIZES.into_iter().zip(&curve.sizes) {
        let hits = curve.hit_ratio(size).map(|ratio| format!(",hit_ratio={ratio:.4}")).unwrap_or_default();
        let value = format_args!("memory={},status={}{hits}", size.bytes, size.status.name());
        page.field(&format!("insight_{name}"), value);
    }
}
