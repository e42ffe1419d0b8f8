//! What follows a command, and how a request waits.
//!
//! A command that cannot be answered at once leaves a [`Deferral`] in its session. `net/connection/wait.rs` serves it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use nuthatch_engine::Conflict;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Args, ReplyWriter};

use super::Node;
use super::session::Session;
use crate::cluster::shard::waiting::Waiting;

/// What follows a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    /// The next one.
    Done,
    /// It has not run, or has more steps to take. It passes all phases again after a wait.
    Retry,
    /// It has run, and is answered after a wait.
    Pending,
    /// Its script has outlasted a time slice, and continues in a task of the thread.
    Suspended,
    /// The connection is closed once the reply is written.
    Close,
}

impl Flow {
    #[inline]
    pub(crate) fn is_deferred(self) -> bool {
        matches!(self, Self::Retry | Self::Pending | Self::Suspended)
    }
}

/// How a request that was not answered goes on.
#[derive(Debug)]
pub(crate) enum Deferral {
    /// It runs again once the condition holds.
    Retry(Condition),
    /// It runs again at once, with these arguments.
    Rewrite(OwnedArgs),
    /// The task writes its reply.
    Finish(Task, Rules),
    /// Another loop serves the connection, for a time or for good.
    TakeOver(Link),
}

/// What a request waits for before it runs again.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Condition {
    /// The end of CLIENT PAUSE, of a planned failover, or of the handover of its slot.
    Unpaused,
    Unblocked(Blocker),
    /// The replies to the earlier requests of a client of the proxy port.
    Forwarded,
    /// At a replica, the writes of the connection's token, or those that are acknowledged.
    Position,
    /// Its reservation, or the memory controller's next step.
    Memory,
    /// What the next step of KEYS or an `FT.*` command needs. Its stepper knows that.
    Step,
}

/// Other clients' work that is in a request's way.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Blocker {
    /// A slow command, a script's reservation, the script lock, or any suspended script.
    Conflict(Conflict),
    /// A command that waits for the global lock, and goes first.
    GlobalLock,
    /// The suspended scripts that have all interpreters of the thread.
    Interpreters,
    /// Another call has the one interpreter of the libraries with state.
    StatefulInterpreter,
}

impl From<Blocker> for Condition {
    fn from(blocker: Blocker) -> Self {
        Self::Unblocked(blocker)
    }
}

impl From<Conflict> for Condition {
    fn from(conflict: Conflict) -> Self {
        Blocker::Conflict(conflict).into()
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Link {
    /// SYNC or PSYNC.
    Follower,
    /// `PSYNC STANDBY`.
    Standby,
    /// A blocking command. The session has its registration.
    Blocked,
}

/// What a command's own task works with.
pub(crate) struct TaskCall<'a, 'w> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) waiting: &'a Waiting,
    pub(crate) session: &'a mut Session,
    pub(crate) args: Args<'a>,
    pub(crate) reply: &'a mut ReplyWriter<'w>,
}

type TaskFuture<'a> = Pin<Box<dyn Future<Output = Flow> + 'a>>;

/// The rest of a command. A new command supplies its [own](Self::own); the other variants need the thread or its links.
pub(crate) enum Task {
    Own(Box<dyn for<'a> FnOnce(TaskCall<'a, '_>) -> TaskFuture<'a> + Send>),
    Migrate,
    /// The search for the receipts of a forwarded client's attempt.
    Receipts,
    /// The outcome of the request's suspended script.
    Script,
    /// An `FT.*` command that other nodes answer.
    RemoteSearch,
    /// ACL SETUSER in a cluster, which first asks how the other members define the user.
    SetUser,
}

impl Task {
    pub(crate) fn own(task: impl AsyncFnOnce(TaskCall<'_, '_>) -> Flow + Send + 'static) -> Self {
        Self::Own(Box::new(move |call| Box::pin(async move { task(call).await })))
    }
}

impl fmt::Debug for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").finish_non_exhaustive()
    }
}

/// How the connection treats a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    /// It runs to its end even if the client leaves, and its time counts as the command's.
    Work,
    /// Work whose reply waits for replicas and the disk, as that of any write does.
    Write,
    /// Work that has the right to save, so the snapshot of an earlier FLUSHALL has to follow it.
    Save,
    /// It runs to its end, and statistics leave its time out.
    Untimed,
    /// It changes nothing and may last for ever, so it ends when the client stops sending.
    Idle,
    /// No snapshot can begin before its end, and pushes follow its reply.
    Script,
}

impl Deferral {
    pub(crate) fn flow(&self) -> Flow {
        match self {
            Self::Retry(_) | Self::Rewrite(_) => Flow::Retry,
            Self::Finish(_, Rules::Script) => Flow::Suspended,
            Self::Finish(..) | Self::TakeOver(_) => Flow::Pending,
        }
    }

    /// Whether the command's duration is known only after the wait.
    pub(crate) fn is_timed_later(&self) -> bool {
        matches!(
            self,
            Self::Finish(_, Rules::Work | Rules::Write | Rules::Save) | Self::TakeOver(Link::Blocked)
        )
    }

    pub(crate) fn replaces_arguments(&self) -> bool {
        matches!(self, Self::Rewrite(_))
    }

    pub(crate) fn holds_pushes(&self) -> bool {
        matches!(self, Self::Finish(_, Rules::Script))
    }

    pub(crate) fn blocks_saves(&self) -> bool {
        matches!(self, Self::Finish(_, Rules::Save | Rules::Script))
    }

    pub(crate) fn is_retry(&self) -> bool {
        matches!(self, Self::Retry(_))
    }

    pub(crate) fn awaits_end_of_pause(&self) -> bool {
        matches!(self, Self::Retry(Condition::Unpaused))
    }

    pub(crate) fn awaits_forwarded_replies(&self) -> bool {
        matches!(self, Self::Retry(Condition::Forwarded))
    }
}
