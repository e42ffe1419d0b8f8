//! Every reason for which a command is refused before it runs, and how a refusal is counted and answered.

use nuthatch_proto::internal::command_table::{CommandSpec, Handler, TransactionCommand};
use nuthatch_proto::redirect::Redirect;
use nuthatch_proto::resp::ReplyWriter;

use super::forward::owner;
use super::{Batch, account};
use crate::admin::Flow;
use crate::clients::NO_COMMAND;
use crate::state::role::{LOADING, NO_CURRENT_DATA, READ_ONLY};
use crate::telemetry::counters;

const SPLIT_HINT: &str = ", or set proxy-split-transactions if the transaction need not be atomic";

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
    #[error("OOM command not allowed when used memory of database {0} > 'database-maxmemory'.")]
    DatabaseMemory(usize),
    #[error(
        "OOM command not allowed when the rest of 'maxmemory' is the 'database-reserved-memory' of other databases."
    )]
    ReservedMemory,
    #[error("OOM command needs more memory than is available to the server")]
    ProcessMemory,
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
    #[error("ERR This command is not available on the proxy port; send it to a node's own port")]
    NotOnProxy,
    #[error("ERR The proxy port needs cluster version 4; upgrade all nodes and check cluster-max-version")]
    ProxyNeedsUpgrade,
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

impl Refusal {
    /// [`Self::answer`] as a reply of its own.
    #[cold]
    pub(super) fn send(
        self,
        batch: &mut Batch<'_>,
        spec: Option<&CommandSpec>,
        replies: &mut Vec<u8>,
    ) -> Flow {
        let protocol = batch.session.protocol();
        self.answer(batch, spec, &mut ReplyWriter::new(replies, protocol))
    }

    /// Counts the refusal, writes its error, and fails the client's open transaction.
    #[cold]
    pub(super) fn answer(
        mut self,
        batch: &mut Batch<'_>,
        spec: Option<&CommandSpec>,
        reply: &mut ReplyWriter<'_>,
    ) -> Flow {
        let is_cross_slot = matches!(self, Self::Redirect(Redirect::CrossSlot));
        let is_resent = batch.session.client.forwarded.is_some()
            && !is_cross_slot
            && matches!(self, Self::Redirect(_) | Self::Role(LOADING | READ_ONLY));
        if is_resent {
            owner::fence(batch);
            self = Redirect::TryAgain.into();
        } else if is_cross_slot && batch.session.proxy.is_some() {
            let may_split = spec
                .is_some_and(|spec| spec.handler == Handler::Transaction(TransactionCommand::Exec))
                && !batch.engine.settings.service.proxy.split_transactions;
            self = Self::NeedsOneSlot(if may_split { SPLIT_HINT } else { "" });
        } else if matches!(self, Self::Redirect(_)) && batch.thread.node.is_plain(&batch.session.client) {
            self = Self::Role(NO_CURRENT_DATA);
        }
        let flow = if matches!(self, Self::NoLease { .. }) { Flow::Close } else { Flow::Done };
        let session = &mut *batch.session;
        session.last_command = spec.map_or(NO_COMMAND, counters::place);
        let is_exec = spec.is_some_and(|spec| spec.handler == Handler::Transaction(TransactionCommand::Exec));
        // Clients would not follow an EXECABORT.
        let aborts = is_exec
            && !is_resent
            && !matches!(
                self,
                Self::ToPrimary(..) | Self::NeedsOneSlot(_) | Self::Stale(_) | Self::PositionLost
            );
        let mut text = Vec::from(self);
        if aborts {
            let cause = text.strip_prefix(b"ERR ").unwrap_or(&text);
            text = [b"EXECABORT Transaction discarded because of: ", cause].concat();
        }
        if is_exec {
            session.end_transaction(&batch.thread.node.engine);
        } else if let Some(queue) = &mut session.queue {
            queue.spoil();
            session.show_transaction();
        }
        reply.error_bytes(&text);
        account::refused(batch.thread, spec, &text);
        flow
    }
}
