//! Takes `FT.SEARCH` and `FT.AGGREGATE` through the rounds that their merge asks for. This node or the shards answer each round.

use std::cell::Cell;
use std::sync::Arc;
use std::task::{Poll, Waker};

use nuthatch_budget::RESERVED_FROM;
use nuthatch_engine::Conflict;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::slot::SlotSet;
use nuthatch_search::{Answer, Error, Halt, Hits, Index, Merge, Request, Round, Scan, Timer};

use super::{Mode, check_slots, with_documents};
use crate::admin::search;
use crate::dispatch::batch::Batch;
use crate::dispatch::command::Command;
use crate::dispatch::meter::Meter;
use crate::state::search::{Job, Query, Reach, Search, Stage};
use crate::state::stepper::queue::Ticket;
use crate::state::stepper::{Need, Stepper};
use crate::sys::allocator;
use crate::sys::headroom::{LARGE, OnShortage};
use crate::sys::memory::BUDGET;

pub(super) fn begin(
    batch: &Batch<'_>,
    search: &Search,
    index: Arc<Index>,
    request: Arc<Request>,
    reach: Reach,
) -> Job {
    // The only shard takes a first page through its rounds by itself, which saves a round trip.
    let has_one_round = match reach {
        Reach::Local => false,
        Reach::Shards => batch.env.thread.node.is_single() && request.is_first_page(),
        Reach::Share => search.share.is_some() || !request.is_first_page(),
    };
    let merge = if has_one_round {
        Merge::of_shards(Arc::clone(&request), Vec::new())
    } else {
        Merge::in_rounds(Arc::clone(&request))
    };
    Job::Query(Box::new(Query { index, request, reach, merge, stage: Stage::Asking }))
}

/// Goes on until the query is answered. If it yields, [`Stepper::need`] says whether it waits for more than its next step.
pub(super) fn step(
    batch: &mut Batch<'_>,
    search: &mut Search,
    command: Command<'_>,
    mode: Mode<'_>,
    timer: Timer<'_>,
    conflict: &mut Option<Conflict>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), Halt> {
    let is_queued = matches!(mode, Mode::InSteps) && !has_turn(batch, search);
    if is_queued && !search.stepper.ticket.as_ref().is_some_and(Ticket::trial_step) {
        search.stepper.need = Need::Permit;
        return Err(Halt::Yield);
    }
    let Search { job: Job::Query(query), share, gate_changes, stepper, .. } = search else {
        return Ok(());
    };
    let Stepper { memory, need, .. } = stepper;
    let node = &*batch.env.thread.node;
    let client = Arc::clone(&batch.session.client);
    // What the merge holds during a scan.
    let beside = Cell::new(0);
    let lacked = Cell::new(None);
    let reserve = |bytes: usize| {
        let bytes = beside.get() + bytes;
        let poll = if is_queued && bytes > RESERVED_FROM {
            Poll::Pending
        } else {
            memory.poll_reserve(&client, Waker::noop(), bytes)
        };
        lacked.set(poll.is_pending().then_some(bytes));
        poll == Poll::Ready(true)
    };
    let reserve_at_once = at_once(&batch.env.thread.memory, &lacked);
    let may_wait = is_queued || (matches!(mode, Mode::InSteps) && BUDGET.process_limit().is_some());
    let timer = if may_wait { timer.reserving(&reserve) } else { timer.reserving(&reserve_at_once) };
    let mut run = || loop {
        query.stage = match &mut query.stage {
            Stage::Asking if query.reach == Reach::Shards => {
                *need = Need::Shards;
                return Err(Halt::Yield);
            }
            Stage::Asking => {
                let (slots, round) = share.clone().unzip();
                if slots.is_some() {
                    *gate_changes = node.engine.gate_changes();
                }
                let round = round.unwrap_or_else(|| query.merge.round().clone());
                Stage::Scanning(Box::new(Scan::of_round(
                    Arc::clone(&query.index),
                    Arc::clone(&query.request),
                    round,
                    slots,
                )))
            }
            Stage::Scanning(scan) => {
                beside.set(query.merge.bytes());
                batch.debug_assert_admitted(command.spec);
                let hits = step_scan(batch, scan, *gate_changes, mode, &timer, conflict)?;
                if *query.merge.round() == Round::Whole {
                    client.spend(usize::MAX);
                    write_share(scan.slots(), hits, reply);
                    return Ok(());
                }
                query.merge.receive(hits);
                Stage::Merging
            }
            Stage::Merging => {
                beside.set(0);
                if let Some(answer) = query.merge.advance(&timer)? {
                    client.spend(usize::MAX);
                    match (answer, query.reach) {
                        (Answer::Search(_, hits), Reach::Share) => write_share(None, hits, reply),
                        (answer, _) => {
                            search::answer(node, batch.session, command.args.at(1), answer, reply)?
                        }
                    }
                    return Ok(());
                }
                Stage::Asking
            }
        };
    };
    let outcome = run();
    if outcome.is_ok() {
        stepper.note_answered();
        return outcome;
    }
    let scanned = if let Stage::Scanning(scan) = &query.stage { scan.bytes() } else { 0 };
    memory.hold(&client, query.merge.bytes() + scanned);
    if let (Err(Halt::Failed(Error::NoMemory)), Some(bytes)) = (&outcome, lacked.get()) {
        *need = if is_queued { Need::Permit } else { Need::Memory(bytes) };
        if may_wait {
            return Err(Halt::Yield);
        }
    }
    outcome
}

/// Reserves for a query that cannot wait, and notes a shortage.
fn at_once<'a>(memory: &'a Meter, lacked: &'a Cell<Option<usize>>) -> impl Fn(usize) -> bool + 'a {
    let granted = Cell::new(0);
    move |bytes| {
        if bytes <= granted.get() {
            return true;
        }
        // Asking is slow, so it asks for more than it needs.
        let asked = bytes + bytes / 2;
        if asked >= LARGE
            && let Err(shortage) = memory.reserve(asked, OnShortage::Retry)
        {
            lacked.set(Some(shortage.needed));
            return false;
        }
        granted.set(bytes + bytes / 8);
        true
    }
}

fn has_turn(batch: &Batch<'_>, search: &mut Search) -> bool {
    let Job::Query(query) = &search.job else { return true };
    // Its scan has had its turn, and would be wasted.
    if let Some((_, Round::Fetch(_) | Round::Use(_))) = search.share {
        return true;
    }
    let thread = batch.env.thread;
    let queue = if query.reach == Reach::Shards { &thread.forwarded_queries } else { &thread.scans };
    let shape = || query.request.shape((batch.session.db, batch.session.auth.user_name()));
    search.stepper.has_permit(queue, shape)
}

fn step_scan(
    batch: &mut Batch<'_>,
    scan: &mut Scan,
    gate_changes: u64,
    mode: Mode<'_>,
    timer: &Timer<'_>,
    conflict: &mut Option<Conflict>,
) -> Result<Hits, Halt> {
    let node = &*batch.env.thread.node;
    let now = batch.env.now;
    // After `FT.ALTER`, the old index must go before this scan builds the new one.
    while node.engine.has_dropped_index() && scan.is_building() {
        node.engine.free_dropped_index();
        timer.check()?;
    }
    with_documents(batch, mode, conflict, |documents, cx| {
        documents.open_since = scan.slots().map(|_| gate_changes);
        let hits = scan.step(documents, timer)?;
        if scan.slots().is_none() {
            check_slots(node, gate_changes, now)?;
        }
        for key in scan.used(&hits) {
            documents.note_use(cx, key);
        }
        Ok(hits)
    })
}

fn write_share(slots: Option<&SlotSet>, hits: Hits, reply: &mut ReplyWriter<'_>) {
    // The encoding is no data, and it replaces the hits before the reply copies it.
    let _exempt = allocator::exempt_growth();
    let encoded = hits.encode();
    drop(hits);
    if let Some(slots) = slots {
        reply.array(2);
        reply.bulk(slots.as_bytes());
    }
    reply.bulk(&encoded);
}
