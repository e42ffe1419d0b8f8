//! Background expiry and eviction, between the commands of an IO thread.
//!
//! Each round is short and yields to the connections of its thread, so that a million keys that expire together do not stop
//! anybody. What is due and what was not done is the engine's to know.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nuthatch_engine::{Demand, Evicted};
use nuthatch_proto::ids::Timestamp;
use tokio::time::{sleep_until, timeout_at};

use super::thread::{EngineSide, Thread};
use crate::admin::search::SLICE;
use crate::ops::indexes;
use crate::state::Node;
use crate::sys::activity::IDLE_PERIOD;
use crate::sys::duty_cycle::DutyCycle;
use crate::sys::memory::BUDGET;
use crate::sys::workers::{DeferredRequest, RELEASED};
use crate::sys::{allocator, clock, timer};
use crate::telemetry::events::{Event, Sample};
use crate::telemetry::stalls::{Cause, Detector, ThreadKind, Timer};
use crate::telemetry::totals::Total;

/// How often each IO thread looks for keys whose time has come.
const EXPIRE_EVERY: Duration = timer::GRID;

/// The same on a replica of a cluster, where no key expires or is evicted.
const REPLICA_EVERY: Duration = timer::GRID.saturating_mul(4);

/// Work that is behind grows with the time that the connections have just taken, so that it keeps up with a flood of writes.
const DUTY: DutyCycle = DutyCycle::percent(25);
const SLICE_MAX: Duration = Duration::from_millis(5);

/// How many keys it removes before it lets the connections run again.
const EXPIRE_BUDGET: usize = 256;

/// How many keys it evicts before it lets the connections run again.
const EVICT_BUDGET: usize = 64;

/// The same for counting keys after accounting per database was turned on.
const COUNT_BUDGET: usize = 4096;

/// Removes keys whose deadline has passed, or that must make room, and has what is gone freed. Runs on every IO thread.
pub(crate) async fn expire(thread: Rc<Thread>) {
    let mut stalls = Detector::new(ThreadKind::Io);
    // The length of the next slice, while work is left.
    let mut slice = None;
    loop {
        if slice.is_none() && may_sleep(&thread.node) {
            let due = timer::next(IDLE_PERIOD);
            thread.node.activity.sleep().await;
            stalls.check(due.elapsed());
        } else if slice.is_none() {
            let has_little_to_do = thread.node.engine.is_passive() && !thread.node.effects.tracking.is_on();
            let due = timer::next(if has_little_to_do { REPLICA_EVERY } else { EXPIRE_EVERY });
            if thread.expiry_skipped.get().is_some_and(|time| time.elapsed() < 2 * EXPIRE_EVERY) {
                // The slot may be free only in the pause after a slow command.
                let _counted = DeferredRequest::new();
                let _ = timeout_at(due, RELEASED.notified()).await;
            } else {
                sleep_until(due).await;
            }
            stalls.check(due.elapsed());
            if let Some(cluster) = &thread.node.cluster {
                cluster.replication().note_latency(due.elapsed());
            }
        }
        thread.node.effects.tracking.tick(may_miss_writes(&thread.node));
        // Other threads learn here of a script that is stuck in a call of Lua's own.
        thread.node.scripts.running.is_busy(clock::now(), thread.node.config.settings().busy_reply_threshold);
        let next_round = timer::next(EXPIRE_EVERY).into_std();
        loop {
            let is_behind = work(&thread, slice.take().unwrap_or_default());
            if !is_behind {
                break;
            }
            slice = Some(SLICE_MAX.min(DUTY.work_after(serve_connections(&mut stalls).await)));
            if clock::monotonic() >= next_round {
                break;
            }
        }
        let _timer = Timer::start(Cause::Memory);
        thread.node.engine.release_codec();
        allocator::collect();
        if thread.node.engine.has_garbage() {
            thread.node.freeing.wake();
        }
    }
}

/// Yields between two steps. The timer does not fire while steps follow each other, so this looks for stalls instead.
async fn serve_connections(stalls: &mut Detector) -> Duration {
    let began = clock::monotonic();
    tokio::task::yield_now().await;
    stalls.check(began.elapsed());
    began.elapsed()
}

/// Does one step of each task, and more until the slice is over. Returns whether work is left.
fn work(thread: &Thread, slice: Duration) -> bool {
    let node = &*thread.node;
    let began = clock::monotonic();
    loop {
        let mut is_behind = expire_some(thread);
        is_behind |= count_memory(node) || evict_some(thread) || refresh_indexes(node);
        if !is_behind || began.elapsed() >= slice {
            return is_behind;
        }
    }
}

fn count_memory(node: &Node) -> bool {
    let _timer = Timer::start(Cause::Memory);
    node.engine.count_memory(COUNT_BUDGET)
}

/// Builds and refreshes search indexes for a millisecond; whether more is left.
fn refresh_indexes(node: &Node) -> bool {
    if !node.engine.has_index_work() || !node.effects.disk.is_loaded() {
        return false;
    }
    let _timer = Timer::start(Cause::Indexes);
    let began = clock::monotonic();
    node.engine.refresh_indexes(&|db, growth| indexes::has_capacity(node, db, growth), &mut || {
        began.elapsed() < SLICE
    })
}

/// During a snapshot, eviction first takes memory for copies of the keys.
pub(super) fn may_evict_now() -> bool {
    nuthatch_engine::snapshot_bytes() == 0 || BUDGET.may_evict_with_copies()
}

/// Whether nothing is due before the next request, or the end of an idle period.
fn may_sleep(node: &Node) -> bool {
    let soon = || Timestamp(node.time().0.saturating_add(IDLE_PERIOD.subsec_millis().into()));
    node.activity.is_idle()
        && !node.effects.tracking.is_on()
        && !node.engine.may_expire_by(soon())
        && !node.engine.has_index_work()
}

/// Whether another node may be accepting writes to this node's keys without it.
fn may_miss_writes(node: &Node) -> bool {
    node.cluster.as_ref().map(|cluster| cluster.replication()).is_some_and(|replication| {
        match node.engine.is_passive() {
            true => !replication.is_readable(),
            false => replication.reign.has_lost_lease(true),
        }
    })
}

/// Works on the data between the commands of clients; none if it may not be changed now.
pub(super) fn between_commands<R>(thread: &Thread, work: impl FnOnce(&mut EngineSide) -> R) -> Option<R> {
    let node = &thread.node;
    let mut scratch = thread.scratch.borrow_mut();
    // Others are at work, or a script is: there will be another time.
    let _turn = thread.seat.try_turn()?;
    // Who has begun a pause waits for the turns that there were.
    if node.pause.is_on(clock::now()) || !node.effects.disk.is_loaded() {
        return None;
    }
    scratch.engine.refresh(node);
    let done = work(&mut scratch.engine);
    thread.tap.bring_in();
    thread.memory.end_batch();
    thread.counters.publish(&scratch.engine.stats);
    Some(done)
}

/// Returns whether more keys may be due, or a wheel is being rebuilt.
fn expire_some(thread: &Thread) -> bool {
    let node = &thread.node;
    // A replica hears from its primary what has expired, except for what its own clients wrote.
    let follows = node.role.is_replica();
    let rests = !follows && !node.active_expire.load(Ordering::Relaxed);
    if rests || node.snapshots.is_congested() {
        return false;
    }
    let _timer = Timer::start(Cause::Expiry);
    let began = clock::monotonic();
    let mut is_rebuilding = false;
    let is_behind = between_commands(thread, |side| {
        let before = side.stats;
        let mut cx = side.context(thread, clock::now());
        is_rebuilding = node.engine.rebuild_step(cx.now);
        let is_behind = if follows {
            let budget = if node.active_expire.load(Ordering::Relaxed) { EXPIRE_BUDGET } else { 0 };
            node.effects.feed.local_expiry.expire_due(&node.engine, &mut cx, budget) >= EXPIRE_BUDGET
        } else {
            let step = node.engine.expire_step(&mut cx, EXPIRE_BUDGET);
            if step.has_skipped {
                thread.expiry_skipped.set(Some(began));
            }
            step.is_behind
        };
        Total::ActivelyExpiredKeys.add(cx.stats.expired_keys - before.expired_keys);
        Total::ActivelyExpiredFields.add(cx.stats.expired_fields - before.expired_fields);
        Total::ExpiryBudgetsReached.add(is_behind.into());
        is_behind
    });
    Total::ExpiryMicroseconds.add(u64::try_from(began.elapsed().as_micros()).unwrap_or(0));
    let milliseconds = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let threshold = node.config.settings().latency.threshold;
    if threshold > 0 && milliseconds >= threshold {
        let second = clock::wall().as_secs();
        node.telemetry.events.add(Event::ExpireCycle, Sample { second, milliseconds });
    }
    if is_behind == Some(false) {
        node.telemetry.note_expiry_caught_up(clock::now());
    }
    is_rebuilding || is_behind == Some(true)
}

/// Evicts keys if memory is short although nobody writes; whether more may have to go.
pub(super) fn evict_some(thread: &Thread) -> bool {
    let settings = thread.node.config.settings();
    let rules = &settings.memory;
    let over_limit = rules.databases.iter().enumerate().filter(|(db, own)| {
        rules.policy(Some(*db)).is_some()
            && own.limit > 0
            && thread.node.engine.memory_exceeds(*db, own.limit)
            && !thread.node.engine.can_compress(Some(*db), Demand::Load)
    });
    let is_over =
        || BUDGET.has_excess(settings.maxmemory) && !thread.node.engine.can_compress(None, Demand::Load);
    let is_due = || is_over() || over_limit.clone().next().is_some();
    if !settings.evicts || !is_due() || thread.node.role.is_replica() {
        BUDGET.set_nothing_to_evict(false);
        return false;
    }
    if !may_evict_now() {
        return false;
    }
    let _timer = Timer::start(Cause::Eviction);
    let mut has_no_keys = false;
    let removed = between_commands(thread, |side| {
        let removed = |side: &EngineSide| side.stats.evicted_keys + side.stats.expired_keys;
        let before = removed(side);
        over_limit.clone().for_each(|(db, _)| _ = side.trim_database(thread, clock::now(), db, EVICT_BUDGET));
        if is_over() {
            has_no_keys = side.trim_node(thread, clock::now(), EVICT_BUDGET) != Evicted::Key;
        }
        removed(side) > before
    });
    let is_freeing = thread.node.engine.lazyfree().pending > 0 || thread.node.engine.has_dropped_index();
    BUDGET.set_nothing_to_evict(is_over() && has_no_keys && removed == Some(false) && !is_freeing);
    is_due() && removed == Some(true)
}
