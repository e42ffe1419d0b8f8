//! How a server ends when a signal or SHUTDOWN tells it to: what it does before nobody can take it back.
//!
//! A standalone node first lets those who follow it catch up, for `shutdown-timeout` at most: writes wait meanwhile, and reads do not.
//! Then it saves, if it is to. If that fails it goes on, as if nothing had been said. Otherwise it stops ([`Node::stop`]); a node of
//! a cluster then lets others take over. Scripts run on until all of that is done: see [`crate::effects::Effects::close`] for one that does not
//! end by then.
//!
//! One attempt is on at a time. Who asks meanwhile hears how that one goes, as in Redis.
//!
//! Neighbours: `server` hears the signals and takes the parts down, `admin/server` reads SHUTDOWN.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::maintenance::announce_moving;
use super::save;
use crate::clients::ListenerKind;
use crate::clients::pause::Switch;
use crate::cluster::control::MetadataHandle;
use crate::state::Node;
use crate::state::shutdown::{Attempt, DRAIN_BUSY_AFTER, DRAIN_IDLE, DRAIN_TIMEOUT, Stage};
use crate::sys::clock;

/// How often it is looked how far replicas are, and how long for a command that runs.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const TURNS_WITHIN: Duration = Duration::from_millis(1);

/// How the server is to end.
pub(crate) type Wish = nuthatch_config::ShutdownOptions;

/// What became of the wish that the server go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Abort {
    /// It does.
    Done,
    /// Nobody has told it to end.
    NotEnding,
    /// It saves for the last time, or hands over.
    TooLate,
}

/// Ends the wait for replicas, and the attempt with it.
pub(crate) fn abort(node: &Node) -> Abort {
    let last = node.ending.last();
    let let_go = || node.pause.let_go(Switch::CatchingUp);
    match last.stage {
        _ if node.is_ending() => Abort::TooLate,
        Stage::Over => Abort::NotEnding,
        Stage::CatchingUp if node.ending.advance(last, Stage::Over, let_go).is_some() => Abort::Done,
        Stage::CatchingUp | Stage::Final => Abort::TooLate,
    }
}

/// Whether `safe` forbids the shutdown, because this node is a primary with slots.
pub(crate) fn is_unsafe(node: &Node, wish: Wish) -> bool {
    let Some(cluster) = node.cluster.as_ref().filter(|_| wish.safe && !wish.force) else { return false };
    let view = cluster.view();
    view.topology
        .shard_of(view.me)
        .is_some_and(|shard| shard.primary.node == view.me && view.topology.has_slots(shard.id))
}

/// Whether there is something to do before the node stops.
pub(crate) fn takes_time(node: &Node, wish: Wish) -> bool {
    saves(node, wish) || waits_for_replicas(node, wish)
}

/// While the data is being replaced there is only a part of it, which is never saved.
fn saves(node: &Node, wish: Wish) -> bool {
    wish.save.unwrap_or(!node.config.settings().save_points.is_empty()) && save::has_whole_data(node)
}

/// A cluster node saves after it has stopped, when a failure can no longer keep it running. So it also saves beforehand if it
/// was told to, if saves are failing, or if its memory is the only copy.
fn saves_before_stopping(node: &Node, wish: Wish) -> bool {
    let has_other_copy = node.effects.disk.is_logging()
        || node.engine.is_passive()
        || node.replicas_heard_within(1, clock::now()) > 0;
    saves(node, wish)
        && (!node.in_cluster() || wish.save.is_some() || node.persistence.has_failed() || !has_other_copy)
}

/// What a node passes on that it is sent itself, its followers can have from there.
fn waits_for_replicas(node: &Node, wish: Wish) -> bool {
    let may_wait = !wish.now && node.config.settings().replication.shutdown_timeout > 0;
    may_wait && !node.in_cluster() && !node.role.is_replica() && node.effects.feed.is_awaited()
}

/// `cluster-shutdown-wait`, in seconds.
fn shutdown_wait(node: &Node) -> u64 {
    node.config.settings().cluster.shutdown_wait
}

/// Ends the node, but not at once if its cluster needs it: orchestrators do not know the shards.
pub(crate) async fn on_signal(node: Arc<Node>, wish: Wish) {
    if is_unsafe(&node, wish) {
        return tracing::error!(
            "Not shutting down: `safe` is set, and this node is a primary with slots. Fail over first"
        );
    }
    if let Some(cluster) = &node.cluster {
        stay_while_needed(&node, cluster, wish).await;
        cluster.mark_exiting();
    }
    end(node, wish).await;
}

/// Waits until the cluster can spare this node or stops as a whole, for at most `cluster-shutdown-wait`.
async fn stay_while_needed(node: &Node, cluster: &MetadataHandle, wish: Wish) {
    let seconds = shutdown_wait(node);
    if seconds == 0 || wish.now {
        return;
    }
    let Err(reason) = cluster.try_exit().await else { return };
    tracing::warn!(reason, seconds, "Delaying the shutdown until another node is back");
    let disk = &node.effects.disk;
    let is_persistent = saves(node, wish) || (disk.is_logging() && !disk.log.is_failing());
    tokio::select! {
        () = cluster.await_exit() => {}
        () = cluster.await_full_stop(is_persistent) => tracing::info!("Shutting down with the whole cluster"),
        () = sleep(Duration::from_secs(seconds)) => {
            tracing::warn!("Shutting down although the cluster still needs this node");
        }
    }
}

/// Does what is to be done before the node stops, and has it stop; `false` if it goes on instead.
pub(crate) async fn end(node: Arc<Node>, wish: Wish) -> bool {
    let waits = waits_for_replicas(&node, wish);
    let hold = || {
        if waits {
            node.pause.hold(Switch::CatchingUp, clock::now());
        }
    };
    let attempt = match node.ending.begin(hold) {
        Ok(attempt) => attempt,
        Err(other) => {
            return tokio::select! {
                () = node.ending.given_up(other) => false,
                () = node.stopped() => true,
            };
        }
    };
    if waits {
        let_catch_up(&node, wish, attempt).await;
    }
    let Some(attempt) = node.ending.advance(attempt, Stage::Final, || ()) else { return false };
    node.persistence.save_at_exit.store(node.in_cluster() && saves(&node, wish), Ordering::Relaxed);
    let ends = !saves_before_stopping(&node, wish) || save::save_and_end(&node, wish.force).await;
    if ends {
        node.stop();
    } else if !node.is_ending() {
        node.persistence.save_at_exit.store(false, Ordering::Relaxed);
        node.ending.advance(attempt, Stage::Over, || node.pause.let_go(Switch::CatchingUp));
    }
    ends
}

/// Waits until those who follow have everything, the time is over, or the attempt is.
async fn let_catch_up(node: &Node, wish: Wish, attempt: Attempt) {
    let patience = Duration::from_secs(node.config.settings().replication.shutdown_timeout);
    let begun = Instant::now();
    tracing::info!("Waiting for replicas before shutting down.");
    while node.ending.last() == attempt && !have_caught_up(node, wish) {
        if begun.elapsed() >= patience {
            tracing::warn!("Shutting down although some replicas have not caught up");
            return;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Whether all followers have everything.
fn have_caught_up(node: &Node, wish: Wish) -> bool {
    // Who says that nothing is to be saved does not wait for a script either: what it writes is not passed on.
    let threshold = node.config.settings().busy_reply_threshold;
    let is_cut = wish.save == Some(false) && node.scripts.running.is_busy(clock::now(), threshold);
    if !is_cut && !node.engine.turns_have_ended(TURNS_WITHIN) {
        return false;
    }
    node.effects.feed.have_all(node.effects.feed.request_acks())
}

/// Lets no further write run, so that the IO threads can answer all that did.
pub(crate) fn stop_writes(node: &Node) {
    const TIMEOUT: Duration = Duration::from_millis(100);
    node.pause.hold(Switch::CatchingUp, clock::now());
    node.engine.turns_have_ended(TIMEOUT);
}

/// Gives the load balancer time to see that readiness fails, and then waits until the connections to the ports that forward have closed.
async fn drain(node: &Node, cluster: &MetadataHandle) {
    let ports = node.config.settings().forwarding_ports();
    if ports == [0; 4] {
        return;
    }
    let delay = node.config.settings().proxy.drain_delay;
    sleep(delay).await;
    node.listening.close(&ports);
    let moving_id = clock::wall().as_millis() as u64;
    announce_moving(node, moving_id);
    let since = node.draining_since.get_or_init(clock::monotonic);
    let clients = || node.clients.count_at(ListenerKind::Proxy) + node.clients.count_memcached();
    tracing::info!(clients = clients(), "Draining the proxy port");
    loop {
        node.clients.all().iter().filter(|client| client.is_proxied()).for_each(|client| client.interrupt());
        sleep(DRAIN_IDLE / 4).await;
        if clients() == 0 {
            break;
        }
        // A client that has just connected may have subscribed since.
        announce_moving(node, moving_id);
        if since.elapsed() >= DRAIN_TIMEOUT {
            return tracing::warn!(
                clients = clients(),
                "Shutting down before all proxy clients have their replies"
            );
        }
    }
    // Their last messages.
    let end = Instant::now() + DRAIN_BUSY_AFTER.min(DRAIN_TIMEOUT.saturating_sub(since.elapsed()));
    while cluster.broadcast().is_busy() && Instant::now() < end {
        sleep(LOOK_EVERY).await;
    }
}

/// Drains, hands over, and keeps answering until the proxy ports have stopped sending here. A write in transit would be `UNCERTAIN`.
pub(crate) async fn leave(node: &Node, cluster: &MetadataHandle) {
    const QUIET: Duration = Duration::from_millis(300);
    const WAITS_MAX: usize = 10;
    const LEAVE_MIN: Duration = Duration::from_millis(200);
    cluster.mark_exiting();
    drain(node, cluster).await;
    if cluster.is_proxy_only() {
        // It has nothing to hand over, and the cluster forgets a node that could not leave.
        let drained_for = node.draining_since.get().map_or(Duration::ZERO, std::time::Instant::elapsed);
        let _ = timeout(DRAIN_TIMEOUT.saturating_sub(drained_for).max(LEAVE_MIN), cluster.leave()).await;
        return;
    }
    if shutdown_wait(node) > 0 {
        tokio::join!(cluster.announce_stop(), cluster.leave());
    } else {
        cluster.leave().await;
    }
    if !node.clients.has_had_channels() {
        return;
    }
    for _ in 0..WAITS_MAX {
        let since = clock::now();
        sleep(QUIET).await;
        if !node.clients.has_active_channels(since) {
            break;
        }
    }
}
