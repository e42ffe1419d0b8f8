//! Scripts that outlast their batch.
//!
//! A suspended script keeps its interpreter, its reservations and the records that it has gathered. A task of its thread resumes it, one
//! time slice after the other, so the thread's connections are served in between and SCRIPT KILL gets through. That task owns the
//! script: it runs to its end whatever becomes of the client. If it is part of a transaction, the remaining commands follow it.

use std::pin::pin;
use std::rc::Rc;
use std::task::Waker;

use nuthatch_budget::{Admission, Lane};
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::encode::REPLY_TOO_LARGE;
use tokio::task::yield_now;
use tokio::time::sleep;

use super::batch::Batch;
use super::command::{Command, Scope};
use super::job::{Done, Job, Work};
use super::ledger::Held;
use super::receipt;
use super::reply::{bounded, forbid_retry};
use super::request::Nested;
use super::runner::Runner;
use super::thread::Thread;
use super::wait::FIRST_POLL;
use crate::clients::monitors::Sender;
use crate::state::deferral::Flow;
use crate::state::queue::NO_SLOT;
use crate::sys::memory::BUDGET;
use crate::sys::workers::{DeferredRequest, RELEASED};
use crate::sys::{clock, headroom};

impl Batch<'_> {
    /// Resumes the script, and runs the rest of its transaction if it ends.
    fn go_on(&mut self, runner: &mut Runner, work: &mut Work) -> Flow {
        let mut replies = std::mem::take(&mut work.reply);
        let most = self.env.replies_max.saturating_sub(replies.len());
        let mut reply = bounded(self.env.thread, &mut replies, work.spec, self.session.protocol(), most);
        let begin = reply.mark();
        runner.limit_heap(&self.env.thread.memory, &self.engine.settings);
        let mut flow = self.interpret(runner, None, &mut reply);
        if flow != Flow::Suspended {
            if work.writes {
                forbid_retry(&mut reply, begin);
            }
            let script = Command { spec: work.spec, args: work.args.as_args(), slot: NO_SLOT };
            Nested::at(self.env.thread, work.started).end(self, script, Sender::Client, flow, &reply, begin);
            let left;
            (flow, left) = self.run_all(&work.rest, work.writes, Scope::Scripts(runner), &mut reply);
            if flow == Flow::Suspended {
                *work =
                    Work::transaction(&self.env.thread.memory, left, work.writes, Vec::new(), work.is_cut);
            }
        }
        work.is_cut |= reply.is_cut();
        work.reply = replies;
        flow
    }
}

impl Job {
    fn is_waiting(&mut self, thread: &Thread) -> bool {
        let is_ended = self.runner.progress.is_killed() || thread.node.scripts.running.is_stopped();
        let rules = &self.runner.rules;
        let is_in_conflict = rules.conflict.is_some_and(|conflict| {
            thread.node.engine.is_script_in_conflict(&self.runner.reservation, conflict)
        });
        let held = self.memory.held();
        if is_ended || is_in_conflict || held < headroom::LARGE || BUDGET.process_limit().is_none() {
            self.turn = None;
            return is_in_conflict && !is_ended;
        }
        let turn = self.turn.get_or_insert_with(|| BUDGET.reservation(Lane::Script));
        turn.poll(held as u64, 0, clock::since_epoch(), Waker::noop()) == Admission::Wait
    }

    /// Runs one time slice. Returns the job if it is not done.
    fn run_slice(self, thread: &Thread) -> Option<Self> {
        let Self {
            mut runner,
            mut work,
            mut session,
            conditions,
            gathered,
            done,
            exempt,
            turn,
            memory,
            in_use,
        } = self;
        let mut scratch = thread.scratch.borrow_mut();
        let mut batch = Batch::new(thread, &mut session, &mut scratch.engine);
        // The global lock backs off while a script is suspended.
        batch.env.guard.get_or_insert_with(|| thread.seat.turn());
        batch.restore(conditions);
        thread.memory.resume(memory);
        thread.in_use.replace(in_use);
        let together = thread.tap.gather();
        thread.tap.take_up(gathered);
        let flow = batch.go_on(&mut runner, &mut work);
        let conditions = batch.conditions();
        batch.engine.ledger.open(None, false);
        thread.counters.publish(&batch.engine.stats);
        if flow == Flow::Suspended {
            receipt::release_messages(thread, batch.session);
            let gathered = thread.tap.set_aside();
            let in_use = thread.in_use.take();
            let memory = thread.memory.suspend();
            drop(batch);
            return Some(Self {
                runner,
                work,
                session,
                conditions,
                gathered,
                done,
                exempt,
                turn,
                memory,
                in_use,
            });
        }
        let cut_reply = work.is_cut.then_some(work.reply.len());
        let restarts = thread.memory.restart_cause().is_some_and(|shortage| {
            thread.memory.request().plan_retry(shortage, cut_reply, clock::since_epoch())
        });
        let flow = if restarts { Flow::Retry } else { flow };
        if restarts {
            work.reply = Vec::new();
            work.is_cut = false;
        }
        let memory = thread.memory.suspend();
        receipt::end_with(thread, batch.session, (!work.is_cut).then_some(&work.reply));
        drop(together);
        let (mut replies, protocol) = (work.reply, batch.session.protocol());
        if work.is_cut {
            replies.clear();
            ReplyWriter::new(&mut replies, protocol).error(REPLY_TOO_LARGE);
        }
        // For its commands time stood still; not for the clients that waited for them.
        batch.env.now = clock::now();
        let flow = batch.release(runner, flow);
        drop(batch);
        let held = conditions
            .deed
            .and_then(|deed| Held::alone(&thread.node.effects, conditions.stake, deed, &replies));
        // A client that is gone is not told.
        let _ = done.send(Done { reply: replies, flow, db: session.db, held, memory });
        None
    }
}

/// Gives each script that can go on one time slice; whether there was any.
fn run_round(thread: &Thread) -> bool {
    let (jobs, mut has_run) = (&thread.suspended.jobs, false);
    let count = jobs.borrow().len();
    for _ in 0..count {
        let Some(mut job) = jobs.borrow_mut().pop_front() else { break };
        let is_waiting = job.is_waiting(thread);
        has_run |= !is_waiting;
        let left = if is_waiting { Some(job) } else { job.run_slice(thread) };
        thread.end_atomic(Flow::Done);
        jobs.borrow_mut().extend(left);
    }
    has_run
}

/// Resumes the thread's suspended scripts. Runs on every IO thread.
pub(crate) async fn run(thread: Rc<Thread>) {
    loop {
        if thread.suspended.jobs.borrow().is_empty() {
            thread.suspended.added.notified().await;
        }
        yield_now().await;
        let mut released = pin!(RELEASED.notified());
        released.as_mut().enable();
        if !run_round(&thread) && !thread.suspended.jobs.borrow().is_empty() {
            let _counted = DeferredRequest::new();
            tokio::select! {
                () = released => {}
                () = thread.suspended.added.notified() => {}
                () = sleep(FIRST_POLL) => {}
            }
        }
    }
}

/// Ends the thread's suspended scripts, after they were told that the node stops.
pub(crate) fn abort_all(thread: &Thread) {
    while run_round(thread) {}
}
