//! The metrics of the simulation of other sizes, and of the groups that `key-groups` names.

use nuthatch_engine::insight::{CAUSES, FACTORS};
use nuthatch_proto::rpc::KeyGroup;

use super::exposition::{Exposition, Kind};
use crate::ops::inspect::Inspector;
use crate::ops::inspect::insight::{self, Curve, GroupShares};
use crate::telemetry::escape::text;

pub(super) fn write(out: &mut Exposition, inspector: &Inspector) {
    groups(out, &inspector.named_groups());
    let Some(totals) = insight::totals(&inspector.node) else { return };
    let help = "Misses of sampled keys by cause, scaled to all keys.";
    let mut family = out.family(Kind::Counter, "nuthatch_sampled_misses_total", help);
    for (cause, misses) in CAUSES.into_iter().zip(totals.causes) {
        family.sample(&[("cause", cause)], misses);
    }
    let report = insight::report(&inspector.node);
    if !report.reason.is_empty() {
        return;
    }
    let help = "Misses of a simulated cache with this multiple of the memory, scaled to all keys.";
    let mut family = out.family(Kind::Counter, "nuthatch_simulated_misses_total", help);
    for (factor, misses) in FACTORS.into_iter().zip(totals.simulated) {
        family.sample(&[("memory", &factor.to_string())], misses);
    }
    let help =
        "The size of a simulated cache. Absent while its misses are not known well enough to resize by.";
    let mut family = out.family(Kind::Gauge, "nuthatch_simulated_memory_bytes", help);
    for size in Curve::of(&[&report]).sizes.iter().filter(|size| size.is_safe) {
        family.sample(&[("memory", &size.factor.to_string())], size.bytes);
    }
}

fn groups(out: &mut Exposition, groups: &[KeyGroup]) {
    let mut gauge = |name, help, value: fn(&KeyGroup) -> Option<f64>| {
        let mut family = out.family(Kind::Gauge, name, help);
        for group in groups {
            if let Some(value) = value(group) {
                family.sample(&[("group", &text(&group.pattern))], value);
            }
        }
    };
    gauge("nuthatch_key_group_keys", "The keys of a group.", |group| Some(group.keys as f64));
    gauge("nuthatch_key_group_memory_bytes", "Their memory.", |group| Some(group.bytes as f64));
    gauge("nuthatch_key_group_no_ttl_bytes", "The memory of those without a TTL.", |group| {
        Some(group.permanent_bytes as f64)
    });
    gauge("nuthatch_key_group_unread_ratio", "The share of their memory that is unread.", |group| {
        GroupShares::of(group).unread
    });
    gauge("nuthatch_key_group_hit_ratio", "The share of their recent reads that hit.", |group| {
        GroupShares::of(group).hit_ratio
    });
}
