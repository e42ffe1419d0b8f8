//! Runs a client's KEYS command in steps. Between two it is deferred, and then passes all phases again.

use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::internal::OnBusy;
use nuthatch_proto::resp::ReplyWriter;

use super::batch::Batch;
use super::thread::REPLIES_MAX;
use crate::admin::{Deferral, Flow};
use crate::state::keys::Keys;
use crate::state::memory_wait::Demand;
use crate::state::session::wait::Progress;
use crate::sys::{clock, headroom};

const SLICE: Duration = Duration::from_micros(500);
const LONG: usize = 64 * 1024;

pub(super) fn step(batch: &mut Batch<'_>, pattern: &[u8], reply: &mut ReplyWriter<'_>) -> Flow {
    let node = &*batch.env.thread.node;
    let began = clock::monotonic();
    let mut keys = match batch.session.wait.progress.take() {
        Some(Progress::Keys(keys)) => keys,
        _ => Box::default(),
    };
    let demand = batch.session.wait.memory.demand();
    // A thread builds one long reply at a time, because a full cache evicts keys for each.
    if keys.permit.is_none() && (keys.reply.len() >= LONG || matches!(demand, Demand::Granted(_))) {
        if Arc::strong_count(&batch.env.thread.long_keys) > 1 {
            batch.session.wait.progress = Some(Progress::Keys(keys));
            return Flow::Defer(Deferral::OtherKeys);
        }
        keys.permit = Some(Arc::clone(&batch.env.thread.long_keys));
    }
    reserve(&mut keys, demand);
    let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
    cx.set_on_busy(OnBusy::Defer);
    let mut matches = reply.with_buffer(&mut keys.reply);
    let progress_before = keys.progress;
    let reply_before = matches.mark();
    let mut deferral = loop {
        match keys.progress.step(&node.engine, &cx, batch.session.db, pattern, &mut matches) {
            Ok(true) if began.elapsed() < SLICE => {}
            Ok(true) => break Some(Deferral::Step),
            Ok(false) => break None,
            Err(conflict) => break Some(Deferral::Conflict(conflict)),
        }
    };
    // A handover may have shut slots meanwhile. The step is repeated when their owner is known.
    if node.pause.has_it_miss_slots(batch.env.now) {
        keys.progress = progress_before;
        matches.rewind(reply_before);
        deferral = Some(Deferral::Paused);
    }
    let Some(deferral) = deferral else {
        let mark = reply.deferred_array();
        reply.append(&mut matches);
        reply.finish_array(mark, keys.progress.found);
        if reply.is_cut() {
            // It may restart after a wait for memory, and keeps its permit for that.
            let restart =
                keys.permit.map(|permit| Box::new(Keys { permit: Some(permit), ..Keys::default() }));
            batch.session.wait.progress = restart.map(Progress::Keys);
            return Flow::Done;
        }
        if keys.permit.is_some() {
            node.released.notify_waiters();
        }
        if reply.written() > REPLIES_MAX {
            // The client's account takes over before the exemption ends.
            batch.session.client.set_pending_output(reply.written());
        }
        // The client's next write may depend on any write that it has seen.
        node.effects.log_all_writes();
        // The slow log gets the time of all steps.
        batch.tally.started = batch.tally.started.saturating_sub(keys.spent);
        return Flow::Done;
    };
    keys.spent += began.elapsed();
    keys.exempt.resize(keys.reply.capacity());
    headroom::end_request();
    batch.session.client.hold(keys.reply.capacity());
    batch.session.wait.progress = Some(Progress::Keys(keys));
    Flow::Defer(deferral)
}

/// Takes at once the memory that the command has waited for, because writers would refill it between two steps.
fn reserve(keys: &mut Keys, demand: Demand) {
    if let Demand::Granted(bytes) = demand
        && keys.reply.capacity() == 0
        && headroom::can_allocate_working(bytes)
    {
        // After a failure, the buffer asks again as it grows.
        let _ = keys.reply.try_reserve_exact(bytes);
    }
}
