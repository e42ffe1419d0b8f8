//! What has to be done again and again: expiry, eviction, idle clients, samples. Each within a budget.
//!
//! Each round is short and yields to the connections of its thread, so that a million keys that expire together do not stop
//! anybody. What is due and what was not done is the engine's to know.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::Node;
use crate::clock;
use crate::memory;
use crate::net::connection::EngineSide;
use crate::net::io_thread::Thread;
use crate::telemetry::events::{Event, Sample};

/// How often each IO thread looks for keys whose time has come.
const EXPIRE_EVERY: Duration = Duration::from_millis(50);

/// How many keys it removes before it lets the connections run again.
const EXPIRE_BUDGET: usize = 256;

/// How many keys it evicts before it lets the connections run again.
const EVICT_BUDGET: usize = 256;

/// How often the momentary rates are sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);

/// How far the wall clock may be from the node's time before somebody is told.
const APART: Duration = Duration::from_secs(1);

/// Who has fewer commands to run in a second serves nobody to speak of.
const FEW_PER_SECOND: u64 = 100;

/// Clients to be ended are looked for once in so many samples.
const SAMPLES_PER_CLIENT_CHECK: u32 = 10;

/// Removes keys whose deadline has passed, or that must make room, and has what is gone freed. Runs on every IO thread.
pub(crate) async fn expire(thread: Rc<Thread>) {
    let mut ticks = interval(EXPIRE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due = ticks.tick().await;
        if let Some(cluster) = &thread.node.cluster {
            cluster.replication().note_latency(due.elapsed());
        }
        while expire_some(&thread) >= EXPIRE_BUDGET {
            tokio::task::yield_now().await;
        }
        while evict_some(&thread) {
            tokio::task::yield_now().await;
        }
        if thread.node.engine.lazyfree().pending > 0 {
            thread.node.freeing.wake();
        }
    }
}

/// Works on the data between the commands of clients; none if it may not be changed now.
fn between_commands<R>(thread: &Thread, work: impl FnOnce(&mut EngineSide) -> R) -> Option<R> {
    let node = &thread.node;
    let mut scratch = thread.scratch.borrow_mut();
    // Others are at work, or a script is: there will be another time.
    let _turn = thread.seat.try_turn()?;
    // Who has begun a pause waits for the turns that there were.
    if node.pause.is_on(clock::now()) {
        return None;
    }
    scratch.engine.refresh(node);
    let done = work(&mut scratch.engine);
    thread.tap.bring_in();
    thread.counters.publish(&scratch.engine.stats);
    Some(done)
}

fn expire_some(thread: &Thread) -> usize {
    let node = &thread.node;
    // A replica hears from its primary what has expired.
    let follows = node.role.is_replica();
    let rests = !follows && !node.active_expire.load(Ordering::Relaxed);
    if rests {
        return 0;
    }
    let began = clock::monotonic();
    let removed = between_commands(thread, |side| {
        let mut cx = side.context(thread, clock::now());
        if follows {
            node.engine.forget_hints(&mut cx);
            return 0;
        }
        node.engine.expire_due(&mut cx, EXPIRE_BUDGET)
    });
    let milliseconds = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let threshold = node.config.settings().latency.threshold;
    if threshold > 0 && milliseconds >= threshold {
        let second = clock::since_epoch().as_secs();
        node.telemetry.events.add(Event::ExpireCycle, Sample { second, milliseconds });
    }
    removed.unwrap_or(0)
}

/// Evicts keys if memory is short although nobody writes; whether more may have to go.
fn evict_some(thread: &Thread) -> bool {
    let settings = thread.node.config.settings();
    if settings.eviction.is_none() || !memory::is_over_limit(&settings) || thread.node.role.is_replica() {
        memory::note_exhausted(false);
        return false;
    }
    let removed = between_commands(thread, |side| {
        let removed = |side: &EngineSide| side.stats.evicted_keys + side.stats.expired_keys;
        let before = removed(side);
        side.make_room(thread, clock::now(), EVICT_BUDGET);
        removed(side) > before
    });
    let is_over = memory::is_over_limit(&settings);
    memory::note_exhausted(is_over && removed == Some(false) && thread.node.engine.lazyfree().pending == 0);
    is_over && removed == Some(true)
}

/// Samples the counters; ends idle clients and those that do not take what they are sent. Runs on the main thread.
pub(crate) async fn watch(node: &Node) {
    let mut ticks = interval(SAMPLE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sample = 0u32;
    // A node of a cluster begins as one that does not serve.
    let (mut served, mut is_apart) = (false, false);
    loop {
        ticks.tick().await;
        let now = clock::now();
        is_apart = tell_apart(clock::follow_wall_clock(), is_apart);
        node.telemetry.sample(now.0);
        node.peak.sample();
        node.feed.note_memory();
        if let Some(cluster) = &node.cluster {
            cluster.replication().set_serves_clients(node.telemetry.rates().ops_per_sec >= FEW_PER_SECOND);
            node.freeing.note_moves(cluster.topology().migrations().iter().any(|one| !one.has_ended()));
        }
        served = tell_cluster_state(node, served);
        sample = sample.wrapping_add(1);
        if sample.is_multiple_of(SAMPLES_PER_CLIENT_CHECK) {
            let timeout = node.config.settings().timeout;
            if timeout > 0 {
                node.clients.kill_idle(now, timeout);
            }
            node.clients.kill_over_limit();
            node.feed.keep_alive(&node.config.settings().replication, now);
        }
    }
}

/// Warns of a wall clock that has leapt. Returns whether it is elsewhere than the node's time.
fn tell_apart(by: Duration, was_apart: bool) -> bool {
    let is_apart = by >= APART;
    if is_apart && !was_apart {
        tracing::warn!(
            "The wall clock was set: it is {} s from the time that keys expire by, which follows it slowly; a restart \
             takes it over at once",
            by.as_secs()
        );
    }
    is_apart
}

/// Logs a change of CLUSTER INFO's `cluster_state`, in Redis's words, for which scripts wait. Returns whether it is ok.
fn tell_cluster_state(node: &Node, was_ok: bool) -> bool {
    let Some(cluster) = &node.cluster else { return false };
    let view = cluster.view();
    let is_ok = view.standing.is_ok(cluster.contact(&view));
    if is_ok != was_ok {
        tracing::info!("Cluster state changed: {}", if is_ok { "ok" } else { "fail" });
    }
    is_ok
}
