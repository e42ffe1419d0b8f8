//! What happens after a command, and every reason for which a request waits.

use nuthatch_engine::Conflict;

use super::acl::edit;
use super::cluster::Change;
use crate::ops::shutdown::Wish;

/// What a request waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Deferral {
    /// DEBUG SLEEP.
    DebugSleep,
    /// FLUSHALL or FLUSHDB, done but for giving the memory back.
    Flush,
    /// MEMORY PURGE, which has begun.
    Purge,
    /// WAIT.
    Wait,
    /// WAITAOF.
    WaitAof,
    /// MIGRATE.
    Migrate,
    /// SAVE, with the right to do so.
    Save,
    /// DEBUG RELOAD.
    Reload {
        /// Whether to save before, with the right to do so.
        save: bool,
        /// Whether to empty the databases before.
        flush: bool,
    },
    /// SHUTDOWN, if there is something to do before.
    ShutDown(Wish),
    /// SYNC or PSYNC: the connection sees to it itself.
    Follow,
    /// `PSYNC STANDBY`: the connection becomes a link of a standby cluster.
    Standby,
    /// REPLICAOF NO ONE, until nothing of the former primary can come any more.
    Promotion,
    /// CLUSTER IMPORT, and REPLICAOF in a cluster.
    Import,
    /// SENTINEL FAILOVER.
    SentinelFailover,
    /// CLIENT PAUSE, a planned failover or the handover of its slot.
    Paused,
    /// A slow command, a script's reservation, the script lock, or the end of all suspended scripts.
    Conflict(Conflict),
    /// Another command waits for the global lock and goes first.
    Draining,
    /// All interpreters of the thread have a suspended script.
    Interpreter,
    /// Another KEYS command of the thread.
    OtherKeys,
    /// Nothing: it has a name from `rename-command`, and runs again under the original one.
    Renamed,
    /// Nothing: an `MC.WRITE` was refused memory, and runs again as `MC.UPDATE`. That still counts, and deletes what a `set` was meant to replace.
    ItemUpdate,
    /// The replies to the earlier requests of a client of the proxy port.
    Forwarding,
    /// The search for an attempt's receipts.
    Receipts,
    /// The writes of the connection's token, at a replica.
    Position,
    /// The memory controller's next step.
    Memory,
    /// Replicas that lack too much of the log for another write.
    Replicas,
    /// An element for a blocking command. The session has the registration.
    Element,
    /// Its own script, which is suspended.
    Script,
    /// Other clients' turn, between two steps of KEYS or an `FT.*` command. The session has its progress.
    Step,
    /// A query's turn, its memory or the shards. The session says which.
    Query,
    /// Other nodes, for another `FT.*` command.
    RemoteSearch,
    /// A change of the cluster's users.
    Users(edit::Command),
    /// A change of the cluster's function libraries.
    Libraries,
    /// A change of the cluster.
    Cluster(Change),
    /// EXEC of commands that are all about the cluster.
    ClusterExec,
}

impl Deferral {
    /// ACL SETUSER in a cluster.
    pub(crate) const SET_USER: Self = Self::Users(edit::Command::SetUser);

    /// Whether the request is not answered by the wait, but runs again after it.
    pub(crate) fn is_retry(self) -> bool {
        matches!(
            self,
            Self::Paused
                | Self::Conflict(_)
                | Self::Draining
                | Self::Interpreter
                | Self::OtherKeys
                | Self::Renamed
                | Self::ItemUpdate
                | Self::Forwarding
                | Self::Position
                | Self::Memory
                | Self::Replicas
                | Self::Step
                | Self::Query
        )
    }

    /// Whether the time until the command is answered is its own: what only waits takes none.
    pub(crate) fn is_work(self) -> bool {
        match self {
            Self::DebugSleep
            | Self::Flush
            | Self::Migrate
            | Self::Save
            | Self::Reload { .. }
            | Self::ShutDown(_)
            | Self::Promotion
            | Self::Import
            | Self::SentinelFailover
            | Self::Users(_)
            | Self::Libraries
            | Self::RemoteSearch
            | Self::Cluster(_) => true,
            Self::Wait
            | Self::WaitAof
            | Self::Purge
            | Self::Follow
            | Self::Standby
            | Self::Paused
            | Self::Conflict(_)
            | Self::Draining
            | Self::Interpreter
            | Self::OtherKeys
            | Self::Element
            | Self::Renamed
            | Self::ItemUpdate
            | Self::Forwarding
            | Self::Position
            | Self::Memory
            | Self::Replicas
            | Self::Step
            | Self::Query
            | Self::Script
            | Self::Receipts
            | Self::ClusterExec => false,
        }
    }
}

/// What is to happen after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flow {
    /// The next one.
    Done,
    /// This one cannot be answered at once.
    Defer(Deferral),
    /// The connection is closed once the reply is written.
    Close,
}

impl Flow {
    /// Whether the command has not run, and will be tried again.
    #[inline]
    pub(crate) fn is_retry(self) -> bool {
        matches!(self, Self::Defer(deferral) if deferral.is_retry())
    }

    /// Whether how long the command takes is known only later.
    pub(crate) fn is_timed_later(self) -> bool {
        match self {
            Self::Done | Self::Close => false,
            Self::Defer(Deferral::Element) => true,
            Self::Defer(deferral) => deferral.is_work(),
        }
    }
}
