//! Frees memory for requests that wait: between the commands of an IO thread, or in the middle of one.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_budget::{Demand, Load};
use nuthatch_engine::Evicted;
use nuthatch_proto::command_table::{keys, lookup};
use nuthatch_proto::resp::Args;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::eviction::{FREED_AT_ONCE, owns_data};
use super::expiry::{evict_some, may_evict_now};
use super::thread::{EngineSide, Thread};
use crate::admin::resolve::resolve;
use crate::effects::tap::Tap;
use crate::state::session::Session;
use crate::sys::headroom::RequestMemory;
use crate::sys::memory::{self, BUDGET};
use crate::sys::{allocator, clock};
use crate::telemetry::counters::ThreadCounters;

/// How long a request waits for one step of the memory controller.
const STEP_TIMEOUT: Duration = Duration::from_millis(50);

/// How many keys a blocked thread evicts before it looks whether it can go on.
const BLOCKED_ROUND: usize = 1024;

/// How many keys of a waiting request eviction spares.
const SPARED_MAX: usize = 64;

/// Evicts for reservations. Runs on every IO thread.
pub(crate) async fn serve_demand(thread: Rc<Thread>) {
    let own = Rc::downgrade(&thread);
    let mut beside = None;
    thread.memory.evictor.set(Some(Box::new(move |is_writing| {
        own.upgrade().is_some_and(|thread| {
            beside.get_or_insert_with(|| Beside::new(&thread)).evict(&thread, is_writing)
        })
    })));
    loop {
        BUDGET.process.eviction_due.notified().await;
        evict_excess(&thread).await;
    }
}

async fn evict_excess(thread: &Thread) {
    while evict_some(thread) {
        yield_now().await;
    }
    allocator::collect();
}

/// Waits until a deferred request has its reservation, or else for the controller's next step.
pub(crate) async fn wait(thread: &Thread, session: &Session, args: Args<'_>, request: &mut RequestMemory) {
    // A wait for the disk or for subscribers would keep the controller spinning.
    if thread.node.snapshots.is_congested() || thread.node.snapshots.is_freeing() || BUDGET.has_many_pushes()
    {
        tokio::time::sleep(BUDGET.publisher_delay().max(Duration::from_millis(1))).await;
    }
    let mut demand = request.demand();
    if !matches!(demand, Demand::Asked(_)) {
        evict_excess(thread).await;
        let stepped = BUDGET.process.stepped.notified();
        // A wait for slow clients would keep the controller spinning.
        if !BUDGET.has_load(Load::Overfull) {
            memory::wake();
        }
        // A step may take long, and deletions may free the memory meanwhile.
        let _ = timeout(STEP_TIMEOUT, stepped).await;
    }
    if let Demand::Asked(bytes) | Demand::Granted(bytes) = demand {
        let mut spared = Vec::new();
        session.client.set_awaits_reply(request.awaits_reply());
        let is_free = poll_fn(|cx| {
            let poll = session.client.poll_reserve(cx.waker(), bytes, 0);
            // The keys of all queued requests could be the whole cache.
            if poll.is_pending() && spared.is_empty() && !session.client.is_queued_for_memory() {
                spared.extend(named_keys(session, args).map(|key| thread.node.engine.spare(key)));
            }
            poll
        })
        .await;
        session.client.set_awaits_reply(false);
        demand = if is_free { Demand::Granted(bytes) } else { Demand::Refused };
    }
    request.set_demand(demand, clock::since_epoch());
}

/// The first keys of a request, or of its transaction.
fn named_keys<'a>(session: &'a Session, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    let own = resolve(args.get(0).and_then(lookup), args).ok().map(|spec| (spec, args));
    let queued = session.multi.queue.iter().flat_map(|queue| queue.requests());
    let keys_of = |(spec, args)| keys(spec, args).into_iter().flatten().map(move |key| Args::at(args, key));
    own.into_iter().chain(queued).flat_map(keys_of).take(SPARED_MAX)
}

/// Evicts in the middle of a request, under its execution guard. With effects of its own it acts like another thread, so replicas
/// get the deletions before the writes that needed their memory.
struct Beside {
    side: EngineSide,
    tap: Rc<Tap>,
    counters: Arc<ThreadCounters>,
}

impl Beside {
    fn new(thread: &Thread) -> Self {
        let counters = thread.node.telemetry.thread();
        let tap = Rc::new(Tap::new(Arc::clone(&counters), Arc::clone(&thread.node.effects)));
        Self {
            side: EngineSide::new(clock::since_epoch().subsec_nanos().into(), &thread.node.config),
            tap,
            counters,
        }
    }

    /// Returns false if the data is above its limit, and no key is within reach.
    fn evict(&mut self, thread: &Thread, is_writing: bool) -> bool {
        let node = &*thread.node;
        // A pause waits for the writes that have begun, and allows no other change.
        let is_paused = !is_writing && node.pause.is_on(clock::now());
        if is_paused || !owns_data(node) || !node.effects.disk.is_loaded() {
            return false;
        }
        self.side.refresh(node);
        if !self.side.settings.notice_classes.is_empty() {
            BUDGET.note_burst(clock::since_epoch());
        }
        self.side.charts.beside = Some((Rc::clone(&self.tap), Arc::new(thread.in_use.take())));
        let now = clock::now();
        let mut evicted = Evicted::Key;
        for _ in 0..BLOCKED_ROUND {
            if evicted != Evicted::Key || !BUDGET.is_above_limit(0, 0) || !may_evict_now() {
                break;
            }
            if node.engine.reclaim(FREED_AT_ONCE) == 0 && !node.snapshots.is_freeing() {
                evicted = self.side.evict_any(thread, now);
            }
        }
        let in_use = self.side.charts.beside.take().and_then(|(_, in_use)| Arc::into_inner(in_use));
        thread.in_use.replace(in_use.expect("the charts have let go of it"));
        self.tap.bring_in();
        self.counters.publish(&self.side.stats);
        evicted == Evicted::Key
    }
}
