//! Periodic work of the main thread: samples, client timeouts and changes of the cluster state.
//!
//! None of it touches keys; `dispatch/expiry` does that.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep_until;

use crate::clients::pubsub::Pubsub;
use crate::cluster::control::MetadataHandle;
use crate::cluster::metadata::View;
use crate::net::balancer::Balancer;
use crate::net::io_thread::IoThread;
use crate::ops::clock::Watcher;
use crate::ops::readiness::Readiness;
use crate::state::Node;
use crate::state::shutdown::Stage;
use crate::sys::{clock, memory, timer};
use crate::telemetry::totals::Total;

/// How often the momentary rates are sampled.
const SAMPLE_EVERY: Duration = timer::GRID.saturating_mul(2);

/// Who has fewer commands to run in a second serves nobody to speak of.
const FEW_PER_SECOND: u64 = 100;

/// How often clients are checked for timeouts and limits.
const CLIENT_CHECK_MS: u64 = 950;

/// Whether the node's data comes from a file or another node.
pub(super) fn is_loading(node: &Node) -> bool {
    !node.effects.disk.is_loaded()
        || node.role.is_loading()
        || node.role.is_replica()
        || node.engine.is_passive()
        || node.engine.is_frozen()
}

/// Whether clients wait to be told of changes to the data.
fn has_listeners(node: &Node) -> bool {
    node.effects.tracking.is_on() || node.pubsub.may_hear_events() || node.clients.blocked() > 0
}

/// Samples the counters; ends idle clients and those that do not take what they are sent. Runs on the main thread.
pub(crate) async fn watch(node: &Arc<Node>, threads: &[IoThread]) {
    let mut balancer = Balancer::new(threads);
    let (mut checked, mut seen) = (clock::now(), 0);
    // A node of a cluster begins as one that does not serve.
    let (mut served, mut clocks) = (false, Watcher::default());
    loop {
        if node.activity.is_idle() {
            node.activity.sleep().await;
        } else {
            node.freeing.control.note_activity();
            sleep_until(timer::next(SAMPLE_EVERY)).await;
        }
        node.activity.age();
        // Replicas and migration targets change without requests.
        let changes = node.changes();
        if std::mem::replace(&mut seen, changes) != changes {
            node.activity.note();
        }
        let now = clock::now();
        clocks.tick(node).await;
        node.telemetry.sample(now.0);
        node.peak.sample();
        balancer.tick();
        if memory::BUDGET.has_excess(node.config.settings().maxmemory) {
            node.activity.note();
            Total::OverLimit.add(SAMPLE_EVERY.subsec_millis().into());
            Total::CurrentOverLimit.add(SAMPLE_EVERY.subsec_millis().into());
        } else {
            Total::CurrentOverLimit.clear();
        }
        node.freeing.control.set_loading(is_loading(node));
        node.freeing.control.set_paused(node.pause.is_on(now));
        Readiness::of(node);
        node.update_history_time();
        node.effects.feed.resize_backlog(node.config.settings().replication.backlog);
        node.effects.feed.note_memory();
        if let Some(cluster) = &node.cluster {
            let rates = node.telemetry.rates();
            cluster.replication().set_serves_clients(rates.ops_per_sec >= FEW_PER_SECOND);
            if rates.has_lookups {
                cluster.replication().note_reader();
            }
            node.freeing.note_moves(cluster.topology().migrations().iter().any(|one| !one.has_ended()));
            served = tell_cluster_state(cluster, served);
        }
        if now.0.saturating_sub(checked.0) >= CLIENT_CHECK_MS {
            checked = now;
            let timeout = node.config.settings().timeout;
            if timeout > 0 {
                node.clients.kill_idle(now, timeout);
            }
            node.clients.kill_over_limit();
            node.cursors.review();
            if node.engine.definitions().iter().any(|(_, schema)| schema.idle_timeout().is_some()) {
                node.temporary_indexes.notify_one();
            }
            if let Some(cluster) = &node.cluster
                && node.engine.is_passive()
                && has_listeners(node)
            {
                cluster.replication().note_reader();
            }
            let is_ending = node.ending.last().stage == Stage::Final;
            node.effects.feed.keep_alive(&node.config.settings().replication, now, is_ending);
            node.effects.feed.expire_backlog(&node.engine, node.config.settings().replication.backlog_ttl);
        }
    }
}

/// Logs a change of CLUSTER INFO's `cluster_state`, in Redis's words, for which scripts wait. Returns whether it is ok.
fn tell_cluster_state(cluster: &MetadataHandle, was_ok: bool) -> bool {
    let view = cluster.view();
    let is_ok = view.standing.is_cluster_ok(&view.topology, cluster.shared.raft.contact(&view))
        && !cluster.is_starting(&view);
    if is_ok != was_ok {
        tracing::info!("Cluster state changed: {}", if is_ok { "ok" } else { "fail" });
    }
    is_ok
}

/// Takes away subscriptions for as long as views come.
pub(crate) async fn sweep_shard_channels(pubsub: &Pubsub, mut views: watch::Receiver<Arc<View>>) {
    while views.changed().await.is_ok() {
        let view = Arc::clone(&views.borrow_and_update());
        let mine = view.topology.node(view.me).map(|node| node.shard);
        pubsub.sweep(|slot| view.topology.owner(slot).is_some_and(|shard| Some(shard.id) == mine));
    }
}
