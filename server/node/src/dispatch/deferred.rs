//! Commands that cannot be answered within their batch.
//!
//! The connection keeps the arguments, lets other connections run, and awaits [`Deferred::run`].

use std::cell::RefCell;
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::internal::command_table::lookup;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::account;
use super::admit::freshness;
use super::forward::outcome;
use super::job::Done;
use super::ledger::Held;
use super::migrate::migrate;
use super::thread::Thread;
use super::wait::wait_for_scripts;
use crate::admin::resolve::resolve;
use crate::admin::{self, Deferral, Flow, audit};
use crate::clients::Client;
use crate::clients::users::Definition;
use crate::state::session::Session;
use crate::state::session::wait::Progress;
use crate::sys::memory::Exempt;

/// A command that has to wait for something.
#[derive(Debug)]
pub(crate) struct Deferred {
    /// The command.
    pub(crate) command: Deferral,
    /// Its arguments.
    pub(crate) args: OwnedArgs,
    /// When it began.
    pub(crate) began: Duration,
    /// What its reply rests on, if it does on anything: it may be over when the command runs.
    pub(crate) stake: Option<Stake>,
    /// Where the outcome of its suspended script arrives.
    pub(super) script: RefCell<Option<oneshot::Receiver<Done>>>,
    /// Keeps the copy of the arguments from evicting keys.
    pub(super) _exempt: Exempt,
}

impl Deferred {
    pub(crate) fn into_args(self) -> OwnedArgs {
        self.args
    }

    /// Whether it has nothing to finish for a client that goes away.
    pub(crate) fn only_waits(&self) -> bool {
        // A conflict is over in a moment, and a client that closes its sending side still expects its commands to run.
        matches!(self.command, Deferral::Wait | Deferral::WaitAof | Deferral::Paused | Deferral::Receipts)
    }

    /// The user whose new rules depend on its present ones.
    pub(crate) fn edited_user(&self) -> Option<&[u8]> {
        self.args.as_args().get(2).filter(|_| self.command == Deferral::SET_USER)
    }

    /// Runs the command to its end. `held` is set if the reply has to wait for replicas. `definitions` are those that other
    /// members have of the [edited user](Self::edited_user).
    pub(crate) async fn run(
        &self,
        thread: &Thread,
        session: &mut Session,
        definitions: &[Definition],
        replies: &mut Vec<u8>,
        held: &mut Option<Held>,
    ) -> Flow {
        let args = self.args.as_args();
        let flow = if let Some(outcome) = self.script.take() {
            outcome.await.map_or(Flow::Close, |done| {
                (*replies, *held, session.db) = (done.reply, done.held, done.db);
                done.flow
            })
        } else if let Deferral::Conflict(_)
        | Deferral::Draining
        | Deferral::Interpreter
        | Deferral::OtherKeys = self.command
        {
            let scripts = wait_for_scripts(thread, self.command);
            match session.wait.search() {
                Some(search) => _ = timeout(search.time_left(), scripts).await,
                None => _ = scripts.await,
            }
            Flow::Done
        } else if self.command == Deferral::Step {
            yield_now().await;
            Flow::Done
        } else if let Some(Progress::Search(search)) = &mut session.wait.progress
            && self.command == Deferral::Query
        {
            search.wait(&session.client).await;
            Flow::Done
        } else if self.command == Deferral::Position {
            freshness::wait(&thread.node, session).await;
            Flow::Done
        } else if self.command == Deferral::Memory {
            super::memory::wait(thread, session).await;
            Flow::Done
        } else if self.command == Deferral::Replicas {
            if let Some(cluster) = &thread.node.cluster {
                thread.waiting.await_write_limit(&cluster.replication().reign, session.client.id).await;
            }
            session.wait.has_waited_for_replicas = true;
            Flow::Done
        } else if self.command == Deferral::Receipts {
            *held = outcome::answer(&thread.node, args.at(2), replies).await;
            Flow::Done
        } else if self.command == Deferral::Migrate {
            migrate(thread, session, args, &mut ReplyWriter::new(replies, session.protocol())).await;
            Flow::Done
        } else {
            admin::wait(&thread.node, &thread.waiting, session, self.command, args, definitions, replies)
                .await
        };
        if thread.node.users.audit.is_some()
            && !self.command.is_retry()
            && let Ok(spec) = resolve(args.get(0).and_then(lookup), args)
        {
            audit::command(&thread.node, session, spec, args, flow, replies);
        }
        flow
    }
}

/// Counts a command that was deferred, when it is answered.
pub(crate) fn count_answer(thread: &Thread, client: &Client, deferred: &Deferred, reply: &[u8]) {
    let args = deferred.args.as_args();
    // A script's commands are counted where it runs.
    if !matches!(deferred.command, Deferral::Script | Deferral::Receipts) {
        account::answered_apart(thread, args, reply);
    }
    if deferred.command.is_work() {
        account::ended_apart(thread, client, args, account::since(deferred.began));
    }
}
