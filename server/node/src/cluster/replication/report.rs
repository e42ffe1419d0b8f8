//! Tells the node's other threads how its member stands: whether it is ready, until when it may be read, and what INFO shows.

use std::sync::atomic::Ordering;

use nuthatch_cluster::replication::Role;
use nuthatch_cluster::replication::position::History;
use nuthatch_cluster::replication::timing::Time;

use super::driver::{Core, now};
use crate::cluster::metadata::Event as MetadataEvent;
use crate::cluster::shard::{ReplicaReport, Report};
use crate::sys::clock;

pub(super) fn report(core: &mut Core) {
    let replication = &core.shared.replication;
    let Some((_, member)) = &core.member else { return };
    let writes_on = core.shared.views.rules().writes_when_cut_off;
    let lease_until = member.standing().filter(|_| !writes_on).map_or(Time::NEVER, |own| own.lease_until);
    let ready = match member.standing() {
        // Who is let in wants to write: that takes the replicas' promises, which come a moment after they hold the log.
        Some(standing) => standing.serving && now() < lease_until && !core.engine.is_passive(),
        None => core.engine.is_passive(),
    };
    core.untold |= replication.set_ready(ready.then_some(member.shard().epoch)) && ready;
    if core.untold && core.shared.raft.tell(MetadataEvent::PartTaken).is_ok() {
        core.untold = false;
    }
    let (linked, copying, heard) = match &core.link {
        Some(link) => (link.is_whole(), link.is_copying(), link.heard()),
        None => (false, false, 0),
    };
    let whole_before = core.whole_at.filter(|_| member.role() == Role::Replica && !copying);
    // A copy stays whole when its primary is gone, until something is copied anew. It is as old as the first record that waits.
    core.whole_at = core.applier.applied_until(heard).filter(|_| linked).or(whole_before);
    let until = match (core.whole_at, core.shared.views.rules().replica_max_lag) {
        (None, _) => 0,
        (Some(_), 0) => u64::MAX,
        (Some(heard), max_lag) => heard.saturating_add(max_lag),
    };
    core.align();
    replication.readable_until.store(until, Ordering::Relaxed);
    let reports = core.conversations.iter().filter_map(|(grant, conversation)| {
        let (online, acked, heard) = conversation.standing()?;
        Some(ReplicaReport {
            node: grant.node,
            online,
            in_sync: member.shard().is_in_sync(*grant),
            acked,
            applied: conversation.applied,
            synced: conversation.synced,
            heard,
        })
    });
    let mut report = replication.report.lock();
    let mut replicas = std::mem::take(&mut report.replicas);
    replicas.clear();
    replicas.extend(reports);
    replicas.sort_unstable_by_key(|replica| replica.node);
    let (role, offset) = (Some(member.role()), core.effects.log.end());
    let lost = match member.role() {
        Role::Replica if linked => 0,
        Role::Replica if report.linked => clock::lease(),
        Role::Replica => report.lost,
        Role::Primary => 0,
    };
    let has_copy = member.log().history() == Some(History(member.shard().history));
    let is_serving = member.standing().is_some_and(|standing| standing.serving);
    *report = Report { role, offset, has_copy, is_serving, linked, copying, heard, lost, replicas };
}
