//! Suspends a script that outlasts its time slice, and saves the state that it continues in.

use tokio::sync::oneshot;

use crate::dispatch::batch::Batch;
use crate::dispatch::env::Env;
use crate::dispatch::job::{Conditions, Job, Work};
use crate::dispatch::runner::{Isolation, Runner};
use crate::state::deferral::{Deferral, Flow, Rules, Task};
use crate::sys::memory::Exempt;

impl Batch<'_> {
    /// Hands the runner's script to the thread's task. The connection waits for the reply.
    #[cold]
    pub(in crate::dispatch) fn suspend(&mut self, mut runner: Box<Runner>, work: Work) -> Flow {
        let engine = &self.env.thread.node.engine;
        if std::mem::replace(&mut runner.isolation, Isolation::Reservation) != Isolation::Reservation {
            engine.reserve_all(&mut runner.reservation).expect("no other script runs under the global lock");
        }
        engine.suspend(&mut runner.reservation);
        let session = self.session.for_script();
        self.session.db = runner.rules.db;
        let (done, outcome) = oneshot::channel();
        self.env.thread.suspended.outcome.set(Some(outcome));
        let exempt = Exempt::new(work.args.as_args().bytes());
        let (conditions, gathered) = (self.conditions(), self.env.thread.tap.set_aside());
        let suspended = &self.env.thread.suspended;
        suspended.jobs.borrow_mut().push_back(Job {
            turn: None,
            memory: self.env.thread.memory.suspend(),
            in_use: self.env.thread.in_use.take(),
            runner,
            work,
            session,
            conditions,
            gathered,
            done,
            exempt,
        });
        suspended.added.notify_one();
        self.session.defer(Deferral::Finish(Task::Script, Rules::Script))
    }

    pub(in crate::dispatch) fn conditions(&self) -> Conditions {
        let Env { now, status, in_handover, .. } = self.env;
        let frozen_time = self.engine.frozen_time;
        let (view, ledger) = (self.env.view.clone(), &self.engine.ledger);
        let (stake, deed) = (ledger.basis(), ledger.within());
        Conditions { now, frozen_time, view, status, in_handover, stake, deed }
    }

    pub(in crate::dispatch) fn restore(&mut self, conditions: Conditions) {
        let (stake, deed);
        Conditions {
            now: self.env.now,
            frozen_time: self.engine.frozen_time,
            view: self.env.view,
            status: self.env.status,
            in_handover: self.env.in_handover,
            stake,
            deed,
        } = conditions;
        self.engine.ledger.open(stake, false);
        self.engine.ledger.add(deed);
    }
}
