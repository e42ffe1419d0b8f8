//! Scripts that outlast their batch.
//!
//! A suspended script keeps its interpreter, its reservations and the records that it has gathered. A task of its thread resumes it, one
//! time slice after the other, so the thread's connections are served in between and SCRIPT KILL gets through. That task owns the
//! script: it runs to its end whatever becomes of the client. If it is part of a transaction, the remaining commands follow it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::internal::command_table::CommandSpec;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::encode::REPLY_TOO_LARGE;
use nuthatch_proto::resp::{Args, Decoder, ReplyWriter};
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::SUSPENDED;
use super::runner::{Isolation, Runner};
use crate::admin::Flow;
use crate::clients::monitors::Sender;
use crate::cluster::metadata::shared::View;
use crate::dispatch::Batch;
use crate::dispatch::account::Nested;
use crate::dispatch::admit::Status;
use crate::dispatch::deferred::POLL;
use crate::dispatch::ledger::{Deed, Held};
use crate::dispatch::reply::{bounded, forbid_retry};
use crate::dispatch::request::Command;
use crate::dispatch::thread::Thread;
use crate::dispatch::transaction::Scope;
use crate::effects::tap::Gathered;
use crate::state::queue::{NO_SLOT, Queued};
use crate::state::session::Session;
use crate::sys::clock;
use crate::sys::memory::Exempt;

/// The suspended scripts of one thread.
#[derive(Default)]
pub(crate) struct Suspended {
    jobs: RefCell<VecDeque<Job>>,
    added: Notify,
    /// Of the script that was just suspended, until its batch takes it.
    pub(in crate::dispatch) outcome: Cell<Option<oneshot::Receiver<Done>>>,
}

/// What is left to do of a request.
pub(in crate::dispatch) struct Work {
    /// The script that is suspended.
    spec: &'static CommandSpec,
    args: OwnedArgs,
    started: Duration,
    /// The commands of its transaction that follow it.
    rest: Vec<Queued>,
    /// That transaction writes.
    writes: bool,
    /// The reply so far.
    reply: Vec<u8>,
    /// It has outgrown its limit, and becomes an error when all has run.
    is_cut: bool,
}

/// What a script goes by from its start to its end, whatever the node does meanwhile.
struct Conditions {
    now: Timestamp,
    frozen_time: Duration,
    view: Option<Arc<View>>,
    status: Status,
    in_handover: bool,
    stake: Option<Stake>,
    deed: Option<Deed>,
}

struct Job {
    runner: Box<Runner>,
    work: Work,
    session: Session,
    conditions: Conditions,
    gathered: Gathered,
    done: oneshot::Sender<Done>,
    /// Keeps the copy of the arguments from evicting keys.
    exempt: Exempt,
}

/// What became of a request.
#[derive(Debug)]
pub(crate) struct Done {
    pub(in crate::dispatch) reply: Vec<u8>,
    pub(in crate::dispatch) flow: Flow,
    /// The database that its transaction has selected.
    pub(in crate::dispatch) db: usize,
    /// What the reply rests on.
    pub(in crate::dispatch) held: Option<Held>,
}

impl Work {
    pub(super) fn script(spec: &'static CommandSpec, args: Args<'_>, started: Duration) -> Self {
        Self {
            spec,
            args: args.into(),
            started,
            rest: Vec::new(),
            writes: false,
            reply: Vec::new(),
            is_cut: false,
        }
    }

    /// For a transaction: `commands` begin with the script that is suspended.
    pub(in crate::dispatch) fn transaction(
        commands: &[Queued],
        writes: bool,
        reply: Vec<u8>,
        is_cut: bool,
    ) -> Self {
        let (script, rest) = commands.split_first().expect("a script is suspended");
        Self {
            rest: rest.to_vec(),
            writes,
            reply,
            is_cut,
            ..Self::script(script.spec, script.args.as_args(), clock::since_epoch())
        }
    }
}

impl Batch<'_> {
    /// Hands the runner's script to the thread's task. The connection waits for the reply.
    #[cold]
    pub(in crate::dispatch) fn suspend(&mut self, mut runner: Box<Runner>, work: Work) -> Flow {
        let engine = &self.thread.node.engine;
        if std::mem::replace(&mut runner.isolation, Isolation::Reservation) != Isolation::Reservation {
            engine.reserve_all(&mut runner.reservation).expect("no other script runs under the global lock");
        }
        engine.suspend(&mut runner.reservation);
        let mut session = Session::lent(self.session.lend());
        (session.executing, session.caching, session.tracker) =
            (true, self.session.caching, self.session.tracker.clone());
        self.session.db = runner.rules.db;
        let (done, outcome) = oneshot::channel();
        self.thread.suspended.outcome.set(Some(outcome));
        let exempt = Exempt::new(work.args.as_args().bytes());
        let (conditions, gathered) = (self.conditions(), self.thread.tap.set_aside());
        let suspended = &self.thread.suspended;
        suspended.jobs.borrow_mut().push_back(Job {
            runner,
            work,
            session,
            conditions,
            gathered,
            done,
            exempt,
        });
        suspended.added.notify_one();
        SUSPENDED
    }

    fn conditions(&self) -> Conditions {
        let Self { now, status, in_handover, .. } = *self;
        let frozen_time = self.engine.frozen_time;
        let (view, ledger) = (self.view.clone(), &self.engine.ledger);
        let (stake, deed) = (ledger.basis(), ledger.within());
        Conditions { now, frozen_time, view, status, in_handover, stake, deed }
    }

    fn restore(&mut self, conditions: Conditions) {
        let (stake, deed);
        Conditions {
            now: self.now,
            frozen_time: self.engine.frozen_time,
            view: self.view,
            status: self.status,
            in_handover: self.in_handover,
            stake,
            deed,
        } = conditions;
        self.engine.ledger.open(stake, false);
        self.engine.ledger.add(deed);
    }

    /// Resumes the script, and runs the rest of its transaction if it ends.
    fn go_on(&mut self, runner: &mut Runner, work: &mut Work) -> Flow {
        let mut replies = std::mem::take(&mut work.reply);
        let most = self.replies_max.saturating_sub(replies.len());
        let mut reply = bounded(&mut replies, self.session.protocol(), most);
        let begin = reply.mark();
        runner.limit_heap(&self.engine.settings);
        let mut flow = self.interpret(runner, None, &mut reply);
        if flow != SUSPENDED {
            if work.writes {
                forbid_retry(&mut reply, begin);
            }
            let script = Command { spec: work.spec, args: work.args.as_args(), slot: NO_SLOT };
            Nested::at(self, work.started).end(self, script, Sender::Client, flow, reply.since(begin));
            let left;
            (flow, left) = self.run_all(&work.rest, work.writes, Scope::Scripts(runner), &mut reply);
            if flow == SUSPENDED {
                *work = Work::transaction(left, work.writes, Vec::new(), work.is_cut);
            }
        }
        work.is_cut |= reply.is_cut();
        work.reply = replies;
        flow
    }
}

impl Job {
    fn is_waiting(&self, thread: &Thread) -> bool {
        let is_ended = self.runner.progress.is_killed() || thread.node.scripts.running.is_stopped();
        !is_ended
            && self.runner.rules.conflict.is_some_and(|conflict| thread.node.engine.is_in_conflict(conflict))
    }

    /// Runs one time slice. Returns the job if it is not done.
    fn run_slice(self, thread: &Thread) -> Option<Self> {
        let Self { mut runner, mut work, mut session, conditions, gathered, done, exempt } = self;
        let (mut scratch, mut decoder) = (thread.scratch.borrow_mut(), Decoder::default());
        let mut batch = Batch::new(thread, &mut session, &mut decoder, &mut scratch.engine);
        // The global lock backs off while a script is suspended.
        batch.turn.get_or_insert_with(|| thread.seat.turn());
        batch.restore(conditions);
        let together = thread.tap.gather();
        thread.tap.take_up(gathered);
        let flow = batch.go_on(&mut runner, &mut work);
        let conditions = batch.conditions();
        batch.engine.ledger.open(None, false);
        thread.counters.publish(&batch.engine.stats);
        if flow == SUSPENDED {
            let gathered = thread.tap.set_aside();
            drop(batch);
            return Some(Self { runner, work, session, conditions, gathered, done, exempt });
        }
        drop(together);
        let (mut replies, protocol) = (work.reply, batch.session.protocol());
        if work.is_cut {
            replies.clear();
            ReplyWriter::new(&mut replies, protocol).error(REPLY_TOO_LARGE);
        }
        // For its commands time stood still; not for the clients that waited for them.
        batch.now = clock::now();
        let flow = batch.release(runner, flow);
        drop(batch);
        let held = conditions
            .deed
            .and_then(|deed| Held::alone(&thread.node.effects, conditions.stake, deed, &replies));
        // A client that is gone is not told.
        let _ = done.send(Done { reply: replies, flow, db: session.db, held });
        None
    }
}

/// Gives each script that can go on one time slice; whether there was any.
fn run_round(thread: &Thread) -> bool {
    let (jobs, mut has_run) = (&thread.suspended.jobs, false);
    let count = jobs.borrow().len();
    for _ in 0..count {
        let Some(job) = jobs.borrow_mut().pop_front() else { break };
        let is_waiting = job.is_waiting(thread);
        has_run |= !is_waiting;
        let left = if is_waiting { Some(job) } else { job.run_slice(thread) };
        jobs.borrow_mut().extend(left);
    }
    has_run
}

/// Resumes the thread's suspended scripts. Runs on every IO thread.
pub(crate) async fn resume(thread: Rc<Thread>) {
    loop {
        if thread.suspended.jobs.borrow().is_empty() {
            thread.suspended.added.notified().await;
        }
        yield_now().await;
        let mut released = pin!(thread.node.released.notified());
        released.as_mut().enable();
        if !run_round(&thread) && !thread.suspended.jobs.borrow().is_empty() {
            tokio::select! {
                () = released => {}
                () = thread.suspended.added.notified() => {}
                () = sleep(POLL) => {}
            }
        }
    }
}

/// Ends the thread's suspended scripts, after they were told that the node stops.
pub(crate) fn abort_all(thread: &Thread) {
    while run_round(thread) {}
}
