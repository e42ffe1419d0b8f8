//! Commands that cannot be answered within their batch.
//!
//! The connection keeps the arguments, lets other connections run, and awaits [`Deferred::run`].

use std::cell::RefCell;
use std::time::Duration;

use nuthatch_cluster::replication::answer::Stake;
use nuthatch_proto::command_table::lookup;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::args::OwnedArgs;
use tokio::sync::oneshot;

use super::ledger::Held;
use super::migrate::migrate;
use super::obstacle::Obstacle;
use super::script::suspended::Done;
use super::thread::Thread;
use crate::admin::{self, Deferral, Flow, audit, refuse};
use crate::state::session::Session;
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
    pub(super) awaited: RefCell<Option<Awaited>>,
    /// Keeps the copy of the arguments from evicting keys.
    pub(super) _exempt: Exempt,
}

/// What a command waits for because of a script.
#[derive(Debug)]
pub(super) enum Awaited {
    /// The command has not run.
    Obstacle(Obstacle),
    /// Its own script is suspended.
    Script(oneshot::Receiver<Done>),
}

impl Deferred {
    /// Whether it has nothing to finish for a client that goes away.
    pub(crate) fn only_waits(&self) -> bool {
        // An obstacle is gone in a moment, and a client that closes its sending side still expects its commands to run.
        matches!(self.command, Deferral::Wait | Deferral::WaitAof | Deferral::Paused)
            && self.awaited.borrow().is_none()
    }

    /// Runs the command to its end. `held` is set if the reply has to wait for replicas.
    pub(crate) async fn run(
        &self,
        thread: &Thread,
        session: &mut Session,
        replies: &mut Vec<u8>,
        held: &mut Option<Held>,
    ) -> Flow {
        let args = self.args.as_args();
        let begin = replies.len();
        let flow = if let Some(awaited) = self.awaited.take() {
            match awaited {
                Awaited::Obstacle(obstacle) => {
                    obstacle.wait(thread).await;
                    Flow::Done
                }
                Awaited::Script(outcome) => outcome.await.map_or(Flow::Close, |done| {
                    (*replies, *held, session.db) = (done.reply, done.held, done.db);
                    done.flow
                }),
            }
        } else if self.command == Deferral::Migrate {
            migrate(thread, session, args, &mut ReplyWriter::new(replies, session.protocol())).await;
            Flow::Done
        } else {
            admin::wait(&thread.node, &thread.waiting, session, self.command, args, replies).await
        };
        if thread.node.users.audit.is_some()
            && self.command != Deferral::Paused
            && let Ok(spec) = refuse::resolve(args.get(0).and_then(lookup), args)
        {
            audit::command(&thread.node, session, spec, args, flow, &replies[begin..]);
        }
        flow
    }
}
