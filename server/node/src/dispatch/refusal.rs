//! Every reason for which a command is refused before it runs.

use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::slot::Slot;

use crate::state::Node;
use crate::sys::clock;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Refusal {
    /// No such command, or a wrong number of arguments. The text repeats the client's bytes.
    #[error("{}", .0.escape_ascii())]
    Malformed(Vec<u8>),
    #[error("NOAUTH Authentication required.")]
    Unauthenticated,
    /// By the user's rules or rate limit.
    #[error("{0}")]
    Denied(String),
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    MaxMemory,
    #[error("OOM command not allowed when the process is near its 'memory-limit'.")]
    MemoryLimit,
    #[error("OOM command not allowed when used memory of database {0} > 'database-maxmemory'.")]
    DatabaseMemory(usize),
    #[error(
        "OOM command not allowed when the rest of 'maxmemory' is the 'database-reserved-memory' of other databases."
    )]
    ReservedMemory,
    #[error("OOM command needs more memory than is available to the server")]
    ProcessMemory,
    #[error("OOM command not allowed when subscriptions have used up their share of 'memory-limit'.")]
    Subscriptions,
    #[error("NOREPLICAS Not enough good replicas to write.")]
    TooFewReplicas,
    #[error(
        "MISCONF Errors writing to the AOF file: writes are refused until the disk recovers. See the server log."
    )]
    LogFailed,
    #[error(
        "MISCONF The last snapshot could not be saved: writes are refused until a save succeeds (stop-writes-on-bgsave-error). See the server log."
    )]
    SaveFailed,
    /// The node is a replica, or is loading or importing.
    #[error("{0}")]
    Role(&'static str),
    /// For a plain client of the single layout, which looks for the new primary when its connection closes.
    #[error("{code} This primary has lost contact with its replicas, and another node may have taken over")]
    NoLease { code: &'static str },
    /// A script has been running for too long.
    #[error("{0}")]
    Busy(&'static str),
    #[error(
        "ERR Can't execute '{0}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
    )]
    Subscribed(String),
    #[error("ERR Replica can't interact with the keyspace")]
    ClientIsReplica,
    #[error("ERR Command not allowed inside a transaction")]
    NotInTransaction,
    #[error("{0}")]
    Redirect(Redirect),
    #[error("REDIRECT {0}:{1}")]
    ToPrimary(String, u16),
    /// A replica is too old for the client.
    #[error("{0}")]
    Stale(String),
    #[error(
        "POSITIONLOST A failover or restart may have lost the writes of this connection's token, or it is another cluster's. Send CLIENT AFTER with a newer token, or OFF"
    )]
    PositionLost,
    #[error("ERR This Redis command is not allowed from script")]
    NotInScript,
    #[error("ERR Write commands are not allowed from read-only scripts.")]
    ScriptIsReadOnly,
    #[error("ERR Can not execute the command on a stale replica")]
    ScriptOnStaleReplica,
    #[error("ERR Script attempted to access a non local key in a cluster node")]
    ScriptKeyNotLocal,
    #[error("ERR Script attempted to access keys that do not hash to the same slot")]
    ScriptCrossesSlots,
    #[error(
        "ERR Script attempted to access an undeclared key that another script is using; pass all keys in KEYS"
    )]
    ScriptKeyUndeclared,
    #[error("ERR Script killed by user with SCRIPT KILL...")]
    ScriptKilled,
    #[error(
        "CROSSSLOT Keys in request don't hash to the same slot; give them one {{hash tag}}, or use cluster-layout single{0}"
    )]
    NeedsOneSlot(&'static str),
    #[error(
        "ERR A command on all shards cannot run in a transaction or script; send it alone, or use cluster-layout single"
    )]
    NeedsAllShards,
    #[error(
        "ERR On the proxy port a transaction cannot both change the connection and use keys; send the connection's commands before MULTI"
    )]
    MixedTransaction,
    #[error("ERR In a cluster a transaction cannot change a search index; send that command before MULTI")]
    IndexInTransaction,
    #[error("ERR This command is not available on the proxy port; send it to a node's own port")]
    NotOnProxy,
}

impl Refusal {
    pub(super) fn is_for_memory(&self) -> bool {
        matches!(
            self,
            Self::MaxMemory
                | Self::MemoryLimit
                | Self::DatabaseMemory(_)
                | Self::ReservedMemory
                | Self::ProcessMemory
        )
    }
}

impl From<Redirect> for Refusal {
    fn from(redirect: Redirect) -> Self {
        Self::Redirect(redirect)
    }
}

impl From<Refusal> for Vec<u8> {
    fn from(refusal: Refusal) -> Self {
        if let Refusal::Malformed(text) = refusal { text } else { refusal.to_string().into_bytes() }
    }
}

/// Why the admit phase stops a command. The route phase decides which refusal the client gets.
pub(super) enum Objection {
    /// It holds wherever the command's keys are served.
    Final(Refusal),
    /// It concerns only this node, so a redirection takes precedence.
    Local(Refusal),
    /// This replica is too old for the client, which is sent to the slot's primary.
    TooOld(Slot),
}

impl From<Refusal> for Objection {
    fn from(refusal: Refusal) -> Self {
        Self::Final(refusal)
    }
}

/// The limit that leaves no room.
#[derive(Debug, Clone, Copy)]
pub(super) enum Full {
    Node,
    Process,
    Database(usize),
    Reserved,
}

impl From<Full> for Refusal {
    fn from(full: Full) -> Self {
        match full {
            Full::Node => Self::MaxMemory,
            Full::Process => Self::MemoryLimit,
            Full::Database(db) => Self::DatabaseMemory(db),
            Full::Reserved => Self::ReservedMemory,
        }
    }
}

/// What a client is told while a script takes long.
#[cold]
pub(super) fn busy_error(node: &Node) -> &'static str {
    crate::admin::script::busy(node.scripts.running.oldest_is_function(clock::now()))
}
