//! The section that says whom the node follows and who follows it.
//!
//! Fields, names and order are Redis's, with one of our own: `master_link_error` says why the last attempt to follow
//! ended, where there is a reason.

use std::sync::Arc;

use nuthatch_cluster::replication::Role;
use nuthatch_cluster::topology::Shard;
use nuthatch_proto::ids::Timestamp;

use super::{Page, Source};
use crate::cluster::control::MetadataHandle;
use crate::effects::feed::Follower;
use crate::state::role::{Phase, Primary};
use crate::sys::clock;

pub(super) fn replication(page: &mut Page, source: &Source<'_>) {
    let (effects, role) = (&source.node.effects, &source.node.role);
    page.section("Replication");
    if let Some(cluster) = &source.node.cluster {
        return in_shard(page, source, cluster);
    }
    let primary = role.primary();
    match &primary {
        None => page.field("role", "master"),
        Some(primary) => followed(page, source, primary),
    }
    let followers = effects.feed.followers();
    page.field("connected_slaves", followers.len());
    good(page, source);
    list(page, source, &followers, 0);
    let stream = effects.feed.status();
    let (replid, offset) = match primary.is_some() && !effects.feed.is_relaying() {
        true => (role.primary_replid().clone(), role.standing().applied),
        false => (stream.replid, stream.offset),
    };
    let (former, end) = stream.former.as_ref().map_or(("", -1), |at| (&at.replid, i128::from(at.offset) + 1));
    page.fields(&[
        ("master_failover_state", &source.node.failover.name()),
        ("master_replid", &replid),
        ("master_replid2", &format_args!("{former:0<40}")),
        ("master_repl_offset", &offset),
        ("second_repl_offset", &end),
        ("repl_backlog_active", &u8::from(stream.len.is_some())),
        ("repl_backlog_size", &source.node.config.settings().replication.backlog),
        ("repl_backlog_first_byte_offset", &stream.len.map_or(0, |len| stream.offset - len + 1)),
        ("repl_backlog_histlen", &stream.len.unwrap_or(0)),
    ]);
}

/// What a node of a cluster says of the Redis that it takes the keys of its slots from.
fn imported(page: &mut Page, source: &Source<'_>, from: &Primary, has_part: bool) {
    let standing = source.node.role.standing().clone();
    // Until the whole cluster knows that all data is here, it is not served.
    let is_up = standing.phase == Phase::Connected && !has_part;
    page.fields(&[
        ("import_host", &from.host),
        ("import_port", &from.port),
        ("import_link_status", &if is_up { "up" } else { "down" }),
        ("import_sync_in_progress", &u8::from(standing.phase == Phase::Transfer)),
        ("import_offset", &standing.applied),
        ("import_passed_over", &standing.passed_over),
    ]);
    if let Some(trouble) = &standing.trouble {
        page.field("import_link_error", trouble);
    }
}

/// How many replicas count for `min-replicas-to-write`, if that asks for any.
fn good(page: &mut Page, source: &Source<'_>) {
    let settings = source.node.config.settings();
    let max_lag = settings.replication.max_lag;
    if settings.min_replicas > 0 && max_lag > 0 {
        page.field("min_slaves_good_slaves", source.node.replicas_heard_within(max_lag, source.now));
    }
}

/// The replicas of Redis, numbered from there on.
fn list(page: &mut Page, source: &Source<'_>, followers: &[Arc<Follower>], first: usize) {
    for (number, follower) in (first..).zip(followers) {
        let state = if follower.is_online() { "online" } else { "send_bulk" };
        let (ip, port) = (follower.host(), follower.port());
        let lag = source.now.0.saturating_sub(follower.heard().0) / 1000;
        let offset = follower.acknowledged();
        page.field(
            &format!("slave{number}"),
            format_args!("ip={ip},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
}

/// What a node of a cluster says.
fn in_shard(page: &mut Page, source: &Source<'_>, cluster: &MetadataHandle) {
    let (view, report, now) = (cluster.view(), cluster.replication().report(), clock::lease());
    // The report's offset may lack writes that have been answered.
    let log = &source.node.effects.log;
    let (first, end) = log.span();
    let address = |node| view.topology.node(node).map(|node| (node.address.host.as_str(), node.address.port));
    let seconds = |then: u64| now.saturating_sub(then) / 1000;
    let looks_like_replica = source.client.is_some_and(|client| source.node.looks_like_replica_to(client));
    let shard = if looks_like_replica { view.single_shard() } else { view.topology.shard_of(view.me) };
    if looks_like_replica || report.role == Some(Role::Replica) {
        let (host, port) = shard.and_then(|shard| address(shard.primary.node)).unwrap_or(("", 0));
        let since = |then: u64| if then == 0 { -1 } else { i64::try_from(seconds(then)).unwrap_or(i64::MAX) };
        page.fields(&[
            ("role", &"slave"),
            ("master_host", &host),
            ("master_port", &port),
            ("master_link_status", &if report.linked { "up" } else { "down" }),
            ("master_last_io_seconds_ago", &since(report.heard)),
            ("master_sync_in_progress", &u8::from(report.copying)),
            ("slave_read_repl_offset", &end),
            ("slave_repl_offset", &end),
            (
                "replica_staleness_ms",
                &view.replication.freshness.age(view.topology.applied()).map_or(-1, i128::from),
            ),
        ]);
        if !report.linked {
            page.field("master_link_down_since_seconds", since(report.lost));
        }
        page.fields(&[
            ("slave_priority", &source.node.config.settings().replication.priority),
            ("slave_read_only", &1),
            ("replica_announced", &1),
        ]);
    } else {
        page.field("role", "master");
    }
    if let Some(from) = source.node.role.primary() {
        imported(page, source, &from, view.has_part);
    }
    let followers = source.node.effects.feed.followers();
    page.field("connected_slaves", report.replicas.len() + followers.len());
    good(page, source);
    for (number, replica) in report.replicas.iter().enumerate() {
        let (ip, port) = address(replica.node).unwrap_or(("", 0));
        let (state, offset) = (if replica.online { "online" } else { "send_bulk" }, replica.acked);
        let lag = seconds(replica.heard);
        page.field(
            &format!("slave{number}"),
            format_args!("ip={ip},port={port},state={state},offset={offset},lag={lag}"),
        );
    }
    list(page, source, &followers, report.replicas.len());
    page.fields(&[
        ("master_failover_state", &"no-failover"),
        ("master_replid", &shard.map_or_else(|| source.node.effects.feed.status().replid, replid)),
        ("master_replid2", &"0".repeat(40)),
        ("master_repl_offset", &end),
        ("second_repl_offset", &-1),
        ("repl_backlog_active", &u8::from(source.node.effects.is_logged())),
        ("repl_backlog_size", &log.capacity()),
        ("repl_backlog_first_byte_offset", &first),
        ("repl_backlog_histlen", &end.0.saturating_sub(first.0)),
    ]);
}

/// The id of a shard's data: all its members have the same, and another one when it has begun from nothing.
fn replid(shard: &Shard) -> String {
    let mut id = shard.id;
    let history = shard.history.0.to_be_bytes();
    id.0.iter_mut().rev().zip(history.iter().rev()).for_each(|(digit, other)| *digit ^= other);
    id.to_string()
}

/// What a replica says of its primary.
fn followed(page: &mut Page, source: &Source<'_>, primary: &Primary) {
    let standing = source.node.role.standing().clone();
    let settings = &source.node.config.settings().replication;
    let seconds =
        |then: Timestamp| i64::try_from(source.now.0.saturating_sub(then.0) / 1000).unwrap_or(i64::MAX);
    let is_up = standing.phase == Phase::Connected;
    let transfers = standing.phase == Phase::Transfer;
    page.fields(&[
        ("role", &"slave"),
        ("master_host", &primary.host),
        ("master_port", &primary.port),
        ("master_link_status", &if is_up { "up" } else { "down" }),
        ("master_last_io_seconds_ago", &standing.heard.map_or(-1, seconds)),
        ("master_sync_in_progress", &u8::from(transfers)),
        ("slave_read_repl_offset", &standing.read),
        ("slave_repl_offset", &standing.applied),
    ]);
    if transfers {
        let (total, read) = (standing.transfer.total, standing.transfer.read);
        let percent =
            total.filter(|&total| total > 0).map_or(0.0, |total| read as f64 / total as f64 * 100.0);
        page.fields(&[
            ("master_sync_total_bytes", &total.unwrap_or(0)),
            ("master_sync_read_bytes", &read),
            ("master_sync_left_bytes", &total.map_or(0, |total| total.saturating_sub(read))),
            ("master_sync_perc", &format_args!("{percent:.2}")),
            ("master_sync_last_io_seconds_ago", &seconds(standing.transfer.heard)),
        ]);
    }
    if !is_up {
        page.field("master_link_down_since_seconds", standing.down_since.map_or(-1, seconds));
    } else {
        page.field("master_link_up_since_seconds", seconds(standing.up_since));
    }
    let outage = standing.down_since.map_or(0, |since| source.now.0.saturating_sub(since.0));
    page.fields(&[
        ("master_current_sync_attempts", &(standing.attempts - standing.earlier_attempts)),
        ("master_total_sync_attempts", &standing.attempts),
        ("total_disconnect_time_sec", &((standing.downtime + outage) / 1000)),
    ]);
    if let Some(trouble) = &standing.trouble {
        page.field("master_link_error", trouble);
    }
    page.fields(&[
        ("slave_priority", &settings.priority),
        ("slave_read_only", &u8::from(settings.read_only)),
        ("replica_announced", &1),
        ("replica_passed_over", &standing.passed_over),
    ]);
}
