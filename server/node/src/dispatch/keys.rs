//! Runs a client's KEYS and DBSIZE on a large database. Each describes the moment at which it began, while other commands go on.
//! KEYS runs in [steps](crate::state::stepper).

use std::task::{Poll, Waker};
use std::time::Duration;

use nuthatch_budget::{RESERVED_FROM, Share};
use nuthatch_engine::{Conflict, KeysProgress, Moment, OnBusy};
use nuthatch_proto::memory::Purpose;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::encode::REPLY_TOO_LARGE;

use super::batch::Batch;
use super::thread::REPLIES_MAX;
use crate::state::deferral::{Condition, Flow};
use crate::state::keys::Keys;
use crate::state::session::wait::Progress;
use crate::state::stepper::{Need, Stepper};
use crate::sys::headroom::OnShortage;
use crate::sys::memory::BUDGET;
use crate::sys::{clock, headroom};

const SLICE: Duration = Duration::from_micros(500);
const FIRST_CAPACITY: usize = 4096;
const JOURNAL_BYTES_MIN: usize = 1 << 20;

/// In the thread's queue of scans, all KEYS commands count as alike.
const SHAPE: u64 = 0;

/// Why a step has not answered the command.
enum Stop {
    Wait(Condition),
    NoMemory,
}

/// `None` if another thread is about to take the global lock.
fn begin_moment(batch: &mut Batch<'_>, pattern: Option<&[u8]>) -> Option<Moment> {
    let thread = batch.env.thread;
    let now = batch.engine.context(thread, batch.env.now).now;
    let bytes_max = (headroom::available() / 4).max(JOURNAL_BYTES_MIN);
    let engine = &thread.node.engine;
    engine.alone_to_read(&thread.seat, || engine.begin_moment(batch.session.db, now, pattern, bytes_max))
}

pub(super) fn count(batch: &mut Batch<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let Some(moment) = begin_moment(batch, None) else { return batch.session.retry(Conflict::SUSPENDED) };
    let node = &batch.env.thread.node;
    let report = node.engine.report(batch.env.on_busy);
    let count = report.count_keys(batch.session.db, &moment);
    if let Err(conflict) = report.check() {
        return batch.session.retry(conflict);
    }
    // Slots may have been shut while it went through them.
    if node.pause.has_it_miss_slots(batch.env.now) {
        return batch.session.retry(Condition::Unpaused);
    }
    // The client's next write may depend on any write that it has seen.
    node.effects.log_all_writes();
    reply.count(count);
    Flow::Done
}

pub(super) fn step(batch: &mut Batch<'_>, pattern: &[u8], reply: &mut ReplyWriter<'_>) -> Flow {
    let began = clock::monotonic();
    let mut keys = if let Some(Progress::Keys(keys)) = batch.session.wait.progress.take() {
        keys
    } else {
        let Some(moment) = begin_moment(batch, Some(pattern)) else {
            return batch.session.retry(Conflict::SUSPENDED);
        };
        Box::new(Keys {
            stepper: Stepper::new(),
            progress: KeysProgress::new(batch.session.db),
            moment,
            reply: Vec::new(),
            capacity: FIRST_CAPACITY,
            spent: Duration::ZERO,
        })
    };
    keys.progress.commit(&keys.moment);
    let (progress_before, len_before) = (keys.progress, keys.reply.len());
    let mut outcome = Ok(true);
    while matches!(outcome, Ok(true)) && began.elapsed() < SLICE {
        outcome = reserve(batch, &mut keys).and_then(|()| advance(batch, &mut keys, pattern, reply));
    }
    // A handover may have shut slots meanwhile. The step is repeated when their owner is known.
    if batch.env.thread.node.pause.has_it_miss_slots(batch.env.now) {
        keys.progress = progress_before;
        keys.reply.truncate(len_before);
        outcome = Err(Stop::Wait(Condition::Unpaused));
    }
    let condition = match outcome {
        // The next attempt takes the global lock instead.
        _ if keys.moment.is_void() => Condition::Step,
        Ok(true) => Condition::Step,
        Err(Stop::Wait(condition)) => condition,
        Ok(false) => return answer(batch, &mut keys, reply),
        Err(Stop::NoMemory) => {
            reply.error(REPLY_TOO_LARGE);
            return Flow::Done;
        }
    };
    keys.spent += began.elapsed();
    batch.session.wait.progress = Some(Progress::Keys(keys));
    batch.session.retry(condition)
}

/// Gives the reply the capacity that it needs.
fn reserve(batch: &Batch<'_>, keys: &mut Keys) -> Result<(), Stop> {
    let Keys { stepper, reply, capacity, .. } = keys;
    let growth = capacity.saturating_sub(reply.capacity());
    // Long replies take turns, because a full cache evicts keys for each.
    if *capacity > RESERVED_FROM && !stepper.has_permit(&batch.env.thread.scans, || SHAPE) {
        stepper.need = Need::Permit;
        return Err(Stop::Wait(Condition::Step));
    }
    if growth == 0 {
        return Ok(());
    }
    let client = &batch.session.client;
    let is_granted = if stepper.failure.is_some() {
        Poll::Ready(false)
    } else if reply.len() <= BUDGET.share(Share::Request) {
        stepper.memory.poll_reserve(client, Waker::noop(), *capacity)
    } else {
        Poll::Ready(headroom::reserve(growth, OnShortage::Fail).is_ok())
    };
    if is_granted.is_pending() {
        stepper.need = Need::Memory(*capacity);
        return Err(Stop::Wait(Condition::Step));
    }
    if is_granted == Poll::Ready(false) || headroom::reserve(growth, OnShortage::Exceed).is_err() {
        return Err(Stop::NoMemory);
    }
    stepper.memory.hold(client, *capacity);
    reply.try_reserve_exact(*capacity - reply.len()).map_err(|_| Stop::NoMemory)
}

/// Adds the next few matches, or takes them back if they need more capacity. Returns whether the command goes on.
fn advance(
    batch: &mut Batch<'_>,
    keys: &mut Keys,
    pattern: &[u8],
    reply: &ReplyWriter<'_>,
) -> Result<bool, Stop> {
    let mut cx = batch.engine.context(batch.env.thread, batch.env.now);
    cx.set_on_busy(OnBusy::Defer);
    let mut matches = reply.with_buffer(&mut keys.reply).metered(&|_| false, Purpose::ReadReply);
    let (progress_before, reply_before) = (keys.progress, matches.mark());
    let has_more = keys
        .progress
        .step(&batch.env.thread.node.engine, &cx, Some(&keys.moment), pattern, &mut matches)
        .map_err(|conflict| Stop::Wait(conflict.into()))?;
    if matches.written() > reply.remaining() {
        return Ok(false);
    }
    if matches.is_cut() {
        keys.progress = progress_before;
        matches.rewind(reply_before);
        keys.capacity += keys.capacity.min(headroom::LARGE).max(keys.capacity / 4);
        return Ok(true);
    }
    Ok(has_more)
}

fn answer(batch: &mut Batch<'_>, keys: &mut Keys, reply: &mut ReplyWriter<'_>) -> Flow {
    let mark = reply.deferred_array();
    let mut matches = reply.with_buffer(&mut keys.reply);
    reply.append(&mut matches);
    reply.finish_array(mark, keys.progress.found);
    keys.stepper.note_answered();
    if !reply.is_cut() && reply.written() > REPLIES_MAX {
        // The client's account takes over before the exemption ends.
        batch.session.client.set_pending_output(reply.written());
    }
    // The client's next write may depend on any write that it has seen.
    batch.env.thread.node.effects.log_all_writes();
    // The slow log gets the time of all steps.
    batch.tally.started = batch.tally.started.saturating_sub(keys.spent);
    Flow::Done
}
