//! The section about replication between clusters. Only cluster nodes have it.

use std::sync::atomic::Ordering::Relaxed;

use nuthatch_cluster::standby::pair::Role;

use super::{Page, Source};
use crate::ops::standby::status::Progress;

pub(super) fn standby(page: &mut Page, source: &Source<'_>) {
    let (node, state) = (source.node, &source.node.effects.standby);
    let Some(view) = node.cluster.as_ref().map(|cluster| cluster.view()) else { return };
    let pair = view.topology.pair();
    page.section("Standby");
    page.field("standby_role", pair.role.name());
    if pair.role == Role::None {
        return;
    }
    let progress = if pair.role == Role::Standby { Progress::read(node, &view) } else { Progress::default() };
    let links = state.links.lock().clone();
    // A node that does not measure the lag must not report 0.
    if let Some(lag) = progress.lag_ms(&pair) {
        page.field("standby_lag_seconds", format_args!("{:.3}", lag as f64 / 1000.0));
    }
    page.fields(&[
        ("standby_generation", &pair.generation),
        ("standby_fence_pending", &u8::from(pair.must_fence)),
        ("standby_incomplete_slots", &progress.incomplete.len()),
        ("standby_lost_slots", &links.lost.len()),
        ("standby_recopied_slots", &state.recopies.load(Relaxed)),
        ("standby_links_up", &links.up),
        ("standby_links_down", &links.down),
        ("standby_senders", &state.senders.load(Relaxed)),
        ("standby_behind_bytes", &links.behind),
        ("standby_uncompressed_bytes", &state.record_bytes.load(Relaxed)),
        ("standby_compressed_bytes", &state.frame_bytes.load(Relaxed)),
        (
            "standby_backlog_bytes",
            &node.config.settings().replication.backlog.min(node.effects.log.capacity() as u64),
        ),
        ("standby_logged_bytes", &node.effects.log.tip().0),
        ("standby_link_error", &links.error.unwrap_or_default()),
    ]);
}
