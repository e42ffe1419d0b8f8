//! Serves every [`Deferral`]: the one place where a request waits between two batches.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nuthatch_proto::command_table::lookup;
use nuthatch_proto::outcome::Outcome;
use nuthatch_proto::resp::ReplyWriter;
use tokio::time::timeout;

use super::{Closed, Connection};
use crate::admin::acl::edit;
use crate::admin::resolve::resolve;
use crate::admin::{audit, pause};
use crate::clients::Client;
use crate::dispatch::forward::outcome;
use crate::dispatch::ledger::{Deed, Held};
use crate::dispatch::thread::Thread;
use crate::dispatch::{Deferred, Turn, account, freshness, memory, migrate, wait_for_scripts};
use crate::net::proxy::Links;
use crate::net::socket::{Awaited, OnEof, Socket};
use crate::state::blocked::Resumption;
use crate::state::deferral::{Blocker, Condition, Deferral, Flow, Link, Rules, Task, TaskCall};
use crate::state::session::Session;
use crate::sys::{clock, headroom};

/// What follows a wait.
#[expect(clippy::large_enum_variant, reason = "it is only returned, from a boxed future")]
pub(super) enum Resume {
    /// The request runs again.
    Retry(Deferred),
    Turn(Turn),
}

impl Connection<'_> {
    /// Waits for what the session's deferral names.
    #[cold]
    pub(super) async fn wait(&mut self, mut request: Deferred) -> Result<Resume, Closed> {
        let Some(deferral) = self.session.wait.take_deferral() else {
            debug_assert!(false, "a deferred request leaves its deferral in the session");
            return Err(Closed);
        };
        let turn = match deferral {
            Deferral::Retry(condition) => {
                self.await_condition(condition, &mut request).await?;
                return Ok(Resume::Retry(request));
            }
            Deferral::Rewrite(args) => {
                request.args = args;
                request.memory = headroom::new_request();
                return Ok(Resume::Retry(request));
            }
            Deferral::Finish(task, rules) => match self.finish(task, rules, &mut request).await? {
                Flow::Retry => {
                    self.await_condition(Condition::Memory, &mut request).await?;
                    return Ok(Resume::Retry(request));
                }
                Flow::Close => Turn::Close,
                Flow::Done | Flow::Pending | Flow::Suspended => Turn::Done { drained: true },
            },
            Deferral::TakeOver(Link::Blocked) => {
                self.socket.settle();
                return Box::pin(self.blocked(request)).await;
            }
            Deferral::TakeOver(Link::Follower) => {
                self.socket.flush().await?;
                Box::pin(self.follow(request.args)).await?
            }
            Deferral::TakeOver(Link::Standby) => {
                self.socket.flush().await?;
                return Err(Box::pin(self.serve_standby()).await);
            }
        };
        Ok(Resume::Turn(turn))
    }

    async fn await_condition(&mut self, condition: Condition, request: &mut Deferred) -> Result<(), Closed> {
        let has_begun = self.session.wait.progress.is_some();
        let may_drop = self.session.awaits_replies() && !has_begun;
        let Self { thread, links, socket, session, .. } = self;
        let client = Arc::clone(&session.client);
        let (on_eof, keeps_reservation) = match condition {
            // The caller forwards the earlier requests first.
            Condition::Forwarded => return Ok(()),
            Condition::Memory if may_drop => (OnEof::CloseIfTimedOut(Awaited::Memory), true),
            Condition::Memory => (OnEof::Unnoticed, true),
            Condition::Step => (OnEof::Continue, true),
            Condition::Unpaused => (OnEof::Close, false),
            Condition::Unblocked(_) | Condition::Position if may_drop => {
                (OnEof::CloseIfTimedOut(Awaited::Turn), false)
            }
            Condition::Unblocked(_) | Condition::Position => (OnEof::Continue, false),
        };
        // The wait counts towards the timeout of a blocking command.
        session.wait.resumption.get_or_insert_with(|| Box::new(Resumption::since(clock::monotonic())));
        if !keeps_reservation {
            request.memory = headroom::new_request();
            if session.wait.stepper().is_none() {
                socket.settle();
            }
        }
        client.begin_wait(request.args.as_args().bytes());
        let met = meet(condition, thread, *links, session, request);
        sending_pushes(socket, &client, on_eof, met).await?;
        client.end_wait(clock::now());
        Ok(())
    }

    /// Runs the rest of a command, and sends its reply. A script may instead have to run again with more memory.
    async fn finish(&mut self, task: Task, rules: Rules, request: &mut Deferred) -> Result<Flow, Closed> {
        let stake = request.stake.or_else(|| self.stake());
        let Self { thread, links, socket, session, .. } = self;
        let client = Arc::clone(&session.client);
        let mut replies = Vec::new();
        let on_eof = if rules == Rules::Idle { OnEof::Close } else { OnEof::Continue };
        // A script's commands are counted where it runs.
        let counts_reply = !matches!(task, Task::Script | Task::Receipts);
        if session.wait.stepper().is_none() {
            socket.settle();
        }
        client.begin_wait(request.args.as_args().bytes());
        let (flow, outcome, held) = {
            let mut outcome = pin!(run(task, thread, *links, session, request, &mut replies));
            if rules == Rules::Script {
                socket.wait(on_eof, |cx| outcome.as_mut().poll(cx)).await?
            } else {
                sending_pushes(socket, &client, on_eof, outcome).await?
            }
        };
        client.end_wait(clock::now());
        if flow == Flow::Retry {
            return Ok(flow);
        }

        let args = request.args.as_args();
        if thread.node.users.audit.is_some()
            && let Ok(spec) = resolve(args.get(0).and_then(lookup), args)
        {
            audit::command(&thread.node, session, spec, args, flow, outcome);
        }
        if counts_reply {
            account::answered_apart(thread, args, outcome, &replies);
        }
        if matches!(rules, Rules::Work | Rules::Write | Rules::Save) {
            account::ended_apart(thread, &client, args, account::since(request.began));
        }
        session.silence(&mut replies, 0);
        session.wait.resumption = None;
        let held = match rules {
            Rules::Write => Held::alone(&thread.node.effects, stake, Deed::Wrote, &replies),
            Rules::Work | Rules::Save | Rules::Untimed | Rules::Idle | Rules::Script => held,
        };
        self.hold_apart(held, &mut replies).await?;
        self.save_flush().await?;
        client.insert_annotations(&mut replies, 0);
        self.session.forwarded.stamped.note_reply(&replies, 0);
        self.send_apart(&mut replies).await?;
        if rules != Rules::Idle {
            self.note_written();
        }
        Ok(flow)
    }

    /// A request has ended outside its first batch, and may have written.
    pub(super) fn note_written(&self) {
        let effects = &self.thread.node.effects;
        if effects.is_logged() {
            self.session.client.note_written(effects.log.end());
        }
    }
}

/// Returns when the condition holds, or when the request should look for itself.
async fn meet(
    condition: Condition,
    thread: &Thread,
    links: Option<&Rc<Links>>,
    session: &mut Session,
    request: &mut Deferred,
) {
    let node = &thread.node;
    let args = request.args.as_args();
    match condition {
        Condition::Forwarded => {}
        Condition::Unpaused => pause::wait(&node.pause, &node.scripts, session, args).await,
        Condition::Position => freshness::wait(node, session).await,
        Condition::Memory => memory::wait(thread, session, args, &mut request.memory).await,
        Condition::Unblocked(blocker) => {
            if let Blocker::Conflict(_) = blocker {
                session.wait.conflicts = session.wait.conflicts.saturating_add(1);
            }
            let unblocked = wait_for_scripts(thread, blocker);
            match session.wait.stepper() {
                Some(stepper) => _ = timeout(stepper.time_left(), unblocked).await,
                None => _ = unblocked.await,
            }
        }
        Condition::Step => {
            if let Some(links) = links {
                Box::pin(links.ask_shards(session, args)).await;
            }
            let client = Arc::clone(&session.client);
            if let Some(stepper) = session.wait.stepper() {
                stepper.wait(&client).await;
            }
        }
    }
}

/// Writes the reply. Returns what follows, the outcome, and the reply's commit condition if the task knows it.
async fn run(
    task: Task,
    thread: &Thread,
    links: Option<&Rc<Links>>,
    session: &mut Session,
    request: &mut Deferred,
    replies: &mut Vec<u8>,
) -> (Flow, Outcome, Option<Held>) {
    let node = &thread.node;
    let args = request.args.as_args();
    let mut reply = ReplyWriter::new(replies, session.protocol());
    let begin = reply.mark();
    let flow = match task {
        Task::Own(task) => {
            task(TaskCall { node, waiting: &thread.waiting, session, args, reply: &mut reply }).await
        }
        Task::Migrate => {
            Box::pin(migrate(thread, session, args, &mut reply)).await;
            Flow::Done
        }
        // These two are neither counted nor audited here.
        Task::Receipts => {
            return (Flow::Done, Outcome::Done, outcome::answer(node, args.at(2), replies).await);
        }
        Task::Script => {
            let (flow, held) = request.script_outcome(session, replies).await;
            return (flow, Outcome::Done, held);
        }
        Task::RemoteSearch => {
            if let Some(links) = links {
                Box::pin(links.search(session, args, &mut reply)).await;
            }
            Flow::Done
        }
        Task::SetUser => {
            let definitions = match links.zip(args.get(2)) {
                Some((links, name)) => Box::pin(links.user_definitions(session, name)).await,
                None => Vec::new(),
            };
            edit::run_in_cluster(
                edit::Command::SetUser,
                node,
                &session.client,
                args,
                &definitions,
                &mut reply,
            )
            .await
        }
    };
    (flow, reply.outcome(begin), None)
}

/// Awaits a future, and meanwhile sends what is pushed to the client.
async fn sending_pushes<T>(
    socket: &mut Socket<'_>,
    client: &Client,
    on_eof: OnEof,
    future: impl Future<Output = T>,
) -> Result<T, Closed> {
    let mut future = pin!(future);
    loop {
        let waited = socket.wait(on_eof, |cx| match future.as_mut().poll(cx) {
            Poll::Pending if client.is_pushed() => Poll::Ready(None),
            poll @ (Poll::Ready(_) | Poll::Pending) => poll.map(Some),
        });
        if let Some(output) = waited.await? {
            return Ok(output);
        }
        let mut pushed = Vec::new();
        client.take_pushes(&mut pushed);
        socket.send(&mut pushed)?;
        socket.flush_or_run_ahead().await?;
    }
}
