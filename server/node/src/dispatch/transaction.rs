//! MULTI, EXEC, DISCARD, WATCH and UNWATCH: commands that decide when other commands run.
//!
//! Between MULTI and EXEC a connection's commands are checked as far as that is possible without running them, and kept
//! ([`Queue`]). EXEC runs them so that nobody sees what is between them, in one of two ways:
//!
//! - commands on keys, and those that touch no data, under the locks of all their slots ([`Engine::begin`]);
//! - if there is anything else among them, while all other threads stand still ([`Engine::stand_still`]).
//!   If one of its scripts is suspended, the transaction reserves all slots instead, and the rest of it runs when that has ended.
//!
//! Those that are all about the cluster are run by `admin/cluster`: what they change is agreed at once or not at all.
//!
//! A command that cannot be queued spoils the transaction, and so does a redirection: EXEC then does nothing. A command
//! that fails when it runs stops nothing. What a connection may queue is limited as a request is.
//!
//! [`Engine::begin`]: nuthatch_engine::Engine::begin
//! [`Engine::stand_still`]: nuthatch_engine::Engine::stand_still

use nuthatch_config::Settings;
use nuthatch_engine::{Conflict, HeldBack, Transaction, Watching};
use nuthatch_proto::command_table::ScriptCommand;
use nuthatch_proto::command_table::{CommandSpec, Handler, TransactionCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::{Args, Mark, ReplyWriter};
use nuthatch_proto::slot::Slot;

use super::batch::Batch;
use super::command::{Command, Locks, Origin, Scope};
use super::env::Env;
use super::job::Work;
use super::ledger::Deed;
use super::refusal::busy_error;
use super::reply::{forbid_retry, restart_if_short};
use super::route::queue::may_buffer;
use super::route::{self, Unserved};
use super::runner::Isolation;
use super::thread::EngineSide;
use super::{execute, nested, receipt, reject, request};
use crate::admin;
use crate::state::deferral::{Condition, Flow};
use crate::state::queue::{NO_SLOT, Queue, Queued};
use crate::state::session::{Replies, Session};
use crate::sys::headroom::OnShortage;
use crate::sys::workers::RELEASED;
use crate::sys::{clock, headroom};

const EXEC_ABORT: &str = "EXECABORT Transaction discarded because of previous errors.";

impl<'a> Batch<'a> {
    /// Runs one of the commands that are never queued, or UNWATCH.
    #[cold]
    pub(super) fn transact(
        &mut self,
        which: TransactionCommand,
        command: Command<'_>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let flow = match which {
            TransactionCommand::Multi if self.session.multi.queue.is_some() => {
                reply.error("ERR MULTI calls can not be nested");
                Flow::Done
            }
            TransactionCommand::Multi => {
                self.session.multi.queue = Some(Box::default());
                reply.ok();
                Flow::Done
            }
            TransactionCommand::Discard if self.session.multi.queue.is_none() => {
                reply.error("ERR DISCARD without MULTI");
                Flow::Done
            }
            TransactionCommand::Discard => {
                self.session.end_transaction(&self.env.thread.node.engine);
                reply.ok();
                Flow::Done
            }
            TransactionCommand::Watch => self.watch(command, reply),
            TransactionCommand::Unwatch => {
                self.session.unwatch(&self.env.thread.node.engine);
                reply.ok();
                Flow::Done
            }
            TransactionCommand::Exec => self.exec(reply),
        };
        self.session.multi.show(&self.session.client);
        flow
    }

    fn watch(&mut self, command: Command<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
        if self.session.multi.queue.is_some() {
            // A redirection comes first, and fails the transaction.
            match route::slot_here(&self.env, self.session, command) {
                Ok(_) => reply.error("ERR WATCH inside MULTI is not allowed"),
                Err(redirect) => {
                    return reject::answer(
                        self.env.thread,
                        self.session,
                        &self.engine.settings,
                        redirect.into(),
                        Some(command.spec),
                        reply,
                    );
                }
            }
            return Flow::Done;
        }
        execute::serve(self, reply, |batch, reply| {
            route::slot_here(&batch.env, batch.session, command)?;
            match watch_keys(&batch.env, batch.session, batch.engine, command.args) {
                Err(Unserved::Conflict(_)) if batch.env.busy => {
                    reply.error(busy_error(&batch.env.thread.node))
                }
                watched => watched.map(|()| reply.ok())?,
            }
            Ok(if may_buffer(batch.session, &batch.engine.settings, batch.session.multi.watched_bytes()) {
                Flow::Done
            } else {
                Flow::Close
            })
        })
    }

    fn exec(&mut self, reply: &mut ReplyWriter<'_>) -> Flow {
        let Some(queue) = self.session.multi.queue.take() else {
            reply.error("ERR EXEC without MULTI");
            return Flow::Done;
        };
        let flow = if queue.scattered
            && self.session.proxy.is_none()
            && self.env.view.is_some()
            && self.env.thread.node.is_sharded()
        {
            reply.error(&Redirect::CrossSlot.to_string());
            Flow::Done
        } else if queue.spoilt {
            reply.error(EXEC_ABORT);
            Flow::Done
        } else if self.env.view.is_some()
            && self.session.multi.watching.is_none()
            && queue.is_about_the_cluster()
            && !self.env.thread.node.looks_standalone_to(&self.session.client)
            && queue.requests().all(|(spec, args)| self.session.check(spec, args).is_ok())
        {
            self.session.multi.queue = Some(queue);
            return admin::defer_cluster_transaction(self.session);
        } else {
            let watching = self.session.multi.watching.take();
            let begin = reply.mark();
            self.session.executing = true;
            let flow = execute::serve(self, reply, |batch, reply| {
                route::queue_here(&batch.env, batch.session, &queue)?;
                match queue.fits_under_locks() {
                    true => batch.run_under_locks(&queue, watching.as_deref(), reply),
                    false => batch.run_alone(&queue, watching.as_deref(), reply),
                }
            });
            (self.session.executing, self.session.multi.watching) = (false, watching);
            // What is silenced by parts need not be as a whole, as long as it is not: that is asked only of the silent.
            self.session.decides_in_parts &= self.session.replies != Replies::On;
            if flow == Flow::Retry {
                self.session.multi.queue = Some(queue);
                return flow;
            }
            if self.session.client.forwarded.is_some() && reply.outcome(begin).is_redirection() {
                // Its watched keys may move to the next primary.
                return flow;
            }
            flow
        };
        self.session.unwatch(&self.env.thread.node.engine);
        flow
    }

    fn run_under_locks(
        &mut self,
        queue: &Queue,
        watching: Option<&Watching>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Flow, Unserved> {
        let thread = self.env.thread;
        let Some(transaction) = self.begin(queue, watching, reply)? else { return Ok(Flow::Done) };
        let begin = open_reply(self.session, queue.len(), reply);
        let together = thread.tap.gather();
        receipt::begin(thread, self.session);
        let mut locks = Locks::Held(transaction);
        let (flow, _) =
            self.run_all(&queue.commands, queue.writes(), Scope::Locks(&mut locks, &queue.commands), reply);
        let flow = restart_if_short(thread, self.session, begin, flow, reply);
        receipt::end(thread, self.session, reply, begin);
        drop(together);
        let cx = &mut self.engine.context(thread, self.env.now);
        match locks {
            Locks::Held(transaction) => transaction.end(cx),
            Locks::Reserved(mut reservation) => {
                if thread.node.engine.end_reservation(cx, &mut reservation) {
                    RELEASED.notify_waiters();
                }
                thread.reservation.set(Some(reservation));
            }
        }
        Ok(flow)
    }

    /// Locks the slots of the queue. `None` if a watched key has changed, which is the reply then.
    fn begin(
        &mut self,
        queue: &Queue,
        watching: Option<&Watching>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Option<Transaction<'a>>, Unserved> {
        self.freeze_time();
        let engine = &self.env.thread.node.engine;
        let keep_expired = is_read_only_replica(&self.env, &self.engine.settings);
        let places = queue.places(engine, self.session.db);
        let mut cx = self.engine.context(self.env.thread, self.env.now);
        cx.keep_expired = keep_expired;
        cx.set_on_busy(self.env.on_busy);
        let begun = engine
            .begin(&mut cx, &places, watching)
            .map_err(|refused| Unserved::by_engine(refused, cx.take_conflict()))?;
        drop(cx);
        self.engine.ledger.add(watching.map(|_| Deed::Read));
        if begun.is_none() {
            reply.null_array();
        }
        Ok(begun)
    }

    /// Runs commands that lock slots themselves, or may do so, while no other thread runs any.
    fn run_alone(
        &mut self,
        queue: &Queue,
        watching: Option<&Watching>,
        reply: &mut ReplyWriter<'_>,
    ) -> Result<Flow, Unserved> {
        let thread = self.env.thread;
        let node = &*thread.node;
        let ran = node.engine.alone(&thread.seat, || {
            // Slots that are not shut now stay open until all has run.
            self.env.in_handover = node.pause.has_it_miss_slots(self.env.now);
            let scans =
                |(spec, args): (&CommandSpec, _)| node.scripts.names_keyspace_command(spec.handler, args);
            if self.env.in_handover && (queue.is_about_all_slots() || queue.requests().any(scans)) {
                return Ok(self.session.retry(Condition::Unpaused));
            }
            if self.begin(queue, watching, reply)?.is_none() {
                return Ok(Flow::Done);
            }
            if queue.specs().any(|spec| matches!(spec.handler, Handler::Script(_))) {
                let flow = self.run_with_scripts(queue, reply);
                thread.tap.log_writes();
                return Ok(flow);
            }
            let held = HeldBack::default();
            let begin = open_reply(self.session, queue.len(), reply);
            let together = thread.tap.gather();
            receipt::begin(thread, self.session);
            nested::spare_queue(thread, &held, &queue.commands);
            let (flow, _) = self.run_all(&queue.commands, queue.writes(), Scope::Alone(&held), reply);
            let flow = restart_if_short(thread, self.session, begin, flow, reply);
            receipt::end(thread, self.session, reply, begin);
            drop(together);
            // For its commands time stood still, however long they took; not for those who waited for them.
            self.env.now = clock::now();
            node.engine.release(&mut self.engine.context(self.env.thread, self.env.now), held);
            // Only the global lock protects what it has read.
            thread.tap.log_writes();
            Ok(flow)
        });
        // Otherwise a script is suspended, or another thread wants the global lock and may wait for this batch to end.
        ran.unwrap_or(Err(Unserved::Conflict(Conflict::SUSPENDED)))
    }

    /// The thread holds the global lock.
    fn run_with_scripts(&mut self, queue: &Queue, reply: &mut ReplyWriter<'_>) -> Flow {
        let thread = self.env.thread;
        let mut runner = match thread.runners.take(&thread.node) {
            Ok(runner) => runner.expect("no script is suspended under the global lock"),
            Err(error) => {
                reply.error(&error);
                return Flow::Done;
            }
        };
        // The transaction may also load such a library first. Under the global lock, no other call has that interpreter.
        if queue.specs().any(|spec| {
            matches!(spec.handler, Handler::Script(ScriptCommand::FCall | ScriptCommand::FCallRo))
        }) {
            runner.borrow_stateful(&thread.node.scripts);
        }
        // What follows a suspended script runs without the connection's own session.
        let may_suspend =
            !self.engine.sees_expired && self.session.replies == Replies::On && queue.leaves_session_alone();
        runner.isolation = Isolation::GlobalLock { may_suspend };
        let begin = open_reply(self.session, queue.len(), reply);
        let together = thread.tap.gather();
        receipt::begin(thread, self.session);
        nested::spare_queue(thread, runner.reservation.held(), &queue.commands);
        let (flow, left) = self.run_all(&queue.commands, queue.writes(), Scope::Scripts(&mut runner), reply);
        let flow = restart_if_short(thread, self.session, begin, flow, reply);
        if flow == Flow::Suspended {
            thread
                .memory
                .reserve(reply.len_since(begin), OnShortage::Evict)
                .unwrap_or_else(headroom::log_overrun);
            let work = Work::transaction(
                &thread.memory,
                left,
                queue.writes(),
                reply.since(begin).to_vec(),
                reply.is_cut(),
            );
            reply.refuse(begin);
            reply.rewind(begin);
            return self.suspend(runner, work);
        }
        receipt::end(thread, self.session, reply, begin);
        drop(together);
        self.env.now = clock::now();
        self.release(runner, flow)
    }

    /// Runs the commands one after the other. Those behind one that ends the client run too, and are not answered. If a script is
    /// suspended, returns it and the commands behind it.
    pub(super) fn run_all<'q>(
        &mut self,
        commands: &'q [Queued],
        writes: bool,
        scope: Scope<'_, '_>,
        reply: &mut ReplyWriter<'_>,
    ) -> (Flow, &'q [Queued]) {
        let (mut flow, mut origin) = (Flow::Done, Origin::Transaction(scope));
        for (index, queued) in commands.iter().enumerate() {
            let begin = reply.mark();
            let command = Command {
                spec: queued.spec,
                args: queued.args.as_args(),
                slot: queued.slot.unwrap_or(NO_SLOT),
            };
            let next = request::run(self, command, &mut origin, reply, |batch, origin, reply| {
                match (origin, command.spec.handler) {
                    (Origin::Transaction(Scope::Scripts(runner)), Handler::Script(script)) => {
                        batch.run_isolated(runner, script, command.args, reply)
                    }
                    (origin, _) => nested::run(batch, command, origin, reply),
                }
            })
            .unwrap_or_else(|refusal| {
                reject::answer(
                    self.env.thread,
                    self.session,
                    &self.engine.settings,
                    refusal,
                    Some(queued.spec),
                    reply,
                )
            });
            if next == Flow::Retry {
                return (Flow::Done, &[]);
            }
            if next == Flow::Suspended {
                // The connection has given up the queue, so the transaction cannot run again.
                self.env.thread.memory.request().note_write();
                return (next, &commands[index..]);
            }
            silence_part(self.session, begin, reply);
            if writes {
                forbid_retry(reply, begin);
            }
            if flow == Flow::Close {
                reply.rewind(begin);
            } else {
                flow = next;
            }
        }
        let thread = self.env.thread;
        nested::obtain(thread, &mut origin, thread.tap.final_copies()).unwrap_or_else(headroom::log_overrun);
        (flow, &[])
    }
}

fn watch_keys(
    env: &Env<'_>,
    session: &mut Session,
    side: &mut EngineSide,
    args: Args<'_>,
) -> Result<(), Unserved> {
    let engine = &env.thread.node.engine;
    let mut watching = match session.multi.watching.take() {
        Some(watching) => watching,
        None => Box::new(engine.watching()),
    };
    let (db, keep_expired) = (session.db, is_read_only_replica(env, &side.settings));
    let mut cx = side.context(env.thread, env.now);
    cx.keep_expired = keep_expired;
    cx.set_on_busy(env.on_busy);
    let done = args
        .skip(1)
        .iter()
        .try_for_each(|key| engine.watch(&mut cx, &mut watching, db, Slot::of_key(key), key));
    session.multi.watching = Some(watching);
    done.map_err(|refused| Unserved::by_engine(refused, cx.take_conflict()))
}

/// Begins the reply of EXEC. From here on each command decides whether what it writes is sent (`CLIENT REPLY`).
fn open_reply(session: &mut Session, len: usize, reply: &mut ReplyWriter<'_>) -> Mark {
    let begin = reply.mark();
    reply.array(len);
    session.decides_in_parts = true;
    silence_part(session, begin, reply);
    begin
}

/// Takes back what was written since then, if the client does not want it.
fn silence_part(session: &Session, begin: Mark, reply: &mut ReplyWriter<'_>) {
    if matches!(session.replies, Replies::Off | Replies::SkipOne) {
        reply.rewind(begin);
    }
}

/// Whether only the primary removes expired keys.
fn is_read_only_replica(env: &Env<'_>, settings: &Settings) -> bool {
    env.status.limited && env.thread.node.role.is_replica() && settings.replication.read_only
}
